// SPDX-License-Identifier: Apache-2.0
//! Consumption without rebalancing: gRPC's `ReceiveMessage` and Remoting's POP lease messages from the kernel.
//!
//! Owns: the translation of a group's settings into the kernel's rules, and the start of a new ledger.
//! Must not know: either wire protocol.
//!
//! Invariant: a waiting poll is a probe and leases nothing. Waiting therefore needs no memory for messages, a cancelled
//! wait hides no message, and the user's rights are checked again before each lease.

pub mod lite;

use crate::coordinator::Verb;
use crate::copies;
use crate::dead_letters::{RESENT_QUEUE, resent_topic};
use crate::errors::Error;
use crate::filter::Filter;
use crate::groups::{Committed, GroupSettings};
use crate::message::View;
use crate::properties::DLQ_ORIGIN_TOPIC;
use crate::tasks::Broker;
use crate::topics::{DEAD_LETTER_PREFIX, Topic};
use crate::traffic::Delivery;
use bytes::Bytes;
use kernel::api::lease::{
    Acquire, Acquired, DeadLetters, HeaderValue, LeaseError, LedgerAction, LedgerStats, Manage, Order, Receipt,
    ReceiptError, Resolution, Resolve, Resolved, Start,
};
use kernel::auth::{Action, Resource};
use kernel::catalog::Placement;
use kernel::{Command, Reply};
use model::batch::Record;
use model::planted::{Bug, planted};
use model::{Offset, ShardId};
use std::sync::Arc;

pub const COUNT_MAX: u32 = 32;
/// The head's and the kernel's state for one queue of a waiting poll.
const SOURCE_BYTES: usize = 96;
/// A command that opens one ledger, or its reply.
const OPENING_BYTES: usize = 384;
pub const INVISIBLE_MS_MAX: u64 = 12 * 3_600_000;
/// The size of one answer. The first message may be larger.
const BYTES_MAX: u32 = 1024 * 1024;
/// Apache starts a new group at offset 0 while that offset is still in memory, and applications rely on this.
const USUAL_START: Start = Start::FirstIfSmall { bytes_max: 64 * 1024 * 1024 };

/// A request for leases.
#[derive(Clone, Debug)]
pub struct Receive<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// `None` takes from all queues.
    pub queue: Option<u32>,
    pub filter: Filter,
    /// 0 only asks whether a message is ready: see [`Acquired::probe`].
    pub count_max: u32,
    pub invisible_ms: u64,
    pub wait_ms: u64,
    /// Keeps the order of each queue. Without this, an orderly group keeps the order of each message group.
    pub is_ordered: bool,
    /// A new group starts at the first message, however long the queue is.
    pub starts_first: bool,
    /// A repeated attempt gets the same messages again.
    pub attempt: Option<Bytes>,
    /// Takes from these lite topics in place of the topic's queues.
    pub lite: Option<&'a [Arc<str>]>,
}

impl Broker {
    /// Leases messages, and waits for a first message if none is ready.
    pub async fn receive(&self, receive: &Receive<'_>) -> Result<Acquired, Error> {
        self.receive_unless(receive, std::future::pending()).await
    }

    /// Like [`Broker::receive`], but `interrupt` ends the wait early.
    pub async fn receive_unless(
        &self,
        receive: &Receive<'_>,
        mut interrupt: impl Future<Output = ()> + Unpin,
    ) -> Result<Acquired, Error> {
        let until_us = self.now().mono_us_after_ms(receive.wait_ms);
        let topic = self.leased_topic(receive.group, receive.topic)?;
        let group = self.adopt_offsets(receive.group, &topic).await?;
        let rules = rules(receive, &group, self.existing_dead_letters(receive.group, &topic));
        let mut rules = Acquire { bytes_max: self.answer_bytes_max(BYTES_MAX), ..rules };
        let mut sources = self.sources(receive, &topic).await?;
        let resent = self.resent_queue(receive.group, &topic).filter(|_| {
            let name = &resent_topic(receive.group, topic.name());
            receive.lite.is_none()
                && self.ctx.allows(Resource::Attached { namespace: self.ctx.namespace, name }, Action::Read)
        });
        sources.extend(resent);
        if sources.is_empty() {
            self.until(until_us, interrupt).await;
            return Ok(Acquired::default());
        }
        // Unchecked: each round asks about group and topic, which cover lite topics and resent messages.
        let system = self.acting_as(self.ctx.unchecked().into());
        loop {
            let requester =
                self.renewed().ok_or_else(Error::denied)?.leased_topic(receive.group, receive.topic)?.requester;
            let mut acquired = system.lease(rules.clone(), &sources, std::future::pending()).await?;
            if rules.dead_letters.is_none()
                && system.send_first_dead_letters(receive, &group, &topic, &sources, &mut acquired).await
            {
                rules = with_dead_letters(rules, &group, self.existing_dead_letters(receive.group, &topic));
                if acquired.records.is_empty() {
                    continue;
                }
            }
            if requester.is_some() {
                // A hidden message keeps its lease, and then returns for the group's other members.
                acquired.records.retain(|leased| {
                    let view = Record::of(&leased.record, leased.timestamp_ms).map(|one| View::of(one, leased.origin));
                    view.is_some_and(|view| copies::is_visible(requester.as_ref(), topic.name(), &view))
                });
            }
            for leased in &mut acquired.records {
                if resent.is_some_and(|at| at.partition == leased.receipt.partition) {
                    leased.index = RESENT_QUEUE;
                }
            }
            let wait_ms = until_us.saturating_sub(self.now().mono_us).div_ceil(1000);
            if !acquired.records.is_empty() || acquired.probe == Some(true) || wait_ms == 0 {
                self.count_leased(receive, &topic, &acquired);
                return Ok(acquired);
            }
            let probe = Acquire { records_max: 0, wait_ms, ..rules.clone() };
            if system.lease(probe, &sources, &mut interrupt).await?.probe != Some(true) {
                self.count_leased(receive, &topic, &acquired);
                return Ok(acquired);
            }
        }
    }

    /// Polls `sources`. A poll whose shard changes its owner returns nothing: the client polls again, but would show an
    /// error to its application.
    async fn lease(
        &self,
        acquire: Acquire,
        sources: &[Placement],
        interrupt: impl Future<Output = ()> + Unpin,
    ) -> Result<Acquired, Error> {
        let acquire = Acquire { poll: self.unique_number(), ..acquire };
        let partitions: Vec<_> = sources.iter().map(|at| (at.shard, at.partition)).collect();
        match self.poll(acquire, partitions, interrupt).await {
            Err(LeaseError::LogFailed) if self.catalog().nodes().is_cluster() => Ok(Acquired::default()),
            outcome => Ok(outcome?),
        }
    }

    fn count_leased(&self, receive: &Receive<'_>, topic: &Topic, Acquired { records, .. }: &Acquired) {
        if receive.count_max > 0 {
            let bytes = records.iter().map(|leased| leased.record.len()).sum();
            let delivery = Delivery { count: records.len() as u64, bytes, pulled: None };
            self.tally.count_delivery(self.now(), &self.ctx, (receive.group, topic.stored.id()), delivery);
        }
    }

    /// Creates the group's missing ledgers, so that the group gets every message that is sent from now on.
    pub async fn subscribe(&self, group: &str, topic: &str) -> Result<(), Error> {
        let topic = &self.leased_topic(group, topic)?;
        self.adopt_offsets(group, topic).await?;
        let _opening = self.working_set().scope();
        // The stats of each queue exist in a reply and in the result.
        let queues = topic.stored.partitions(self.working_set(), 2 * size_of::<LedgerStats>())?;
        self.working_set().reserve(runs(queues).count(), OPENING_BYTES)?;
        self.manage(group, topic, queues, LedgerAction::Open(USUAL_START)).await.map(drop)
    }

    /// Finds a topic that the caller may read in this group.
    pub fn leased_topic(&self, group: &str, topic: &str) -> Result<Topic, Error> {
        if self.ctx.may_group(group, Action::Read) {
            self.topic(topic, Action::Read)
        } else {
            Err(Error::lacks(Action::Read, "group", group))
        }
    }

    /// Ends or extends leases, with one result for each receipt. A receipt of another topic is stale.
    pub async fn resolve(
        &self,
        group: &str,
        topic: &Topic,
        receipts: &[Receipt],
        how: Resolution,
    ) -> Result<Resolved, Error> {
        if planted(Bug::ExtensionIgnored) && matches!(how, Resolution::Extend { .. }) {
            return Ok(vec![Ok(()); receipts.len()]);
        }
        if !self.ctx.may_group(group, Action::Read) || !topic.ctx.may_topic(topic.name(), Action::Read) {
            return Err(Error::denied());
        }
        // Unchecked: the rights on group and topic also cover the leases on resent messages.
        let reader = self.as_system();
        let submit = |run: &[Receipt]| {
            let resolve = Box::new(Resolve::each(group.into(), run.to_vec(), how.clone()));
            (run.len(), self.shard_of(group, topic, &run[0]).map(|shard| reader.ask(shard, Command::Resolve(resolve))))
        };
        let asks: Vec<_> = receipts.chunk_by(|left, right| left.partition == right.partition).map(submit).collect();
        let mut results = Vec::with_capacity(receipts.len());
        for (count, asked) in asks {
            let Some(asked) = asked else {
                results.resize(results.len() + count, Err(ReceiptError::Stale));
                continue;
            };
            let Reply::Resolved(resolved) = asked.await else { return Err(Error::unexpected()) };
            results.extend(resolved?);
        }
        Ok(results)
    }

    /// `None` if the receipt belongs to another topic.
    pub fn shard_of(&self, group: &str, topic: &Topic, receipt: &Receipt) -> Option<ShardId> {
        let holds = |at: &Placement| at.partition == receipt.partition;
        let own = topic.stored.find_map(|at| holds(at).then_some(*at));
        own.or_else(|| self.resent_queue(group, topic).filter(holds)).map(|at| at.shard)
    }

    /// The destination of the group's dead letters from `origin`. The caller has checked the rights on the group.
    pub async fn dead_letters(&self, group: &str, origin: &Topic) -> Result<DeadLetters, Error> {
        Ok(destination(self.dead_letter_topic(group).await?.queue(0)?, origin))
    }

    fn existing_dead_letters(&self, group: &str, origin: &Topic) -> Option<DeadLetters> {
        let catalog = self.catalog();
        let name = format!("{DEAD_LETTER_PREFIX}{group}");
        // Unchecked: the broker fills this topic itself, and the caller has asked about the group.
        Some(destination(*catalog.by_name(&self.ctx.as_system(), &name)?.partitions.first()?, origin))
    }

    /// Without a dead-letter topic, the kernel leases exhausted messages too. This creates the topic, and moves such
    /// messages from `acquired` to the topic. Returns true if any message has moved.
    ///
    /// Without room for the topic, the messages stay in `acquired`: another delivery is better than a lost message.
    async fn send_first_dead_letters(
        &self,
        receive: &Receive<'_>,
        group: &GroupSettings,
        origin: &Topic,
        sources: &[Placement],
        acquired: &mut Acquired,
    ) -> bool {
        let exhausted = acquired.records.iter().filter(|leased| leased.deliveries > deliveries_max(group));
        let receipts: Vec<Receipt> = exhausted.map(|leased| leased.receipt).collect();
        let count_before = acquired.records.len();
        for receipt in receipts {
            let Some(at) = sources.iter().find(|at| at.partition == receipt.partition) else { continue };
            let Ok(to) = self.dead_letters(receive.group, origin).await else { break };
            let how = Resolution::Reject(Some(to));
            let reject = Box::new(Resolve::each(receive.group.into(), vec![receipt], how));
            // A short lease may have ended by now. The next poll then sends the dead letter, because the topic exists.
            self.ask(at.shard, Command::Resolve(reject)).await;
            acquired.records.retain(|leased| leased.receipt != receipt);
        }
        acquired.records.len() < count_before
    }

    /// Applies `action` to the group's ledgers on these queues of `topic`.
    pub async fn manage(
        &self,
        group: &str,
        topic: &Topic,
        queues: &[Placement],
        action: LedgerAction,
    ) -> Result<Vec<LedgerStats>, Error> {
        let reader = self.acting_as(topic.ctx.clone());
        let submit = |run: &[Placement]| reader.ask(run[0].shard, manage(group, run, action));
        let asks: Vec<_> = runs(queues).map(submit).collect();
        let mut stats = Vec::new();
        for asked in asks {
            let Reply::Ledgers(ledgers) = asked.await else { return Err(Error::unexpected()) };
            stats.extend(ledgers?);
        }
        Ok(stats)
    }

    /// Lets a group that has pulled before continue at its committed offsets. Returns the group's settings.
    async fn adopt_offsets(&self, group: &str, topic: &Topic) -> Result<GroupSettings, Error> {
        let offsets = Verb::Offsets { group: Some(group.to_owned()), topic_id: Some(topic.stored.id().0) };
        let offsets = self.coordinate::<Vec<Committed>>(offsets);
        let settings = self.consuming_group(group, topic).await?;
        let reader = self.acting_as(topic.ctx.clone());
        let mut asks = Vec::new();
        let offsets = offsets.await?;
        if offsets.is_empty() {
            return Ok(settings);
        }
        let _opening = self.working_set().scope();
        self.working_set().reserve(offsets.len(), OPENING_BYTES)?;
        for Committed { queue, offset, .. } in offsets {
            let at = topic.queue(queue)?;
            asks.push(reader.ask(at.shard, manage(group, &[at], LedgerAction::Open(Start::At(Offset(offset))))));
        }
        for asked in asks {
            let Reply::Ledgers(opened) = asked.await else { return Err(Error::unexpected()) };
            opened?;
        }
        Ok(settings)
    }

    /// Lists the partitions in the order in which the poll drains them.
    async fn sources(&self, receive: &Receive<'_>, topic: &Topic) -> Result<Vec<Placement>, Error> {
        let mut sources = match (receive.lite, receive.queue) {
            (Some(names), _) => {
                self.working_set().reserve(names.len(), SOURCE_BYTES)?;
                self.lite_queues(topic, names).await?
            }
            (None, Some(queue)) => vec![topic.queue(queue)?],
            (None, None) => {
                let count = topic.shape.unreserved_read_count() as usize;
                topic.stored.partitions(self.working_set(), SOURCE_BYTES)?[..count].to_vec()
            }
        };
        if topic.message_type() == "PRIORITY" {
            sources.reverse();
        } else if !sources.is_empty() {
            // A repeated attempt must visit the shards in the same order to find its messages.
            let first =
                model::partitioner::place_of(receive.attempt.as_deref().unwrap_or(&self.random()), sources.len());
            sources.rotate_left(first);
            let first_shard = sources[0].shard.0;
            sources.sort_by_key(|at| at.shard.0.wrapping_sub(first_shard));
        }
        Ok(sources)
    }
}

/// Neighbouring queues of one shard share a command.
fn runs(queues: &[Placement]) -> impl Iterator<Item = &[Placement]> {
    queues.chunk_by(|left, right| left.shard == right.shard)
}

fn manage(group: &str, queues: &[Placement], action: LedgerAction) -> Command {
    let partitions = queues.iter().map(|at| at.partition).collect();
    Command::Ledgers(Box::new(Manage { group: Some(group.into()), partitions, action }))
}

fn destination(Placement { shard, partition, .. }: Placement, origin: &Topic) -> DeadLetters {
    let origin = HeaderValue::Fixed(origin.name().to_owned().into());
    DeadLetters { headers: vec![(DLQ_ORIGIN_TOPIC.into(), origin)], ..DeadLetters::to_partition(shard, partition) }
}

fn deliveries_max(group: &GroupSettings) -> u32 {
    group.retry_max_times.saturating_add(1)
}

/// Without a destination the kernel would drop exhausted messages, so the rules then name no limit.
fn with_dead_letters(rules: Acquire, group: &GroupSettings, dead_letters: Option<DeadLetters>) -> Acquire {
    Acquire { deliveries_max: dead_letters.is_some().then(|| deliveries_max(group)), dead_letters, ..rules }
}

fn rules(receive: &Receive<'_>, group: &GroupSettings, dead_letters: Option<DeadLetters>) -> Acquire {
    let order = match (receive.is_ordered || receive.lite.is_some(), group.consume_message_orderly) {
        (true, _) => Order::Source,
        (false, true) if planted(Bug::MessageGroupsUnordered) => Order::None,
        (false, true) => Order::Key,
        (false, false) => Order::None,
    };
    let lease_ms = if planted(Bug::InvisibleTimeHalved) { receive.invisible_ms / 2 } else { receive.invisible_ms };
    let rules = Acquire {
        start: if receive.starts_first || receive.lite.is_some() { Start::First } else { USUAL_START },
        records_max: receive.count_max.min(COUNT_MAX),
        order,
        filter: receive.filter.for_leases(),
        attempt: receive.attempt.clone(),
        ..Acquire::plain(receive.group.into(), Vec::new(), lease_ms)
    };
    with_dead_letters(rules, group, dead_letters)
}
