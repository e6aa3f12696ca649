// SPDX-License-Identifier: Apache-2.0
//! The rows of a page's main list, as the page's address selects them.
//!
//! | field of the address | meaning |
//! |---|---|
//! | `q` | a part of the name |
//! | `f.COLUMN` | a condition on that column, such as `>100`; without an operator, a part of the cell |
//! | `sort`, `order` | a column, with the largest value first unless `order` is `ascending` |
//! | `after` | the cursor |
//! | `export` | `csv` or `json`: the visit ends as a download of all matching rows |

use crate::view::{Ask, List, Outcome, View};
use ops::admin::{AdminError, ErrorKind, Result};
use ops::columns::{self, Criteria, OPERATOR_MARKS, WHERE};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub const FILTER_PREFIX: &str = "f.";
pub const EXPORTS: [&str; 2] = ["csv", "json"];
/// A list shows this many rows, and links to the next rows. A selection of all rows must fit the fields of an address.
const PAGE_ROWS: usize = 50;
/// The same for a list that the page holds as a whole.
const HELD_PAGE_ROWS: usize = 200;

impl View<'_> {
    /// Each filtered column, with the text that the viewer has typed.
    pub fn filters(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.query.0.iter().filter_map(|(name, text)| Some((name.strip_prefix(FILTER_PREFIX)?, text.trim())));
        all.filter(|(_, text)| !text.is_empty())
    }

    pub fn is_filtered(&self) -> bool {
        !self.query.get("q").is_empty() || self.filters().next().is_some()
    }

    pub fn is_descending(&self) -> bool {
        !self.query.get("sort").is_empty() && self.query.get("order") != "ascending"
    }

    /// Like [`Ask::page`], for rows that are part of a larger answer. `cells` returns a row's columns as an object, and
    /// `names` are the columns that `q` searches, such as `a|b`.
    pub fn page_of<T>(&self, rows: Vec<T>, names: &str, cells: impl Fn(&T) -> Value) -> List<T> {
        let total = Some(rows.len() as u64);
        let Some(Value::Object(first)) = rows.first().map(&cells) else { return List::default() };
        let known: Vec<String> = first.keys().cloned().collect();
        let conditions = self.conditions(Some(names));
        let sort = self.query.find("sort").filter(|name| !name.is_empty());
        let criteria = Criteria::read(&known, conditions.iter().map(String::as_str), sort, self.is_descending());
        let rows = match criteria.and_then(|it| it.apply(rows, |row, column| cells(row)[column].take())) {
            Ok(rows) => rows,
            Err(error) => return List::refused(error),
        };
        if let Some(format) = self.export_format() {
            let all = rows.iter().map(&cells);
            let text = if format == "csv" { columns::csv(&known, all) } else { Value::from_iter(all).to_string() };
            self.export_as(format, text.into_bytes());
        }
        let matched = rows.len();
        let from = self.query.get("after").parse().unwrap_or(0).min(matched);
        let rows: Vec<T> = rows.into_iter().skip(from).take(HELD_PAGE_ROWS).collect();
        let next_after = Some(from + rows.len()).filter(|end| *end < matched).map(|end| end.to_string());
        let cells = rows.iter().map(&cells).collect();
        List { rows, cells, total, matched: Some(matched as u64), next_after, ..List::default() }
    }

    fn conditions(&self, names: Option<&str>) -> Vec<String> {
        let condition = |(column, text): (&str, &str)| match text.starts_with(OPERATOR_MARKS) {
            true => format!("{column}{text}"),
            false => format!("{column}~{text}"),
        };
        let part = self.query.get("q");
        let by_name = names.filter(|_| !part.is_empty()).map(|names| format!("{names}~{part}"));
        self.filters().map(condition).chain(by_name).collect()
    }

    fn export_format(&self) -> Option<&'static str> {
        EXPORTS.into_iter().find(|format| *format == self.query.get("export"))
    }

    fn export_as(&self, format: &str, bytes: Vec<u8>) {
        self.export.get_or_init(|| Outcome::Download { name: format!("{}.{format}", self.page()), bytes });
    }
}

impl Ask<'_> {
    /// The rows that the page's address selects with its filters, order and cursor.
    pub async fn page<T: DeserializeOwned>(self) -> Result<List<T>> {
        self.passing("q", "contains").select(None).await
    }

    /// Like [`Ask::page`], for a list whose name in `/v1` is not the name that people know. `q` searches `names`.
    pub async fn page_named<T: DeserializeOwned>(self, names: &str) -> Result<List<T>> {
        self.select(Some(names)).await
    }

    async fn select<T: DeserializeOwned>(self, names: Option<&str>) -> Result<List<T>> {
        let view = self.view;
        let ask = view.conditions(names).iter().fold(self, |ask, condition| ask.with(WHERE, condition));
        let ask = ask.passing("sort", "sort").with("descending", view.is_descending());
        if let Some(format) = view.export_format() {
            view.export_as(format, view.backend.download(ask.with("export", format).request).await?);
            return Ok(List::default());
        }
        match ask.passing("after", "after").with("limit", PAGE_ROWS).list().await {
            Err(error) if error.kind == ErrorKind::Invalid => Ok(List::refused(error)),
            listed => listed,
        }
    }
}

impl<T> List<T> {
    fn refused(error: AdminError) -> List<T> {
        List { refusal: Some(error.text), ..List::default() }
    }
}

impl<T> Default for List<T> {
    fn default() -> List<T> {
        List {
            rows: Vec::new(),
            cells: Vec::new(),
            rest: Value::Null,
            total: None,
            matched: None,
            next_after: None,
            refusal: None,
        }
    }
}
