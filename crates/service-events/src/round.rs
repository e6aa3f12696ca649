// SPDX-License-Identifier: Apache-2.0
//! The request with which the router hands copies to the coordinator.
//!
//! A *round* is a commit request, and a *copy* is an output record for one target. A *cursor* is a trigger's
//! committed offset. `router/mod.rs` shows the whole path, and `coordinator/rounds.rs` decides.
//!
//! ```text
//! Round { for each trigger: from, to, batches } -> one frame { the batches, cursor = to }, if the cursor was `from`
//! ```
//! Owns: the shape of that request. Must not know: how either side decides.
//!
//! Each step passes whole or not at all, and whatever happens to the other steps. The router may repeat any round.

use crate::definitions::EVENTS;
use crate::requests::{Position, Request};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use contract::tasks::Task;
use kernel::Command;
use kernel::api::queue::{FailedRoute, Lease};
use model::batch::Batch;
use model::{ShardId, TopicId};

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct TriggerRound {
    pub topic: TopicId,
    /// The partition of all cursors in `steps`.
    pub partition: u32,
    /// At most one step for each trigger.
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct Step {
    /// Names the trigger, and the definition from which the batches come.
    pub revision: u64,
    pub advance: Advance,
    pub batches: Vec<RoutedBatch>,
    pub matched_count: u64,
    pub lost_count: u64,
    pub error: Option<String>,
}

/// The progress that shares the frame of the batches.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) enum Advance {
    Cursor {
        from: Position,
        to: Position,
    },
    /// Settles redriven letters in the trigger's queue.
    Letters(Vec<Lease>),
}

/// Copies that take the same route.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub(crate) struct RoutedBatch {
    /// The index of the target. `None` stands for the dead letters.
    pub target: Option<u8>,
    /// The routing key, for a topic or an exchange.
    pub key: Bytes,
    /// Set for a topic.
    pub partition: Option<u32>,
    pub batch: Batch,
}

/// The outcome of one step. Only `Done` has changed anything.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum Outcome {
    Done,
    /// The cursor stands elsewhere: another router has moved the cursor, or an answer was lost.
    Moved(Position),
    /// The trigger has changed or pauses. An update follows.
    Outdated,
    /// These batches cannot reach their destinations.
    Refused(Vec<FailedRoute>),
    /// The step does not fit into a frame.
    TooLarge,
    /// The same step may pass later.
    Busy,
}

impl TriggerRound {
    /// Sends the round to the coordinator on `shard`, and returns one outcome for each step.
    ///
    /// If the shard refuses the whole round, or cannot tell whether the round was stored, every step counts as `Busy`.
    /// The retry of a step that was stored after all gets `Moved`, and so writes no duplicate.
    pub async fn commit(self, task: &Task, shard: ShardId) -> Vec<Outcome> {
        let step_count = self.steps.len();
        let reply = task.ask(shard, self.command());
        // The command holds its own encoding of the batches, so they need not stay in memory until the reply.
        drop(self);
        let mut outcomes = TriggerRound::answer(reply.await).unwrap_or_default();
        outcomes.resize(step_count, Outcome::Busy);
        outcomes
    }
}

impl Request for TriggerRound {
    const NUMBER: u8 = 96;
    /// One outcome for each step.
    type Answer = Vec<Outcome>;

    /// A round carries records, so it uses `PublishVia`, which waits for capacity in the memory tail like any publish.
    /// The coordinator's inline commands cannot wait, so backpressure must act before the coordinator runs.
    fn command(&self) -> Command {
        Command::PublishVia { which: EVENTS, input: self.input() }
    }
}
