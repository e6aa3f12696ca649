// SPDX-License-Identifier: Apache-2.0
//! Kafka consumer groups over simulated connections, under network and disk faults. Members join, leave, go silent,
//! return and send stale requests.
//!
//! Owns: the set of clients, timing, restarts, the final phase.
//! Must not know: request encoding (`actors/kafka.rs`), transport (`service.rs`), the coordinator's internals.
//!
//! `member.rs` has the members, `others.rs` the other clients and `plan.rs` the workload. `judge.rs` checks groups;
//! `checker` checks offsets. Every seventh seed runs the members of KIP-848 in `consumers.rs` instead.
//!
//! After faults heal, every group must stabilize with one generation and one owner per partition. After one more crash,
//! members that return in time must keep their generation. The run then reads all offsets, deletes the groups and
//! checks that nothing remains.

mod consumers;
mod judge;
mod member;
mod others;
pub mod plan;

use super::drive::{Checked, Drive, Wired, judge, play};
use super::fault_steps::Fault;
use super::run::{Outcome, Setup};
use crate::actors::kafka::{Answer, RequestPipeline};
use crate::history::{Event, History, Op};
use crate::rng::{Rng, scatter};
use crate::service::Service;
use crate::world::{Death, World};
use bytes::Bytes;
use head_kafka::Kafka;
use head_kafka::Settings;
use judge::{Credentials, Judge, PriorKnowledge};
use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::{Message, Request, StrBytes};
use member::{Member, Phase};
use others::Task;
use plan::{Options, Planned, Step};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

type Uuid = [u8; 16];

/// Runs a seed.
pub fn run(setup: &Setup) -> Outcome {
    let (options, plan) = plan::draw(setup.seed, setup.shard_count);
    // Seven is prime to the number of workloads of a bucket, so those scenarios get both kinds of members.
    if setup.seed % 7 == 6 {
        return consumers::run(setup, options, plan);
    }
    play(setup, &options, plan, Run::new(setup, &options), Run::play)
}

/// A partition identified by topic name and index, across incarnations.
type Key = (u32, i32);

/// The history's partition number for commits, which address topics by name.
fn number(key: Key) -> u64 {
    u64::from(key.0) * PARTITIONS_MAX + key.1 as u64
}

const PARTITIONS_MAX: u64 = 1000;

fn name_of(topic: u32) -> TopicName {
    TopicName(text(&format!("topic-{topic}")))
}

fn topic_of(name: &str) -> Option<u32> {
    name.strip_prefix("topic-")?.parse().ok()
}

/// Groups with members come first, then the groups of standalone committers.
fn group_name(group: u32) -> GroupId {
    GroupId(text(&format!("group-{group}")))
}

fn group_of(name: &str) -> Option<u32> {
    name.strip_prefix("group-")?.parse().ok()
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A commit in flight.
#[derive(Clone, Debug)]
struct Committing {
    who: Credentials,
    before: PriorKnowledge,
    /// The send time. `forgettings` is the deletion counter at that time.
    asked_us: u64,
    forgettings: u64,
    parts: Vec<(Key, Op)>,
}

/// An offset fetch in flight.
#[derive(Clone, Debug)]
struct Recalling {
    group: u32,
    parts: Vec<(Key, Op)>,
    /// The request covers all partitions, so an omitted partition has no offset.
    all: bool,
}

/// The context of a request in flight.
#[derive(Clone, Debug)]
enum RequestContext {
    Versions,
    Metadata,
    Coordinator,
    Join { asked_us: u64, before: PriorKnowledge },
    Sync { who: Credentials, before: PriorKnowledge, asked_us: u64 },
    Heartbeat { who: Credentials, before: PriorKnowledge, asked_us: u64 },
    Commit(Committing),
    Recall(Recalling),
    Leave(Credentials),
    Fetch(Vec<(Key, u64, Op)>),
    Task(Task),
}

enum Kind {
    Member(Member),
    /// A non-member that runs administration, produce and commit tasks in sequence.
    Worker {
        tasks: VecDeque<Task>,
    },
}

/// One client and its connection.
struct Client {
    kind: Kind,
    /// The client's id in the history.
    number: u32,
    link: Option<u64>,
    line: RequestPipeline<RequestContext>,
    /// The client backs off until this time.
    not_before_us: u64,
    /// The life in which the client sent its last request.
    asked_life: u64,
    rng: Rng,
}

/// A topic as clients know it.
#[derive(Clone, Debug, Default)]
struct KnownTopic {
    /// The topic's ids in observed order, newest last.
    lives: Vec<Uuid>,
    partitions: i32,
    /// Whether any incarnation may lose records to retention or trims.
    loses: bool,
}

struct Run<'a> {
    world: World,
    options: &'a Options,
    history: History,
    clients: Vec<Client>,
    service: Service<Kafka>,
    judge: Judge,
    /// The broker's API versions, once known.
    spoken: BTreeMap<i16, (i16, i16)>,
    topics: BTreeMap<u32, KnownTopic>,
    /// Offset deletions in flight. `forgettings` counts their starts and ends.
    forgetting: BTreeSet<Op>,
    forgettings: u64,
    /// Acknowledged commits, tracked in runs where offsets expire.
    lapsing: BTreeSet<(u32, Key)>,
    /// Past member credentials by group, for stale requests.
    stale_credentials: BTreeMap<u32, Vec<Credentials>>,
    /// Faults have ended.
    calm: bool,
    /// The final group deletions have begun and retry until they succeed.
    handover_state: bool,
    /// Groups that have no reason to rebalance, with their expected generation.
    steady: BTreeMap<u32, i32>,
    life_began_us: u64,
    /// The life in which the judge got its last answer.
    judged_life: u64,
}

/// Client indexes: administrator, observer, producer, standalone committers, then members.
const ADMIN: usize = 0;
const LOOKER: usize = 1;
const PRODUCER: usize = 2;
const FIRST_COMMITTER: usize = 3;

/// Slack on top of a request's expected wait, before the request counts as stuck.
const TIMEOUT_US: u64 = 10_000_000;

impl<'a> Run<'a> {
    fn new(setup: &Setup, options: &'a Options) -> Run<'a> {
        let storage = &options.storage;
        let mut world = World::new(setup.seed, storage.settings.clone(), storage.knobs.clone());
        world.judges_deadlines = true;
        world.storm_one_in = storage.storm_one_in;
        world.rival_at_death = storage.odds.swarm.has(Fault::Rival);
        let workers = FIRST_COMMITTER + options.committers as usize;
        let mut clients: Vec<Client> = Vec::new();
        for _ in 0..workers {
            clients.push(Client::new(Kind::Worker { tasks: VecDeque::new() }, clients.len() as u32, setup.seed));
        }
        for (group, members) in (0..).zip(&options.members) {
            for slot in 0..*members {
                let number = clients.len() as u32;
                let is_static = scatter(setup.seed ^ u64::from(number) << 32) % 100 < options.static_percent;
                let instance = is_static.then(|| format!("instance-{slot}"));
                clients.push(Client::new(Kind::Member(Member::new(group, instance)), number, setup.seed));
            }
        }
        let profiles = options.profiles.clone();
        let late = storage.odds.swarm.has(Fault::Late);
        Run {
            world,
            options,
            history: History::default(),
            clients,
            service: Service::new(setup.seed, Kafka(Settings::default().into()), profiles, late),
            judge: Judge::default(),
            spoken: BTreeMap::new(),
            topics: BTreeMap::new(),
            forgetting: BTreeSet::new(),
            forgettings: 0,
            lapsing: BTreeSet::new(),
            stale_credentials: BTreeMap::new(),
            calm: false,
            handover_state: false,
            steady: BTreeMap::new(),
            life_began_us: 0,
            judged_life: 0,
        }
    }

    fn play(&mut self, plan: &[(usize, Planned)]) -> Checked {
        if let Some(lapse_ms) = self.options.lapse_ms {
            self.history.push(0, Event::Lapses { after_us: lapse_ms * 1000 });
        }
        self.start()?;
        for topic in 0..self.options.topics {
            self.task(ADMIN, Task::Make { topic });
        }
        self.carry_out(plan)?;
        self.finish()
    }

    fn groups(&self) -> u32 {
        self.options.members.len() as u32 + self.options.committers
    }

    fn member_index(&self, member: u32) -> usize {
        let first = FIRST_COMMITTER + self.options.committers as usize;
        first + member as usize % (self.clients.len() - first)
    }

    fn members(&self) -> impl Iterator<Item = (usize, &Member)> {
        self.clients.iter().enumerate().filter_map(|(index, client)| match &client.kind {
            Kind::Member(member) => Some((index, member)),
            Kind::Worker { .. } => None,
        })
    }

    fn member(&mut self, client: usize) -> Option<&mut Member> {
        match &mut self.clients[client].kind {
            Kind::Member(member) => Some(member),
            Kind::Worker { .. } => None,
        }
    }

    fn task(&mut self, client: usize, task: Task) {
        if let Kind::Worker { tasks } = &mut self.clients[client].kind {
            tasks.push_back(task);
        }
    }

    fn carry(&mut self, step: Step) -> Checked {
        match step {
            Step::Publish { topic, partition, records, bytes } => {
                self.task(PRODUCER, Task::Publish { key: (topic, partition as i32), records, bytes: bytes as usize });
            }
            Step::Commit { member } => {
                let client = self.member_index(member);
                if let Some(member) = self.member(client) {
                    member.commits = true;
                }
            }
            Step::CommitAlone { committer, topic, partition, offset } if self.options.committers > 0 => {
                let committer = committer % self.options.committers;
                let group = self.options.members.len() as u32 + committer;
                let task = Task::Commit { group, key: (topic, partition as i32), offset };
                self.task(FIRST_COMMITTER + committer as usize, task);
            }
            Step::CommitAlone { .. } => {}
            Step::Intrude { group, topic, partition, offset } => {
                self.task(LOOKER, Task::Commit { group, key: (topic, partition as i32), offset });
            }
            Step::Stale { group, back, use_for } => self.task(LOOKER, Task::Stale { group, back, use_for }),
            Step::Leave { member, away_ms } => {
                let client = self.member_index(member);
                if let Some(member) = self.member(client) {
                    member.leaves_for_us = Some(away_ms * 1000);
                }
            }
            Step::Vanish { member, away_ms } => {
                let client = self.member_index(member);
                self.vanish(client, away_ms * 1000);
            }
            Step::Rejoin { member } => {
                let client = self.member_index(member);
                if let Some(member) = self.member(client) {
                    member.rejoins = true;
                }
            }
            Step::Replace { member } => {
                let client = self.member_index(member);
                if self.member(client).is_some_and(|member| member.instance.is_some()) {
                    self.vanish(client, 0);
                }
            }
            Step::Recall { group, all } => {
                let group = group % self.groups();
                self.task(LOOKER, Task::Recall { group, all });
            }
            Step::List => self.task(LOOKER, Task::List),
            Step::Describe { group } => self.task(LOOKER, Task::Describe { group }),
            Step::DeleteGroup { group } => {
                let group = group % self.groups();
                self.task(ADMIN, Task::DeleteGroup { group });
            }
            Step::DeleteOffset { group, topic, partition } => {
                let group = group % self.groups();
                self.task(ADMIN, Task::DeleteOffset { group, key: (topic, partition as i32) });
            }
            Step::Renew { topic } => {
                self.task(ADMIN, Task::Remove { topic });
                self.task(ADMIN, Task::Make { topic });
            }
            Step::AddPartition { topic } => self.task(ADMIN, Task::AddPartition { topic }),
            Step::Alter { topic, retention_ms } => self.task(ADMIN, Task::Alter { topic, retention_ms }),
            Step::Trim { topic, partition, offset } => {
                self.task(ADMIN, Task::Trim { key: (topic, partition as i32), offset });
            }
            Step::Cut { client, half_open } => {
                let client = client as usize % self.clients.len();
                self.cut(client, half_open);
            }
            Step::Fault(fault) => self.inject(fault)?,
        }
        Ok(())
    }

    // The client side.

    /// Response deadline: a rebalance with a silent member, plus slack for the disk.
    fn limit_us(&self) -> u64 {
        2 * (self.options.session_timeout_ms + self.options.rebalance_timeout_ms) * 1000 + TIMEOUT_US
    }

    /// Membership is certain for this long after a successful request.
    fn grace_us(&self) -> u64 {
        self.options.session_timeout_ms.min(self.options.rebalance_timeout_ms) * 1000
    }

    /// Records that a request will get no response.
    fn unanswered(&mut self, client: usize, context: RequestContext) {
        let now_us = self.world.clock.us();
        match context {
            RequestContext::Commit(commit) => {
                for (_, op) in commit.parts {
                    self.history.push(now_us, Event::CommitInfo { op });
                }
            }
            RequestContext::Recall(recall) => {
                for (_, op) in recall.parts {
                    self.history.push(now_us, Event::RecallFail { op });
                }
            }
            RequestContext::Fetch(reads) => {
                for (_, _, op) in reads {
                    self.history.push(now_us, Event::ReadFail { op });
                }
            }
            RequestContext::Task(task) => self.task_unanswered(client, task),
            _ => {}
        }
    }

    /// Picks a version that both sides support, if any exists.
    fn version<R: Request + Message>(&mut self, client: usize, lowest: i16, highest: i16) -> Option<i16> {
        let (min, max) = self.spoken.get(&R::KEY).copied()?;
        let min = min.max(R::VERSIONS.min).max(lowest);
        let max = max.min(R::VERSIONS.max).min(highest);
        (min <= max).then(|| min + self.clients[client].rng.below((max - min + 1) as u64) as i16)
    }

    fn ask<R: Request>(&mut self, client: usize, version: i16, request: &R, context: RequestContext) {
        let now_us = self.world.clock.us();
        let Some(id) = self.clients[client].link else { return };
        self.world.clock.record(
            45,
            [id, R::KEY as u64, version as u64],
            format_args!("client {client} asks {} v{version}: {context:?}", R::KEY),
        );
        self.clients[client].asked_life = self.world.lives();
        let bytes: Bytes = self.clients[client].line.ask(now_us, version, request, context);
        self.service.send(&self.world, id, bytes);
    }

    // The final phase.

    fn finish(&mut self) -> Checked {
        self.world.heal();
        self.service.heal();
        self.calm = true;
        for client in 0..self.clients.len() {
            if let Some(member) = self.member(client) {
                member.come_back();
            }
        }
        if !self.spoken.is_empty() && !self.speaks_groups() {
            return Ok(());
        }
        self.settle()?;
        if let Some(death) = self.options.storage.last_death {
            self.hold_steady();
            self.die(death)?;
            self.run_for(2 * self.options.session_timeout_ms * 1000)?;
            self.steady.clear();
            self.settle()?;
        }
        self.history.push(self.world.clock.us(), Event::Drain);
        self.look_at_all()?;
        for client in 0..self.clients.len() {
            if let Some(member) = self.member(client) {
                member.leaves_for_us = Some(u64::MAX / 2);
            }
        }
        let quiet_us = (self.options.session_timeout_ms + self.options.rebalance_timeout_ms) * 1000;
        self.run_for(quiet_us)?;
        self.wait_until("members leave", |run| run.members().all(|(_, member)| member.phase == Phase::Away))?;
        self.handover_state = true;
        for group in 0..self.groups() {
            self.task(ADMIN, Task::DeleteGroup { group });
        }
        self.wait_until("groups are deleted", Run::no_tasks)?;
        self.look_at_all()?;
        self.task(LOOKER, Task::List);
        self.wait_until("groups are listed", Run::no_tasks)?;
        self.world.track_stats();
        judge(&self.history, false, &mut self.world.sightings)
    }

    fn speaks_groups(&self) -> bool {
        [8, 9, 11, 12, 13, 14].iter().all(|key| self.spoken.contains_key(key))
    }

    fn look_at_all(&mut self) -> Checked {
        for group in 0..self.groups() {
            self.task(LOOKER, Task::Recall { group, all: false });
            self.task(LOOKER, Task::Recall { group, all: true });
            self.task(LOOKER, Task::Describe { group });
        }
        self.task(LOOKER, Task::List);
        self.wait_until("all offsets are fetched", Run::no_tasks)
    }

    fn no_tasks(&self) -> bool {
        self.clients.iter().all(|client| match &client.kind {
            Kind::Worker { tasks } => tasks.is_empty() && client.line.open() == 0,
            Kind::Member(_) => true,
        })
    }

    /// Waits until all tasks are done and all groups are stable.
    fn settle(&mut self) -> Checked {
        self.wait_until("groups stabilize", |run| run.no_tasks() && run.unrest().is_none())
    }

    fn wait_until(&mut self, what: &str, done: impl Fn(&Run<'a>) -> bool) -> Checked {
        self.wait(20_000, 2 * self.limit_us(), |run| {
            let why = || run.unrest().unwrap_or_else(|| "a client has not finished".into());
            (!done(run)).then(|| format!("the run still waits until {what}: {}", why()))
        })
    }

    /// Explains why a group is not stable. A stable group has one generation, recent heartbeats and one owner per
    /// assigned partition.
    fn unrest(&self) -> Option<String> {
        let now_us = self.world.clock.us();
        let grace_us = self.grace_us();
        for group in 0..self.options.members.len() as u32 {
            let members: Vec<(usize, &Member)> =
                self.members().filter(|(_, member)| member.group == group && member.present()).collect();
            let Some((_, first)) = members.first() else { continue };
            for (client, member) in &members {
                if member.phase != Phase::Stable || member.generation() != first.generation() {
                    return Some(format!(
                        "client {client} of group {group} is {:?} in generation {}, another in {}",
                        member.phase,
                        member.generation(),
                        first.generation()
                    ));
                }
                // A member on a half-open connection may have been evicted without knowing.
                if !member.answered_since(now_us.saturating_sub(grace_us)) {
                    return Some(format!("client {client} of group {group} has no recent successful request"));
                }
                if member.handed != first.handed {
                    return Some(format!("client {client} of group {group} has another leader's assignment"));
                }
            }
            let owned: Vec<Key> = members.iter().flat_map(|(_, member)| member.owned.keys().copied()).collect();
            let Some((_, all)) = first.handed else { return Some(format!("group {group} has no assignment")) };
            if owned.len() != all as usize || owned.iter().collect::<BTreeSet<_>>().len() != owned.len() {
                return Some(format!("group {group} has {all} partitions, but members own {owned:?}"));
            }
        }
        None
    }

    /// Expects each group to keep its generation from now on, unless an absent member is about to return, or a member
    /// may have left. The broker can store a LeaveGroup that is in flight, and die before it answers.
    fn hold_steady(&mut self) {
        let soon_us = self.world.clock.us() + 2 * self.options.session_timeout_ms * 1000;
        let changes = |member: &Member| member.comes_back_before(soon_us) || member.may_have_left();
        for group in 0..self.options.members.len() as u32 {
            if self.members().any(|(_, member)| member.group == group && changes(member)) {
                continue;
            }
            let generation = self
                .members()
                .find(|(_, member)| member.group == group && member.present())
                .map(|(_, it)| it.generation());
            if let Some(generation) = generation {
                self.world.sightings.saw("group held steady over a restart");
                self.steady.insert(group, generation);
            }
        }
        for client in 0..self.clients.len() {
            if let Some(member) = self.member(client) {
                member.rejoins = false;
                member.leaves_for_us = None;
            }
        }
    }
}

impl Wired for Run<'_> {
    type Step = Step;
    type RequestContext = RequestContext;

    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn take_history(&mut self) -> History {
        std::mem::take(&mut self.history)
    }

    fn step(&mut self, step: Step) -> Checked {
        self.carry(step)
    }

    fn wire(&mut self) -> (&mut Service<Kafka>, &mut World) {
        (&mut self.service, &mut self.world)
    }

    fn client_count(&self) -> usize {
        self.clients.len()
    }

    fn end_of(&mut self, client: usize) -> (Option<u64>, &mut RequestPipeline<RequestContext>) {
        let client = &mut self.clients[client];
        (client.link, &mut client.line)
    }

    fn act_as(&mut self, client: usize) -> Result<bool, String> {
        let now_us = self.world.clock.us();
        let busy = self.hear(client)?;
        let state = &self.clients[client];
        if state.not_before_us > now_us {
            return Ok(busy);
        }
        // A broker cannot answer while it is paused. Nor may an owner answer while it cannot renew its lease in the
        // bucket, and the take-over needs a living heir. The scenario `cut` checks the time of a take-over.
        let store_away_until_us = self.world.fleet.as_ref().map_or(0, |fleet| fleet.store_away_until_us);
        if let Some(since) = state.line.waiting_since_us()
            && since.max(self.world.paused_until_us()).max(store_away_until_us) + self.limit_us() <= now_us
        {
            let open = state.line.first_pair().map(|context| format!("{context:?}")).unwrap_or_default();
            if state.link.is_some_and(|id| self.service.whole(id)) {
                return Err(format!("stuck: client {client} waits since {since} us for the answer to {open}"));
            }
            self.cut(client, false);
            return Ok(true);
        }
        if state.line.open() > 0 {
            return Ok(busy);
        }
        let wants = match &self.clients[client].kind {
            Kind::Member(member) => member.wants(now_us),
            Kind::Worker { tasks } => !tasks.is_empty(),
        };
        if !wants {
            return Ok(busy);
        }
        if self.clients[client].link.is_none() {
            self.clients[client].link = Some(self.service.open(&self.world, client));
        }
        if self.spoken.is_empty() {
            self.ask_versions(client);
            return Ok(true);
        }
        let did = match &self.clients[client].kind {
            Kind::Member(_) => self.be_a_member(client)?,
            Kind::Worker { .. } => self.work(client)?,
        };
        Ok(busy || did)
    }

    fn answered(&mut self, client: usize, context: RequestContext, answer: Answer) -> Checked {
        self.world.clock.record(46, [client as u64, 0, 0], format_args!("client {client} hears {answer:?}"));
        // A cluster changes owners under open connections, and an answer may come from the previous owner.
        let lives = self.world.lives();
        if self.world.is_cluster() && std::mem::replace(&mut self.judged_life, lives) < lives {
            self.judge.restarted();
        }
        let may_be_old = self.world.is_cluster() && self.clients[client].asked_life < lives;
        match (context, answer) {
            (RequestContext::Versions, Answer::Versions(versions)) => {
                if versions.error_code != 0 || versions.api_keys.is_empty() {
                    return Err(format!("ApiVersions answered {versions:?}"));
                }
                let keys = versions.api_keys.iter().map(|key| (key.api_key, (key.min_version, key.max_version)));
                self.spoken = keys.collect();
                Ok(())
            }
            (RequestContext::Metadata, Answer::Metadata(metadata)) => self.learnt(client, &metadata),
            (RequestContext::Coordinator, Answer::Coordinator(found)) => self.found_coordinator(client, &found),
            (RequestContext::Join { asked_us, before }, Answer::Joined(joined)) => {
                self.joined(client, asked_us, before, &joined)
            }
            (RequestContext::Sync { who, before, asked_us }, Answer::Synced(synced)) => {
                self.synced(client, who, before, asked_us, &synced)
            }
            (RequestContext::Heartbeat { who, before, asked_us }, Answer::Beaten(beaten)) => {
                self.beaten(client, who, before, asked_us, beaten.error_code)
            }
            (RequestContext::Commit(commit), Answer::Committed(committed)) => {
                self.committed(client, commit, &committed)
            }
            (RequestContext::Recall(recall), Answer::Recalled(recalled)) => self.recalled(client, recall, &recalled),
            (RequestContext::Leave(who), Answer::Left(left)) => self.left(client, who, &left),
            (RequestContext::Fetch(reads), Answer::Fetched(fetched)) => self.fetched(client, reads, &fetched),
            (RequestContext::Task(task), answer) => self.task_answered(client, task, answer),
            (context, answer) => Err(format!("{context:?} was answered with {answer:?}")),
        }?;
        if may_be_old {
            self.judge.restarted();
        }
        Ok(())
    }

    fn lost(&mut self, client: usize) {
        let now_us = self.world.clock.us();
        let Some(id) = self.clients[client].link.take() else { return };
        self.service.forget(&self.world, id, client);
        while let Some(context) = self.clients[client].line.forget_last() {
            self.unanswered(client, context);
        }
        let state = &mut self.clients[client];
        state.line = RequestPipeline::default();
        state.not_before_us = state.not_before_us.max(now_us + state.rng.magnitude(14));
        if let Kind::Member(member) = &mut state.kind {
            member.disconnected();
        }
    }

    fn due_after(&self, now_us: u64) -> Option<u64> {
        let clients = self.clients.iter().filter_map(|client| client.due_us(self.limit_us()));
        self.service.dues().chain(clients).filter(|due| *due > now_us).min()
    }

    fn died(&mut self, death: Death) {
        let now_us = self.world.clock.us();
        self.history.push(now_us, Event::Restart { power_lost: death == Death::Power });
        let moving = self.members().any(|(_, member)| matches!(member.phase, Phase::Joining | Phase::Joined));
        self.world.sightings.saw_if(moving, "death during a rebalance");
        self.life_began_us = now_us;
        self.judge.restarted();
        self.forgetting.clear();
        self.forgettings += 1;
    }

    fn restarted(&mut self) {
        // In a cluster, the groups' shard may have started long before the last shard.
        if !self.world.is_cluster() {
            self.life_began_us = self.world.clock.us();
        }
    }
}

impl Client {
    fn new(kind: Kind, number: u32, seed: u64) -> Client {
        let rng = Rng::of(seed, 2000 + u64::from(number));
        Client { kind, number, link: None, line: RequestPipeline::default(), not_before_us: 0, asked_life: 0, rng }
    }

    fn due_us(&self, limit_us: u64) -> Option<u64> {
        if let Some(since) = self.line.waiting_since_us() {
            return Some(since + limit_us);
        }
        match &self.kind {
            Kind::Member(member) => member.due_us().map(|due| due.max(self.not_before_us)),
            Kind::Worker { tasks } => (!tasks.is_empty()).then_some(self.not_before_us),
        }
    }
}
