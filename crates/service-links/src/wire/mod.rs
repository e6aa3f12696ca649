// SPDX-License-Identifier: Apache-2.0
//! The frames that two sites exchange, and their layout.
//!
//! Owns: the versions, the layout and the size of frames. Must not know: when a site sends a frame.
//!
//! ```text
//! frame: length u32, big-endian | `Frame`, in the encodings of `codec.rs`
//!
//! dialling end    Hello ->            Open ->     Pulse, Call, Answer ...    Bye
//! accepting end             Welcome ->            Pulse, Call, Answer ...    Bye
//! ```
//! Both ends make calls. An end answers the calls of the other end in order, so an answer needs no number.
//! An end makes its first call after the other end's first pulse.
//!
//! Invariants:
//! 1. `Hello` and `Bye` keep their layout in every version, so that any two versions can explain a mismatch.
//! 2. Any other change of a layout needs a new version. Sites upgrade at different times.
//! 3. No site needs to understand an id of the other site. A partition is its topic's id and its index.

mod codec;
pub(crate) mod queries;
#[cfg(test)]
mod tests;

use crate::definitions::{Copying, Direction, Mirroring, NamePair};
use crate::incidents::{Incident, IncidentKind};
use crate::report::Part;
use bytes::{Bytes, BytesMut};
use codec::{Field, Reader, Writer, choice, record};
use contract::login::Secret;
use kernel::api::command::Compaction;
use kernel::mirror::ancestry::{HistoryId, Position};
use kernel::mirror::copies::Resumed;
use kernel::mirror::state::{ChangeChunk, TargetShard};
use kernel::mirror::{SiteId, SiteRole, SiteStatus};
use model::{Offset, ShardId, TopicId};
use queries::{Query, QueryResult};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The versions of the protocol that this program speaks.
pub(crate) const VERSIONS: RangeInclusive<u16> = 1..=2;
/// From this version on, positions name their histories. A site offers it once its data has format 5.
pub(crate) const HISTORIES_VERSION: u16 = 2;
/// From this version on, sites exchange evidence and incidents, and can verify a link.
pub(crate) const EVIDENCE_VERSION: u16 = 2;
/// From this version on, the last frame tells a planned close from a fault.
pub(crate) const RECONNECT_VERSION: u16 = 2;
/// Opens every `Hello`.
pub(crate) const MAGIC: [u8; 16] = *b"polylog sitelink";
/// The bound of a frame before the login: a password, or a token in its place.
pub(crate) const GREETING_BYTES_MAX: usize = 64 * 1024;
/// The bound of a frame's bytes and items: the largest batch, behind a page of small chunks.
pub(crate) const FRAME_BYTES_MAX: usize = 48 * 1024 * 1024;
/// An end makes no further call while its unanswered calls cost this much. One larger call may travel alone.
pub(crate) const CREDIT_BYTES: usize = 16 * 1024 * 1024;
/// The least price of a call, which bounds the number of unanswered calls.
const FRAME_BYTES_MIN: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    Hello(Hello),
    /// The sender closes the connection for this reason.
    Bye(String),
    /// The login has succeeded, and both ends use this version.
    Welcome {
        version: u16,
        site: Site,
    },
    Open(Open),
    Pulse(Pulse),
    Call(Call),
    Answer(Response),
    /// Replaces `Pulse` from version 2 on. All later frames need that version too.
    PulseWithEvidence(Pulse, Evidence),
    /// An end has one open query, which neither waits for calls nor holds them up.
    Query(Query),
    QueryResult(QueryResult),
    /// Replaces `Bye` if the reason is no fault: a shard has moved, or an operator has stopped a node or the link.
    Reconnect(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub magic: [u8; 16],
    pub version_min: u16,
    pub version_max: u16,
    pub namespace: Arc<str>,
    /// A user and its password. `None` leaves the login to the certificate.
    pub login: Option<(Arc<str>, Secret)>,
}

/// The facts about a site that only its node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Site {
    pub id: SiteId,
    /// Equal at two sites that have the same master key. Must not reveal the key.
    pub key_fingerprint: [u8; 16],
    /// The version of the program, for people.
    pub version: Arc<str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Open {
    pub site: Site,
    /// The names of the link and of its namespace at the dialling site.
    pub namespace: Arc<str>,
    pub name: String,
    /// As seen from the accepting site.
    pub purpose: Purpose,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Mirror(Mirroring),
    Copy(Copying),
}

/// An end's present view. A pulse overtakes calls, and leaves at least once a second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pulse {
    /// Only for a mirror.
    pub stance: Option<Stance>,
    /// Set while the end sends records.
    pub sending: Option<Sending>,
    pub warning: Option<String>,
    /// In version 1, which has no incidents: the records that retention has taken from this connection's sender.
    pub missed_records: u64,
}

/// The part of a pulse that decides whether the link has caught up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Evidence {
    /// The monotonic time of the end that sends the pulse.
    pub clock_us: u64,
    /// The other end has all that this end had at this monotonic time *of the other end*. An age would look fresh
    /// however long the pulse was under way.
    pub level_us: Option<u64>,
    pub blocker: Option<String>,
}

/// A site's part in the decision about the primary site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stance {
    pub site_status: SiteStatus,
    pub producer_prefix: u16,
    /// This link has joined the same two sites before.
    pub has_met: bool,
    /// An operator at this site wants to end this term with a switch.
    pub switch_term: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sending {
    /// `None` until the receiver has been level with the sender once.
    pub lag_ms: Option<u64>,
    pub lag_records: u64,
    pub part_count: u64,
    pub parts: Vec<Part>,
}

/// A partition, as every site knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub topic: TopicId,
    pub index: u32,
}

/// A mirror may answer any call with [`Response::Outdated`]. Any other failure ends the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// The primary site begins to lead this term. After `Outdated`, the mirror refuses every call but this one.
    Lead {
        term: u64,
    },
    /// Each partition with its encoded lineage. Answered with `Aligned`.
    Align(Vec<(Address, Bytes)>),
    /// Asks for the next page of the mirror's objects. Answered with `Inventory`.
    Inventory,
    /// `record_count` is the number of queue records in the chunks.
    Apply {
        chunks: Vec<ChangeChunk>,
        record_count: u64,
    },
    Append(Vec<BatchRange>),
    /// One chunk of the namespace's users.
    Users(Bytes),
    /// A copy names its source topics. Answered with `Prepared`.
    Prepare(Vec<Offer>),
    /// Answered with `Copied`.
    Copy(Vec<BatchRange>),
    /// From version 2 on, like all later calls. `Align` with each partition's encoded ancestry.
    AlignHistories(Vec<MirroredLog>),
    /// Asks which positions of the primary's shards the mirror has applied in this term. Answered with `Applied`.
    Applied,
    /// The following chunks and users are no newer than this position of the primary's shard.
    Position {
        shard: ShardId,
        position: Position,
    },
    /// The primary site lacks a position of `Applied`, and sends nothing more in this term.
    RolledBack,
    /// A copy asks where these partitions of prepared topics continue. Answered with `Resumed`.
    Resume(Vec<SourceLog>),
    /// The receiver stores the incidents before it takes the next call.
    Record(Vec<Incident>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Done,
    /// The site is no mirror in the caller's term. Its next pulse tells its site status.
    Outdated,
    /// The first offset that each partition needs. `None` if the mirror lacks the partition.
    Aligned(Vec<Option<Offset>>),
    Inventory {
        chunks: Vec<ChangeChunk>,
        is_last: bool,
    },
    /// One row for each offer.
    Prepared(Vec<Prepared>),
    /// The partitions that have not taken all their records.
    Copied(Vec<Stall>),
    Applied(Vec<(ShardId, Position)>),
    /// Each partition is in one of the lists.
    Resumed {
        resumed: Vec<(Address, Resumed)>,
        stalls: Vec<Stall>,
    },
}

/// A partition of a primary site, with its encoded lineage and ancestry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MirroredLog {
    pub address: Address,
    pub lineage: Bytes,
    pub ancestry: Bytes,
}

/// A source partition of a copy, with its encoded ancestry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourceLog {
    pub address: Address,
    pub ancestry: Bytes,
    pub end: Offset,
}

/// The offsets `from..next` of one partition, with their stored batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchRange {
    pub address: Address,
    pub from: Offset,
    pub next: Offset,
    /// The first offset that the source still has.
    pub start: Offset,
    /// Each chunk holds whole batches.
    pub chunks: Vec<Bytes>,
}

/// A source topic of a copy, with the settings for a target that does not exist yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub source: TopicId,
    pub target: Arc<str>,
    pub partition_count: u32,
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
    pub batch_bytes_max: u32,
    pub compaction: Option<Compaction>,
    pub is_queue: bool,
    /// The same settings, as their user wrote them.
    pub stored: Vec<(Arc<str>, Arc<str>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Prepared {
    /// The first offset that the target needs from each partition.
    Positions(Vec<Offset>),
    Refused(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stall {
    pub address: Address,
    /// `None` if the cause ends by itself in a moment.
    pub why: Option<String>,
}

choice!(Frame {
    0 => Hello(hello),
    1 => Bye(why),
    2 => Welcome { version, site },
    3 => Open(open),
    4 => Pulse(pulse),
    5 => Call(call),
    6 => Answer(response),
    7 => PulseWithEvidence(pulse, evidence),
    8 => Query(query),
    9 => QueryResult(result),
    10 => Reconnect(why),
});
choice!(Call {
    0 => Lead { term },
    1 => Align(partitions),
    2 => Inventory,
    3 => Apply { chunks, record_count },
    4 => Append(ranges),
    5 => Users(chunk),
    6 => Prepare(offers),
    7 => Copy(ranges),
    8 => AlignHistories(partitions),
    9 => Applied,
    10 => Position { shard, position },
    11 => RolledBack,
    12 => Resume(logs),
    13 => Record(incidents),
});
choice!(Response {
    0 => Done,
    1 => Outdated,
    2 => Aligned(offsets),
    3 => Inventory { chunks, is_last },
    4 => Prepared(rows),
    5 => Copied(stalls),
    6 => Applied(positions),
    7 => Resumed { resumed, stalls },
});
choice!(Purpose { 0 => Mirror(mirroring), 1 => Copy(copying) });
choice!(Prepared { 0 => Positions(offsets), 1 => Refused(why) });
choice!(Direction { 0 => Out, 1 => In, 2 => Both });
choice!(SiteRole { 0 => Primary, 1 => Stopped, 2 => Mirror });
choice!(TargetShard { 0 => HomeShard, 1 => Partition(topic, index) });
choice!(IncidentKind { 0 => Lost, 1 => Dropped, 2 => Diverged, 3 => Differs });
record!(Hello { magic, version_min, version_max, namespace, login });
record!(Site { id, key_fingerprint, version });
record!(Open { site, namespace, name, purpose });
record!(Mirroring { direction });
record!(Copying { direction, topics, hops_max });
record!(NamePair { local, remote });
record!(Pulse { stance, sending, warning, missed_records });
record!(Evidence { clock_us, level_us, blocker });
record!(Incident { kind, object, record_count, offsets, detail });
record!(Stance { site_status, producer_prefix, has_met, switch_term });
record!(SiteStatus { role, term, primary });
record!(Sending { lag_ms, lag_records, part_count, parts });
record!(Part { name, lag_records });
record!(Address { topic, index });
record!(ChangeChunk { place, bytes });
record!(BatchRange { address, from, next, start, chunks });
record!(Offer {
    source,
    target,
    partition_count,
    retention_ms,
    retention_bytes,
    batch_bytes_max,
    compaction,
    is_queue,
    stored
});
record!(Compaction { lag_ms_min, lag_ms_max, tail_ms_max, tombstone_ms, dirty_permille_min });
record!(Stall { address, why });
record!(MirroredLog { address, lineage, ancestry });
record!(SourceLog { address, ancestry, end });
record!(Resumed { position, until, has_diverged });
record!(Position { history, offset });
record!(HistoryId { 0 });
record!(ShardId { 0 });
record!(Secret { 0 });
record!(SiteId { 0 });
record!(TopicId { 0 });
record!(Offset { 0 });

/// The reason why bytes are no frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameError {
    TooLarge {
        bytes: usize,
    },
    /// The position counts from the frame's tag.
    Malformed {
        at: usize,
    },
}

impl fmt::Display for FrameError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FrameError::TooLarge { bytes } => write!(out, "a frame announces {bytes} bytes"),
            FrameError::Malformed { at } => write!(out, "a frame is malformed at byte {at}"),
        }
    }
}

impl Frame {
    pub fn version_min(&self) -> u16 {
        match self {
            Frame::Hello(_)
            | Frame::Bye(_)
            | Frame::Welcome { .. }
            | Frame::Open(_)
            | Frame::Pulse(_)
            | Frame::Answer(_) => 1,
            Frame::Call(call) => call.version_min(),
            Frame::PulseWithEvidence(..) | Frame::Query(_) | Frame::QueryResult(_) => EVIDENCE_VERSION,
            Frame::Reconnect(_) => RECONNECT_VERSION,
        }
    }

    /// The frame's chunks, and its memory charge in credit.
    pub fn encode(&self) -> (Vec<Bytes>, usize) {
        let (chunks, memory_bytes) = Writer::frame(self);
        (chunks, memory_bytes.max(FRAME_BYTES_MIN))
    }

    /// Takes one whole frame from the front of `input`, with its memory charge.
    /// `None` if the frame has not arrived yet.
    pub fn decode(input: &mut BytesMut, bytes_max: usize) -> Result<Option<(Frame, usize)>, FrameError> {
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
        let bytes = u32::from_be_bytes(*length) as usize;
        if bytes > bytes_max {
            return Err(FrameError::TooLarge { bytes });
        }
        if rest.len() < bytes {
            return Ok(None);
        }
        let mut reader = Reader::new(input.split_to(4 + bytes).freeze().slice(4..), bytes_max);
        match Frame::take(&mut reader).filter(|_| reader.is_done()) {
            Some(frame) => Ok(Some((frame, reader.memory_bytes.max(FRAME_BYTES_MIN)))),
            None => Err(FrameError::Malformed { at: reader.at }),
        }
    }
}

impl Call {
    fn version_min(&self) -> u16 {
        match self {
            Call::Lead { .. }
            | Call::Align(_)
            | Call::Inventory
            | Call::Apply { .. }
            | Call::Append(_)
            | Call::Users(_)
            | Call::Prepare(_)
            | Call::Copy(_) => 1,
            Call::AlignHistories(_) | Call::Applied | Call::Position { .. } | Call::RolledBack | Call::Resume(_) => {
                HISTORIES_VERSION
            }
            Call::Record(_) => EVIDENCE_VERSION,
        }
    }
}

impl BatchRange {
    pub fn bytes(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }
}

/// For fuzzing: decodes a stream of frames.
///
/// # Panics
/// If a decoded frame does not survive encoding and decoding.
pub fn check_frames(bytes: &[u8]) {
    let mut input = BytesMut::from(bytes);
    while let Ok(Some((frame, _))) = Frame::decode(&mut input, FRAME_BYTES_MAX) {
        let (chunks, memory_bytes) = frame.encode();
        assert_eq!(Frame::decode(&mut chunks.concat()[..].into(), FRAME_BYTES_MAX), Ok(Some((frame, memory_bytes))));
    }
}
