// SPDX-License-Identifier: Apache-2.0
//! A coordinator that notes a record and publishes the record in one decision, as a transaction's commit does.

use bytes::Bytes;
use kernel::api::command::Origin;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, InlineCommand, InlineResult, KvPair, Mirroring, StateStore,
};
use kernel::api::live_state::HandoverState;
use kernel::api::queue::Route;
use kernel::auth::CopyOf;
use kernel::{Command, Reply};
use model::batch::{NewRecord, build};
use model::{Now, RequestId};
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
    recorded: BTreeSet<Bytes>,
    /// The record of each open act.
    acting: BTreeMap<RequestId, u64>,
}

fn pair(id: u64, is_kept: bool) -> KvPair {
    let key = Bytes::copy_from_slice(&id.to_le_bytes());
    KvPair { value: is_kept.then(|| key.clone()), key }
}

impl Coordinator for Committer {
    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { ctx, request_id, input, .. } = call;
        let Some((id, topic)) = input.split_first_chunk() else {
            let ids = self.recorded.iter().flatten().copied().collect();
            return call.reply(ids);
        };
        let id = u64::from_le_bytes(*id);
        self.acting.insert(request_id, id);
        let command = Command::Route(Box::new(route(&String::from_utf8_lossy(topic), id)));
        let inline_commands = vec![InlineCommand { ctx: ctx.clone(), request_id, command }];
        Decision { pairs: vec![pair(id, true)], inline_commands, ..Decision::default() }
    }

    /// Answers 1 for a published record. A refused record loses its note and gets 0.
    fn handle_inline_results(&mut self, _now: Now, results: Vec<InlineResult>) -> Decision {
        let mut decision = Decision::default();
        for InlineResult { connection, request_id, reply, .. } in results {
            let is_published = matches!(reply, Reply::Routed(Ok(_)));
            decision.pairs.extend(self.acting.remove(&request_id).filter(|_| !is_published).map(|id| pair(id, false)));
            decision.replies.push((connection, request_id, vec![u8::from(is_published)].into()));
        }
        decision
    }
}

impl StateStore for Committer {
    fn which(&self) -> u8 {
        COMMITTER
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn apply(&mut self, pair: &KvPair) {
        match pair.value {
            Some(_) => self.recorded.insert(pair.key.clone()),
            None => self.recorded.remove(&pair.key),
        };
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.recorded.iter().for_each(|key| emit(KvPair { key: key.clone(), value: Some(key.clone()) }));
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.recorded.get(key).cloned()
    }
}
