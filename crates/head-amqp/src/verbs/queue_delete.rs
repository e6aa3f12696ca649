// SPDX-License-Identifier: Apache-2.0
//! `queue.delete`. Deleting a missing queue succeeds. Also deletes a declared stream, but never a topic that another
//! protocol created.

use super::context::Cx;
use super::names::Names;
use super::steps::{Finished, Running, Started, done};
use crate::errors::{ErrorContext, Refusal, of_delete, of_kernel};
use crate::map;
use crate::wire::methods::{QueueDelete, QueueDeleteOk};
use kernel::api::queue::QueueError;
use kernel::{Command, Reply};

#[derive(Debug)]
struct Deleting(ErrorContext);

/// # Errors
/// As [`super::start`].
pub fn start(cx: &mut Cx<'_>, names: &Names, delete: QueueDelete) -> Result<Started, Refusal> {
    let about = cx.about_queue(&names.queue(&delete.queue)?);
    let QueueDelete { if_unused, if_empty, .. } = delete;
    let command = Command::DeleteQueue { name: map::name(&about.queue)?, if_unused, if_empty };
    Ok(Started::Asked(command, Box::new(Deleting(about))))
}

impl Running for Deleting {
    fn finish(self: Box<Self>, cx: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal> {
        let stream = cx.log(&self.0.queue).filter(|log| log.settings.is_queue);
        let deleted = match reply {
            Reply::Deleted(deleted) => deleted.map(|()| 0).map_err(|error| of_delete(error, &self.0.queue)),
            reply => done(reply)?,
        };
        let count = match (deleted, stream) {
            (Ok(count), _) => count,
            (Err(QueueError::NoQueue), Some(stream)) => {
                return Ok(Finished::Asked(Command::DeleteTopic { topic: stream.id }, self));
            }
            (Err(QueueError::NoQueue | QueueError::NoTopic), _) => 0,
            (Err(error), _) => return Err(of_kernel(error, &self.0)),
        };
        let message_count = u32::try_from(count).unwrap_or(u32::MAX);
        Ok(Finished::Answer(QueueDeleteOk { message_count }.into()))
    }
}
