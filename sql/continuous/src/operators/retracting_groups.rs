// SPDX-License-Identifier: Apache-2.0
//! `GROUP BY` over rows that can be taken back.
//!
//! Owns: what each aggregate must keep in order to forget a row. Must not know: why a row leaves.
//!
//! ```text
//! groups:  key                        -> a Sum that counts rows | a Sum for each call that adds | the last result
//! values:  key | call u16 | arguments -> the number of such rows
//! ```
//! DataFusion's sliding accumulators forget only their oldest row, so they cannot serve here. DataFusion still computes
//! every result, from the sums or from the values.

use super::grouping::Grouping;
use crate::checkpoint::damaged;
use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Sign, fields_of, rows_at_once, schema_of};
use crate::graph::{Durable, Next, Operator};
use crate::internals::{Accumulators, Aggregate, Aggregates, Expression};
use crate::state::{Addends, Codec, Entry, Keyed, NEVER, Sum, split_number, unknown_row};
use crate::{Refusal, Stop};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, Float64Array, Int64Array, new_null_array};
use datafusion::arrow::compute::{SortOptions, cast};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{HashMap, ScalarValue};
use spill::{Budget, Key};
use std::sync::Arc;

/// The changed groups are emitted before the epoch's end when they take this much memory.
const CHANGED_BYTES_MAX: usize = 16 << 20;
/// A changed group's memory beside its key and its stored value.
const GROUP_BYTES: usize = 300;

enum Method {
    /// `count`, `sum` and `avg`. With `DISTINCT`, only the first and the last row with a value change the sum.
    Add { sum: usize, plain: Arc<Aggregates> },
    /// `min`, `max` and their kin: the values are sorted so that the first is the result.
    First,
    /// Any other function reads all values of a changed group again.
    Recompute,
}

struct Call {
    method: Method,
    values: Codec,
}

struct Group {
    key: Key,
    /// The first counts the rows.
    sums: Vec<Sum>,
    /// The stored value, and the start of its result.
    stored: Option<(Entry, usize)>,
}

pub(crate) struct RetractingGroups {
    grouping: Grouping,
    calls: Vec<Call>,
    sum_count: usize,
    keys: Codec,
    results: Codec,
    groups: Keyed,
    values: Keyed,
    changed: Vec<Group>,
    positions: HashMap<Key, usize>,
    changed_bytes: usize,
}

/// Whether the call's state is a count, a sum, or a count and then a sum.
fn adds(plain: &Aggregate) -> bool {
    let state: Vec<&DataType> = fields_of(&plain.state).map(|(_, kind)| kind).collect();
    match (plain.name(), plain.values(), state.as_slice()) {
        ("count", [_], [_]) => true,
        ("sum", [value], [sum]) | ("avg", [value], [_, sum]) => match (&value.kind, sum) {
            (DataType::Decimal128(_, scale), DataType::Decimal128(_, of_sum)) => scale == of_sum,
            (kind, sum) => Addends::supports(kind) && kind == *sum,
        },
        _ => false,
    }
}

fn prefix_of(key: &[u8], call: usize) -> Key {
    let mut prefix = Key::from(key);
    prefix.extend(&(call as u16).to_be_bytes());
    prefix
}

impl Group {
    fn last_result(&self) -> Option<&[u8]> {
        self.stored.as_ref().map(|(value, start)| &value[*start..])
    }
}

impl RetractingGroups {
    /// `plain_calls` are the grouping's calls without `DISTINCT`.
    pub fn new(grouping: Grouping, plain_calls: Vec<Aggregate>, budget: &Budget) -> Result<RetractingGroups, Refusal> {
        let mut calls = Vec::new();
        let mut sum_count = 1;
        for plain in plain_calls {
            let order = SortOptions { descending: matches!(plain.name(), "max" | "bool_or"), nulls_first: false };
            let values = Codec::sorting(Expression::schema_of(plain.values()), std::iter::repeat(order))?;
            let method = match (plain.name(), plain.values()) {
                ("min" | "max" | "bool_and" | "bool_or", [value]) if !value.kind.is_nested() => Method::First,
                _ if adds(&plain) => {
                    sum_count += 1;
                    Method::Add { sum: sum_count - 1, plain: Arc::new(Aggregates::new(vec![plain])) }
                }
                _ => Method::Recompute,
            };
            calls.push(Call { method, values });
        }
        Ok(RetractingGroups {
            keys: Codec::new(grouping.keys.clone())?,
            results: Codec::new(schema_of(fields_of(&grouping.schema).skip(grouping.groups.len())))?,
            grouping,
            calls,
            sum_count,
            groups: Keyed::new(budget),
            values: Keyed::new(budget),
            changed: Vec::new(),
            positions: HashMap::new(),
            changed_bytes: 0,
        })
    }

    fn read(&self, key: Key, stored: Option<Entry>) -> Result<Group, Stop> {
        let Some(value) = stored else {
            return Ok(Group { key, sums: vec![Sum::default(); self.sum_count], stored: None });
        };
        let mut rest = &value[..];
        let sums = (0..self.sum_count).map(|_| Sum::read(&mut rest)).collect::<Option<_>>();
        let start = value.len() - rest.len();
        Ok(Group { key, sums: sums.ok_or_else(|| damaged("of a group"))?, stored: Some((value, start)) })
    }

    /// The group's position in `changed`.
    fn position_of(&mut self, key: &[u8]) -> Result<usize, Stop> {
        if let Some(position) = self.positions.get(key) {
            return Ok(*position);
        }
        let stored = self.groups.get(key)?;
        self.changed_bytes += GROUP_BYTES + 2 * (key.len() + stored.as_ref().map_or(0, |value| value.len()));
        self.changed.push(self.read(Key::from(key), stored)?);
        self.positions.insert(Key::from(key), self.changed.len() - 1);
        Ok(self.changed.len() - 1)
    }

    /// The result of one call for each group.
    fn evaluate(&self, number: usize, groups: &[Group]) -> Result<ArrayRef, Stop> {
        let Call { method, values } = &self.calls[number];
        match method {
            Method::Add { sum, plain } => {
                let sums: Vec<&Sum> = groups.iter().map(|group| &group.sums[*sum]).collect();
                Ok(Accumulators::results_of(plain, &states_of(&plain.calls[0], &sums)?, groups.len())?.remove(0))
            }
            Method::First => {
                let null = values.encode(&[new_null_array(values.schema.field(0).data_type(), 1)], 1)?;
                let mut firsts = vec![Key::from(null.get(0)); groups.len()];
                for (group, first) in groups.iter().zip(&mut firsts) {
                    let prefix = prefix_of(&group.key, number);
                    self.values.scan(&prefix, |key, _| {
                        *first = Key::from(&key[prefix.len()..]);
                        false
                    })?;
                }
                Ok(values.decode(firsts.iter().map(Key::as_slice))?.remove(0))
            }
            Method::Recompute => {
                let results = groups.iter().map(|group| self.recompute(number, &prefix_of(&group.key, number)));
                Ok(ScalarValue::iter_to_array(results.collect::<Result<Vec<_>, _>>()?)?)
            }
        }
    }

    fn recompute(&self, number: usize, prefix: &Key) -> Result<ScalarValue, Stop> {
        let mut accumulator = self.grouping.aggregates.calls[number].accumulator()?;
        let mut cursor = prefix.clone();
        while let Some(page) = self.values.page(prefix, &mut cursor)? {
            let copies = page.iter().map(|(key, count)| (&key[prefix.len()..], split_number(count).1 as usize));
            let mut rows = copies.flat_map(|(row, count)| std::iter::repeat_n(row, count)).peekable();
            while let Some(count) = rows.peek().map(|row| rows_at_once(row.len())) {
                accumulator.update_batch(&self.calls[number].values.decode(rows.by_ref().take(count))?)?;
            }
        }
        Ok(accumulator.evaluate()?)
    }

    /// Each row is a key and its results.
    fn emit(&self, rows: &[(&[u8], &[u8])], sign: Sign, next: &mut Next) -> Result<(), Stop> {
        let keys = self.keys.decode(rows.iter().map(|(key, _)| *key))?;
        let results = self.results.decode(rows.iter().map(|(_, results)| *results))?;
        next.emit(self.grouping.results(&keys, 0, results, sign.tags(rows.len()))?)
    }
}

/// The sums as the columns of DataFusion's state for `call`.
fn states_of(call: &Aggregate, sums: &[&Sum]) -> Result<Vec<ArrayRef>, Stop> {
    let present = || sums.iter().map(|sum| Some(*sum).filter(|sum| sum.count > 0 || call.name() == "count"));
    let overflow = || Stop::Failed(format!("{}() is out of range. Cast its argument to a wider type.", call.name()));
    let column = |(at, (_, kind)): (usize, (&str, &DataType))| -> Result<ArrayRef, Stop> {
        Ok(match kind {
            _ if at == 0 && call.name() != "sum" => {
                cast(&present().map(|sum| sum.map(|sum| sum.count)).collect::<Int64Array>(), kind)?
            }
            DataType::Float64 => Arc::new(present().map(|sum| sum.map(Sum::float)).collect::<Float64Array>()),
            DataType::Int64 => {
                let value = |sum: &Sum| sum.exact().and_then(|sum| i64::try_from(sum).ok()).ok_or_else(overflow);
                Arc::new(present().map(|sum| sum.map(value).transpose()).collect::<Result<Int64Array, _>>()?)
            }
            _ => {
                let values = present().map(|sum| sum.map(|sum| sum.exact().ok_or_else(overflow)).transpose());
                Arc::new(values.collect::<Result<Decimal128Array, _>>()?.with_data_type(kind.clone()))
            }
        })
    };
    fields_of(&call.state).enumerate().map(column).collect()
}

impl Operator for RetractingGroups {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let change = flow.sign().change();
        let (keys, mut inputs) = flow.batch.columns().split_at(self.grouping.keys.fields().len());
        let keys = self.keys.encode(keys, flow.tags.len())?;
        let positions = keys.iter().map(|key| self.position_of(key)).collect::<Result<Vec<_>, _>>()?;
        positions.iter().for_each(|position| self.changed[*position].sums[0].count += change);
        for (number, (call, aggregate)) in self.calls.iter().zip(&self.grouping.aggregates.calls).enumerate() {
            let own;
            (own, inputs) = inputs.split_at(aggregate.inputs.len());
            let (values, filter) = own.split_at(aggregate.values().len());
            let filter = filter.first().map(|mask| mask.as_boolean());
            let nulls = values[0].logical_nulls().filter(|_| !matches!(call.method, Method::Recompute));
            let keeps_values = aggregate.is_distinct() || !matches!(call.method, Method::Add { .. });
            let encoded = keeps_values.then(|| call.values.encode(values, positions.len())).transpose()?;
            let addends = if aggregate.name() == "count" { Addends::None } else { Addends::of(&values[0]) };
            for (row, position) in positions.iter().enumerate() {
                let is_filtered = filter.is_some_and(|mask| mask.is_null(row) || !mask.value(row));
                if is_filtered || nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                    continue;
                }
                if let Some(encoded) = &encoded {
                    let mut key = prefix_of(keys.get(row), number);
                    key.extend(encoded.get(row));
                    let count = self.values.add(&key, change)?;
                    if count > 0 && count + change > 0 {
                        continue;
                    }
                }
                if let Method::Add { sum, .. } = call.method {
                    self.changed[*position].sums[sum].add(&addends, row, change);
                }
            }
        }
        if self.changed_bytes > CHANGED_BYTES_MAX { self.flush(next) } else { Ok(()) }
    }

    fn flush(&mut self, next: &mut Next) -> Result<(), Stop> {
        // Without `GROUP BY`, even an empty table has a result.
        let is_global = self.grouping.groups.is_empty();
        if is_global && self.groups.is_empty() {
            self.position_of(&[])?;
        }
        let groups = std::mem::take(&mut self.changed);
        if groups.is_empty() {
            return Ok(());
        }
        self.positions.clear();
        self.changed_bytes = 0;
        let results = (0..self.calls.len()).map(|number| self.evaluate(number, &groups));
        let results = self.results.encode(&results.collect::<Result<Vec<_>, _>>()?, groups.len())?;
        let mut retracted = Vec::new();
        let mut inserted = Vec::new();
        let mut value = Vec::new();
        for (group, result) in groups.iter().zip(results.iter()) {
            if group.sums.iter().any(|sum| sum.count < 0) {
                return Err(unknown_row());
            }
            let result = (group.sums[0].count > 0 || is_global).then_some(result);
            if let Some(result) = result {
                value.clear();
                group.sums.iter().for_each(|sum| sum.write(&mut value));
                value.extend_from_slice(result);
                self.groups.put(&group.key, &value, NEVER)?;
            } else {
                self.groups.remove(&group.key)?;
            }
            if result != group.last_result() {
                retracted.extend(group.last_result().map(|result| (group.key.as_slice(), result)));
                inserted.extend(result.map(|result| (group.key.as_slice(), result)));
            }
        }
        self.emit(&retracted, Sign::Retract, next)?;
        self.emit(&inserted, Sign::Insert, next)
    }

    fn emit_all(&mut self, next: &mut Next) -> Result<(), Stop> {
        let mut cursor = Key::new();
        while let Some(page) = self.groups.page(&[], &mut cursor)? {
            let groups =
                page.into_iter().map(|(key, value)| self.read(key, Some(value))).collect::<Result<Vec<_>, _>>()?;
            let rows = groups.iter().filter_map(|group| Some((group.key.as_slice(), group.last_result()?)));
            self.emit(&rows.collect::<Vec<_>>(), Sign::Insert, next)?;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.groups.bytes() + self.values.bytes() + self.changed_bytes
    }
}

impl Durable for RetractingGroups {
    fn layout(&self) -> String {
        format!("retracting groups with {} sums {}", self.sum_count, self.grouping.layout())
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.groups.checkpoint(store, 0)?;
        self.values.checkpoint(store, 1)
    }

    fn restore(&mut self, chunks: &mut Chunks, _: i64) -> Result<(), Stop> {
        self.groups.restore(chunks, 0)?;
        self.values.restore(chunks, 1)
    }
}
