// SPDX-License-Identifier: Apache-2.0
//! Gives every list of `/v1` its parameters `where`, `sort` and `export`.
//!
//! An operation selects a page by names and indexed figures. Any other request walks the operation's pages, and keeps
//! the rows that can still reach the answer. A condition therefore sees only what the caller may see.
//!
//! Invariant: memory holds one step and one answer. Must not know: the meaning of a column.

use super::call::Call;
use crate::answer;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use ops::admin::audit::{AuditEntry, AuditLog};
use ops::admin::dead_letters::shapes::{Job, Jobs, LetterSource, LetterSources};
use ops::admin::host::Pending;
use ops::admin::listing::Row;
use ops::admin::topic_clients::{TopicClient, TopicClients};
use ops::admin::trace::{RunningTrace, RunningTraces};
use ops::admin::{AdminError, Page, Result};
use ops::columns::{self, Criteria, WHERE};
use serde::Serialize;
use serde_json::{Value, json};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A walk builds this many rows at a time. Each step scans all names, so a smaller step costs time.
pub const STEP_ROWS: usize = 20_000;
/// A longer export is refused.
const EXPORT_ROWS_MAX: usize = 50_000;
/// A walk that has not ended after this time is refused, because a part of a list would give a wrong order.
const WALK_TIME_MAX: Duration = Duration::from_secs(20);

/// An answer with rows. It may have the further fields of a [`Page`].
pub trait List: Serialize {
    type Row: Row;
    /// The operation itself can reverse its order.
    const DESCENDS: bool = false;

    fn rows(&mut self) -> &mut Vec<Self::Row>;
}

impl<T: Row> List for Page<T> {
    type Row = T;
    const DESCENDS: bool = true;

    fn rows(&mut self) -> &mut Vec<T> {
        &mut self.rows
    }
}

macro_rules! lists {
    ($($list:ident.$field:ident: $row:ty),+) => {$(
        impl List for $list {
            type Row = $row;

            fn rows(&mut self) -> &mut Vec<$row> {
                &mut self.$field
            }
        }
    )+};
}

lists!(AuditLog.entries: AuditEntry, Jobs.jobs: Job, LetterSources.sources: LetterSource);
lists!(RunningTraces.traces: RunningTrace, TopicClients.clients: TopicClient);

/// Answers a call with the pages that `fetch` returns.
pub async fn answer<L: List<Row: Send> + Send>(
    call: &Call<'_>,
    fetch: for<'a> fn(&'a Call<'a>) -> Pending<'a, Result<L>>,
) -> Result<Response> {
    let indexed = match call.text("sort") {
        Some(column) => L::Row::INDEXED.iter().find(|(name, _)| *name == column).map(|(_, sort)| *sort),
        None if call.flag("descending")? && !L::DESCENDS => None,
        None => Some(Default::default()),
    };
    if let Some(sort) = indexed.filter(|_| call.text(WHERE).or(call.text("export")).is_none()) {
        return Ok(answer::json(&fetch(&call.sorted(sort)).await?));
    }
    let computed = L::Row::COMPUTED.iter().map(|(name, _)| (*name).to_owned()).collect();
    let mut walk = Walk::new(call, columns::fields_of::<L::Row>(), computed, L::Row::KEY)?;
    let mut after = None;
    loop {
        let mut list = fetch(&call.step(after)).await?;
        let rows = std::mem::take(list.rows()).into_iter().map(|row| Box::new(row) as Box<dyn Cells>).collect();
        let rest = json!(list);
        after = walk.take(rows, &rest)?;
        if after.is_none() {
            return walk.finish(L::Row::PLURAL, rest);
        }
    }
}

/// Hides the type of a row, so that the walk compiles once for all lists.
trait Cells: Send {
    fn cell(&self, column: &str) -> Value;

    fn whole(&self) -> Value;
}

impl<T: Row + Send> Cells for T {
    fn cell(&self, column: &str) -> Value {
        match T::COMPUTED.iter().find(|(name, _)| *name == column) {
            Some((_, compute)) => compute(self),
            None => columns::field(self, column),
        }
    }

    fn whole(&self) -> Value {
        json!(self)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Export {
    Csv,
    Json,
}

/// A row's cells in the columns of the order. The rank of a page's last row is the cursor.
type Rank = Vec<Value>;

struct Walk {
    criteria: Criteria,
    /// The key comes first.
    fields: Vec<String>,
    /// The sorted column and the key. The flag reverses a column.
    order: Vec<(String, bool)>,
    export: Option<Export>,
    limit: usize,
    after: Option<Rank>,
    /// The best rank that missed the answer. No later rank can reach the answer.
    cutoff: Option<Rank>,
    kept: Vec<(Rank, Box<dyn Cells>)>,
    matched: u64,
    missing_nodes: BTreeSet<u64>,
    deadline: Instant,
}

impl Walk {
    fn new(call: &Call<'_>, mut fields: Vec<String>, computed: Vec<String>, key: &[&str]) -> Result<Walk> {
        let key: Vec<_> = key.iter().map(|name| (name.replace('-', ""), name.starts_with('-'))).collect();
        debug_assert!(key.iter().all(|(name, _)| fields.contains(name)), "{key:?} is not among {fields:?}");
        fields.sort_by_key(|field| key.iter().position(|(name, _)| name == field).unwrap_or(key.len()));
        let columns = [fields.clone(), computed].concat();
        let criteria = Criteria::read(&columns, call.all(WHERE), call.text("sort"), call.flag("descending")?)?;
        let export = match call.text("export") {
            None => None,
            Some(_) if call.text("limit").or(call.text("after")).is_some() => {
                return Err(AdminError::invalid("an export has all rows, and takes neither limit nor after"));
            }
            Some("csv") => Some(Export::Csv),
            Some("json") => Some(Export::Json),
            Some(_) => return Err(AdminError::invalid("export is csv or json")),
        };
        let limit = if export.is_some() || key.is_empty() { EXPORT_ROWS_MAX } else { call.limit()? };
        let order: Vec<_> = criteria.sort.iter().map(|name| (name.clone(), false)).chain(key).collect();
        let read_cursor = |cursor| {
            let rank = serde_json::from_str(cursor).ok().filter(|rank: &Rank| rank.len() == order.len());
            rank.ok_or_else(|| AdminError::invalid("after is not the next_after of a page in this order"))
        };
        let after = call.text("after").map(read_cursor).transpose()?;
        let deadline = Instant::now() + WALK_TIME_MAX;
        Ok(Walk {
            criteria,
            fields,
            order,
            export,
            limit,
            after,
            cutoff: None,
            kept: Vec::new(),
            matched: 0,
            missing_nodes: BTreeSet::new(),
            deadline,
        })
    }

    /// Takes the rows and the other fields of one step, and returns the cursor of the next step.
    fn take(&mut self, mut rows: Vec<Box<dyn Cells>>, rest: &Value) -> Result<Option<String>> {
        // Most rows tie, so starting at the wanted end gives a tight cutoff early.
        if self.criteria.descending {
            rows.reverse();
        }
        for row in rows {
            if self.criteria.accepts(&|column| row.cell(column))? {
                self.offer(row);
            }
        }
        self.prune();
        if self.export.is_some() && self.cutoff.is_some() {
            return Err(AdminError::invalid(format!(
                "an export has at most {EXPORT_ROWS_MAX} rows: filter the list, or use --csv on the command line"
            )));
        }
        self.missing_nodes.extend(rest["missing_nodes"].as_array().into_iter().flatten().filter_map(Value::as_u64));
        match rest["next_after"].as_str() {
            Some(_) if Instant::now() > self.deadline => {
                Err(AdminError::invalid("the list is too long to read all its rows: narrow it by name or by time"))
            }
            next => Ok(next.map(str::to_owned)),
        }
    }

    fn offer(&mut self, row: Box<dyn Cells>) {
        self.matched += 1;
        let rank: Rank = self.order.iter().map(|(column, _)| row.cell(column)).collect();
        let against = |bound: &Option<Rank>| bound.as_ref().map(|bound| self.compare(&rank, bound));
        if against(&self.cutoff).is_some_and(Ordering::is_ge) || against(&self.after).is_some_and(Ordering::is_le) {
            return;
        }
        self.kept.push((rank, row));
        if self.kept.len() > 2 * self.limit {
            self.prune();
        }
    }

    fn compare(&self, one: &Rank, other: &Rank) -> Ordering {
        for (at, (_, is_reversed)) in self.order.iter().enumerate() {
            let order = self.criteria.directed(columns::compare(&one[at], &other[at]));
            if order.is_ne() {
                return if *is_reversed { order.reverse() } else { order };
            }
        }
        Ordering::Equal
    }

    /// Rows whose keys are equal, or hidden from the caller, stay on one page, because no cursor lies between them.
    fn prune(&mut self) {
        let mut kept = std::mem::take(&mut self.kept);
        kept.sort_by(|(one, _), (other, _)| self.compare(one, other));
        if let Some(end) = (self.limit..kept.len()).find(|at| kept[at - 1].0 != kept[*at].0) {
            self.cutoff = kept.drain(end..).next().map(|(rank, _)| rank);
        }
        self.kept = kept;
    }

    fn finish(self, plural: &str, mut rest: Value) -> Result<Response> {
        let rows = self.kept.iter().map(|(_, row)| row.whole());
        if self.export == Some(Export::Csv) {
            if let Some(node) = self.missing_nodes.first() {
                return Err(AdminError::unavailable(format!("node {node} did not answer, so the list is incomplete")));
            }
            let text = columns::csv(&self.fields, rows);
            return Ok(([(header::CONTENT_TYPE, "text/csv; charset=utf-8")], text).into_response());
        }
        let next_after = self.cutoff.and(self.kept.last()).map(|(rank, _)| json!(rank).to_string());
        let counts = json!({ "matched": self.matched, "next_after": next_after, "missing_nodes": self.missing_nodes });
        let others = rest.as_object_mut().ok_or_else(AdminError::wrong_reply)?;
        others.remove(plural);
        // The text of all rows is far smaller than their trees of values.
        let mut parts = vec![format!("\"{plural}\":[{}]", Vec::from_iter(rows.map(|row| row.to_string())).join(","))];
        parts.extend(others.iter().map(|(name, value)| format!("\"{name}\":{}", counts.get(name).unwrap_or(value))));
        Ok(([(header::CONTENT_TYPE, answer::JSON_TYPE)], format!("{{{}}}\n", parts.join(","))).into_response())
    }
}
