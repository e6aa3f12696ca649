// SPDX-License-Identifier: Apache-2.0
//! Aggregates over session windows.
//!
//! Owns: the open sessions, and their merging. Must not know: that a session's bounds are two of its aggregates.
//!
//! An entry's key is the group's key and the session's first time. Its value is the states and the last time. A record
//! exactly one gap after another still joins the session, as in Flink, so the watermark must pass the session's end.

use super::grouping::Grouping;
use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Tag, times_of};
use crate::functions::LAST_MILLISECOND_US;
use crate::graph::{Durable, Next, Operator, TimeColumn};
use crate::internals::Accumulators;
use crate::state::{Codec, Keyed, split_number, with_number};
use crate::{Refusal, Stop};
use spill::Budget;
use std::collections::BTreeMap;

pub(crate) struct Sessions {
    grouping: Grouping,
    time: TimeColumn,
    gap: i64,
    keys: Codec,
    states: Codec,
    open: Keyed,
    /// The end of each key's last closed session, while a new record could still reach back to that end.
    closed: Keyed,
}

/// A new row, or an open session.
struct Span {
    first: i64,
    last: i64,
    row: Option<usize>,
}

impl Sessions {
    pub fn new(grouping: Grouping, time: TimeColumn, gap: i64, budget: &Budget) -> Result<Sessions, Refusal> {
        let keys = Codec::new(grouping.keys.clone())?;
        let states = Codec::new(grouping.aggregates.state.clone())?;
        Ok(Sessions { grouping, time, gap, keys, states, open: Keyed::new(budget), closed: Keyed::new(budget) })
    }

    /// Whether a record behind the watermark falls into an open session, or begins one that touches no closed session.
    fn is_open(&self, key: &[u8], time: i64, watermark: i64) -> Result<bool, Stop> {
        if time + self.gap >= watermark {
            return Ok(self.closed.get(key)?.is_none_or(|end| split_number(&end).1 < time));
        }
        let mut is_inside = false;
        self.open.scan(key, |entry, value| {
            is_inside = (split_number(entry).1..=split_number(value).1 + self.gap).contains(&time);
            !is_inside
        })?;
        Ok(is_inside)
    }

    fn add(&mut self, flow: &Flow) -> Result<(), Stop> {
        if flow.tags.is_empty() {
            return Ok(());
        }
        let times = times_of(flow.batch.column(0));
        let (keys, inputs) = flow.batch.columns()[1..].split_at(self.grouping.keys.fields().len());
        let keys = self.keys.encode(keys, times.len())?;
        let mut spans: BTreeMap<&[u8], Vec<Span>> = BTreeMap::new();
        for (row, (key, &time)) in keys.iter().zip(times).enumerate() {
            spans.entry(key).or_default().push(Span { first: time, last: time, row: Some(row) });
        }
        // The sessions that this batch changes, and the session of each row and of each old state.
        let mut sessions: Vec<(&[u8], i64, i64)> = Vec::new();
        let mut of_row = vec![0; times.len()];
        let mut old_states = Vec::new();
        let mut of_old = Vec::new();
        for (key, mut spans) in spans {
            self.open.scan(key, |entry, value| {
                spans.push(Span { first: split_number(entry).1, last: split_number(value).1, row: None });
                true
            })?;
            spans.sort_by_key(|span| span.first);
            let mut rest = spans.as_slice();
            while let Some(&Span { first, mut last, .. }) = rest.first() {
                let mut count = 0;
                while let Some(span) = rest.get(count).filter(|span| span.first <= last + self.gap) {
                    (last, count) = (last.max(span.last), count + 1);
                }
                let members;
                (members, rest) = rest.split_at(count);
                if members.iter().all(|span| span.row.is_none()) {
                    continue;
                }
                for span in members {
                    if let Some(row) = span.row {
                        of_row[row] = sessions.len();
                    } else if let Some(value) = self.open.remove(&with_number(key, span.first))? {
                        old_states.push(value);
                        of_old.push(sessions.len());
                    }
                }
                sessions.push((key, first, last));
            }
        }
        let old = self.states.decode(old_states.iter().map(|value| split_number(value).0))?;
        let (mut accumulators, numbers) =
            Accumulators::resume(&self.grouping.aggregates, &old, &of_old, sessions.len())?;
        let groups: Vec<usize> = of_row.into_iter().map(|session| numbers[session]).collect();
        accumulators.update(inputs, &groups, sessions.len())?;
        let states = self.states.encode(&accumulators.into_states()?, sessions.len())?;
        for ((key, first, last), number) in sessions.into_iter().zip(numbers) {
            self.open.put(&with_number(key, first), &with_number(states.get(number), last), last + self.gap)?;
        }
        Ok(())
    }
}

impl Operator for Sessions {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let times = self.time.values(&flow.batch);
        let (behind, ahead): (Vec<u32>, Vec<u32>) = (0..times.len() as u32)
            .partition(|row| times[*row as usize] < self.time.bound(flow.tags[*row as usize].watermark));
        if behind.is_empty() {
            return self.add(&flow);
        }
        self.add(&flow.take(&ahead)?)?;
        let behind = flow.take(&behind)?;
        let keys =
            self.keys.encode(&behind.batch.columns()[1..][..self.grouping.keys.fields().len()], behind.tags.len())?;
        let mut in_time = Vec::new();
        for (row, (key, time)) in keys.iter().zip(self.time.values(&behind.batch)).enumerate() {
            if self.is_open(key, *time, self.time.bound(behind.tags[row].watermark))? {
                in_time.push(row as u32);
            } else {
                next.context.reject_late(&behind, row)?;
            }
        }
        self.add(&behind.take(&in_time)?)
    }

    fn advance(&mut self, next: &mut Next) -> Result<(), Stop> {
        let bound = self.time.bound(next.context.watermark);
        while let Some(ended) = self.open.take_due(bound)? {
            for (entry, value) in &ended {
                let end = split_number(value).1 + self.gap;
                self.closed.put(split_number(entry).0, &with_number(&[], end), end + self.gap)?;
            }
            let keys = self.keys.decode(ended.iter().map(|(key, _)| split_number(key).0))?;
            let states = self.states.decode(ended.iter().map(|(_, value)| split_number(value).0))?;
            let results = Accumulators::results_of(&self.grouping.aggregates, &states, ended.len())?;
            let tags =
                ended.iter().map(|(_, value)| Tag::derived(split_number(value).1 + self.gap - LAST_MILLISECOND_US));
            next.emit(self.grouping.results(&keys, 0, results, tags.collect())?)?;
        }
        self.closed.expire(bound)
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.open.bytes() + self.closed.bytes()
    }
}

impl Durable for Sessions {
    fn layout(&self) -> String {
        format!("sessions with gap {} {}", self.gap, self.grouping.layout())
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.open.checkpoint(store, 0)?;
        self.closed.checkpoint(store, 1)
    }

    fn restore(&mut self, chunks: &mut Chunks, _: i64) -> Result<(), Stop> {
        self.open.restore(chunks, 0)?;
        self.closed.restore(chunks, 1)
    }
}
