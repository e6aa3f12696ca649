// SPDX-License-Identifier: Apache-2.0
//! Shares the router's processor time and its reads fairly among its tasks.
//!
//! - **Turns.** Matching is costly, and all tasks run on one thread. A task therefore waits for a turn before each
//!   bounded unit of work. The router grants one turn for each call of its driver, first come, first served.
//! - **Read permits.** Each read takes memory, so a partition needs one of 32 permits. The namespaces get the free
//!   permits in round-robin order, however many partitions they have.
//!
//! Owns: both wait queues. Bound: a task waits in at most one of these queues, and only once.

use contract::tasks::{OWN_WATCH_MIN, Shared, Task, TaskId};
use model::NamespaceId;
use model::shares::{SharedLimit, Usage};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

/// The wake for a task that gets its turn or its permit.
pub(super) const GRANTED: u64 = OWN_WATCH_MIN + 1;
/// The wake for an idle task whose triggers have changed, or whose consumer has got records.
pub(super) const NEW_WORK: u64 = OWN_WATCH_MIN + 2;
/// The number of read permits. Further partitions wait.
/// One namespace cannot take all permits, so its costly triggers cannot stop the triggers of other namespaces.
const READERS_MAX: SharedLimit = SharedLimit::new(32);

#[derive(Default)]
pub(super) struct Scheduler(Shared<WaitQueues>);

#[derive(Default)]
struct WaitQueues {
    turns: VecDeque<TaskId>,
    /// The tasks that have a permit.
    readers: BTreeMap<TaskId, NamespaceId>,
    waiting_readers: BTreeMap<NamespaceId, VecDeque<TaskId>>,
    /// The namespace that has got the latest permit.
    last_reading: NamespaceId,
}

impl Scheduler {
    /// Yields to the driver, and to every task that already waits for a turn.
    pub async fn turn(&self, task: &Task) {
        self.0.lock().turns.push_back(task.id());
        task.watch(GRANTED).await;
    }

    pub async fn acquire_read_permit(&self, task: &Task) {
        self.0.lock().waiting_readers.entry(task.ctx.namespace).or_default().push_back(task.id());
        task.watch(GRANTED).await;
    }

    /// Does nothing if the task has no permit.
    pub fn release_read_permit(&self, task: &Task) {
        self.0.lock().readers.remove(&task.id());
    }

    pub fn is_turn_wanted(&self) -> bool {
        !self.0.lock().turns.is_empty()
    }

    /// The caller wakes the returned task with [`GRANTED`].
    pub fn grant_turn(&self) -> Option<TaskId> {
        self.0.lock().turns.pop_front()
    }

    /// The caller wakes the returned task with [`GRANTED`].
    pub fn grant_read_permit(&self) -> Option<TaskId> {
        let WaitQueues { readers, waiting_readers, last_reading, .. } = &mut *self.0.lock();
        if !READERS_MAX.admits(Usage { total: readers.len() as u64, own: 0 }) {
            return None;
        }
        let later = waiting_readers.range((Bound::Excluded(*last_reading), Bound::Unbounded));
        let mut waiting = later.chain(waiting_readers.range(..=*last_reading)).map(|(namespace, _)| *namespace);
        *last_reading = waiting.find(|namespace| READERS_MAX.admits(Usage::count(readers.values(), namespace)))?;
        let queue = waiting_readers.get_mut(last_reading)?;
        let task = queue.pop_front()?;
        if queue.is_empty() {
            waiting_readers.remove(last_reading);
        }
        readers.insert(task, *last_reading);
        Some(task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_alternate_and_none_takes_all_read_permits() {
        let scheduler = Scheduler::default();
        let wait = |namespace: u64| {
            let tasks = (100 * namespace..).take(40).map(TaskId).collect();
            scheduler.0.lock().waiting_readers.insert(NamespaceId(namespace), tasks);
        };
        let granted = || Vec::from_iter(std::iter::from_fn(|| scheduler.grant_read_permit()).map(|task| task.0));
        wait(1);
        assert_eq!(granted(), Vec::from_iter(100..125));
        wait(2);
        wait(3);
        assert_eq!(granted(), [200, 300, 201, 301, 202, 302]);
    }
}
