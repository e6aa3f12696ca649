// SPDX-License-Identifier: Apache-2.0
//! Carries pushes to connections, and carries the clients' answers back to the operators who asked.
//!
//! A connection's open `Listen` takes one push. Further pushes wait here, so a slow client holds bounded memory.

use super::members::ClientKey;
use super::pairs::{Key, Volatile};
use super::{Caller, Registry, allowed, verbs};
use crate::clients::{Inquiry, Push};
use crate::copies;
use crate::errors::Error;
use crate::message::Message;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use kernel::api::live_state::Arrival;
use kernel::auth::Action;
use kernel::limits::capacity::Bound;
use model::{ConnectionId, RequestId};
use std::collections::{BTreeMap, VecDeque};

/// An inbox that has reached this size rejects further pushes.
const INBOX_BYTES_MAX: usize = 1024 * 1024;
/// The same bound for all inboxes together.
const ALL_BYTES_MAX: usize = 32 * 1024 * 1024;
const ENTRY_BYTES: usize = 128;
/// The time that a client has for its answer.
const CALL_MS: u64 = 10_000;

#[derive(Clone, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Inboxes {
    by_connection: BTreeMap<ConnectionId, Inbox>,
    waiting_bytes: usize,
    calls: BTreeMap<u64, Call>,
    last_call: u64,
    last_push: u64,
}

#[derive(Clone, Default, BorshSerialize, BorshDeserialize)]
struct Inbox {
    listener: Option<RequestId>,
    /// Each push has a number, under which its sender pays.
    waiting: VecDeque<(u64, Bytes)>,
    bytes: usize,
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub(super) struct Call {
    requester: (ConnectionId, RequestId),
    target: ConnectionId,
    pub due_us: u64,
}

impl Inboxes {
    /// Converts the times after a planned move.
    pub fn arrive(&mut self, arrival: Arrival) {
        self.calls.values_mut().for_each(|call| call.due_us = arrival.mono_us(call.due_us));
    }

    pub fn held_bytes(&self) -> usize {
        self.waiting_bytes + (self.by_connection.len() + self.calls.len()) * ENTRY_BYTES
    }

    pub fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }
}

impl Registry {
    pub(super) fn listen(&mut self, by: Caller<'_>) {
        let inbox = self.inboxes.by_connection.entry(by.ctx.connection).or_default();
        if let Some((number, push)) = inbox.waiting.pop_front() {
            self.out.volatile_bytes.insert(Key::volatile(Volatile::Push, number).into_bytes(), 0);
            inbox.bytes -= ENTRY_BYTES + push.len();
            self.inboxes.waiting_bytes -= ENTRY_BYTES + push.len();
            self.out.replies.push((by.ctx.connection, by.request_id, push));
        } else if let Some(replaced) = inbox.listener.replace(by.request_id) {
            self.out.replies.push((by.ctx.connection, replaced, verbs::refusal(Error::Busy)));
        }
    }

    /// Checks that the caller has room for a message that must wait in an inbox.
    pub(super) fn check_push(&self, (connection, _, id): &ClientKey, batch: &[u8]) -> Result<(), Error> {
        if self.inboxes.by_connection.get(connection).is_some_and(|inbox| inbox.listener.is_some()) {
            return Ok(());
        }
        let bytes_max = ALL_BYTES_MAX as u64;
        let used_bytes = self.inboxes.waiting_bytes as u64;
        let capacity =
            self.capacity.for_messages().within(Bound { setting: "memory of waiting replies", bytes_max, used_bytes });
        Ok(capacity.check(format_args!("client {id}"), (ENTRY_BYTES + batch.len()) as u64)?)
    }

    pub(super) fn push(&mut self, (connection, _, id): &ClientKey, push: &Push, batch: &[u8]) -> Result<(), Error> {
        let inbox = self.inboxes.by_connection.entry(*connection).or_default();
        let is_full = inbox.bytes >= INBOX_BYTES_MAX || self.inboxes.waiting_bytes >= ALL_BYTES_MAX;
        if is_full && inbox.listener.is_none() {
            return Err(Error::Busy);
        }
        let sealed = verbs::answer(&(id, push), batch);
        if let Some(request_id) = inbox.listener.take() {
            self.out.replies.push((*connection, request_id, sealed));
        } else if inbox.waiting.back().is_none_or(|(_, last)| *last != sealed) {
            inbox.bytes += ENTRY_BYTES + sealed.len();
            self.inboxes.waiting_bytes += ENTRY_BYTES + sealed.len();
            self.inboxes.last_push += 1;
            let key = Key::volatile(Volatile::Push, self.inboxes.last_push).into_bytes();
            self.out.volatile_bytes.insert(key, (ENTRY_BYTES + sealed.len()) as u64);
            inbox.waiting.push_back((self.inboxes.last_push, sealed));
        }
        Ok(())
    }

    pub(super) fn call(
        &mut self,
        by: Caller<'_>,
        group: String,
        client_id: String,
        inquiry: Inquiry,
        batch: &[u8],
    ) -> Result<(), Error> {
        // The answers show a consumer's settings and stacks, so describing the group is not enough.
        by.needs_group(&group, Action::Read)?;
        let offline = || Error::Offline(format!("The Consumer <{group}> <{client_id}>"));
        let to = self.members.consumer(by.ctx.namespace, &group, &client_id).ok_or_else(offline)?;
        if let Inquiry::Consume { topic, .. } = &inquiry {
            let message = Message::from_batch(batch).ok_or_else(Error::unexpected)?;
            allowed(self.recipient(&to).is_some_and(|ctx| copies::may_read(ctx, topic, &message.view(0))))?;
        }
        self.check_push(&to, batch)?;
        self.reserve(ENTRY_BYTES)?;
        self.inboxes.last_call += 1;
        let number = self.inboxes.last_call;
        self.push(&to, &Push::Call { number, group, inquiry }, batch)?;
        let call = Call {
            requester: (by.ctx.connection, by.request_id),
            target: to.0,
            due_us: by.now.mono_us_after_ms(CALL_MS),
        };
        self.inboxes.calls.insert(number, call);
        self.out.volatile_bytes.insert(Key::volatile(Volatile::Call, number).into_bytes(), ENTRY_BYTES as u64);
        Ok(())
    }

    pub(super) fn answer(&mut self, by: Caller<'_>, number: u64, answer: Result<Bytes, Error>) -> Result<(), Error> {
        let mut own = self.inboxes.calls.extract_if(number..=number, |_, call| call.target == by.ctx.connection);
        let (_, Call { requester: (connection, request_id), .. }) =
            own.next().ok_or(Error::Offline("The operator".to_owned()))?;
        self.out.volatile_bytes.insert(Key::volatile(Volatile::Call, number).into_bytes(), 0);
        let reply = answer.map_or_else(verbs::refusal, |body| verbs::answer(&(), &body));
        self.out.replies.push((connection, request_id, reply));
        Ok(())
    }

    pub(super) fn close_inbox(&mut self, connection: ConnectionId) {
        if let Some(inbox) = self.inboxes.by_connection.remove(&connection) {
            self.inboxes.waiting_bytes -= inbox.bytes;
            for (number, _) in inbox.waiting {
                self.out.volatile_bytes.insert(Key::volatile(Volatile::Push, number).into_bytes(), 0);
            }
            self.end_calls(|call| call.target == connection);
        }
    }

    pub(super) fn end_calls(&mut self, is_over: impl Fn(&Call) -> bool) {
        for (number, Call { requester: (connection, request_id), .. }) in
            self.inboxes.calls.extract_if(.., |_, call| is_over(call))
        {
            self.out.volatile_bytes.insert(Key::volatile(Volatile::Call, number).into_bytes(), 0);
            let error = Error::Failed("the consumer did not answer".to_owned());
            self.out.replies.push((connection, request_id, verbs::refusal(error)));
        }
    }
}
