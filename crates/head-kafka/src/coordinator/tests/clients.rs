// SPDX-License-Identifier: Apache-2.0
//! Model clients of one group, in both protocols. A test decides when each client sends, hears and inline commands.

use super::harness::{Answered, Harness, topic_id};
use crate::coordinator::GroupSettings;
use crate::coordinator::assignors::Partitions;
use crate::coordinator::messages::*;
use crate::coordinator::subscription::Subscription;
use crate::wire::consumer_protocol::{Assigned, read_assignment, write_assignment};
use crate::wire::messages::consumer_group_describe::DescribedConsumerGroup;
use crate::wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, TopicPartitions};
use crate::wire::{Field, Format, Text, Writer};
use bytes::Bytes;
use model::TopicId;
use std::collections::BTreeMap;

pub const SESSION_MS: u32 = 5_000;
pub const REBALANCE_MS: i32 = 600_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// KIP-848.
    #[default]
    New,
    /// Classic, and gives up all partitions before a join.
    Eager,
    /// Classic, and reports its partitions in a join (KIP-429).
    Cooperative,
}

/// The next request of a classic client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Next {
    #[default]
    Join,
    Sync(Vec<Assignment>),
    Heartbeat,
    /// The client awaits an answer.
    Nothing,
}

#[derive(Clone, Debug, Default)]
pub struct Client {
    pub style: Style,
    pub id: Text,
    pub instance: Option<Text>,
    pub topics: Vec<Text>,
    pub pattern: Option<Text>,
    pub epoch: i32,
    pub owned: Partitions,
    /// An assignment that the client has heard and not yet carried out.
    pub told: Option<Partitions>,
    has_skipped: bool,
    /// The next heartbeat has all fields, or at least the owned partitions.
    pub tells_all: bool,
    pub tells_owned: bool,
    pub next: Next,
    pub interval_ms: i32,
    pub errors: Vec<i16>,
}

pub struct World {
    pub harness: Harness,
    /// A client's index is its connection.
    pub clients: Vec<Client>,
    pub counts: BTreeMap<String, usize>,
    last_id: u32,
}

pub fn group() -> Text {
    Text::from("g")
}

fn name_of(id: TopicId) -> String {
    String::from_utf8_lossy(&id.0).trim_end_matches('\0').to_owned()
}

pub fn by_name(partitions: &Partitions) -> Assigned {
    let mut named = Assigned::new();
    partitions.iter().for_each(|(topic, index)| named.entry(name_of(*topic)).or_default().push(*index));
    named
}

pub fn by_id(named: &Assigned) -> Partitions {
    named.iter().flat_map(|(name, indexes)| indexes.iter().map(|index| (topic_id(name), *index))).collect()
}

impl Client {
    pub fn heartbeat(&self) -> ConsumerGroupHeartbeatRequest {
        let is_full = self.epoch == 0 || self.tells_all;
        let owned = by_name(&self.owned).into_iter();
        let owned = owned.map(|(name, partitions)| TopicPartitions { topic_id: topic_id(&name).0, partitions });
        ConsumerGroupHeartbeatRequest {
            group_id: group(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance.clone(),
            rack_id: None,
            rebalance_timeout_ms: if is_full { REBALANCE_MS } else { -1 },
            subscribed_topic_names: is_full.then(|| self.topics.clone()),
            subscribed_topic_regex: self.pattern.clone().filter(|_| is_full),
            server_assignor: None,
            topic_partitions: (is_full || self.tells_owned).then(|| owned.collect()),
        }
    }

    /// A subscription of version 1.
    fn subscription(&self) -> Bytes {
        let format = Format { version: 0, flexible: false };
        let mut writer = Writer::body();
        writer.i16(1);
        self.topics.write(&mut writer, format);
        writer.count(format, None);
        // An assignment without its version and its user data has the layout of the owned partitions.
        let owned = write_assignment(&by_name(&self.owned));
        writer.raw(&owned[2..owned.len() - 4]);
        writer.into_bytes()
    }

    /// Gives up all partitions, as after a fence.
    pub fn start_afresh(&mut self) {
        (self.epoch, self.told, self.next) = (0, None, Next::Join);
        self.owned.clear();
    }
}

impl World {
    pub fn new(topics: &[(&str, usize)]) -> World {
        World::with(GroupSettings::default(), topics)
    }

    pub fn with(settings: GroupSettings, topics: &[(&str, usize)]) -> World {
        let harness = Harness::new(GroupSettings { consumer_session_ms: SESSION_MS, ..settings });
        let mut world = World { harness, clients: Vec::new(), counts: BTreeMap::new(), last_id: 0 };
        topics.iter().for_each(|(name, count)| world.put_topic(name, *count));
        world
    }

    pub fn put_topic(&mut self, name: &str, count: usize) {
        self.harness.put_topic(name, count);
        self.counts.insert(name.to_owned(), count);
    }

    fn fresh_id(&mut self) -> Text {
        self.last_id += 1;
        Text::from(format!("m{}", self.last_id))
    }

    /// A client that has sent nothing yet.
    pub fn client(&mut self, style: Style, topics: &[&str]) -> Client {
        let id = if style == Style::New { self.fresh_id() } else { Text::EMPTY };
        Client { style, id, topics: topics.iter().map(|name| Text::from(*name)).collect(), ..Client::default() }
    }

    pub fn add(&mut self, style: Style, topics: &[&str]) -> usize {
        let client = self.client(style, topics);
        self.clients.push(client);
        self.clients.len() - 1
    }

    pub fn ask_of(request: ConsumerGroupHeartbeatRequest) -> Ask {
        Ask::ConsumerHeartbeat(ConsumerHeartbeat { request, client_id: Text::from("c"), client_host: Text::from("/h") })
    }

    /// The client's next request, if any.
    fn request(&mut self, at: usize) -> Option<Ask> {
        let fresh_member_id = self.fresh_id();
        let client = &mut self.clients[at];
        let member_id = client.id.clone();
        let group_instance_id = client.instance.clone();
        let generation_id = client.epoch;
        if client.style == Style::New {
            return Some(World::ask_of(client.heartbeat()));
        }
        Some(match std::mem::replace(&mut client.next, Next::Nothing) {
            Next::Nothing => return None,
            Next::Heartbeat => {
                Ask::Heartbeat(Heartbeat { group: group(), generation_id, member_id, group_instance_id })
            }
            Next::Sync(assignments) => Ask::Sync(Sync {
                group: group(),
                generation_id,
                member_id,
                group_instance_id,
                protocol_type: None,
                protocol_name: None,
                assignments,
            }),
            Next::Join => {
                if client.style == Style::Eager {
                    client.owned.clear();
                }
                Ask::Join(Join {
                    group: group(),
                    member_id,
                    group_instance_id,
                    fresh_member_id,
                    must_know_member_id: true,
                    client_id: Text::from("c"),
                    client_host: Text::from("/h"),
                    session_timeout_ms: SESSION_MS as i32,
                    rebalance_timeout_ms: REBALANCE_MS,
                    protocol_type: Text::from("consumer"),
                    protocols: vec![Protocol { name: Text::from("p"), metadata: client.subscription() }],
                    can_skip_assignment: false,
                })
            }
        })
    }

    /// Sends the client's next request, and delivers the answers.
    pub fn send(&mut self, at: usize) {
        let Some(ask) = self.request(at) else { return };
        let answers = self.harness.ask(at as u64, &ask);
        self.deliver(answers);
    }

    /// Sends a request whose answer nobody hears. The answers to other clients arrive.
    pub fn send_unheard(&mut self, ask: &Ask) -> Vec<Answer> {
        let answers = self.harness.ask(u64::MAX, ask);
        let (own, others): (Vec<_>, Vec<_>) = answers.into_iter().partition(|answer| answer.0.0 == u64::MAX);
        self.deliver(others);
        own.into_iter().map(|(.., answer)| answer).collect()
    }

    /// Sends the heartbeat of a client of KIP-848, and loses the answer.
    pub fn send_and_lose(&mut self, at: usize) {
        self.send_unheard(&World::ask_of(self.clients[at].heartbeat()));
        self.clients[at].tells_all = true;
    }

    /// Sends -1 or -2 in the name of a client, or LeaveGroup. The client gives up its partitions first.
    pub fn leave(&mut self, at: usize, member_epoch: i32) {
        let client = self.clients[at].clone();
        self.clients[at].start_afresh();
        let members = vec![LeavingMember { member_id: client.id.clone(), group_instance_id: client.instance.clone() }];
        self.send_unheard(&match client.style {
            Style::New => World::ask_of(ConsumerGroupHeartbeatRequest { member_epoch, ..client.heartbeat() }),
            Style::Eager | Style::Cooperative => Ask::Leave(Leave { group: group(), members }),
        });
    }

    pub fn deliver(&mut self, answers: Vec<Answered>) {
        for (connection, _, answer) in answers {
            let at = connection.0 as usize;
            if self.clients.get(at).is_some_and(|client| client.style == Style::New || client.next == Next::Nothing) {
                self.hear(at, answer);
            }
        }
    }

    fn hear(&mut self, at: usize, answer: Answer) {
        let client = &mut self.clients[at];
        let code = match answer {
            Answer::ConsumerHeartbeatDone(done) if done.error_code == 0 => {
                (client.epoch, client.interval_ms) = (done.member_epoch, done.heartbeat_interval_ms);
                (client.tells_all, client.tells_owned) = (false, false);
                if let Some(assignment) = done.assignment.0 {
                    let of_topic =
                        |of: TopicPartitions| of.partitions.into_iter().map(move |i| (TopicId(of.topic_id), i));
                    let told = Some(assignment.topic_partitions.into_iter().flat_map(of_topic).collect());
                    // A client reports after every change of its assignment, even after one that it has skipped.
                    client.has_skipped |= client.told.is_some() && client.told != told;
                    client.told = told;
                }
                return;
            }
            Answer::ConsumerHeartbeatDone(done) => done.error_code,
            // A client in another style has left this request behind.
            _ if client.style == Style::New => return,
            Answer::Joined(joined) if joined.error_code == 0 => {
                (client.id, client.epoch) = (joined.member_id, joined.generation_id);
                client.next = Next::Sync(lead(&self.counts, &joined.members));
                return;
            }
            Answer::Joined(joined) if joined.error_code == 79 => {
                (client.id, client.next) = (joined.member_id, Next::Join);
                return;
            }
            Answer::Synced(synced) if synced.error_code == 0 => {
                let assigned = by_id(&read_assignment(synced.assignment).expect("an assignment"));
                client.next = if client.owned.is_subset(&assigned) { Next::Heartbeat } else { Next::Join };
                client.owned = assigned;
                return;
            }
            Answer::Joined(Joined { error_code, .. })
            | Answer::Synced(Synced { error_code, .. })
            | Answer::HeartbeatDone(Done { error_code }) => error_code,
            other => panic!("{other:?}"),
        };
        match code {
            0 => client.next = Next::Heartbeat,
            27 => client.next = Next::Join,
            _ => {
                client.errors.push(code);
                client.start_afresh();
                if code == 25 && client.style != Style::New {
                    client.id = Text::EMPTY;
                }
            }
        }
    }

    /// Lets a client of KIP-848 carry out its assignment.
    pub fn act(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if let Some(told) = client.told.take() {
            client.tells_owned |= std::mem::take(&mut client.has_skipped) || told != client.owned;
            client.owned = told;
        }
    }

    /// Restarts the broker, which ends every connection.
    pub fn restart(&mut self) {
        self.harness.restart();
        for client in &mut self.clients {
            client.tells_all = true;
            if client.next == Next::Nothing {
                client.next = Next::Join;
            }
        }
    }

    pub fn wait(&mut self, ms: u64) {
        let answers = self.harness.advance(ms);
        self.deliver(answers);
    }

    /// Lets these clients talk and act for a dozen rounds, while no time passes.
    pub fn settle(&mut self, clients: &[usize]) {
        for at in clients.iter().cycle().take(12 * clients.len()) {
            self.send(*at);
            self.act(*at);
            assert_eq!(self.shared_partition(), None);
        }
    }

    /// A partition that two clients own.
    pub fn shared_partition(&self) -> Option<(String, i32)> {
        let mut seen = Partitions::new();
        let shared = self.clients.iter().flat_map(|client| &client.owned).find(|partition| !seen.insert(**partition));
        shared.map(|(topic, index)| (name_of(*topic), *index))
    }

    pub fn loads(&self) -> Vec<usize> {
        self.clients.iter().map(|client| client.owned.len()).collect()
    }

    pub fn describe(&mut self) -> DescribedConsumerGroup {
        match self.send_unheard(&Ask::DescribeConsumers(Describe { group: group() })).remove(0) {
            Answer::DescribedConsumers(described) => described,
            other => panic!("{other:?}"),
        }
    }
}

/// A leader's assignment: round robin, but a partition waits while another member reports it.
fn lead(counts: &BTreeMap<String, usize>, members: &[JoinedMember]) -> Vec<Assignment> {
    let subscriptions: Vec<_> = members.iter().map(|member| Subscription::read(&member.metadata).unwrap()).collect();
    let mut assigned = vec![Assigned::new(); members.len()];
    for (name, count) in counts {
        let readers: Vec<usize> =
            (0..members.len()).filter(|at| subscriptions[*at].topics.contains(&Text::from(&**name))).collect();
        for (index, reader) in (0..*count as i32).zip(readers.iter().cycle()) {
            let owns = |at: usize| subscriptions[at].owned.get(name).is_some_and(|owned| owned.contains(&index));
            if (0..members.len()).all(|at| at == *reader || !owns(at)) {
                assigned[*reader].entry(name.clone()).or_default().push(index);
            }
        }
    }
    let assignment = |(member, assigned): (&JoinedMember, Assigned)| Assignment {
        member_id: member.member_id.clone(),
        assignment: write_assignment(&assigned),
    };
    members.iter().zip(assigned).map(assignment).collect()
}
