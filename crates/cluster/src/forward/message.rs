// SPDX-License-Identifier: Apache-2.0
//! The messages between two routers, and their encoding.
//!
//! Owns: the link version. Must not know: framing, or when a message is sent.
//!
//! Borsh derives the layout from the order of fields and variants, here and in the kernel's commands and replies.
//! Decoding validates each batch again. Source: <https://borsh.io>.

use super::shared_reads::SharedRead;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use kernel::api::queue::{Delivery, Notice};
use kernel::auth::Caller;
use kernel::catalog::update::Update;
use kernel::shard::ShardMessage;
use kernel::{Command, Ctx, Reply};
use model::{ConnectionId, NamespaceId, RequestId, ShardEpoch, ShardId};
use std::io;
use std::sync::Arc;

/// Raise the version with every change of the encoding, and of the bytes that a head exchanges with its coordinator.
/// A version may only append variants, because nodes of the previous version link too ([`crate::Versions`]).
pub const VERSION: u32 = 10;

/// One message on a link. A message may hold credentials and records, so never log a message.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[expect(clippy::large_enum_variant, reason = "requests and answers are the large variants, and the frequent ones")]
pub enum Message {
    /// The sender takes commands for this shard.
    Serving(Ownership),
    /// The sender hands the shard over, and will never start a request with a number above `started`.
    Sealed {
        ownership: Ownership,
        started: u64,
    },
    /// The sender has closed the shard. No further answer follows.
    Closed(Ownership),
    Request(Request),
    /// The request id of a reply is the number of its request.
    Answer {
        ownership: Ownership,
        connection: ConnectionId,
        event: Event,
    },
    Shard {
        from: Ownership,
        to: Ownership,
        message: ShardMessage,
    },
    /// The next version of a home shard's catalog.
    Catalog {
        shard: ShardId,
        version: Version,
        update: Arc<Update>,
    },
    /// The sender's sessions see this version of the home shard's catalog.
    Applied {
        shard: ShardId,
        version: Version,
    },
    /// The sender has fetch memory again for this many bytes of the answers that it has received.
    Capacity {
        bytes: u64,
    },
    /// The sender keeps this many bytes of the batches that it reads from the receiver. Needs format 4.
    Keeping {
        bytes_max: u64,
    },
    /// Replaces the [`Message::Answer`] to a read, for a peer that keeps batches.
    SharedRead(SharedRead),
    /// A planned move begins. The receiver keeps its further requests, and answers with `Paused`.
    Moving(Ownership),
    /// The sender has sent its last request to this owner.
    Paused(Ownership),
    /// Like `Closed`, but the bucket holds the shard's live state, so the sessions may wait for the next owner.
    Moved(Ownership),
    /// Like `Serving`, with the live state of the previous epoch. The receiver answers with `Attach`.
    Resumed(Ownership),
    /// These connections of the sender have missed nothing, and go on. The sender's other connections are gone.
    Attach {
        ownership: Ownership,
        connections: Vec<ConnectionId>,
    },
}

/// One shard under one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Ownership {
    pub shard: ShardId,
    pub epoch: ShardEpoch,
}

/// Orders the catalogs of one home shard across its owners. The default precedes every catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Version {
    pub epoch: ShardEpoch,
    /// Counts the catalogs of the epoch, from 1.
    pub number: u64,
}

/// A session's command on its way to the owner.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Request {
    pub ownership: Ownership,
    /// Grows for the life of the sending process, whereas sessions reuse their request ids.
    pub number: u64,
    pub connection: ConnectionId,
    pub namespace: NamespaceId,
    pub caller: Caller,
    /// The owner's access tables must be at least this recent before the command runs.
    pub access: Version,
    pub command: Command,
    /// The session has ended. A session that sends `Gone` by itself still expects its replies.
    pub is_last: bool,
    /// The session's own context, if the shard is on the same node.
    #[borsh(skip)]
    pub(super) local_ctx: Option<Arc<Ctx>>,
}

/// Input to a session.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Event {
    Reply(RequestId, Reply),
    Wake(u64),
    Records(Vec<Delivery>),
    Notice(Notice),
    /// The shard has forgotten the session. The driver must call [`super::Router::take_loss`].
    Lost(ShardId),
}

impl Message {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(encoded_bytes(self));
        self.serialize(&mut out).expect("no list in a message has 2^32 items");
        out.into()
    }

    /// # Errors
    /// The bytes are not exactly one message of this [`VERSION`], or hold an invalid batch.
    pub fn decode(bytes: &[u8]) -> io::Result<Message> {
        borsh::from_slice(bytes)
    }
}

/// The memory of a command that waits.
pub(super) fn held_bytes(command: &Command) -> usize {
    size_of::<Request>() + encoded_bytes(command)
}

fn encoded_bytes(value: &impl BorshSerialize) -> usize {
    borsh::object_length(value).expect("no list in a message has 2^32 items")
}
