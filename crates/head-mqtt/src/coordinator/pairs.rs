// SPDX-License-Identifier: Apache-2.0
//! The layout of the coordinator's key-value pairs. The layout is a stored format.
//!
//! ```text
//! key: kind u8 | namespace u64 | name                  value
//! 1 session         queue string                       due ms u64 | expiry interval s u32 | [[254 u8] | user]
//!                                                      | [255 u8 | departed ms u64 | client id, if a digest hides it]
//! 2 will            queue string                       due ms u64 | [255 u8 | sender binary] | message (`message.rs`)
//! 3 subscription    queue string | filter              options u8 | id u32 | is replaying u8 | next retained topic
//! 4 received        queue string | packet id u16       empty
//! 5 retained        topic                              due ms u64 | message
//! 6 share           filter                             due ms u64
//! 7 purge           empty                              due ms u64
//! 8 presence        queue string                       due ms u64 | link | connected ms u64 | user binary | client id
//!
//! link: node id i32 | address as IPv6 u128 | listener's port u16 | protocol level u8 | keep alive s u16
//! ```
//! Keys sort by their bytes, so one range holds a session's subscriptions or a tree of retained topics.

use super::verb::Link;
use crate::message::Message;
use crate::subscription::Subscription;
use crate::topic;
use crate::wire::decode::Options;
use crate::wire::{Put, Reader};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{BufMut, Bytes};
use model::NamespaceId;
use std::sync::Arc;

pub const SESSION: u8 = 1;
pub const WILL: u8 = 2;
pub const SUBSCRIPTION: u8 = 3;
pub const RECEIVED: u8 = 4;
pub const RETAINED: u8 = 5;
pub const SHARE: u8 = 6;
pub const PURGE: u8 = 7;
pub const PRESENCE: u8 = 8;
/// These kinds name a namespace's timers for its sweeps, events, census and stats. No key-value pair has such a kind.
pub const SWEEP: u8 = 252;
pub const EVENTS: u8 = 253;
pub const CENSUS: u8 = 254;
pub const SYSTEM: u8 = 255;

/// The due time of a key-value pair that a connection keeps alive.
/// The coordinator checks such a pair at once after a restart.
pub const IN_USE: u64 = 0;
pub const NEVER: u64 = u64::MAX;

const NAME_AT: usize = 9;
/// Precedes the sender of a will. A message begins with its QoS, which never has this value.
const HAS_SENDER: u8 = 255;
/// Ends the user of a session. UTF-8 never has this byte.
const HAS_MORE: u8 = 255;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Key(pub Bytes);

impl Key {
    pub fn new(kind: u8, namespace: NamespaceId, name: &[u8]) -> Key {
        Key([&[kind][..], &namespace.0.to_be_bytes(), name].concat().into())
    }

    pub fn session(namespace: NamespaceId, queue: &str) -> Key {
        let mut name = Vec::new();
        name.put_binary(queue.as_bytes());
        Key::new(SESSION, namespace, &name)
    }

    /// Derives the key of another pair of the same session from the key of a session or a will.
    pub fn sibling(&self, kind: u8, suffix: &[u8]) -> Key {
        Key([&[kind], self.0.get(1..).unwrap_or_default(), suffix].concat().into())
    }

    pub fn kind(&self) -> u8 {
        self.0.first().copied().unwrap_or(0)
    }

    pub fn namespace(&self) -> NamespaceId {
        NamespaceId(Reader(self.0.get(1..).unwrap_or_default()).u64().unwrap_or(0))
    }

    pub fn name(&self) -> &[u8] {
        self.0.get(NAME_AT..).unwrap_or_default()
    }

    /// The queue of the session that the key-value pair belongs to.
    pub fn queue(&self) -> Arc<str> {
        Reader(self.name()).text().unwrap_or_default().into()
    }

    /// The filter or the packet id behind the queue.
    pub fn suffix(&self) -> &[u8] {
        let mut reader = Reader(self.name());
        reader.binary().map(|_| reader.rest()).unwrap_or_default()
    }

    /// The filter of a subscription or a share.
    pub fn filter(&self) -> &str {
        str::from_utf8(if self.kind() == SHARE { self.name() } else { self.suffix() }).unwrap_or_default()
    }

    /// The wall-clock time at which the coordinator must look at the key-value pair.
    pub fn due_ms(&self, value: &[u8]) -> Option<u64> {
        let is_timed = matches!(self.kind(), SESSION | WILL | RETAINED | SHARE | PURGE | PRESENCE);
        Reader(value).u64().ok().filter(|due_ms| is_timed && *due_ms != NEVER)
    }
}

#[derive(Clone, Debug)]
pub struct SessionValue {
    pub due_ms: u64,
    pub expiry_s: u32,
    /// Empty for an anonymous client, and in a key-value pair of the first release.
    pub user: Box<str>,
    /// The end of the last connection. 0 while the session is in use, and in a key-value pair of an earlier release.
    pub departed_ms: u64,
    /// Empty unless the queue's name is a digest of the client id.
    pub hidden_id: Box<str>,
    /// Only a certificate names the user, so a missing account does not free the session.
    pub needs_no_account: bool,
}

/// Precedes the name of a user without an account. UTF-8 never contains this byte.
const NO_ACCOUNT: &[u8] = &[0xfe];

impl SessionValue {
    pub fn encode(self) -> Vec<u8> {
        let mark = if self.needs_no_account { NO_ACCOUNT } else { &[] };
        let mut out =
            [&self.due_ms.to_be_bytes()[..], &self.expiry_s.to_be_bytes(), mark, self.user.as_bytes()].concat();
        if self.departed_ms != 0 || !self.hidden_id.is_empty() {
            out.put_u8(HAS_MORE);
            out.put_u64(self.departed_ms);
            out.put_slice(self.hidden_id.as_bytes());
        }
        out
    }

    pub fn decode(value: &[u8]) -> Option<SessionValue> {
        let mut reader = Reader(value);
        let due_ms = reader.u64().ok()?;
        let expiry_s = reader.u32().ok()?;
        let rest = reader.rest();
        let needs_no_account = rest.starts_with(NO_ACCOUNT);
        let mut parts = rest.strip_prefix(NO_ACCOUNT).unwrap_or(rest).splitn(2, |byte| *byte == HAS_MORE);
        let user = str::from_utf8(parts.next()?).ok()?.into();
        let mut more = Reader(parts.next().unwrap_or_default());
        let departed_ms = more.u64().unwrap_or(0);
        let hidden_id = str::from_utf8(more.rest()).ok()?.into();
        Some(SessionValue { due_ms, expiry_s, user, departed_ms, hidden_id, needs_no_account })
    }

    /// The queue's name stands in for a long id that an earlier release has not stored.
    pub fn client_id(&self, session: &Key) -> Box<str> {
        let queue = session.queue();
        if self.hidden_id.is_empty() {
            topic::client_of(&queue).unwrap_or(&queue).into()
        } else {
            self.hidden_id.clone()
        }
    }
}

/// A connection as its events describe it. The key-value pair exists while the client's last stored
/// event is `connected`.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct PresenceValue {
    pub link: Link,
    pub connected_ms: u64,
    /// Empty for an anonymous client.
    pub user: Box<str>,
    pub client_id: Box<str>,
}

impl PresenceValue {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = IN_USE.to_be_bytes().to_vec();
        self.link.put(&mut out);
        out.put_u64(self.connected_ms);
        out.put_binary(self.user.as_bytes());
        out.put_slice(self.client_id.as_bytes());
        out
    }

    pub fn decode(value: &[u8]) -> Option<PresenceValue> {
        let reader = &mut Reader(value.get(size_of::<u64>()..)?);
        Some(PresenceValue {
            link: Link::read(reader).ok()?,
            connected_ms: reader.u64().ok()?,
            user: str::from_utf8(reader.binary().ok()?).ok()?.into(),
            client_id: str::from_utf8(reader.rest()).ok()?.into(),
        })
    }
}

/// A will or a retained message.
#[derive(Clone, Copy, Debug)]
pub struct MessageValue<'a> {
    pub due_ms: u64,
    /// The encoded [`kernel::auth::Sender`] of a will, or empty.
    pub sender: &'a [u8],
    pub message: Message<'a>,
}

impl MessageValue<'_> {
    pub fn encode(self) -> Vec<u8> {
        let mut out = self.due_ms.to_be_bytes().to_vec();
        if !self.sender.is_empty() {
            out.put_u8(HAS_SENDER);
            out.put_binary(self.sender);
        }
        self.message.put(&mut out);
        out
    }

    pub fn decode(value: &[u8]) -> Option<MessageValue<'_>> {
        let mut reader = Reader(value);
        let due_ms = reader.u64().ok()?;
        let mut sender = &[][..];
        if let Some(rest) = reader.0.strip_prefix(&[HAS_SENDER]) {
            reader = Reader(rest);
            sender = reader.binary().ok()?;
        }
        Some(MessageValue { due_ms, sender, message: Message::read(&mut reader).ok()? })
    }
}

/// `next` is the topic at which the replay of retained messages continues.
pub fn encode_subscription(subscription: &Subscription, next: Option<&[u8]>) -> Vec<u8> {
    let mut out = vec![subscription.options.0];
    out.put_u32(subscription.id);
    out.put_u8(next.is_some().into());
    out.put_slice(next.unwrap_or_default());
    out
}

pub fn decode_subscription<'a>(key: &Key, value: &'a [u8]) -> Option<(Subscription, &'a [u8])> {
    let mut reader = Reader(value);
    let subscription = Subscription::new(key.filter(), Options(reader.u8().ok()?), reader.u32().ok()?);
    Some((Subscription { is_replaying: reader.flag().ok()?, ..subscription }, reader.rest()))
}
