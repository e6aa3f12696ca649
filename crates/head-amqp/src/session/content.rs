// SPDX-License-Identifier: Apache-2.0
//! Assembles a publish from its method, header and body frames.
//!
//! ```text
//! method --publish--> header --0 bytes--> complete
//!                          \--n bytes--> body --last of n--> complete
//! any other frame is unexpected and closes the connection
//! ```
//! A single-frame body stays a slice of the input. A multi-frame body is copied into a buffer that grows with the bytes
//! received, never with the announced size. An oversized message is rejected at its header.

use super::messages::Content;
use crate::errors::{Refusal, Snippet};
use crate::wire::methods::BasicPublish;
use crate::wire::{ContentHeader, Frame, frame};
use bytes::{Bytes, BytesMut};

/// Class `basic`, the only class with content.
const BASIC: u16 = 60;

/// The partly received publish of one channel.
#[derive(Debug, Default)]
pub struct Assembly {
    state: State,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Method,
    Header(BasicPublish),
    Body {
        publish: BasicPublish,
        properties: Bytes,
        announced: u64,
        body: BytesMut,
    },
}

/// The result of adding a frame.
#[derive(Debug)]
pub enum Assembled {
    /// More frames are needed.
    Part,
    Whole(BasicPublish, Content),
    /// The header announces an oversized message, which closes the channel.
    TooLarge(Refusal),
}

impl Assembly {
    /// Whether a method frame may come next.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Method)
    }

    /// Memory held by the partial body.
    pub fn gathered_bytes(&self) -> usize {
        match &self.state {
            State::Body { body, .. } => body.capacity(),
            State::Method | State::Header(_) => 0,
        }
    }

    /// Starts a publish; its content frames follow.
    pub fn begin(&mut self, publish: BasicPublish) {
        self.state = State::Header(publish);
    }

    /// The error for a method frame that interrupts the content.
    pub fn unexpected_method_error(&self) -> Refusal {
        match self.state {
            State::Method | State::Header(_) => Refusal::NoContentHeader { class_id: BASIC },
            State::Body { .. } => Refusal::NoContentBody,
        }
    }

    /// Adds a header or body frame.
    ///
    /// # Errors
    /// The frame is unexpected or malformed, which closes the connection.
    pub fn frame(&mut self, received: Frame, bytes_max: u64) -> Result<Assembled, Refusal> {
        match std::mem::take(&mut self.state) {
            State::Method => Err(Refusal::NoMethod),
            State::Header(publish) if received.kind == frame::HEADER => {
                let unknown =
                    |_| Refusal::UnknownFrame { kind: received.kind, payload: Snippet::of(&received.payload) };
                let header = ContentHeader::read(received.payload.clone()).map_err(unknown)?;
                if header.class_id != BASIC {
                    return Err(Refusal::ContentHeaderClass { class_id: BASIC, got: header.class_id });
                }
                if header.body_bytes > bytes_max {
                    return Ok(Assembled::TooLarge(Refusal::MessageTooLarge { bytes: header.body_bytes, bytes_max }));
                }
                if header.body_bytes == 0 {
                    return Ok(Assembled::Whole(
                        publish,
                        Content { properties: header.properties, body: Bytes::new() },
                    ));
                }
                let properties = header.properties;
                let announced = header.body_bytes;
                self.state = State::Body { publish, properties, announced, body: BytesMut::new() };
                Ok(Assembled::Part)
            }
            State::Header(_) => Err(Refusal::NoContentHeader { class_id: BASIC }),
            State::Body { publish, properties, announced, mut body } if received.kind == frame::BODY => {
                let bytes = (body.len() + received.payload.len()) as u64;
                if bytes > announced {
                    return Err(Refusal::BodyTooLong { bytes, announced });
                }
                if body.is_empty() && bytes == announced {
                    return Ok(Assembled::Whole(publish, Content { properties, body: received.payload }));
                }
                body.extend_from_slice(&received.payload);
                if bytes == announced {
                    return Ok(Assembled::Whole(publish, Content { properties, body: body.freeze() }));
                }
                self.state = State::Body { publish, properties, announced, body };
                Ok(Assembled::Part)
            }
            State::Body { .. } => Err(Refusal::NoContentBody),
        }
    }
}
