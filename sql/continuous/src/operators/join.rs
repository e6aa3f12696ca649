// SPDX-License-Identifier: Apache-2.0
//! Joins two streams: within an interval of event time, within a window, or within `state_ttl`.
//!
//! Owns: the rows of both sides, and when they leave. Must not know: which part of the condition gave the interval.
//!
//! A window join is an interval join on the windows' bounds, with an interval of length 0. The index only proposes
//! pairs, by the hash of their keys and by their times. The whole condition then decides.

use super::pairing::{LEFT, Pairing, RIGHT};
use crate::Stop;
use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Tag, bytes_of, fields_of, rows_at_once, schema_of, take, true_rows};
use crate::graph::{Context, Durable, Next, Operator, TimeColumn};
use crate::internals::layout_of;
use crate::state::{Keyed, RowLog, split_number, with_number};
use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, UInt64Array};
use datafusion::arrow::datatypes::{DataType, Int64Type, SchemaRef};
use spill::Budget;
use std::ops::RangeInclusive;
use std::sync::Arc;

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

struct Side {
    width: usize,
    /// The side's columns, the event time, and the hash of the keys: null if the row can match nothing.
    rows: RowLog,
    /// The numbers of a preserved side's rows that have no match yet, due at their times.
    unmatched: Keyed,
}

impl Side {
    fn new(columns: &SchemaRef, budget: &Budget) -> Side {
        let width = columns.fields().len();
        let stored = fields_of(columns).chain([("event_time", &DataType::Int64), ("hash", &DataType::UInt64)]);
        Side { width, rows: RowLog::new(&schema_of(stored), Some(width + 1), budget), unmatched: Keyed::new(budget) }
    }

    /// The side's columns, and the event times.
    fn gather(&self, numbers: &[u64]) -> Result<(Vec<ArrayRef>, Vec<i64>), Stop> {
        let stored = self.rows.gather(numbers)?;
        Ok((
            stored.columns()[..self.width].to_vec(),
            stored.column(self.width).as_primitive::<Int64Type>().values().to_vec(),
        ))
    }
}

/// FNV-1a. Checkpoints hold these hashes, and the standard library does not promise to keep its own.
fn hash_of(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

pub(crate) struct Join {
    pairing: Pairing,
    reach: Reach,
    sides: [Side; 2],
}

/// The pairs that the index has proposed for one flow, and that the condition has not yet judged.
struct Candidates {
    rows: Vec<u32>,
    /// The time and the number of each row's partner.
    partners: Vec<(i64, u64)>,
    /// One for each row of the flow.
    is_matched: Vec<bool>,
}

impl Join {
    pub fn new(pairing: Pairing, reach: Reach, budget: &Budget) -> Join {
        Join { sides: pairing.columns.each_ref().map(|columns| Side::new(columns, budget)), pairing, reach }
    }

    /// Takes the candidates, and emits those that meet the condition.
    fn emit_pairs(
        &mut self,
        side: usize,
        flow: &Flow,
        candidates: &mut Candidates,
        next: &mut Next,
    ) -> Result<(), Stop> {
        let rows = std::mem::take(&mut candidates.rows);
        let numbers: Vec<u64> = candidates.partners.drain(..).map(|(_, number)| number).collect();
        if rows.is_empty() {
            return Ok(());
        }
        let other = &mut self.sides[1 - side];
        let (stored, times) = other.gather(&numbers)?;
        let tags = rows.iter().zip(times).map(|(row, time)| Tag::derived(flow.tags[*row as usize].time.max(time)));
        let pairs = self.pairing.pairs(side, &take(flow.batch.columns(), &rows)?, &stored, tags.collect())?;
        let verdicts = next.context.test(&self.pairing.condition, &pairs)?;
        for at in true_rows(&verdicts.is_true) {
            candidates.is_matched[rows[at] as usize] = true;
            if !other.unmatched.is_empty() {
                other.unmatched.remove(&with_number(&[], numbers[at] as i64))?;
            }
        }
        next.emit(pairs.filter(&verdicts.is_true)?)
    }
}

impl Operator for Join {
    fn push(&mut self, side: usize, mut flow: Flow, next: &mut Next) -> Result<(), Stop> {
        if let Reach::Interval { times, .. } = self.reach {
            flow = next.context.in_time(flow, times[side])?;
        }
        let (flow, keys) = self.pairing.keys_of(side, flow, next.context)?;
        let count = flow.tags.len();
        if count == 0 {
            return Ok(());
        }
        let hashes = UInt64Array::new(keys.encoded.iter().map(hash_of).collect(), keys.nulls);
        let times = match self.reach {
            Reach::Interval { times, .. } => times[side].values(&flow.batch).to_vec(),
            Reach::Ttl(_) => vec![next.context.now; count],
        };
        // Rows of one key multiply, so only a bounded number of pairs exists at a time.
        let pairs_max = rows_at_once(bytes_of(&flow.batch) / count + self.sides[1 - side].rows.bytes_per_row());
        let mut candidates = Candidates { rows: Vec::new(), partners: Vec::new(), is_matched: vec![false; count] };
        for (row, hash) in hashes.iter().enumerate() {
            let Some(hash) = hash else { continue };
            let (earliest, latest) = self.reach.partners(side, times[row]).into_inner();
            let mut from = (earliest, 0);
            loop {
                let room = pairs_max - candidates.rows.len();
                self.sides[1 - side].rows.find(hash, from, latest, room, &mut candidates.partners)?;
                candidates.rows.resize(candidates.partners.len(), row as u32);
                let Some(&(time, number)) = candidates.partners.get(pairs_max - 1) else { break };
                from = (time, number + 1);
                self.emit_pairs(side, &flow, &mut candidates, next)?;
            }
        }
        self.emit_pairs(side, &flow, &mut candidates, next)?;

        let event_times = Int64Array::from_iter_values(flow.tags.iter().map(|tag| tag.time));
        let own = &mut self.sides[side];
        let first =
            own.rows.append([flow.batch.columns(), &[Arc::new(event_times), Arc::new(hashes)]].concat(), &times)?;
        if self.pairing.is_preserved[side] {
            for row in (0..count).filter(|row| !candidates.is_matched[*row]) {
                own.unmatched.put(&with_number(&[], first as i64 + row as i64), &[], times[row])?;
            }
        }
        Ok(())
    }

    fn advance(&mut self, next: &mut Next) -> Result<(), Stop> {
        for (number, side) in self.sides.iter_mut().enumerate() {
            let expiry = self.reach.expiry(number, next.context);
            while let Some(unmatched) = side.unmatched.take_due(expiry)? {
                let numbers: Vec<u64> = unmatched.iter().map(|(key, _)| split_number(key).1 as u64).collect();
                for numbers in numbers.chunks(rows_at_once(side.rows.bytes_per_row())) {
                    let (columns, times) = side.gather(numbers)?;
                    next.emit(self.pairing.unmatched(
                        number,
                        &columns,
                        times.into_iter().map(Tag::derived).collect(),
                    )?)?;
                }
            }
            side.rows.expire(expiry)?;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.sides.iter().map(|side| side.rows.bytes() + side.unmatched.bytes()).sum()
    }
}

impl Durable for Join {
    fn layout(&self) -> String {
        let reach = match self.reach {
            Reach::Interval { low, high, .. } => format!("from {low} to {high}"),
            Reach::Ttl(_) => "with ttl".to_owned(),
        };
        let [left, right] = self.sides.each_ref().map(|side| layout_of(&side.rows.schema));
        format!("join {reach} by {} of {left} and {right}", layout_of(&self.pairing.key_codec.schema))
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.sides[LEFT].rows.checkpoint(store, 0)?;
        self.sides[RIGHT].rows.checkpoint(store, 1)?;
        self.sides[LEFT].unmatched.checkpoint(store, 2)?;
        self.sides[RIGHT].unmatched.checkpoint(store, 3)
    }

    fn restore(&mut self, chunks: &mut Chunks, _: i64) -> Result<(), Stop> {
        self.sides[LEFT].rows.restore(chunks, 0)?;
        self.sides[RIGHT].rows.restore(chunks, 1)?;
        self.sides[LEFT].unmatched.restore(chunks, 2)?;
        self.sides[RIGHT].unmatched.restore(chunks, 3)
    }
}
