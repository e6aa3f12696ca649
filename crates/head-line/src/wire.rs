// SPDX-License-Identifier: Apache-2.0
//! The requests, and the stream layer that reads them from lines. The number of a line is the id of its call.

use crate::Client;
use bytes::{Bytes, BytesMut};
use contract::{CallId, Close, Machine, Session, Stream};
use kernel::Catalog;
use model::Now;

/// A longer line closes the connection.
const LINE_BYTES_MAX: usize = 16 * 1024;

pub struct Request {
    /// The user and password for this request alone.
    pub signer: Option<(String, String)>,
    pub verb: Verb,
}

pub enum Verb {
    Auth { mechanism: String, message: String },
    More { message: String },
    New { topic: String },
    Pub { topic: String, text: String },
    Sub { topic: String, offset: u64 },
}

/// Parses `[AS user password] VERB arguments`.
pub fn parse(line: &str) -> Option<Request> {
    let (signer, line) = match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["AS", user, password, rest] => (Some((user.into(), password.into())), rest),
        _ => (None, line),
    };
    let verb = match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
        ["AUTH", mechanism, message] => Verb::Auth { mechanism: mechanism.into(), message: message.into() },
        ["MORE", message] => Verb::More { message: message.into() },
        ["NEW", topic] => Verb::New { topic: topic.into() },
        ["PUB", topic, text] => Verb::Pub { topic: topic.into(), text: text.into() },
        ["SUB", topic, offset] => Verb::Sub { topic: topic.into(), offset: offset.parse().ok()? },
        _ => return None,
    };
    Some(Request { signer, verb })
}

impl Stream for Client {
    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        while self.wants_input() {
            let request = match input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') {
                Some(end) => str::from_utf8(&input.split_to(end + 1)).ok().map(str::trim_end).and_then(parse),
                None if input.len() < LINE_BYTES_MAX => return,
                None => None,
            };
            match request {
                Some(request) => self.handle_request(now, catalog, CallId(self.last_call.0 + 1), request),
                None => self.close = Some(Close::Fault("a line is malformed or too long".to_owned())),
            }
        }
    }

    fn poll_output(&mut self, _now: Now) -> Option<Bytes> {
        self.poll_answer().map(|part| format!("{} {}\n", part.call.0, part.answer).into())
    }
}
