// SPDX-License-Identifier: Apache-2.0
//! The smallest coordinator: named counters, each a note.

use crate::api::command::Ctx;
use crate::api::coordinator::{Act, Acted, Coordinator, Decision, Mirroring, Note};
use crate::api::live_state::Parting;
use crate::api::reply::Reply;
use bytes::Bytes;
use model::{Now, Ticket};
use std::collections::BTreeMap;

pub const COUNTER: u8 = 9;
/// Begins the name of a counter that a mirror gets. The namespace follows, and then `!` if the count is a message.
pub const MIRRORED: u8 = 0xfe;

/// The input `name` increments a counter and returns it. `-name` deletes the counter, and `?name` reads it.
#[derive(Default)]
pub struct Counter {
    counts: BTreeMap<Bytes, u64>,
    /// The acts of the next decision, set by a test.
    pub acts: Vec<Act>,
    pub results: Vec<Reply>,
}

impl Counter {
    fn answer(&self, name: &[u8]) -> Bytes {
        self.counts.get(name).copied().unwrap_or(0).to_string().into()
    }
}

impl Coordinator for Counter {
    fn which(&self) -> u8 {
        COUNTER
    }

    fn mirroring(&self, key: &[u8]) -> Mirroring {
        match (key.first(), key.get(9)) {
            (Some(&MIRRORED), Some(b'!')) => {
                Mirroring::Message(|count, _| Some(super::client::route("x", str::from_utf8(count).ok()?)))
            }
            (Some(&MIRRORED), _) => Mirroring::AFTER_KIND,
            _ => Mirroring::Stays,
        }
    }

    fn hand_over(&self) -> Parting {
        Parting::default()
    }

    fn handle(&mut self, _now: Now, ctx: &Ctx, ticket: Ticket, input: &Bytes) -> Decision {
        let (note, answer) = match input.first() {
            Some(b'?') => (None, self.answer(&input[1..])),
            Some(b'-') => (Some(Note { key: input.slice(1..), value: None }), "0".into()),
            _ => {
                let count = self.counts.get(input).copied().unwrap_or(0) + 1;
                let value: Bytes = count.to_string().into();
                (Some(Note { key: input.clone(), value: Some(value.clone()) }), value)
            }
        };
        Decision {
            notes: note.into_iter().collect(),
            acts: std::mem::take(&mut self.acts),
            replies: vec![(ctx.holder, ticket, answer)],
            ..Decision::default()
        }
    }

    fn acted(&mut self, _now: Now, results: Vec<Acted>) -> Decision {
        self.results.extend(results.into_iter().map(|acted| acted.reply));
        Decision { notes: vec![Note { key: "acted".into(), value: Some("1".into()) }], ..Decision::default() }
    }

    fn apply(&mut self, note: &Note) {
        let count = note.value.as_ref().and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
        match count {
            Some(count) => self.counts.insert(note.key.clone(), count),
            None => self.counts.remove(&note.key),
        };
    }

    fn only_reads(&self, input: &Bytes) -> bool {
        input.first() == Some(&b'?')
    }

    fn note(&self, key: &Bytes) -> Option<Bytes> {
        self.counts.get(key).map(|count| count.to_string().into())
    }

    fn snapshot(&self, emit: &mut dyn FnMut(Note)) {
        for (key, count) in &self.counts {
            emit(Note { key: key.clone(), value: Some(count.to_string().into()) });
        }
    }
}
