// SPDX-License-Identifier: Apache-2.0
//! The changes that a namespace's primary sends to a mirror, and the rows of a mirror's inventory.
//!
//! Owns: the layout, which crosses between sites of different versions. Must not know: when a change is sent.
//!
//! Objects keep their stored encodings, with 0 for every local id. A later version adds kinds, and changes no kind.
//!
//! Layout (`text`, `bytes` = varint length, then the bytes; numbers are varints; `opt` = u8 0 or 1, then u64):
//! ```text
//! kind u8, then:
//!  1 exchange   as in `routes.rs`                     2 its deletion   name text
//!  3 topic          fork | partition count | as in `topic.rs`               4 its deletion   id 16 B | fork
//!  5 queue          is delay u8 | lineage | generation | history | as in `queue.rs`
//!  6 its deletion   name | fork | orphans from opt
//!  7 binding        ends | as in `routes.rs`              8 its deletion   the same
//!  9 records        name | uid | first offset | lane u8 | origin u8 | arrival ms
//!                   | awaiting queues, each { the sender's id | name text } | batch
//! 10 skip           name | uid | first offset | end offset
//! 11 queue state    name | uid | end offset | expires u8 | delayed count | ledger bytes | [group, as in `ledger.rs`]
//! 12 group ledger   topic id 16 B | index u32 | as in `ledger.rs`          13 its deletion   id | index | group text
//! 14 pair           coordinator u8 | key bytes | [account text | value]
//! 15 fork           fork
//! 16 has            digest u64 | the object's deletion, as a chunk
//! 17 has queue      name | lineage | start | end | digest of kind 5 u64 | digest of kind 11 u64
//! 18 stamp          is own u8 | salt | count
//! 19 unseen pair    coordinator u8 | key bytes | fork
//! 20 unseen definition   fork | the mirror's site 16 B | its deletion, or kind 22 or 23, as a chunk
//! 21 has user       name text | digest
//! 22 user           name text | nothing as an id, or a chunk of `auth/mirrored.rs`
//! 23 changed        base opt | an id or a definition, as a chunk
//! 24 has holes      as kind 17
//!
//! name: is delay u8 | text     uid: salt | id     lineage: uid | fork     history: 0 keeps, or 1 | orphans from opt
//! ends: source text | 0 and a queue's name text, 1 and an exchange's name text, or 2 and a topic's id 16 B
//! ```

use crate::api::coordinator::KvPair;
use crate::api::origin::Origin;
use crate::api::queue::{Exchange, Queue};
use crate::catalog::Topic;
use crate::format::FormatError;
use crate::format::v1::OFFSET_MAX;
use crate::format::v1::fields::{Fields, put_optional_u64, put_text};
use crate::format::v1::ledger::{put_delta, read_delta};
use crate::format::v1::queue::{put_queue, read_queue};
use crate::format::v1::routes::{put_binding, put_exchange, read_binding, read_exchange};
use crate::format::v1::topic::{put_topic, read_topic};
use crate::ledger::group::Delta;
use crate::mirror::SiteId;
use crate::mirror::state::RECORDS_KIND;
use crate::routing::{Binding, Destination};
use crate::tables::lineages::{Lineage, Stamp, Uid};
use bytes::Bytes;
use model::batch::Batch;
use model::compression::Compression;
use model::partitioner::stable_hash;
use model::varint::write_u64;
use model::{NamespaceId, PartitionId, TopicId};
use std::sync::Arc;

const NOWHERE: NamespaceId = NamespaceId(0);
pub(crate) const STAMP_KIND: u8 = 18;
pub(crate) const UNSEEN_DEFINITION_KIND: u8 = 20;
pub(crate) const HAS_USER_KIND: u8 = 21;
pub(crate) const HAS_HOLES_KIND: u8 = 24;
pub(crate) const PAIR_KIND: u8 = 14;
pub(crate) const FORK_KIND: u8 = 15;

/// One chunk, decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The name identifies an exchange. The mirror takes the id if that id is free.
    Routed(Exchange),
    RoutedGone(Arc<str>),
    /// `fork` is the sender's, here and below. A mirror on another fork keeps a displaced object's records as orphans.
    Topic {
        topic: Topic,
        partition_count: u32,
        fork: u64,
    },
    TopicGone {
        id: TopicId,
        fork: u64,
    },
    Queue(QueueDefinition),
    QueueGone {
        name: QueueName,
        fork: u64,
        orphans_from: Option<u64>,
    },
    Bound(NamedBinding),
    Unbound(NamedBinding),
    Records(QueueRef, QueueRecords),
    /// The offsets `first..end` hold no unsettled record.
    Skip {
        queue: QueueRef,
        first: u64,
        end: u64,
    },
    QueueState(QueueRef, QueueState),
    Ledger {
        topic: TopicId,
        index: u32,
        group: Arc<str>,
        snapshot: Option<Delta>,
    },
    /// The key has 0 in the place of the namespace.
    KvPair {
        which: u8,
        pair: KvPair,
        account: Option<Arc<str>>,
    },
    /// Every queue of the mirror is now on this fork.
    Fork(u64),
    /// The mirror has the object that `deletion` names.
    Has {
        digest: u64,
        deletion: Box<Change>,
    },
    HasQueue(QueueRow),
    /// Follows the `HasQueue` of a queue with settled offsets after its start. The mirror may lack those records,
    /// because a settled record is not sent.
    HasHoles(QueueRow),
    /// Begins a page. An inventory begins with the last stamps that the mirror's site has got and has sent.
    Stamp {
        stamp: Stamp,
        /// The site that sends this chunk has issued the stamp.
        is_own: bool,
    },
    /// The primary has never had the message in the mirror's key-value pair with this key.
    Unseen {
        which: u8,
        key: Bytes,
        fork: u64,
    },
    /// The primary has never had the mirror's definition that this encoded deletion names.
    UnseenDefinition {
        deletion: Bytes,
        fork: u64,
        /// A shard does not know its own site, which the chunk of a user must name.
        mirror: SiteId,
    },
    /// A row of an inventory: the digest of a name's account, grant, rules and quotas.
    HasUser {
        name: Arc<str>,
        digest: u64,
    },
    /// An orphaned user. The empty name stands for the namespace's own settings, policies, rules and quotas.
    User {
        name: Arc<str>,
        chunk: Bytes,
    },
    /// Wraps the id or the definition of an orphan whose object the primary has or had too, in another state.
    Changed {
        /// The digest of the primary's state, if that has not changed since the promotion.
        base: Option<u64>,
        inner: Bytes,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueName {
    /// The queue holds the namespace's delayed records.
    pub is_delay: bool,
    pub text: Arc<str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueRef {
    pub name: QueueName,
    pub uid: Uid,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueDefinition {
    pub queue: Queue,
    pub is_delay: bool,
    pub lineage: Lineage,
    /// See `tables/delay_counts.rs`.
    pub generation: u64,
    pub history: History,
}

/// The outcome of the mirror's queue of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum History {
    Keeps,
    /// An empty queue takes the name. The old queue's unsettled records from this offset on are orphans.
    Replaces {
        orphans_from: Option<u64>,
    },
}

/// Consecutive records of one lane, uncompressed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueRecords {
    pub first: u64,
    pub lane: u8,
    pub origin: Origin,
    pub arrival_ms: u64,
    /// The queues that the metadata of delayed records names by the sender's ids.
    pub awaiting: Vec<(PartitionId, Arc<str>)>,
    pub batch: Batch,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueState {
    pub end: u64,
    pub expires: bool,
    pub delayed_count: u64,
    /// The output of [`crate::ledger::queue::Ledger::encode`].
    pub ledger: Bytes,
    /// The ledger of the queue's timed leases.
    pub group: Option<Delta>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueRow {
    pub name: QueueName,
    pub lineage: Lineage,
    pub start: u64,
    pub end: u64,
    pub definition_digest: u64,
    pub state_digest: u64,
}

/// A binding whose ends have names. The ids and the number in `binding` mean nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedBinding {
    pub source: Arc<str>,
    pub destination: NamedDestination,
    pub binding: Arc<Binding>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NamedDestination {
    Queue(Arc<str>),
    Routed(Arc<str>),
    Log(TopicId),
}

impl Change {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// The content of a [`Change::Changed`], or any other change itself. `None` if the content is malformed.
    pub(crate) fn unwrapped(&self) -> Option<Change> {
        if let Change::Changed { inner, .. } = self { Change::decode(inner).ok() } else { Some(self.clone()) }
    }

    /// Equal for an object's definition, its state and its deletion. `None` for any other change.
    pub(crate) fn object_id(self) -> Option<u64> {
        let queue_gone = |name| Change::QueueGone { name, fork: 0, orphans_from: None };
        let deletion = match self {
            Change::Routed(Exchange { name, .. }) | Change::RoutedGone(name) => Change::RoutedGone(name),
            Change::Topic { topic: Topic { id, .. }, .. } | Change::TopicGone { id, .. } => {
                Change::TopicGone { id, fork: 0 }
            }
            Change::Queue(QueueDefinition { queue, is_delay, .. }) => {
                queue_gone(QueueName { is_delay, text: queue.name })
            }
            Change::QueueGone { name, .. }
            | Change::QueueState(QueueRef { name, .. }, _)
            | Change::HasQueue(QueueRow { name, .. }) => queue_gone(name),
            Change::Bound(named) | Change::Unbound(named) => Change::Unbound(named),
            Change::Ledger { topic, index, group, .. } => Change::Ledger { topic, index, group, snapshot: None },
            Change::KvPair { which, pair, .. } => {
                Change::KvPair { which, pair: KvPair { value: None, ..pair }, account: None }
            }
            _ => return None,
        };
        Some(deletion.digest())
    }

    /// Equal at two sites that hold the same object.
    pub(crate) fn digest(&self) -> u64 {
        stable_hash(&match self {
            Change::Routed(topic) => Change::Routed(Exchange { id: TopicId::NONE, ..topic.clone() }).encode(),
            Change::KvPair { which, pair, .. } => {
                Change::KvPair { which: *which, pair: pair.clone(), account: None }.encode()
            }
            change => change.encode(),
        })
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Change::Routed(topic) => put_exchange(begin(out, 1), NOWHERE, topic),
            Change::RoutedGone(name) => put_text(begin(out, 2), name),
            Change::Topic { topic, partition_count, fork } => {
                put_numbers(begin(out, 3), [*fork, (*partition_count).into()]);
                put_topic(out, &Topic { namespace: NOWHERE, partitions: Arc::default(), ..topic.clone() });
            }
            Change::TopicGone { id, fork } => {
                begin(out, 4).extend(id.0);
                write_u64(out, *fork);
            }
            Change::Queue(definition) => definition.put(begin(out, 5)),
            Change::QueueGone { name, fork, orphans_from } => {
                name.put(begin(out, 6));
                write_u64(out, *fork);
                put_optional_u64(out, *orphans_from);
            }
            Change::Bound(binding) => binding.put(begin(out, 7)),
            Change::Unbound(binding) => binding.put(begin(out, 8)),
            Change::Records(queue, records) => {
                queue.put(begin(out, RECORDS_KIND));
                records.put(out);
            }
            Change::Skip { queue, first, end } => {
                queue.put(begin(out, 10));
                put_numbers(out, [*first, *end]);
            }
            Change::QueueState(queue, state) => {
                queue.put(begin(out, 11));
                state.put(out);
            }
            Change::Ledger { topic, index, group, snapshot } => {
                begin(out, if snapshot.is_some() { 12 } else { 13 }).extend(topic.0);
                out.extend(index.to_le_bytes());
                match snapshot {
                    Some(snapshot) => put_delta(out, group, snapshot),
                    None => put_text(out, group),
                }
            }
            Change::KvPair { which, pair, account } => {
                begin(out, PAIR_KIND).push(*which);
                put_bytes(out, &pair.key);
                if let Some(value) = &pair.value {
                    put_text(out, account.as_deref().unwrap_or_default());
                    out.extend_from_slice(value);
                }
            }
            Change::Fork(fork) => write_u64(begin(out, FORK_KIND), *fork),
            Change::Has { digest, deletion } => {
                begin(out, 16).extend(digest.to_le_bytes());
                // A deletion holds no further chunk.
                deletion.put(out);
            }
            Change::HasQueue(row) => row.put(begin(out, 17)),
            Change::HasHoles(row) => row.put(begin(out, HAS_HOLES_KIND)),
            Change::Stamp { stamp, is_own } => {
                put_numbers(begin(out, STAMP_KIND), [u64::from(*is_own), stamp.salt, stamp.count]);
            }
            Change::UnseenDefinition { deletion, fork, mirror } => {
                write_u64(begin(out, UNSEEN_DEFINITION_KIND), *fork);
                out.extend_from_slice(&mirror.0);
                out.extend_from_slice(deletion);
            }
            Change::HasUser { name, digest } => {
                put_text(begin(out, HAS_USER_KIND), name);
                write_u64(out, *digest);
            }
            Change::User { name, chunk } => {
                put_text(begin(out, 22), name);
                out.extend_from_slice(chunk);
            }
            Change::Changed { base, inner } => {
                put_optional_u64(begin(out, 23), *base);
                out.extend_from_slice(inner);
            }
            Change::Unseen { which, key, fork } => {
                begin(out, 19).push(*which);
                put_bytes(out, key);
                write_u64(out, *fork);
            }
        }
    }

    /// A batch in the result is a slice of `bytes`.
    ///
    /// # Errors
    /// `Newer` for an unknown kind, and `Damaged` for malformed bytes.
    pub(crate) fn decode(bytes: &Bytes) -> Result<Change, FormatError> {
        let mut fields = Fields::of(bytes);
        let digest = (bytes.first() == Some(&16)).then(|| (fields.u8(), fields.u64()).1);
        let change = read_change(&mut fields, bytes)?;
        fields.end().map_err(|at| FormatError::damaged(at as u64, "a piece is malformed"))?;
        Ok(match digest {
            Some(digest) => Change::Has { digest, deletion: Box::new(change) },
            None => change,
        })
    }
}

fn read_change(fields: &mut Fields<'_>, whole: &Bytes) -> Result<Change, FormatError> {
    Ok(match fields.u8() {
        1 => Change::Routed(read_exchange(fields).1),
        2 => Change::RoutedGone(fields.text()),
        3 => {
            let fork = fields.varint();
            let partition_count = u32::try_from(fields.varint()).unwrap_or(u32::MAX);
            Change::Topic { topic: read_topic(fields), partition_count, fork }
        }
        4 => Change::TopicGone { id: TopicId(fields.id()), fork: fields.varint() },
        5 => Change::Queue(QueueDefinition::read(fields)),
        6 => Change::QueueGone {
            name: QueueName::read(fields),
            fork: fields.varint(),
            orphans_from: fields.optional_u64(),
        },
        7 => Change::Bound(NamedBinding::read(fields)),
        8 => Change::Unbound(NamedBinding::read(fields)),
        RECORDS_KIND => {
            let queue = QueueRef::read(fields);
            let records = QueueRecords::read(fields, whole);
            Change::Records(queue, records.ok_or_else(|| FormatError::damaged(0, "a piece has a malformed batch"))?)
        }
        10 => Change::Skip { queue: QueueRef::read(fields), first: read_offset(fields), end: read_offset(fields) },
        11 => Change::QueueState(QueueRef::read(fields), QueueState::read(fields)),
        12 => {
            let topic = TopicId(fields.id());
            let index = fields.u32();
            let (group, snapshot) = read_delta(fields);
            Change::Ledger { topic, index, group, snapshot: Some(snapshot) }
        }
        13 => Change::Ledger { topic: TopicId(fields.id()), index: fields.u32(), group: fields.text(), snapshot: None },
        PAIR_KIND => {
            let which = fields.u8();
            let key = read_bytes(fields);
            let account = (!fields.is_empty()).then(|| fields.text());
            let value = account.is_some().then(|| Bytes::copy_from_slice(fields.rest()));
            Change::KvPair { which, pair: KvPair { key, value }, account: account.filter(|name| !name.is_empty()) }
        }
        FORK_KIND => Change::Fork(fields.varint()),
        17 => Change::HasQueue(QueueRow::read(fields)),
        HAS_HOLES_KIND => Change::HasHoles(QueueRow::read(fields)),
        STAMP_KIND => Change::Stamp {
            is_own: fields.varint() != 0,
            stamp: Stamp { salt: fields.varint(), count: fields.varint() },
        },
        19 => Change::Unseen { which: fields.u8(), key: read_bytes(fields), fork: fields.varint() },
        UNSEEN_DEFINITION_KIND => Change::UnseenDefinition {
            fork: fields.varint(),
            mirror: SiteId(fields.id()),
            deletion: Bytes::copy_from_slice(fields.rest()),
        },
        HAS_USER_KIND => Change::HasUser { name: fields.text(), digest: fields.varint() },
        22 => Change::User { name: fields.text(), chunk: Bytes::copy_from_slice(fields.rest()) },
        23 => Change::Changed { base: fields.optional_u64(), inner: Bytes::copy_from_slice(fields.rest()) },
        0 | 16 => return Err(FormatError::damaged(0, "a piece has no kind")),
        kind => return Err(FormatError::Newer { feature: format!("an object of kind {kind}") }),
    })
}

impl QueueName {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.is_delay.into());
        put_text(out, &self.text);
    }

    fn read(fields: &mut Fields<'_>) -> QueueName {
        QueueName { is_delay: read_flag(fields), text: fields.text() }
    }
}

impl QueueRef {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        put_numbers(out, [self.uid.0, self.uid.1]);
    }

    fn read(fields: &mut Fields<'_>) -> QueueRef {
        QueueRef { name: QueueName::read(fields), uid: Uid(fields.varint(), fields.varint()) }
    }
}

impl QueueDefinition {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.is_delay.into());
        put_lineage(out, self.lineage);
        write_u64(out, self.generation);
        out.push((self.history != History::Keeps).into());
        if let History::Replaces { orphans_from } = self.history {
            put_optional_u64(out, orphans_from);
        }
        put_queue(out, NOWHERE, &self.queue);
    }

    fn read(fields: &mut Fields<'_>) -> QueueDefinition {
        let is_delay = read_flag(fields);
        let lineage = read_lineage(fields);
        let generation = fields.varint();
        let replaces = read_flag(fields);
        let history = if replaces { History::Replaces { orphans_from: fields.optional_u64() } } else { History::Keeps };
        QueueDefinition { queue: read_queue(PartitionId(0), fields).1, is_delay, lineage, generation, history }
    }
}

impl QueueRecords {
    fn put(&self, out: &mut Vec<u8>) {
        write_u64(out, self.first);
        out.extend([self.lane, self.origin.0]);
        put_numbers(out, [self.arrival_ms, self.awaiting.len() as u64]);
        for (id, name) in &self.awaiting {
            write_u64(out, id.0);
            put_text(out, name);
        }
        out.extend_from_slice(self.batch.bytes());
    }

    fn read(fields: &mut Fields<'_>, whole: &Bytes) -> Option<QueueRecords> {
        let first = read_offset(fields);
        let lane = fields.u8();
        let origin = Origin(fields.u8());
        let arrival_ms = fields.varint();
        let awaiting = (0..fields.count(2)).map(|_| (PartitionId(fields.varint()), fields.text())).collect();
        // A record's metadata may take a batch beyond the limit of clients.
        let batch = Batch::check_stored(whole.slice_ref(fields.rest())).ok()?;
        let header = batch.header();
        let is_plain =
            header.compression() == Some(Compression::None) && !header.idempotent() && !header.transactional();
        let is_dense = header.record_count > 0 && header.record_count - 1 == header.last_offset_delta;
        (is_plain && is_dense && !header.control()).then_some(QueueRecords {
            first,
            lane,
            origin,
            arrival_ms,
            awaiting,
            batch,
        })
    }
}

impl QueueState {
    fn put(&self, out: &mut Vec<u8>) {
        write_u64(out, self.end);
        out.push(self.expires.into());
        write_u64(out, self.delayed_count);
        put_bytes(out, &self.ledger);
        self.group.iter().for_each(|snapshot| put_delta(out, "", snapshot));
    }

    fn read(fields: &mut Fields<'_>) -> QueueState {
        QueueState {
            end: read_offset(fields),
            expires: read_flag(fields),
            delayed_count: fields.varint(),
            ledger: read_bytes(fields),
            group: (!fields.is_empty()).then(|| read_delta(fields).1),
        }
    }
}

impl QueueRow {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        put_lineage(out, self.lineage);
        put_numbers(out, [self.start, self.end]);
        out.extend([self.definition_digest, self.state_digest].into_iter().flat_map(u64::to_le_bytes));
    }

    fn read(fields: &mut Fields<'_>) -> QueueRow {
        QueueRow {
            name: QueueName::read(fields),
            lineage: read_lineage(fields),
            start: read_offset(fields),
            end: read_offset(fields),
            definition_digest: fields.u64(),
            state_digest: fields.u64(),
        }
    }
}

impl NamedBinding {
    fn put(&self, out: &mut Vec<u8>) {
        put_text(out, &self.source);
        match &self.destination {
            NamedDestination::Queue(name) => put_text(begin(out, 0), name),
            NamedDestination::Routed(name) => put_text(begin(out, 1), name),
            NamedDestination::Log(id) => begin(out, 2).extend(id.0),
        }
        let destination = Destination::Queue(PartitionId(0));
        put_binding(out, &Binding { source: TopicId::NONE, destination, number: 0, ..Binding::clone(&self.binding) });
    }

    fn read(fields: &mut Fields<'_>) -> NamedBinding {
        let source = fields.text();
        let destination = match fields.u8() {
            0 => NamedDestination::Queue(fields.text()),
            1 => NamedDestination::Routed(fields.text()),
            kind => {
                fields.require(kind == 2);
                NamedDestination::Log(TopicId(fields.id()))
            }
        };
        NamedBinding { source, destination, binding: Arc::new(read_binding(fields)) }
    }
}

fn begin(out: &mut Vec<u8>, kind: u8) -> &mut Vec<u8> {
    out.push(kind);
    out
}

fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| write_u64(out, number));
}

fn put_lineage(out: &mut Vec<u8>, Lineage { uid, fork }: Lineage) {
    put_numbers(out, [uid.0, uid.1, fork]);
}

fn read_lineage(fields: &mut Fields<'_>) -> Lineage {
    Lineage { uid: Uid(fields.varint(), fields.varint()), fork: fields.varint() }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Copies the bytes, because a key-value pair outlives the message that has brought the pair.
fn read_bytes(fields: &mut Fields<'_>) -> Bytes {
    let length = fields.count(1);
    Bytes::copy_from_slice(fields.bytes(length))
}

fn read_flag(fields: &mut Fields<'_>) -> bool {
    let flag = fields.u8();
    fields.require(flag <= 1);
    flag == 1
}

/// The offset leaves room for any batch.
fn read_offset(fields: &mut Fields<'_>) -> u64 {
    let offset = fields.varint();
    fields.require(offset <= OFFSET_MAX / 2);
    offset
}
