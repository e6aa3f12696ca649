// SPDX-License-Identifier: Apache-2.0
//! Puts the requests of links into commands, and their answers into replies.
//!
//! [`Command`] and [`Reply`] contain those types, so the types' own files must not know either.

use crate::api::command::{Command, Publish};
use crate::api::coordinator::KvPair;
use crate::api::origin::Origin;
use crate::api::reply::Reply;
use crate::format::v1::change::{Change, FORK_KIND, HAS_HOLES_KIND, HAS_USER_KIND, PAIR_KIND, UNSEEN_DEFINITION_KIND};
use crate::mirror::{Answer, MirrorError, Request, copies, logs, state};

impl copies::Request {
    /// Wraps the request for a shard.
    pub fn command(self) -> Command {
        Command::Mirror(Box::new(Request::Copy(self)))
    }
}

impl logs::Request {
    /// Wraps the request for a shard.
    pub fn command(self) -> Command {
        Command::Mirror(Box::new(Request::Logs(self)))
    }
}

impl state::Request {
    /// Wraps the request for a shard.
    pub fn command(self) -> Command {
        Command::Mirror(Box::new(Request::State(self)))
    }
}

impl copies::Append {
    /// The batch as the shard checks and stores it.
    pub(crate) fn publish(&self) -> Option<Publish> {
        let partition = self.partition;
        let batch = self.batch.clone()?;
        let origin = Origin::of_stored(batch.header());
        Some(Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: true,
            origin,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        })
    }
}

impl copies::Answer {
    /// Reads the reply to [`copies::Request::command`].
    ///
    /// # Errors
    /// The request has failed.
    pub fn of(reply: Reply) -> Result<copies::Answer, copies::Error> {
        match reply {
            Reply::Mirror(Err(error)) => Err(copies::Error::Shard(error)),
            Reply::Mirror(Ok(answer)) => match *answer {
                Answer::Copy(answer) => answer,
                _ => Err(copies::Error::Shard(MirrorError::LogFailed)),
            },
            _ => Err(copies::Error::Shard(MirrorError::LogFailed)),
        }
    }
}

impl logs::Answer {
    pub(crate) fn reply(self) -> Reply {
        Reply::Mirror(Ok(Box::new(Answer::Logs(Ok(self)))))
    }
}

impl state::ChangeChunk {
    /// True for a chunk that a site before format 5 cannot store, and does not need. The pairs of `stores` have been
    /// mirrored only since that format.
    pub fn needs_format_5(&self, stores: &[u8]) -> bool {
        match self.bytes[..] {
            [HAS_USER_KIND | HAS_HOLES_KIND, ..] => true,
            [PAIR_KIND, which, ..] => stores.contains(&which),
            _ => false,
        }
    }

    /// The [`state::ObjectDigest::id`] of each object that the chunk changes. A queue's state follows its records.
    pub fn object_ids(&self) -> Vec<u64> {
        if state::has_records(&self.bytes) {
            return Vec::new();
        }
        let Ok(change) = Change::decode(&self.bytes) else { return Vec::new() };
        // The digest of a hash exchange covers its bindings.
        let exchange = match &change {
            Change::Bound(named) | Change::Unbound(named) => Some(Change::RoutedGone(named.source.clone())),
            _ => None,
        };
        exchange.into_iter().chain([change]).filter_map(Change::object_id).collect()
    }

    /// False for the chunks that a comparison sends even if the mirror lacks nothing.
    pub fn changes_objects(&self) -> bool {
        !matches!(self.bytes[..], [FORK_KIND | UNSEEN_DEFINITION_KIND, ..])
    }
}

impl state::OrphanDefinition {
    /// The definition's pair, if it belongs to `store`.
    pub fn pair_of(&self, store: u8) -> Option<KvPair> {
        match Change::decode(&self.chunk).ok()?.unwrapped()? {
            Change::KvPair { which, pair, .. } if which == store => Some(pair),
            _ => None,
        }
    }
}
