// SPDX-License-Identifier: Apache-2.0
//! The durable state of mirrors on one shard: the orders about roles, and each partition's gaps and orphans.
//!
//! Owns: the key-value pairs, and the table that the catalog carries to every node.
//!
//! ```text
//! key (big-endian)                      value (little-endian)
//! 0x80 | namespace u64 | topic id 16 B  role u8 | term u64 | primary site 16 B | home shard u32 | number u64
//!                                       | is settled u8 | promotion u8: 0 none, 1 planned, 2 forced | gap offsets u32
//! 0x81 | partition u64                  topic id 16 B | index u32 | last seen ms u64 | list of gaps | list of ranges
//! ```
//! The zero topic id stands for the whole namespace. `format/v1/history.rs` lays the lists out.

use crate::api::kv_pair::KvPair;
use crate::format::v1::fields::Fields;
use crate::format::v1::history::{put_gaps, put_range, read_gaps, read_range};
use crate::mirror::logs::{Gap, OrphanRange};
use crate::mirror::{GapList, SiteId, SiteRole, SiteStatus};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::{NamespaceId, Offset, PartitionId, ShardId, TopicId, varint};
use rpds::RedBlackTreeMapSync;

/// The store number of the table, as stored.
pub const SITES: u8 = 143;

const ORDER: u8 = 0x80;
const HISTORY: u8 = 0x81;

/// The object of an order: a namespace, or one topic of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Scope {
    pub namespace: NamespaceId,
    /// [`TopicId::NONE`] stands for all topics.
    pub topic: TopicId,
}

/// A home shard's latest order about a scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Order {
    pub site_status: SiteStatus,
    pub home_shard: ShardId,
    /// Grows with each order of the scope, so that a shard ignores a repeat.
    pub number: u64,
    /// Set if the order makes a mirror the primary.
    pub promotion: Option<Promotion>,
    /// False until every shard has done its part of the change (`shard/mirror/roles.rs`).
    pub is_settled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Promotion {
    /// The mirror holds everything that the old primary had.
    Planned,
    Forced {
        gap_offsets: u32,
    },
}

/// The marks that promotions have left on one partition. The partition's home shard keeps a copy of the gaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct History {
    pub topic: TopicId,
    pub index: u32,
    /// For a compacted partition of a mirror: a wall-clock time at which the link still worked, or 0.
    pub last_seen_ms: u64,
    /// Ascending. A mirror also knows the gaps that it has not reached yet.
    pub gaps: Vec<Gap>,
    pub orphans: Vec<OrphanRange>,
}

/// The orders and partition histories of one shard. The maps are persistent, so a clone takes constant time.
#[derive(Clone, Debug, Default)]
pub struct SiteTable {
    pub(super) orders: RedBlackTreeMapSync<Scope, Order>,
    pub(super) histories: RedBlackTreeMapSync<PartitionId, History>,
}

/// The namespace of a client, also for the hidden twin that holds delayed records and kept topics.
pub(crate) fn visible(namespace: NamespaceId) -> NamespaceId {
    NamespaceId(namespace.0.min(!namespace.0))
}

impl Scope {
    pub(crate) fn of(namespace: NamespaceId) -> Scope {
        Scope { namespace, topic: TopicId::NONE }
    }

    pub(crate) fn pair(self, order: Option<&Order>) -> KvPair {
        let key = [&[ORDER][..], &self.namespace.0.to_be_bytes(), &self.topic.0].concat();
        KvPair { key: key.into(), value: order.map(Order::encode) }
    }
}

impl Order {
    /// A change takes effect only once it is settled.
    fn role(&self) -> SiteRole {
        if self.is_settled { self.site_status.role } else { SiteRole::Stopped }
    }

    pub(super) fn encode(&self) -> Bytes {
        let (promotion, gap_offsets) = match self.promotion {
            None => (0, 0),
            Some(Promotion::Planned) => (1, 0),
            Some(Promotion::Forced { gap_offsets }) => (2, gap_offsets),
        };
        let SiteStatus { role, term, primary } = self.site_status;
        let term = term.to_le_bytes();
        let number = self.number.to_le_bytes();
        let flags = [self.is_settled.into(), promotion];
        [
            &[role as u8][..],
            &term,
            &primary.0,
            &self.home_shard.0.to_le_bytes(),
            &number,
            &flags,
            &gap_offsets.to_le_bytes(),
        ]
        .concat()
        .into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Order> {
        let mut fields = Fields::of(value);
        let role = *[SiteRole::Primary, SiteRole::Stopped, SiteRole::Mirror].get(usize::from(fields.u8()))?;
        let site_status = SiteStatus { role, term: fields.u64(), primary: SiteId(fields.id()) };
        let home_shard = ShardId(fields.u32());
        let number = fields.u64();
        let is_settled = fields.u8() == 1;
        let promotion = match (fields.u8(), fields.u32()) {
            (0, _) => None,
            (1, _) => Some(Promotion::Planned),
            (2, gap_offsets) => Some(Promotion::Forced { gap_offsets }),
            _ => return None,
        };
        fields.end().ok().map(|()| Order { site_status, home_shard, number, promotion, is_settled })
    }
}

impl History {
    pub(crate) fn pair(partition: PartitionId, history: Option<&History>) -> KvPair {
        KvPair {
            key: [&[HISTORY][..], &partition.0.to_be_bytes()].concat().into(),
            value: history.map(History::encode),
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = [&self.topic.0[..], &self.index.to_le_bytes(), &self.last_seen_ms.to_le_bytes()].concat();
        put_gaps(&mut out, &self.gaps);
        varint::write_u64(&mut out, self.orphans.len() as u64);
        self.orphans.iter().for_each(|one| put_range(&mut out, one.from, one.to, &one.aborted));
        out.into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<History> {
        let mut fields = Fields::of(value);
        let topic = TopicId(fields.id());
        let index = fields.u32();
        let last_seen_ms = fields.u64();
        let gaps = read_gaps(&mut fields);
        let orphans = (0..fields.count(3)).map(|_| read_range(&mut fields)).collect();
        fields.end().ok().map(|()| History { topic, index, last_seen_ms, gaps, orphans })
    }
}

pub(super) enum Key {
    Order(Scope),
    History(PartitionId),
}

impl Key {
    pub(super) fn decode(key: &[u8]) -> Option<Key> {
        let mut fields = Fields::of(key);
        let key = match (fields.u8(), fields.u64().swap_bytes()) {
            (ORDER, id) => Key::Order(Scope { namespace: NamespaceId(id), topic: TopicId(fields.id()) }),
            (HISTORY, id) => Key::History(PartitionId(id)),
            _ => return None,
        };
        fields.end().ok().map(|()| key)
    }
}

impl SiteTable {
    /// True if the shard has no order about roles, so that every namespace is primary here.
    #[inline]
    pub fn has_no_orders(&self) -> bool {
        self.orders.is_empty()
    }

    #[inline]
    pub fn role(&self, namespace: NamespaceId) -> SiteRole {
        if self.has_no_orders() { SiteRole::Primary } else { self.site_status(namespace).role }
    }

    /// The site status with the role that the shard obeys now.
    #[inline(never)]
    pub fn site_status(&self, namespace: NamespaceId) -> SiteStatus {
        let order = self.order(Scope::of(visible(namespace)));
        order.map_or_else(SiteStatus::default, |order| SiteStatus { role: order.role(), ..order.site_status })
    }

    pub fn order(&self, scope: Scope) -> Option<Order> {
        self.orders.get(&scope).copied()
    }

    pub fn orders(&self) -> impl Iterator<Item = (Scope, Order)> {
        self.orders.iter().map(|(scope, order)| (*scope, *order))
    }

    pub fn history(&self, partition: PartitionId) -> Option<&History> {
        self.histories.get(&partition)
    }

    pub fn histories(&self) -> impl Iterator<Item = (PartitionId, &History)> {
        self.histories.iter().map(|(id, history)| (*id, history))
    }

    pub fn gaps(&self, partition: PartitionId) -> &[Gap] {
        self.history(partition).map_or(&[], |history| &history.gaps)
    }

    pub fn gap_list(&self, partition: PartitionId) -> GapList {
        GapList(self.gaps(partition).iter().map(|gap| gap.from.0..gap.to.0).collect())
    }

    /// The number of offsets in `from..to` that lie in no gap.
    #[inline]
    pub(crate) fn offsets_between(&self, partition: PartitionId, from: Offset, to: Offset) -> u64 {
        match self.histories.is_empty() {
            true => to.0.saturating_sub(from.0),
            false => self.gap_list(partition).count_in(from.0..to.0),
        }
    }

    /// The namespaces that this site has given up since an earlier table, on every shard.
    pub(crate) fn left_since(&self, before: &SiteTable) -> Vec<NamespaceId> {
        let has_left = |order: &Order| order.is_settled && order.site_status.role != SiteRole::Primary;
        let is_new = |scope: &Scope| !before.orders.get(scope).is_some_and(has_left);
        let changed = changed(&self.orders, &before.orders);
        changed
            .filter(|(scope, order)| order.is_some_and(has_left) && is_new(scope))
            .map(|(it, _)| it.namespace)
            .collect()
    }

    /// The first offset that retention and compaction must spare.
    pub fn orphans_from(&self, partition: PartitionId) -> Option<Offset> {
        self.history(partition)?.orphans.iter().map(OrphanRange::first).min()
    }

    /// Ignores a key-value pair with another kind of key.
    pub(crate) fn fold(&mut self, pair: &KvPair) {
        let value = pair.value.as_deref();
        match Key::decode(&pair.key) {
            Some(Key::Order(scope)) => match value.and_then(Order::decode) {
                Some(order) => self.orders.insert_mut(scope, order),
                None => drop(self.orders.remove_mut(&scope)),
            },
            Some(Key::History(id)) => match value.and_then(History::decode) {
                Some(history) => self.histories.insert_mut(id, history),
                None => drop(self.histories.remove_mut(&id)),
            },
            None => {}
        }
    }

    /// The key-value pairs that turn `before` into this table. An unchanged clone costs nothing.
    pub(crate) fn since(&self, before: &SiteTable) -> Vec<KvPair> {
        let orders = changed(&self.orders, &before.orders).map(|(scope, order)| scope.pair(order));
        orders.chain(changed(&self.histories, &before.histories).map(|(id, row)| History::pair(id, row))).collect()
    }
}

fn changed<'a, K: Ord + Copy, V: PartialEq>(
    map: &'a RedBlackTreeMapSync<K, V>,
    before: &'a RedBlackTreeMapSync<K, V>,
) -> impl Iterator<Item = (K, Option<&'a V>)> {
    let is_changed = !map.ptr_eq(before);
    let put = map.iter().take_while(move |_| is_changed).filter(|(key, value)| before.get(*key) != Some(*value));
    let removed = before.keys().take_while(move |_| is_changed).filter(|key| !map.contains_key(*key));
    put.map(|(key, value)| (*key, Some(value))).chain(removed.map(|key| (*key, None)))
}
