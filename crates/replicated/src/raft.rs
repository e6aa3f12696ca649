// SPDX-License-Identifier: Apache-2.0
//! The types that this crate gives `openraft`, and their bytes on disks and connections.
//!
//! Invariant: the bytes are ours. A new version of the library may rearrange its types without changing a stored file.

use crate::disk::machine::Machine;
use crate::state::{Applied, Command, State};
use borsh::{BorshDeserialize, BorshSerialize};
use openraft::EntryPayload;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::sync::Arc;

openraft::declare_raft_types!(pub Types: D = Command, R = Applied, NodeId = MemberId, Node = Address);

/// A random number for one life of one Raft log. A disk that has lost data never uses its former id again.
pub type MemberId = u64;
/// `host:port` of a node's cluster port.
pub type Address = String;
pub type Raft = openraft::Raft<Types, Machine>;
pub type Vote = openraft::Vote<LeaderId<u64, MemberId>>;
pub type LogId = openraft::LogId<LeaderId<u64, MemberId>>;
pub type Membership = openraft::Membership<MemberId, Address>;
pub type StoredMembership = openraft::StoredMembership<LeaderId<u64, MemberId>, Membership>;
pub type Entry = openraft::Entry<LeaderId<u64, MemberId>, EntryPayload<Command, Membership>>;
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId<u64, MemberId>, Membership>;
pub type Snapshot = openraft::Snapshot<LeaderId<u64, MemberId>, Membership, Arc<State>>;

/// True if `is_counted` holds for a majority of the voters. During a change, both the old and the new voters count.
pub fn has_majority(membership: &Membership, is_counted: impl Fn(MemberId) -> bool) -> bool {
    let configs = membership.get_joint_config();
    !configs.is_empty() && configs.iter().all(|ids| ids.iter().filter(|id| is_counted(**id)).count() > ids.len() / 2)
}

/// Gives a type of `openraft` the Borsh encoding of its [`Codec::Fields`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Coded<T>(pub T);

pub trait Codec: Sized {
    type Fields: BorshSerialize + BorshDeserialize;
    fn fields(&self) -> Self::Fields;
    fn from_fields(fields: Self::Fields) -> io::Result<Self>;
}

impl<T: Codec> BorshSerialize for Coded<T> {
    fn serialize<W: Write>(&self, writer: &mut W) -> io::Result<()> {
        self.0.fields().serialize(writer)
    }
}

impl<T: Codec> BorshDeserialize for Coded<T> {
    fn deserialize_reader<R: Read>(reader: &mut R) -> io::Result<Self> {
        T::from_fields(T::Fields::deserialize_reader(reader)?).map(Coded)
    }
}

impl<T: Codec> Codec for Option<T> {
    type Fields = Option<T::Fields>;

    fn fields(&self) -> Self::Fields {
        self.as_ref().map(T::fields)
    }

    fn from_fields(fields: Self::Fields) -> io::Result<Self> {
        fields.map(T::from_fields).transpose()
    }
}

impl Codec for Vote {
    type Fields = (u64, MemberId, bool);

    fn fields(&self) -> Self::Fields {
        (self.leader_id.term, self.leader_id.node_id, self.committed)
    }

    fn from_fields((term, node_id, committed): Self::Fields) -> io::Result<Self> {
        Ok(Vote { leader_id: LeaderId { term, node_id }, committed })
    }
}

impl Codec for LogId {
    type Fields = (u64, MemberId, u64);

    fn fields(&self) -> Self::Fields {
        (self.leader_id.term, self.leader_id.node_id, self.index)
    }

    fn from_fields((term, node_id, index): Self::Fields) -> io::Result<Self> {
        Ok(LogId::new(LeaderId { term, node_id }, index))
    }
}

impl Codec for Membership {
    type Fields = (Vec<BTreeSet<MemberId>>, BTreeMap<MemberId, Address>);

    fn fields(&self) -> Self::Fields {
        (self.get_joint_config().clone(), self.nodes().map(|(id, address)| (*id, address.clone())).collect())
    }

    fn from_fields((voters, members): Self::Fields) -> io::Result<Self> {
        Membership::new(voters, members).map_err(io::Error::other)
    }
}

impl Codec for StoredMembership {
    type Fields = (Coded<Option<LogId>>, Coded<Membership>);

    fn fields(&self) -> Self::Fields {
        (Coded(*self.log_id()), Coded(self.membership().clone()))
    }

    fn from_fields((log_id, membership): Self::Fields) -> io::Result<Self> {
        Ok(StoredMembership::new(log_id.0, membership.0))
    }
}

#[derive(BorshSerialize, BorshDeserialize)]
pub enum Payload {
    Blank,
    Command(Command),
    Membership(Coded<Membership>),
}

impl Codec for Entry {
    type Fields = (Coded<LogId>, Payload);

    fn fields(&self) -> Self::Fields {
        let payload = match self.payload.clone() {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(command) => Payload::Command(command),
            EntryPayload::Membership(membership) => Payload::Membership(Coded(membership)),
        };
        (Coded(self.log_id), payload)
    }

    fn from_fields((log_id, payload): Self::Fields) -> io::Result<Self> {
        let payload = match payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Command(command) => EntryPayload::Normal(command),
            Payload::Membership(membership) => EntryPayload::Membership(membership.0),
        };
        Ok(Entry { log_id: log_id.0, payload })
    }
}

impl Codec for AppendEntriesRequest<Types> {
    type Fields = (Coded<Vote>, Coded<Option<LogId>>, Coded<Option<LogId>>, Vec<Coded<Entry>>);

    fn fields(&self) -> Self::Fields {
        let entries = self.entries.iter().cloned().map(Coded).collect();
        (Coded(self.vote), Coded(self.prev_log_id), Coded(self.leader_commit), entries)
    }

    fn from_fields((vote, previous, commit, entries): Self::Fields) -> io::Result<Self> {
        let entries = entries.into_iter().map(|entry| entry.0).collect();
        Ok(AppendEntriesRequest { vote: vote.0, prev_log_id: previous.0, leader_commit: commit.0, entries })
    }
}

impl Codec for VoteRequest<Types> {
    type Fields = (Coded<Vote>, Coded<Option<LogId>>, Coded<Option<Vote>>);

    fn fields(&self) -> Self::Fields {
        (Coded(self.vote), Coded(self.last_log_id), Coded(self.leadership_transfer_from))
    }

    fn from_fields((vote, last, from): Self::Fields) -> io::Result<Self> {
        Ok(VoteRequest { vote: vote.0, last_log_id: last.0, leadership_transfer_from: from.0 })
    }
}

impl Codec for VoteResponse<Types> {
    type Fields = (Coded<Vote>, Coded<Option<LogId>>, bool);

    fn fields(&self) -> Self::Fields {
        (Coded(self.vote), Coded(self.last_log_id), self.vote_granted)
    }

    fn from_fields((vote, last, is_granted): Self::Fields) -> io::Result<Self> {
        Ok(VoteResponse::new(vote.0, last.0, is_granted))
    }
}

impl Codec for TransferLeaderRequest<Types> {
    type Fields = (Coded<Vote>, MemberId, Coded<Option<LogId>>);

    fn fields(&self) -> Self::Fields {
        (Coded(*self.from_leader()), *self.to_node_id(), Coded(self.last_log_id().copied()))
    }

    fn from_fields((from, to, last): Self::Fields) -> io::Result<Self> {
        Ok(TransferLeaderRequest::new(from.0, to, last.0))
    }
}
