// SPDX-License-Identifier: Apache-2.0
//! The kinds of groups, which share one space of ids.
//!
//! Owns: which kind a group has, and when a group may change its kind.
//! Must not know: the members of any kind.
//!
//! A group without a kind pair is classic. The key-value pair of another kind replaces the classic group's pair.

use super::pairs::{self, GroupName, Key, KindValue};
use crate::wire::Malformed;
use bytes::Bytes;
use kernel::api::coordinator::KvPair;

/// The protocol of a group. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// JoinGroup and SyncGroup: a member computes the assignment.
    Classic = 0,
    /// KIP-848: the coordinator computes the assignment.
    Consumer = 1,
    /// KIP-932: members lease records.
    Share = 2,
}

impl Kind {
    /// The group type in ListGroups.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Classic => "classic",
            Kind::Consumer => "consumer",
            Kind::Share => "share",
        }
    }

    /// True if a group of this kind serves requests of the `other` kind. Classic and consumer groups share their
    /// offsets and convert into each other. A share group has ledgers instead, and never converts.
    pub fn admits(self, other: Kind) -> bool {
        (self == Kind::Share) == (other == Kind::Share)
    }
}

/// The durable head of a group that is not classic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub kind: Kind,
    /// The group epoch.
    pub epoch: i32,
    /// The wall-clock time of the key-value pair. An empty group has been empty since then.
    pub since_ms: u64,
}

impl Head {
    /// # Errors
    /// The value is malformed, or names an unknown kind.
    pub fn read(value: &Bytes) -> Result<Head, Malformed> {
        let stored: KindValue = pairs::decode(value.clone())?;
        let kind = [Kind::Consumer, Kind::Share].into_iter().find(|kind| *kind as i8 == stored.kind);
        let since_ms = u64::try_from(stored.since_ms).map_err(|_| Malformed::Length)?;
        Ok(Head { kind: kind.ok_or(Malformed::Length)?, epoch: stored.epoch, since_ms })
    }

    pub fn pair(&self, name: &GroupName) -> KvPair {
        let since_ms = i64::try_from(self.since_ms).unwrap_or(i64::MAX);
        let value = pairs::encode(&KindValue { kind: self.kind as i8, epoch: self.epoch, since_ms });
        KvPair { key: Key::Kind(name.clone()).encode(), value: Some(value) }
    }
}
