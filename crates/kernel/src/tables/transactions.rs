// SPDX-License-Identifier: Apache-2.0
//! The writers of a cell: each name's producer id, epoch and latest transaction, with the partitions that have joined.
//!
//! Owns: the notes that store this state, and the rules for epochs. Must not know: markers, links or timers
//! (`shard/transactions/`).
//!
//! ```text
//! note key (big-endian)                 value (little-endian)
//! 0 | namespace u64 | name, to the end  producer u64 | epoch i16 | timeout ms u32 | since ms u64
//!                                       | status u8: 0 aborted, 1 committed, 2 open, 3 fresh
//!                                       | [cause u8: 0 begin, 1 end | previous producer u64 | previous epoch i16]
//! 1 | producer u64 | partition u64      shard u32 | topic id 16 B | index u32
//! ```
//! Source of the rules: KIP-98, KIP-360 and KIP-890 (behaviour).

use crate::api::command::Ctx;
use crate::api::coordinator::{Coordinator, Decision, Mirroring, Note};
use crate::api::error::WriterError;
use crate::api::live_state::Parting;
use crate::api::transaction::{Identity, Marker, Status};
use crate::format::v1::fields::Fields;
use crate::log::transactions::OPEN_BYTES;
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::{NamespaceId, Now, PartitionId, ProducerEpoch, ProducerId, ShardId, Ticket, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The coordinator number of the writers, as stored.
pub const WRITERS: u8 = 131;

const WRITER: u8 = 0;
const JOINED: u8 = 1;
const OPEN: u8 = 2;
const FRESH: u8 = 3;

/// A writer's rows in half-empty trees, here and among the shard's timers.
const WRITER_BYTES: usize = 560;
/// A joined partition's row. The payer also pays for the partition's own entry, which counts on that shard.
const JOINED_BYTES: usize = 96;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriterName {
    pub namespace: NamespaceId,
    pub name: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    pub producer: Identity,
    pub timeout_ms: u32,
    pub status: Status,
    /// Wall-clock time at which the writer got its status.
    pub since_ms: u64,
    /// The identity before the last raise of the epoch, if its owner may still repeat a request.
    pub previous: Option<(Identity, Cause)>,
}

/// The request that has raised a writer's epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Begin = 0,
    /// A timeout and an operator's abort count as an end.
    End = 1,
}

/// A partition of an open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    pub shard: ShardId,
    pub topic: TopicId,
    pub index: u32,
}

/// The meaning of a request to end a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Decides,
    /// The same outcome was decided before.
    Repeats,
}

impl Writer {
    /// Checks that `producer` is the writer's present identity.
    pub(crate) fn check(&self, producer: Identity) -> Result<(), WriterError> {
        if producer == self.producer {
            return Ok(());
        }
        let was_own = self.previous.is_some_and(|(previous, _)| previous.id == producer.id);
        Err(if producer.id == self.producer.id || was_own { WriterError::Fenced } else { WriterError::Unknown })
    }

    pub(crate) fn ending(&self, producer: Identity, marker: Marker, bumps: bool) -> Result<Ending, WriterError> {
        let is_same = self.status == Status::Ended(marker) && !planted(Bug::RepeatedCommitRefused);
        let repeats = if is_same { Ok(Ending::Repeats) } else { Err(WriterError::NotOpen) };
        if bumps && self.previous == Some((producer, Cause::End)) && matches!(self.status, Status::Ended(_)) {
            return repeats;
        }
        self.check(producer)?;
        match (self.status, marker) {
            (Status::Open, _) => Ok(Ending::Decides),
            // The raised epoch fences a publish whose join is still on its way.
            (_, Marker::Abort) if bumps => Ok(Ending::Decides),
            (_, Marker::Commit) if bumps => Err(WriterError::NotOpen),
            _ => repeats,
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(34);
        put_identity(&mut out, self.producer);
        out.extend_from_slice(&self.timeout_ms.to_le_bytes());
        out.extend_from_slice(&self.since_ms.to_le_bytes());
        out.push(match self.status {
            Status::Ended(marker) => marker as u8,
            Status::Open => OPEN,
            Status::Fresh => FRESH,
        });
        if let Some((previous, cause)) = self.previous {
            out.push(cause as u8);
            put_identity(&mut out, previous);
        }
        out.into()
    }

    fn decode(value: &[u8]) -> Option<Writer> {
        let mut fields = Fields::of(value);
        let producer = read_identity(&mut fields);
        let timeout_ms = fields.u32();
        let since_ms = fields.u64();
        let status = match fields.u8() {
            OPEN => Status::Open,
            FRESH => Status::Fresh,
            number => Status::Ended(Marker::from_number(number)?),
        };
        let mut previous = None;
        if !fields.is_empty() {
            let cause = *[Cause::Begin, Cause::End].get(usize::from(fields.u8()))?;
            previous = Some((read_identity(&mut fields), cause));
        }
        fields.end().ok().map(|()| Writer { producer, timeout_ms, status, since_ms, previous })
    }
}

fn put_identity(out: &mut Vec<u8>, identity: Identity) {
    out.extend_from_slice(&identity.id.0.to_le_bytes());
    out.extend_from_slice(&identity.epoch.0.to_le_bytes());
}

fn read_identity(fields: &mut Fields<'_>) -> Identity {
    Identity { id: ProducerId(fields.u64() as i64), epoch: ProducerEpoch(fields.i16()) }
}

impl Joined {
    pub(crate) fn encode(&self) -> Bytes {
        [&self.shard.0.to_le_bytes()[..], &self.topic.0, &self.index.to_le_bytes()].concat().into()
    }

    fn decode(value: &[u8]) -> Option<Joined> {
        let mut fields = Fields::of(value);
        let joined = Joined { shard: ShardId(fields.u32()), topic: TopicId(fields.id()), index: fields.u32() };
        fields.end().ok().map(|()| joined)
    }
}

/// The subject of a note.
#[derive(Clone, Debug)]
pub enum Key {
    Writer(WriterName),
    Joined(ProducerId, PartitionId),
}

impl Key {
    pub fn note(&self, value: Option<Bytes>) -> Note {
        let key = match self {
            Key::Writer(WriterName { namespace, name }) => {
                [&[WRITER][..], &namespace.0.to_be_bytes(), name.as_bytes()].concat()
            }
            Key::Joined(producer, partition) => {
                [&[JOINED][..], &producer.0.to_be_bytes(), &partition.0.to_be_bytes()].concat()
            }
        };
        Note { key: key.into(), value }
    }

    fn decode(key: &[u8]) -> Option<Key> {
        let (kind, rest) = key.split_first()?;
        let (number, rest) = rest.split_first_chunk().map(|(number, rest)| (u64::from_be_bytes(*number), rest))?;
        match *kind {
            WRITER => Some(Key::Writer(WriterName {
                namespace: NamespaceId(number),
                name: str::from_utf8(rest).ok()?.into(),
            })),
            JOINED => {
                Some(Key::Joined(ProducerId(number as i64), PartitionId(u64::from_be_bytes(rest.try_into().ok()?))))
            }
            _ => None,
        }
    }
}

/// The writers of all namespaces of one cell.
#[derive(Debug, Default)]
pub struct Writers {
    by_name: BTreeMap<WriterName, Writer>,
    names: BTreeMap<ProducerId, WriterName>,
    /// The writers with and without an open transaction, each by `since_ms`.
    open: BTreeSet<(u64, ProducerId)>,
    idle: BTreeSet<(u64, ProducerId)>,
    joined: BTreeMap<(ProducerId, PartitionId), Joined>,
    joined_counts: BTreeMap<ProducerId, usize>,
    name_bytes: usize,
}

impl Writers {
    pub fn get(&self, name: &WriterName) -> Option<Writer> {
        self.by_name.get(name).copied()
    }

    pub fn with_id(&self, producer: ProducerId) -> Option<(WriterName, Writer)> {
        let name = self.names.get(&producer)?;
        Some((name.clone(), self.get(name)?))
    }

    pub(crate) fn count(&self) -> usize {
        self.by_name.len()
    }

    /// The writers of a namespace, sorted by name.
    pub(crate) fn of(&self, namespace: NamespaceId) -> impl Iterator<Item = (&WriterName, &Writer)> {
        let first = WriterName { namespace, name: "".into() };
        self.by_name.range(first..).take_while(move |(name, _)| name.namespace == namespace)
    }

    /// The open transactions with their starts, oldest first.
    pub fn open(&self) -> &BTreeSet<(u64, ProducerId)> {
        &self.open
    }

    /// The writers without an open transaction, longest idle first.
    pub(crate) fn idle(&self) -> &BTreeSet<(u64, ProducerId)> {
        &self.idle
    }

    pub fn joined(&self, producer: ProducerId) -> impl Iterator<Item = (PartitionId, Joined)> {
        let rows = self.joined.range((producer, PartitionId(0))..=(producer, PartitionId(u64::MAX)));
        rows.map(|((_, partition), joined)| (*partition, *joined))
    }

    pub fn has_joined(&self, producer: ProducerId, partition: PartitionId) -> bool {
        self.joined.contains_key(&(producer, partition))
    }

    pub(crate) fn joined_count(&self, producer: ProducerId) -> usize {
        self.joined_counts.get(&producer).copied().unwrap_or(0)
    }

    fn set_writer(&mut self, name: WriterName, writer: Option<Writer>) {
        if let Some(before) = self.by_name.remove(&name) {
            self.name_bytes -= name.name.len();
            self.names.remove(&before.producer.id);
            self.by_status(&before).remove(&(before.since_ms, before.producer.id));
        }
        if let Some(writer) = writer {
            self.name_bytes += name.name.len();
            self.names.insert(writer.producer.id, name.clone());
            self.by_status(&writer).insert((writer.since_ms, writer.producer.id));
            self.by_name.insert(name, writer);
        }
    }

    fn by_status(&mut self, writer: &Writer) -> &mut BTreeSet<(u64, ProducerId)> {
        if writer.status == Status::Open { &mut self.open } else { &mut self.idle }
    }

    fn set_joined(&mut self, producer: ProducerId, partition: PartitionId, joined: Option<Joined>) {
        let before = match joined {
            Some(joined) => self.joined.insert((producer, partition), joined),
            None => self.joined.remove(&(producer, partition)),
        };
        match self.joined_count(producer) + usize::from(joined.is_some()) - usize::from(before.is_some()) {
            0 => self.joined_counts.remove(&producer),
            count => self.joined_counts.insert(producer, count),
        };
    }
}

impl Coordinator for Writers {
    fn which(&self) -> u8 {
        WRITERS
    }

    /// No transaction stays open through a promotion, so a mirror needs no joined partitions.
    fn mirroring(&self, key: &[u8]) -> Mirroring {
        if key.first() == Some(&WRITER) { Mirroring::AFTER_KIND } else { Mirroring::Stays }
    }

    /// Two sites may have issued the same producer id before either had a prefix.
    fn fits_mirrored(&self, note: &Note) -> bool {
        let (Some(Key::Writer(name)), Some(writer)) =
            (Key::decode(&note.key), note.value.as_deref().and_then(Writer::decode))
        else {
            return true;
        };
        self.names.get(&writer.producer.id).is_none_or(|known| *known == name)
    }

    fn hand_over(&self) -> Parting {
        Parting::default()
    }

    /// The shard writes the notes, so a request changes nothing.
    fn handle(&mut self, _now: Now, ctx: &Ctx, ticket: Ticket, _input: &Bytes) -> Decision {
        Decision { replies: vec![(ctx.holder, ticket, Bytes::new())], ..Decision::default() }
    }

    fn held_bytes(&self) -> u64 {
        (self.by_name.len() * WRITER_BYTES + self.name_bytes + self.joined.len() * JOINED_BYTES) as u64
    }

    fn note_bytes(&self, key: &[u8], _value: &[u8]) -> u64 {
        if key.first() == Some(&WRITER) {
            return (WRITER_BYTES + key.len()) as u64;
        }
        let Some(Key::Joined(producer, _)) = Key::decode(key) else { return 0 };
        (JOINED_BYTES + OPEN_BYTES + self.names.get(&producer).map_or(0, |name| name.name.len())) as u64
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        match Key::decode(key) {
            Some(Key::Writer(_)) => value.is_none_or(|value| Writer::decode(value).is_some()),
            Some(Key::Joined(..)) => value.is_none_or(|value| Joined::decode(value).is_some()),
            None => false,
        }
    }

    fn apply(&mut self, note: &Note) {
        let value = note.value.as_deref();
        match Key::decode(&note.key) {
            Some(Key::Writer(name)) => self.set_writer(name, value.and_then(Writer::decode)),
            Some(Key::Joined(producer, id)) => self.set_joined(producer, id, value.and_then(Joined::decode)),
            None => {}
        }
    }

    fn snapshot(&self, emit: &mut dyn FnMut(Note)) {
        for (name, writer) in &self.by_name {
            emit(Key::Writer(name.clone()).note(Some(writer.encode())));
        }
        for ((producer, partition), joined) in &self.joined {
            emit(Key::Joined(*producer, *partition).note(Some(joined.encode())));
        }
    }

    fn note(&self, key: &Bytes) -> Option<Bytes> {
        match Key::decode(key)? {
            Key::Writer(name) => self.by_name.get(&name).map(Writer::encode),
            Key::Joined(producer, partition) => self.joined.get(&(producer, partition)).map(Joined::encode),
        }
    }
}
