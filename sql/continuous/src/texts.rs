// SPDX-License-Identifier: Apache-2.0
//! PostgreSQL's operators on texts that DataFusion lacks. Each operator becomes the function behind it in PostgreSQL.
//!
//! Owns: those functions and their calls. Must not know: tables or windows.
//! Invariant: an operand stays a node of the syntax tree, and is never parsed again.

use datafusion::arrow::array::{AsArray, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::prelude::SessionContext;
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Value,
};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::sync::Arc;

const JSON_FIELD: &str = "json_object_field";
const JSON_FIELD_TEXT: &str = "json_object_field_text";
const LIKE_ESCAPE: &str = "like_escape";

pub(crate) fn register(context: &SessionContext) {
    add_function(context, JSON_FIELD, |json, key| json_field(json, key).map(str::to_owned));
    add_function(context, JSON_FIELD_TEXT, json_field_text);
    add_function(context, LIKE_ESCAPE, |pattern, escape| Some(like_escape(pattern, escape)));
}

/// Rewrites `expr` itself, and none of its operands.
pub(crate) fn rewrite(expr: &mut Expr) {
    match expr {
        Expr::BinaryOp { left, op: BinaryOperator::Arrow, right } => *expr = call(JSON_FIELD, left, right),
        Expr::BinaryOp { left, op: BinaryOperator::LongArrow, right } => *expr = call(JSON_FIELD_TEXT, left, right),
        Expr::Cast { data_type: data_type @ (ast::DataType::JSON | ast::DataType::JSONB), .. } => {
            *data_type = ast::DataType::Text;
        }
        Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. } => {
            if let Some(escape) = escape_char.take() {
                **pattern = call(LIKE_ESCAPE, pattern, &mut Expr::Value(escape));
            }
        }
        _ => {}
    }
}

/// Moves both operands into a call.
fn call(name: &str, first: &mut Expr, second: &mut Expr) -> Expr {
    let argument = |operand: &mut Expr| {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(std::mem::replace(operand, Expr::value(Value::Null))))
    };
    let mut call = crate::syntax::expression(&format!("{name}()")).expect("the program names only valid functions");
    if let Expr::Function(ast::Function { args: FunctionArguments::List(list), .. }) = &mut call {
        list.args = vec![argument(first), argument(second)];
    }
    call
}

/// Registers a function of two texts, which gives null if either text is null.
fn add_function(context: &SessionContext, name: &str, function: fn(&str, &str) -> Option<String>) {
    let invoke = move |arguments: &[ColumnarValue]| -> Result<ColumnarValue> {
        let columns = ColumnarValue::values_to_arrays(arguments)?;
        let pairs = columns[0].as_string::<i32>().iter().zip(columns[1].as_string::<i32>().iter());
        let results: StringArray = pairs.map(|(first, second)| function(first?, second?)).collect();
        Ok(ColumnarValue::Array(Arc::new(results)))
    };
    let types = vec![DataType::Utf8, DataType::Utf8];
    context.register_udf(create_udf(name, types, DataType::Utf8, Volatility::Immutable, Arc::new(invoke)));
}

/// The JSON of an object's field, or of an array's item. The first item has the key 0, and the last the key -1.
fn json_field<'a>(json: &'a str, key: &str) -> Option<&'a str> {
    if !json.trim_start().starts_with('[') {
        let mut fields: BTreeMap<String, &'a RawValue> = serde_json::from_str(json).ok()?;
        return fields.remove(key).map(RawValue::get);
    }
    let items: Vec<&'a RawValue> = serde_json::from_str(json).ok()?;
    let index: isize = key.parse().ok()?;
    let position = if index < 0 { items.len().checked_add_signed(index)? } else { index.unsigned_abs() };
    items.get(position).copied().map(RawValue::get)
}

fn json_field_text(json: &str, key: &str) -> Option<String> {
    match json_field(json, key)? {
        "null" => None,
        quoted if quoted.starts_with('"') => serde_json::from_str(quoted).ok(),
        other => Some(other.to_owned()),
    }
}

/// The same pattern with the backslash as its escape character, which is the only one that DataFusion knows.
fn like_escape(pattern: &str, escape: &str) -> String {
    let escape = escape.chars().next();
    let mut converted = String::new();
    let mut is_escaped = false;
    for letter in pattern.chars() {
        if !is_escaped && Some(letter) == escape {
            is_escaped = true;
            continue;
        }
        if letter == '\\' || (is_escaped && matches!(letter, '%' | '_')) {
            converted.push('\\');
        }
        converted.push(letter);
        is_escaped = false;
    }
    converted
}
