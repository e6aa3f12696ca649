// SPDX-License-Identifier: Apache-2.0
//! Declares functions to the planner, and resolves a call by its name and the types of its operands.

use crate::casts::unify;
use crate::kernel::{Kernel, Operand, builtin};
use crate::{arrays, intervals, json, numbers, operators, patterns, templates, texts, times};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, internal_err, not_impl_err, plan_err};
use datafusion::execution::FunctionRegistry;
use datafusion::functions_aggregate::{bool_and_or::bool_and_udaf, variance::var_samp_udaf};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::prelude::SessionContext;
use std::sync::Arc;

/// Gives `None` for a call that the module leaves to others.
type Resolver = fn(&str, &[Operand]) -> Result<Option<Operand>>;

/// A module declares the functions that DataFusion lacks, or plans with other types. It may resolve further ones.
const MODULES: [(&str, Resolver); 9] = [
    (arrays::DECLARED, arrays::resolve),
    (intervals::DECLARED, intervals::resolve),
    (json::DECLARED, json::resolve),
    (numbers::DECLARED, numbers::resolve),
    ("", operators::resolve),
    (patterns::DECLARED, patterns::resolve),
    (templates::DECLARED, templates::resolve),
    (texts::DECLARED, texts::resolve),
    (times::DECLARED, times::resolve),
];

pub(crate) fn declare(context: &SessionContext) {
    for name in MODULES.iter().flat_map(|(names, _)| names.split_whitespace()) {
        context.register_udf(deferred(name, context.udf(name).ok()));
    }
    context.register_udaf(Arc::unwrap_or_clone(bool_and_udaf()).with_aliases(["every"]));
    context.register_udaf(Arc::unwrap_or_clone(var_samp_udaf()).with_aliases(["variance"]));
}

/// A function that only the analyzer resolves, when the types of its operands are final.
pub(crate) fn deferred(name: &'static str, builtin: Option<Arc<ScalarUDF>>) -> ScalarUDF {
    ScalarUDF::new_from_impl(Declared { name, signature: Signature::variadic_any(Volatility::Immutable), builtin })
}

pub(crate) fn resolve(function: &ScalarUDF, operands: &[Operand]) -> Result<Option<Operand>> {
    if let Some(declared) = function.inner().downcast_ref::<Declared>() {
        return declared.resolve(operands).map(Some);
    }
    match function.name() {
        _ if function.inner().is::<Kernel>() => Ok(None),
        "greatest" | "least" if operands.iter().any(Operand::is_interval) => {
            builtin(function, &operands.iter().map(intervals::duration).collect::<Result<Vec<_>>>()?).map(Some)
        }
        "coalesce" | "nvl" | "nullif" | "greatest" | "least" | "make_array" => {
            builtin(function, &unify(operands)?).map(Some)
        }
        name => by_name(name, operands),
    }
}

fn by_name(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    MODULES.iter().find_map(|(_, resolve)| resolve(name, operands).transpose()).transpose()
}

/// Holds the place of a call until the analyzer resolves that call.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Declared {
    name: &'static str,
    signature: Signature,
    builtin: Option<Arc<ScalarUDF>>,
}

impl Declared {
    fn resolve(&self, operands: &[Operand]) -> Result<Operand> {
        match (by_name(self.name, operands)?, &self.builtin) {
            (Some(resolved), _) => Ok(resolved),
            (None, Some(function)) => builtin(function, operands),
            (None, None) => {
                let types: Vec<String> = operands.iter().map(|operand| operand.kind.to_string()).collect();
                plan_err!("There is no function {}({}). Check the arguments.", self.name, types.join(", "))
            }
        }
    }
}

impl ScalarUDFImpl for Declared {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("the type of {}() depends on its constants", self.name)
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs) -> Result<FieldRef> {
        let operands = call.arg_fields.iter().zip(call.scalar_arguments).map(|(field, constant)| match constant {
            Some(constant) => Operand::constant((*constant).clone()),
            None => Operand::any(field.data_type()),
        });
        Ok(Arc::new(Field::new(self.name, self.resolve(&operands.collect::<Vec<_>>())?.kind, true)))
    }

    /// The planner evaluates the arguments of a table function without the analyzer.
    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let constant = |argument| match argument {
            ColumnarValue::Scalar(value) => Ok(Operand::constant(value)),
            ColumnarValue::Array(_) => not_impl_err!("{}() cannot stand in this place", self.name),
        };
        let operands: Vec<Operand> = call.args.into_iter().map(constant).collect::<Result<_>>()?;
        self.resolve(&operands)?.evaluate().map(ColumnarValue::Scalar)
    }
}
