// SPDX-License-Identifier: Apache-2.0
//! Narrows the scan of a materialized view to the keys that a query's filters name.
//!
//! The view's job knows the latest offset of each key, up to some offset of each partition. The scan reads that record,
//! and the records that the job has not indexed yet.
//!
//! Invariant: the ranges hold the latest record of every matching row. DataFusion applies the filters again.

use crate::columns::{SystemColumn, arrow_type, bytes_of};
use crate::relation::{Declared, Relation};
use crate::scan::Range;
use crate::table::{Shared, lock};
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use kafka_client::topics::Topic;
use model::partitioner::place_of;
use sql_api::lookup::{KEYS_MAX, Key, Location, Locations, Lookup};
use std::collections::BTreeSet;

/// Deeper conditions restrict nothing.
const DEPTH_MAX: usize = 64;

/// Gives the record's key that a job writes for these values of its key columns.
pub type EncodeKey = fn(&[ScalarValue]) -> Option<Vec<u8>>;

#[derive(Debug)]
pub(crate) struct Keys {
    pub wanted: BTreeSet<Vec<u8>>,
    /// The job's index has spared the scan of each partition.
    pub is_indexed: bool,
}

pub(crate) struct KeySearch {
    lookup: Lookup,
    found: Locations,
}

impl KeySearch {
    /// Asks the view's job. `None` for another relation, and for filters that leave the key open. Blocks.
    pub fn start(shared: &Shared, relation: &Relation, filters: &[Expr]) -> Option<KeySearch> {
        if !relation.is_view {
            return None;
        }
        let declared = &relation.declared;
        let wanted = by_columns(declared, filters, shared.encode_key).or_else(|| by_record_key(filters))?;
        let present_count = relation.topic.partitions.len();
        let mut keys = Vec::new();
        for bytes in wanted {
            let partitions = match declared.partition_count {
                Some(count) => vec![place_of(&bytes, count.min(present_count).max(1)) as i32],
                None => relation.topic.indexes(),
            };
            keys.extend(partitions.into_iter().map(|partition| Key { partition, bytes: bytes.clone() }));
        }
        let lookup = Some(Lookup { view: relation.name.clone(), keys }).filter(Lookup::is_within_bounds)?;
        let found = shared.broker.send("POST", "/v1/sql/lookups", &lookup);
        Some(KeySearch { lookup, found: found.unwrap_or_else(|why| Locations::unknown(why.message)) })
    }

    /// `ranges` are those of a whole scan.
    pub fn narrow(self, shared: &Shared, topic: &Topic, ranges: &mut Vec<Range>) -> Keys {
        let KeySearch { lookup: Lookup { view, keys }, found: Locations { topic_id, locations, mut note } } = self;
        for whole in std::mem::take(ranges) {
            // The index is of no use after an undone trim, or if the key has changed since this query fixed its ends.
            let fits = |location: &&Location| {
                topic_id == topic.id
                    && location.start_offset <= whole.start
                    && location.offset.map_or(location.end_offset, |offset| offset + 1) <= whole.end
            };
            let own = (0..keys.len()).filter(|at| keys[*at].partition == whole.partition);
            let Some(own) = own.map(|at| locations.get(at).filter(fits)).collect::<Option<Vec<_>>>() else {
                note.get_or_insert_with(|| "the index does not cover the offsets of this query".to_owned());
                ranges.push(whole);
                continue;
            };
            let tail = own.iter().map(|location| location.end_offset).fold(whole.end, i64::min).max(whole.start);
            let offsets: BTreeSet<i64> = own.iter().filter_map(|location| location.offset).collect();
            ranges.extend(offsets.range(whole.start..tail).map(|&start| Range { start, end: start + 1, ..whole }));
            if tail < whole.end {
                ranges.push(Range { start: tail, ..whole });
            }
        }
        if let Some(note) = &note {
            let text = format!("the query scans the partitions of its keys in the view {view:?}, because {note}");
            lock(&shared.query).meter.notices.add(text);
        }
        Keys { wanted: keys.into_iter().map(|key| key.bytes).collect(), is_indexed: note.is_none() }
    }
}

fn by_columns(declared: &Declared, filters: &[Expr], encode: EncodeKey) -> Option<BTreeSet<Vec<u8>>> {
    if declared.key_columns.is_empty() {
        return None;
    }
    let mut rows = vec![Vec::new()];
    for name in &declared.key_columns {
        let field = declared.columns.fields.iter().find(|field| field.name == *name)?;
        let values = allowed(filters, name, &arrow_type(&field.kind))?;
        if rows.len() * values.len() > KEYS_MAX {
            return None;
        }
        rows = rows.iter().flat_map(|row| values.chunks(1).map(move |value| [&row[..], value].concat())).collect();
    }
    rows.iter().map(|row| encode(row)).collect()
}

/// The column `_key` shows some bytes as hexadecimal digits, so one text can stand for two keys.
fn by_record_key(filters: &[Expr]) -> Option<BTreeSet<Vec<u8>>> {
    let mut keys = BTreeSet::new();
    for value in allowed(filters, SystemColumn::Key.name(), &DataType::Utf8)? {
        let text = value.try_as_str()??;
        keys.extend([text.as_bytes().to_vec(), bytes_of(text).into_owned()]);
    }
    Some(keys)
}

/// The only values of a column with which a row can pass the filters.
fn allowed(filters: &[Expr], name: &str, kind: &DataType) -> Option<Vec<ScalarValue>> {
    let values = filters.iter().filter_map(|filter| allowed_by(filter, name, kind, 0)).min_by_key(Vec::len)?;
    // 0.0 and -0.0 can compare as equal, also inside a nested value, but have two keys.
    let has_one_key = |value: &ScalarValue| {
        !kind.is_nested() && !matches!(value, ScalarValue::Float32(Some(0.0)) | ScalarValue::Float64(Some(0.0)))
    };
    values.iter().map(|value| value.cast_to(kind).ok().filter(has_one_key)).collect()
}

fn allowed_by(filter: &Expr, name: &str, kind: &DataType, depth: usize) -> Option<Vec<ScalarValue>> {
    let inner = |filter| allowed_by(filter, name, kind, depth + 1);
    let is_named = |expr: &Expr| expr.try_as_col().is_some_and(|column| column.name == name);
    let is_column = |expr: &Expr| match expr {
        Expr::Cast(cast) => is_named(&cast.expr) && is_exact(kind, cast.field.data_type()),
        other => is_named(other),
    };
    let value = match filter {
        _ if depth > DEPTH_MAX => return None,
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::And => return inner(left).or_else(|| inner(right)),
            Operator::Or => return Some([inner(left)?, inner(right)?].concat()),
            Operator::Eq | Operator::IsNotDistinctFrom if is_column(left) => right.as_literal()?.clone(),
            Operator::Eq | Operator::IsNotDistinctFrom if is_column(right) => left.as_literal()?.clone(),
            _ => return None,
        },
        Expr::InList(list) if !list.negated && is_column(&list.expr) => {
            return list.list.iter().map(|value| value.as_literal().cloned()).collect();
        }
        Expr::IsNull(column) if is_column(column) => ScalarValue::Null,
        Expr::Not(column) if is_column(column) => false.into(),
        column if is_column(column) => true.into(),
        _ => return None,
    };
    Some(vec![value])
}

/// True if the cast back gives every value again.
fn is_exact(from: &DataType, to: &DataType) -> bool {
    use DataType::*;
    match (from, to) {
        (Int32, Int64) | (Int32 | Int64, Decimal128(_, 0..)) | (Utf8, Utf8View | LargeUtf8) => true,
        (Decimal128(_, own), Decimal128(_, wider)) => own <= wider,
        (Timestamp(..), Timestamp(TimeUnit::Microsecond | TimeUnit::Nanosecond, _)) => true,
        _ => false,
    }
}
