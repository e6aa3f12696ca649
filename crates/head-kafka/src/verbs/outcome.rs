// SPDX-License-Identifier: Apache-2.0
//! The results that a verb returns to its session.
//!
//! Must not know: any one verb.

use crate::wire::{Encoded, ErrorCode};

/// How a request ends.
pub enum Outcome {
    /// Send a response frame. `error_code` is its first error, for metrics.
    Answer { frame: Encoded, error_code: i16 },
    /// Send a response frame, and then close the connection.
    Farewell { frame: Encoded, error_code: i16, reason: String },
    /// Send nothing (`acks=0`).
    Silent,
    /// Close the connection.
    Close(String),
    /// Close the connection, although the client has made no mistake.
    Reconnect(&'static str),
}

/// The first step of a verb. `R` is the state that the verb keeps until its replies arrive.
pub enum Started<R> {
    /// The verb has sent commands or asked a request.
    Running(R),
    /// The verb knew the outcome at once.
    Done(Outcome),
}

/// A step of a verb got a reply of the wrong type. The verb ends with [`unexpected_reply`].
pub struct UnexpectedReply;

impl<R> Started<R> {
    pub(super) fn map<S>(self, wrap: impl FnOnce(R) -> S) -> Started<S> {
        match self {
            Started::Running(running) => Started::Running(wrap(running)),
            Started::Done(outcome) => Started::Done(outcome),
        }
    }
}

/// Closes the connection after a reply of the wrong type, which means that the driver confused its request ids.
pub fn unexpected_reply() -> Outcome {
    Outcome::Close("the kernel's reply does not match the command".to_owned())
}

/// The first non-zero error code.
pub fn first_error(codes: impl IntoIterator<Item = i16>) -> i16 {
    codes.into_iter().find(|code| *code != 0).unwrap_or(ErrorCode::None.number())
}
