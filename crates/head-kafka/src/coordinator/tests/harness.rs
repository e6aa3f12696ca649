// SPDX-License-Identifier: Apache-2.0
//! The test harness: the coordinator, its key-value pairs in a map, and a manual clock.

use crate::coordinator::messages::{Answer, Ask};
use crate::coordinator::{GroupSettings, Groups};
use crate::wire::Uuid;
use bytes::Bytes;
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, DECISION_BYTES_MAX, Decision, KvPair, ShardChange, StateStore,
};
use kernel::auth::Principal;
use kernel::catalog::{Placement, Topic};
use kernel::limits::capacity::Capacity;
use kernel::{Catalog, Ctx};
use model::{ConnectionId, NamespaceId, Now, PartitionId, RequestId, ShardId, TopicId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An answer with its recipient and request id.
pub type Answered = (ConnectionId, RequestId, Answer);

pub struct Harness {
    pub groups: Groups,
    pub settings: GroupSettings,
    pub now: Now,
    /// The key-value pairs that the WAL would hold.
    pub pairs: BTreeMap<Bytes, Bytes>,
    pub last_request_id: u64,
    /// The caller of the next requests.
    pub principal: Principal,
    /// The caller's capacity.
    pub capacity: Capacity,
    pub catalog: Catalog,
    /// The number of key-value pairs written so far.
    pub pair_count: usize,
    /// Checks all invariants after every decision. Off in large tests, for speed.
    pub is_strict: bool,
}

/// Derives a topic id from a name.
pub fn topic_id(name: &str) -> TopicId {
    let mut id = [0; 16];
    for (at, byte) in name.bytes().enumerate().take(16) {
        id[at] = byte;
    }
    TopicId(id)
}

impl Harness {
    pub fn new(settings: GroupSettings) -> Harness {
        Harness {
            groups: Groups::new(settings.clone()),
            settings,
            now: Now { mono_us: 5, wall_ms: 1_700_000_000_000 },
            pairs: BTreeMap::new(),
            last_request_id: 0,
            principal: Principal::Anonymous,
            capacity: Capacity::default(),
            catalog: Catalog::default(),
            pair_count: 0,
            is_strict: true,
        }
    }

    /// Sends a request whose node knows the same topics as the shard: a topic with offsets exists.
    pub fn ask(&mut self, connection: u64, ask: &Ask) -> Vec<Answered> {
        let ids: Vec<Uuid> = match ask {
            Ask::Commit(commit) | Ask::Advance(commit) => commit.topics.iter().map(|topic| topic.topic_id).collect(),
            Ask::FetchOffsets(fetch) => fetch.topics.iter().flatten().map(|topic| topic.topic_id).collect(),
            Ask::DeleteOffsets(delete) => delete.topics.iter().map(|topic| topic.topic_id).collect(),
            _ => Vec::new(),
        };
        for id in ids {
            if self.groups.topics.with_id(NamespaceId::DEFAULT, TopicId(id)).is_none() {
                self.put_topic(String::from_utf8_lossy(&id).trim_end_matches('\0'), 1);
            }
        }
        self.ask_verbatim(connection, ask)
    }

    pub fn ask_verbatim(&mut self, connection: u64, ask: &Ask) -> Vec<Answered> {
        self.last_request_id += 1;
        let ctx = Ctx {
            principal: self.principal.clone(),
            namespace: NamespaceId::DEFAULT,
            connection: ConnectionId(connection),
        };
        let call = CoordinatorCall {
            now: self.now,
            ctx: &ctx,
            request_id: RequestId(self.last_request_id),
            input: &ask.encode(),
            capacity: &self.capacity,
        };
        let decision = self.groups.handle(call);
        self.decided(decision)
    }

    fn decided(&mut self, decision: Decision) -> Vec<Answered> {
        let bytes: usize =
            decision.pairs.iter().map(|pair| 32 + pair.key.len() + pair.value.as_ref().map_or(0, Bytes::len)).sum();
        assert!(bytes <= DECISION_BYTES_MAX, "a decision of {bytes} bytes");
        self.pair_count += decision.pairs.len();
        for pair in decision.pairs {
            self.groups.apply(&pair);
            match pair.value {
                Some(value) => self.pairs.insert(pair.key, value),
                None => self.pairs.remove(&pair.key),
            };
        }
        if self.is_strict {
            self.check();
        }
        let decode = |bytes| Answer::decode(bytes).expect("an answer");
        decision
            .replies
            .into_iter()
            .map(|(connection, request_id, bytes)| (connection, request_id, decode(bytes)))
            .collect()
    }

    /// Asserts that the snapshot equals the key-value pairs written, and that every group's invariants hold.
    pub fn check(&self) {
        assert_eq!(snapshot(&self.groups), self.pairs);
        for (key, value) in &self.pairs {
            assert_eq!(self.groups.get(key).as_ref(), Some(value));
        }
        let mut bytes = 0;
        for (_, group) in self.groups.stored.from(0) {
            if let Some(live) = &group.live {
                live.check().unwrap_or_else(|why| panic!("{why}"));
            }
            if let Some(consumers) = &group.consumers {
                consumers.check();
                let pairs = consumers.members.iter().map(|(id, member)| (id.clone(), member.stored_value()));
                assert_eq!(BTreeMap::from_iter(pairs), group.consumer_pairs, "every change of a member is noted");
                assert_eq!(group.head.map(|head| head.epoch), Some(consumers.epoch));
            }
            assert!(group.head.is_none() || group.stored.is_none(), "a group has one kind");
            bytes += group.counted_bytes;
        }
        assert_eq!(self.groups.stored.bytes, bytes);
    }

    /// Advances the clock and fires the timers that come due.
    pub fn advance(&mut self, ms: u64) -> Vec<Answered> {
        let until_us = self.now.mono_us + ms * 1000;
        let mut answers = Vec::new();
        while let Some(due_us) = self.groups.poll_timeout().filter(|due_us| *due_us <= until_us) {
            let us = due_us.max(self.now.mono_us);
            self.pass((us - self.now.mono_us).div_ceil(1000) * 1000);
            let decision = self.groups.handle_timeout(self.now);
            answers.extend(self.decided(decision));
        }
        self.pass(until_us.saturating_sub(self.now.mono_us));
        answers
    }

    fn pass(&mut self, us: u64) {
        self.now.mono_us += us;
        self.now.wall_ms += us / 1000;
    }

    /// Rebuilds the coordinator from its key-value pairs.
    pub fn restart(&mut self) {
        self.groups = replayed(&self.settings, &self.pairs);
        self.groups.observe(ShardChange::Catalog(&self.catalog));
        // The monotonic clock restarts too.
        self.now.mono_us = 17;
        self.check();
    }

    /// Creates a topic, or changes its partition count.
    pub fn put_topic(&mut self, name: &str, partition_count: usize) {
        let placement = Placement { partition: PartitionId(0), shard: ShardId::META, epoch_base: 0 };
        let topic = Topic {
            id: topic_id(name),
            namespace: NamespaceId::DEFAULT,
            name: name.into(),
            partitions: vec![placement; partition_count].into(),
            settings: Default::default(),
            owner: None,
        };
        self.catalog = std::mem::take(&mut self.catalog).with(Arc::new(topic));
        self.groups.observe(ShardChange::Catalog(&self.catalog));
    }

    pub fn forget_topic(&mut self, topic: TopicId) {
        for key in self.groups.forget_topic(topic) {
            assert!(self.pairs.remove(&key).is_some(), "a note that is gone was there");
        }
        self.check();
    }
}

pub fn snapshot(groups: &Groups) -> BTreeMap<Bytes, Bytes> {
    let mut pairs = BTreeMap::new();
    groups.snapshot(&mut |pair| {
        let before = pairs.insert(pair.key, pair.value.expect("what is there has a value"));
        assert!(before.is_none(), "keys are unique");
    });
    pairs
}

pub fn replayed(settings: &GroupSettings, pairs: &BTreeMap<Bytes, Bytes>) -> Groups {
    let mut groups = Groups::new(settings.clone());
    for (key, value) in pairs.iter().rev() {
        groups.apply(&KvPair { key: key.clone(), value: Some(value.clone()) });
    }
    groups
}
