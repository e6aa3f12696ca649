// SPDX-License-Identifier: Apache-2.0
//! Aggregates over tumbling and hopping windows, and over the results of such windows.
//!
//! Owns: the open windows. Must not know: how a row got its window.
//!
//! Each epoch aggregates into a fresh hash table, whose states then become a delta. Memory holds the same batches as
//! the checkpoint: a base, and deltas of up to twice its size. Closing a window merges them.

use super::grouping::Grouping;
use crate::Stop;
use crate::checkpoint::{Chunks, Store, damaged};
use crate::flow::{Flow, Tag, assemble, bytes_of, compact, fields_of, schema_of, take, times_of};
use crate::functions::LAST_MILLISECOND_US;
use crate::graph::{Durable, Next, Operator, TimeColumn};
use crate::internals::Groups;
use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::arrow::datatypes::SchemaRef;
use std::collections::BTreeMap;

#[derive(Default)]
struct Window {
    /// The rows of this epoch.
    fresh: Option<Groups>,
    /// Keys and states: the base, then the deltas.
    stored: Vec<RecordBatch>,
    stored_bytes: usize,
}

pub(crate) struct Windows {
    grouping: Grouping,
    time: TimeColumn,
    /// The distance from a window's time to its end.
    to_end: i64,
    chunk_schema: SchemaRef,
    open: BTreeMap<i64, Window>,
    /// The windows that closed in this epoch and have chunks.
    closed: Vec<i64>,
}

impl Windows {
    pub fn new(grouping: Grouping, time: TimeColumn, to_end: i64) -> Windows {
        let chunk_schema = schema_of(fields_of(&grouping.keys).chain(fields_of(&grouping.aggregates.state)));
        Windows { grouping, time, to_end, chunk_schema, open: BTreeMap::new(), closed: Vec::new() }
    }

    fn update(&mut self, time: i64, columns: &[ArrayRef], count: usize) -> Result<(), Stop> {
        let groups = match &mut self.open.entry(time).or_default().fresh {
            Some(groups) => groups,
            none => none.insert(Groups::new(&self.grouping.keys, &self.grouping.aggregates)?),
        };
        Ok(groups.update(columns, count)?)
    }

    fn states(&self, groups: Groups) -> Result<RecordBatch, Stop> {
        let count = groups.count();
        let (keys, accumulators) = groups.finish()?;
        Ok(assemble(&self.chunk_schema, [keys, accumulators.into_states()?].concat(), count)?)
    }

    /// Merges in the order of arrival, which `first_value` and `array_agg` show.
    fn merged(&self, window: Window) -> Result<Groups, Stop> {
        let fresh = match window.fresh {
            Some(groups) if window.stored.is_empty() => return Ok(groups),
            fresh => fresh.map(|groups| self.states(groups)).transpose()?,
        };
        let mut groups = Groups::new(&self.grouping.keys, &self.grouping.aggregates)?;
        window.stored.into_iter().chain(fresh).try_for_each(|batch| groups.merge(&batch))?;
        Ok(groups)
    }
}

impl Operator for Windows {
    fn push(&mut self, _: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let flow = next.context.in_time(flow, self.time)?;
        let times = times_of(flow.batch.column(0));
        let columns = &flow.batch.columns()[1..];
        if let Some(&first) = times.first()
            && times.iter().all(|time| *time == first)
        {
            return self.update(first, columns, times.len());
        }
        let mut rows: BTreeMap<i64, Vec<u32>> = BTreeMap::new();
        for (row, time) in times.iter().enumerate() {
            rows.entry(*time).or_default().push(row as u32);
        }
        rows.into_iter().try_for_each(|(time, rows)| self.update(time, &take(columns, &rows)?, rows.len()))
    }

    fn advance(&mut self, next: &mut Next) -> Result<(), Stop> {
        let bound = self.time.bound(next.context.watermark);
        while let Some(entry) = self.open.first_entry().filter(|entry| *entry.key() < bound) {
            let (time, window) = entry.remove_entry();
            if !window.stored.is_empty() {
                self.closed.push(time);
            }
            let groups = self.merged(window)?;
            let tags = vec![Tag::derived(time + self.to_end - LAST_MILLISECOND_US); groups.count()];
            let (keys, accumulators) = groups.finish()?;
            next.emit(self.grouping.results(&keys, time, accumulators.into_results()?, tags)?)?;
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.open.values().map(|window| window.stored_bytes + window.fresh.as_ref().map_or(0, Groups::bytes)).sum()
    }
}

impl Durable for Windows {
    fn layout(&self) -> String {
        format!("windows at {} {}", self.time.shift, self.grouping.layout())
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.closed.drain(..).for_each(|time| store.delete_group(time));
        let mut open = std::mem::take(&mut self.open);
        for (&time, window) in &mut open {
            let Some(mut groups) = window.fresh.take() else { continue };
            if window.stored.first().is_some_and(|base| window.stored_bytes > 3 * bytes_of(base)) {
                groups = self.merged(Window { fresh: Some(groups), ..std::mem::take(window) })?;
                store.delete_group(time);
            }
            let chunk = compact(&self.states(groups)?)?;
            store.put(time, window.stored.len() as u64, &chunk)?;
            window.stored_bytes += bytes_of(&chunk);
            window.stored.push(chunk);
        }
        self.open = open;
        Ok(())
    }

    fn restore(&mut self, chunks: Chunks, _: i64) -> Result<(), Stop> {
        for ((time, sequence), chunk) in chunks {
            let window = self.open.entry(time).or_default();
            let chunk = assemble(&self.chunk_schema, chunk.columns().to_vec(), chunk.num_rows()).ok();
            let chunk = chunk.filter(|_| sequence == window.stored.len() as u64);
            let chunk = chunk.ok_or_else(|| damaged(&format!("{time}.{}", window.stored.len())))?;
            window.stored_bytes += bytes_of(&chunk);
            window.stored.push(chunk);
        }
        Ok(())
    }
}
