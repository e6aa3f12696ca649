// SPDX-License-Identifier: Apache-2.0
//! Runs the plan in a second namespace, whose cell is shard 1.
//!
//! Owns: creating that namespace, waiting for its cell after a start, and a witness in the default namespace.
//! Must not know: the plan.
//!
//! The witness is a queue and a topic with names that the plan uses too. One partition of the topic lies on shard 1.
//! The witness must survive every restart and must receive none of the plan's records.

use super::{ADMIN, RequestKind, Run, TOPIC, name};
use crate::scenarios::drive::{Checked, Drive, SETTLE_US_MAX};
use kernel::api::command::{DeclareTopic, Describe, TopicSettings};
use kernel::api::error::DeclareError;
use kernel::api::query::Survey;
use kernel::api::queue::DeclareQueue;
use kernel::auth::Principal;
use kernel::auth::entries::{Fact, FactKey, Namespace};
use kernel::auth::registry::{self, ACCESS};
use kernel::{Command, Ctx, Reply};
use model::{HolderId, NamespaceId, Offset, ShardId, TopicId};
use std::sync::Arc;

const SECOND: &str = "second";
const OPERATOR: Ctx = Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, holder: HolderId(ADMIN) };

impl Run<'_> {
    /// Creates the witness and the second namespace, and sends all later operations to that namespace.
    pub(super) fn enter_second_cell(&mut self) -> Checked {
        let topic = TopicId([8; 16]);
        let settings = TopicSettings::default();
        let topic = DeclareTopic { topic, name: TOPIC.into(), partition_count: 2, settings, validate_only: false };
        let queue = DeclareQueue { name: name(0), settings: Some(Arc::default()), by_policy: false };
        let row = (FactKey::Namespace(SECOND.into()), Some(Fact::Namespace(Namespace::default())));
        let namespace = Command::Coordinator { which: ACCESS, input: registry::ask(&[], &[row]) };
        for command in [Command::DeclareTopic(topic), Command::DeclareQueue(queue), namespace] {
            self.repeat_until(ShardId::META, &OPERATOR, &command, |reply| match reply {
                Reply::Declared(outcome) => matches!(outcome, Ok(_) | Err(DeclareError::Exists)),
                reply => matches!(reply, Reply::Queue(Ok(_)) | Reply::Coordinated(Ok(_))),
            })?;
        }
        let row = self.world.process().catalog().access.namespace(SECOND).cloned();
        let row = row.filter(|row| row.shard == ShardId(1)).ok_or("the second namespace is not on shard 1")?;
        (self.namespace, self.cell) = (row.id, row.shard);
        Ok(())
    }

    /// Waits until the cell serves the namespace. After a start, a cell answers `NotOwner` until the rows arrive.
    pub(super) fn await_cell(&mut self) -> Checked {
        if self.cell != ShardId::META && !self.is_cell_ready {
            let probe = Command::Survey(Survey::Queue { name: name(0) });
            let refusal = Reply::not_owner(&probe);
            self.repeat_until(self.cell, &self.ctx(ADMIN), &probe, |reply| Some(reply) != refusal.as_ref())?;
            self.is_cell_ready = true;
        }
        Ok(())
    }

    /// Checks that the witness still exists and is empty.
    pub(super) fn check_witness(&mut self) -> Checked {
        let find = Command::DeclareQueue(DeclareQueue { name: name(0), settings: None, by_policy: false });
        let mut questions = vec![(ShardId::META, find)];
        let topic = self.world.process().catalog().by_name(&OPERATOR, TOPIC).cloned();
        for placement in topic.ok_or("the default namespace has lost its topic")?.partitions.iter() {
            let describe = Describe { partition: placement.partition, producers_max: 0 };
            questions.push((placement.shard, Command::Describe(describe)));
        }
        for (shard, question) in questions {
            match self.repeat_until(shard, &OPERATOR, &question, |_| true)? {
                Reply::Queue(Ok(queue)) if queue.ready == 0 => {}
                Reply::Described(Ok(partition)) if partition.high == Offset(0) => {}
                other => return Err(format!("the default namespace answers {question:?} with {other:?}")),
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
            let ticket = self.ask_shard(shard, ctx, RequestKind::Direct, command.clone());
            match self.await_answer(&what, |run| (!run.asked.contains_key(&ticket)).then(|| run.answer.take()))? {
                Some(reply) if accept(&reply) => return Ok(reply),
                reply if self.world.clock.us() > end_us => return Err(format!("stuck: {what} gets {reply:?}")),
                _ => self.run_for(1_000)?,
            }
        }
    }
}
