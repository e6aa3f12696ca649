// SPDX-License-Identifier: Apache-2.0
//! The replicated state: an index of all objects, and the commands that change the index. No I/O.
//!
//! A small object lies in the index itself. A large object is a *file*, whose chunks travel beside Raft.
//!
//! Invariants:
//! - A chunk belongs to an upload, whose id is the log index of its `Begin`. Only an open upload can become a file, and
//!   a closed upload never opens again. A member can therefore tell garbage without a clock ([`Files::is_garbage`]).
//! - A change of voters closes all uploads, because their chunks may lie only on a majority of the former voters.

use crate::raft::{Address, Coded, Entry, LogId, Membership, StoredMembership};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::{ShardEpoch, ShardId};
use openraft::EntryPayload;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;
use storage::bucket::names;

/// A further upload closes the oldest one, whose writer starts again.
const UPLOADS_MAX: usize = 4_096;

/// The store's own object, which no listing shows: the last known broker id of each member, in Borsh.
pub const NODE_IDS_KEY: &str = "node-ids";

pub type UploadId = u64;
/// Names a Raft group: the member id of its founder. 0 means that a node knows no group yet.
pub type GroupId = u64;

#[derive(Clone, Default, BorshSerialize, BorshDeserialize)]
pub struct State {
    pub applied: Coded<Option<LogId>>,
    pub membership: Coded<StoredMembership>,
    /// The addresses that shall vote. The leader changes the membership until it matches.
    pub peers: BTreeSet<Address>,
    /// The URL of the bucket that holds the offloaded files, or empty before the first such file.
    pub bucket: String,
    pub objects: BTreeMap<String, Object>,
    pub uploads: BTreeSet<UploadId>,
    /// The index of the last entry that may have changed [`State::files`].
    pub files_changed_at: u64,
    /// The owners that write the uploads. A snapshot leaves them out, so no command's result may depend on them.
    #[borsh(skip)]
    pub writers: BTreeMap<UploadId, (ShardId, ShardEpoch)>,
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub enum Object {
    /// `index` names the entry that holds the same bytes, until the log is purged.
    Inline {
        index: u64,
        bytes: Bytes,
    },
    File(File),
}

#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub struct File {
    pub upload: UploadId,
    /// The length of each part. A part is cut into chunks of equal size.
    pub parts: Arc<[u64]>,
    /// The group whose folder in the bucket holds the chunks. `None` while the members' disks hold them.
    pub offloaded_by: Option<GroupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum PutMode {
    IfAbsent,
    Overwrite,
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub enum Command {
    Put {
        key: String,
        mode: PutMode,
        bytes: Bytes,
    },
    Delete {
        keys: Vec<String>,
    },
    Begin,
    /// A majority of the voters has synced each chunk.
    Finish {
        key: String,
        mode: PutMode,
        upload: UploadId,
        parts: Arc<[u64]>,
    },
    Abort {
        upload: UploadId,
    },
    /// The bucket holds each chunk of this file, so the members may delete theirs.
    Offload {
        key: String,
        upload: UploadId,
        bucket: String,
        group: GroupId,
    },
    SetPeers {
        from: BTreeSet<Address>,
        to: BTreeSet<Address>,
    },
    /// Like `Begin`, for an object that a shard's owner writes.
    BeginByOwner {
        shard: u32,
        epoch: u32,
    },
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum Applied {
    Done,
    Taken,
    Begun(UploadId),
    /// The upload is closed, or the file or the peers have changed meanwhile. The command had no effect.
    Outdated,
}

#[derive(Clone, BorshSerialize, BorshDeserialize)]
pub enum Query {
    Object { key: String },
    List { prefix: String, after: Option<String> },
    Upload(UploadId),
    Peers,
}

/// The result of a query.
#[derive(PartialEq, BorshSerialize, BorshDeserialize)]
pub enum Found {
    Nothing,
    Inline(Bytes),
    /// A file, with the places that may hold its chunks.
    File {
        file: File,
        members: Coded<Membership>,
        bucket: String,
    },
    Listed(Vec<(String, u64)>),
    /// The upload is open, and these members take its chunks.
    Upload(Coded<Membership>),
    Peers(BTreeSet<Address>),
}

/// The files and open uploads after the entry `applied`.
pub struct Files {
    pub applied: u64,
    pub named: BTreeMap<UploadId, File>,
    open: BTreeSet<UploadId>,
}

impl State {
    pub fn applied_index(&self) -> u64 {
        self.applied.0.map_or(0, |log_id| log_id.index)
    }

    pub fn apply(&mut self, entry: Entry) -> Applied {
        self.applied = Coded(Some(entry.log_id));
        match entry.payload {
            EntryPayload::Blank => Applied::Done,
            EntryPayload::Normal(command) => self.execute(entry.log_id.index, command),
            EntryPayload::Membership(membership) => {
                if membership.get_joint_config() != self.membership.0.get_joint_config() {
                    self.uploads.clear();
                }
                self.files_changed_at = entry.log_id.index;
                self.membership = Coded(StoredMembership::new(Some(entry.log_id), membership));
                Applied::Done
            }
        }
    }

    fn execute(&mut self, index: u64, command: Command) -> Applied {
        if !matches!(&command, Command::Put { key, .. } if !matches!(self.objects.get(key), Some(Object::File(_)))) {
            self.files_changed_at = index;
        }
        match command {
            Command::Put { key, mode, bytes } => return self.put(key, mode, Object::Inline { index, bytes }),
            Command::Delete { keys } => keys.iter().for_each(|key| drop(self.objects.remove(key))),
            Command::Begin => return self.begin(index, None),
            Command::BeginByOwner { shard, epoch } => {
                return self.begin(index, Some((ShardId(shard), ShardEpoch(epoch))));
            }
            Command::Finish { key, mode, upload, parts } => {
                if !self.uploads.remove(&upload) {
                    return Applied::Outdated;
                }
                return self.put(key, mode, Object::File(File { upload, parts, offloaded_by: None }));
            }
            Command::Abort { upload } => _ = self.uploads.remove(&upload),
            Command::Offload { key, upload, bucket, group } => {
                let Some(Object::File(file)) = self.objects.get_mut(&key) else { return Applied::Outdated };
                if file.upload != upload || !(self.bucket.is_empty() || self.bucket == bucket) {
                    return Applied::Outdated;
                }
                file.offloaded_by = Some(group);
                self.bucket = bucket;
            }
            Command::SetPeers { from, .. } if from != self.peers => return Applied::Outdated,
            Command::SetPeers { to, .. } => self.peers = to,
        }
        Applied::Done
    }

    fn begin(&mut self, upload: UploadId, writer: Option<(ShardId, ShardEpoch)>) -> Applied {
        if self.uploads.len() == UPLOADS_MAX {
            self.uploads.pop_first();
        }
        self.uploads.insert(upload);
        self.writers.retain(|upload, _| self.uploads.contains(upload));
        self.writers.extend(writer.map(|writer| (upload, writer)));
        Applied::Begun(upload)
    }

    /// True if a later epoch of the writer's shard is known to have been claimed since the upload began. An earlier
    /// claim proves nothing, because a repair may write an object of a past epoch again.
    pub fn is_writer_fenced(&self, upload: UploadId) -> bool {
        let Some(&(shard, epoch)) = self.writers.get(&upload) else { return false };
        let later = (Excluded(names::claim(shard, epoch)), Included(names::claim(shard, ShardEpoch(u32::MAX))));
        self.objects.range(later).any(|(_, claim)| matches!(claim, Object::Inline { index, .. } if *index > upload))
    }

    fn put(&mut self, key: String, mode: PutMode, object: Object) -> Applied {
        if mode == PutMode::IfAbsent && self.objects.contains_key(&key) {
            return Applied::Taken;
        }
        self.objects.insert(key, object);
        Applied::Done
    }

    pub fn query(&self, query: &Query) -> Found {
        let members = || Coded(self.membership.0.membership().clone());
        match query {
            Query::Object { key } => match self.objects.get(key).cloned() {
                None => Found::Nothing,
                Some(Object::Inline { bytes, .. }) => Found::Inline(bytes),
                Some(Object::File(file)) => Found::File { file, members: members(), bucket: self.bucket.clone() },
            },
            Query::List { prefix, after } => {
                let below = self.objects.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(prefix));
                let wanted = below.filter(|(key, _)| Some(*key) > after.as_ref() && *key != NODE_IDS_KEY);
                Found::Listed(wanted.map(|(key, object)| (key.clone(), object.len())).collect())
            }
            Query::Upload(upload) if self.uploads.contains(upload) => Found::Upload(members()),
            Query::Upload(_) => Found::Nothing,
            Query::Peers => Found::Peers(self.peers.clone()),
        }
    }

    pub fn files(&self) -> Files {
        let named = self.objects.values().filter_map(|object| match object {
            Object::File(file) => Some((file.upload, file.clone())),
            Object::Inline { .. } => None,
        });
        Files { applied: self.applied_index(), named: named.collect(), open: self.uploads.clone() }
    }
}

impl Object {
    fn len(&self) -> u64 {
        match self {
            Object::Inline { bytes, .. } => bytes.len() as u64,
            Object::File(file) => file.len(),
        }
    }
}

impl File {
    pub fn len(&self) -> u64 {
        self.parts.iter().sum()
    }
}

impl Files {
    /// True if no present or future file has the chunks of this upload. A lagging member knows less garbage.
    pub fn is_garbage(&self, upload: UploadId) -> bool {
        upload <= self.applied && !self.open.contains(&upload) && !self.named.contains_key(&upload)
    }
}

/// The library logs commands, and an object may hold the master key. The text therefore shows no contents.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Put { key, .. } | Command::Finish { key, .. } => write!(f, "put {key}"),
            Command::Delete { keys } => write!(f, "delete {} keys", keys.len()),
            Command::Begin | Command::BeginByOwner { .. } => f.write_str("begin an upload"),
            Command::Abort { upload } => write!(f, "abort the upload {upload}"),
            Command::Offload { key, .. } => write!(f, "offload {key}"),
            Command::SetPeers { to, .. } => write!(f, "set the peers to {to:?}"),
        }
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
