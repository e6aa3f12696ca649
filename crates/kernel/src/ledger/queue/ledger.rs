// SPDX-License-Identifier: Apache-2.0
//! A queue's ledger tracks the state of each record and decides deliveries.
//!
//! Owns: deliveries, acknowledgements, failure counts and queue limits.
//! Must not know: record contents or locations, durability, clocks (`now` is an argument), or protocol terms.
//!
//! ```text
//! apply(Appended) -> READY --step, take--> LEASED --ack--> SETTLED     reject, limits and expiry also settle, through
//!                     ^ ^                   |  |                       LEAVING if the shard must dead-letter first
//!                     | +--- release, gone -+  +-- half --> HALF --finish--> SETTLED
//!                     +-- due -- WAITING <--release(after)
//! ```
//! Only [`Ledger::apply`] changes durable state. Each operation decides outcomes, applies them immediately and returns
//! them. The shard logs one operation's outcomes in one frame, and replay applies them in the same order. Leases and
//! consumers are volatile: after a restart, leased records are ready again at their original positions.
//!
//! After any operation the shard calls [`Ledger::step`] until it returns nothing. A grant may precede durability; the
//! shard delivers once the record and the last `Granted` outcome are durable.
//!
//! Ready records are ordered by (priority, key), so a released record keeps its position. Limits and TTLs apply at the
//! head, after consumers have had their chance.
//!
//! | bound | counts | at the bound |
//! |---|---|---|
//! | `LEASES_MAX` | leases | nothing is delivered until a lease ends |
//! | `SETTLED_BYTES_MAX` | memory for settled keys above a lane's floor | only requeued records are delivered |
//! | `FAILED_MAX` | records with a failure count | further records are not counted |
//! | `WAITING_MAX` | delayed retries | further retries are ready immediately |
//! | `LEAVING_MAX` | pending dead letters | limits and TTLs pause until one completes |

use crate::api::arrival::Arrival;
use crate::api::extension;
use crate::collections::small_map::SmallMap;
use crate::ledger::queue::arranged::Arranged;
use crate::ledger::queue::consumers::{Attach, AttachError, ConsumerId, Consumers};
use crate::ledger::queue::lane::{Lease, LeaseOwner, PriorityLane};
use crate::ledger::queue::outcome::{Outcome, SettleReason, push_settled};
use borsh::{BorshDeserialize, BorshSerialize};
use model::format::Format;
use model::{ConnectionId, Now};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

/// Maximum leases per ledger. The table at the top of this file explains each bound.
pub const LEASES_MAX: usize = 1_000_000;
pub const SETTLED_BYTES_MAX: usize = 16 * 1024 * 1024;
pub const FAILED_MAX: usize = 1_000_000;
pub const WAITING_MAX: usize = 1_000_000;
pub const LEAVING_MAX: usize = 1_000;
/// Maximum records discarded in one step.
const DISCARDS_MAX: usize = 4_096;
/// The delivery watermark is logged this many keys ahead, and renewed when half of them are used.
const GRANTED_AHEAD: u64 = 4_096;

/// The action when a queue exceeds its length limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Overflow {
    /// Drop the record at the head.
    #[default]
    DropHead,
    /// Reject the publish ([`Ledger::refuses`]).
    Reject,
    /// Reject the publish and dead-letter it.
    RejectToDeadLetters,
}

/// Delays a requeued record by `min_ms` for each of its failures, but at least by `min_ms` and at most by `max_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DelayedRetry {
    /// Delay a record whose delivery has failed.
    pub after_failure: bool,
    /// Delay a record that its consumer has returned without a failure.
    pub after_return: bool,
    pub min_ms: u64,
    pub max_ms: u64,
}

/// A queue's delivery rules. Equal settings are shared, and they may change while the queue holds records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Record TTL, counted from arrival.
    pub ttl_ms: Option<u64>,
    /// Length limit in ready records; `bytes_max` limits their size.
    pub records_max: Option<u64>,
    pub bytes_max: Option<u64>,
    pub overflow: Overflow,
    /// Count failed deliveries, and discard a record whose count exceeds `failures_max`.
    pub counts_failures: bool,
    pub failures_max: Option<u32>,
    /// A disconnect counts as a failure of each leased record.
    pub gone_counts: bool,
    /// Rejected, expired, dropped and failed records are dead-lettered before they are settled.
    pub has_dead_letters: bool,
    pub single_active: bool,
    /// In single-active mode, a higher-priority consumer takes over.
    pub takes_over: bool,
    /// Acknowledgement timeout. Applies to leases granted while it is set.
    pub lease_ms_max: Option<u64>,
    /// A record waits while an earlier record with the same key is unsettled. Records without a key share one key.
    /// Such a queue has no priorities, and delivers nothing without acknowledgement.
    pub order_by_key: bool,
    /// The longest wait of a publish under overload (`limits/overload.rs`). `None` is unlimited.
    pub overload_wait_ms: Option<u32>,
    /// Only a queue with this setting tells a returned record from a failed one ([`Ledger::requeue`]).
    pub delayed_retry: Option<DelayedRetry>,
    /// A client's retried publish is stored once within this time (`api/deduplication.rs`). Only for a durable queue.
    pub deduplication_window_ms: Option<u32>,
}

impl Settings {
    /// Names the setting that needs the newest format, unless format 3 has all settings.
    pub fn newer_feature(&self) -> Option<(Format, &'static str)> {
        if self.delayed_retry.is_some() {
            Some((Format::V5, "a delayed retry"))
        } else if self.deduplication_window_ms.is_some() {
            Some((Format::V5, "deduplication"))
        } else if self.order_by_key {
            Some((Format::V4, "order by key"))
        } else {
            self.overload_wait_ms.map(|_| (Format::V4, "a wait under overload"))
        }
    }
}

impl BorshSerialize for Settings {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Settings {
            ttl_ms,
            records_max,
            bytes_max,
            overflow,
            counts_failures,
            failures_max,
            gone_counts,
            has_dead_letters,
            single_active,
            takes_over,
            lease_ms_max,
            order_by_key,
            overload_wait_ms,
            delayed_retry,
            deduplication_window_ms,
        } = self;
        // Without the settings of format 5, these flags are the boolean that a node with format 4 reads.
        let flags = u8::from(*order_by_key)
            | u8::from(delayed_retry.is_some()) << 1
            | u8::from(deduplication_window_ms.is_some()) << 2;
        extension::write(self.newer_feature().map(|_| (flags, overload_wait_ms)), writer)?;
        (ttl_ms, records_max, bytes_max, overflow, counts_failures, failures_max).serialize(writer)?;
        (gone_counts, has_dead_letters, single_active, takes_over, lease_ms_max).serialize(writer)?;
        delayed_retry.iter().try_for_each(|retry| retry.serialize(writer))?;
        deduplication_window_ms.iter().try_for_each(|window_ms| window_ms.serialize(writer))
    }
}

impl BorshDeserialize for Settings {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Settings> {
        let (newer, ttl_ms) = extension::read::<(u8, Option<u32>), u64>(reader)?;
        let (flags, overload_wait_ms) = newer.unwrap_or_default();
        let settings = Settings {
            ttl_ms,
            records_max: BorshDeserialize::deserialize_reader(reader)?,
            bytes_max: BorshDeserialize::deserialize_reader(reader)?,
            overflow: BorshDeserialize::deserialize_reader(reader)?,
            counts_failures: BorshDeserialize::deserialize_reader(reader)?,
            failures_max: BorshDeserialize::deserialize_reader(reader)?,
            gone_counts: BorshDeserialize::deserialize_reader(reader)?,
            has_dead_letters: BorshDeserialize::deserialize_reader(reader)?,
            single_active: BorshDeserialize::deserialize_reader(reader)?,
            takes_over: BorshDeserialize::deserialize_reader(reader)?,
            lease_ms_max: BorshDeserialize::deserialize_reader(reader)?,
            order_by_key: flags & 1 != 0,
            overload_wait_ms,
            delayed_retry: (flags & 2 != 0).then(|| DelayedRetry::deserialize_reader(reader)).transpose()?,
            deduplication_window_ms: (flags & 4 != 0).then(|| u32::deserialize_reader(reader)).transpose()?,
        };
        // Each value has one encoding.
        if flags < 8 && newer.is_some() == settings.newer_feature().is_some() {
            Ok(settings)
        } else {
            Err(io::ErrorKind::InvalidData.into())
        }
    }
}

/// The facts about a record that a ledger needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    pub bytes: u32,
    /// Wall-clock arrival time.
    pub arrival_ms: u64,
    /// The deadline of the record's own TTL, in addition to the queue's TTL.
    pub expires_ms: Option<u64>,
}

/// The result of a lookup in [`Records`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordLookup {
    Known(Meta),
    /// The record is on disk. The ledger stalls and reports the key in [`Ledger::wanted`].
    Cold,
    /// There is no such record.
    Absent,
}

/// Looks up the records behind a ledger's keys.
pub trait Records {
    fn look(&self, lane: u8, key: u64) -> RecordLookup;

    /// Pays the fetch memory for giving the record of the last lookup to this consumer, or to a take.
    fn pay(&self, _consumer: Option<ConsumerId>) -> bool {
        true
    }

    /// A hash of the record's own key, for a record that a lookup has found. All nodes compute the same hash.
    fn key_hash(&self, _key: u64) -> u64 {
        0
    }

    /// True if a read of the cold record `key` can keep the records from `from` on in memory.
    fn can_extend(&self, _from: u64, _key: u64) -> bool {
        false
    }
}

/// Identifies one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, BorshDeserialize)]
pub struct Handle {
    pub lane: u8,
    pub key: u64,
    pub number: u64,
}

/// A decided delivery to a consumer or a take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// `None` for a take.
    pub consumer: Option<ConsumerId>,
    pub connection: ConnectionId,
    pub handle: Handle,
    pub bytes: u32,
    /// The record is already settled and needs no acknowledgement.
    pub no_ack: bool,
    /// The record may have been delivered before.
    pub redelivered: bool,
    /// Number of failed deliveries, if the queue counts them.
    pub failures: u32,
}

/// An action that the shard must perform for the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Deliver(Grant),
    /// Deliver the grants of [`Ledger::take_batch`] together.
    Batch,
    /// Dead-letter the record, and call [`Ledger::left`] within the same frame.
    Leave {
        handle: Handle,
        why: SettleReason,
    },
    /// A lease has exceeded the acknowledgement timeout. Reported once per lease.
    Late {
        connection: ConnectionId,
        consumer: Option<ConsumerId>,
        handle: Handle,
    },
    /// The step reached its discard limit. Yield to other queues and call again.
    Pause,
    /// Get fetch memory for this consumer, and then call [`Ledger::feed`].
    Starve(Starving),
}

/// A consumer whose turn has come, but who has no fetch memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Starving {
    pub consumer: ConsumerId,
    pub connection: ConnectionId,
    /// An estimate of the memory for the ready records that the consumer's credit allows.
    pub wanted_bytes: u64,
}

/// The result of a take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken {
    Grant(Grant),
    Empty,
    /// The head must be read from disk. Retry afterwards.
    Cold,
    /// The head needs fetch memory. Retry with the memory.
    Unpaid,
    /// Perform this step, then retry.
    First(Step),
}

/// Why a lease cannot be ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleError {
    /// The record is settled or never existed.
    Unknown,
    /// The record has a newer lease.
    NotLeaseHolder,
    /// The lease was released, and the record is not leased now.
    Expired,
}

/// Options for requeueing a leased record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Release {
    pub counts: bool,
    /// The earliest wall-clock time for redelivery.
    pub due_ms: Option<u64>,
}

/// Record counts by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Depth {
    pub ready: u64,
    pub ready_bytes: u64,
    pub leased: u64,
    /// Records that wait for their time or for completion.
    pub held: u64,
    pub bytes: u64,
}

/// Volatile state that an idle ledger does not allocate.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct ActiveState {
    pub(super) consumers: Consumers,
    pub(super) arranged: Option<Box<Arranged>>,
    /// Number of leases per connection.
    connections: SmallMap<ConnectionId, u32>,
    /// Grant time and handle of each lease, oldest first. May include ended leases.
    by_age: VecDeque<(u64, Handle)>,
    leaving: VecDeque<(Handle, SettleReason)>,
    /// Pending dead letters: those in `leaving`, plus those that `step` returned and `left` has not settled.
    leaving_count: usize,
    pub(super) leases: usize,
}

/// Keeps a start with a clock that is far ahead from ending the TTLs of older records.
///
/// The queue clock starts at the wall clock and never runs backwards, so it stays ahead even after a correction. That
/// does no harm to new records. Older records get the difference to the trusted time added to their TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TtlExtension {
    /// The records that arrived before this queue time are older than the jump.
    pub arrived_before_ms: u64,
    pub by_ms: u64,
}

/// The delivery state machine of one queue.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct Ledger {
    #[borsh(skip)]
    settings: Arc<Settings>,
    /// Highest priority first. Most queues have one lane.
    pub(super) lanes: Vec<(u8, PriorityLane)>,
    pub(super) busy: Option<Box<ActiveState>>,
    number_next: u64,
    pub(super) wanted: Option<(u8, u64)>,
    /// Wall-clock deadline of the head's TTL, as of the last step.
    pub(super) head_expires_ms: Option<u64>,
    #[borsh(skip)]
    pub(crate) ttl_extension: Option<Arc<TtlExtension>>,
}

impl Ledger {
    pub fn new(settings: Arc<Settings>) -> Ledger {
        Ledger {
            settings,
            lanes: Vec::new(),
            busy: None,
            number_next: 0,
            wanted: None,
            head_expires_ms: None,
            ttl_extension: None,
        }
    }

    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// Replaces the settings.
    pub fn set_settings(&mut self, settings: Arc<Settings>) {
        self.settings = settings;
        self.rearrange();
    }

    pub fn depth(&self) -> Depth {
        let mut depth = Depth::default();
        for (_, lane) in &self.lanes {
            depth.ready += lane.ready();
            depth.ready_bytes += lane.ready_bytes();
            depth.leased += lane.leased();
            depth.held += lane.unsettled() - lane.ready() - lane.leased();
            depth.bytes += lane.bytes;
        }
        depth
    }

    /// True if every record is settled.
    pub fn is_empty(&self) -> bool {
        self.lanes.iter().all(|(_, lane)| lane.unsettled() == 0)
    }

    /// All keys below the floor are settled, so their records may be freed.
    pub fn floor(&self, lane: u8) -> u64 {
        self.lane(lane).map_or(0, |lane| lane.floor)
    }

    /// The lowest unsettled key over all lanes, which share one key space. Returns `end` if every key is settled.
    pub fn start(&self, end: u64) -> u64 {
        let unsettled = self.lanes.iter().filter(|(_, lane)| lane.floor < lane.end);
        unsettled.map(|(_, lane)| lane.floor).min().unwrap_or(end)
    }

    /// Every unsettled key is lower.
    pub fn end(&self) -> u64 {
        self.lanes.iter().map(|(_, lane)| lane.end).max().unwrap_or(0)
    }

    /// The lane in which this key is ready.
    pub fn lane_of_ready(&self, key: u64) -> Option<u8> {
        let is_ready = |lane: &PriorityLane| key < lane.end && lane.ready_from(key) == Some(key);
        self.lanes.iter().find(|(_, lane)| is_ready(lane)).map(|(priority, _)| *priority)
    }

    /// True if no lane holds this key unsettled.
    pub fn is_done(&self, key: u64) -> bool {
        self.lanes.iter().all(|(_, lane)| {
            let settled = || lane.busy.as_ref().is_some_and(|busy| busy.settled.contains(key));
            key < lane.floor || key >= lane.end || settled()
        })
    }

    /// True if this key is settled in this lane.
    pub fn is_settled(&self, lane: u8, key: u64) -> bool {
        self.lane(lane)
            .is_some_and(|lane| key < lane.floor || lane.busy.as_ref().is_some_and(|busy| busy.settled.contains(key)))
    }

    /// Lane and key of the record that must be read before the ledger can continue.
    pub fn wanted(&self) -> Option<(u8, u64)> {
        self.wanted
    }

    pub fn consumer_count(&self) -> usize {
        self.busy.as_ref().map_or(0, |busy| busy.consumers.len())
    }

    /// All consumers with their connections.
    pub fn consumers(&self) -> impl Iterator<Item = (ConsumerId, ConnectionId)> {
        self.busy.iter().flat_map(|busy| busy.consumers.all())
    }

    /// Each consumer's options and lease count, sorted by id.
    pub fn attached(&self) -> impl Iterator<Item = (&Attach, u32)> {
        self.busy.iter().flat_map(|busy| busy.consumers.attached())
    }

    /// The leases of a consumer.
    pub fn leases_of(&self, consumer: ConsumerId) -> Vec<Handle> {
        let mut held = Vec::new();
        for (priority, lane) in &self.lanes {
            let leases = lane.busy.iter().flat_map(|busy| &busy.leases);
            let own = leases.filter(|(_, lease)| matches!(lease.by, LeaseOwner::Consumer(by, _) if by == consumer));
            held.extend(own.map(|(key, lease)| Handle { lane: *priority, key: *key, number: lease.number }));
        }
        held
    }

    /// The single active consumer.
    pub fn active(&self) -> Option<ConsumerId> {
        self.busy.as_ref()?.consumers.active()
    }

    pub(super) fn lane(&self, priority: u8) -> Option<&PriorityLane> {
        self.lanes.iter().find(|(known, _)| *known == priority).map(|(_, lane)| lane)
    }

    pub(super) fn lane_mut(&mut self, priority: u8) -> &mut PriorityLane {
        let at = self.lanes.partition_point(|(known, _)| *known > priority);
        if self.lanes.get(at).is_none_or(|(known, _)| *known != priority) {
            if self.lanes.is_empty() {
                self.lanes.reserve_exact(1);
            }
            self.lanes.insert(at, (priority, PriorityLane::default()));
        }
        &mut self.lanes[at].1
    }

    pub(super) fn busy(&mut self) -> &mut ActiveState {
        self.busy.get_or_insert_default()
    }

    /// Frees the volatile state of an idle ledger.
    fn shrink_if_idle(&mut self) {
        let is_idle = |busy: &ActiveState| busy.consumers.is_empty() && busy.leases == 0 && busy.leaving.is_empty();
        if self.busy.as_deref().is_none_or(is_idle) {
            self.busy = None;
            self.lanes.iter_mut().for_each(|(_, lane)| lane.shrink_if_idle());
        }
    }

    /// Frees the tables of settled records, which an attached consumer would otherwise keep while it is idle.
    pub fn shrink(&mut self) {
        self.lanes.iter_mut().for_each(|(_, lane)| lane.shrink_if_idle());
        if let Some(busy) = self.busy.as_mut().filter(|busy| busy.leases == 0) {
            busy.by_age = VecDeque::new();
        }
    }

    // Durable state.

    /// Applies an outcome. Never fails.
    pub fn apply(&mut self, outcome: &Outcome) {
        let mut ended: Vec<Lease> = Vec::new();
        let mut take = |lease: &Lease| ended.push(*lease);
        match outcome {
            Outcome::Appended { lane, first, count, bytes } => self.lane_mut(*lane).append(*first, *count, *bytes),
            Outcome::Settled { lane, ranges, bytes, .. } => {
                let lane = self.lane_mut(*lane);
                lane.bytes = lane.bytes.saturating_sub(*bytes);
                ranges.iter().for_each(|(first, end)| lane.settle(*first, *end, &mut take));
            }
            Outcome::Failed { lane, key } => self.lane_mut(*lane).count_failure(*key),
            Outcome::Later { lane, key, bytes, due_ms } => self.lane_mut(*lane).later(*key, *bytes, *due_ms, &mut take),
            Outcome::Granted { lane, below } => {
                let lane = self.lane_mut(*lane);
                lane.granted = lane.granted.max(*below);
            }
            Outcome::Half { lane, key, bytes, tag } => self.lane_mut(*lane).is_half(*key, *bytes, *tag, &mut take),
        }
        ended.iter().for_each(|lease| self.ended(lease));
        if let Some((order, lane)) = self.order() {
            order.follow(outcome, lane);
        }
    }

    /// Takes the durable state of another ledger. Leases and consumers end, and no old handle fits a later lease.
    pub(crate) fn replace(&mut self, other: Ledger) {
        *self = Ledger {
            settings: self.settings.clone(),
            number_next: self.number_next,
            ttl_extension: self.ttl_extension.take(),
            ..other
        };
    }

    /// Applies an outcome and queues it for logging.
    fn decide(&mut self, outcome: Outcome, out: &mut Vec<Outcome>) {
        self.apply(&outcome);
        out.push(outcome);
    }

    pub(super) fn settle(&mut self, lane: u8, key: u64, bytes: u32, why: SettleReason, out: &mut Vec<Outcome>) {
        let bytes = u64::from(bytes);
        self.apply(&Outcome::Settled { lane, why, ranges: vec![(key, key + 1)], bytes });
        push_settled(out, lane, why, key, bytes);
    }

    /// Ends recovery. Records that may have been delivered before the restart will be marked as redelivered.
    pub fn recovered(&mut self) {
        self.lanes.iter_mut().for_each(|(_, lane)| lane.pass_held());
        // Clamp to the end, because future records were never delivered.
        self.lanes.iter_mut().for_each(|(_, lane)| lane.granted_before = lane.granted.min(lane.end));
        self.shrink_if_idle();
    }

    /// False if [`Ledger::recovered`] gives the same ledger: nobody consumes, and no record could seem delivered.
    pub(crate) fn has_live_state(&self) -> bool {
        self.busy.is_some() || self.lanes.iter().any(|(_, lane)| lane.floor < lane.granted.min(lane.end))
    }

    /// Completes a ledger that a planned move has carried.
    pub(crate) fn arrive(&mut self, arrival: Arrival, settings: Arc<Settings>) {
        (self.settings, self.wanted) = (settings, None);
        if let Some(busy) = &mut self.busy {
            busy.consumers.arrive();
            busy.by_age.iter_mut().for_each(|(since_us, _)| *since_us = arrival.mono_us(*since_us));
        }
    }

    // Consumers.

    pub fn attach(&mut self, attach: Attach) -> Result<(), AttachError> {
        let is_single = self.settings.single_active;
        let attached = self.busy().consumers.attach(attach, is_single);
        self.shrink_if_idle();
        attached
    }

    /// Removes a consumer. Its records stay leased to its connection.
    pub fn detach(&mut self, consumer: ConsumerId) -> bool {
        let detached = self.busy.as_mut().is_some_and(|busy| busy.consumers.detach(consumer));
        self.rearrange();
        self.shrink_if_idle();
        detached
    }

    /// Sets a consumer's prefetch limits.
    pub fn set_credit(&mut self, consumer: ConsumerId, records_max: Option<u32>, bytes_max: Option<u64>) {
        if let Some(busy) = &mut self.busy {
            busy.consumers.set_credit(consumer, records_max, bytes_max);
        }
    }

    /// Adds send-buffer credit to a consumer.
    pub fn add_capacity(&mut self, consumer: ConsumerId, bytes: u64) {
        if let Some(busy) = &mut self.busy {
            busy.consumers.add_capacity(consumer, bytes);
        }
    }

    /// Pauses or resumes a consumer, to enforce credit that it shares across queues.
    pub fn set_paused(&mut self, consumer: ConsumerId, paused: bool) {
        if let Some(busy) = &mut self.busy {
            busy.consumers.set_paused(consumer, paused);
        }
    }

    /// Stops the consumer whose turn has come. Returns `None` if a consumer starves already for each ready record.
    #[cold]
    pub fn starve_next(&mut self) -> Option<Starving> {
        let consumer = self.turn()?;
        self.starve(consumer)
    }

    pub(super) fn starve(&mut self, consumer: ConsumerId) -> Option<Starving> {
        let depth = self.depth();
        let consumers = &mut self.busy.as_mut()?.consumers;
        let unclaimed = depth.ready.saturating_sub(consumers.starving_count().into());
        let next = consumers.get(consumer).filter(|_| unclaimed > 0)?;
        let attach = next.attach;
        let leases = next.leases;
        let records_max = attach.records_max.filter(|_| !attach.no_ack).map(|max| max.saturating_sub(leases));
        let count = records_max.map_or(unclaimed, |max| unclaimed.min(max.into()));
        // The ledger knows only the sizes of the values. A quarter more covers ordinary keys and headers.
        let each_bytes = u64::from(super::available_bytes(0)) + depth.ready_bytes / depth.ready;
        let wanted_bytes = (count * each_bytes).min(attach.available_bytes.unwrap_or(u64::MAX));
        consumers.starve(consumer);
        Some(Starving { consumer, connection: attach.connection, wanted_bytes: wanted_bytes + wanted_bytes / 4 })
    }

    pub fn has_starving(&self) -> bool {
        self.busy.as_ref().is_some_and(|busy| busy.consumers.starving_count() > 0)
    }

    /// Gives a starving consumer its turn back.
    pub fn feed(&mut self, consumer: ConsumerId) {
        if let Some(busy) = &mut self.busy {
            busy.consumers.feed(consumer);
        }
    }

    /// Handles a disconnect: removes the connection's consumers and requeues its leases at their original positions.
    pub fn gone(&mut self, now: Now, connection: ConnectionId, out: &mut Vec<Outcome>) {
        let Some(busy) = &mut self.busy else { return };
        for consumer in busy.consumers.of(connection) {
            busy.consumers.detach(consumer);
        }
        if busy.connections.contains_key(&connection) {
            for handle in self.held_by(connection) {
                let release = self.release_of(now, handle, self.settings.gone_counts);
                self.release_lease(handle, release, out);
            }
        }
        self.rearrange();
        self.shrink_if_idle();
    }

    fn held_by(&self, connection: ConnectionId) -> Vec<Handle> {
        let mut held = Vec::new();
        for (priority, lane) in &self.lanes {
            let leases = lane.busy.iter().flat_map(|busy| &busy.leases);
            let own = leases.filter(|(_, lease)| lease.connection() == Some(connection));
            held.extend(own.map(|(key, lease)| Handle { lane: *priority, key: *key, number: lease.number }));
        }
        held
    }

    // Deliveries.

    /// True if the overflow policy rejects a record of this size. A record that a consumer would take immediately is
    /// never rejected.
    pub fn refuses(&mut self, bytes: u64) -> bool {
        self.settings.overflow != Overflow::DropHead && self.is_full_for(bytes)
    }

    /// True if a record of this size would exceed a length limit, whatever the overflow policy is.
    pub fn is_full_for(&mut self, bytes: u64) -> bool {
        let depth = self.depth();
        if !self.is_over(depth.ready + 1, depth.ready_bytes + bytes) {
            return false;
        }
        depth.ready > 0 || self.turn().is_none()
    }

    /// Like [`Ledger::refuses`] for the last of `count` further records, which have `bytes` together.
    pub fn refuses_last_of(&mut self, count: u64, bytes: u64) -> bool {
        let depth = self.depth();
        match count {
            1 => self.refuses(bytes),
            _ => {
                self.settings.overflow != Overflow::DropHead
                    && self.is_over(depth.ready + count, depth.ready_bytes + bytes)
            }
        }
    }

    /// True if a consumer has the credit for another record.
    pub fn has_idle_consumer(&mut self) -> bool {
        self.turn().is_some()
    }

    /// True if the ready records exceed a length limit.
    pub fn exceeds_limit(&self) -> bool {
        let depth = self.depth();
        self.is_over(depth.ready, depth.ready_bytes)
    }

    pub(super) fn is_over(&self, ready: u64, ready_bytes: u64) -> bool {
        self.settings.records_max.is_some_and(|max| ready > max)
            || self.settings.bytes_max.is_some_and(|max| ready_bytes > max)
    }

    pub(super) fn turn(&mut self) -> Option<ConsumerId> {
        let Settings { single_active, takes_over, .. } = *self.settings;
        let busy = self.busy.as_mut().filter(|busy| busy.leases < LEASES_MAX)?;
        busy.consumers.turn(single_active, takes_over)
    }

    /// The next action, if any: a delivery, a dead letter or an acknowledgement timeout.
    pub fn step(&mut self, now: Now, records: &dyn Records, out: &mut Vec<Outcome>) -> Option<Step> {
        if let Some(step) = self.first_step(now) {
            return Some(step);
        }
        (self.wanted, self.head_expires_ms) = (None, None);
        let mut left = DISCARDS_MAX;
        while let Some((lane, key, meta)) = self.head(records, out) {
            let expires_ms = self.expires_ms(&meta);
            let is_due = expires_ms.is_some_and(|expires_ms| expires_ms <= now.wall_ms);
            if !(is_due && self.is_past(now, lane, key, &meta))
                && self.can_deliver(lane, key)
                && let Some(consumer) = self.turn()
            {
                if records.pay(Some(consumer)) {
                    return self.give(now, lane, key, meta.bytes, Some(consumer), out).map(Step::Deliver);
                }
                if let Some(starving) = self.starve_next() {
                    return Some(Step::Starve(starving));
                }
            }
            let depth = self.depth();
            let why = if is_due {
                SettleReason::Expired
            } else if self.settings.overflow == Overflow::DropHead && self.is_over(depth.ready, depth.ready_bytes) {
                SettleReason::Dropped
            } else {
                self.head_expires_ms = expires_ms;
                return None;
            };
            if !self.discard(lane, key, meta.bytes, why, out) {
                return None;
            }
            if let Some(step) = self.first_step(now) {
                return Some(step);
            }
            left -= 1;
            if left == 0 {
                return Some(Step::Pause);
            }
        }
        None
    }

    /// True if the record has expired. A TTL of 0 lets a new record reach an idle consumer, but not a returned record.
    pub(super) fn is_past(&self, now: Now, lane: u8, key: u64, meta: &Meta) -> bool {
        let was_given = || self.lane(lane).is_some_and(|lane| lane.was_given(key));
        self.expires_ms(meta).is_some_and(|at_ms| at_ms < now.wall_ms || (at_ms == now.wall_ms && was_given()))
    }

    /// The next action that needs no record lookup.
    pub fn first_step(&mut self, now: Now) -> Option<Step> {
        self.lanes.iter_mut().for_each(|(_, lane)| lane.come_due(now.wall_ms));
        let lease_us_max = self.settings.lease_ms_max.map(|ms| ms.saturating_mul(1_000));
        let busy = self.busy.as_mut()?;
        if let Some((handle, why)) = busy.leaving.pop_front() {
            return Some(Step::Leave { handle, why });
        }
        let Some(lease_us_max) = lease_us_max else {
            busy.by_age.clear();
            return None;
        };
        while let Some((since_us, handle)) = self.busy.as_ref()?.by_age.front().copied() {
            let by = self.lease(handle).ok().map(|lease| lease.by);
            if by.is_some() && now.mono_us < since_us.saturating_add(lease_us_max) {
                return None;
            }
            self.busy().by_age.pop_front();
            match by {
                Some(LeaseOwner::Consumer(consumer, connection)) => {
                    return Some(Step::Late { connection, consumer: Some(consumer), handle });
                }
                Some(LeaseOwner::Taken(connection)) => return Some(Step::Late { connection, consumer: None, handle }),
                Some(LeaseOwner::Leaving(_)) | None => {}
            }
        }
        None
    }

    /// The first ready record. Settles and skips keys that have no record.
    fn head(&mut self, records: &dyn Records, out: &mut Vec<Outcome>) -> Option<(u8, u64, Meta)> {
        loop {
            let (priority, key) = self.lanes.iter().find_map(|(priority, lane)| Some((*priority, lane.head()?)))?;
            match records.look(priority, key) {
                RecordLookup::Known(meta) => return Some((priority, key, meta)),
                RecordLookup::Cold => {
                    self.wanted = Some((priority, key));
                    return None;
                }
                RecordLookup::Absent => {
                    self.lane_mut(priority).take(key);
                    self.settle(priority, key, 0, SettleReason::Filtered, out);
                }
            }
        }
    }

    /// The wall-clock time at which a record's TTL ends, if any.
    pub fn expires_ms(&self, meta: &Meta) -> Option<u64> {
        let by_queue = self.settings.ttl_ms.map(|ttl_ms| meta.arrival_ms.saturating_add(ttl_ms));
        let expires_ms = match (by_queue, meta.expires_ms) {
            (Some(one), Some(other)) => one.min(other),
            (one, other) => one.or(other)?,
        };
        let extension = self.ttl_extension.as_ref().filter(|extension| meta.arrival_ms < extension.arrived_before_ms);
        Some(expires_ms.saturating_add(extension.map_or(0, |extension| extension.by_ms)))
    }

    /// True unless delivering this key could grow a settled set that is at its memory limit.
    pub(crate) fn can_deliver(&self, lane: u8, key: u64) -> bool {
        let Some(lane) = self.lane(lane) else { return false };
        let Some(busy) = &lane.busy else { return true };
        key < lane.frontier
            || busy.settled.bytes_at_most() < SETTLED_BYTES_MAX
            || busy.settled.bytes() < SETTLED_BYTES_MAX
    }

    /// Leases a ready record.
    pub(super) fn give(
        &mut self,
        now: Now,
        priority: u8,
        key: u64,
        bytes: u32,
        consumer: Option<ConsumerId>,
        out: &mut Vec<Outcome>,
    ) -> Option<Grant> {
        let attach = self.busy.as_ref()?.consumers.get(consumer?)?.attach;
        let by = LeaseOwner::Consumer(attach.consumer, attach.connection);
        let grant = self.lease_out(priority, key, bytes, attach.connection, out);
        self.busy().consumers.given(attach.consumer, bytes);
        let grant = Grant { consumer, no_ack: attach.no_ack, ..grant };
        if attach.no_ack {
            self.settle(priority, key, bytes, SettleReason::Acked, out);
        } else {
            self.hold(now, grant, by);
        }
        Some(grant)
    }

    /// Grants a record that the queue does not hold. Settling its handle has no effect. Without credit, the consumer
    /// `last` gets the record, so that a batch passes whole.
    pub fn pass(&mut self, bytes: u32, last: Option<ConsumerId>) -> Option<Grant> {
        let consumer = self.turn().or(last)?;
        let consumers = &mut self.busy.as_mut()?.consumers;
        let Attach { connection, no_ack, .. } = consumers.get(consumer)?.attach;
        consumers.given(consumer, bytes);
        if !no_ack {
            consumers.ended(consumer, bytes);
        }
        let handle = Handle { lane: 0, key: u64::MAX, number: 0 };
        Some(Grant {
            consumer: Some(consumer),
            connection,
            handle,
            bytes,
            no_ack: true,
            redelivered: false,
            failures: 0,
        })
    }

    /// Takes a ready key, renews the delivery watermark if necessary, and builds the grant.
    fn lease_out(
        &mut self,
        priority: u8,
        key: u64,
        bytes: u32,
        connection: ConnectionId,
        out: &mut Vec<Outcome>,
    ) -> Grant {
        let lane = self.lane_mut(priority);
        let redelivered = lane.was_given(key);
        let failures = lane.busy.as_ref().and_then(|busy| busy.failed.get(&key)).copied().unwrap_or(0);
        if key.saturating_add(GRANTED_AHEAD / 2) >= lane.granted {
            self.decide(Outcome::Granted { lane: priority, below: key.saturating_add(GRANTED_AHEAD) }, out);
        }
        self.lane_mut(priority).take(key);
        self.number_next += 1;
        let handle = Handle { lane: priority, key, number: self.number_next };
        Grant { consumer: None, connection, handle, bytes, no_ack: false, redelivered, failures }
    }

    fn hold(&mut self, now: Now, grant: Grant, by: LeaseOwner) {
        let Handle { lane, key, number } = grant.handle;
        let held = self.lane_mut(lane).busy();
        held.leases.insert(key, Lease { by, number, bytes: grant.bytes });
        held.held_bytes += u64::from(grant.bytes);
        if let Some((order, _)) = self.order() {
            order.track_leased(key);
        }
        let ages = self.settings.lease_ms_max.is_some();
        let busy = self.busy();
        busy.leases += 1;
        if !matches!(by, LeaseOwner::Leaving(_)) {
            match busy.connections.get_mut(&grant.connection) {
                Some(count) => *count += 1,
                None => busy.connections.insert(grant.connection, 1),
            }
            if ages {
                busy.by_age.push_back((now.mono_us, grant.handle));
            }
        }
        if busy.by_age.len() > busy.leases * 2 + 64 {
            let mut by_age = std::mem::take(&mut busy.by_age);
            by_age.retain(|(_, handle)| self.lease(*handle).is_ok());
            self.busy().by_age = by_age;
        }
    }

    /// Updates credit and counters for an ended lease.
    fn ended(&mut self, lease: &Lease) {
        let Some(busy) = &mut self.busy else { return };
        busy.leases -= 1;
        if let LeaseOwner::Consumer(consumer, _) = lease.by {
            busy.consumers.ended(consumer, lease.bytes);
        }
        match lease.connection() {
            None => busy.leaving_count -= 1,
            Some(connection) => match busy.connections.get_mut(&connection) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(busy.connections.remove(&connection)),
            },
        }
    }

    /// Gives the head directly to a connection, bypassing the consumers.
    pub fn take(
        &mut self,
        now: Now,
        connection: ConnectionId,
        no_ack: bool,
        records: &dyn Records,
        out: &mut Vec<Outcome>,
    ) -> Taken {
        if let Some(step) = self.first_step(now) {
            return Taken::First(step);
        }
        self.wanted = None;
        while let Some((priority, key, meta)) = match self.settings.order_by_key {
            true => self.head_in_order(now, records, out),
            false => self.head(records, out),
        } {
            if self.expires_ms(&meta).is_some_and(|expires_ms| expires_ms <= now.wall_ms) {
                if !self.discard(priority, key, meta.bytes, SettleReason::Expired, out) {
                    return Taken::Empty;
                }
                match self.first_step(now) {
                    Some(step) => return Taken::First(step),
                    None => continue,
                }
            }
            let is_full = self.busy.as_ref().is_some_and(|busy| busy.leases >= LEASES_MAX);
            if is_full || !self.can_deliver(priority, key) {
                return Taken::Empty;
            }
            if !records.pay(None) {
                return Taken::Unpaid;
            }
            let by = LeaseOwner::Taken(connection);
            let grant = self.lease_out(priority, key, meta.bytes, connection, out);
            let grant = Grant { no_ack, ..grant };
            match no_ack {
                true => self.settle(priority, key, meta.bytes, SettleReason::Acked, out),
                false => self.hold(now, grant, by),
            }
            return Taken::Grant(grant);
        }
        if self.wanted.is_some() {
            return Taken::Cold;
        }
        if self.settings.order_by_key {
            self.shrink_if_idle();
        }
        Taken::Empty
    }

    // Ending leases.

    fn lease(&self, handle: Handle) -> Result<Lease, SettleError> {
        let lane = self.lane(handle.lane).filter(|lane| handle.key < lane.end).ok_or(SettleError::Unknown)?;
        let busy = lane.busy.as_ref();
        match busy.and_then(|busy| busy.leases.get(&handle.key)) {
            Some(lease) if lease.number == handle.number => Ok(*lease),
            Some(_) => Err(SettleError::NotLeaseHolder),
            None if handle.key < lane.floor => Err(SettleError::Unknown),
            None if busy.is_some_and(|busy| busy.settled.contains(handle.key)) => Err(SettleError::Unknown),
            None => Err(SettleError::Expired),
        }
    }

    /// Looks up a connection's lease. The ledger's own dead-letter leases do not count.
    fn held(&self, handle: Handle) -> Result<Lease, SettleError> {
        let lease = self.lease(handle)?;
        if lease.connection().is_none() { Err(SettleError::NotLeaseHolder) } else { Ok(lease) }
    }

    /// True if a connection still has this lease.
    pub fn is_held(&self, handle: Handle) -> bool {
        self.held(handle).is_ok()
    }

    /// True if `connection` has this lease.
    pub fn is_held_by(&self, handle: Handle, connection: ConnectionId) -> bool {
        self.lease(handle).is_ok_and(|lease| lease.connection() == Some(connection))
    }

    /// Settles a leased record as processed.
    pub fn ack(&mut self, handle: Handle, out: &mut Vec<Outcome>) -> Result<(), SettleError> {
        let lease = self.held(handle)?;
        self.settle(handle.lane, handle.key, lease.bytes, SettleReason::Acked, out);
        self.shrink_if_idle();
        Ok(())
    }

    /// Requeues a leased record at its original position.
    pub fn release(&mut self, handle: Handle, release: Release, out: &mut Vec<Outcome>) -> Result<(), SettleError> {
        self.held(handle)?;
        self.release_lease(handle, release, out);
        self.shrink_if_idle();
        Ok(())
    }

    /// Requeues a leased record by the queue's own rules. Without a delayed retry, a return counts as a failure too,
    /// because only the delivery limit would end a loop of immediate redeliveries.
    pub fn requeue(
        &mut self,
        now: Now,
        handle: Handle,
        has_failed: bool,
        out: &mut Vec<Outcome>,
    ) -> Result<(), SettleError> {
        let counts = has_failed || self.settings.delayed_retry.is_none();
        self.release(handle, self.release_of(now, handle, counts), out)
    }

    fn release_of(&self, now: Now, handle: Handle, counts: bool) -> Release {
        let applies = |retry: &DelayedRetry| if counts { retry.after_failure } else { retry.after_return };
        let due_ms = self.settings.delayed_retry.filter(applies).map(|retry| {
            let earlier = self.lane(handle.lane).and_then(|lane| lane.busy.as_ref()?.failed.get(&handle.key));
            let failures = u64::from(earlier.copied().unwrap_or(0)) + u64::from(counts);
            now.wall_ms.saturating_add(retry.min_ms.saturating_mul(failures.max(1)).min(retry.max_ms))
        });
        Release { counts, due_ms }
    }

    fn release_lease(&mut self, handle: Handle, release: Release, out: &mut Vec<Outcome>) {
        let Handle { lane, key, .. } = handle;
        let Ok(lease) = self.lease(handle) else { return };
        if release.counts && self.settings.counts_failures {
            let failed = |lane: &PriorityLane| lane.busy.as_ref().map_or(0, |busy| busy.failed.len());
            let is_known = |lane: &PriorityLane| lane.busy.as_ref().is_some_and(|busy| busy.failed.contains_key(&key));
            if self.lane(lane).is_some_and(is_known)
                || self.lanes.iter().map(|(_, lane)| failed(lane)).sum::<usize>() < FAILED_MAX
            {
                self.decide(Outcome::Failed { lane, key }, out);
            }
            let busy = self.lane(lane).and_then(|lane| lane.busy.as_ref());
            let failures = busy.and_then(|busy| busy.failed.get(&key)).copied().unwrap_or(0);
            if self.settings.failures_max.is_some_and(|max| failures > max) {
                return self.discard_lease(handle, SettleReason::Failed, out);
            }
        }
        let waiting: usize =
            self.lanes.iter().filter_map(|(_, lane)| lane.busy.as_ref()).map(|busy| busy.due.len()).sum();
        match release.due_ms.filter(|_| waiting < WAITING_MAX) {
            Some(due_ms) => self.decide(Outcome::Later { lane, key, bytes: lease.bytes, due_ms }, out),
            None => {
                let lane = self.lane_mut(lane);
                let held = lane.busy();
                held.leases.remove(&key);
                held.held_bytes -= u64::from(lease.bytes);
                lane.give_back(key);
                self.ended(&lease);
                if let Some((order, lane)) = self.order() {
                    order.track_released(key, lane);
                }
            }
        }
    }

    /// Discards a leased record, dead-lettering it if the queue is configured to.
    pub fn reject(&mut self, handle: Handle, out: &mut Vec<Outcome>) -> Result<(), SettleError> {
        self.held(handle)?;
        self.discard_lease(handle, SettleReason::Rejected, out);
        self.shrink_if_idle();
        Ok(())
    }

    fn discard_lease(&mut self, handle: Handle, why: SettleReason, out: &mut Vec<Outcome>) {
        let Ok(lease) = self.lease(handle) else { return };
        if !self.settings.has_dead_letters {
            return self.settle(handle.lane, handle.key, lease.bytes, why, out);
        }
        self.ended(&lease);
        let held = self.lane_mut(handle.lane).busy();
        held.leases.remove(&handle.key);
        held.held_bytes -= u64::from(lease.bytes);
        self.leave(handle.lane, handle.key, lease.bytes, why);
    }

    /// Discards a ready record. Returns false if too many dead letters are pending.
    pub(super) fn discard(
        &mut self,
        lane: u8,
        key: u64,
        bytes: u32,
        why: SettleReason,
        out: &mut Vec<Outcome>,
    ) -> bool {
        if self.settings.has_dead_letters {
            if self.busy.as_ref().is_some_and(|busy| busy.leaving_count >= LEAVING_MAX) {
                return false;
            }
            self.lane_mut(lane).take(key);
            self.leave(lane, key, bytes, why);
        } else {
            self.lane_mut(lane).take(key);
            self.settle(lane, key, bytes, why, out);
        }
        true
    }

    /// Leases the record to the ledger itself while the shard dead-letters it.
    fn leave(&mut self, lane: u8, key: u64, bytes: u32, why: SettleReason) {
        self.number_next += 1;
        let handle = Handle { lane, key, number: self.number_next };
        let by = LeaseOwner::Leaving(why);
        let grant = Grant {
            consumer: None,
            connection: ConnectionId(0),
            handle,
            bytes,
            no_ack: false,
            redelivered: false,
            failures: 0,
        };
        self.hold(Now::default(), grant, by);
        let busy = self.busy();
        busy.leaving_count += 1;
        busy.leaving.push_back((handle, why));
    }

    /// Delays a ready record until the wall-clock time `due_ms`.
    pub fn hold_back(&mut self, lane: u8, key: u64, bytes: u32, due_ms: u64, out: &mut Vec<Outcome>) {
        self.decide(Outcome::Later { lane, key, bytes, due_ms }, out);
    }

    /// Settles a record whose dead letter is in the same frame or was dropped.
    pub fn left(&mut self, handle: Handle, out: &mut Vec<Outcome>) -> Result<(), SettleError> {
        let lease = self.lease(handle)?;
        let LeaseOwner::Leaving(why) = lease.by else { return Err(SettleError::NotLeaseHolder) };
        self.settle(handle.lane, handle.key, lease.bytes, why, out);
        self.shrink_if_idle();
        Ok(())
    }

    /// Marks a record as received under `tag`: the first half of a two-step acknowledgement.
    pub fn half(&mut self, handle: Handle, tag: u64, out: &mut Vec<Outcome>) -> Result<(), SettleError> {
        let lease = self.held(handle)?;
        self.decide(Outcome::Half { lane: handle.lane, key: handle.key, bytes: lease.bytes, tag }, out);
        self.shrink_if_idle();
        Ok(())
    }

    /// Lane and key of every record that [`Ledger::half`] marked as received.
    pub fn received(&self) -> impl Iterator<Item = (u8, u64)> {
        let busy = self.lanes.iter().filter_map(|(priority, lane)| Some((*priority, lane.busy.as_ref()?)));
        busy.flat_map(|(priority, busy)| busy.half.keys().map(move |key| (priority, *key)))
    }

    /// The lane in which this key is marked as received.
    pub fn lane_of_received(&self, key: u64) -> Option<u8> {
        let has_key = |lane: &PriorityLane| lane.busy.as_ref().is_some_and(|busy| busy.half.contains_key(&key));
        self.lanes.iter().find(|(_, lane)| has_key(lane)).map(|(priority, _)| *priority)
    }

    /// Settles a record that [`Ledger::half`] marked as received.
    pub fn finish(&mut self, lane: u8, key: u64, why: SettleReason, out: &mut Vec<Outcome>) -> Result<(), SettleError> {
        let busy = self.lane(lane).and_then(|lane| lane.busy.as_ref()).ok_or(SettleError::Unknown)?;
        let (_, bytes) = *busy.half.get(&key).ok_or(SettleError::Unknown)?;
        self.settle(lane, key, bytes, why, out);
        Ok(())
    }

    // Timed leases. Their record waits here until their deadline, so every other verb finds the record not ready.

    fn lane_of_unsettled(&self, key: u64) -> Option<u8> {
        let has_key = |(priority, lane): &&(u8, PriorityLane)| key < lane.end && !self.is_settled(*priority, key);
        self.lanes.iter().find(has_key).map(|(priority, _)| *priority)
    }

    /// True if the queue has a consumer, or a connection has a record.
    pub fn has_connections(&self) -> bool {
        self.busy.as_ref().is_some_and(|busy| !busy.consumers.is_empty() || !busy.connections.is_empty())
            || self.received().next().is_some()
    }

    /// True if a connection has the record, or the record is about to become a dead letter.
    pub fn is_out(&self, key: u64) -> bool {
        let mut states = self.lanes.iter().filter_map(|(_, lane)| lane.busy.as_ref());
        states.any(|busy| busy.leases.contains_key(&key) || busy.half.contains_key(&key))
    }

    /// Makes a record wait until `until_ms` for a group's lease or delay. A past time makes the record ready.
    pub fn follow_lease(&mut self, now: Now, key: u64, bytes: u32, until_ms: u64, out: &mut Vec<Outcome>) {
        let Some(priority) = self.lane_of_unsettled(key).filter(|_| !self.is_out(key)) else { return };
        let lane = self.lane_mut(priority);
        if until_ms <= now.wall_ms && !lane.busy.as_ref().is_some_and(|busy| busy.is_held(key)) {
            return;
        }
        // A later consumer must learn that the record may have been delivered.
        lane.granted_before = lane.granted_before.max(key + 1);
        if key >= lane.granted {
            self.decide(Outcome::Granted { lane: priority, below: key.saturating_add(GRANTED_AHEAD) }, out);
        }
        self.decide(Outcome::Later { lane: priority, key, bytes, due_ms: until_ms }, out);
        let lane = self.lane_mut(priority);
        lane.come_due(now.wall_ms);
        lane.pass_held();
    }

    /// Makes the records ready that wait until `now_ms` at most.
    pub fn come_due(&mut self, now_ms: u64) {
        self.lanes.iter_mut().for_each(|(_, lane)| lane.come_due(now_ms));
    }

    /// Settles a record for a group. Returns false if the record is settled already.
    pub fn remove(&mut self, key: u64, bytes: u32, why: SettleReason, out: &mut Vec<Outcome>) -> bool {
        let Some(lane) = self.lane_of_unsettled(key) else { return false };
        self.settle_ready(lane, key, bytes, why, out);
        true
    }

    /// Settles a key that [`Ledger::lane_of_ready`] has found.
    pub fn settle_ready(&mut self, lane: u8, key: u64, bytes: u32, why: SettleReason, out: &mut Vec<Outcome>) {
        self.settle(lane, key, bytes, why, out);
        self.shrink_if_idle();
    }

    /// Settles all ready records and returns their number.
    pub fn purge(&mut self, now: Now, out: &mut Vec<Outcome>) -> u64 {
        let mut count = 0;
        for at in 0..self.lanes.len() {
            let (priority, lane) = &mut self.lanes[at];
            lane.come_due(now.wall_ms);
            let ready = lane.ready();
            let bytes = lane.ready_bytes();
            if ready == 0 {
                continue;
            }
            count += ready;
            let outcome =
                Outcome::Settled { lane: *priority, why: SettleReason::Purged, ranges: lane.ready_ranges(), bytes };
            lane.frontier = lane.end;
            self.decide(outcome, out);
        }
        count
    }

    /// Checks the lane invariants and the lease counters, for `invariants::ledger`.
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        let mut leases = 0;
        let mut connections: BTreeMap<ConnectionId, u32> = BTreeMap::new();
        let mut leaving = 0;
        for (priority, lane) in &self.lanes {
            lane.check_invariants().map_err(|why| format!("lane {priority}: {why}"))?;
            for lease in lane.busy.iter().flat_map(|busy| busy.leases.values()) {
                leases += 1;
                match lease.connection() {
                    Some(connection) => *connections.entry(connection).or_insert(0) += 1,
                    None => leaving += 1,
                }
            }
        }
        if !self.lanes.is_sorted_by(|(one, _), (other, _)| one > other) {
            return Err("lanes are not sorted and unique".into());
        }
        let Some(busy) = &self.busy else {
            return if leases == 0 { Ok(()) } else { Err(format!("an idle ledger has {leases} leases")) };
        };
        if (leases, leaving) != (busy.leases, busy.leaving_count) || !busy.connections.iter().eq(&connections) {
            return Err(format!("found {leases} leases and {leaving} dead letters; the counters differ"));
        }
        if let Some((order, (_, lane))) = self.arranged().and_then(|it| it.order.as_ref()).zip(self.lanes.last()) {
            order.check_invariants(lane)?;
        }
        busy.consumers.check_invariants()
    }

    /// The next deadline for [`Ledger::step`], in monotonic microseconds.
    pub fn next_due_us(&self, now: Now) -> Option<u64> {
        let waiting = self.lanes.iter().filter_map(|(_, lane)| lane.busy.as_ref()?.waiting.first());
        let wall_ms = waiting.map(|(due_ms, _)| *due_ms).chain(self.head_expires_ms).min();
        let by_wall = wall_ms.map(|due_ms| now.mono_us_after_ms(due_ms.saturating_sub(now.wall_ms)));
        let lease_ms_max = self.settings.lease_ms_max;
        let oldest = self.busy.as_ref().and_then(|busy| busy.by_age.front());
        let by_lease =
            oldest.zip(lease_ms_max).map(|((since_us, _), ms)| since_us.saturating_add(ms.saturating_mul(1_000)));
        by_wall.into_iter().chain(by_lease).chain(self.arranged().and_then(|arranged| arranged.due_us)).min()
    }
}

impl Lease {
    pub(super) fn connection(&self) -> Option<ConnectionId> {
        match self.by {
            LeaseOwner::Consumer(_, connection) | LeaseOwner::Taken(connection) => Some(connection),
            LeaseOwner::Leaving(_) => None,
        }
    }
}
