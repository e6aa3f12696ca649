// SPDX-License-Identifier: Apache-2.0
//! The first rows of each partition in some order: top-N, the latest row of each key, and `ORDER BY` with `LIMIT`.
//!
//! Owns: those rows and their ranks. Must not know: the filter that gave the limit.
//!
//! ```text
//! tops:  partition                 -> (three lengths u32 | order | position | row)…
//! all:   partition | order | row   -> the length of the order | the number of such rows
//! ```
//! Only an input that takes rows back needs `all`, because any row can move up there. Ties follow the position of their
//! records, and then their values, so a replay ranks them alike.

use crate::checkpoint::{Chunks, Store, damaged};
use crate::flow::{Flow, Origin, Sign};
use crate::graph::{Durable, Next, Operator, TimeColumn};
use crate::internals::{Expression, layout_of};
use crate::state::{Codec, Entry, Keyed, NEVER, split_number, with_number};
use crate::{Refusal, Stop};
use datafusion::arrow::array::UInt64Array;
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::HashMap;
use spill::{Budget, Key};
use std::borrow::Cow;
use std::sync::Arc;

/// The changed partitions are stored before the epoch's end when they take this much memory.
const CHANGED_BYTES_MAX: usize = 16 << 20;
/// The memory of a changed partition or of one of its rows, beside their bytes.
const OVERHEAD_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Ranking {
    RowNumber,
    Rank,
    DenseRank,
}

#[derive(Clone, Copy)]
pub(crate) enum Mode {
    /// Each partition lies in one window, and is emitted once when that window closes.
    Windowed(TimeColumn),
    /// The input only grows, and the result changes.
    Appending {
        ttl: Option<i64>,
    },
    Retracting,
}

pub(crate) struct TopQuery {
    pub mode: Mode,
    pub ranking: Ranking,
    /// The highest rank that the result holds.
    pub limit: u64,
    pub keys: Vec<Expression>,
    pub order: Vec<(Expression, SortOptions)>,
    pub input: SchemaRef,
    /// The input's columns, and the rank unless this is a `LIMIT`.
    pub output: SchemaRef,
}

#[derive(Clone)]
struct Ranked<'a> {
    /// The order, the record's position and the row.
    bytes: Cow<'a, [u8]>,
    order_end: usize,
    row_start: usize,
}

struct Partition {
    stored: Option<Entry>,
    top: Vec<Ranked<'static>>,
    due: i64,
}

pub(crate) struct Top {
    query: TopQuery,
    /// The keys, then the order.
    computed: Vec<Expression>,
    keys: Codec,
    order: Codec,
    rows: Codec,
    tops: Keyed,
    all: Keyed,
    changed: HashMap<Key, Partition>,
    changed_bytes: usize,
    /// The lowest due time in `changed`.
    earliest_due: i64,
}

impl Ranked<'_> {
    fn order(&self) -> &[u8] {
        &self.bytes[..self.order_end]
    }
}

fn read_top(mut value: &[u8]) -> Result<Vec<Ranked<'_>>, Stop> {
    fn read<'a>(value: &mut &'a [u8]) -> Option<Ranked<'a>> {
        let mut length = || Some(u32::from_le_bytes(*value.split_off(..4)?.first_chunk()?) as usize);
        let lengths @ [order_end, row_start, end] = [length()?, length()?, length()?];
        lengths.is_sorted().then_some(Ranked { bytes: Cow::Borrowed(value.split_off(..end)?), order_end, row_start })
    }
    let mut top = Vec::new();
    while !value.is_empty() {
        top.push(read(&mut value).ok_or_else(|| damaged("of a ranking"))?);
    }
    Ok(top)
}

fn write_top(top: &[Ranked], value: &mut Vec<u8>) {
    value.clear();
    for ranked in top {
        for length in [ranked.order_end, ranked.row_start, ranked.bytes.len()] {
            value.extend_from_slice(&(length as u32).to_le_bytes());
        }
        value.extend_from_slice(&ranked.bytes);
    }
}

impl Ranking {
    /// The rank of a row with `order` that follows `before`, whose last row has the rank `last`.
    fn next(self, before: &[Ranked], last: u64, order: &[u8]) -> u64 {
        match self {
            Ranking::Rank | Ranking::DenseRank if before.last().is_some_and(|peer| peer.order() == order) => last,
            Ranking::RowNumber | Ranking::Rank => before.len() as u64 + 1,
            Ranking::DenseRank => last + 1,
        }
    }

    /// Each row with its rank.
    fn rows<'a>(self, top: &'a [Ranked]) -> impl Iterator<Item = (u64, &'a [u8])> {
        top.iter().enumerate().scan(0, move |rank, (at, ranked)| {
            *rank = self.next(&top[..at], *rank, ranked.order());
            Some((*rank, &ranked.bytes[ranked.row_start..]))
        })
    }
}

impl Top {
    pub fn new(query: TopQuery, budget: &Budget) -> Result<Top, Refusal> {
        let order = || query.order.iter().map(|(key, _)| key);
        Ok(Top {
            computed: query.keys.iter().chain(order()).cloned().collect(),
            keys: Codec::of(&query.keys)?,
            order: Codec::sorting(Expression::schema_of(order()), query.order.iter().map(|(_, options)| *options))?,
            rows: Codec::new(query.input.clone())?,
            tops: Keyed::new(budget),
            all: Keyed::new(budget),
            changed: HashMap::new(),
            changed_bytes: 0,
            earliest_due: NEVER,
            query,
        })
    }

    /// Among equal times, `ORDER BY time DESC` means the record that came last.
    fn position(&self, origin: Origin) -> Key {
        let Origin::Record { partition, offset, .. } = origin else { return Key::new() };
        let wants_latest =
            self.query.order.first().is_some_and(|(key, order)| order.descending && key.kind.is_temporal());
        with_number(&partition.to_be_bytes(), if wants_latest { !offset } else { offset })
    }

    fn load(&mut self, key: &[u8], due: i64) -> Result<&mut Partition, Stop> {
        if !self.changed.contains_key(key) {
            let stored = self.tops.get(key)?;
            let value = stored.as_deref().unwrap_or_default();
            let owned = |it: Ranked| Ranked {
                order_end: it.order_end,
                row_start: it.row_start,
                bytes: Cow::Owned(it.bytes.into_owned()),
            };
            let top: Vec<_> = read_top(value)?.into_iter().map(owned).collect();
            self.changed_bytes += key.len() + value.len() + (1 + top.len()) * OVERHEAD_BYTES;
            self.earliest_due = self.earliest_due.min(due);
            self.changed.insert(Key::from(key), Partition { stored, top, due });
        }
        Ok(self.changed.get_mut(key).expect("the partition is loaded"))
    }

    fn scan_top(&self, key: &[u8]) -> Result<Vec<Ranked<'static>>, Stop> {
        let mut top = Vec::new();
        let mut rank = 0;
        self.all.scan(key, |entry, value| {
            let (note, count) = split_number(value);
            let order_end = split_number(note).1 as usize;
            let ranked = Ranked { bytes: Cow::Owned(entry[key.len()..].to_vec()), order_end, row_start: order_end };
            for ranked in std::iter::repeat_n(ranked, count as usize) {
                rank = self.query.ranking.next(&top, rank, ranked.order());
                if rank > self.query.limit {
                    return false;
                }
                top.push(ranked);
            }
            true
        })?;
        Ok(top)
    }

    fn emit(&self, rows: &[(u64, &[u8])], sign: Sign, next: &mut Next) -> Result<(), Stop> {
        let mut columns = self.rows.decode(rows.iter().map(|(_, row)| *row))?;
        if columns.len() < self.query.output.fields().len() {
            columns.push(Arc::new(UInt64Array::from_iter_values(rows.iter().map(|(rank, _)| *rank))));
        }
        next.emit(Flow::new(&self.query.output, columns, sign.tags(rows.len()))?)
    }

    fn emit_whole(&self, partitions: &[(Key, Entry)], next: &mut Next) -> Result<(), Stop> {
        let tops = partitions.iter().map(|(_, value)| read_top(value)).collect::<Result<Vec<_>, _>>()?;
        self.emit(&tops.iter().flat_map(|top| self.query.ranking.rows(top)).collect::<Vec<_>>(), Sign::Insert, next)
    }
}

impl Operator for Top {
    fn push(&mut self, _: usize, mut flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let TopQuery { mode, ranking, limit, .. } = self.query;
        if let Mode::Windowed(time) = mode {
            flow = next.context.in_time(flow, time)?;
        }
        let (flow, computed) = next.context.evaluate(&self.computed, flow)?;
        let (keys, orders) = computed.split_at(self.query.keys.len());
        let keys = self.keys.encode(keys, flow.tags.len())?;
        let orders = self.order.encode(orders, flow.tags.len())?;
        for (at, row) in self.rows.encode_batch(&flow.batch)?.iter().enumerate() {
            let key = keys.get(at);
            let order = orders.get(at);
            let due = match mode {
                Mode::Windowed(time) => time.values(&flow.batch)[at],
                Mode::Appending { ttl } => ttl.map_or(NEVER, |ttl| next.context.now + ttl),
                Mode::Retracting => {
                    self.load(key, NEVER)?;
                    let note = with_number(&[], order.len() as i64);
                    self.all.add_with(&[key, order, row].concat(), flow.sign().change(), &note)?;
                    continue;
                }
            };
            let position = self.position(flow.tags[at].origin);
            let top = &mut self.load(key, due)?.top;
            let is_full = top.len() as u64 >= limit;
            if is_full && ranking != Ranking::DenseRank && top.last().is_none_or(|last| last.order() < order) {
                continue;
            }
            let bytes = [order, &position, row].concat();
            let place = top.partition_point(|ranked| *ranked.bytes <= *bytes);
            let row_start = order.len() + position.len();
            top.insert(place, Ranked { bytes: Cow::Owned(bytes), order_end: order.len(), row_start });
            let count = top.len();
            if is_full {
                top.truncate(ranking.rows(top).take_while(|(rank, _)| *rank <= limit).count());
            }
            if top.len() == count {
                self.changed_bytes += row_start + row.len() + OVERHEAD_BYTES;
            }
        }
        if self.changed_bytes > CHANGED_BYTES_MAX { self.flush(next) } else { Ok(()) }
    }

    fn advance(&mut self, next: &mut Next) -> Result<(), Stop> {
        let Mode::Windowed(time) = self.query.mode else { return self.tops.expire(next.context.now) };
        let bound = time.bound(next.context.watermark);
        if self.earliest_due < bound {
            self.flush(next)?;
        }
        while let Some(closed) = self.tops.take_due(bound)? {
            self.emit_whole(&closed, next)?;
        }
        Ok(())
    }

    fn flush(&mut self, next: &mut Next) -> Result<(), Stop> {
        let mut changed: Vec<(Key, Partition)> = self.changed.drain().collect();
        changed.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        self.changed_bytes = 0;
        self.earliest_due = NEVER;
        let mut value = Vec::new();
        for (key, partition) in &mut changed {
            if matches!(self.query.mode, Mode::Retracting) {
                partition.top = self.scan_top(key)?;
            }
            write_top(&partition.top, &mut value);
            if value.is_empty() {
                self.tops.remove(key)?;
            } else if partition.stored.as_deref() != Some(&value) || partition.due != NEVER {
                self.tops.put(key, &value, partition.due)?;
            }
        }
        if changed.is_empty() || matches!(self.query.mode, Mode::Windowed(_)) {
            return Ok(());
        }
        let old_tops = changed.iter().map(|(_, partition)| read_top(partition.stored.as_deref().unwrap_or_default()));
        let old_tops = old_tops.collect::<Result<Vec<_>, _>>()?;
        let mut retracted = Vec::new();
        let mut inserted = Vec::new();
        for (old, (_, partition)) in old_tops.iter().zip(&changed) {
            let mut old = self.query.ranking.rows(old);
            for row in self.query.ranking.rows(&partition.top) {
                let replaced = old.next();
                if replaced != Some(row) {
                    retracted.extend(replaced);
                    inserted.push(row);
                }
            }
            retracted.extend(old);
        }
        self.emit(&retracted, Sign::Retract, next)?;
        self.emit(&inserted, Sign::Insert, next)
    }

    fn emit_all(&mut self, next: &mut Next) -> Result<(), Stop> {
        let mut cursor = Key::new();
        while let Some(page) = self.tops.page(&[], &mut cursor)? {
            self.emit_whole(&page, next)?;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.tops.bytes() + self.all.bytes() + self.changed_bytes
    }
}

impl Durable for Top {
    fn layout(&self) -> String {
        let [keys, order, rows] = [&self.keys, &self.order, &self.rows].map(|codec| layout_of(&codec.schema));
        format!("top {} of {:?} by {keys} in order {order} of {rows}", self.query.limit, self.query.ranking)
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.tops.checkpoint(store, 0)?;
        self.all.checkpoint(store, 1)
    }

    fn restore(&mut self, chunks: &mut Chunks, _: i64) -> Result<(), Stop> {
        self.tops.restore(chunks, 0)?;
        self.all.restore(chunks, 1)
    }
}
