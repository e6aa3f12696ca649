// SPDX-License-Identifier: Apache-2.0
//! The test harness: the coordinator, its notes in a map, and a manual clock.

use crate::coordinator::messages::{Answer, Ask};
use crate::coordinator::{GroupSettings, Groups};
use bytes::Bytes;
use kernel::api::coordinator::{Coordinator, DECISION_BYTES_MAX, Decision, Note};
use kernel::auth::Principal;
use kernel::catalog::{Placement, Topic};
use kernel::{Catalog, Ctx};
use model::{HolderId, NamespaceId, Now, PartitionId, ShardId, Ticket, TopicId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An answer with its recipient and ticket.
pub type Answered = (HolderId, Ticket, Answer);

pub struct Harness {
    pub groups: Groups,
    pub settings: GroupSettings,
    pub now: Now,
    /// The notes that the WAL would hold.
    pub notes: BTreeMap<Bytes, Bytes>,
    pub last_ticket: u64,
    /// The caller of the next requests.
    pub principal: Principal,
    pub catalog: Catalog,
    /// The number of notes written so far.
    pub note_count: usize,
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
            notes: BTreeMap::new(),
            last_ticket: 0,
            principal: Principal::Anonymous,
            catalog: Catalog::default(),
            note_count: 0,
            is_strict: true,
        }
    }

    pub fn ask(&mut self, holder: u64, ask: &Ask) -> Vec<Answered> {
        self.last_ticket += 1;
        let ctx = Ctx { principal: self.principal.clone(), namespace: NamespaceId::DEFAULT, holder: HolderId(holder) };
        let decision = self.groups.handle(self.now, &ctx, Ticket(self.last_ticket), &ask.encode());
        self.decided(decision)
    }

    fn decided(&mut self, decision: Decision) -> Vec<Answered> {
        let bytes: usize =
            decision.notes.iter().map(|note| 32 + note.key.len() + note.value.as_ref().map_or(0, Bytes::len)).sum();
        assert!(bytes <= DECISION_BYTES_MAX, "a decision of {bytes} bytes");
        self.note_count += decision.notes.len();
        for note in decision.notes {
            self.groups.apply(&note);
            match note.value {
                Some(value) => self.notes.insert(note.key, value),
                None => self.notes.remove(&note.key),
            };
        }
        if self.is_strict {
            self.check();
        }
        let decode = |bytes| Answer::decode(bytes).expect("an answer");
        decision.replies.into_iter().map(|(holder, ticket, bytes)| (holder, ticket, decode(bytes))).collect()
    }

    /// Asserts that the snapshot equals the notes written, and that every group's invariants hold.
    pub fn check(&self) {
        assert_eq!(snapshot(&self.groups), self.notes);
        for (key, value) in &self.notes {
            assert_eq!(self.groups.note(key).as_ref(), Some(value));
        }
        let mut bytes = 0;
        for (_, group) in self.groups.stored.from(0) {
            if let Some(live) = &group.live {
                live.check().unwrap_or_else(|why| panic!("{why}"));
            }
            if let Some(consumers) = &group.consumers {
                consumers.check();
                let notes = consumers.members.iter().map(|(id, member)| (id.clone(), member.note()));
                assert_eq!(BTreeMap::from_iter(notes), group.consumer_notes, "every change of a member is noted");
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

    /// Rebuilds the coordinator from its notes.
    pub fn restart(&mut self) {
        self.groups = replayed(&self.settings, &self.notes);
        self.groups.topics_changed(&self.catalog);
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
        self.groups.topics_changed(&self.catalog);
    }

    pub fn forget_topic(&mut self, topic: TopicId) {
        for key in self.groups.forget_topic(topic) {
            assert!(self.notes.remove(&key).is_some(), "a note that is gone was there");
        }
        self.check();
    }
}

pub fn snapshot(groups: &Groups) -> BTreeMap<Bytes, Bytes> {
    let mut notes = BTreeMap::new();
    groups.snapshot(&mut |note| {
        let before = notes.insert(note.key, note.value.expect("what is there has a value"));
        assert!(before.is_none(), "keys are unique");
    });
    notes
}

pub fn replayed(settings: &GroupSettings, notes: &BTreeMap<Bytes, Bytes>) -> Groups {
    let mut groups = Groups::new(settings.clone());
    for (key, value) in notes.iter().rev() {
        groups.apply(&Note { key: key.clone(), value: Some(value.clone()) });
    }
    groups
}
