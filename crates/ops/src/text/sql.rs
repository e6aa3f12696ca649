// SPDX-License-Identifier: Apache-2.0
//! The results of SQL as text, for the command line and the console. Source: RFC 4180 (CSV).

use serde_json::Value;
use sql_api::query::Column;

/// A text without quotes, and any other value as JSON. `None` is NULL.
pub fn cell(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

/// Whether the column's values align right.
pub fn is_number(column: &Column) -> bool {
    let name = column.sql_type.split([' ', '(']).next().unwrap_or_default();
    matches!(name, "TINYINT" | "SMALLINT" | "INT" | "INTEGER" | "BIGINT" | "REAL" | "FLOAT" | "DOUBLE")
        || matches!(name, "DECIMAL" | "NUMERIC")
}

/// One line with its break. As in PostgreSQL, NULL is an empty field and the empty text is `""`.
pub fn csv_line(cells: impl Iterator<Item = Option<String>>) -> String {
    let field = |cell: Option<String>| match cell {
        Some(text) if text.is_empty() || text.contains([',', '"', '\r', '\n']) => {
            format!("\"{}\"", text.replace('"', "\"\""))
        }
        other => other.unwrap_or_default(),
    };
    cells.map(field).collect::<Vec<_>>().join(",") + "\n"
}

/// Keeps a spreadsheet from running a name or a payload as a formula.
pub fn inert(text: String) -> String {
    let is_formula = text.starts_with(['=', '+', '-', '@', '\t', '\r']) && text.parse::<f64>().is_err();
    if is_formula { format!("'{text}") } else { text }
}

/// Writes a name so that a statement means exactly this name.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
