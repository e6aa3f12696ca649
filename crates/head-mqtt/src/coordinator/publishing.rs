// SPDX-License-Identifier: Apache-2.0
//! Publishes that leave a note: retained messages, and QoS 2 messages of durable sessions.
//!
//! Invariant: the note shares a frame with the routed record. A repeated QoS 2 publish finds its receipt, even after a
//! crash, and is not routed again.
//! Source: MQTT 5.0, sections 3.3.1.3 and 4.3.3.

use super::notes::{Key, MessageNote, NEVER, RECEIVED, RETAINED};
use super::store::{NOTE_BYTES, Table};
use super::verb::Verb;
use super::{Request, Sequel, Sessions};
use crate::message::Message;
use crate::wire::Reason;
use crate::{errors, record};
use kernel::{Command, Reply};
use model::NamespaceId;

/// The key of the note that a QoS 2 publish has until its PUBREL.
pub(super) fn receipt(session: &Key, packet_id: u16) -> Key {
    session.sibling(RECEIVED, &packet_id.to_be_bytes())
}

impl Sessions {
    pub(super) fn publish(&mut self, request: Request, receipt: Option<Key>, message: &Message<'_>, delay_s: u32) {
        if receipt.as_ref().is_some_and(|receipt| self.store.get(Table::Durable, receipt).is_some()) {
            return self.answer(&request, Reason::SUCCESS, &[]);
        }
        let receipt_bytes = receipt.as_ref().map_or(0, |receipt| NOTE_BYTES + receipt.0.len());
        let growth = self.retained_growth(request.ctx.namespace, message);
        if !growth.is_some_and(|bytes| self.reserve(bytes + receipt_bytes)) {
            return self.answer(&request, Reason::QUOTA_EXCEEDED, &[]);
        }
        let route = record::route(self.now.wall_ms, message, delay_s);
        let act = self.act_as(request.ctx.clone(), Command::Route(Box::new(route)));
        self.sequels.push(Sequel::Published { request, receipt, act });
    }

    pub(super) fn published(&mut self, request: &Request, receipt: Option<Key>, reply: &Reply) {
        let reason = errors::of_reply(reply);
        self.answer(request, reason, &[]);
        if reason.is_failure() {
            return;
        }
        if let Some(receipt) = receipt {
            self.put(Table::Durable, receipt, Vec::new());
        }
        if let Ok(Verb::Publish { message, .. }) = Verb::decode(&request.input)
            && message.retain
        {
            self.retain(request.ctx.namespace, &message);
        }
    }

    /// The bytes that the message adds to the retained messages. `None` if the message would exceed their limit.
    pub(super) fn retained_growth(&self, namespace: NamespaceId, message: &Message<'_>) -> Option<usize> {
        if !message.retain || message.payload.is_empty() {
            return Some(0);
        }
        let key = Key::new(RETAINED, namespace, message.topic.as_bytes());
        let growth = match self.store.get(Table::Durable, &key).and_then(MessageNote::decode) {
            Some(old) => message.bytes().saturating_sub(old.message.bytes()),
            None => NOTE_BYTES + key.0.len() + message.bytes(),
        };
        (growth == 0 || self.store.retained_bytes() + growth <= self.retained_bytes_max).then_some(growth)
    }

    /// Replaces the retained message of a topic. An empty payload removes the retained message.
    pub(super) fn retain(&mut self, namespace: NamespaceId, message: &Message<'_>) {
        let note = MessageNote { due_ms: message.expires_ms().unwrap_or(NEVER), message: *message };
        let value = (!message.payload.is_empty()).then(|| note.encode());
        self.write(Table::Durable, Key::new(RETAINED, namespace, message.topic.as_bytes()), value);
    }
}
