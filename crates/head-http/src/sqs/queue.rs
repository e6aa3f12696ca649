// SPDX-License-Identifier: Apache-2.0
//! A queue as one request finds it, and the rules by which every receiver over HTTP leases the queue's messages.
//!
//! Owns: the right that each use of a queue needs. Must not know: a request's form.
//! Invariant: a request checks its right before the lookup, so an unauthenticated client never learns
//! whether a queue exists.
//!
//! No node caches attributes. A lookup waits for no write, and a changed attribute applies to the next request.

use super::attributes::{Attributes, PREFIX, RedrivePolicy};
use super::table::VISIBILITY_S;
use crate::Call;
use contract::tasks::Task;
use kernel::api::lease::{Acquire, DeadLetters, Order, QUEUE_GROUP, Source};
use kernel::api::query::{QueueQuery, QueueStats};
use kernel::api::queue::QueueError;
use kernel::auth::{Action, Resource};
use kernel::{Command, Ctx, Reply};
use std::sync::Arc;

pub struct Queue {
    pub stats: QueueStats,
    pub attributes: Attributes,
}

/// The use that a request makes of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    See,
    Send,
    Receive,
    Configure,
}

impl Use {
    /// True if the caller has the right. A denial goes to the log.
    pub fn is_granted(self, ctx: &Ctx, name: &str) -> bool {
        let namespace = ctx.namespace;
        let action = match self {
            Use::See | Use::Send if may_address(ctx, name) => return true,
            Use::See => Action::Describe,
            // A topic of the same name gets the messages too.
            Use::Send => {
                return ctx.may_as(Resource::Topic { namespace, name }, Action::Write, format_args!("queue {name}"));
            }
            Use::Receive => Action::Read,
            Use::Configure => Action::AlterSettings,
        };
        ctx.may(Resource::Queue { namespace, name }, action)
    }
}

/// True if the caller may publish to the queue through the default exchange.
fn may_address(ctx: &Ctx, name: &str) -> bool {
    ctx.allows(Resource::QueueByKey { namespace: ctx.namespace, name }, Action::Write)
}

/// The task under which the caller publishes to this queue, and to nothing else.
pub fn sender(task: &Task, name: &str) -> Task {
    if may_address(&task.ctx, name) || !task.ctx.allows_topic(name, Action::Write) {
        return task.clone();
    }
    // Unchecked: the right on the queue's own name suffices. The right on the default exchange would open every queue.
    task.acting_as(Arc::new(task.ctx.unchecked()))
}

impl Queue {
    /// Finds a queue without any check. The caller has asked [`Use::is_granted`].
    ///
    /// # Errors
    /// The queue does not exist, or its home shard cannot answer.
    pub async fn find(call: &Call, name: &str) -> Result<Queue, QueueError> {
        // Unchecked: a sender may have no right on the queue's own name.
        let reply = call
            .as_system()
            .ask(call.home_shard(), Command::DescribeQueues(QueueQuery::Queue { name: name.into() }))
            .await;
        let Reply::QueuesDescribed(report) = reply else { return Err(QueueError::Unsupported) };
        Ok(Queue::of(call, report?.queues.pop().ok_or(QueueError::NoQueue)?))
    }

    pub fn of(call: &Call, stats: QueueStats) -> Queue {
        let own = call.node.queue_arguments.as_ref().map(|arguments| arguments.read(PREFIX, &stats.queue.settings));
        Queue { stats, attributes: Attributes(own.unwrap_or_default()) }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.stats.queue.name
    }

    /// A poll in the queue's order, with the queue's visibility timeout, and under the queue's redrive policy.
    ///
    /// A dead letter needs the right to send to the dead-letter queue, which the receiver or else the policy's author
    /// must have at each poll. Without that right the queue keeps delivering the message.
    pub fn acquire_request(&self, receiver: &Task) -> Acquire {
        let source = Source::Queue(self.name().clone());
        let policy = self.attributes.redrive_policy();
        let redrive = policy.and_then(|policy| Some((policy.receives_max, self.dead_letters(receiver, policy)?)));
        let (deliveries_max, dead_letters) = redrive.unzip();
        Acquire {
            order: if self.attributes.is_fifo() { Order::Key } else { Order::None },
            deliveries_max,
            dead_letters,
            ..Acquire::plain(QUEUE_GROUP.into(), vec![source], self.attributes.number(&VISIBILITY_S) * 1000)
        }
    }

    /// `None` for a policy that would take messages out of a queue which the policy's maker may not read.
    fn dead_letters(&self, receiver: &Task, policy: RedrivePolicy) -> Option<DeadLetters> {
        let ctx = &*receiver.ctx;
        let target = policy.target.as_str();
        let writer = match (policy.author, &self.stats.queue.owner) {
            (Some(author), _) if self.would_leak_to(receiver, &author, target) => return None,
            (Some(_), _) if may_address(ctx, target) || ctx.allows_topic(target, Action::Write) => None,
            (Some(author), _) => Some(author.into()),
            // The operator has declared or imported the queue.
            (None, None) => None,
            // Nobody has checked a policy among the arguments of a declaration, so only the owner's rights count.
            (None, Some(owner)) => {
                let principal = receiver.catalog().access.principal(ctx.namespace, owner)?;
                let may_read = Use::Receive.is_granted(&Ctx { principal, ..*ctx }, self.name());
                Some(may_read.then(|| owner.clone())?)
            }
        };
        Some(DeadLetters::to_queue(target.into(), writer))
    }

    /// True if `author` may read the dead-letter queue `target`, but has lost the right to read this queue.
    fn would_leak_to(&self, receiver: &Task, author: &str, target: &str) -> bool {
        let Some(principal) = receiver.catalog().access.principal(receiver.ctx.namespace, author) else { return false };
        let ctx = Ctx { principal, ..*receiver.ctx };
        ctx.allows(Resource::Queue { namespace: ctx.namespace, name: target }, Action::Read)
            && !Use::Receive.is_granted(&ctx, self.name())
    }
}
