// SPDX-License-Identifier: Apache-2.0
//! `GROUP BY` without a window: one new result for each changed key and epoch.
//!
//! Owns: the state of each key, and its expiry. Must not know: `HAVING`, or which rows the output holds.
//!
//! An expired key starts again from nothing. Its last result stays in the output, as in Flink.

use super::grouping::Grouping;
use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Origin, Tag, take};
use crate::graph::{Durable, Next, Operator};
use crate::internals::{Accumulators, Groups};
use crate::state::{Codec, Keyed, NEVER};
use crate::{Refusal, Stop};
use datafusion::arrow::array::ArrayRef;

pub(crate) struct Updating {
    grouping: Grouping,
    ttl: Option<i64>,
    keys: Codec,
    states: Codec,
    /// The rows of this epoch, and their latest event time.
    fresh: Option<(Groups, i64)>,
    known: Keyed,
}

impl Updating {
    pub fn new(grouping: Grouping, ttl: Option<i64>) -> Result<Updating, Refusal> {
        let keys = Codec::new(grouping.keys.clone())?;
        let states = Codec::new(grouping.aggregates.state.clone())?;
        Ok(Updating { grouping, ttl, keys, states, fresh: None, known: Keyed::default() })
    }

    fn emit(&self, keys: &[ArrayRef], states: &[ArrayRef], tags: Vec<Tag>, next: &mut Next) -> Result<(), Stop> {
        if tags.is_empty() {
            return Ok(());
        }
        let results = Accumulators::results_of(&self.grouping.aggregates, states, tags.len())?;
        next.emit(self.grouping.results(keys, 0, results, tags)?)
    }
}

impl Operator for Updating {
    fn push(&mut self, _: usize, flow: Flow, _: &mut Next) -> Result<(), Stop> {
        let (groups, latest) = match &mut self.fresh {
            Some(fresh) => fresh,
            none => none.insert((Groups::new(&self.grouping.keys, &self.grouping.aggregates)?, i64::MIN)),
        };
        *latest = flow.tags.iter().map(|tag| tag.time).fold(*latest, i64::max);
        Ok(groups.update(flow.batch.columns(), flow.tags.len())?)
    }

    fn flush(&mut self, next: &mut Next) -> Result<(), Stop> {
        self.known.take_due(next.context.now);
        let Some((groups, latest)) = self.fresh.take() else { return Ok(()) };
        let count = groups.count();
        let (key_columns, fresh) = groups.finish()?;
        let keys = self.keys.encode(&key_columns, count)?;
        let old: Vec<Option<&[u8]>> = keys.iter().map(|key| self.known.get(key)).collect();
        let with_old: Vec<usize> = (0..count).filter(|group| old[*group].is_some()).collect();
        let old_states = self.states.decode(old.iter().flatten().copied())?;
        let (mut merged, numbers) = Accumulators::resume(&self.grouping.aggregates, &old_states, &with_old, count)?;
        merged.merge(&fresh.into_states()?, &numbers, count)?;
        let numbers: Vec<u32> = numbers.into_iter().map(|number| number as u32).collect();
        let state_columns = take(&merged.into_states()?, &numbers)?;
        let states = self.states.encode(&state_columns, count)?;

        let changed: Vec<u32> = (0..count).filter(|at| old[*at] != Some(states.get(*at))).map(|at| at as u32).collect();
        let replaced: Vec<u32> = changed.iter().copied().filter(|at| old[*at as usize].is_some()).collect();
        let old_columns = self.states.decode(replaced.iter().filter_map(|at| old[*at as usize]))?;
        let tags = vec![Tag { origin: Origin::Replaced, ..Tag::derived(latest) }; replaced.len()];
        self.emit(&take(&key_columns, &replaced)?, &old_columns, tags, next)?;
        let tags = vec![Tag::derived(latest); changed.len()];
        self.emit(&take(&key_columns, &changed)?, &take(&state_columns, &changed)?, tags, next)?;

        match self.ttl {
            Some(ttl) => (0..count).for_each(|at| self.known.put(keys.get(at), states.get(at), next.context.now + ttl)),
            None => {
                changed.iter().for_each(|&at| self.known.put(keys.get(at as usize), states.get(at as usize), NEVER))
            }
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.known.bytes() + self.fresh.as_ref().map_or(0, |(groups, _)| groups.bytes())
    }
}

impl Durable for Updating {
    fn layout(&self) -> String {
        format!("groups {}", self.grouping.layout())
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.known.checkpoint(store, 0)
    }

    fn restore(&mut self, chunks: Chunks, _: i64) -> Result<(), Stop> {
        self.known.restore(&chunks, 0)
    }
}
