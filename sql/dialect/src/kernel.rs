// SPDX-License-Identifier: Apache-2.0
//! Typed operands, and the means to build a call of a Rust closure from them.
//!
//! Invariant: a kernel's name and operands determine its result. DataFusion evaluates such equal calls only once.

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Decimal128Array, Float64Array, Int32Array, Int64Array,
    IntervalMonthDayNanoArray, ListBuilder, StringArray, StringBuilder, make_array,
};
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    TimestampMicrosecondType,
};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, cast, lit,
};
use datafusion::optimizer::simplify_expressions::{ExprSimplifier, SimplifyContext};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Clone)]
pub(crate) struct Operand {
    pub expr: Expr,
    pub kind: DataType,
    /// The value is an integer or a float here, but `numeric` in PostgreSQL, which divides and rounds by other rules.
    pub is_numeric: bool,
}

impl Operand {
    pub fn new(expr: Expr, kind: DataType) -> Operand {
        Operand { expr, kind, is_numeric: false }
    }

    pub fn constant(value: impl Into<ScalarValue>) -> Operand {
        let value = value.into();
        let kind = value.data_type();
        Operand::new(lit(value), kind)
    }

    /// Stands for any value of a type, where only the type of a result is wanted.
    pub fn any(kind: &DataType) -> Operand {
        Operand::new(cast(lit(ScalarValue::Null), kind.clone()), kind.clone())
    }

    /// Fails for an operand that is no constant.
    pub fn evaluate(&self) -> Result<ScalarValue> {
        let simplifier = ExprSimplifier::new(SimplifyContext::default());
        match simplifier.simplify(simplifier.coerce(self.expr.clone(), &DFSchema::empty())?)? {
            Expr::Literal(value, _) => Ok(value),
            other => plan_err!("{other} is no valid constant"),
        }
    }

    /// The text of a quoted literal, which takes the type that its place demands.
    pub fn quoted(&self) -> Option<&str> {
        self.expr.as_literal()?.try_as_str()?
    }

    pub fn integer(&self) -> Option<i64> {
        if let ScalarValue::Int64(value) = self.expr.as_literal()? { *value } else { None }
    }

    pub fn is_text(&self) -> bool {
        matches!(self.kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
    }

    pub fn is_interval(&self) -> bool {
        matches!(self.kind, DataType::Interval(_) | DataType::Duration(_))
    }

    /// Casts by Arrow's rules. [`Operand::to`] follows PostgreSQL's.
    pub fn arrow_cast(&self, kind: &DataType) -> Operand {
        if self.kind == *kind {
            self.clone()
        } else {
            Operand::new(cast(self.expr.clone(), kind.clone()), kind.clone())
        }
    }
}

/// Calls one of DataFusion's functions.
pub(crate) fn builtin(function: &ScalarUDF, operands: &[Operand]) -> Result<Operand> {
    let without_columns = |operand: &Operand| match operand.expr {
        Expr::Literal(..) => operand.expr.clone(),
        _ => Operand::any(&operand.kind).expr,
    };
    let kind = function.call(operands.iter().map(without_columns).collect()).get_type(&DFSchema::empty())?;
    Ok(Operand::new(function.call(operands.iter().map(|operand| operand.expr.clone()).collect()), kind))
}

/// Calls `run` for each batch.
pub(crate) fn by_batch(
    name: &str,
    operands: impl Into<Vec<Operand>>,
    result: DataType,
    run: impl Fn(&[ColumnarValue]) -> Result<ColumnarValue> + Send + Sync + 'static,
) -> Operand {
    let (arguments, types) = operands.into().into_iter().map(|operand| (operand.expr, operand.kind)).unzip();
    let signature = Signature::exact(types, Volatility::Immutable);
    // Casts of one value to two scales, or to two types of items, must not count as equal.
    let name = if result.is_decimal() || result.is_nested() { format!("{name}::{result}") } else { name.to_owned() };
    let kernel = Kernel { name, signature, result: result.clone(), run: Box::new(run) };
    Operand::new(ScalarUDF::new_from_impl(kernel).call(arguments), result)
}

/// Calls `run` for each batch of one operand.
pub(crate) fn by_column(
    name: &str,
    operand: &Operand,
    result: DataType,
    run: impl Fn(&ArrayRef) -> Result<ArrayRef> + Send + Sync + 'static,
) -> Operand {
    by_batch(name, [operand.clone()], result, move |values| shaped(run(&values[0].to_array(1)?)?, values))
}

/// Calls `run` for each row without a null. Any other row gives null.
pub(crate) fn by_row<T: Cell>(
    name: &str,
    operands: impl Into<Vec<Operand>>,
    result: DataType,
    mut run: impl FnMut(&Row) -> Result<Option<T>> + Clone + Send + Sync + 'static,
) -> Operand {
    by_row_with_nulls(name, operands, result, move |row| if row.has_null() { Ok(None) } else { run(row) })
}

pub(crate) fn by_row_with_nulls<T: Cell>(
    name: &str,
    operands: impl Into<Vec<Operand>>,
    result: DataType,
    run: impl FnMut(&Row) -> Result<Option<T>> + Clone + Send + Sync + 'static,
) -> Operand {
    // A closure may hold a compiled pattern, so its copies outlive a batch. There is at most one for each thread.
    let idle = Mutex::new(Vec::new());
    by_batch(name, operands, result.clone(), move |values| {
        let columns: Vec<ArrayRef> = values.iter().map(|value| value.to_array(1)).collect::<Result<_>>()?;
        let count = columns.iter().map(|column| column.len()).find(|count| *count != 1).unwrap_or(1);
        let may_be_null = columns.iter().any(|column| column.null_count() > 0);
        let mut run = idle.lock().unwrap_or_else(PoisonError::into_inner).pop().unwrap_or_else(|| run.clone());
        let cells = (0..count).map(|index| run(&Row { columns: &columns, index, may_be_null })).collect::<Result<_>>();
        idle.lock().unwrap_or_else(PoisonError::into_inner).push(run);
        let mut column = T::column(cells?);
        if *column.data_type() != result {
            column = make_array(column.to_data().into_builder().data_type(result.clone()).build()?);
        }
        shaped(column, values)
    })
}

fn shaped(column: ArrayRef, arguments: &[ColumnarValue]) -> Result<ColumnarValue> {
    if arguments.iter().all(|argument| matches!(argument, ColumnarValue::Scalar(_))) {
        return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&column, 0)?));
    }
    Ok(ColumnarValue::Array(column))
}

pub(crate) fn out_of_range(kind: &str) -> DataFusionError {
    ArrowError::ArithmeticOverflow(format!("The result does not fit the type {kind}.")).into()
}

pub(crate) fn invalid(text: &str, kind: &str) -> DataFusionError {
    ArrowError::ParseError(format!("'{text:.60}' is no valid {kind}.")).into()
}

/// The operands of one call. The kernel's signature guarantees their types.
pub(crate) struct Row<'a> {
    columns: &'a [ArrayRef],
    index: usize,
    may_be_null: bool,
}

macro_rules! accessors {
    ($($name:ident: $kind:ty = $downcast:ident::<$parameter:ty>;)*) => { $(
        pub fn $name(&self, at: usize) -> $kind {
            let column = self.columns[at].$downcast::<$parameter>();
            // A constant has only one row.
            column.value(self.index.min(column.len() - 1))
        }
    )* };
}

impl Row<'_> {
    accessors! {
        text: &str = as_string::<i32>;
        bytes: &[u8] = as_binary::<i32>;
        list: ArrayRef = as_list::<i32>;
        integer: i64 = as_primitive::<Int64Type>;
        float: f64 = as_primitive::<Float64Type>;
        decimal: i128 = as_primitive::<Decimal128Type>;
        time_us: i64 = as_primitive::<TimestampMicrosecondType>;
        interval: IntervalMonthDayNano = as_primitive::<IntervalMonthDayNanoType>;
    }

    pub fn count(&self) -> usize {
        self.columns.len()
    }

    pub fn is_null(&self, at: usize) -> bool {
        self.columns[at].is_null(self.index.min(self.columns[at].len() - 1))
    }

    pub fn optional_text(&self, at: usize) -> Option<&str> {
        (!self.is_null(at)).then(|| self.text(at))
    }

    fn has_null(&self) -> bool {
        self.may_be_null && (0..self.count()).any(|at| self.is_null(at))
    }
}

/// The result for one row.
pub(crate) trait Cell: Sized {
    fn column(cells: Vec<Option<Self>>) -> ArrayRef;
}

macro_rules! cells {
    ($($cell:ty => $array:ty),*) => { $(impl Cell for $cell {
        fn column(cells: Vec<Option<Self>>) -> ArrayRef {
            Arc::new(cells.into_iter().collect::<$array>())
        }
    })* };
}

cells!(bool => BooleanArray, i32 => Int32Array, i64 => Int64Array, i128 => Decimal128Array, f64 => Float64Array);
cells!(String => StringArray, Vec<u8> => BinaryArray, IntervalMonthDayNano => IntervalMonthDayNanoArray);

impl Cell for Vec<Option<String>> {
    fn column(cells: Vec<Option<Self>>) -> ArrayRef {
        let mut lists = ListBuilder::new(StringBuilder::new());
        lists.extend(cells);
        Arc::new(lists.finish())
    }
}

/// The compiled form of the latest pattern, which is nearly always the pattern of the next row too.
#[derive(Clone)]
pub(crate) struct Compiled<T>(Option<(String, T)>);

impl<T> Compiled<T> {
    pub const NONE: Self = Compiled(None);

    pub fn get(&mut self, pattern: &str, compile: impl FnOnce(&str) -> Result<T>) -> Result<&mut T> {
        self.0.take_if(|(latest, _)| latest != pattern);
        match &mut self.0 {
            Some((_, compiled)) => Ok(compiled),
            empty => Ok(&mut empty.insert((pattern.to_owned(), compile(pattern)?)).1),
        }
    }
}

type Run = dyn Fn(&[ColumnarValue]) -> Result<ColumnarValue> + Send + Sync;

pub(crate) struct Kernel {
    name: String,
    signature: Signature,
    result: DataType,
    run: Box<Run>,
}

impl fmt::Debug for Kernel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl PartialEq for Kernel {
    fn eq(&self, other: &Kernel) -> bool {
        self.name == other.name && self.signature == other.signature && self.result == other.result
    }
}

impl Eq for Kernel {}

impl Hash for Kernel {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for Kernel {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        (self.run)(&call.args)
    }
}

/// The name of the called function, if its results may differ from DataFusion's, which version 0.2.0 gave.
pub fn changed_function(expr: &Expr) -> Option<String> {
    /// These give the same values, or an error.
    const UNCHANGED: &str = "add subtract multiply divide remainder unsigned_zero extract bigint float8 date_format \
        like_escape json_object_field json_object_field_text unmerged at_least timestamptz timestamp";
    let Expr::ScalarFunction(call) = expr else { return None };
    let is_changed = call.func.inner().is::<Kernel>() && !UNCHANGED.split(' ').any(|name| name == call.name());
    is_changed.then(|| call.name().to_owned())
}
