// SPDX-License-Identifier: Apache-2.0
//! One member of the share group, which also produces. The member has one connection, and one request in flight.
//!
//! Owns: the share session, the held records, and the choice of the next request. Must not know: the guarantees.
//!
//! A member accepts, releases, rejects or abandons a record, and often decides just as the record's lock ends.
//! The first member also reads the dead letters.

use super::judge::{AcknowledgeType, Judge, Lock, Rules, key_of};
use crate::actors::kafka::{Answer, RequestPipeline};
use crate::network::Arrival;
use crate::rng::Rng;
use crate::scenarios::crowd::{self, Client, backoff_us, message_in, payload};
use crate::scenarios::drive::Checked;
use bytes::Bytes;
use head_kafka::Kafka;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Request, StrBytes};
use model::batch::{self, Header, NewRecord, Numbering, Record, Records};
use model::compression::Compression;
use std::collections::{BTreeMap, VecDeque};

type Scene = crowd::Scene<Consumer>;
/// Verdicts by partition, in the order of their offsets.
type Verdicts = BTreeMap<i32, Vec<(Lock, AcknowledgeType)>>;

const GROUP: &str = "sharers";
const TOPIC: &str = "work";
const DEAD_TOPIC: &str = "dead";
const WAIT_US_MAX: u64 = 150_000;
const HEARTBEAT_US: u64 = 3_000_000;
const AUDIT_US: u64 = 400_000;

const NOT_LEADER: i16 = 6;
const TOPIC_EXISTS: i16 = 36;
const INVALID_RECORD_STATE: i16 = 121;
const SESSION_NOT_FOUND: i16 = 122;

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Do(Task),
    /// The connection breaks. The broker does not notice a silent break.
    Cut {
        is_silent: bool,
    },
}

#[derive(Clone, Copy, Debug)]
pub enum Task {
    CreateTopics,
    Configure(Rules),
    Send { partition: i32, count: usize, bytes: usize },
    CloseSession,
}

/// How a member treats records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckMode {
    /// Fetches nothing.
    Absent,
    Erratic,
    /// Accepts at once.
    Prompt,
    /// Closes the connection at a record's first delivery, and accepts a later delivery.
    HangsUp,
}

/// The context of the request in flight.
#[derive(Debug)]
enum RequestContext {
    Administer(Task),
    Send(Vec<usize>),
    Heartbeat,
    Audit,
    Share { verdicts: Verdicts, asked_ms: u64 },
}

pub struct Consumer {
    number: usize,
    rules: Rules,
    pub mode: AckMode,
    rng: Rng,
    link: Option<u64>,
    line: RequestPipeline<()>,
    open: Option<RequestContext>,
    tasks: VecDeque<Task>,
    topic: Option<uuid::Uuid>,
    member_epoch: i32,
    session_epoch: i32,
    /// Each held record with its verdict and the time to send that verdict.
    held: Vec<(Lock, AcknowledgeType, u64)>,
    heartbeat_us: u64,
    audit_us: u64,
    not_before_us: u64,
    failures: u32,
}

fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// Visits each record of these batches with its offset.
fn walk(mut bytes: Bytes, mut each: impl FnMut(i64, &Record<'_>) -> Checked) -> Checked {
    while !bytes.is_empty() {
        let header = Header::read(&bytes).filter(|header| header.bytes <= bytes.len()).ok_or("a batch is cut")?;
        let records = batch::inflate(&bytes.split_to(header.bytes), &header).map_err(|_| "a batch does not inflate")?;
        for record in Records::of(&records, &header) {
            let record = record.map_err(|_| "a record is malformed")?;
            each(header.base_offset.0 as i64 + i64::from(record.offset_delta), &record)?;
        }
    }
    Ok(())
}

impl Client for Consumer {
    type Head = Kafka;
    type Judge = Judge;
    type Action = Action;

    fn perform(&mut self, scene: &mut Scene, action: Action) {
        match action {
            Action::Do(task) => self.plan([task]),
            Action::Cut { is_silent } => self.hang_up(scene, is_silent),
        }
    }

    fn act(&mut self, scene: &mut Scene) -> Result<bool, String> {
        let mut busy = false;
        while let Some(arrival) = self.link.and_then(|link| scene.service.arrived(scene.world.clock.us(), link)) {
            busy = true;
            match arrival {
                Arrival::Bytes(bytes) => self.line.take(&bytes),
                Arrival::End => self.lose_connection(scene),
            }
            if let Some(((), answer)) = self.line.next_answer()? {
                let context = self.open.take().ok_or("a request got two answers")?;
                let words = format_args!("member {} hears {answer:?} to {context:?}", self.number);
                scene.world.clock.record(91, [self.number as u64, 0, 0], words);
                let has_failed = !self.answered(scene, context, answer)?;
                self.failures = if has_failed { self.failures + 1 } else { 0 };
                self.not_before_us = if has_failed { scene.world.clock.us() + backoff_us(self.failures) } else { 0 };
            }
        }
        let has_work = self.mode != AckMode::Absent || !self.tasks.is_empty();
        if has_work && self.open.is_none() && self.not_before_us <= scene.world.clock.us() {
            self.ask_next(scene);
            busy = true;
        }
        Ok(busy)
    }

    fn dues_us(&self) -> impl Iterator<Item = u64> {
        [self.not_before_us].into_iter()
    }

    fn lose_connection(&mut self, scene: &mut Scene) {
        let Some(link) = self.link.take() else { return };
        scene.service.forget(&scene.world, link, self.number);
        if let Some(RequestContext::Administer(task)) = self.open.take() {
            self.tasks.push_front(task);
        }
        self.line = RequestPipeline::default();
        self.lose_session();
    }
}

impl Consumer {
    pub fn new(seed: u64, number: usize, rules: Rules) -> Consumer {
        Consumer {
            number,
            rules,
            mode: AckMode::Absent,
            rng: Rng::of(seed, 2500 + number as u64),
            link: None,
            line: RequestPipeline::default(),
            open: None,
            tasks: VecDeque::new(),
            topic: None,
            member_epoch: 0,
            session_epoch: 0,
            held: Vec::new(),
            heartbeat_us: 0,
            audit_us: 0,
            not_before_us: 0,
            failures: 0,
        }
    }

    pub fn plan(&mut self, tasks: impl IntoIterator<Item = Task>) {
        self.tasks.extend(tasks);
    }

    /// Fails until only polling remains.
    pub fn check_idle(&self) -> Checked {
        let has_verdicts = matches!(&self.open, Some(RequestContext::Share { verdicts, .. }) if !verdicts.is_empty());
        let is_busy =
            has_verdicts || matches!(self.open, Some(RequestContext::Administer(_) | RequestContext::Send(_)));
        if is_busy || !self.tasks.is_empty() || !self.held.is_empty() {
            return Err(format!("member {} has not finished {:?}, {:?}", self.number, self.open, self.tasks));
        }
        Ok(())
    }

    fn hang_up(&mut self, scene: &mut Scene, is_silent: bool) {
        if let Some(link) = self.link {
            scene.service.cut(&mut scene.world, link, is_silent, true);
        }
        self.lose_connection(scene);
    }

    fn lose_session(&mut self) {
        self.held.clear();
        self.session_epoch = 0;
    }

    fn member_id(&self) -> StrBytes {
        text(&format!("member-{}", self.number))
    }

    fn ask<R: Request>(&mut self, scene: &mut Scene, version: i16, request: &R, context: RequestContext) {
        let link = *self.link.get_or_insert_with(|| scene.service.open(&scene.world, self.number));
        scene.world.clock.record(90, [link, R::KEY as u64, 0], format_args!("member {} asks {context:?}", self.number));
        scene.service.send(&scene.world, link, self.line.ask(scene.world.clock.us(), version, request, ()));
        self.open = Some(context);
    }

    fn ask_next(&mut self, scene: &mut Scene) {
        let now_us = scene.world.clock.us();
        match self.tasks.pop_front() {
            Some(task @ Task::CreateTopics) => {
                self.ask(scene, 7, &create_topics(&self.rules), RequestContext::Administer(task))
            }
            Some(task @ Task::Configure(rules)) => {
                self.ask(scene, 1, &configure(&rules), RequestContext::Administer(task))
            }
            Some(Task::Send { partition, count, bytes }) => self.send(scene, partition, count, bytes),
            Some(Task::CloseSession) if self.session_epoch > 0 => {
                let verdicts = self.take_validation(scene);
                self.lose_session();
                scene.world.sightings.saw("share session closed");
                self.acknowledge(scene, -1, verdicts);
            }
            _ if self.topic.is_none() || self.heartbeat_us <= now_us => {
                let topics = (self.member_epoch == 0).then(|| vec![text(TOPIC)]);
                let request =
                    ShareGroupHeartbeatRequest::default().with_group_id(text(GROUP)).with_member_id(self.member_id());
                let request = request.with_member_epoch(self.member_epoch).with_subscribed_topic_names(topics);
                self.ask(scene, 1, &request, RequestContext::Heartbeat);
            }
            _ if self.number == 0 && self.audit_us <= now_us => {
                let partition = fetch_request::FetchPartition::default().with_fetch_offset(scene.judge.dead_offset);
                let topic = fetch_request::FetchTopic::default().with_topic(text(DEAD_TOPIC));
                let topic = topic.with_partitions(vec![partition.with_partition_max_bytes(1 << 20)]);
                self.audit_us = now_us + AUDIT_US;
                self.ask(scene, 12, &FetchRequest::default().with_topics(vec![topic]), RequestContext::Audit);
            }
            _ => {
                let verdicts = self.take_validation(scene);
                self.session_epoch += 1;
                if !verdicts.is_empty() && self.rng.percent(40) {
                    self.acknowledge(scene, self.session_epoch - 1, verdicts);
                } else {
                    self.fetch(scene, verdicts);
                }
            }
        }
    }

    fn send(&mut self, scene: &mut Scene, partition: i32, count: usize, bytes: usize) {
        let messages: Vec<usize> = (0..count).map(|_| scene.judge.sending()).collect();
        let record = |message: &usize| NewRecord {
            timestamp_ms: scene.world.clock.now().wall_ms as i64,
            key: Some(vec![key_of(*message)].into()),
            value: Some(payload(*message, bytes).into()),
            headers: Vec::new(),
        };
        let mut batch = batch::build(&messages.iter().map(record).collect::<Vec<_>>(), Numbering::NONE);
        if self.rng.percent(30) {
            batch = batch::compressed(&batch, Compression::Lz4).expect("compression into memory");
        }
        let data = produce_request::PartitionProduceData::default().with_index(partition % self.rules.partition_count);
        let topic = produce_request::TopicProduceData::default().with_name(text(TOPIC));
        let topic = topic.with_partition_data(vec![data.with_records(Some(batch.bytes().clone()))]);
        self.ask(
            scene,
            9,
            &ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]),
            RequestContext::Send(messages),
        );
    }

    /// Takes the due verdicts. Younger verdicts often join them, so that one ended lock meets running locks.
    fn take_validation(&mut self, scene: &mut Scene) -> Verdicts {
        let is_due = |(.., due_us): &(Lock, AcknowledgeType, u64)| *due_us <= scene.world.clock.us();
        let takes_all = self.mode != AckMode::Erratic || (self.held.iter().any(is_due) && self.rng.percent(50));
        let mut taken: Vec<_> = self.held.extract_if(.., |held| takes_all || is_due(held)).collect();
        taken.sort_by_key(|(lock, ..)| lock.offset);
        let mut verdicts = Verdicts::new();
        for (lock, verdict, _) in taken {
            scene.judge.acknowledging(lock, verdict);
            verdicts.entry(lock.partition).or_default().push((lock, verdict));
        }
        verdicts
    }

    fn fetch(&mut self, scene: &mut Scene, verdicts: Verdicts) {
        use share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
        let batch = |(lock, verdict): &(Lock, AcknowledgeType)| {
            let batch = AcknowledgementBatch::default().with_first_offset(lock.offset).with_last_offset(lock.offset);
            batch.with_acknowledge_types(vec![*verdict as i8])
        };
        let partition = |index| {
            let batches = verdicts.get(&index).into_iter().flatten().map(batch).collect();
            FetchPartition::default().with_partition_index(index).with_acknowledgement_batches(batches)
        };
        let topic = FetchTopic::default().with_topic_id(self.topic.unwrap_or_default());
        let now = scene.world.clock.now();
        let waits_us = self.held.iter().map(|(.., due_us)| due_us.saturating_sub(now.mono_us));
        let request = ShareFetchRequest::default()
            .with_group_id(Some(text(GROUP)))
            .with_member_id(Some(self.member_id()))
            .with_share_session_epoch(self.session_epoch - 1)
            .with_max_wait_ms(waits_us.fold(WAIT_US_MAX, u64::min).div_ceil(1000) as i32)
            .with_max_records(self.rng.pick(&[1, 3, 500]))
            .with_max_bytes(self.rng.pick(&[1, i32::MAX]))
            .with_topics(vec![topic.with_partitions((0..self.rules.partition_count).map(partition).collect())]);
        self.ask(scene, 1, &request, RequestContext::Share { verdicts, asked_ms: now.wall_ms });
    }

    fn acknowledge(&mut self, scene: &mut Scene, epoch: i32, verdicts: Verdicts) {
        use share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch};
        let batch = |run: &[(Lock, AcknowledgeType)]| {
            let batch = AcknowledgementBatch::default().with_first_offset(run[0].0.offset);
            let types = run.iter().map(|(_, verdict)| *verdict as i8).collect();
            batch.with_last_offset(run[run.len() - 1].0.offset).with_acknowledge_types(types)
        };
        let partitions = verdicts.iter().map(|(index, all)| {
            let batches = all.chunk_by(|one, next| one.0.offset + 1 == next.0.offset).map(batch).collect();
            AcknowledgePartition::default().with_partition_index(*index).with_acknowledgement_batches(batches)
        });
        let topic = AcknowledgeTopic::default().with_topic_id(self.topic.unwrap_or_default());
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(text(GROUP)))
            .with_member_id(Some(self.member_id()))
            .with_share_session_epoch(epoch)
            .with_topics(vec![topic.with_partitions(partitions.collect())]);
        let asked_ms = scene.world.clock.now().wall_ms;
        self.ask(scene, 1, &request, RequestContext::Share { verdicts, asked_ms });
    }

    /// Returns false if the member should back off.
    fn answered(&mut self, scene: &mut Scene, context: RequestContext, answer: Answer) -> Result<bool, String> {
        let code = match (context, answer) {
            (RequestContext::Administer(task), answer) => {
                let is_done = match answer {
                    Answer::Created(created) => {
                        created.topics.iter().all(|topic| [0, TOPIC_EXISTS].contains(&topic.error_code))
                    }
                    Answer::Altered(altered) => altered.responses[0].error_code == 0,
                    _ => false,
                };
                if !is_done {
                    self.tasks.push_front(task);
                }
                return Ok(is_done);
            }
            (RequestContext::Send(messages), Answer::Produced(produced)) => {
                let code = produced.responses[0].partition_responses[0].error_code;
                messages.into_iter().filter(|_| code == 0).for_each(|message| scene.judge.confirmed(message));
                code
            }
            (RequestContext::Heartbeat, Answer::ShareBeaten(beaten)) => {
                let assigned = beaten.assignment.iter().flat_map(|assignment| &assignment.topic_partitions);
                self.topic = assigned.map(|topic| topic.topic_id).next().or(self.topic);
                self.member_epoch = beaten.member_epoch;
                if beaten.error_code == 0 {
                    self.heartbeat_us = scene.world.clock.us() + HEARTBEAT_US;
                }
                return Ok(beaten.error_code == 0 && self.topic.is_some());
            }
            (RequestContext::Audit, Answer::Fetched(mut fetched)) => {
                let Some(partition) = fetched.responses.pop().and_then(|mut topic| topic.partitions.pop()) else {
                    return Ok(false);
                };
                self.audited(scene, partition.records.unwrap_or_default())?;
                partition.error_code
            }
            (RequestContext::Share { verdicts, asked_ms }, Answer::ShareAcknowledged(done)) => {
                self.check_session(done.error_code)?;
                for partition in done.responses.iter().flat_map(|topic| &topic.partitions) {
                    self.resolved(scene, verdicts.get(&partition.partition_index), partition.error_code, asked_ms)?;
                }
                done.error_code
            }
            (RequestContext::Share { verdicts, asked_ms }, Answer::ShareFetched(fetched)) => {
                self.check_session(fetched.error_code)?;
                let mut code = fetched.error_code;
                for partition in fetched.responses.into_iter().flat_map(|topic| topic.partitions) {
                    let own = verdicts.get(&partition.partition_index);
                    self.resolved(scene, own, partition.acknowledge_error_code, asked_ms)?;
                    code = if code == 0 { partition.error_code } else { code };
                    self.received(scene, partition, asked_ms)?;
                }
                code
            }
            (context, answer) => return Err(format!("an answer does not fit its request: {answer:?} to {context:?}")),
        };
        // A new connection is never told of another leader.
        if code == NOT_LEADER || (self.mode == AckMode::HangsUp && self.held.iter().any(|(lock, ..)| lock.count == 1)) {
            scene.world.sightings.saw_if(code == 0, "connection closed with records");
            self.hang_up(scene, false);
        }
        Ok(code == 0)
    }

    fn check_session(&mut self, code: i16) -> Checked {
        match code {
            0 => {}
            SESSION_NOT_FOUND => self.lose_session(),
            _ => return Err(format!("a share request fails with {code}")),
        }
        Ok(())
    }

    fn resolved(
        &self,
        scene: &mut Scene,
        all: Option<&Vec<(Lock, AcknowledgeType)>>,
        code: i16,
        sent_ms: u64,
    ) -> Checked {
        let Some(all) = all else { return Ok(()) };
        match code {
            0 => all.iter().try_for_each(|one| scene.judge.acknowledged(&self.rules, *one, sent_ms)),
            INVALID_RECORD_STATE => {
                scene.world.sightings.saw("acknowledgement of an ended lock refused");
                // A shard's owner takes a broken link between nodes for the end of the connections behind that link.
                let now_ms = scene.world.clock.now().wall_ms;
                let may_end_early = scene.world.layout().is_some();
                scene.judge.refused(&self.rules, all, now_ms, may_end_early)
            }
            _ => Ok(()),
        }
    }

    fn received(&mut self, scene: &mut Scene, data: share_fetch_response::PartitionData, asked_ms: u64) -> Checked {
        let ranges = data.acquired_records.iter();
        let mut counts: BTreeMap<i64, i16> = ranges
            .flat_map(|range| (range.first_offset..=range.last_offset).map(|offset| (offset, range.delivery_count)))
            .collect();
        let partition = data.partition_index;
        let now = scene.world.clock.now();
        let mut keys = Vec::new();
        walk(data.records.unwrap_or_default(), |offset, record| {
            let Some(count) = counts.remove(&offset) else { return Ok(()) };
            let lock =
                Lock { message: message_in(record.value.unwrap_or_default())?, partition, offset, count, asked_ms };
            if self.rules.is_ordered && keys.contains(&key_of(lock.message)) {
                return Err(format!("one response holds two records of a key: {lock:?}"));
            }
            keys.push(key_of(lock.message));
            scene.world.sightings.saw_if(count > 1, "record leased again");
            scene.judge.delivered(&self.rules, lock, now.wall_ms)?;
            self.hold(lock, now.mono_us);
            Ok(())
        })?;
        if counts.is_empty() { Ok(()) } else { Err(format!("acquired offsets have no record: {counts:?}")) }
    }

    fn hold(&mut self, lock: Lock, now_us: u64) {
        self.held.retain(|(other, ..)| other.message != lock.message);
        let verdict = match self.rng.below(100) {
            _ if self.mode != AckMode::Erratic => return self.held.push((lock, AcknowledgeType::Accept, now_us)),
            0..8 => return,
            8..35 => AcknowledgeType::Release,
            35..42 => AcknowledgeType::Reject,
            _ => AcknowledgeType::Accept,
        };
        let is_late = self.rng.percent(25);
        let some_us = self.rng.magnitude(17);
        let pause_us = if is_late { self.rules.lock_ms * 1000 - some_us } else { some_us };
        self.held.push((lock, verdict, now_us + pause_us));
    }

    fn audited(&self, scene: &mut Scene, batches: Bytes) -> Checked {
        walk(batches, |offset, record| {
            if offset < scene.judge.dead_offset {
                return Ok(());
            }
            scene.judge.dead_offset = offset + 1;
            scene.world.sightings.saw("share record dead-lettered");
            let count = record.headers().find(|(name, _)| *name == b"__dlq.errors.delivery.count");
            let count = count.and_then(|(_, value)| std::str::from_utf8(value?).ok()?.parse().ok());
            let message = message_in(record.value.unwrap_or_default())?;
            scene.judge.dead_letter(&self.rules, message, count.ok_or("a dead letter has no delivery count")?)
        })
    }
}

fn create_topics(rules: &Rules) -> CreateTopicsRequest {
    let topics = [(TOPIC, rules.partition_count), (DEAD_TOPIC, 1)].map(|(name, count)| {
        let topic = create_topics_request::CreatableTopic::default().with_name(text(name));
        topic.with_num_partitions(count).with_replication_factor(1)
    });
    CreateTopicsRequest::default().with_topics(topics.into())
}

fn configure(rules: &Rules) -> IncrementalAlterConfigsRequest {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = [
        ("errors.deadletterqueue.topic.name", DEAD_TOPIC.to_owned()),
        ("share.auto.offset.reset", "earliest".to_owned()),
        ("share.delivery.count.limit", rules.deliveries_max.to_string()),
        ("share.order", if rules.is_ordered { "key" } else { "none" }.to_owned()),
        ("share.record.lock.duration.ms", rules.lock_ms.to_string()),
        ("share.retry.delay.ms", rules.retry_delay_ms.to_string()),
    ];
    let configs =
        configs.map(|(name, value)| AlterableConfig::default().with_name(text(name)).with_value(Some(text(&value))));
    let resource = AlterConfigsResource::default().with_resource_type(32).with_resource_name(text(GROUP));
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(configs.into())])
}
