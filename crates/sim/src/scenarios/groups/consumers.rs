// SPDX-License-Identifier: Apache-2.0
//! The groups scenario with members of KIP-848, which join, reconcile, leave and vanish under the same faults.
//!
//! Owns: these members, and their guarantees. Must not know: the coordinator's internals.
//!
//! A member is *certain* for one session after the start of its last answered heartbeat. Two certain members never own
//! the same partition. No member is fenced, and only an uncertain member is unknown. In the end the members own all
//! partitions of the topic's last incarnation, also after a further crash.

use super::plan::{Options, Planned, Step};
use super::{TIMEOUT_US, Uuid, group_name, name_of, text};
use crate::actors::kafka::{Answer, RequestPipeline};
use crate::history::History;
use crate::rng::Rng;
use crate::scenarios::drive::{Checked, Drive, SETTLE_US_MAX, Wired, play};
use crate::scenarios::fault_steps::Fault;
use crate::scenarios::run::{Outcome, Setup};
use crate::service::Service;
use crate::world::{Death, World};
use head_kafka::{Kafka, Settings};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use std::collections::{BTreeSet, VecDeque};

/// The administrator is client 0, and the members follow.
const ADMIN: usize = 0;
/// Longer than any run, so that only a session ends a membership.
const REBALANCE_MS: i32 = 86_400_000;

pub fn run(setup: &Setup, mut options: Options, plan: Vec<Planned>) -> Outcome {
    let groups = &mut options.storage.settings.groups;
    groups.consumer_session_ms = options.session_timeout_ms as u32;
    groups.consumer_heartbeat_ms = groups.consumer_session_ms / 4;
    play(setup, &options, plan, Run::new(setup, &options), Run::play)
}

#[derive(Clone, Copy, Debug)]
enum RequestContext {
    Heartbeat { asked_us: u64 },
    Leave,
    Task(Task),
}

#[derive(Clone, Copy, Debug)]
enum Task {
    Make,
    Remove,
    Grow,
    Look,
}

#[derive(Debug, Default)]
struct Member {
    /// Counts the member ids. A late copy of a join or a leave thus concerns an earlier id.
    life: u32,
    epoch: i32,
    owned: Vec<TopicPartitions>,
    /// An assignment that the member takes up at its next heartbeat. Until then the member keeps revoked partitions.
    told: Option<Vec<TopicPartitions>>,
    is_in_step: bool,
    certain_until_us: u64,
    leaves_for_us: Option<u64>,
}

#[derive(Default)]
struct Client {
    member: Member,
    link: Option<u64>,
    line: RequestPipeline<RequestContext>,
    due_us: u64,
}

struct Run<'a> {
    world: World,
    options: &'a Options,
    service: Service<Kafka>,
    rng: Rng,
    clients: Vec<Client>,
    tasks: VecDeque<Task>,
    grown_count: i32,
    /// The topic's partitions at the administrator's last look.
    partitions: BTreeSet<(Uuid, i32)>,
}

fn flat(topics: &[TopicPartitions]) -> impl Iterator<Item = (Uuid, i32)> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id.into_bytes(), *index)))
}

impl Member {
    fn start_afresh(&mut self) {
        *self = Member { life: self.life + 1, ..Member::default() };
    }
}

impl<'a> Run<'a> {
    fn new(setup: &Setup, options: &'a Options) -> Run<'a> {
        let storage = &options.storage;
        let mut world = World::new(setup.seed, storage.settings.clone(), storage.knobs.clone());
        world.judges_deadlines = true;
        world.storm_one_in = storage.storm_one_in;
        world.rival_at_death = storage.odds.swarm.has(Fault::Rival);
        let profiles = options.profiles.clone();
        let late = storage.odds.swarm.has(Fault::Late);
        Run {
            world,
            options,
            service: Service::new(setup.seed, Kafka(Settings::default().into()), profiles, late),
            rng: Rng::of(setup.seed, 2000),
            clients: (0..options.members[0] + 2).map(|_| Client::default()).collect(),
            tasks: VecDeque::from([Task::Make]),
            grown_count: 2 * options.partitions as i32,
            partitions: BTreeSet::new(),
        }
    }

    fn play(&mut self, plan: &[(usize, Planned)]) -> Checked {
        self.start()?;
        self.carry_out(plan)?;
        self.world.heal();
        self.service.heal();
        let now_us = self.world.clock.us();
        self.clients.iter_mut().for_each(|client| (client.due_us, client.member.leaves_for_us) = (now_us, None));
        self.settle()?;
        if let Some(death) = self.options.storage.last_death {
            self.die(death)?;
            self.run_for(2 * self.session_us())?;
            self.settle()?;
        }
        self.world.sightings.saw("consumer group reconciled");
        self.world.track_stats();
        Ok(())
    }

    fn session_us(&self) -> u64 {
        self.options.session_timeout_ms * 1000
    }

    fn settle(&mut self) -> Checked {
        self.partitions.clear();
        self.wait(self.session_us(), SETTLE_US_MAX, |run| {
            let is_idle = run.tasks.is_empty() && run.clients[ADMIN].line.open() == 0;
            let members = || run.clients[1..].iter().map(|client| &client.member);
            let certain = members().filter(|member| member.certain_until_us > run.world.clock.us());
            let owned: BTreeSet<_> = certain.flat_map(|member| flat(&member.owned)).collect();
            if is_idle && !owned.is_empty() && owned == run.partitions {
                return None;
            }
            let missing = format!("the members do not own {:?}: {:?}", run.partitions, members().collect::<Vec<_>>());
            if is_idle {
                run.tasks.extend([Task::Make, Task::Look]);
            }
            Some(missing)
        })
    }

    fn ask<R: Request>(&mut self, client: usize, version: i16, request: &R, context: RequestContext) {
        let link = self.clients[client].link.unwrap_or_else(|| self.service.open(&self.world, client));
        self.clients[client].link = Some(link);
        self.world.clock.record(45, [link, R::KEY as u64, 0], format_args!("client {client} asks {context:?}"));
        let bytes = self.clients[client].line.ask(self.world.clock.us(), version, request, context);
        self.service.send(&self.world, link, bytes);
    }

    fn work(&mut self, task: Task) {
        let context = RequestContext::Task(task);
        match task {
            Task::Make => {
                let topic = CreatableTopic::default().with_name(name_of(0)).with_replication_factor(1);
                let topics = vec![topic.with_num_partitions(2 * self.options.partitions as i32)];
                self.ask(ADMIN, 5, &CreateTopicsRequest::default().with_topics(topics), context);
            }
            Task::Remove => {
                self.ask(ADMIN, 5, &DeleteTopicsRequest::default().with_topic_names(vec![name_of(0)]), context)
            }
            Task::Grow => {
                self.grown_count += 1;
                let topic = CreatePartitionsTopic::default().with_name(name_of(0)).with_count(self.grown_count);
                let request = CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(None)]);
                self.ask(ADMIN, 3, &request, context);
            }
            Task::Look => {
                let topics = Some(vec![MetadataRequestTopic::default().with_name(Some(name_of(0)))]);
                let request = MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(false);
                self.ask(ADMIN, 12, &request, context);
            }
        }
    }

    fn beat(&mut self, client: usize) -> Checked {
        let now_us = self.world.clock.us();
        let has_news = self.take_up(client)?;
        let Client { member, due_us, .. } = &mut self.clients[client];
        let request = ConsumerGroupHeartbeatRequest::default().with_group_id(group_name(0));
        let mut request = request.with_member_id(text(&format!("{client}-{}", member.life)));
        if let Some(away_us) = member.leaves_for_us {
            *due_us = now_us + away_us;
            member.start_afresh();
            self.ask(client, 1, &request.with_member_epoch(-1), RequestContext::Leave);
            return Ok(());
        }
        let is_full = !std::mem::take(&mut member.is_in_step);
        request.member_epoch = member.epoch;
        request.topic_partitions = (is_full || has_news).then(|| member.owned.clone());
        if is_full {
            request.rebalance_timeout_ms = REBALANCE_MS;
            match client % 3 {
                0 => request.subscribed_topic_regex = Some(text("topic-.*")),
                _ => request.subscribed_topic_names = Some(vec![name_of(0)]),
            }
        }
        self.ask(client, 1, &request, RequestContext::Heartbeat { asked_us: now_us });
        Ok(())
    }

    /// Lets a member take up its assignment, if the member has heard one.
    fn take_up(&mut self, client: usize) -> Result<bool, String> {
        let Some(told) = self.clients[client].member.told.take() else { return Ok(false) };
        self.clients[client].member.owned = told;
        self.check_owners(client).map(|()| true)
    }

    fn check_owners(&self, client: usize) -> Checked {
        let is_certain = |at: &usize| self.clients[*at].member.certain_until_us > self.world.clock.us();
        let owned: BTreeSet<_> = flat(&self.clients[client].member.owned).collect();
        let mut others = (1..self.clients.len()).filter(|other| *other != client).filter(is_certain);
        match others.find(|other| flat(&self.clients[*other].member.owned).any(|of| owned.contains(&of))) {
            Some(other) if is_certain(&client) => {
                Err(format!("one owner per partition: members {client} and {other} share a partition"))
            }
            _ => Ok(()),
        }
    }

    fn beaten(&mut self, client: usize, asked_us: u64, answer: ConsumerGroupHeartbeatResponse) -> Checked {
        let now_us = self.world.clock.us();
        let session_us = self.session_us();
        let Client { member, due_us, .. } = &mut self.clients[client];
        *due_us = now_us + self.rng.magnitude(14);
        match answer.error_code {
            0 if answer.member_epoch < member.epoch => return Err(format!("the epoch of {member:?} fell: {answer:?}")),
            0 => {
                (member.epoch, member.is_in_step) = (answer.member_epoch, true);
                member.certain_until_us = asked_us + session_us;
                member.told = answer.assignment.map(|assignment| {
                    let topics = assignment.topic_partitions.into_iter();
                    topics
                        .map(|of| TopicPartitions::default().with_topic_id(of.topic_id).with_partitions(of.partitions))
                        .collect()
                });
                if member.told.is_none() || self.rng.percent(30) {
                    *due_us = now_us + u64::from(answer.heartbeat_interval_ms.unsigned_abs()) * 1000;
                }
                return self.check_owners(client);
            }
            14..=16 => {
                *due_us += session_us / 8;
                // The outcome of a join is in doubt.
                if member.epoch == 0 {
                    member.start_afresh();
                }
            }
            25 if member.certain_until_us <= now_us => {
                self.world.sightings.saw("session expired");
                member.start_afresh();
            }
            _ => return Err(format!("a member is fenced or unknown without cause: {member:?} hears {answer:?}")),
        }
        Ok(())
    }
}

impl Wired for Run<'_> {
    type Step = Step;
    type RequestContext = RequestContext;

    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn take_history(&mut self) -> History {
        History::default()
    }

    fn step(&mut self, step: Step) -> Checked {
        let count = self.clients.len();
        let index = |member: u32| 1 + member as usize % (count - 1);
        match step {
            Step::Leave { member, away_ms } => self.clients[index(member)].member.leaves_for_us = Some(away_ms * 1000),
            Step::Vanish { member, away_ms } => {
                self.cut(index(member), true);
                self.clients[index(member)].member.start_afresh();
                self.clients[index(member)].due_us = self.world.clock.us() + away_ms * 1000;
            }
            Step::Rejoin { member } | Step::Replace { member } => self.cut(index(member), false),
            Step::Renew { .. } => self.tasks.extend([Task::Remove, Task::Make]),
            Step::AddPartition { .. } => self.tasks.push_back(Task::Grow),
            Step::Cut { client, half_open } => self.cut(client as usize % count, half_open),
            Step::Fault(fault) => self.inject(fault)?,
            // The classic members cover records and offsets.
            _ => {}
        }
        Ok(())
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
        let busy = self.hear(client)?;
        let now_us = self.world.clock.us();
        match self.clients[client].line.waiting_since_us() {
            Some(since_us) if since_us + TIMEOUT_US <= now_us => self.cut(client, false),
            Some(_) => return Ok(busy),
            None if self.clients[client].due_us > now_us => return Ok(busy),
            None if client != ADMIN => self.beat(client)?,
            None => match self.tasks.pop_front() {
                Some(task) => self.work(task),
                None => return Ok(busy),
            },
        }
        Ok(true)
    }

    fn answered(&mut self, client: usize, context: RequestContext, answer: Answer) -> Checked {
        self.world.clock.record(46, [client as u64, 0, 0], format_args!("client {client} hears {answer:?}"));
        match (context, answer) {
            (RequestContext::Heartbeat { asked_us }, Answer::Reconciled(answer)) => {
                return self.beaten(client, asked_us, answer);
            }
            (RequestContext::Task(Task::Look), Answer::Metadata(metadata)) => {
                let topic = &metadata.topics[0];
                self.partitions =
                    topic.partitions.iter().map(|of| (topic.topic_id.into_bytes(), of.partition_index)).collect();
            }
            // A refused change of the topic is no loss, and a member that fails to leave expires.
            _ => {}
        }
        Ok(())
    }

    fn lost(&mut self, client: usize) {
        let Client { link, line, due_us, member } = &mut self.clients[client];
        let Some(id) = link.take() else { return };
        self.service.forget(&self.world, id, client);
        *line = RequestPipeline::default();
        *due_us = (*due_us).max(self.world.clock.us() + self.rng.magnitude(14));
        if member.epoch == 0 {
            member.start_afresh();
        }
    }

    fn due_after(&self, now_us: u64) -> Option<u64> {
        let due = |client: &Client| client.line.waiting_since_us().map_or(client.due_us, |since| since + TIMEOUT_US);
        self.service.dues().chain(self.clients.iter().map(due)).filter(|due| *due > now_us).min()
    }

    fn died(&mut self, _death: Death) {
        let is_moving = self.clients.iter().any(|client| client.member.told.is_some());
        self.world.sightings.saw_if(is_moving, "death during a rebalance");
    }
}
