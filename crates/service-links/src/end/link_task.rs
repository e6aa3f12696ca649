// SPDX-License-Identifier: Apache-2.0
//! A task's access to its own site and to the other site.
//!
//! Owns: the state that an end's tasks share, and the waiting for that state. Must not know: what a task does.
//!
//! Every change of the shared state fires one watch. An end has five tasks, so a needless wake costs little.

use super::exchange::{Load, Multiplexer};
use crate::definitions::Link;
use crate::incidents::Incident;
use crate::report::{Part, harmless};
use crate::requests::{Answer, Change, Refusal, Request};
use crate::verifier::shared_state::SharedState;
use crate::wire::{
    Call, EVIDENCE_VERSION, Evidence, Frame, HISTORIES_VERSION, Pulse, Response, Site, Stance, VERSIONS,
};
use contract::memory::ClientMemory;
use contract::tasks::{Asked, OWN_WATCH_MIN, Shared, Task};
use kernel::mirror::SiteStatus;
use kernel::mirror::ancestry::ANCESTRIES_MAX;
use kernel::{Catalog, Command, Ctx};
use model::format::Format;
use model::{Now, Offset, PartitionId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The watch that fires after each change of [`Common`].
pub(crate) const CHANGED: u64 = OWN_WATCH_MIN;

/// The state that an end shares with its tasks.
pub(crate) struct Common {
    /// The local user with its present rights.
    pub ctx: Arc<Ctx>,
    pub exchange: Multiplexer,
    /// A frame of the greeting that waits for its task.
    pub greeting: Option<Frame>,
    /// The link, as its coordinator has shown it last.
    pub link: Option<Link>,
    /// The other end's latest pulse, and the monotonic time of its arrival.
    pub theirs: Option<Pulse>,
    pub theirs_us: u64,
    /// Part of that pulse. `None` in version 1.
    pub their_evidence: Option<Evidence>,
    /// For a mirror: this site's stance, once known.
    pub stance: Option<Stance>,
    pub phase: Phase,
    /// While this site leads: the other site's site status. Any other site status halts the sender.
    pub follower: Option<SiteStatus>,
    /// Set while this end sends records.
    pub backlog: Option<Backlog>,
    /// The reasons why something stays behind although the link works, by their subject.
    pub blockers: BTreeMap<&'static str, String>,
    /// Remarks, by their subject.
    pub warnings: BTreeMap<&'static str, String>,
    /// The ids of the watched partitions that have changed.
    pub woken: BTreeSet<u64>,
    /// The most partitions that a copy's sender has had at once.
    pub lane_count_max: usize,
    /// The newest version that this end has offered, and the version that both ends speak.
    pub offered_version: u16,
    pub version: u16,
    /// In this term, the mirror has changes of the primary site that the primary site itself has lost.
    pub rolled_back_term: Option<u64>,
    /// The incidents that the sender has found in one wave of reads, and must store before it sends more records.
    pub unrecorded: Vec<Incident>,
    pub verifier: SharedState,
}

/// The outcome of the sites' latest decision. A copy is always `Working`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Meeting,
    Working,
    Switching,
    Idle,
    /// With the advice for the operator.
    Split(String),
}

/// The reason why a task gives its present work up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    /// A site status has changed, so the sites must decide again which site leads.
    Outdated,
    /// A shard has moved or restarted, or has forgotten this connection's rounds. A new connection mends that.
    Reconnect(String),
    /// The connection must end. A sentence for the operator, without its full stop.
    Fault(String),
}

/// The records that a sender has yet to read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backlog {
    pub records: u64,
    pub part_count: u64,
    pub parts: Vec<Part>,
}

#[derive(Clone)]
pub(crate) struct LinkTask {
    pub task: Task,
    pub common: Shared<Common>,
    /// Pays for the state that the other site can make this end grow.
    pub memory: ClientMemory,
}

/// Both sites of an open link.
#[derive(Clone, Debug)]
pub(crate) struct Sites {
    pub own: Site,
    pub other: Site,
}

impl Common {
    pub fn new(ctx: Arc<Ctx>) -> Common {
        let theirs_us = 0;
        let lane_count_max = 0;
        Common {
            ctx,
            exchange: Default::default(),
            greeting: Default::default(),
            link: Default::default(),
            theirs: Default::default(),
            theirs_us,
            their_evidence: None,
            stance: Default::default(),
            phase: Default::default(),
            follower: Default::default(),
            backlog: Default::default(),
            blockers: Default::default(),
            warnings: Default::default(),
            woken: Default::default(),
            lane_count_max,
            offered_version: 0,
            version: 0,
            rolled_back_term: None,
            unrecorded: Vec::new(),
            verifier: Default::default(),
        }
    }

    pub fn has_evidence(&self) -> bool {
        self.version >= EVIDENCE_VERSION
    }

    pub fn their_stance(&self) -> Option<Stance> {
        self.theirs.as_ref()?.stance
    }

    /// The reason why the sender must not go on.
    pub fn check(&self) -> Result<(), Halt> {
        let has_moved =
            self.follower.is_some() && self.follower != self.their_stance().map(|stance| stance.site_status);
        if has_moved || self.exchange.is_outdated { Err(Halt::Outdated) } else { Ok(()) }
    }
}

impl Backlog {
    /// Sums the lag of partitions for each topic, and keeps the most lagging topics.
    pub fn of<'a>(partitions: impl Iterator<Item = (&'a str, u64)>) -> Backlog {
        let mut topics = BTreeMap::<&str, u64>::new();
        partitions.for_each(|(topic, records)| *topics.entry(topic).or_default() += records);
        let mut lagging: Vec<(&str, u64)> = topics.iter().filter(|it| *it.1 > 0).map(|it| (*it.0, *it.1)).collect();
        lagging.sort_by_key(|(_, records)| std::cmp::Reverse(*records));
        let worst = lagging.iter().take(crate::report::PARTS_MAX);
        let parts = worst.map(|&(name, lag_records)| Part { name: name.to_owned(), lag_records }).collect();
        Backlog { records: topics.values().sum(), part_count: topics.len() as u64, parts }
    }
}

impl LinkTask {
    pub fn now(&self) -> Now {
        self.task.now()
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.task.catalog()
    }

    pub fn ctx(&self) -> Arc<Ctx> {
        self.common.lock().ctx.clone()
    }

    /// The newest version of the protocol that this site's stored format allows.
    pub fn version_max(&self) -> u16 {
        if self.catalog().format().allows(Format::V5) { *VERSIONS.end() } else { *VERSIONS.start() }
    }

    pub fn has_histories(&self) -> bool {
        self.common.lock().version >= HISTORIES_VERSION
    }

    pub fn home_shard(&self) -> ShardId {
        self.catalog().home_shard(self.ctx().namespace)
    }

    /// Submits a command at once, with the user's present rights.
    pub fn ask(&self, shard: ShardId, command: Command) -> Asked {
        self.task.acting_as(self.ctx()).ask(shard, command)
    }

    /// Asks the coordinator about this link.
    pub async fn run(&self, change: Change) -> Result<Answer, Refusal> {
        let link = self.common.lock().link.as_ref().map(|link| (link.definition.name.clone(), link.id));
        let (name, id) = link.ok_or(Refusal::Missing)?;
        Answer::of(self.ask(self.home_shard(), Request::Run { name, id, change }.command()).await)
    }

    pub async fn pause(&self, ms: u64) {
        self.task.sleep_until(self.now().mono_us_after_ms(ms)).await;
    }

    /// Changes the shared state, and wakes the other tasks.
    pub fn change<T>(&self, change: impl FnOnce(&mut Common) -> T) -> T {
        let outcome = change(&mut self.common.lock());
        self.task.wake(CHANGED);
        outcome
    }

    /// Waits until `look` finds something.
    pub async fn until<T>(&self, mut look: impl FnMut(&mut Common) -> Option<T>) -> T {
        loop {
            let found = look(&mut self.common.lock());
            if let Some(found) = found {
                return found;
            }
            self.task.watch(CHANGED).await;
        }
    }

    /// Waits for the other end's first pulse. The accepting end takes no call before it has stored its twin.
    pub async fn until_open(&self) {
        self.until(|common| common.theirs.as_ref().map(drop)).await;
    }

    /// Waits until `holds` is true, but at most until the monotonic time `due_us`.
    pub async fn until_or(&self, due_us: u64, mut holds: impl FnMut(&Common) -> bool) {
        self.task.until(due_us, self.until(|common| holds(common).then_some(()))).await;
    }

    /// Like [`LinkTask::until`] for the sender, which must not wait behind a refused call.
    pub async fn wait<T>(&self, mut look: impl FnMut(&mut Multiplexer) -> Option<T>) -> Result<T, Halt> {
        self.until(|common| common.check().map(|()| look(&mut common.exchange)).transpose()).await
    }

    /// Makes a call once there is credit, and does not wait for the answer. A refusal halts a later call.
    pub async fn post(&self, call: Call, load: Load) -> Result<(), Halt> {
        self.send(call, load, false).await
    }

    /// Makes a call, and waits for its answer. Every earlier call has then succeeded.
    pub async fn call(&self, call: Call) -> Result<Response, Halt> {
        self.send(call, Load::default(), true).await?;
        self.wait(|exchange| exchange.response.take()).await
    }

    async fn send(&self, call: Call, load: Load, is_awaited: bool) -> Result<(), Halt> {
        let encoded = Frame::Call(call).encode();
        self.wait(|exchange| exchange.has_credit(encoded.1).then_some(())).await?;
        self.common.lock().exchange.send_call(encoded, load, is_awaited);
        Ok(())
    }

    /// Shows a warning under its subject. `None` ends the warning.
    pub fn warn(&self, subject: &'static str, warning: Option<String>) {
        set(&mut self.common.lock().warnings, subject, warning);
    }

    /// Like [`LinkTask::warn`], and keeps the link from counting as caught up at both sites.
    pub fn block(&self, subject: &'static str, blocker: Option<String>) {
        set(&mut self.common.lock().blockers, subject, blocker);
    }

    /// Notes offsets that the source no longer has, and that the other site has not got.
    pub fn miss(&self, topic: &str, index: u32, partition: PartitionId, Range { start, end }: Range<Offset>) {
        let count = self.catalog().offsets_between(self.ctx().namespace, partition, start, end);
        if count > 0 {
            let incident = Incident { record_count: Some(count), ..Incident::overtaken(topic, index, start.0..end.0) };
            self.common.lock().unrecorded.push(incident);
        }
    }

    /// Stores the sender's incidents here, and has the other site store them before it takes any later call.
    pub async fn record_incidents(&self) -> Result<(), Halt> {
        let incidents = std::mem::take(&mut self.common.lock().unrecorded);
        let Some(first) = incidents.first().map(|it| format!("{}: {}", it.object, it.detail)) else { return Ok(()) };
        let has_evidence = self.common.lock().has_evidence();
        match self.run(Change::Record(incidents.clone())).await {
            Ok(_) => {}
            // A full disk must not keep a link from carrying records away.
            Err(Refusal::Full(why)) if has_evidence => {
                let advice = "pause and resume the link to end this notice";
                let blocker = format!("{first}. Only the target has this on record, because {why}; {advice}");
                self.block("an incident", Some(blocker));
            }
            Err(refusal) => return Err(Halt::unrecorded(&refusal)),
        }
        if has_evidence {
            return self.post(Call::Record(incidents), Load::default()).await;
        }
        self.common.lock().exchange.counts.missed_records +=
            incidents.iter().filter_map(|it| it.record_count).sum::<u64>();
        self.warn("an incident", Some(first));
        Ok(())
    }

    /// Carries out [`Call::Record`].
    pub async fn record_their_incidents(&self, incidents: Vec<Incident>) -> Result<(), Halt> {
        // A sender finds at most one incident for each partition of a `Resume`, or of a smaller wave of reads.
        if incidents.len() > ANCESTRIES_MAX {
            return Err(Halt::unfitting());
        }
        let cleaned = |it: Incident| Incident { object: harmless(it.object), detail: harmless(it.detail), ..it };
        let change = Change::Record(incidents.into_iter().map(cleaned).collect());
        self.run(change).await.map(drop).map_err(|refusal| Halt::unrecorded(&refusal))
    }
}

fn set(texts: &mut BTreeMap<&'static str, String>, subject: &'static str, text: Option<String>) {
    match text {
        Some(text) => drop(texts.insert(subject, text)),
        None => drop(texts.remove(subject)),
    }
}

impl Halt {
    pub fn fault(why: impl ToString) -> Halt {
        Halt::Fault(why.to_string())
    }

    /// The coordinator of links has refused a request, with this `effect`.
    pub fn refused(effect: &str, refusal: &Refusal) -> Halt {
        let why = format!("{effect}: {refusal}");
        if matches!(refusal, Refusal::Unavailable) { Halt::Reconnect(why) } else { Halt::Fault(why) }
    }

    fn unrecorded(refusal: &Refusal) -> Halt {
        Halt::Fault(format!("the link has found a loss or a divergence, and cannot put it on record: {refusal}"))
    }

    pub fn no_memory() -> Halt {
        Halt::fault("the link's user has no memory left for the link's topics; narrow the link's patterns")
    }

    /// For a reply or a response of the wrong kind.
    pub fn unfitting() -> Halt {
        Halt::fault("an answer does not fit its request; compare the versions of both sites")
    }
}
