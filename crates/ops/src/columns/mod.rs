// SPDX-License-Identifier: Apache-2.0
//! Filters, sorts and exports rows by their columns, in the same way for `/v1`, the command line and the console.
//!
//! A column is a field of a row, and `a.b` is the field `b` of the object `a`. A cell is a JSON value.
//!
//! Owns: the syntax of a condition, and the order of cells. Must not know: any kind of row, or where rows come from.

mod field;

pub use field::{field, fields_of};

use crate::admin::{AdminError, Result};
use crate::text::sql::{csv_line, inert};
use crate::text::{moment, units};
use serde_json::Value;
use std::cmp::Ordering;

/// The query parameter that holds a condition. Only this parameter may repeat.
pub const WHERE: &str = "where";
/// The first characters of all operators.
pub const OPERATOR_MARKS: [char; 5] = ['=', '!', '~', '<', '>'];
/// A request that tests more columns is refused, because each test reads every row.
const TESTS_MAX: usize = 24;
/// Milliseconds beyond 31 years are a time since 1970, and not a duration.
const TIME_MS_MIN: f64 = 1e12;
/// A longer operator precedes its prefix.
const OPERATORS: [(&str, Operator); 8] = [
    ("!=", Operator::Equals(false)),
    ("!~", Operator::Contains(false)),
    (">=", Operator::Orders(Ordering::is_ge)),
    ("<=", Operator::Orders(Ordering::is_le)),
    ("=", Operator::Equals(true)),
    ("~", Operator::Contains(true)),
    (">", Operator::Orders(Ordering::is_gt)),
    ("<", Operator::Orders(Ordering::is_lt)),
];

/// The conditions that a row must all meet, and the order of the rows.
pub struct Criteria {
    /// A row must pass one test of each condition.
    conditions: Vec<Vec<Test>>,
    pub sort: Option<String>,
    pub descending: bool,
}

/// The flag is false for the negated operator.
#[derive(Clone, Copy)]
enum Operator {
    Equals(bool),
    Contains(bool),
    Orders(fn(Ordering) -> bool),
}

/// Only a cell tells its column's type, so a test holds its operand in every form that the text allows.
struct Test {
    column: String,
    operator: Operator,
    text: String,
    lower_case: String,
    amount: Option<f64>,
    time_ms: Option<f64>,
}

impl Criteria {
    /// Reads conditions such as `lag>100`, or `name|user~ann` for either of two columns.
    ///
    /// # Errors
    /// `Invalid` for a malformed condition, and for a name that is not among `columns`.
    pub fn read<'a>(
        columns: &[String],
        conditions: impl Iterator<Item = &'a str>,
        sort: Option<&str>,
        descending: bool,
    ) -> Result<Criteria> {
        let conditions: Vec<_> = conditions.map(|text| read_condition(columns, text)).collect::<Result<_>>()?;
        // No shares: the bound holds for one request.
        if conditions.iter().flatten().count() > TESTS_MAX {
            return Err(AdminError::invalid(format!("a list takes at most {TESTS_MAX} conditions")));
        }
        Ok(Criteria { conditions, sort: sort.map(|name| find(columns, name)).transpose()?, descending })
    }

    /// Tests the row whose cells `cell` returns.
    ///
    /// # Errors
    /// `Invalid` if an operand does not fit its column, such as a word for a number.
    pub fn accepts(&self, cell: &dyn Fn(&str) -> Value) -> Result<bool> {
        for tests in &self.conditions {
            let mut is_met = false;
            for test in tests {
                is_met = is_met || test.passes(&cell(&test.column))?;
            }
            if !is_met {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Filters and sorts a whole list that is in memory. Equal rows keep their order.
    ///
    /// # Errors
    /// As for [`Criteria::accepts`].
    pub fn apply<T>(&self, rows: Vec<T>, cell: impl Fn(&T, &str) -> Value) -> Result<Vec<T>> {
        let mut kept = Vec::new();
        for row in rows {
            if self.accepts(&|column| cell(&row, column))? {
                kept.push((self.sort.as_ref().map_or(Value::Null, |column| cell(&row, column)), row));
            }
        }
        kept.sort_by(|(one, _), (other, _)| self.directed(compare(one, other)));
        Ok(kept.into_iter().map(|(_, row)| row).collect())
    }

    pub fn directed(&self, order: Ordering) -> Ordering {
        if self.descending { order.reverse() } else { order }
    }
}

/// Orders unknown cells first, then numbers, and then everything else by its text.
pub fn compare(one: &Value, other: &Value) -> Ordering {
    match (one, other) {
        (Value::String(one), Value::String(other)) => one.cmp(other),
        // Large ids differ in digits that a float lacks.
        (Value::Number(one), Value::Number(other)) => match one.as_f64().partial_cmp(&other.as_f64()) {
            Some(Ordering::Equal) | None => one.as_i128().cmp(&other.as_i128()),
            Some(order) => order,
        },
        _ => {
            let rank = |cell: &Value| (!cell.is_null(), !cell.is_number(), text(cell));
            rank(one).cmp(&rank(other))
        }
    }
}

/// A cell on one line. An unknown cell is empty.
pub fn text(cell: &Value) -> String {
    match cell {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(cells) => cells.iter().map(text).collect::<Vec<_>>().join(" "),
        Value::Object(fields) => {
            fields.iter().map(|(name, cell)| format!("{name}={}", text(cell))).collect::<Vec<_>>().join(" ")
        }
        Value::Bool(_) | Value::Number(_) => cell.to_string(),
    }
}

/// The cell of a row that is JSON already.
pub fn at<'a>(row: &'a Value, column: &str) -> &'a Value {
    column.split('.').fold(row, |object, name| &object[name])
}

/// Writes a heading, and a line for each row.
pub fn csv(columns: &[String], rows: impl Iterator<Item = Value>) -> String {
    let shown = |cell: &Value| (!cell.is_null()).then(|| inert(text(cell)));
    let mut lines = csv_line(columns.iter().cloned().map(Some));
    lines.extend(rows.map(|row| csv_line(columns.iter().map(|column| shown(at(&row, column))))));
    lines
}

/// A name may have any case, may omit its unit, and may stand for a whole object.
fn find(columns: &[String], name: &str) -> Result<String> {
    let wanted = name.trim().to_ascii_lowercase().replace(' ', "_");
    let exists = |name: &String| {
        let mut rests = columns.iter().filter_map(|column| column.strip_prefix(name.as_str()));
        rests.any(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let found = ["", "_ms", "_bytes"].into_iter().map(|unit| format!("{wanted}{unit}")).find(exists);
    found.ok_or_else(|| AdminError::invalid(format!("unknown column {name:?}; the columns are {}", columns.join(", "))))
}

fn read_condition(columns: &[String], condition: &str) -> Result<Vec<Test>> {
    let (names, rest) = condition.split_at(condition.find(OPERATOR_MARKS).unwrap_or(condition.len()));
    let found = OPERATORS.iter().find_map(|(mark, operator)| Some((*operator, rest.strip_prefix(mark)?.trim())));
    let Some((operator, text)) = found else {
        let marks = OPERATORS.map(|(mark, _)| mark).join(" ");
        return Err(AdminError::invalid(format!("the condition {condition:?} needs one of the operators {marks}")));
    };
    let number = text.parse().ok().filter(|number: &f64| number.is_finite());
    let test = |name| {
        let column = find(columns, name)?;
        let with_unit = match column.ends_with("_seconds") {
            true => moment::read_duration_ms(text).ok().map(|ms| ms as f64 / 1e3),
            false => units::read(&column, text).map(|amount| amount as f64),
        };
        // An age comes out negative and is refused, because `>10m` could mean older or later.
        let time_ms = moment::read_time(text, 0).ok().filter(|ms| *ms > 0).map(|ms| ms as f64).or(number);
        let amount = number.or(with_unit);
        Ok(Test { column, operator, text: text.to_owned(), lower_case: text.to_lowercase(), amount, time_ms })
    };
    names.split('|').map(test).collect()
}

impl Test {
    /// An unknown cell equals only the empty operand, and is neither above nor below any operand.
    fn passes(&self, cell: &Value) -> Result<bool> {
        Ok(match self.operator {
            Operator::Contains(wanted) if !cell.is_number() && !cell.is_boolean() => {
                text(cell).to_lowercase().contains(&self.lower_case) == wanted
            }
            Operator::Contains(wanted) | Operator::Equals(wanted) => {
                let has_item = cell.as_array().is_some_and(|items| items.iter().any(|item| text(item) == self.text));
                (has_item || self.order_of(cell)?.is_eq()) == wanted
            }
            Operator::Orders(holds) => !cell.is_null() && holds(self.order_of(cell)?),
        })
    }

    fn order_of(&self, cell: &Value) -> Result<Ordering> {
        let misfit = |kind| AdminError::invalid(format!("{} is {kind}, and cannot be {:?}", self.column, self.text));
        match (cell, cell.as_f64()) {
            _ if self.text.is_empty() => Ok(text(cell).cmp(&self.text)),
            (Value::Bool(is_so), _) => match self.lower_case.as_str() {
                "true" | "yes" => Ok(is_so.cmp(&true)),
                "false" | "no" => Ok(is_so.cmp(&false)),
                _ => Err(misfit("true or false")),
            },
            _ if let Some((exact, operand)) = cell.as_u64().zip(self.text.parse().ok()) => Ok(exact.cmp(&operand)),
            (_, Some(ms)) if ms >= TIME_MS_MIN && self.column.ends_with("_ms") => {
                Ok(ms.total_cmp(&self.time_ms.ok_or_else(|| misfit("a time such as 2026-11-25T08:00:00Z"))?))
            }
            (_, Some(number)) => Ok(number.total_cmp(&self.amount.ok_or_else(|| misfit("a number"))?)),
            (_, None) => Ok(text(cell).cmp(&self.text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_condition_reads_its_operand_in_the_type_and_the_unit_of_its_column() {
        let row = json!({ "name": "Orders", "lag": null, "size_bytes": 2048, "lag_seconds": 90, "tls": true,
            "at_ms": 1_800_000_000_000_u64, "tags": ["a", "b"], "id": u64::MAX });
        let columns: Vec<String> = row.as_object().unwrap().keys().cloned().collect();
        let test = |text| Criteria::read(&columns, [text].into_iter(), None, false)?.accepts(&|name| row[name].clone());
        for text in "NAME~ord lag= size>1KiB lag_seconds<2m tls=yes at>2026-11-25 tags=b lag|name~s id!=".split(' ') {
            assert!(test(text).unwrap(), "{text}");
        }
        for text in "name=ord name!~ord lag<1 lag=0 size~20 size<=2047 tags!=a id=18446744073709551614".split(' ') {
            assert!(!test(text).unwrap(), "{text}");
        }
        for text in "name nam=a size>big size>5s tls=1 at>10m =a name!a".split(' ') {
            assert!(test(text).is_err(), "{text}");
        }
    }
}
