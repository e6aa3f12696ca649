// SPDX-License-Identifier: Apache-2.0
//! A coordinator that notes a record and publishes the record in one decision, as a transaction's commit does.

use bytes::Bytes;
use kernel::api::command::Origin;
use kernel::api::coordinator::{Act, Acted, Coordinator, Decision, Mirroring, Note};
use kernel::api::live_state::Parting;
use kernel::api::queue::Route;
use kernel::{Command, Ctx, Reply};
use model::batch::{NewRecord, build};
use model::{Now, Ticket};
use std::collections::{BTreeMap, BTreeSet};

pub const COMMITTER: u8 = 127;
const ORIGIN: Origin = Origin::of_head(255);

/// A publish of the record with this id. The record's key is the id, and its size varies with the id.
pub fn route(topic: &str, id: u64) -> Route {
    let key = Bytes::from(id.to_string());
    let value = Some(vec![b'x'; (id * 131 % 700) as usize].into());
    let batch = build(&[NewRecord { key: Some(key.clone()), value, ..NewRecord::default() }], ORIGIN.numbering());
    Route::plain(topic.into(), vec![key], batch, ORIGIN)
}

/// The input is the record's id in 8 bytes, and then a topic. An empty input lists the noted ids.
#[derive(Default)]
pub struct Committer {
    noted: BTreeSet<Bytes>,
    /// The record of each open act.
    acting: BTreeMap<Ticket, u64>,
}

fn note(id: u64, is_kept: bool) -> Note {
    let key = Bytes::copy_from_slice(&id.to_le_bytes());
    Note { value: is_kept.then(|| key.clone()), key }
}

impl Coordinator for Committer {
    fn which(&self) -> u8 {
        COMMITTER
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn hand_over(&self) -> Parting {
        Parting::default()
    }

    fn handle(&mut self, _now: Now, ctx: &Ctx, ticket: Ticket, input: &Bytes) -> Decision {
        let Some((id, topic)) = input.split_first_chunk() else {
            let ids = self.noted.iter().flatten().copied().collect();
            return Decision { replies: vec![(ctx.holder, ticket, ids)], ..Decision::default() };
        };
        let id = u64::from_le_bytes(*id);
        self.acting.insert(ticket, id);
        let command = Command::Route(Box::new(route(&String::from_utf8_lossy(topic), id)));
        let acts = vec![Act { ctx: ctx.clone(), ticket, command }];
        Decision { notes: vec![note(id, true)], acts, ..Decision::default() }
    }

    /// Answers 1 for a published record. A refused record loses its note and gets 0.
    fn acted(&mut self, _now: Now, results: Vec<Acted>) -> Decision {
        let mut decision = Decision::default();
        for Acted { holder, ticket, reply, .. } in results {
            let is_published = matches!(reply, Reply::Routed(Ok(_)));
            decision.notes.extend(self.acting.remove(&ticket).filter(|_| !is_published).map(|id| note(id, false)));
            decision.replies.push((holder, ticket, vec![u8::from(is_published)].into()));
        }
        decision
    }

    fn apply(&mut self, note: &Note) {
        match note.value {
            Some(_) => self.noted.insert(note.key.clone()),
            None => self.noted.remove(&note.key),
        };
    }

    fn snapshot(&self, emit: &mut dyn FnMut(Note)) {
        self.noted.iter().for_each(|key| emit(Note { key: key.clone(), value: Some(key.clone()) }));
    }

    fn note(&self, key: &Bytes) -> Option<Bytes> {
        self.noted.get(key).cloned()
    }
}
