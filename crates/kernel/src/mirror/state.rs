// SPDX-License-Identifier: Apache-2.0
//! The requests that mirror everything of a namespace but its topics' records.
//!
//! Owns: the requests, their answers, and the order in which a link sends them. Must not know: the wire between sites.
//!
//! Topics, routes, durable queues with their records, group ledgers and key-value pairs travel as [`ChangeChunk`]s. A
//! link reads only a chunk's [`TargetShard`], and gives the chunk to that shard at the other site. "Each shard" below
//! means the namespace's home shard and each shard with a partition of the namespace. One connection sends all requests
//! of one end.
//!
//! A connection begins with a comparison, so that the primary sends nothing that the mirror has:
//! ```text
//! primary    each shard: Begin
//! mirror     each shard: Inventory, until `is_last`   -- chunks -->   primary: Compare, in order for each shard
//! ```
//! The primary drops a chunk whose partition it lacks. A shard that gets its first partition later needs only `Begin`.
//!
//! Rounds follow, one at a time. An idle round costs each shard one cheap command, and writes nothing.
//! ```text
//! 1 primary    each shard, the home shard last: Follow, until a page has an `end`
//! 2 mirror     Apply each page's `chunks` at once, in order
//! 3 primary    after the last page: note the end of every partition of the namespace
//! 4 mirror     append the topics' records up to those ends
//! 5 mirror     Apply the `closing` chunks of every `end`, in order, the home shard first
//! ```
//! The primary may begin the next round at once, but the mirror finishes step 5 before the next step 2. The closing
//! chunks hold every settlement, position and deletion. **Removals therefore follow records.** A mirror that has
//! finished step 5 of a complete round holds all that the primary held at the start of that round.
//!
//! A primary that has stopped is drained after two complete rounds in a row. The first round empties the outboxes.
//!
//! After [`Error::Busy`] a link repeats the request. After any other error, both ends begin again with a comparison.

use crate::api::error::Full;
use crate::api::queue::Route;
use crate::mirror::SiteId;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::{PartitionId, TopicId};
use std::fmt;
use std::sync::Arc;

/// A list of chunks ends once it has this size. One `Apply` or `Compare` should take one such list.
pub const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// The largest chunk: one record, one key-value pair or one ledger. A page can exceed [`PAGE_BYTES`] by one chunk.
pub const CHUNK_BYTES_MAX: usize = model::limits::BATCH_BYTES_MAX + 256 * 1024;
/// The orphaned definitions on which records depend, such as schemas, have this number and higher ones.
pub const RECORD_DEFINITIONS_FROM: u64 = 1 << 63;
/// The first byte of a chunk that holds records.
pub(crate) const RECORDS_KIND: u8 = 9;

pub(crate) fn has_records(chunk: &[u8]) -> bool {
    chunk.first() == Some(&RECORDS_KIND)
}

/// A request about the caller's namespace. The caller must configure, write and read the whole namespace.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    /// At the primary: the shard tracks changes for this connection, until the connection is gone.
    /// Answered with `Done`.
    Begin,
    /// At the mirror: lists what the shard has. The first request also fences every other connection's `Apply`.
    Inventory { is_first: bool },
    /// At the primary: takes chunks of the mirror's inventory, before the first `Follow`. Answered with `Done`.
    Compare(Vec<Bytes>),
    /// At the primary: asks for the next page. One request at a time. The page holds only durable changes.
    Follow,
    /// At the mirror: stores chunks. One request at a time. `Done` follows once the chunks are durable, and the
    /// catalog shows their topics.
    Apply(Vec<Bytes>),
    /// In the home shard: lists the queues' orphans, from this id on.
    ListOrphans { from: PartitionId },
    /// In the home shard: reads about a page of one queue's orphans, from this offset on.
    ReadOrphans { id: PartitionId, from: u64 },
    /// In the home shard: deletes one queue's orphans below this offset, such as after their republishing. Answered
    /// with `Done`. `u64::MAX` deletes all.
    DropOrphans { id: PartitionId, before: u64 },
    /// In the home shard, from format 5 on: reads a page of the orphaned definitions, from this number on.
    OrphanDefinitions { from: u64 },
    /// In a primary's home shard, from format 5 on: creates the object of [`OrphanDefinition::chunk`]. The chunk names
    /// an owner, so only an administrator may send it. Answered with `Done`.
    RestoreDefinition {
        chunk: Bytes,
        /// A message may replace one that has not changed here since the promotion. Nothing else is ever replaced.
        applies_changes: bool,
    },
    /// In the home shard, from format 5 on: deletes all orphaned definitions. Answered with `Done`.
    DropDefinitions,
    /// In a primary's home shard, from format 5 on, between the last `Compare` and the first `Follow`: a `Page` that
    /// tells the mirror which definitions and users to keep as orphans. An empty page is the end.
    UnseenDefinitions { mirror: SiteId },
    /// In a primary's home shard, from format 5 on: prepares the site to stay primary after a split, so that the other
    /// site keeps its differences as orphans. A repeat does no harm. Answered with `Done`.
    ResolveSplit,
    /// On each shard in any role, from format 5 on: lists the next objects for a verification, and changes nothing.
    /// Both sites may verify at once, so a connection has one walk for each.
    Digests { is_first: bool, is_for_other_site: bool },
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Answer {
    Done,
    Inventory {
        chunks: Vec<ChangeChunk>,
        is_last: bool,
    },
    Page(Page),
    /// At most 1,000 rows, by id. An empty list is the end.
    OrphanQueues(Vec<OrphanQueue>),
    /// An empty list is the end.
    Orphans(Vec<Orphan>),
    /// An empty page is the end. `count` covers all pages.
    OrphanDefinitions {
        page: Vec<OrphanDefinition>,
        count: u64,
    },
    Digests {
        objects: Vec<ObjectDigest>,
        is_last: bool,
    },
}

/// A mirrored object, in a form that is equal at two sites that hold the same object.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ObjectDigest {
    /// A hash of the object's kind and name. [`ChangeChunk::object_ids`] gives the same numbers.
    pub id: u64,
    pub digest: u64,
    /// The kind and the name, for people. `None` for internal state, such as a producer's epoch.
    pub name: Option<String>,
    /// The unsettled records of a queue.
    pub count: Option<u64>,
    /// The position of a group.
    pub offset: Option<u64>,
}

/// An object that a former primary has created, and that the new primary has never had.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OrphanDefinition {
    /// Ascends in the order in which the objects can be created.
    pub number: u64,
    /// The kind and the name, for people.
    pub name: String,
    pub chunk: Bytes,
}

/// The shard that takes a chunk at the other site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum TargetShard {
    HomeShard,
    /// The shard of the topic's partition with this index.
    Partition(TopicId, u32),
}

/// One opaque change. The bytes carry their own version (`format/v1/change.rs`), and depend on no site's ids.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChangeChunk {
    pub place: TargetShard,
    pub bytes: Bytes,
}

/// A part of one shard's round. A page can be empty before the round's end.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Page {
    /// Definitions and the records of queues. All of them go to [`TargetShard::HomeShard`].
    pub chunks: Vec<ChangeChunk>,
    /// The number of queue records in `chunks`.
    pub record_count: u64,
    pub end: Option<RoundEnd>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RoundEnd {
    /// The chunks for step 5.
    pub closing: Vec<ChangeChunk>,
    /// The round has left nothing out. Otherwise the next round should follow without a pause, unless there is an
    /// obstacle.
    pub is_complete: bool,
    /// The reason why rounds cannot become complete, as a sentence for the operator.
    pub obstacle: Option<String>,
}

/// The unsettled records of one queue that a former primary accepted, and that the new primary has never seen.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OrphanQueue {
    pub id: PartitionId,
    /// `None` for delayed records and for the messages of key-value pairs, which name their own destinations.
    pub queue: Option<Arc<str>>,
    pub record_count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Orphan {
    pub offset: u64,
    /// The command `Route` publishes the record again: to its queue, or with the rest of its delay. The batch has one
    /// uncompressed record.
    pub route: Route,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Error {
    /// The shard's log is full for the moment. The request had no effect.
    Busy,
    StorageFull,
    /// The mirror has no memory or no quota for an object.
    Full(Full),
    /// The shard has restarted or moved, another connection has begun, or the chunk does not fit the mirror's state.
    OutOfStep(String),
    /// Too many links follow the namespace.
    TooManyLinks,
    /// `Apply` needs a namespace that is a mirror.
    NotMirror,
    Malformed,
    /// A newer version has made the chunk, using this feature.
    Newer(String),
    /// Another namespace of the mirror's home shard has a topic with the id of this topic.
    TopicIdTaken(Arc<str>),
    /// The mirror cannot hold an object, for this reason.
    Unfit(String),
    NoOrphans,
    /// The stored records cannot be read.
    Unreadable,
    /// An orphaned definition contradicts what this site has now, for this reason.
    Conflict(String),
}

impl Request {
    /// The size for admission control. `None` without records: such a request may free space, so a full disk or a quota
    /// must not hold it up.
    pub(super) fn batch_bytes(&self) -> Option<usize> {
        let Request::Apply(chunks) = self else { return None };
        chunks.iter().any(|chunk| has_records(chunk)).then(|| chunks.iter().map(Bytes::len).sum())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Busy => f.write_str("the shard is busy"),
            Error::StorageFull => f.write_str("the disk is full; free some space"),
            Error::Full(full) => write!(f, "the mirror has no room for an object: {full}"),
            Error::OutOfStep(why) => write!(f, "the sites must compare their objects again: {why}"),
            Error::TooManyLinks => f.write_str("too many links mirror this namespace; delete one"),
            Error::NotMirror => f.write_str("the namespace is not a mirror"),
            Error::Malformed => f.write_str("the other site has sent a malformed object"),
            Error::Newer(feature) => {
                write!(f, "the other site runs a newer version and has sent {feature}; upgrade this site")
            }
            Error::TopicIdTaken(name) => {
                write!(f, "another namespace here already holds topic {name}; a site can mirror a namespace only once")
            }
            Error::Unfit(why) => write!(f, "the mirror cannot hold {why}"),
            Error::Conflict(why) => f.write_str(why),
            Error::NoOrphans => f.write_str("the namespace has no such orphans"),
            Error::Unreadable => f.write_str("the stored records cannot be read; run `polylog doctor`"),
        }
    }
}

impl std::error::Error for Error {}
