// SPDX-License-Identifier: Apache-2.0
//! Runs the operations of the RocketMQ head without a connection.
//!
//! Owns: driving one task, and the translation of its errors. Must not know: what a task asks.

use contract::memory::ClientMemory;
use contract::settings::Values;
use contract::{Head, NodeInfo};
use head_rocketmq::tasks::Tasks;
use head_rocketmq::{Broker, Error, RocketMq};
use kernel::Ctx;
use ops::admin::host::Host;
use ops::admin::{AdminError, Result};
use secrets::random;
use std::sync::Arc;

pub type Outcome<T> = std::result::Result<T, Error>;

pub struct Runner(RocketMq);

impl Runner {
    pub fn new(values: &Values) -> Runner {
        Runner(RocketMq::new(values, &NodeInfo::default()))
    }

    /// Drives one task to its end. The task may wait only for replies.
    pub async fn run<T, F>(&self, host: &dyn Host, ctx: &Ctx, start: impl FnOnce(Broker) -> F) -> Result<T>
    where
        F: Future<Output = Outcome<T>> + Send + 'static,
    {
        let mut head = self.0.clone();
        head.reconfigure(&host.setting_values(), &NodeInfo::default());
        let mut tasks = Tasks::new(head.0, ClientMemory::default(), random::seed(), host.now());
        tasks.spawn(Arc::new(ctx.clone()), start);
        loop {
            tasks.observe(host.now(), &host.catalog());
            if let Some((_, outcome)) = tasks.poll_done() {
                return outcome.map_err(translate);
            }
            let submissions: Vec<_> = std::iter::from_fn(|| tasks.poll_command(|| None)).collect();
            if submissions.is_empty() {
                return Err(AdminError::wrong_reply());
            }
            let runs: Vec<_> = submissions.chunk_by(|one, other| Arc::ptr_eq(&one.ctx, &other.ctx)).collect();
            for run in runs {
                let mut link = host.connect(&Ctx { principal: run[0].ctx.principal.clone(), ..*ctx });
                let commands: Vec<_> = run.iter().map(|one| (one.shard, one.command.clone())).collect();
                let replies = link.ask(&commands).await?;
                run.iter().zip(replies).for_each(|(one, reply)| tasks.handle_reply(one.request_id, reply));
            }
        }
    }
}

pub fn translate(error: Error) -> AdminError {
    let text = error.to_string();
    match error {
        Error::NoTopic(name) => AdminError::not_found("topic", &name),
        Error::NoGroup(name) => AdminError::not_found("group", &name),
        Error::Denied(_) => AdminError::forbidden(text),
        Error::NoMessage | Error::Offline(_) => AdminError::conflict(text),
        Error::IllegalTopic(_)
        | Error::IllegalGroup(_)
        | Error::IllegalMessage(_)
        | Error::IllegalDelay(_)
        | Error::IllegalFilter(_)
        | Error::Invalid(_)
        | Error::TooLarge { .. } => AdminError::invalid(text),
        Error::Full(_) => AdminError::conflict(text),
        Error::Busy | Error::StorageFull | Error::Failed(_) => AdminError::unavailable(text),
    }
}
