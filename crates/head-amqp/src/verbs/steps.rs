// SPDX-License-Identifier: Apache-2.0
//! The steps of a verb: the verb starts, may wait for the kernel's replies, and finishes with an answer.
//!
//! Must not know: any one verb.

use super::context::Cx;
use crate::errors::Refusal;
use crate::wire::{Method, ShortString};
use kernel::api::queue::QueueError;
use kernel::{Command, Reply};
use std::fmt::Debug;

/// The result of starting a verb.
pub enum Started {
    /// The answer needs no command.
    Answered(Method),
    Asked(Command, Box<dyn Running>),
}

/// A verb that waits for the kernel.
pub trait Running: Debug + Send {
    /// # Errors
    /// The error for the client.
    fn finish(self: Box<Self>, cx: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal>;
}

/// The result of handling a reply.
pub enum Finished {
    Answer(Method),
    /// The record for `basic.get`, or `None` if the queue is empty.
    Got(ShortString, Option<Box<kernel::api::queue::TakenRecord>>),
    /// The verb needs another command.
    Asked(Command, Box<dyn Running>),
}

/// The reply's type does not match the command.
pub const UNEXPECTED_REPLY: Refusal = Refusal::Internal { what: "the kernel's reply does not match the command" };

/// Unwraps `Reply::Done`. The caller maps the inner kernel error.
///
/// # Errors
/// The reply has another type.
pub fn done(reply: Reply) -> Result<Result<u64, QueueError>, Refusal> {
    match reply {
        Reply::Done(done) => Ok(done),
        _ => Err(UNEXPECTED_REPLY),
    }
}
