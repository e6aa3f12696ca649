// SPDX-License-Identifier: Apache-2.0
//! Joins two streams: within an interval of event time, within a window, or within `state_ttl`.
//!
//! Owns: the rows of both sides, and when they leave. Must not know: which part of the condition gave the interval.
//!
//! A window join is an interval join on the windows' bounds, with an interval of length 0. The index only proposes
//! pairs, by the hash of their keys and by their times. The whole condition then decides.

use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Tag, bytes_of, fields_of, rows_at_once, schema_of, take, times_of};
use crate::graph::{Context, Durable, Next, Operator, TimeColumn};
use crate::internals::{Expression, layout_of};
use crate::state::{Codec, Keyed, RowLog, split_time, with_time};
use crate::{Refusal, Stop};
use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, UInt64Array, new_null_array};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::{DataType, Int64Type, SchemaRef, UInt64Type};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

const LEFT: usize = 0;
const RIGHT: usize = 1;
/// The checkpoint's group for `Join::unmatched`. The sides use their own numbers.
const UNMATCHED: i64 = 2;

/// 24 bytes in a tree whose nodes are two thirds full.
const INDEX_ENTRY_BYTES: usize = 40;

/// The rows of the other side that a row can match.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reach {
    /// The right time minus the left time lies in `low..=high`.
    Interval { times: [TimeColumn; 2], low: i64, high: i64 },
    /// The other row arrived at most this long before, by the clock.
    Ttl(i64),
}

impl Reach {
    /// The times of the other side's rows that a row of `side` with `time` can match.
    fn partners(self, side: usize, time: i64) -> RangeInclusive<i64> {
        match self {
            Reach::Interval { low, high, .. } if side == LEFT => time + low..=time + high,
            Reach::Interval { low, high, .. } => time - high..=time - low,
            Reach::Ttl(ttl) => time - ttl..=i64::MAX,
        }
    }

    /// No future row matches a row of `side` with a lower time.
    fn expiry(self, side: usize, context: &Context) -> i64 {
        match self {
            Reach::Interval { .. } if context.watermark == i64::MIN => i64::MIN,
            Reach::Interval { times, high, .. } if side == LEFT => {
                times[RIGHT].bound(context.watermark).saturating_sub(high)
            }
            Reach::Interval { times, low, .. } => times[LEFT].bound(context.watermark).saturating_add(low),
            Reach::Ttl(ttl) => context.now - ttl,
        }
    }
}

/// The condition and the output of a join, also of a lookup.
pub(crate) struct Pairing {
    /// Reads the columns of the output.
    pub condition: Expression,
    /// The left columns, then the right.
    pub schema: SchemaRef,
    /// A left row without a match appears with nulls.
    pub is_left: bool,
    pub null_equals_null: bool,
}

struct Side {
    keys: Vec<Expression>,
    width: usize,
    /// The side's columns, the event time, and the hash of the keys: null if the row can match nothing.
    rows: RowLog,
    /// Hash, time and number of each row.
    index: BTreeSet<(u64, i64, u64)>,
}

impl Side {
    fn new(keys: Vec<Expression>, columns: &SchemaRef) -> Side {
        let stored = fields_of(columns).chain([("event_time", &DataType::Int64), ("hash", &DataType::UInt64)]);
        Side { keys, width: columns.fields().len(), rows: RowLog::new(&schema_of(stored)), index: BTreeSet::new() }
    }

    fn event_times<'a>(&self, stored: &'a RecordBatch) -> &'a [i64] {
        stored.column(self.width).as_primitive::<Int64Type>().values()
    }

    fn hashes<'a>(&self, stored: &'a RecordBatch) -> &'a UInt64Array {
        stored.column(self.width + 1).as_primitive::<UInt64Type>()
    }
}

fn index_entries<'a>(
    hashes: &'a UInt64Array,
    times: &'a [i64],
    first: u64,
) -> impl Iterator<Item = (u64, i64, u64)> + 'a {
    hashes.iter().zip(times).zip(first..).filter_map(|((hash, time), number)| Some((hash?, *time, number)))
}

/// FNV-1a. Checkpoints hold these hashes, and the standard library does not promise to keep its own.
fn hash_of(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

pub(crate) struct Join {
    pairing: Pairing,
    reach: Reach,
    codec: Codec,
    sides: [Side; 2],
    /// The numbers of the left rows of a left join that have no match yet, due at their times.
    unmatched: Keyed,
}

impl Join {
    pub fn new(
        pairing: Pairing,
        reach: Reach,
        keys: [Vec<Expression>; 2],
        columns: [SchemaRef; 2],
    ) -> Result<Join, Refusal> {
        let codec = Codec::new(schema_of(keys[LEFT].iter().map(|key| (key.name.as_str(), &key.kind))))?;
        let [left, right] = keys;
        let sides = [Side::new(left, &columns[LEFT]), Side::new(right, &columns[RIGHT])];
        Ok(Join { pairing, reach, codec, sides, unmatched: Keyed::default() })
    }

    fn hashes(&self, keys: &[ArrayRef], count: usize) -> Result<UInt64Array, Stop> {
        let nullable = keys.iter().filter(|_| !self.pairing.null_equals_null);
        let nulls = nullable.fold(None, |nulls, key| NullBuffer::union(nulls.as_ref(), key.logical_nulls().as_ref()));
        Ok(UInt64Array::new(self.codec.encode(keys, count)?.iter().map(hash_of).collect(), nulls))
    }

    /// Emits the pairs that meet the condition, and returns their positions. A pair is a row of `flow` and a number.
    fn emit_pairs(&self, side: usize, flow: &Flow, pairs: &[(u32, u64)], next: &mut Next) -> Result<Vec<usize>, Stop> {
        let other = &self.sides[1 - side];
        let (rows, numbers): (Vec<u32>, Vec<u64>) = pairs.iter().copied().unzip();
        let stored = other.rows.gather(&numbers)?;
        let mut columns = [take(flow.batch.columns(), &rows)?, stored.columns()[..other.width].to_vec()];
        columns.rotate_left(side);
        let times =
            rows.iter().zip(other.event_times(&stored)).map(|(row, time)| flow.tags[*row as usize].time.max(*time));
        let pairs = Flow::new(&self.pairing.schema, columns.concat(), times.map(Tag::derived).collect())?;
        let verdicts = next.context.test(&self.pairing.condition, &pairs)?;
        let matches = crate::flow::true_rows(&verdicts.is_true).collect();
        next.emit(pairs.filter(&verdicts.is_true)?)?;
        Ok(matches)
    }
}

impl Operator for Join {
    fn push(&mut self, side: usize, mut flow: Flow, next: &mut Next) -> Result<(), Stop> {
        if let Reach::Interval { times, .. } = self.reach {
            flow = next.context.in_time(flow, times[side])?;
        }
        let (flow, keys) = next.context.evaluate(&self.sides[side].keys, flow)?;
        let count = flow.tags.len();
        if count == 0 {
            return Ok(());
        }
        let hashes = self.hashes(&keys, count)?;
        let times = match self.reach {
            Reach::Interval { times, .. } => times_of(flow.batch.column(times[side].index)).to_vec(),
            Reach::Ttl(_) => vec![next.context.now; count],
        };

        let other = &self.sides[1 - side];
        let candidates = index_entries(&hashes, &times, 0).flat_map(|(hash, time, row)| {
            let (earliest, latest) = self.reach.partners(side, time).into_inner();
            let partners = other.index.range((hash, earliest, 0)..);
            partners
                .take_while(move |entry| (entry.0, entry.1) <= (hash, latest))
                .map(move |entry| (row as u32, entry.2))
        });
        // Rows of one key multiply, so only a bounded number of pairs exists at a time.
        let pairs_max = rows_at_once(bytes_of(&flow.batch) / count + other.rows.bytes_per_row());
        let mut candidates = candidates.peekable();
        let mut is_matched = vec![false; count];
        while candidates.peek().is_some() {
            let pairs: Vec<(u32, u64)> = candidates.by_ref().take(pairs_max).collect();
            for (row, number) in self.emit_pairs(side, &flow, &pairs, next)?.into_iter().map(|at| pairs[at]) {
                is_matched[row as usize] = true;
                if self.pairing.is_left && side == RIGHT {
                    self.unmatched.remove(&with_time(&[], number as i64));
                }
            }
        }
        drop(candidates);

        let event_times = Int64Array::from_iter_values(flow.tags.iter().map(|tag| tag.time));
        let columns = [flow.batch.columns(), &[Arc::new(event_times), Arc::new(hashes.clone())]].concat();
        let own = &mut self.sides[side];
        let first = own.rows.append(columns, &times)?;
        own.index.extend(index_entries(&hashes, &times, first));
        if self.pairing.is_left && side == LEFT {
            for row in (0..count).filter(|row| !is_matched[*row]) {
                self.unmatched.put(&with_time(&[], first as i64 + row as i64), &[], times[row]);
            }
        }
        Ok(())
    }

    fn advance(&mut self, next: &mut Next) -> Result<(), Stop> {
        let left = &self.sides[LEFT];
        let lonely = self.unmatched.take_due(self.reach.expiry(LEFT, next.context));
        for lonely in lonely.chunks(rows_at_once(left.rows.bytes_per_row())) {
            let stored =
                left.rows.gather(&lonely.iter().map(|(key, _)| split_time(key).1 as u64).collect::<Vec<_>>())?;
            let right_fields = &self.pairing.schema.fields()[left.width..];
            let nulls = right_fields.iter().map(|field| new_null_array(field.data_type(), lonely.len()));
            let columns = stored.columns()[..left.width].iter().cloned().chain(nulls).collect();
            let tags = left.event_times(&stored).iter().copied().map(Tag::derived).collect();
            next.emit(Flow::new(&self.pairing.schema, columns, tags)?)?;
        }
        for (number, side) in self.sides.iter_mut().enumerate() {
            while let Some((first, stored)) = side.rows.pop_expired(self.reach.expiry(number, next.context)) {
                for entry in index_entries(side.hashes(&stored), RowLog::times(&stored), first) {
                    side.index.remove(&entry);
                }
            }
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        let sides = self.sides.iter().map(|side| side.rows.bytes() + side.index.len() * INDEX_ENTRY_BYTES);
        self.unmatched.bytes() + sides.sum::<usize>()
    }
}

impl Durable for Join {
    fn layout(&self) -> String {
        let reach = match self.reach {
            Reach::Interval { low, high, .. } => format!("from {low} to {high}"),
            Reach::Ttl(_) => "with ttl".to_owned(),
        };
        let [left, right] = self.sides.each_ref().map(|side| layout_of(&side.rows.schema));
        format!("join {reach} by {} of {left} and {right}", layout_of(&self.codec.schema))
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.sides.iter_mut().zip(0..).try_for_each(|(side, group)| side.rows.checkpoint(store, group))?;
        self.unmatched.checkpoint(store, UNMATCHED)
    }

    fn restore(&mut self, chunks: Chunks, _: i64) -> Result<(), Stop> {
        for (side, group) in self.sides.iter_mut().zip(0..) {
            side.rows.restore(&chunks, group)?;
            let batches = side.rows.batches();
            let entries =
                batches.flat_map(|(first, stored)| index_entries(side.hashes(stored), RowLog::times(stored), first));
            side.index = entries.collect();
        }
        self.unmatched.restore(&chunks, UNMATCHED)
    }
}
