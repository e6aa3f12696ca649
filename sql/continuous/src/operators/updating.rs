// SPDX-License-Identifier: Apache-2.0
//! `GROUP BY` without a window, over rows that are never taken back: one new result for each changed key and epoch.
//!
//! Owns: the state of each key, and its expiry. Must not know: `HAVING`, or which rows the output holds.
//!
//! An expired key starts again from nothing. Its last result stays in the output, as in Flink.

use super::grouping::Grouping;
use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Sign, fields_of, schema_of, take};
use crate::graph::{Durable, Next, Operator};
use crate::internals::{Accumulators, Groups};
use crate::state::{Codec, Keyed, NEVER};
use crate::{Refusal, Stop};
use datafusion::arrow::array::ArrayRef;
use spill::{Budget, Key};

/// Beyond this size, the rows of an epoch are merged before the epoch's end.
const FRESH_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Updating {
    grouping: Grouping,
    ttl: Option<i64>,
    keys: Codec,
    states: Codec,
    results: Codec,
    /// The rows of this epoch.
    fresh: Option<Groups>,
    known: Keyed,
    /// A retraction must equal the row that it takes back. That row follows from the old state, unless it is here.
    emitted: Keyed,
}

impl Updating {
    pub fn new(grouping: Grouping, ttl: Option<i64>, budget: &Budget) -> Result<Updating, Refusal> {
        Ok(Updating {
            keys: Codec::new(grouping.keys.clone())?,
            states: Codec::new(grouping.aggregates.state.clone())?,
            results: Codec::new(schema_of(fields_of(&grouping.schema).skip(grouping.groups.len())))?,
            grouping,
            ttl,
            fresh: None,
            known: Keyed::new(budget),
            emitted: Keyed::new(budget),
        })
    }

    fn emit(&self, keys: &[&[u8]], results: Vec<ArrayRef>, sign: Sign, next: &mut Next) -> Result<(), Stop> {
        next.emit(self.grouping.results(&self.keys.decode(keys.iter().copied())?, 0, results, sign.tags(keys.len()))?)
    }

    /// Emits the rows that these keys and states have given before.
    fn emit_known<'a>(
        &self,
        entries: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
        sign: Sign,
        next: &mut Next,
    ) -> Result<(), Stop> {
        let mut stored = (Vec::new(), Vec::new());
        let mut computed = (Vec::new(), Vec::new());
        for (key, state) in entries {
            match self.emitted.get(key)? {
                Some(results) => stored.extend([(key, results)]),
                None => computed.extend(state.map(|state| (key, state))),
            }
        }
        self.emit(&stored.0, self.results.decode(stored.1.iter().map(|results| &results[..]))?, sign, next)?;
        let (keys, states) = computed;
        if keys.is_empty() {
            return Ok(());
        }
        let results =
            Accumulators::results_of(&self.grouping.aggregates, &self.states.decode(states.into_iter())?, keys.len())?;
        self.emit(&keys, results, sign, next)
    }

    fn emit_new(&mut self, keys: &[&[u8]], results: Vec<ArrayRef>, next: &mut Next) -> Result<(), Stop> {
        // `array_agg(DISTINCT …)` and its kin follow the order of a hash table. The result of no rows has no state.
        let is_unordered =
            self.grouping.aggregates.calls.iter().any(|call| call.is_distinct() && call.name() != "count");
        if self.ttl.is_none() && (is_unordered || self.grouping.groups.is_empty()) {
            for (key, results) in keys.iter().zip(self.results.encode(&results, keys.len())?.iter()) {
                self.emitted.put(key, results, NEVER)?;
            }
        }
        self.emit(keys, results, Sign::Insert, next)
    }
}

impl Operator for Updating {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let groups = self.grouping.get_or_start(&mut self.fresh)?;
        groups.update(flow.batch.columns(), flow.tags.len())?;
        if groups.bytes() > FRESH_BYTES_MAX { self.flush(next) } else { Ok(()) }
    }

    fn flush(&mut self, next: &mut Next) -> Result<(), Stop> {
        self.known.expire(next.context.now)?;
        let Some(groups) = self.fresh.take() else {
            // Without `GROUP BY`, even an empty topic has a result.
            if self.grouping.groups.is_empty() && self.ttl.is_none() && self.known.is_empty() && self.emitted.is_empty()
            {
                self.emit_new(&[&[]], self.grouping.aggregates.empty_results()?, next)?;
            }
            return Ok(());
        };
        let count = groups.count();
        let (key_columns, fresh) = groups.finish()?;
        let keys = self.keys.encode(&key_columns, count)?;
        let old = keys.iter().map(|key| self.known.get(key)).collect::<Result<Vec<_>, _>>()?;
        let with_old: Vec<usize> = (0..count).filter(|group| old[*group].is_some()).collect();
        let old_states = self.states.decode(old.iter().filter_map(Option::as_deref))?;
        let (mut merged, numbers) = Accumulators::resume(&self.grouping.aggregates, &old_states, &with_old, count)?;
        merged.merge(&fresh.into_states()?, &numbers, count)?;
        let numbers: Vec<u32> = numbers.into_iter().map(|number| number as u32).collect();
        let state_columns = take(&merged.into_states()?, &numbers)?;

        let mut changed = Vec::new();
        for (at, state) in self.states.encode(&state_columns, count)?.iter().enumerate() {
            let has_changed = old[at].as_deref() != Some(state);
            if has_changed {
                changed.push(at as u32);
            }
            if has_changed || self.ttl.is_some() {
                self.known.put(keys.get(at), state, self.ttl.map_or(NEVER, |ttl| next.context.now + ttl))?;
            }
        }
        if changed.is_empty() {
            return Ok(());
        }
        let keys: Vec<&[u8]> = changed.iter().map(|at| keys.get(*at as usize)).collect();
        self.emit_known(
            keys.iter().copied().zip(changed.iter().map(|at| old[*at as usize].as_deref())),
            Sign::Retract,
            next,
        )?;
        let results =
            Accumulators::results_of(&self.grouping.aggregates, &take(&state_columns, &changed)?, keys.len())?;
        self.emit_new(&keys, results, next)
    }

    fn emit_all(&mut self, next: &mut Next) -> Result<(), Stop> {
        if self.known.is_empty() {
            return self.emit_known(std::iter::once((&[][..], None)), Sign::Insert, next);
        }
        let mut cursor = Key::new();
        while let Some(page) = self.known.page(&[], &mut cursor)? {
            self.emit_known(page.iter().map(|(key, state)| (&key[..], Some(&state[..]))), Sign::Insert, next)?;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.known.bytes() + self.emitted.bytes() + self.fresh.as_ref().map_or(0, Groups::bytes)
    }
}

impl Durable for Updating {
    fn layout(&self) -> String {
        format!("groups {}", self.grouping.layout())
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.known.checkpoint(store, 0)?;
        self.emitted.checkpoint(store, 1)
    }

    fn restore(&mut self, chunks: &mut Chunks, _: i64) -> Result<(), Stop> {
        self.known.restore(chunks, 0)?;
        self.emitted.restore(chunks, 1)
    }
}
