// SPDX-License-Identifier: Apache-2.0
//! Records which client published, got and settled which offsets, until the driver takes the spans.
//!
//! Owns: the joining of spans, their bounds, and the stored form of an operator's traces.
//! Must not know: any protocol, or where the driver keeps the spans.
//!
//! Every topic is traced. A queue is traced only while a [`Target`] names the queue or the client.
//!
//! Invariants:
//! - A trace changes no decision, and replay traces nothing.
//! - A span that continues a span needs no allocation and no hash. Direct-mapped tables find the span and the client.
//! - Beyond a user's share of `SPANS_MAX` or `RUNS_MAX`, its spans are dropped until the next harvest, which
//!   says so. The broker's own steps count as those of one more user.

use crate::auth::{Access, Principal};
use crate::ledger::queue::SettleReason;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use model::shares::{SharedLimit, Usage};
use model::{ConnectionId, NamespaceId, Now, PartitionId};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// A node stores 256 KiB a second, which about 1,000 spans or 8,000 runs fill.
const SPANS_MAX: SharedLimit = SharedLimit::new(1_024);
const RUNS_MAX: SharedLimit = SharedLimit::new(8_192);
const SPAN_SLOTS: usize = 4_096;
const CLIENT_SLOTS: usize = 256;
/// Further clients stay nameless.
const CLIENTS_MAX: usize = 1_000_000;
const PASSING_CLIENTS_MAX: usize = 4_096;
/// The tracer remembers between one and two times this many [`Copied`] runs. It forgets the older half at once.
const COPIED_RUNS_MAX: usize = 8_192;
/// A longer message id is cut.
const ID_BYTES_MAX: usize = 128;
/// The start of each target's name among the settings of its namespace. The value is the end, in ms since 1970.
const SETTING_PREFIX: &str = "trace:";
/// The connection of steps that no client asked for.
pub const BROKER: ConnectionId = ConnectionId(0);

/// The outcome of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Published,
    Delivered,
    Acknowledged,
    Released,
    Rejected,
    /// The broker removed the record from its queue.
    Removed(SettleReason),
    /// A client published the record again. The step has no offsets if the shard does not know the record's offset.
    Duplicate,
    /// A bound queue took a copy of a topic's record. The step's `group` is the name of that queue.
    Routed,
    /// That queue delivered the copy for the first time. The step's `group` is the name of the queue.
    CopyDelivered,
}

/// The subject of a trace that an operator has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Queue(Arc<str>),
    Connection(ConnectionId),
}

impl Target {
    /// The name of the namespace's setting that holds the end of this trace.
    pub fn setting(&self) -> Arc<str> {
        match self {
            Target::Queue(name) => format!("{SETTING_PREFIX}queue:{name}").into(),
            Target::Connection(connection) => format!("{SETTING_PREFIX}connection:{connection}").into(),
        }
    }

    /// The targets among a namespace's settings, each with its end in milliseconds since 1970.
    pub fn all(settings: &BTreeMap<Arc<str>, Arc<str>>) -> impl Iterator<Item = (Target, u64)> {
        settings.iter().filter_map(|(name, until_ms)| {
            let target = match name.strip_prefix(SETTING_PREFIX)?.split_once(':')? {
                ("queue", name) => Target::Queue(name.into()),
                ("connection", connection) => Target::Connection(ConnectionId(connection.parse().ok()?)),
                _ => return None,
            };
            Some((target, until_ms.parse().ok()?))
        })
    }
}

/// The records that one client moved in one way on one partition or queue, since the last harvest.
#[derive(Clone, Debug)]
pub struct Span {
    pub namespace: NamespaceId,
    pub partition: PartitionId,
    pub name: Arc<str>,
    /// The partition's index in its topic. `None` for a queue.
    pub index: Option<u32>,
    pub event: Event,
    pub connection: ConnectionId,
    pub principal: Option<Principal>,
    pub group: Option<Arc<str>>,
    /// A [`Target::Connection`] names the connection.
    pub is_of_target: bool,
    pub runs: Vec<Run>,
    /// The position of the user in `Tracer::user_counts`.
    user_index: usize,
}

/// Consecutive offsets.
#[derive(Clone, Debug)]
pub struct Run {
    pub offsets: Range<u64>,
    /// Microseconds since 1970, unique within the shard. A joined run has the time of its first publish or delivery,
    /// or else of its last settlement, so no settlement precedes its delivery.
    pub at_us: u64,
    pub message_id: Option<String>,
}

/// The spans of one shard since the previous harvest.
#[derive(Debug, Default)]
pub struct Harvest {
    pub spans: Vec<Span>,
    pub dropped_count: u64,
    /// Publishes wait or fail on this shard, so the driver should add no record.
    pub is_under_pressure: bool,
}

/// The partition or queue of a span.
#[derive(Clone, Copy)]
pub(crate) struct Object<'a> {
    pub namespace: NamespaceId,
    pub partition: PartitionId,
    pub name: &'a Arc<str>,
    pub index: Option<u32>,
}

/// An event with its actor.
#[derive(Clone, Copy)]
pub(crate) struct Step<'a> {
    pub event: Event,
    pub connection: ConnectionId,
    pub group: Option<&'a Arc<str>>,
}

impl Step<'_> {
    pub(crate) fn of(event: Event, connection: ConnectionId) -> Step<'static> {
        Step { event, connection, group: None }
    }
}

/// Consecutive records of a topic whose copies are consecutive in a bound queue.
#[derive(Clone, Debug)]
pub(crate) struct Copied {
    pub queue: Arc<str>,
    pub partition: PartitionId,
    pub offsets: Range<u64>,
}

type Clients = HashMap<ConnectionId, Principal, FixedState>;

/// One user's part of the spans and runs since the last harvest.
#[derive(Clone, Copy, Debug, Default)]
struct UserCounts {
    span_count: u64,
    run_count: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Tracer {
    pub is_on: bool,
    /// The sender of the running command, or [`BROKER`].
    pub actor: ConnectionId,
    now_ms: u64,
    last_us: u64,
    targets: BTreeMap<NamespaceId, Vec<(Target, u64)>>,
    spans: Vec<Span>,
    /// Indices into `spans`, which may be stale.
    span_slots: Vec<u16>,
    run_count: u64,
    /// One entry for each user with a span.
    user_counts: Vec<UserCounts>,
    user_indexes: HashMap<Option<Arc<str>>, usize, FixedState>,
    /// The latest connection whose user was beyond its share. Its further steps are dropped without a lookup.
    refused: Option<ConnectionId>,
    dropped_count: u64,
    /// Consumers and pollers, which get records long after their commands.
    kept: Clients,
    /// The other senders since the last harvest, and before that harvest.
    passing: [Clients; 2],
    /// Senders that are in `passing[0]`, each with the address of its user.
    client_slots: Vec<(ConnectionId, usize)>,
    /// The undelivered copies, by their queue and their last offset there: the newer half, and the older half.
    copied: [BTreeMap<(PartitionId, u64), Copied>; 2],
}

impl Tracer {
    #[inline]
    pub(crate) fn set_time(&mut self, now: Now) {
        self.now_ms = now.wall_ms;
    }

    pub(crate) fn read_targets(&mut self, access: &Access) {
        let all = access.namespaces().map(|(_, row)| (row.id, Target::all(&row.settings).collect::<Vec<_>>()));
        self.targets = all.filter(|(_, targets)| !targets.is_empty()).collect();
    }

    /// False spares the queues every further request.
    #[inline]
    pub(crate) fn has_targets(&self) -> bool {
        self.is_on && !self.targets.is_empty()
    }

    /// Remembers the user behind a connection for a second or two.
    #[inline]
    pub(crate) fn meet(&mut self, connection: ConnectionId, principal: &Principal) {
        let Principal::User(user) = principal else { return };
        let sender = (connection, Arc::as_ptr(user).addr());
        if self.client_slots.get(connection.0 as usize % CLIENT_SLOTS) != Some(&sender) {
            self.meet_anew(sender, principal);
        }
    }

    #[cold]
    fn meet_anew(&mut self, sender: (ConnectionId, usize), principal: &Principal) {
        self.client_slots.resize(CLIENT_SLOTS, (BROKER, 0));
        self.client_slots[sender.0.0 as usize % CLIENT_SLOTS] = sender;
        if self.passing[0].len() < PASSING_CLIENTS_MAX {
            self.passing[0].insert(sender.0, principal.clone());
        }
    }

    /// Remembers the user behind a connection until [`Tracer::forget`].
    pub(crate) fn keep(&mut self, connection: ConnectionId, principal: &Principal) {
        if matches!(principal, Principal::User(_)) && self.kept.len() < CLIENTS_MAX {
            self.kept.insert(connection, principal.clone());
        }
    }

    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        self.kept.remove(&connection);
    }

    /// Remembers the originals of the copies that end at the offset `last` of `queue`.
    pub(crate) fn remember_copies(&mut self, queue: PartitionId, last: u64, copied: Copied) {
        if self.copied[0].len() >= COPIED_RUNS_MAX {
            self.copied[1] = std::mem::take(&mut self.copied[0]);
        }
        self.copied[0].insert((queue, last), copied);
    }

    #[inline]
    pub(crate) fn has_copies(&self) -> bool {
        !self.copied[0].is_empty() || !self.copied[1].is_empty()
    }

    /// Returns the original of a queue's record, and forgets its run up to that record.
    pub(crate) fn take_original(&mut self, queue: PartitionId, offset: u64) -> Option<Copied> {
        self.copied.iter_mut().find_map(|runs| {
            let (&(_, last), run) = runs.range_mut((queue, offset)..=(queue, u64::MAX)).next()?;
            let original = run.offsets.end.checked_sub(last - offset + 1).filter(|at| run.offsets.contains(at))?;
            run.offsets.start = original + 1;
            let run = if last == offset { runs.remove(&(queue, last))? } else { run.clone() };
            Some(Copied { offsets: original..original + 1, ..run })
        })
    }

    /// True if spans about this object and this connection are wanted.
    #[inline]
    pub(crate) fn is_tracing(&self, object: Object<'_>, connection: ConnectionId) -> bool {
        let is_wanted = |target: &Target| match target {
            Target::Queue(name) => name == object.name,
            Target::Connection(traced) => *traced == connection,
        };
        self.is_on
            && object.namespace != crate::api::system::NAMESPACE
            && (object.index.is_some() || self.running(object.namespace).any(is_wanted))
    }

    fn running(&self, namespace: NamespaceId) -> impl Iterator<Item = &Target> {
        let all = self.targets.get(&namespace).into_iter().flatten();
        all.filter(|(_, until_ms)| self.now_ms < *until_ms).map(|(target, _)| target)
    }

    /// Notes a step, if the step is wanted. Only the offsets of a topic are joined.
    #[inline]
    pub(crate) fn record(&mut self, object: Object<'_>, step: Step<'_>, offsets: Range<u64>, id: Option<&[u8]>) {
        if !self.is_tracing(object, step.connection) || (offsets.is_empty() && step.event != Event::Duplicate) {
            return;
        }
        self.last_us = (self.last_us + 1).max(self.now_ms * 1_000);
        let Some(at) = self.span_of(object, step) else { return self.dropped_count += 1 };
        let Span { runs, user_index, .. } = &mut self.spans[at];
        match runs.last_mut() {
            Some(last) if last.offsets.end == offsets.start && object.index.is_some() => {
                last.offsets.end = offsets.end;
                if !matches!(step.event, Event::Published | Event::Delivered | Event::Routed | Event::CopyDelivered) {
                    last.at_us = self.last_us;
                }
            }
            _ => {
                let own = &mut self.user_counts[*user_index].run_count;
                if !RUNS_MAX.admits(Usage { total: self.run_count, own: *own }) {
                    return self.dropped_count += 1;
                }
                *own += 1;
                let message_id = id.map(|id| String::from_utf8_lossy(&id[..id.len().min(ID_BYTES_MAX)]).into_owned());
                runs.push(Run { offsets, at_us: self.last_us, message_id });
                self.run_count += 1;
            }
        }
    }

    #[inline]
    fn span_of(&mut self, object: Object<'_>, step: Step<'_>) -> Option<usize> {
        let kind = match step.event {
            Event::Published => 0,
            Event::Delivered => 1,
            Event::Acknowledged => 2,
            Event::Released | Event::Rejected | Event::Removed(_) | Event::Duplicate => 3,
            // Each bound queue needs a slot of its own, or the queues would open a new span for every batch.
            Event::Routed | Event::CopyDelivered => {
                let name = step.group.into_iter().flat_map(|name| name.bytes());
                name.fold(0, |sum, byte| (sum * 31 + u64::from(byte)) % SPAN_SLOTS as u64)
            }
        };
        let slot = object.partition.0.wrapping_add(step.connection.0.wrapping_mul(101)).wrapping_mul(4);
        let slot = slot.wrapping_add(kind) as usize % SPAN_SLOTS;
        let fits = |at: &usize| {
            self.spans.get(*at).is_some_and(|span| {
                (span.partition, span.connection, span.event) == (object.partition, step.connection, step.event)
                    && span.group.as_ref() == step.group
            })
        };
        let known = self.span_slots.get(slot).map(|at| usize::from(*at)).filter(fits);
        known.or_else(|| self.open_span(slot, object, step))
    }

    #[cold]
    fn open_span(&mut self, slot: usize, object: Object<'_>, step: Step<'_>) -> Option<usize> {
        if self.refused == Some(step.connection) {
            return None;
        }
        let Object { namespace, partition, name, index } = object;
        let Step { event, connection, group } = step;
        let principal = self.passing.iter().chain([&self.kept]).find_map(|clients| clients.get(&connection));
        let user = principal.and_then(Principal::owner).cloned();
        let own = self.user_indexes.get(&user).map(|at| self.user_counts[*at]).unwrap_or_default();
        if !SPANS_MAX.admits(Usage { total: self.spans.len() as u64, own: own.span_count })
            || !RUNS_MAX.admits(Usage { total: self.run_count, own: own.run_count })
        {
            self.refused = Some(connection);
            return None;
        }
        let user_index = *self.user_indexes.entry(user).or_insert(self.user_counts.len());
        self.user_counts.resize(self.user_indexes.len(), UserCounts::default());
        self.user_counts[user_index].span_count += 1;
        let principal = principal.cloned();
        let is_of_target = self.running(namespace).any(|target| *target == Target::Connection(connection));
        let name = name.clone();
        let group = group.cloned();
        let runs = Vec::new();
        self.spans.push(Span {
            namespace,
            partition,
            name,
            index,
            event,
            connection,
            principal,
            group,
            is_of_target,
            runs,
            user_index,
        });
        self.span_slots.resize(SPAN_SLOTS, 0);
        self.span_slots[slot] = (self.spans.len() - 1) as u16;
        Some(self.spans.len() - 1)
    }

    pub(crate) fn harvest(&mut self, now: Now) -> Harvest {
        self.targets.retain(|_, targets| targets.iter().any(|(_, until_ms)| now.wall_ms < *until_ms));
        self.passing[1] = std::mem::take(&mut self.passing[0]);
        self.client_slots.clear();
        self.run_count = 0;
        self.user_counts.clear();
        self.user_indexes.clear();
        self.refused = None;
        let spans = std::mem::take(&mut self.spans);
        let dropped_count = std::mem::take(&mut self.dropped_count);
        Harvest { spans, dropped_count, is_under_pressure: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_takes_neither_all_spans_nor_all_runs_of_a_harvest() {
        let mut tracer = Tracer { is_on: true, ..Tracer::default() };
        for (partition_count, expected) in [(10_000, [819, 164]), (1, [6_553, 1_311])] {
            let counts = [(ConnectionId(1), "eve"), (ConnectionId(2), "ann")].map(|(connection, user)| {
                tracer.meet(connection, &Principal::with_rules(user, []));
                let before = tracer.run_count;
                for number in 0..10_000 {
                    let partition = PartitionId(number % partition_count);
                    let object = Object { namespace: NamespaceId(0), partition, name: &"t".into(), index: Some(0) };
                    tracer.record(object, Step::of(Event::Delivered, connection), 0..1, None);
                }
                tracer.run_count - before
            });
            assert_eq!(counts, expected);
            tracer.harvest(Now { wall_ms: 0, mono_us: 0 });
        }
    }
}
