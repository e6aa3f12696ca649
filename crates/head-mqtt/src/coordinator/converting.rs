// SPDX-License-Identifier: Apache-2.0
//! Answers the shard when records match a recording or a topic of commands (`conversion/`), when a topic is
//! created, and when the queue of a session overflows.
//!
//! Invariant: a retained command's key-value pair shares a frame with its record, so a crash keeps both or neither.

use super::publishing::retained_pair;
use super::{Sessions, limits};
use crate::conversion::{Options, commands, recording};
use crate::message::Message;
use crate::{record, topic};
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::coordinator::{Alias, Converted, Converter, Decision, KvPair, Unconverted};
use kernel::api::queue::Shedding;
use kernel::telemetry::drops::DropReason;
use kernel::telemetry::refusal::Requester;
use model::batch::{self, Records};
use model::{NamespaceId, Now};

impl Converter for Sessions {
    fn convert(&self, now: Now, unconverted: &Unconverted<'_>) -> Converted {
        match Options::decode(unconverted.options) {
            Some(Options::Recording(key)) => recording::convert(now.wall_ms, &key, unconverted),
            Some(Options::Commands { filter }) => self.convert_commands(now.wall_ms, filter, unconverted),
            None => unreadable(unconverted),
        }
    }

    /// The binding key of the names that a topic of commands may send to.
    fn converted_keys(&self, options: &[u8]) -> Option<Vec<u8>> {
        match Options::decode(options)? {
            Options::Commands { filter } => Some(topic::key(filter)),
            Options::Recording(_) => None,
        }
    }

    fn awaits_topic(&self, namespace: NamespaceId, name: &str) -> bool {
        self.store.has_first_level(namespace, name)
    }

    /// A subscriber gets a record of the topic `T` under the name `T/SUBJECT`.
    fn alias(&self, name: &str, subject: &[u8]) -> Option<Alias> {
        let separator: &[u8] = if subject.is_empty() { b"" } else { b"." };
        let key = || [&topic::key(name), separator, subject].concat();
        topic::is_foreign(name).then(|| Alias { topic: topic::EXCHANGE, key: key() })
    }

    fn handle_new_topic(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        name: &str,
        position: &mut Option<Bytes>,
    ) -> Decision {
        self.decide(now, |sessions| sessions.bind_new_topic(namespace, name, position))
    }

    fn describe_key(&self, ctx: &Ctx, exchange: &str, key: &[u8]) -> Option<String> {
        let requester = ctx.principal.requester();
        // The sender of a will has no protocol, but has an address. The absent owner of a queue has neither.
        let is_absent_client = requester.user.is_none() || requester.address.is_some();
        let is_own_client = requester.protocol.map_or(is_absent_client, |protocol| protocol == crate::NAME);
        (is_own_client && exchange == topic::exchange(key)).then(|| topic::Shown(key).to_string())
    }

    fn shedding(&self, queue: &str) -> Option<Shedding> {
        let rule = if self.settings.queue_qos0 { Shedding::WhenCrowded } else { Shedding::WhenCrowdedOrIdle };
        topic::is_queue(queue).then_some(rule)
    }

    fn dropped(&mut self, namespace: NamespaceId, queue: &str, reason: DropReason, count: u64) -> Option<&'static str> {
        if !topic::is_queue(queue) {
            return None;
        }
        self.count_drop(namespace, count);
        limits::setting_of(reason)
    }
}

impl Sessions {
    fn convert_commands(&self, now_ms: u64, filter: &str, unconverted: &Unconverted<'_>) -> Converted {
        let Unconverted { batch, origin, user, mut uncounted_bytes, .. } = *unconverted;
        let Ok(inner) = batch::inflate(batch.bytes(), batch.header()) else { return unreadable(unconverted) };
        let mut converted = Converted::default();
        for record in Records::of(&inner, batch.header()).map_while(Result::ok) {
            match commands::read(now_ms, &record, origin, filter, &mut Vec::new()) {
                Ok(message) => {
                    converted.routes.push(record::route(now_ms, &message, 0));
                    if message.retain {
                        converted.pairs.push(self.retain_command(&message, unconverted, &mut uncounted_bytes));
                    }
                }
                Err(violation) => {
                    let (reason, why) = violation.explain();
                    let object = format_args!("command for {}", commands::name_of(&record).escape_ascii());
                    let outcome = format_args!("the record reaches no device: {why}");
                    Requester { user, ..Requester::default() }.refused(object, "MQTT commands", outcome);
                    converted.drops.push(reason);
                }
            }
        }
        converted
    }

    /// Without room, subscribers still get the command, and the older retained message ends: that message is stale.
    fn retain_command(
        &self,
        message: &Message<'_>,
        unconverted: &Unconverted<'_>,
        uncounted_bytes: &mut u64,
    ) -> KvPair {
        let growth = self.retained_growth(unconverted.namespace, message) as u64;
        let capacity = || self.retained_capacity(&(unconverted.capacity)());
        if growth > 0 && capacity().check(format_args!("topic {}", message.topic), *uncounted_bytes + growth).is_err() {
            return retained_pair(unconverted.namespace, &Message { payload: &[], ..*message });
        }
        *uncounted_bytes += growth;
        retained_pair(unconverted.namespace, message)
    }
}

fn unreadable(unconverted: &Unconverted<'_>) -> Converted {
    let count = unconverted.batch.header().record_count.max(0) as usize;
    Converted { drops: vec![DropReason::Unreadable; count], ..Converted::default() }
}
