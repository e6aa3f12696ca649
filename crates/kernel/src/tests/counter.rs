// SPDX-License-Identifier: Apache-2.0
//! The smallest coordinator: named counters, each a key-value pair.

use crate::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, InlineCommand, InlineResult, KvPair, Mirroring, RequestClass, StateStore,
};
use crate::api::live_state::HandoverState;
use crate::api::reply::Reply;
use crate::auth::CopyOf;
use bytes::Bytes;
use model::Now;
use std::collections::BTreeMap;

pub const COUNTER: u8 = 9;
/// Begins the name of a counter that a mirror gets. The namespace follows, and then `!` if the count is a message.
pub const MIRRORED: u8 = 0xfe;

/// The input `name` increments a counter and returns it. `-name` deletes the counter, and `?name` reads it.
#[derive(Default)]
pub struct Counter {
    counts: BTreeMap<Bytes, u64>,
    /// The inline commands of the next decision, set by a test.
    pub inline_commands: Vec<InlineCommand>,
    pub results: Vec<Reply>,
}

impl Counter {
    fn answer(&self, name: &[u8]) -> Bytes {
        self.counts.get(name).copied().unwrap_or(0).to_string().into()
    }
}

impl Coordinator for Counter {
    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let CoordinatorCall { ctx, request_id, input, .. } = call;
        let (pair, answer) = match input.first() {
            Some(b'?') => (None, self.answer(&input[1..])),
            Some(b'-') => (Some(KvPair { key: input.slice(1..), value: None }), "0".into()),
            _ => {
                let count = self.counts.get(input).copied().unwrap_or(0) + 1;
                let value: Bytes = count.to_string().into();
                (Some(KvPair { key: input.clone(), value: Some(value.clone()) }), value)
            }
        };
        Decision {
            pairs: pair.into_iter().collect(),
            inline_commands: std::mem::take(&mut self.inline_commands),
            replies: vec![(ctx.connection, request_id, answer)],
            ..Decision::default()
        }
    }

    fn handle_inline_results(&mut self, _now: Now, results: Vec<InlineResult>) -> Decision {
        self.results.extend(results.into_iter().map(|result| result.reply));
        Decision { pairs: vec![KvPair { key: "acted".into(), value: Some("1".into()) }], ..Decision::default() }
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        if input.first() == Some(&b'?') { RequestClass::Volatile } else { RequestClass::Write }
    }
}

impl StateStore for Counter {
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

    fn apply(&mut self, pair: &KvPair) {
        let count = pair.value.as_ref().and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
        match count {
            Some(count) => self.counts.insert(pair.key.clone(), count),
            None => self.counts.remove(&pair.key),
        };
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.counts.get(key).map(|count| count.to_string().into())
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (key, count) in &self.counts {
            emit(KvPair { key: key.clone(), value: Some(count.to_string().into()) });
        }
    }
}
