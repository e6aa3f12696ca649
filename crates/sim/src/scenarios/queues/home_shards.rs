// SPDX-License-Identifier: Apache-2.0
//! Runs the plan in a second namespace, whose home shard is shard 1.
//!
//! Owns: creating that namespace, waiting for its home shard after a start, and a witness in the default namespace.
//! Must not know: the plan.
//!
//! The witness is a queue and a topic with names that the plan uses too. One partition of the topic lies on shard 1.
//! The witness must survive every restart and must receive none of the plan's records.

use super::{ADMIN, RequestKind, Run, TOPIC, name};
use crate::scenarios::drive::{Checked, Drive, SETTLE_US_MAX};
use kernel::api::command::{DeclareTopic, Describe, TopicSettings};
use kernel::api::error::DeclareError;
use kernel::api::query::QueueQuery;
use kernel::api::queue::DeclareQueue;
use kernel::auth::Principal;
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Namespace};
use kernel::auth::registry::{self, ACCESS};
use kernel::{Command, Ctx, Reply};
use model::{ConnectionId, NamespaceId, Offset, ShardId, TopicId};
use std::sync::Arc;

const SECOND: &str = "second";
const OPERATOR: Ctx =
    Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection: ConnectionId(ADMIN) };

impl Run<'_> {
    /// Creates the witness and the second namespace, and sends all later operations to that namespace.
    pub(super) fn enter_second_home_shard(&mut self) -> Checked {
        let topic = TopicId([8; 16]);
        let settings = TopicSettings::default();
        let topic = DeclareTopic { topic, name: TOPIC.into(), partition_count: 2, settings, validate_only: false };
        let queue = DeclareQueue { name: name(0), settings: Some(Arc::default()), by_policy: false };
        let row = (AuthEntryKey::Namespace(SECOND.into()), Some(AuthEntry::Namespace(Namespace::default())));
        let namespace = Command::Coordinator { which: ACCESS, input: registry::ask(&[], &[row]) };
        for command in [Command::DeclareTopic(topic), Command::DeclareQueue(queue), namespace] {
            self.repeat_until(ShardId::META, &OPERATOR, &command, |reply| match reply {
                Reply::Declared(outcome) => matches!(outcome, Ok(_) | Err(DeclareError::Exists)),
                reply => matches!(reply, Reply::Queue(Ok(_)) | Reply::Coordinated(Ok(_))),
            })?;
        }
        let row = self.world.process().catalog().access.namespace(SECOND).cloned();
        let row = row.filter(|row| row.shard == ShardId(1)).ok_or("the second namespace is not on shard 1")?;
        (self.namespace, self.home_shard) = (row.id, row.shard);
        Ok(())
    }

    /// Waits until the home shard serves the namespace.
    /// After a start, a home shard answers `NotOwner` until the rows arrive.
    pub(super) fn await_home_shard(&mut self) -> Checked {
        if self.home_shard != ShardId::META && !self.is_home_shard_ready {
            let probe = Command::DescribeQueues(QueueQuery::Queue { name: name(0) });
            let refusal = Reply::not_owner(&probe);
            self.repeat_until(self.home_shard, &self.ctx(ADMIN), &probe, |reply| Some(reply) != refusal.as_ref())?;
            self.is_home_shard_ready = true;
        }
        Ok(())
    }

    /// Checks that the witness still exists and is empty.
    pub(super) fn check_witness(&mut self) -> Checked {
        let find = Command::DeclareQueue(DeclareQueue { name: name(0), settings: None, by_policy: false });
        let mut requests = vec![(ShardId::META, find)];
        let topic = self.world.process().catalog().by_name(&OPERATOR, TOPIC).cloned();
        for placement in topic.ok_or("the default namespace has lost its topic")?.partitions.iter() {
            let describe = Describe { partition: placement.partition, producers_max: 0 };
            requests.push((placement.shard, Command::Describe(describe)));
        }
        for (shard, request) in requests {
            match self.repeat_until(shard, &OPERATOR, &request, |_| true)? {
                Reply::Queue(Ok(queue)) if queue.ready == 0 => {}
                Reply::Described(Ok(partition)) if partition.high == Offset(0) => {}
                other => return Err(format!("the default namespace answers {request:?} with {other:?}")),
            }
        }
        Ok(())
    }

    /// Repeats a command, across deaths of the process, until `accept` takes a reply.
    fn repeat_until(
        &mut self,
        shard: ShardId,
        ctx: &Ctx,
        command: &Command,
        accept: impl Fn(&Reply) -> bool,
    ) -> Result<Reply, String> {
        let what = format!("{command:?}");
        let end_us = self.world.clock.us() + SETTLE_US_MAX;
        loop {
            let request_id = self.ask_shard(shard, ctx, RequestKind::Direct, command.clone());
            match self.await_answer(&what, |run| (!run.asked.contains_key(&request_id)).then(|| run.answer.take()))? {
                Some(reply) if accept(&reply) => return Ok(reply),
                reply if self.world.clock.us() > end_us => return Err(format!("stuck: {what} gets {reply:?}")),
                _ => self.run_for(1_000)?,
            }
        }
    }
}
