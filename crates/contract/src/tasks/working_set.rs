// SPDX-License-Identifier: Apache-2.0
//! A task's working set: the memory that a request needs because its topic is wide, however small the request is.
//!
//! A head's lookup gives its verbs a [`TopicView`]. One partition of the view is free, and the list of all partitions
//! is reachable only through a reservation.
//!
//! Invariant: a reservation lasts until its task ends or is cancelled, unless a [`WorkingScope`] ends it sooner.

use super::Task;
use crate::memory::{Charge, ClientMemory, Exhausted, SMALL_BYTES_MAX};
use kernel::Catalog;
use kernel::api::command::TopicSettings;
use kernel::catalog::{Placement, Topic};
use kernel::mirror::GapList;
use model::TopicId;
use std::sync::Arc;

/// A topic of the catalog that hides its list of partitions.
#[derive(Clone, Debug)]
pub struct TopicView(Arc<Topic>);

/// The working set of one task.
#[derive(Clone, Copy)]
pub struct WorkingSet<'a> {
    task: &'a Task,
    memory: &'a ClientMemory,
}

/// Dropping the scope returns all that its task has reserved since [`WorkingSet::scope`].
#[must_use]
pub struct WorkingScope<'a> {
    task: &'a Task,
    bytes_before: usize,
}

impl TopicView {
    #[inline]
    pub fn of(topic: Arc<Topic>) -> TopicView {
        TopicView(topic)
    }

    #[inline]
    pub fn id(&self) -> TopicId {
        self.0.id
    }

    #[inline]
    pub fn name(&self) -> &Arc<str> {
        &self.0.name
    }

    #[inline]
    pub fn settings(&self) -> &TopicSettings {
        &self.0.settings
    }

    #[inline]
    pub fn partition(&self, index: u32) -> Option<Placement> {
        self.0.partitions.get(index as usize).copied()
    }

    /// All partitions, for a verb that keeps `bytes_each` for every one of them.
    ///
    /// # Errors
    /// As [`WorkingSet::reserve`].
    pub fn partitions(&self, working_set: WorkingSet<'_>, bytes_each: usize) -> Result<&[Placement], Exhausted> {
        working_set.reserve(self.0.partitions.len(), bytes_each)?;
        Ok(&self.0.partitions)
    }

    /// Searches the partitions in the order of their indexes.
    pub fn find_map<T>(&self, find: impl Fn(&Placement) -> Option<T>) -> Option<T> {
        self.0.partitions.iter().find_map(find)
    }

    /// The number of partitions, to show it or to choose one partition. A loop uses [`TopicView::partitions`].
    #[inline]
    pub fn unreserved_count(&self) -> usize {
        self.0.partitions.len()
    }

    /// See [`Catalog::gaps_at`].
    pub fn gaps_at(&self, catalog: &Catalog, index: u32) -> GapList {
        catalog.gaps_at(&self.0, index)
    }
}

impl<'a> WorkingSet<'a> {
    /// `memory` belongs to the client whose request `task` serves.
    #[inline]
    pub fn of(task: &'a Task, memory: &'a ClientMemory) -> WorkingSet<'a> {
        WorkingSet { task, memory }
    }

    /// Adds `count` items of `bytes_each`. A working set up to [`SMALL_BYTES_MAX`] is charged but never refused, so
    /// that consumers can drain ordinary topics while memory is full.
    ///
    /// # Errors
    /// The client's owner has no room. The working set keeps its size.
    pub fn reserve(self, count: usize, bytes_each: usize) -> Result<(), Exhausted> {
        let more_bytes = count.saturating_mul(bytes_each);
        if more_bytes == 0 {
            return Ok(());
        }
        let mut state = self.task.state.lock();
        let charge = state.working_sets.entry(self.task.id).or_insert_with(|| self.memory.charge());
        let bytes = charge.bytes().saturating_add(more_bytes);
        if bytes > SMALL_BYTES_MAX {
            return charge.try_resize(bytes);
        }
        charge.resize(bytes);
        Ok(())
    }

    /// For a step that frees its memory before the task goes on, for example to wait in a long poll.
    pub fn scope(self) -> WorkingScope<'a> {
        let bytes_before = self.task.state.lock().working_sets.get(&self.task.id).map_or(0, Charge::bytes);
        WorkingScope { task: self.task, bytes_before }
    }
}

impl Drop for WorkingScope<'_> {
    fn drop(&mut self) {
        if let Some(charge) = self.task.state.lock().working_sets.get_mut(&self.task.id) {
            charge.resize(self.bytes_before);
        }
    }
}
