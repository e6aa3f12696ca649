// SPDX-License-Identifier: Apache-2.0
//! The rule that resolves every expression of a plan, from the leaves up.
//!
//! Invariant: columns keep their names. Comparisons of integers, texts and times, and the sum of a time and an
//! interval, stay plain operators, because scans and the compiler of jobs look for those.

use crate::casts::{self, unify};
use crate::kernel::{Operand, by_column};
use crate::operators::{self, comparable, sort_key};
use crate::{aggregates, functions, relations};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRewriter};
use datafusion::common::{Column, DFSchema, Result, ScalarValue};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, WindowFunctionDefinition, lit, try_cast,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercionRewriter;

#[derive(Debug)]
pub(crate) struct Resolve;

impl AnalyzerRule for Resolve {
    fn name(&self) -> &str {
        "postgres_dialect"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        Ok(plan.transform_up_with_subqueries(|node| resolve_node(node).map(Transformed::yes))?.data)
    }
}

fn resolve_node(node: LogicalPlan) -> Result<LogicalPlan> {
    let scope = Scope::of(&node);
    let names = NamePreserver::new(&node);
    let resolve = |expr: Expr| {
        let name = names.save(&expr);
        let mut expr = expr.transform_up(|expr| scope.resolve(expr).map(Transformed::yes))?.data;
        match &node {
            LogicalPlan::Sort(_) => return Ok(Transformed::yes(sort_key(&scope.operand(&expr)?)?.expr)),
            LogicalPlan::Aggregate(_) if !matches!(unaliased(&expr), Expr::AggregateFunction(_)) => {
                expr = operators::group_key(&scope.operand(&expr)?).expr;
            }
            _ => {}
        }
        Ok(Transformed::yes(name.restore(expr)))
    };
    let resolved = node.clone().map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(resolve),
        _ => resolve(expr),
    })?;
    relations::resolve(resolved.data)
}

fn unaliased(mut expr: &Expr) -> &Expr {
    while let Expr::Alias(alias) = expr {
        expr = &alias.expr;
    }
    expr
}

/// The columns that the expressions of one node can see.
struct Scope<'a> {
    node: &'a LogicalPlan,
    schema: DFSchema,
}

impl Scope<'_> {
    fn of(node: &LogicalPlan) -> Scope<'_> {
        let inputs = node.inputs();
        Scope { node, schema: if inputs.is_empty() { node.schema().as_ref().clone() } else { merge_schema(&inputs) } }
    }

    fn operand(&self, expr: &Expr) -> Result<Operand> {
        Ok(Operand::new(expr.clone(), expr.get_type(&self.schema)?))
    }

    /// For an operand that is divided or rounded.
    fn number(&self, expr: &Expr) -> Result<Operand> {
        Ok(Operand { is_numeric: self.is_numeric(expr, &mut { STEPS_MAX }), ..self.operand(expr)? })
    }

    fn replace<'e>(
        &self,
        places: impl IntoIterator<Item = &'e mut Expr>,
        change: impl FnOnce(&[Operand]) -> Result<Vec<Operand>>,
    ) -> Result<()> {
        let places: Vec<&mut Expr> = places.into_iter().collect();
        let operands: Vec<Operand> = places.iter().map(|place| self.operand(place)).collect::<Result<_>>()?;
        places.into_iter().zip(change(&operands)?).for_each(|(place, operand)| *place = operand.expr);
        Ok(())
    }

    /// Resolves `expr` itself. Its operands are resolved already.
    fn resolve(&self, mut expr: Expr) -> Result<Expr> {
        let resolved = match &mut expr {
            Expr::Literal(ScalarValue::UInt64(Some(huge)), _) if i64::try_from(*huge).is_err() => {
                return Ok(lit(ScalarValue::Decimal128(Some((*huge).into()), 20, 0)));
            }
            Expr::BinaryExpr(binary) if binary.op == Operator::Divide => {
                operators::binary(&self.number(&binary.left)?, binary.op, &self.number(&binary.right)?)?
            }
            Expr::BinaryExpr(binary) if !binary.op.is_logic_operator() => {
                operators::binary(&self.operand(&binary.left)?, binary.op, &self.operand(&binary.right)?)?
            }
            // DataFusion merges two lists for one value, and gives false or true for an empty result even if that value
            // is null.
            Expr::BinaryExpr(BinaryExpr { left, right, .. })
                if let (Expr::InList(one), Expr::InList(other)) = (&**left, &**right)
                    && one.expr == other.expr =>
            {
                **right =
                    by_column("unmerged", &self.operand(right)?, DataType::Boolean, |column| Ok(column.clone())).expr;
                None
            }
            Expr::Negative(inner) => operators::negative(&self.operand(inner)?),
            Expr::Cast(cast) => Some(casts::explicit(&self.number(&cast.expr)?, &cast.field)?),
            Expr::ScalarFunction(call) => {
                let operand = if call.name() == "round" { Self::number } else { Self::operand };
                let operands: Vec<Operand> = call.args.iter().map(|each| operand(self, each)).collect::<Result<_>>()?;
                functions::resolve(&call.func, &operands)?
            }
            _ => return self.convert_operands(expr),
        };
        Ok(resolved.map_or(expr, |operand| operand.expr))
    }

    fn convert_operands(&self, mut expr: Expr) -> Result<Expr> {
        match &mut expr {
            Expr::TryCast(cast) if cast.field.data_type().is_integer() => {
                *cast.expr = self.number(&cast.expr)?.rounded()?.expr;
            }
            Expr::Between(range) => self.replace([&mut *range.expr, &mut range.low, &mut range.high], comparable)?,
            Expr::InList(list) => self.replace(list.list.iter_mut().chain([&mut *list.expr]), comparable)?,
            Expr::Case(case) => {
                if let Some(subject) = case.expr.as_deref_mut() {
                    let values = case.when_then_expr.iter_mut().map(|(when, _)| &mut **when);
                    self.replace(values.chain([subject]), comparable)?;
                }
                let results = case.when_then_expr.iter_mut().map(|(_, then)| &mut **then);
                self.replace(results.chain(case.else_expr.as_deref_mut()), |results| unify(results).map(widened))?;
                return Ok(TypeCoercionRewriter::new(&self.schema).f_up(expr)?.data);
            }
            Expr::AggregateFunction(call) => {
                // Beside an aggregate with the opposite order, DataFusion would reverse this one's result.
                if call.params.distinct && !call.params.order_by.is_empty() && call.func.name().ends_with("_agg") {
                    aggregates::correct(&mut call.func);
                }
                let is_distinct = call.params.distinct && call.params.order_by.is_empty();
                self.replace(&mut call.params.args, |operands| {
                    let operands = aggregates::resolve(&mut call.func, operands)?;
                    Ok(if is_distinct { operands.iter().map(operators::group_key).collect() } else { operands })
                })?;
            }
            Expr::WindowFunction(call) => {
                let call = &mut **call;
                if let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun {
                    self.replace(&mut call.params.args, |operands| aggregates::resolve_window(function, operands))?;
                }
                self.replace(&mut call.params.partition_by, |keys| keys.iter().map(sort_key).collect())?;
            }
            _ => {}
        }
        Ok(expr)
    }

    /// See [`Operand::is_numeric`]. Such values keep their faster types, which checkpoints hold too.
    fn is_numeric(&self, expr: &Expr, steps_left: &mut usize) -> bool {
        let Some(rest) = steps_left.checked_sub(1) else { return false };
        *steps_left = rest;
        let kind = |expr: &Expr| expr.get_type(&self.schema).unwrap_or(DataType::Null);
        let (name, arguments) = match unaliased(expr) {
            Expr::Column(column) => {
                let origin = origin(self.node, column);
                return origin.is_some_and(|(node, expr)| Scope::of(node).is_numeric(expr, steps_left));
            }
            Expr::Case(case) => {
                let mut results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
                return results.any(|result| self.is_numeric(result, steps_left));
            }
            Expr::ScalarFunction(call) => (call.name(), &call.args),
            Expr::AggregateFunction(call) => (call.func.name(), &call.params.args),
            Expr::WindowFunction(call) => (call.fun.name(), &call.params.args),
            _ => return false,
        };
        match name {
            "extract" => true,
            "sum" if arguments.iter().any(|argument| self.is_bigint(argument)) => true,
            "avg" if arguments.iter().all(|argument| kind(argument).is_integer()) => true,
            "add" | "subtract" | "multiply" | "divide" | "remainder" | "abs" | "coalesce" | "nullif" | "greatest"
            | "least" | "sum" | "min" | "max" | "lag" | "lead" => {
                arguments.iter().any(|argument| self.is_numeric(argument, steps_left))
            }
            _ => false,
        }
    }

    /// A small literal has 64 bits here, and 32 in PostgreSQL, so the type alone does not tell.
    fn is_bigint(&self, expr: &Expr) -> bool {
        expr.get_type(&self.schema).is_ok_and(|kind| kind == DataType::Int64)
            && match unaliased(expr) {
                Expr::Literal(ScalarValue::Int64(Some(value)), _) => i32::try_from(*value).is_err(),
                Expr::TryCast(widened) => self.operand(&widened.expr).is_ok_and(|inner| !inner.kind.is_integer()),
                Expr::Case(case) => {
                    let mut results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
                    results.any(|result| self.is_bigint(result))
                }
                Expr::ScalarFunction(call) if matches!(call.name(), "add" | "subtract" | "multiply" | "coalesce") => {
                    call.args.iter().any(|argument| self.is_bigint(argument))
                }
                _ => true,
            }
    }
}

/// Bounds the search for the origin of one operand, which would be exponential over subqueries such as `a + a AS a`.
const STEPS_MAX: usize = 500;

/// Widens integers with `TRY_CAST`, which [`Scope::is_bigint`] tells from a cast that the user wrote.
fn widened(mut results: Vec<Operand>) -> Vec<Operand> {
    if results.iter().any(|result| result.kind == DataType::Int64) {
        for result in results.iter_mut().filter(|result| result.kind == DataType::Int32) {
            *result = Operand::new(try_cast(result.expr.clone(), DataType::Int64), DataType::Int64);
        }
    }
    results
}

/// The node below `node` that computes `column`, and the expression.
fn origin<'a>(mut node: &'a LogicalPlan, column: &Column) -> Option<(&'a LogicalPlan, &'a Expr)> {
    let mut column = column.clone();
    loop {
        node = node.inputs().into_iter().find(|input| input.schema().has_column(&column))?;
        let at = node.schema().maybe_index_of_column(&column)?;
        let from_end = node.schema().fields().len() - 1 - at;
        let expr = match node {
            LogicalPlan::Projection(projection) => projection.expr.get(at),
            LogicalPlan::Aggregate(groups) => groups.aggr_expr.iter().nth_back(from_end).or(groups.group_expr.get(at)),
            LogicalPlan::Window(window) => window.window_expr.iter().nth_back(from_end),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
                column = Column::from(node.inputs().first()?.schema().qualified_field(at));
                None
            }
            _ => None,
        };
        if let Some(expr) = expr {
            return Some((node, expr));
        }
    }
}
