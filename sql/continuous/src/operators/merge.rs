// SPDX-License-Identifier: Apache-2.0
//! Merges the partial states of a window's groups, which together can exceed memory.
//!
//! Owns: the spilled states. Must not know: windows.

use super::grouping::Grouping;
use crate::Stop;
use crate::flow::assemble;
use crate::internals::Groups;
use crate::state::{Codec, split_number, with_number};
use datafusion::arrow::array::RecordBatch;
use spill::{Budget, Key, SpillMap, Value};

/// A hash table of groups cannot spill in part. It is emptied when it is this many times smaller than the budget, because
/// its states exist three times while they are copied.
const BUDGET_DIVISOR: usize = 12;

pub(super) fn must_spill(groups_bytes: usize, budget: &Budget) -> bool {
    budget.has_disk() && groups_bytes > budget.memory_bytes_max() / BUDGET_DIVISOR
}

/// Merges in the order of arrival, which `first_value` and `array_agg` show.
pub(super) struct Merge {
    grouping: Grouping,
    budget: Budget,
    groups: Option<Groups>,
    /// A key and the number of a spill lead to the states.
    spilled: SpillMap,
    spill_count: i64,
}

impl Merge {
    pub fn new(grouping: &Grouping, budget: &Budget, groups: Option<Groups>) -> Merge {
        Merge {
            grouping: grouping.clone(),
            budget: budget.clone(),
            groups,
            spilled: SpillMap::new(budget),
            spill_count: 0,
        }
    }

    /// Takes at least one row of keys, then states.
    pub fn add(&mut self, batch: &RecordBatch) -> Result<(), Stop> {
        let groups = self.grouping.get_or_start(&mut self.groups)?;
        groups.merge(batch)?;
        if must_spill(groups.bytes(), &self.budget) { self.spill() } else { Ok(()) }
    }

    /// Gives each group to `take` once.
    pub fn finish(mut self, mut take: impl FnMut(Groups) -> Result<(), Stop>) -> Result<(), Stop> {
        if self.spilled.is_empty() {
            return self.groups.map_or(Ok(()), take);
        }
        self.spill()?;
        let [keys, states] = self.codecs()?;
        let mut cursor = Key::new();
        let mut page: Vec<(Key, Value)> = self.spilled.page(&mut cursor, |_| true)?;
        while let Some((last, _)) = page.last() {
            let columns = [
                keys.decode(page.iter().map(|(key, _)| split_number(key).0))?,
                states.decode(page.iter().map(|(_, states)| &states[..]))?,
            ];
            let batch = assemble(&self.grouping.partial_schema(), columns.concat(), page.len())?;
            self.grouping.get_or_start(&mut self.groups)?.merge(&batch)?;
            // The last group can have further states.
            page = self.spilled.page(&mut cursor, |key| key.starts_with(split_number(last).0))?;
            if page.is_empty() {
                self.groups.take().map_or(Ok(()), &mut take)?;
                page = self.spilled.page(&mut cursor, |_| true)?;
            }
        }
        Ok(())
    }

    fn codecs(&self) -> Result<[Codec; 2], Stop> {
        let codec = |schema| Codec::new(schema).map_err(|refusal| Stop::Failed(refusal.to_string()));
        Ok([codec(self.grouping.keys.clone())?, codec(self.grouping.aggregates.state.clone())?])
    }

    fn spill(&mut self) -> Result<(), Stop> {
        let Some(groups) = self.groups.take() else { return Ok(()) };
        let [key_codec, state_codec] = self.codecs()?;
        let count = groups.count();
        let (keys, accumulators) = groups.finish()?;
        let states = state_codec.encode(&accumulators.into_states()?, count)?;
        for (key, states) in key_codec.encode(&keys, count)?.iter().zip(states.iter()) {
            self.spilled.insert(&with_number(key, self.spill_count), states.into())?;
        }
        self.spill_count += 1;
        Ok(())
    }
}
