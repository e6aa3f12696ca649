// SPDX-License-Identifier: Apache-2.0
//! The transactional ids of a home shard: each name's producer id, epoch and latest transaction, with the
//! partitions that have joined.
//!
//! Owns: the key-value pairs that store this state, and the rules for epochs. Must not know: markers, links or timers
//! (`shard/transactions/`).
//!
//! ```text
//! pair key (big-endian)                 value (little-endian)
//! 0 | namespace u64 | name, to the end  producer u64 | epoch i16 | timeout ms u32 | since ms u64
//!                                       | status u8: 0 aborted, 1 committed, 2 open, 3 fresh
//!                                       | [cause u8: 0 begin, 1 end | previous producer u64 | previous epoch i16]
//! 1 | producer u64 | partition u64      shard u32 | topic id 16 B | index u32
//! ```
//! Source of the rules: KIP-98, KIP-360 and KIP-890 (behaviour).

use crate::api::coordinator::{KvPair, Mirroring, StateStore};
use crate::api::error::TransactionalIdError;
use crate::api::transaction::{Marker, ProducerIdAndEpoch, Status};
use crate::format::v1::fields::Fields;
use crate::log::transactions::OPEN_BYTES;
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::{NamespaceId, PartitionId, ProducerEpoch, ProducerId, ShardId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The store number of the transactional ids, as stored.
pub const TRANSACTIONS: u8 = 131;

const METADATA: u8 = 0;
const JOINED: u8 = 1;
const OPEN: u8 = 2;
const FRESH: u8 = 3;

/// A transactional id's rows in half-empty trees, here and among the shard's timers.
const METADATA_BYTES: usize = 560;
/// A joined partition's row. The account also pays for the partition's own entry, which counts on that shard.
const JOINED_BYTES: usize = 96;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionalId {
    pub namespace: NamespaceId,
    pub name: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionMetadata {
    pub producer: ProducerIdAndEpoch,
    pub timeout_ms: u32,
    pub status: Status,
    /// Wall-clock time at which the transactional id got its status.
    pub since_ms: u64,
    /// The identity before the last raise of the epoch, if its owner may still repeat a request.
    pub previous: Option<(ProducerIdAndEpoch, Cause)>,
}

/// The request that has raised a transactional id's epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    InitProducer = 0,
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

impl TransactionMetadata {
    /// Checks that `producer` is the transactional id's present identity.
    pub(crate) fn check(&self, producer: ProducerIdAndEpoch) -> Result<(), TransactionalIdError> {
        if producer == self.producer {
            return Ok(());
        }
        let was_own = self.previous.is_some_and(|(previous, _)| previous.id == producer.id);
        Err(if producer.id == self.producer.id || was_own {
            TransactionalIdError::Fenced
        } else {
            TransactionalIdError::Unknown
        })
    }

    pub(crate) fn ending(
        &self,
        producer: ProducerIdAndEpoch,
        marker: Marker,
        bumps: bool,
    ) -> Result<Ending, TransactionalIdError> {
        let is_same = self.status == Status::Ended(marker) && !planted(Bug::RepeatedCommitRefused);
        let repeats = if is_same { Ok(Ending::Repeats) } else { Err(TransactionalIdError::NotOpen) };
        if bumps && self.previous == Some((producer, Cause::End)) && matches!(self.status, Status::Ended(_)) {
            return repeats;
        }
        self.check(producer)?;
        match (self.status, marker) {
            (Status::Open, _) => Ok(Ending::Decides),
            // The raised epoch fences a publish whose join is still on its way.
            (_, Marker::Abort) if bumps => Ok(Ending::Decides),
            (_, Marker::Commit) if bumps => Err(TransactionalIdError::NotOpen),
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

    fn decode(value: &[u8]) -> Option<TransactionMetadata> {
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
            let cause = *[Cause::InitProducer, Cause::End].get(usize::from(fields.u8()))?;
            previous = Some((read_identity(&mut fields), cause));
        }
        fields.end().ok().map(|()| TransactionMetadata { producer, timeout_ms, status, since_ms, previous })
    }
}

fn put_identity(out: &mut Vec<u8>, identity: ProducerIdAndEpoch) {
    out.extend_from_slice(&identity.id.0.to_le_bytes());
    out.extend_from_slice(&identity.epoch.0.to_le_bytes());
}

fn read_identity(fields: &mut Fields<'_>) -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { id: ProducerId(fields.u64() as i64), epoch: ProducerEpoch(fields.i16()) }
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

/// The subject of a key-value pair.
#[derive(Clone, Debug)]
pub enum Key {
    Metadata(TransactionalId),
    Joined(ProducerId, PartitionId),
}

impl Key {
    pub fn pair(&self, value: Option<Bytes>) -> KvPair {
        let key = match self {
            Key::Metadata(TransactionalId { namespace, name }) => {
                [&[METADATA][..], &namespace.0.to_be_bytes(), name.as_bytes()].concat()
            }
            Key::Joined(producer, partition) => {
                [&[JOINED][..], &producer.0.to_be_bytes(), &partition.0.to_be_bytes()].concat()
            }
        };
        KvPair { key: key.into(), value }
    }

    fn decode(key: &[u8]) -> Option<Key> {
        let (kind, rest) = key.split_first()?;
        let (number, rest) = rest.split_first_chunk().map(|(number, rest)| (u64::from_be_bytes(*number), rest))?;
        match *kind {
            METADATA => Some(Key::Metadata(TransactionalId {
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

/// The transactional ids of all namespaces of one home shard.
#[derive(Debug, Default)]
pub struct TransactionTable {
    by_name: BTreeMap<TransactionalId, TransactionMetadata>,
    names: BTreeMap<ProducerId, TransactionalId>,
    /// The transactional ids with and without an open transaction, each by `since_ms`.
    open: BTreeSet<(u64, ProducerId)>,
    idle: BTreeSet<(u64, ProducerId)>,
    joined: BTreeMap<(ProducerId, PartitionId), Joined>,
    joined_counts: BTreeMap<ProducerId, usize>,
    name_bytes: usize,
}

impl TransactionTable {
    pub fn get(&self, name: &TransactionalId) -> Option<TransactionMetadata> {
        self.by_name.get(name).copied()
    }

    pub fn with_id(&self, producer: ProducerId) -> Option<(TransactionalId, TransactionMetadata)> {
        let name = self.names.get(&producer)?;
        Some((name.clone(), self.get(name)?))
    }

    pub(crate) fn count(&self) -> usize {
        self.by_name.len()
    }

    /// The transactional ids of a namespace, sorted by name.
    pub(crate) fn of(&self, namespace: NamespaceId) -> impl Iterator<Item = (&TransactionalId, &TransactionMetadata)> {
        let first = TransactionalId { namespace, name: "".into() };
        self.by_name.range(first..).take_while(move |(name, _)| name.namespace == namespace)
    }

    /// The open transactions with their starts, oldest first.
    pub fn open(&self) -> &BTreeSet<(u64, ProducerId)> {
        &self.open
    }

    /// The transactional ids without an open transaction, longest idle first.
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

    fn set_metadata(&mut self, name: TransactionalId, metadata: Option<TransactionMetadata>) {
        if let Some(before) = self.by_name.remove(&name) {
            self.name_bytes -= name.name.len();
            self.names.remove(&before.producer.id);
            self.by_status(&before).remove(&(before.since_ms, before.producer.id));
        }
        if let Some(metadata) = metadata {
            self.name_bytes += name.name.len();
            self.names.insert(metadata.producer.id, name.clone());
            self.by_status(&metadata).insert((metadata.since_ms, metadata.producer.id));
            self.by_name.insert(name, metadata);
        }
    }

    fn by_status(&mut self, metadata: &TransactionMetadata) -> &mut BTreeSet<(u64, ProducerId)> {
        if metadata.status == Status::Open { &mut self.open } else { &mut self.idle }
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

    /// False for a mirrored pair whose producer id belongs to another transactional id here. The mirror leaves that
    /// pair out. Two sites may have issued the same producer id before either had a prefix.
    pub(crate) fn fits_mirrored(&self, pair: &KvPair) -> bool {
        let (Some(Key::Metadata(name)), Some(metadata)) =
            (Key::decode(&pair.key), pair.value.as_deref().and_then(TransactionMetadata::decode))
        else {
            return true;
        };
        self.names.get(&metadata.producer.id).is_none_or(|known| *known == name)
    }
}

impl StateStore for TransactionTable {
    fn which(&self) -> u8 {
        TRANSACTIONS
    }

    /// No transaction stays open through a promotion, so a mirror needs no joined partitions.
    fn mirroring(&self, key: &[u8]) -> Mirroring {
        if key.first() == Some(&METADATA) { Mirroring::AFTER_KIND } else { Mirroring::Stays }
    }

    fn held_bytes(&self) -> u64 {
        (self.by_name.len() * METADATA_BYTES + self.name_bytes + self.joined.len() * JOINED_BYTES) as u64
    }

    fn pair_bytes(&self, key: &[u8], _value: &[u8]) -> u64 {
        if key.first() == Some(&METADATA) {
            return (METADATA_BYTES + key.len()) as u64;
        }
        let Some(Key::Joined(producer, _)) = Key::decode(key) else { return 0 };
        (JOINED_BYTES + OPEN_BYTES + self.names.get(&producer).map_or(0, |name| name.name.len())) as u64
    }

    fn knows(&self, key: &[u8], value: Option<&[u8]>) -> bool {
        match Key::decode(key) {
            Some(Key::Metadata(_)) => value.is_none_or(|value| TransactionMetadata::decode(value).is_some()),
            Some(Key::Joined(..)) => value.is_none_or(|value| Joined::decode(value).is_some()),
            None => false,
        }
    }

    fn apply(&mut self, pair: &KvPair) {
        let value = pair.value.as_deref();
        match Key::decode(&pair.key) {
            Some(Key::Metadata(name)) => self.set_metadata(name, value.and_then(TransactionMetadata::decode)),
            Some(Key::Joined(producer, id)) => self.set_joined(producer, id, value.and_then(Joined::decode)),
            None => {}
        }
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (name, metadata) in &self.by_name {
            emit(Key::Metadata(name.clone()).pair(Some(metadata.encode())));
        }
        for ((producer, partition), joined) in &self.joined {
            emit(Key::Joined(*producer, *partition).pair(Some(joined.encode())));
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        match Key::decode(key)? {
            Key::Metadata(name) => self.by_name.get(&name).map(TransactionMetadata::encode),
            Key::Joined(producer, partition) => self.joined.get(&(producer, partition)).map(Joined::encode),
        }
    }
}
