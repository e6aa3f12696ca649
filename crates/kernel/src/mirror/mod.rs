// SPDX-License-Identifier: Apache-2.0
//! The requests of links between sites: [`crate::Command::Mirror`] and its reply.
//!
//! Owns: the envelope, and the errors that every request can meet. Must not know: the wire between sites.
//! Source: `docs/internals/mirrors.md`.

pub mod ancestry;
mod commands;
pub mod copies;
mod gap_list;
pub(crate) mod kept;
pub mod logs;
pub mod site_status;
pub mod state;
pub mod table;
mod table_storage;

pub use gap_list::GapList;
pub use site_status::{SiteId, SiteRole, SiteStatus};

use crate::api::error::Full;
use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;

/// The protocol name of a link's sessions. A change of the role closes all other connections of the namespace.
pub const PROTOCOL_NAME: &str = "links";

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    Copy(copies::Request),
    Logs(logs::Request),
    State(state::Request),
}

/// The variant matches the request's variant.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Answer {
    Copy(Result<copies::Answer, copies::Error>),
    Logs(Result<logs::Answer, logs::Error>),
    State(Result<state::Answer, state::Error>),
}

impl Answer {
    /// True for an answer that is no larger than its request, or that is a link's one open page. Such an answer
    /// needs no fetch memory.
    pub(crate) fn is_receipt(&self) -> bool {
        matches!(self, Answer::Logs(Ok(logs::Answer::Aligned(_) | logs::Answer::Appended(_))) | Answer::State(_))
    }
}

impl Request {
    /// False for a request that only the primary site serves, like a client's command.
    pub(crate) fn is_served_away(&self) -> bool {
        !matches!(self, Request::Copy(_))
    }

    /// The size of the records that the request stores. Such a request waits for log capacity like a publish.
    pub fn batch_bytes(&self) -> Option<usize> {
        match self {
            Request::Copy(request) => request.batch_bytes(),
            Request::Logs(request) => request.batch_bytes(),
            Request::State(request) => request.batch_bytes(),
        }
    }
}

/// The reason why a shard has not looked at a request. Only `LogFailed` can follow an effect.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum MirrorError {
    Denied,
    /// The stored format does not allow links yet.
    Format,
    Full(Full),
    Overloaded {
        retry_after_ms: u32,
    },
    StorageFull,
    LogFailed,
    /// The shard is not on this node, or is not the namespace's home shard.
    NotOwner,
}

impl fmt::Display for MirrorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MirrorError::Denied => f.write_str(
                "the link's user lacks a right; a mirror's user must configure, write and read everything in the vhost",
            ),
            MirrorError::Format => {
                f.write_str("links need format 4. Upgrade every node, and then run `polylog upgrade finalize`")
            }
            MirrorError::Full(full) => full.fmt(f),
            MirrorError::Overloaded { .. } => f.write_str("the shard is busy"),
            MirrorError::StorageFull => f.write_str("the disk is full; free some space"),
            MirrorError::LogFailed => f.write_str("the shard's log has failed, or the shard has moved"),
            MirrorError::NotOwner => f.write_str("the shard is moving to another node"),
        }
    }
}

impl std::error::Error for MirrorError {}
