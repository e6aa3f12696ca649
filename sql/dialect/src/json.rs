// SPDX-License-Identifier: Apache-2.0
//! PostgreSQL's operators and functions that read JSON. A JSON value is a text here.

use crate::casts::text_list;
use crate::kernel::{Operand, builtin, by_row};
use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::DataType::{Int32, Utf8};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{DataFusionError, Result};
use datafusion::functions_nested::make_array::make_array_udf;
use datafusion::logical_expr::Expr;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

pub(crate) const DECLARED: &str = "json_object_field json_object_field_text json_path json_path_text \
    json_extract_path json_extract_path_text json_array_length json_typeof \
    jsonb_extract_path jsonb_extract_path_text jsonb_array_length jsonb_typeof";

/// A cast of deeper JSON to `jsonb` fails.
const DEPTH_MAX: usize = 128;

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    let Some(function) = name.strip_prefix("json_").or(name.strip_prefix("jsonb_")) else { return Ok(None) };
    let finish = if name.ends_with("_text") { unquoted } else { |json: &str| Some(json.to_owned()) };
    let at_path = |json: &Operand, path: &Operand| -> Result<Operand> {
        Ok(by_row(name, [json.to(&Utf8)?, path.to(&text_list())?], Utf8, move |row| {
            let step = |json, key: Option<&str>| field(json, key?).or_else(|| item(json, key?));
            Ok(row.list(1).as_string::<i32>().iter().try_fold(row.text(0), step).and_then(finish))
        }))
    };
    Ok(Some(match (function.trim_end_matches("_text"), operands) {
        ("object_field", [json, key]) if key.kind.is_integer() => {
            let operands = [json.to(&Utf8)?, key.to(&Utf8)?];
            let name = name.replace("object_field", "array_element");
            by_row(&name, operands, Utf8, move |row| Ok(item(row.text(0), row.text(1)).and_then(finish)))
        }
        ("object_field", [json, key]) => {
            let operands = [json.to(&Utf8)?, key.to(&Utf8)?];
            by_row(name, operands, Utf8, move |row| Ok(field(row.text(0), row.text(1)).and_then(finish)))
        }
        ("path", [json, path]) => at_path(json, path)?,
        ("extract_path", [json, keys @ ..]) => at_path(json, &builtin(&make_array_udf(), keys)?)?,
        ("array_length", [json]) => by_row(name, [json.to(&Utf8)?], Int32, |row| {
            Ok(Some(items(row.text(0)).ok_or_else(|| invalid("JSON array"))?.len() as i32))
        }),
        ("typeof", [json]) => by_row(name, [json.to(&Utf8)?], Utf8, |row| {
            let kind = match valid(row.text(0))?.as_bytes().first() {
                Some(b'{') => "object",
                Some(b'[') => "array",
                Some(b'"') => "string",
                Some(b't' | b'f') => "boolean",
                Some(b'n') => "null",
                _ => "number",
            };
            Ok(Some(kind.to_owned()))
        }),
        _ => return Ok(None),
    }))
}

pub(crate) fn checked(value: &Operand) -> Result<Operand> {
    Ok(by_row("json", [value.to(&Utf8)?], Utf8, |row| valid(row.text(0)).map(|_| Some(row.text(0).to_owned()))))
}

pub(crate) fn jsonb(value: &Operand) -> Result<Operand> {
    Ok(by_row("jsonb", [value.to(&Utf8)?], Utf8, |row| {
        normalized(valid(row.text(0))?, 0).map(Some).ok_or_else(|| invalid("JSON"))
    }))
}

pub(crate) fn is_jsonb(value: &Operand) -> bool {
    matches!(&value.expr, Expr::ScalarFunction(call) if call.name() == "jsonb")
}

/// The text is usually a record's whole body, so the message does not quote it.
fn invalid(kind: &str) -> DataFusionError {
    ArrowError::ParseError(format!("A text is no valid {kind}.")).into()
}

fn valid(json: &str) -> Result<&str> {
    serde_json::from_str(json).map(RawValue::get).map_err(|_| invalid("JSON"))
}

fn fields(json: &str) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(json).ok()
}

fn items(json: &str) -> Option<Vec<&RawValue>> {
    serde_json::from_str(json).ok()
}

fn field<'a>(json: &'a str, key: &str) -> Option<&'a str> {
    fields(json)?.remove(key).map(RawValue::get)
}

/// The first item has the index 0, and the last the index -1.
fn item<'a>(json: &'a str, index: &str) -> Option<&'a str> {
    let index: isize = index.parse().ok()?;
    let items = items(json)?;
    let position = if index < 0 { items.len().checked_add_signed(index)? } else { index.unsigned_abs() };
    items.get(position).copied().map(RawValue::get)
}

fn unquoted(json: &str) -> Option<String> {
    match json {
        "null" => None,
        quoted if quoted.starts_with('"') => serde_json::from_str(quoted).ok(),
        other => Some(other.to_owned()),
    }
}

/// The text of `jsonb`, in which shorter keys come first.
fn normalized(json: &str, depth: usize) -> Option<String> {
    let inner = |value: &RawValue| normalized(value.get(), depth + 1);
    Some(match json.as_bytes().first()? {
        _ if depth > DEPTH_MAX => return None,
        b'[' => format!("[{}]", items(json)?.into_iter().map(inner).collect::<Option<Vec<_>>>()?.join(", ")),
        b'{' => {
            let mut fields = Vec::from_iter(fields(json)?);
            fields.sort_by_key(|(key, _)| key.len());
            let pair = |(key, value)| Some(format!("{}: {}", serde_json::Value::String(key), inner(value)?));
            format!("{{{}}}", fields.into_iter().map(pair).collect::<Option<Vec<_>>>()?.join(", "))
        }
        b'"' => serde_json::Value::String(unquoted(json)?).to_string(),
        _ => json.to_owned(),
    })
}
