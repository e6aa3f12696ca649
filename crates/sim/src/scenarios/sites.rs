// SPDX-License-Identifier: Apache-2.0
//! The frame of the scenarios with several sites: the sites that a seed draws, their faults, and the course of a run.
//!
//! Owns: everything that `mirrors` and `copies` share. Must not know: their workloads, or their guarantees.

use super::drive::{Checked, Planned};
use super::fault_steps::{self, Fault, FaultStep};
use super::kernel::plan::{self, Options as Around};
use super::run::{Failure, Outcome, Setup};
use crate::clock::Clock;
use crate::fleet::Layout;
use crate::guard::guard;
use crate::history::History;
use crate::rng::Rng;
use crate::sites::client::{Client, Stage};
use crate::sites::{self, Site, Sites};
use crate::world::{Death, World};
use kernel::api::command::{DeclareTopic, Origin, Publish, TopicSettings};
use kernel::api::error::{DeclareError, PublishError};
use kernel::api::queue::{Bind, BindTo, DeclareExchange, DeclareQueue, ExchangeSettings, QueueSettings};
use kernel::api::transaction::{self, InTransaction};
use kernel::catalog::Placement;
use kernel::routing::{self, Arguments};
use kernel::{Command, Reply};
use model::batch::{self, Batch, Marker, NewRecord, Numbering};
use model::{PartitionId, TopicId};
use service_links::incidents::{Incident, IncidentKind};
use service_links::report::State;
use service_links::requests::{Request, Verb};
use service_links::verification::Options as VerifyOptions;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::sync::Arc;

/// The head whose small batches a spill packs.
pub const ORIGIN: Origin = Origin::of_head(9);
/// The timeout of every transaction.
pub const TRANSACTION_MS: u32 = 1_500;

/// The sites of a run.
#[derive(Clone, Debug)]
pub struct Options {
    pub around: Around,
    pub shard_counts: Vec<u32>,
    /// This site is a cluster.
    pub cluster: Option<usize>,
    /// Each site has a namespace of its own name and id, in place of the default namespace.
    pub has_namespaces: bool,
}

/// A fault of one site or of one link. Indexes wrap around.
#[derive(Clone, Copy, Debug)]
pub enum Mishap {
    Fault { site: usize, fault: FaultStep },
    Isolate { site: usize, ms: u64 },
    Cut { link: usize, late_ms: u64 },
    Checkpoint { site: usize },
}

/// The knowledge of a client about one of its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    Unknown,
    Acknowledged,
    /// Refused, or in a transaction that has never asked for its commit.
    Void,
}

impl SendOutcome {
    pub fn of_publish(reply: Option<&Reply>) -> SendOutcome {
        match reply {
            Some(Reply::Published(Ok(_))) => SendOutcome::Acknowledged,
            Some(Reply::Published(Err(error))) if *error != PublishError::LogFailed => SendOutcome::Void,
            _ => SendOutcome::Unknown,
        }
    }
}

impl Options {
    pub fn draw(setup: &Setup, rng: &mut Rng, site_count: usize) -> Options {
        let (mut around, _) = plan::draw_options(setup.seed, setup.shard_count);
        // All sites share one clock.
        around.odds.swarm.leave_out(Fault::ClockJump);
        around.odds.death_percent *= 2;
        around.payload_bits = rng.pick(&[4, 8, 11]);
        around.settings.coordinators = || vec![service_links::coordinator()];
        // A run waits for many seconds, and frequent checks would use most of its processor time.
        around.settings.retention_check_ms = 1_000;
        let shard_counts = (0..site_count).map(|_| setup.shard_count + rng.pick(&[0, 0, 1, 2])).collect();
        let cluster = setup.seed.is_multiple_of(16).then_some(rng.below(site_count as u64) as usize);
        Options { around, shard_counts, cluster, has_namespaces: rng.percent(50) }
    }

    /// Decides whether the plan's next step is a fault, and which fault.
    pub fn mishap(&self, rng: &mut Rng) -> Option<Mishap> {
        let site = rng.below(self.shard_counts.len() as u64) as usize;
        if let Some(fault) = self.around.odds.fault(rng) {
            return Some(Mishap::Fault { site, fault });
        }
        match rng.below(100) {
            0..2 => Some(Mishap::Isolate { site, ms: rng.magnitude(11) }),
            2..4 => Some(Mishap::Cut { link: site, late_ms: rng.pick(&[0, 0, 700]) }),
            4..10 => Some(Mishap::Checkpoint { site }),
            _ => None,
        }
    }

    fn sites(&self, setup: &Setup, clock: &Clock) -> Sites {
        let site = |(index, shard_count): (usize, &u32)| {
            let seed = Rng::of(setup.seed, 150 + index as u64).bits();
            let mut settings = self.around.settings.clone();
            (settings.shard_count, settings.producer_prefix) = (*shard_count, 1 + index as u16);
            let mut world = World::on_clock(clock.clone(), seed, settings, self.around.knobs.clone());
            (world.clients_alone, world.storm_one_in) = (setup.clients_alone, self.around.storm_one_in);
            if self.cluster == Some(index) {
                world.move_to_bucket(seed, Layout::Cluster).spares_first_node = true;
            }
            if setup.moves_partitions {
                world.move_partitions(seed);
            }
            Site::new(world, kernel::mirror::SiteId(u128::from(seed).to_le_bytes()))
        };
        let profiles = fault_steps::profiles(self.around.odds.swarm, &mut Rng::of(setup.seed, 141));
        Sites::new(setup.seed, clock.clone(), self.shard_counts.iter().enumerate().map(site).collect(), profiles)
    }
}

/// Runs `scenario` with the kept operations of its plan, and collects the outcome.
pub fn play<S: Copy + Debug + 'static>(
    setup: &Setup,
    (sites, described): (&Options, &dyn Debug),
    plan: Vec<Planned<S>>,
    scenario: impl AsyncFnOnce(Stage, Vec<(usize, Planned<S>)>) -> Checked + 'static,
) -> Outcome {
    let plan: Vec<_> = plan.into_iter().enumerate().filter(|(index, _)| setup.keeps(*index)).collect();
    let clock = Clock::default();
    if setup.trace {
        clock.trace_lines();
    }
    let shared = Rc::new(RefCell::new(sites.sites(setup, &clock)));
    let stage = Stage(shared.clone());
    let steps = plan.clone();
    let has_namespaces = sites.has_namespaces;
    let whole = async move {
        for (site, name) in ["shop", "standby", "shop"].into_iter().enumerate().take(stage.site_count()) {
            if has_namespaces {
                stage.make_namespace(site, name).await?;
            }
        }
        scenario(stage, steps).await
    };
    let failure = guard(|| sites::run(&shared, whole)).err().map(Failure::new);
    let mut all = shared.borrow_mut().end();
    let mut first = all.remove(0).world;
    for Site { mut world, .. } in all {
        first.sightings.add(&world.sightings);
        world.fleet.take().into_iter().for_each(|fleet| first.sightings.add(&fleet.into_sightings()));
    }
    let operations = plan.iter().map(|(index, planned)| (*index, format!("+{} us {:?}", planned.gap_us, planned.step)));
    Outcome::of(failure, &mut first, &History::default(), described, operations)
}

/// Starts each operation of a plan at its time, ends all faults, and waits for the operations.
pub async fn carry_out<S: Copy + Debug>(stage: &Stage, plan: &[(usize, Planned<S>)], start: impl Fn(S)) -> Checked {
    for (index, planned) in plan {
        stage.sleep(planned.gap_us).await;
        stage.sites().clock.record(30, [*index as u64, 0, 0], format_args!("#{index} {:?}", planned.step));
        start(planned.step);
        stage.sites().all.iter_mut().for_each(|site| site.world.move_after(*index));
        let fleets = &mut stage.sites().all;
        fleets.iter_mut().filter_map(|site| site.world.fleet.as_mut()).for_each(|fleet| fleet.strike_after(*index));
    }
    stage.join_tasks().await?;
    stage.sites().heal();
    for site in 0..stage.site_count() {
        let running = || stage.with_site(site, |site| site.world.running_move());
        stage.insist(async || running().map_or(Ok(()), Err)).await?;
    }
    Ok(())
}

pub fn strike(stage: &Stage, mishap: Mishap) {
    let sites = &mut *stage.sites();
    let now_us = sites.clock.us();
    match mishap {
        Mishap::Isolate { site, ms } => sites.isolate(site, ms * 1000),
        Mishap::Cut { link, late_ms } => sites.cut(link, late_ms * 1000),
        Mishap::Checkpoint { site } => sites.all[site].broker().into_iter().for_each(|it| it.request_checkpoint()),
        // A cluster has mishaps of its own.
        Mishap::Fault { site, .. } if sites.all[site].is_cluster() => {}
        Mishap::Fault { site, fault } => match fault {
            FaultStep::Die { death, after_operations } => sites.crash(site, death, after_operations, 0),
            FaultStep::Full { ms } => sites.all[site].world.disk.fill_until(now_us + ms * 1000),
            // Syncs fail until the process ends, and a process that only prepares a slot never ends by itself.
            FaultStep::FailSync => {
                sites.all[site].world.fail_next_sync();
                sites.crash(site, Death::Kill, 12, 0);
            }
            FaultStep::Pause { ms } => sites.all[site].world.pause_until(now_us + ms * 1000),
            FaultStep::WallJump { .. } | FaultStep::Rival { .. } | FaultStep::Quiet { .. } => {}
        },
    }
}

/// Cuts the power of every site that has a disk.
pub async fn crash_all(stage: &Stage) {
    (0..stage.site_count()).for_each(|site| stage.sites().crash(site, Death::Power, 0, 0));
    stage.sleep(1).await;
}

/// Verifies every link at both of its sites. Fails if this or any earlier verification has found a difference.
///
/// The judges have compared the sites by then, so a difference is a false alarm unless `is_expected` knows it.
pub async fn verify_links(stage: &Stage, is_expected: impl Fn(&Incident) -> bool) -> Checked {
    for site in 0..stage.site_count() {
        let attempt = async || {
            let client = stage.connect(site);
            let links = client.links().await.ok_or("a site lists no links")?;
            for shown in links.iter().filter(|shown| shown.status.report.state != State::Idle) {
                let name = shown.link.definition.name.clone();
                let latest = shown.status.verification.as_ref().filter(|it| !it.options.is_quick);
                match latest.map(|verification| &verification.end) {
                    Some(Some(Ok(()))) => continue,
                    Some(None) => {}
                    _ => {
                        let verb = Verb::Verify(Some(VerifyOptions::default()));
                        client.ask_home_shard(Request::Control { name, verb }.command()).await;
                    }
                }
                return Err(format!("a verification does not end at site {site}: {:?}", shown.status));
            }
            Ok(links)
        };
        let links = stage.insist(attempt).await?;
        let mut incidents = links.iter().flat_map(|shown| shown.link.incidents.all()).map(|it| &it.incident);
        if let Some(found) = incidents.find(|it| it.kind == IncidentKind::Differs && !is_expected(it)) {
            return Err(format!("a verification has found a difference at site {site}: {found:?}"));
        }
    }
    Ok(())
}

/// Fails unless a site has `count` links that are level with their sources. Returns the records that they have carried.
pub async fn level_links(stage: &Stage, site: usize, count: usize) -> Result<u64, String> {
    let links = stage.connect(site).links().await.ok_or("a site lists no links")?;
    let reports = links.iter().map(|shown| &shown.status.report);
    match reports.clone().find(|report| report.state != State::Running || report.lag_records != Some(0)) {
        Some(report) => Err(format!("a link is {:?} at site {site}: {report:?}", report.state)),
        None if links.len() != count => Err(format!("site {site} has {} links", links.len())),
        None => Ok(reports.map(|report| report.counts.records_in + report.counts.records_out).sum()),
    }
}

pub fn topic(id: TopicId, name: &str, partition_count: u32, settings: TopicSettings) -> Command {
    let name = name.into();
    Command::DeclareTopic(DeclareTopic { topic: id, name, partition_count, settings, validate_only: false })
}

pub fn compacted() -> TopicSettings {
    let compaction =
        kernel::api::command::Compaction { tail_ms_max: 500, dirty_permille_min: 10, ..Default::default() };
    TopicSettings { compaction: Some(compaction), ..TopicSettings::default() }
}

pub fn queue(name: &str, settings: QueueSettings) -> Command {
    Command::DeclareQueue(DeclareQueue { name: name.into(), settings: Some(Arc::new(settings)), by_policy: false })
}

/// The commands that send every record of a topic to these queues and topics.
pub fn fan_out(id: TopicId, source: &str, destinations: &[&str]) -> Vec<Command> {
    let settings = Some(Arc::new(ExchangeSettings::plain(routing::Kind::Fanout)));
    let declare = DeclareExchange { id, name: source.into(), settings, by_policy: false, is_given: false };
    let bind = |name: &&str| {
        let source = source.into();
        let destination = BindTo::Queue((*name).into());
        Command::Bind(Bind { source, destination, key: Arc::from([]), arguments: Arguments::default() })
    };
    [Command::DeclareExchange(declare)].into_iter().chain(destinations.iter().map(bind)).collect()
}

/// Repeats each declaration until the site has the object.
pub async fn declare(stage: &Stage, site: usize, commands: Vec<Command>) -> Checked {
    let is_made = |reply: &Reply| {
        let is_topic = matches!(reply, Reply::Declared(Ok(_) | Err(DeclareError::Exists)));
        (is_topic || matches!(reply, Reply::Queue(Ok(_)) | Reply::Exchange(Ok(_)) | Reply::Done(Ok(_)))).then_some(())
    };
    for command in &commands {
        stage.insist_on(site, command, is_made).await?;
    }
    Ok(())
}

pub fn publish(partition: PartitionId, batch: Batch) -> Publish {
    let origin = Origin::of_stored(batch.header());
    Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys: true,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    }
}

/// Writes batches in one transaction, which commits, aborts, or with `None` waits for its timeout.
pub async fn transact(
    client: &Client,
    name: &str,
    records: Vec<(Placement, NewRecord)>,
    (stage, pause_us): (&Stage, u64),
    marker: Option<Marker>,
) -> SendOutcome {
    let ask = async |request| client.ask_home_shard(Command::Transaction(Box::new(request))).await;
    let begin = transaction::Request::InitProducer { name: name.into(), timeout_ms: TRANSACTION_MS, seen: None };
    let Some(Reply::Transaction(Ok(transaction::Answer::Done(producer)))) = ask(begin).await else {
        return SendOutcome::Void;
    };
    let mut sequences = BTreeMap::new();
    for (place, record) in records {
        let base_sequence = *sequences.entry(place.partition).and_modify(|sequence| *sequence += 1).or_insert(0);
        let numbering = Numbering { producer_id: producer.id, producer_epoch: producer.epoch, base_sequence };
        let batch = batch::transactional(&batch::build(&[record], numbering));
        let writer = Some(Box::new(InTransaction { name: name.into(), joins: true }));
        let reply = client
            .ask(place.shard, Command::Publish(Publish { transaction: writer, ..publish(place.partition, batch) }))
            .await;
        if SendOutcome::of_publish(reply.as_ref()) != SendOutcome::Acknowledged {
            return SendOutcome::Void;
        }
    }
    stage.sleep(pause_us).await;
    let Some(marker) = marker else { return SendOutcome::Void };
    match (marker, ask(transaction::Request::End { name: name.into(), producer, marker, bumps: true }).await) {
        (Marker::Abort, _) => SendOutcome::Void,
        (Marker::Commit, Some(Reply::Transaction(Ok(_)))) => SendOutcome::Acknowledged,
        (Marker::Commit, _) => SendOutcome::Unknown,
    }
}

/// The number of times that each record occurs.
pub fn counted(numbers: impl Iterator<Item = u64>) -> BTreeMap<u64, usize> {
    let mut counts = BTreeMap::new();
    numbers.for_each(|number| *counts.entry(number).or_default() += 1);
    counts
}
