// SPDX-License-Identifier: Apache-2.0
//! Functions of arrays. DataFusion counts a negative index from the end, and changes only an item's first occurrence.

use crate::kernel::{Operand, builtin, by_column, by_row, invalid};
use datafusion::arrow::array::{Array, AsArray, ListArray, RecordBatch, UInt64Array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::DataType::{Int64, List, Utf8};
use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::common::{DFSchema, Result};
use datafusion::functions_nested::{
    array_compact, array_has, concat, extract, length, position, remove, replace, string,
};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::{col, when};
use datafusion::physical_expr::create_physical_expr;
use std::sync::Arc;

pub(crate) const DECLARED: &str = "array_append array_dims array_has array_position";

pub(crate) fn resolve(name: &str, operands: &[Operand]) -> Result<Option<Operand>> {
    let Some((list @ Operand { kind: List(item), .. }, rest)) = operands.split_first() else { return Ok(None) };
    let without_nulls = |list: &Operand| builtin(&array_compact::array_compact_udf(), std::slice::from_ref(list));
    Ok(Some(match (name, rest) {
        ("array_element", [index]) => builtin(&extract::array_element_udf(), &[list.clone(), at_least(0, index)?])?,
        ("array_slice", [first, last, stride @ ..]) => {
            let bounds = [list.clone(), at_least(1, first)?, at_least(0, last)?];
            builtin(&extract::array_slice_udf(), &[&bounds, stride].concat())?
        }
        ("array_append" | "array_has" | "array_position", [value]) if item.data_type().is_floating() => {
            let function = match name {
                "array_append" => concat::array_append_udf(),
                "array_has" => array_has::array_has_udf(),
                _ => position::array_position_udf(),
            };
            builtin(&function, &[list.clone(), value.to(item.data_type())?])?
        }
        ("array_length", [_]) => {
            let count = builtin(&length::array_length_udf(), operands)?;
            builtin(&datafusion::functions::core::nullif(), &[count, Operand::constant(0u64)])?
        }
        ("array_dims", []) => by_row(name, operands, Utf8, |row| {
            let levels = std::iter::successors(Some(row.list(0)), |items| items.as_list_opt::<i32>()?.iter().next()?);
            Ok(levels
                .map(|items| (!items.is_empty()).then(|| format!("[1:{}]", items.len())))
                .collect::<Option<String>>())
        }),
        ("array_remove", [value]) => {
            let removed = builtin(&remove::array_remove_all_udf(), operands)?;
            let compact = without_nulls(list)?.arrow_cast(&removed.kind);
            Operand::new(when(value.expr.clone().is_null(), compact.expr).otherwise(removed.expr)?, removed.kind)
        }
        ("array_replace", [_, _]) => builtin(&replace::array_replace_all_udf(), operands)?,
        // A null equals no item, not even another null.
        ("array_has_all", [other]) => builtin(&array_has::array_has_all_udf(), &[without_nulls(list)?, other.clone()])?,
        ("array_has_any", [other]) => builtin(&array_has::array_has_any_udf(), &[without_nulls(list)?, other.clone()])?,
        ("array_to_string", _) if !item.data_type().is_nested() => {
            let texts = map_items(list, "item_texts", |item| Ok(item.output()))?;
            builtin(&string::array_to_string_udf(), &[&[texts], rest].concat())?
        }
        _ => return Ok(None),
    }))
}

fn at_least(lowest: i64, index: &Operand) -> Result<Operand> {
    let operands = [index.to(&Int64)?, Operand::constant(lowest)];
    Ok(by_row("at_least", operands, Int64, |row| Ok(Some(row.integer(0).max(row.integer(1))))))
}

pub(crate) fn map_items(list: &Operand, name: &str, change: impl Fn(&Operand) -> Result<Operand>) -> Result<Operand> {
    let List(item) = &list.kind else { return Ok(list.clone()) };
    let schema = Arc::new(Schema::new(vec![Field::new("item", item.data_type().clone(), true)]));
    let changed = change(&Operand::new(col("item"), item.data_type().clone()))?;
    let physical = create_physical_expr(&changed.expr, &DFSchema::try_from(schema.clone())?, &ExecutionProps::new())?;
    let field = Arc::new(Field::new_list_field(changed.kind, true));
    Ok(by_column(name, list, List(field.clone()), move |column| {
        // A slice of a column still holds the items of the other rows, which must not fail this one.
        let own = take(column, &UInt64Array::from_iter_values(0..column.len() as u64), None)?;
        let (_, offsets, items, nulls) = own.as_list::<i32>().clone().into_parts();
        let batch = RecordBatch::try_new(schema.clone(), vec![items])?;
        let items = physical.evaluate(&batch)?.into_array(batch.num_rows())?;
        Ok(Arc::new(ListArray::try_new(field.clone(), offsets, items, nulls)?))
    }))
}

/// Reads an array of one dimension, such as `{a,"b c",NULL}`.
pub(crate) fn parse(text: &str) -> Result<Vec<Option<String>>> {
    let read = || {
        let mut rest = text.trim().strip_prefix('{')?.strip_suffix('}')?.trim();
        let mut items = Vec::new();
        while !rest.is_empty() {
            if !items.is_empty() {
                rest = rest.strip_prefix(',')?.trim_start();
            }
            if let Some(quoted) = rest.strip_prefix('"') {
                let mut letters = quoted.chars();
                let mut item = String::new();
                loop {
                    match letters.next()? {
                        '"' => break,
                        '\\' => item.push(letters.next()?),
                        letter => item.push(letter),
                    }
                }
                items.push(Some(item));
                rest = letters.as_str().trim_start();
            } else {
                let (item, after) = rest.split_at(rest.find([',', '{', '}', '"', '\\']).unwrap_or(rest.len()));
                let item = Some(item.trim()).filter(|item| !item.is_empty())?;
                items.push((!item.eq_ignore_ascii_case("null")).then(|| item.to_owned()));
                rest = after;
            }
        }
        Some(items)
    };
    read().ok_or_else(|| invalid(text, "array of one dimension"))
}
