// SPDX-License-Identifier: Apache-2.0
//! `queue.purge`: drops ready messages and keeps unacknowledged ones.

use super::context::Cx;
use super::names::Names;
use super::steps::{Finished, Running, Started, done};
use crate::errors::{ErrorContext, Refusal, of_kernel};
use crate::map;
use crate::wire::methods::{QueuePurge, QueuePurgeOk};
use kernel::api::queue::QueueError;
use kernel::{Command, Reply};

#[derive(Debug)]
struct Purging(ErrorContext);

/// # Errors
/// As [`super::start`].
pub fn start(cx: &mut Cx<'_>, names: &Names, purge: QueuePurge) -> Result<Started, Refusal> {
    let about = cx.about_queue(&names.queue(&purge.queue)?);
    let command = Command::Purge { queue: map::name(&about.queue)? };
    Ok(Started::Asked(command, Box::new(Purging(about))))
}

impl Running for Purging {
    fn finish(self: Box<Self>, cx: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal> {
        let count = match done(reply)? {
            Ok(count) => count,
            Err(QueueError::NoQueue) if cx.log(&self.0.queue).is_some() => {
                return Err(Refusal::StreamPurge { queue: self.0.queue() });
            }
            Err(error) => return Err(of_kernel(error, &self.0)),
        };
        let message_count = u32::try_from(count).unwrap_or(u32::MAX);
        Ok(Finished::Answer(QueuePurgeOk { message_count }.into()))
    }
}
