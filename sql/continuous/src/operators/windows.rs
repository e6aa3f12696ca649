// SPDX-License-Identifier: Apache-2.0
//! Aggregates over tumbling and hopping windows, and over the results of such windows.
//!
//! Owns: the open windows. Must not know: how a row got its window.
//!
//! Each epoch aggregates into a fresh hash table, whose states then become a delta. The operator holds the same chunks as
//! the checkpoint: a base, and deltas of up to twice its size. Closing a window merges them.
//!
//! A window is one slice, except in a long `HOP`. There a row comes only once, with the time of its last window, and each
//! window merges the slices that it covers.

use super::grouping::Grouping;
use super::merge::{Merge, must_spill};
use crate::Stop;
use crate::checkpoint::{Chunks, Store, damaged, from_ipc, to_ipc};
use crate::flow::{Flow, Tag, assemble, compact, take};
use crate::functions::LAST_MILLISECOND_US;
use crate::graph::{Durable, Next, Operator, TimeColumn};
use crate::internals::Groups;
use crate::state::with_number;
use datafusion::arrow::array::{ArrayRef, RecordBatch};
use spill::{Budget, Key, SpillMap, Value};
use std::collections::BTreeMap;

/// The window at time `t` covers the slices from `t` to `t + reach`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Slicing {
    pub slide: i64,
    pub reach: i64,
}

impl Slicing {
    pub const NONE: Slicing = Slicing { slide: 1, reach: 0 };
}

#[derive(Default)]
struct Slice {
    /// The rows of this epoch.
    fresh: Option<Groups>,
    chunk_count: u64,
    /// The checkpoint holds this many of the chunks.
    saved_count: u64,
    chunk_bytes: usize,
    base_bytes: usize,
}

pub(crate) struct Windows {
    grouping: Grouping,
    time: TimeColumn,
    /// The distance from a window's time to its end.
    to_end: i64,
    slicing: Slicing,
    budget: Budget,
    open: BTreeMap<i64, Slice>,
    /// A slice's time and a sequence lead to keys and states.
    chunks: SpillMap,
    /// The windows before this time have been emitted.
    first_open: i64,
    /// The slices whose chunks must leave the checkpoint.
    removed: Vec<i64>,
}

fn chunk_key(time: i64, sequence: u64) -> Key {
    with_number(&with_number(&[], time), sequence as i64)
}

impl Windows {
    pub fn new(grouping: Grouping, time: TimeColumn, to_end: i64, slicing: Slicing, budget: &Budget) -> Windows {
        Windows {
            grouping,
            time,
            to_end,
            slicing,
            budget: budget.clone(),
            open: BTreeMap::new(),
            chunks: SpillMap::new(budget),
            first_open: i64::MIN,
            removed: Vec::new(),
        }
    }

    fn update(&mut self, time: i64, columns: &[ArrayRef], count: usize) -> Result<(), Stop> {
        Ok(self.grouping.get_or_start(&mut self.open.entry(time).or_default().fresh)?.update(columns, count)?)
    }

    fn fresh_bytes(&self) -> usize {
        self.open.values().filter_map(|slice| slice.fresh.as_ref()).map(Groups::bytes).sum()
    }

    fn chunk(&self, time: i64, sequence: u64) -> Result<Value, Stop> {
        Ok(self.chunks.get(&chunk_key(time, sequence))?.expect("a slice counts its chunks"))
    }

    fn add_chunk(&mut self, time: i64, batch: &RecordBatch) -> Result<(), Stop> {
        let chunk = to_ipc(batch)?;
        let slice = self.open.entry(time).or_default();
        if slice.chunk_count == 0 {
            slice.base_bytes = chunk.len();
        }
        slice.chunk_bytes += chunk.len();
        slice.chunk_count += 1;
        self.chunks.insert(&chunk_key(time, slice.chunk_count - 1), chunk.into())?;
        Ok(())
    }

    fn add_groups(&mut self, time: i64, groups: Groups) -> Result<(), Stop> {
        let count = groups.count();
        let (keys, accumulators) = groups.finish()?;
        let batch = assemble(&self.grouping.partial_schema(), [keys, accumulators.into_states()?].concat(), count)?;
        self.add_chunk(time, &compact(&batch)?)
    }

    /// Turns the hash tables of the slices up to `last` into chunks.
    fn store_fresh(&mut self, last: i64) -> Result<(), Stop> {
        let fresh = self.open.range_mut(..=last).filter_map(|(time, slice)| Some((*time, slice.fresh.take()?)));
        fresh.collect::<Vec<_>>().into_iter().try_for_each(|(time, groups)| self.add_groups(time, groups))
    }

    /// Merges the slices from `first` to `last`, and removes the slice at `first`.
    fn merge(&mut self, first: i64, last: i64) -> Result<Merge, Stop> {
        let only_slice = self.open.get_mut(&first).filter(|slice| first == last && slice.chunk_count == 0);
        let mut merge = Merge::new(&self.grouping, &self.budget, only_slice.and_then(|slice| slice.fresh.take()));
        self.store_fresh(last)?;
        for (time, slice) in self.open.range(first..=last) {
            (0..slice.chunk_count).try_for_each(|sequence| merge.add(&from_ipc(&self.chunk(*time, sequence)?)?))?;
        }
        let slice = self.open.remove(&first).unwrap_or_default();
        for sequence in 0..slice.chunk_count {
            self.chunks.remove(&chunk_key(first, sequence))?;
        }
        if slice.saved_count > 0 {
            self.removed.push(first);
        }
        Ok(merge)
    }

    /// The time of the first window that has rows and has not been emitted.
    fn next_window(&self) -> Option<i64> {
        let Slicing { slide, reach } = self.slicing;
        let (&slice, _) = self.open.first_key_value()?;
        Some(slice - slice.saturating_sub(self.first_open).clamp(0, reach) / slide * slide)
    }
}

impl Operator for Windows {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let flow = next.context.in_time(flow, self.time)?;
        let times = self.time.values(&flow.batch);
        if self.slicing != Slicing::NONE {
            let mut partly_late = (0..times.len()).filter(|row| times[*row] - self.slicing.reach < self.first_open);
            partly_late.try_for_each(|row| next.context.reject_late(&flow, row))?;
        }
        let columns = &flow.batch.columns()[1..];
        if let Some(&first) = times.first()
            && times.iter().all(|time| *time == first)
        {
            self.update(first, columns, times.len())?;
        } else {
            let mut rows: BTreeMap<i64, Vec<u32>> = BTreeMap::new();
            for (row, time) in times.iter().enumerate() {
                rows.entry(*time).or_default().push(row as u32);
            }
            rows.into_iter().try_for_each(|(time, rows)| self.update(time, &take(columns, &rows)?, rows.len()))?;
        }
        if must_spill(self.fresh_bytes(), &self.budget) { self.store_fresh(i64::MAX) } else { Ok(()) }
    }

    fn advance(&mut self, next: &mut Next) -> Result<(), Stop> {
        let bound = self.time.bound(next.context.watermark);
        while let Some(time) = self.next_window().filter(|time| *time < bound) {
            self.merge(time, time + self.slicing.reach)?.finish(|groups| {
                let tags = vec![Tag::derived(time + self.to_end - LAST_MILLISECOND_US); groups.count()];
                let (keys, accumulators) = groups.finish()?;
                next.emit(self.grouping.results(&keys, time, accumulators.into_results()?, tags)?)
            })?;
            self.first_open = time + 1;
        }
        self.first_open = bound;
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.chunks.bytes() + self.fresh_bytes()
    }
}

impl Durable for Windows {
    fn layout(&self) -> String {
        let slices =
            if self.slicing == Slicing::NONE { String::new() } else { format!(" in slices of {}", self.slicing.slide) };
        format!("windows at {}{slices} {}", self.time.shift, self.grouping.layout())
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        let needs_base = |slice: &Slice| {
            let has_changed = slice.fresh.is_some() || slice.saved_count < slice.chunk_count;
            has_changed && slice.chunk_bytes > 3 * slice.base_bytes
        };
        for time in Vec::from_iter(self.open.iter().filter(|(_, slice)| needs_base(slice)).map(|(time, _)| *time)) {
            self.merge(time, time)?.finish(|groups| self.add_groups(time, groups))?;
            self.open.entry(time).and_modify(|slice| slice.base_bytes = slice.chunk_bytes);
        }
        self.store_fresh(i64::MAX)?;
        self.removed.drain(..).try_for_each(|time| store.delete_group(time))?;
        for (&time, slice) in &self.open {
            for sequence in slice.saved_count..slice.chunk_count {
                store.put(time, sequence, &self.chunk(time, sequence)?)?;
            }
        }
        self.open.values_mut().for_each(|slice| slice.saved_count = slice.chunk_count);
        Ok(())
    }

    fn restore(&mut self, chunks: &mut Chunks, watermark: i64) -> Result<(), Stop> {
        self.first_open = self.time.bound(watermark);
        while let Some(time) = chunks.first_group()
            && let Some((sequence, chunk)) = chunks.pop(time)?
        {
            let slice = self.open.entry(time).or_default();
            let chunk = assemble(&self.grouping.partial_schema(), chunk.columns().to_vec(), chunk.num_rows()).ok();
            let chunk = chunk.filter(|_| sequence == slice.saved_count);
            let chunk = chunk.ok_or_else(|| damaged(&format!("{time}.{}", slice.saved_count)))?;
            slice.saved_count += 1;
            self.add_chunk(time, &chunk)?;
        }
        Ok(())
    }
}
