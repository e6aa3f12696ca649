// SPDX-License-Identifier: Apache-2.0
//! `basic.get`: takes the next message, if one is ready.

use super::context::Cx;
use super::names::Names;
use super::steps::{Finished, Running, Started, UNEXPECTED_REPLY};
use crate::errors::{ErrorContext, Refusal, of_kernel};
use crate::map;
use crate::wire::methods::BasicGet;
use kernel::api::queue::QueueError;
use kernel::{Command, Reply};

#[derive(Debug)]
struct Taking(ErrorContext);

/// # Errors
/// As [`super::start`].
pub fn start(cx: &mut Cx<'_>, names: &Names, get: BasicGet) -> Result<Started, Refusal> {
    let about = cx.about_queue(&names.queue(&get.queue)?);
    let command = Command::Take { queue: map::name(&about.queue)?, no_ack: get.no_ack };
    Ok(Started::Asked(command, Box::new(Taking(about))))
}

impl Running for Taking {
    fn finish(self: Box<Self>, cx: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal> {
        let Reply::Taken(taken) = reply else { return Err(UNEXPECTED_REPLY) };
        match taken {
            Ok(taken) => Ok(Finished::Got(self.0.queue, taken)),
            Err(QueueError::NoQueue) if cx.log(&self.0.queue).is_some() => {
                Err(Refusal::StreamGet { queue: self.0.queue() })
            }
            // Only a quorum queue with a single active consumer forbids `basic.get`.
            Err(QueueError::Unsupported) => Err(Refusal::GetFromSingleActive { queue: self.0.queue() }),
            Err(error) => Err(of_kernel(error, &self.0)),
        }
    }
}
