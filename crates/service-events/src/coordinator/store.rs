// SPDX-License-Identifier: Apache-2.0
//! The definitions and cursors of one shard, as the key-value pairs build them.
//!
//! Owns: the stored format, the indexes, and the memory charge of a pair. Must not know: who may change what.
//!
//! ```text
//! key: kind u8 | rest (big-endian)            value
//!   0 trigger  namespace u64 | name           JSON of `Definition`
//!   1 webhook  namespace u64 | name           JSON of `Definition`
//!   2 cursors  topic id | partition u32       count | each, by run { run - last | offset - last | target } (varints)
//!   3 schedule namespace u64 | name           JSON of `Definition`
//!   4 progress namespace u64 | name           JSON of that schedule's `Progress`
//!   5 inbound  namespace u64 | name           JSON of `Definition`
//! ```
//! One pair holds the cursors of all triggers in a partition, so a round of 100 triggers writes about 300 bytes.
//! A trigger without an entry there stands at its own start, so a creation or a replay writes only the trigger's pair.
//!
//! Invariants:
//! - Notes may arrive in any order.
//! - The cursors of partition 0 exist as long as the topic and one of its triggers exist.

use crate::definitions::{Destination, Kind, Owner, Pause, Secrets, Trigger, Webhook};
use crate::inbound::InboundWebhook;
use crate::requests::{ATTEMPTS_MAX, Attempt, InboundStats, Position, TriggerStats, WORDS_BYTES_MAX, WebhookCounts};
use crate::schedule::{Progress, Schedule};
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::coordinator::KvPair;
use model::varint::{read_u64, write_u64};
use model::{NamespaceId, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// The memory of a key-value pair beside its bytes: entries in up to four trees, and their allocations.
const PAIR_BYTES: usize = 640;
/// A compiled pattern, or a trigger's lane in one partition, takes at most this many times the length of its JSON.
const TRIGGER_SPREAD: usize = 32;
/// Parsed text, and its copy in a session.
const SPREAD: usize = 8;
const ATTEMPTS_BYTES: usize = ATTEMPTS_MAX * (size_of::<Attempt>() + 2 * WORDS_BYTES_MAX);

/// Names a definition within its shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id {
    pub namespace: NamespaceId,
    pub kind: Kind,
    pub name: String,
}

pub(super) enum Key {
    Definition(Id),
    Cursors(TopicId, u32),
    Progress(Id),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Definition {
    pub owner: Owner,
    pub pause: Option<Pause>,
    /// Unique within the namespace, whose definitions may come from another site.
    pub revision: u64,
    pub created_ms: u64,
    pub changed_ms: u64,
    pub body: Body,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Body {
    Trigger(Trigger, Run),
    Webhook(Webhook, Secrets),
    Schedule(Schedule, Start),
    /// These secrets have no headers.
    Inbound(InboundWebhook, Secrets),
}

/// The wall-clock times from which a schedule fires.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Start {
    /// The time at which the schedule got its present expression and time zone.
    pub at_ms: u64,
    /// The end of the latest pause by a user. The schedule skips the firings before this time.
    pub resumed_ms: u64,
}

/// A trigger's way through its topic, since the creation or the latest replay.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Run {
    pub topic: [u8; 16],
    /// The revision that began the run.
    pub number: u64,
    /// The first offset and target of each partition.
    pub starts: Vec<(u64, u8)>,
    /// The offsets that the cursors had reached before the replay.
    pub replay_ends: Vec<u64>,
}

/// A definition with its volatile state.
pub(super) struct Entry {
    pub definition: Definition,
    /// The owner, or the reason why the definition cannot work.
    pub authorized_owner: Result<Ctx, Pause>,
    pub trigger_stats: TriggerStats,
    pub webhook_counts: WebhookCounts,
    pub failure_streak: u32,
    /// The latest attempt comes first.
    pub attempts: VecDeque<Attempt>,
    /// The reason why a schedule's due firing waits.
    pub delay: Option<String>,
    /// The attempts that this firing has had.
    pub delay_count: u32,
    pub inbound_stats: InboundStats,
}

/// A topic with triggers.
#[derive(Default)]
pub(super) struct Bus {
    pub triggers: BTreeSet<Id>,
    /// For each partition, ascending by run.
    pub cursors: BTreeMap<u32, Vec<(u64, Position)>>,
}

#[derive(Default)]
pub(super) struct Store {
    pub pairs: BTreeMap<Bytes, Bytes>,
    pub entries: BTreeMap<Id, Entry>,
    pub by_revision: BTreeMap<(NamespaceId, u64), Id>,
    pub buses: BTreeMap<TopicId, Bus>,
    /// A schedule has no entry before its first firing.
    pub progress: BTreeMap<Id, Progress>,
    pub held_bytes: u64,
    /// Also counts the deleted definitions, as far as this process has seen them.
    pub revision_max: u64,
}

impl Id {
    pub fn key(&self) -> Bytes {
        self.key_with(match self.kind {
            Kind::Trigger => 0,
            Kind::Webhook => 1,
            Kind::Schedule => 3,
            Kind::InboundWebhook => 5,
        })
    }

    pub fn progress_key(&self) -> Bytes {
        self.key_with(4)
    }

    fn key_with(&self, kind: u8) -> Bytes {
        [&[kind][..], &self.namespace.0.to_be_bytes(), self.name.as_bytes()].concat().into()
    }

    /// The queues that belong to the definition.
    pub fn queues(&self) -> Vec<String> {
        if self.kind.has_queues() { self.guarded_names() } else { Vec::new() }
    }

    /// The names of the queues whose rights guard the definition, whether these queues exist or not.
    pub fn guarded_names(&self) -> Vec<String> {
        let dead_queue = self.kind.has_queues().then(|| self.kind.dead_queue(&self.name));
        [self.kind.queue(&self.name)].into_iter().chain(dead_queue).collect()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.kind, self.name)
    }
}

impl Key {
    pub fn decode(key: &[u8]) -> Option<Key> {
        let (kind, rest) = match key.split_first()? {
            (0, rest) => (Kind::Trigger, rest),
            (1, rest) => (Kind::Webhook, rest),
            (2, rest) => {
                let (topic, partition) = rest.split_first_chunk()?;
                return Some(Key::Cursors(TopicId(*topic), u32::from_be_bytes(partition.try_into().ok()?)));
            }
            (3 | 4, rest) => (Kind::Schedule, rest),
            (5, rest) => (Kind::InboundWebhook, rest),
            _ => return None,
        };
        let (namespace, name) = rest.split_first_chunk()?;
        let namespace = NamespaceId(u64::from_be_bytes(*namespace));
        let name = str::from_utf8(name).ok()?.to_owned();
        let id = Id { namespace, kind, name };
        Some(if key[0] == 4 { Key::Progress(id) } else { Key::Definition(id) })
    }
}

pub(super) fn cursors_key(topic: TopicId, partition: u32) -> Bytes {
    [&[2][..], &topic.0, &partition.to_be_bytes()].concat().into()
}

pub(super) fn cursors_pair(topic: TopicId, partition: u32, cursors: &BTreeMap<u64, Position>) -> KvPair {
    let mut value = Vec::new();
    let mut last = (0, 0);
    write_u64(&mut value, cursors.len() as u64);
    for (run, Position { offset, target }) in cursors {
        for number in [run - last.0, offset.wrapping_sub(last.1), u64::from(*target)] {
            write_u64(&mut value, number);
        }
        last = (*run, *offset);
    }
    KvPair { key: cursors_key(topic, partition), value: Some(value.into()) }
}

fn read_cursors(mut value: &[u8]) -> Option<Vec<(u64, Position)>> {
    let mut cursors = Vec::new();
    let mut run = 0u64;
    let mut offset = 0u64;
    for _ in 0..read_u64(&mut value)? {
        run = run.checked_add(read_u64(&mut value)?)?;
        offset = offset.wrapping_add(read_u64(&mut value)?);
        cursors.push((run, Position { offset, target: read_u64(&mut value)?.try_into().ok()? }));
    }
    value.is_empty().then_some(cursors)
}

/// False for a key-value pair that only a newer version writes.
pub(super) fn knows(key: &[u8], value: Option<&[u8]>) -> bool {
    match Key::decode(key) {
        Some(Key::Definition(_)) => value.is_none_or(|value| serde_json::from_slice::<Definition>(value).is_ok()),
        Some(Key::Cursors(..)) => value.is_none_or(|value| read_cursors(value).is_some()),
        Some(Key::Progress(_)) => value.is_none_or(|value| serde_json::from_slice::<Progress>(value).is_ok()),
        None => false,
    }
}

/// Includes the memory that the definition takes in its session, and a webhook's attempts.
pub(super) fn pair_bytes(key: &[u8], value: &[u8]) -> u64 {
    let value_bytes = match key.first() {
        Some(0) => TRIGGER_SPREAD * value.len(),
        Some(1) => SPREAD * value.len() + ATTEMPTS_BYTES,
        _ => SPREAD * value.len(),
    };
    (PAIR_BYTES + SPREAD * key.len() + value_bytes) as u64
}

impl Definition {
    pub fn pair(&self, id: &Id) -> KvPair {
        KvPair { key: id.key(), value: Some(serde_json::to_vec(self).expect("all keys are text").into()) }
    }

    pub fn trigger(&self) -> Option<(&Trigger, &Run)> {
        match &self.body {
            Body::Trigger(trigger, run) => Some((trigger, run)),
            _ => None,
        }
    }

    pub fn webhook(&self) -> Option<(&Webhook, &Secrets)> {
        match &self.body {
            Body::Webhook(webhook, secrets) => Some((webhook, secrets)),
            _ => None,
        }
    }

    pub fn schedule(&self) -> Option<(&Schedule, Start)> {
        match &self.body {
            Body::Schedule(schedule, start) => Some((schedule, *start)),
            _ => None,
        }
    }

    pub fn inbound(&self) -> Option<(&InboundWebhook, &Secrets)> {
        match &self.body {
            Body::Inbound(webhook, secrets) => Some((webhook, secrets)),
            _ => None,
        }
    }

    /// The topic without which a definition of a kind without dead letters must stop.
    pub fn target_topic(&self) -> Option<&str> {
        match &self.body {
            Body::Schedule(Schedule { target: Destination::Topic(name), .. }, _) => Some(name),
            Body::Inbound(webhook, _) => Some(&webhook.topic),
            _ => None,
        }
    }

    pub fn missing_right(&self, ctx: &Ctx) -> Option<String> {
        match &self.body {
            Body::Trigger(trigger, _) => trigger.missing_right(ctx),
            Body::Webhook(webhook, _) => webhook.missing_right(ctx),
            Body::Schedule(schedule, _) => schedule.target.missing_right(ctx),
            Body::Inbound(webhook, _) => webhook.missing_right(ctx),
        }
    }

    pub fn topic(&self) -> Option<TopicId> {
        self.trigger().map(|(_, run)| TopicId(run.topic))
    }
}

impl Entry {
    pub fn pause(&self) -> Option<&Pause> {
        self.definition.pause.as_ref().or(self.authorized_owner.as_ref().err())
    }

    /// The owner, unless the definition is paused.
    pub fn working_ctx(&self) -> Option<&Ctx> {
        self.authorized_owner.as_ref().ok().filter(|_| self.definition.pause.is_none())
    }
}

impl Store {
    /// Folds a key-value pair. `judge` gives [`Entry::authorized_owner`]. Returns the pair's key.
    pub fn apply(&mut self, pair: &KvPair, judge: impl FnOnce(&Id, &Definition) -> Result<Ctx, Pause>) -> Option<Key> {
        let key = Key::decode(&pair.key)?;
        let before = match &pair.value {
            Some(value) => self.pairs.insert(pair.key.clone(), value.clone()),
            None => self.pairs.remove(&pair.key),
        };
        let memory_bytes = |value: Option<&Bytes>| value.map_or(0, |value| pair_bytes(&pair.key, value));
        self.held_bytes = self.held_bytes + memory_bytes(pair.value.as_ref()) - memory_bytes(before.as_ref());
        match &key {
            Key::Cursors(topic, partition) => {
                let cursors = pair.value.as_deref().and_then(read_cursors);
                // The entry of a deleted trigger stays until the next round, and must not pass for a later run.
                self.revision_max = cursors.iter().flatten().fold(self.revision_max, |max, (run, _)| max.max(*run));
                self.change_bus(*topic, |bus| match cursors {
                    Some(cursors) => drop(bus.cursors.insert(*partition, cursors)),
                    None => drop(bus.cursors.remove(partition)),
                });
            }
            Key::Progress(id) => match pair.value.as_ref().and_then(|value| serde_json::from_slice(value).ok()) {
                Some(progress) => drop(self.progress.insert(id.clone(), progress)),
                None => drop(self.progress.remove(id)),
            },
            Key::Definition(id) => {
                let before = self.remove(id);
                if let Some(definition) = pair.value.as_ref().and_then(|value| serde_json::from_slice(value).ok()) {
                    let authorized_owner = judge(id, &definition);
                    self.insert(id, definition, authorized_owner, before);
                }
            }
        }
        Some(key)
    }

    fn remove(&mut self, id: &Id) -> Option<Entry> {
        let entry = self.entries.remove(id)?;
        self.by_revision.remove(&(id.namespace, entry.definition.revision));
        if let Some(topic) = entry.definition.topic() {
            self.change_bus(topic, |bus| bus.triggers.retain(|other| other != id));
        }
        Some(entry)
    }

    fn insert(&mut self, id: &Id, definition: Definition, authorized_owner: Result<Ctx, Pause>, before: Option<Entry>) {
        self.revision_max = self.revision_max.max(definition.revision);
        self.by_revision.insert((id.namespace, definition.revision), id.clone());
        if let Some(topic) = definition.topic() {
            self.buses.entry(topic).or_default().triggers.insert(id.clone());
        }
        let entry = match before {
            Some(before) => Entry { definition, authorized_owner, ..before },
            None => Entry {
                definition,
                authorized_owner,
                trigger_stats: Default::default(),
                webhook_counts: Default::default(),
                failure_streak: Default::default(),
                attempts: Default::default(),
                delay: None,
                delay_count: 0,
                inbound_stats: Default::default(),
            },
        };
        self.entries.insert(id.clone(), entry);
    }

    fn change_bus(&mut self, topic: TopicId, change: impl FnOnce(&mut Bus)) {
        let bus = self.buses.entry(topic).or_default();
        change(bus);
        if bus.triggers.is_empty() && bus.cursors.is_empty() {
            self.buses.remove(&topic);
        }
    }

    /// One kind's definitions in a namespace, from this name on.
    pub fn starting_at(&self, namespace: NamespaceId, kind: Kind, name: &str) -> impl Iterator<Item = (&Id, &Entry)> {
        let later = self.entries.range(Id { namespace, kind, name: name.to_owned() }..);
        later.take_while(move |(id, _)| (id.namespace, id.kind) == (namespace, kind))
    }

    /// No firing precedes the schedule's start.
    pub fn progress_of(&self, id: &Id, start: Start) -> Progress {
        let stored = self.progress.get(id).copied().unwrap_or_default();
        Progress { from_ms: stored.from_ms.max(start.at_ms), ..stored }
    }

    pub fn cursor(&self, run: &Run, partition: u32) -> Position {
        let moved = self.buses.get(&TopicId(run.topic)).and_then(|bus| bus.cursors.get(&partition));
        let moved = moved.and_then(|all| Some(all[all.binary_search_by_key(&run.number, |(run, _)| *run).ok()?].1));
        let (offset, target) = run.starts.get(partition as usize).copied().unwrap_or_default();
        moved.unwrap_or(Position { offset, target })
    }

    pub fn cursors(&self, run: &Run) -> Vec<Position> {
        (0..run.starts.len() as u32).map(|partition| self.cursor(run, partition)).collect()
    }
}
