// SPDX-License-Identifier: Apache-2.0
//! Transactional writers commit, abort, vanish and fence each other, while readers of every protocol look on.
//!
//! Owns: the event loop, the topics and queues, and the operations of the plan (`plan.rs`).
//! Must not know: the guarantees (`checker::transactions`), or the end of a run (`audit.rs`).
//!
//! ```text
//! writers -> orders, table (compacted), brief (retention) -> committed readers, searches, the queue "archive"
//!            orders -> the writers' input, the queue "live", an MQTT subscriber, a RocketMQ group
//! ```

mod audit;
mod direct;
mod kafka;
mod native;
mod plan;
mod port;
mod reader;
mod scene;
mod subscribers;
mod writer;

use super::drive::{Checked, Drive, SETTLE_US_MAX, play};
use super::fault_steps::Fault;
use super::run::{Outcome, Setup};
use crate::checker::NOT_A_VALUE;
use crate::checker::transactions::{Event, Partition, Source, Subscriber, Value};
use crate::history::History;
use crate::process::Output;
use crate::rng::Rng;
use crate::service::Service;
use crate::world::{Death, World};
use direct::{CONNECTIONS, Heard, Submission};
use kafka::KafkaPort;
use kernel::api::command::{DeclareTopic, Origin, TopicSettings, Trim};
use kernel::api::error::DeclareError;
use kernel::api::find::{Find, TermKind};
use kernel::api::queue::{Bind, BindTo, DeclareQueue, Route};
use kernel::routing::Arguments;
use kernel::{Command, Reply};
use model::batch::{Record, build};
use model::{ConnectionId, Offset, ShardId};
use plan::{Dialect, Job, Options, Step};
use port::{Answer, Caller, Outgoing, Port, Request, value_of};
use reader::Reader;
use scene::{Scene, Topic};
use std::sync::Arc;
use subscribers::{AmqpWire, Listener, MqttWire, RocketmqWire, listener};
use writer::Writer;

/// Nobody consumes this queue before the faults end, so no redelivery can hide a duplicate.
const ARCHIVE: (Subscriber, &str) = (2, "archive");
const LIVE: (Subscriber, &str) = (3, "live");
const MQTT: Subscriber = 4;
const ROCKETMQ: Subscriber = 5;
const ROUTER: Origin = Origin::of_head(9);

/// Runs a seed.
pub fn run(setup: &Setup) -> Outcome {
    let (options, plan) = plan::draw(setup);
    play(setup, &options, plan, Run::new(setup, &options), |run, plan| {
        run.start()?;
        run.prepare()?;
        let ended = run.carry_out(plan).and_then(|()| run.finish());
        // A broken guarantee explains a stuck run better than the wait does.
        run.first_violation().filter(|_| ended.is_err()).map_or(ended, |violation| Err(violation.to_string()))
    })
}

struct Run<'a> {
    options: &'a Options,
    scene: Scene,
    writers: Vec<Writer>,
    readers: Vec<Reader>,
    listeners: Vec<Box<dyn Listener>>,
    /// Plain appends under way. Nobody repeats such an append.
    appends: Vec<Caller>,
    /// Commands under way, each with the record that the command routes.
    errands: Vec<(ConnectionId, Option<Value>)>,
}

impl<'a> Run<'a> {
    fn new(setup: &Setup, options: &'a Options) -> Run<'a> {
        let around = &options.around;
        let swarm = options.around.odds.swarm;
        let mut world = World::new(setup.seed, around.settings.clone(), around.knobs.clone());
        world.storm_one_in = around.storm_one_in;
        world.rival_at_death = swarm.has(Fault::Rival);
        let head = head_kafka::Kafka(head_kafka::Settings::default().into());
        let kafka = Service::new(setup.seed, head, options.profiles.clone(), swarm.has(Fault::Late));
        let scene = Scene::new(world, kafka, options.width, Rng::of(setup.seed, 34));
        Run {
            options,
            scene,
            writers: Default::default(),
            readers: Default::default(),
            listeners: Default::default(),
            appends: Default::default(),
            errands: Default::default(),
        }
    }

    /// Repeats a command, across crashes, until `accept` takes a reply.
    fn insist<T>(&mut self, submission: &Submission, accept: impl Fn(Reply) -> Option<T>) -> Result<T, String> {
        let what = format!("{:?}", submission.1);
        let end_us = self.scene.now_us() + SETTLE_US_MAX;
        while self.scene.now_us() < end_us {
            let connection = self.submit(submission.clone());
            let reply = self.await_answer(&what, |run| match run.scene.direct.hear(connection) {
                Heard::Nothing => None,
                Heard::Replies(mut replies) => Some(replies.pop()),
                Heard::Lost => Some(None),
            })?;
            self.scene.direct.close(connection);
            if let Some(value) = reply.and_then(&accept) {
                return Ok(value);
            }
            self.run_for(50_000)?;
        }
        Err(format!("stuck: {what} never succeeds"))
    }

    fn submit(&mut self, submission: Submission) -> ConnectionId {
        let seat = self.scene.any_seat();
        let connection = self.scene.direct.open(seat);
        self.scene.direct.send(connection, vec![submission]);
        connection
    }

    fn change(&mut self, command: Command) -> Checked {
        self.insist(&(ShardId::META, command), |reply| match reply {
            Reply::Declared(Ok(_) | Err(DeclareError::Exists)) | Reply::Queue(Ok(_)) | Reply::Done(Ok(_)) => Some(()),
            _ => None,
        })
    }

    fn declare(&mut self, topic: Topic) -> Checked {
        let settings = TopicSettings {
            retention_ms: (topic == Topic::Brief).then_some(self.options.retention_ms),
            compaction: (topic == Topic::Table).then_some(self.options.compaction),
            is_indexed: topic == Topic::Orders,
            // Kafka's head checks the keys only if its own config says so.
            stored: (topic == Topic::Table).then(|| ("cleanup.policy".into(), "compact".into())).into_iter().collect(),
            ..TopicSettings::default()
        };
        let name = topic.name().into();
        let partition_count = self.options.width;
        let declare = DeclareTopic { topic: topic.id(), name, partition_count, settings, validate_only: false };
        self.change(Command::DeclareTopic(declare))?;
        self.wait(20_000, SETTLE_US_MAX, |Run { scene, .. }| {
            let broker = scene.any_seat().and_then(|seat| scene.world.broker(seat));
            let found = broker.and_then(|broker| broker.catalog().by_name(&direct::ctx(ConnectionId(0)), topic.name()));
            let Some(found) = found else { return Some(format!("the topic {} is unknown", topic.name())) };
            scene.places.extend(found.partitions.iter());
            None
        })
    }

    /// Declares a queue, and binds the queue to the first `topic_count` topics.
    fn bind(&mut self, (subscriber, queue): (Subscriber, &str), topic_count: usize) -> Checked {
        let settings = Some(Arc::default());
        self.change(Command::DeclareQueue(DeclareQueue { name: queue.into(), settings, by_policy: false }))?;
        for topic in &Topic::ALL[..topic_count] {
            let destination = BindTo::Queue(queue.into());
            let key = Arc::from(*b"#");
            let arguments = Arguments::default();
            self.change(Command::Bind(Bind { source: topic.name().into(), destination, key, arguments }))?;
        }
        let partitions = 0..topic_count as u32 * self.scene.width;
        self.scene.record(Event::Subscribed { subscriber, partitions, keeps_order: true });
        Ok(())
    }

    fn prepare(&mut self) -> Checked {
        Topic::ALL.into_iter().try_for_each(|topic| self.declare(topic))?;
        self.bind(ARCHIVE, if self.options.trims { 2 } else { 3 })?;
        let Options { listeners: [has_amqp, has_mqtt, has_rocketmq], ref profiles, .. } = *self.options;
        if has_amqp {
            self.bind(LIVE, 1)?;
            self.listeners.push(listener::<AmqpWire>(&mut self.scene, LIVE.0, LIVE.1, profiles));
        }
        let partitions = self.scene.partitions(Topic::Orders);
        if has_mqtt {
            self.scene.record(Event::Subscribed {
                subscriber: MQTT,
                partitions: partitions.clone(),
                keeps_order: true,
            });
            self.listeners.push(listener::<MqttWire>(&mut self.scene, MQTT, "", profiles));
        }
        if has_rocketmq {
            self.scene.record(Event::Subscribed { subscriber: ROCKETMQ, partitions, keeps_order: false });
            self.listeners.push(listener::<RocketmqWire>(&mut self.scene, ROCKETMQ, "", profiles));
        }
        self.wait(50_000, SETTLE_US_MAX, |run| {
            let waiting = run.listeners.iter().find(|listener| !listener.is_ready());
            waiting.map(|listener| format!("subscriber {} cannot subscribe", listener.number()))
        })?;
        for topic in Topic::ALL {
            let port = self.reading_port();
            let bytes_max = self.scene.rng.pick(&[1, 3_000, 1 << 20]);
            self.readers.push(Reader::follower(port, self.scene.partitions(topic).start, bytes_max));
        }
        Ok(())
    }

    fn reading_port(&mut self) -> Box<dyn Port> {
        self.scene.rng.pick(&[Dialect::NewKafka, Dialect::NewKafka, Dialect::Kernel]).port(&mut self.scene)
    }

    /// Starts a process. A Kafka application may change its client from one process to the next.
    fn start_writer(&mut self, name: usize, timeout_ms: u32) -> &mut Writer {
        let dialect = match self.options.dialects[name] {
            Dialect::OldKafka if self.scene.rng.percent(15) => Dialect::NewKafka,
            Dialect::NewKafka if self.scene.rng.percent(15) => Dialect::OldKafka,
            dialect => dialect,
        };
        self.writers.iter_mut().filter(|writer| writer.name == name).for_each(|writer| writer.is_zombie = true);
        self.writers.push(Writer::new(&mut self.scene, name, dialect, timeout_ms));
        self.writers.last_mut().expect("just pushed")
    }

    fn current_writer(&mut self, name: usize) -> Option<&mut Writer> {
        self.writers.iter_mut().find(|writer| writer.name == name && !writer.is_zombie && !writer.is_dead)
    }

    /// Waits up to two seconds for the writer's backlog, so that the plan's faults meet running transactions.
    fn transact(&mut self, name: usize, job: Job) -> Checked {
        for _ in 0..200 {
            if self.current_writer(name).is_none_or(|writer| writer.jobs.is_empty()) {
                break;
            }
            self.run_for(10_000)?;
        }
        match self.current_writer(name) {
            Some(writer) => writer.jobs.push_back(job),
            None => self.start_writer(name, self.options.timeout_ms).jobs.push_back(job),
        }
        Ok(())
    }

    fn append(&mut self, partition: Partition, salt: u64) {
        let drafts = self.scene.draft(&mut Rng::new(salt), Source::Plain, partition, 1 + salt % 3);
        let mut caller = Caller::new(Box::new(KafkaPort::new(salt & 4 == 0, true)));
        let batches = vec![Outgoing::new(drafts, None)];
        caller.call(&mut self.scene, Request::Publish { writer: None, partition, batches }, 0);
        self.appends.push(caller);
    }

    fn route(&mut self, partition: Partition, salt: u64) {
        for draft in self.scene.draft(&mut Rng::new(salt), Source::Routed, partition, 1) {
            let keys = draft.record.key.iter().cloned().collect();
            let route =
                Route::plain(Topic::Orders.name().into(), keys, build(&[draft.record], ROUTER.numbering()), ROUTER);
            let connection =
                self.submit((ShardId::META, Command::Route(Box::new(Route { partition: Some(partition), ..route }))));
            self.errands.push((connection, Some(draft.value)));
        }
    }

    fn search(&self, partition: Partition, value: Value) -> Submission {
        let place = self.scene.places[partition as usize];
        let term = value.to_string().into();
        let partition = place.partition;
        let kind = TermKind::Id;
        let times_ms = 0..=i64::MAX;
        let find = Find { partition, kind, term, times_ms, before: None, records_max: 2, bytes_max: u32::MAX };
        (place.shard, Command::Find(Box::new(find)))
    }

    /// The partitions and numbers of all records, from the latest on.
    fn written(&self) -> impl Iterator<Item = (Partition, Value)> {
        self.scene.history.iter().rev().filter_map(|event| match event {
            Event::Write(write) => Some((write.partition, write.value)),
            _ => None,
        })
    }

    /// A share of the highest offset that an acknowledgement has named.
    fn offset_at(&self, partition: Partition, percent: u64) -> u64 {
        let values: Vec<_> = self.written().filter(|(of, _)| *of == partition).map(|(_, value)| value).collect();
        let offsets = self.scene.history.iter().filter_map(|event| match event {
            Event::Stored { value, offset } if values.contains(value) => *offset,
            _ => None,
        });
        offsets.max().unwrap_or(0) * percent / 100
    }

    fn track_found(&mut self, found: &kernel::api::find::Found) {
        for stored in &found.records {
            let value = Record::of(&stored.record, 0).map_or(NOT_A_VALUE, |record| value_of(&record));
            self.scene.record(Event::Found(value));
        }
    }

    fn hear_errands(&mut self) -> Checked {
        for (connection, routed) in std::mem::take(&mut self.errands) {
            match self.scene.direct.hear(connection) {
                Heard::Nothing => {
                    self.errands.push((connection, routed));
                    continue;
                }
                Heard::Replies(replies) => match (&replies[..], routed) {
                    ([Reply::Routed(Ok(_))], Some(value)) => self.scene.record(Event::Stored { value, offset: None }),
                    ([Reply::Found(Ok(found))], _) => self.track_found(found),
                    _ => {}
                },
                Heard::Lost => {}
            }
            self.scene.direct.close(connection);
        }
        for append in &mut self.appends {
            match append.poll(&mut self.scene)? {
                None => continue,
                Some((Request::Publish { batches, .. }, Answer::Stored(offsets))) => {
                    batches[0].track_stored(&mut self.scene, offsets[0]);
                }
                Some((_, Answer::Retry | Answer::Lost)) => {}
                Some((request, answer)) => return Err(format!("unexpected {answer:?} to {request:?}")),
            }
            append.port.hang_up(&mut self.scene);
        }
        self.appends.retain(|append| !append.is_idle());
        Ok(())
    }

    /// Breaks the connections of the clients whose numbers `selects` accepts. It also gets the number of clients.
    fn interrupt(&mut self, selects: impl Fn(usize, usize) -> bool) {
        let writers = self.writers.iter_mut().map(|writer| &mut writer.caller);
        let callers: Vec<_> =
            writers.chain(self.readers.iter_mut().map(|reader| &mut reader.caller)).chain(&mut self.appends).collect();
        let first_caller = self.listeners.len();
        let count = self.listeners.len() + callers.len();
        for (_, caller) in (first_caller..).zip(callers).filter(|(number, _)| selects(*number, count)) {
            caller.interrupt(&mut self.scene);
        }
        for (_, listener) in self.listeners.iter_mut().enumerate().filter(|(number, _)| selects(*number, count)) {
            listener.interrupt(&mut self.scene);
        }
    }

    /// No session learns that a shard on a disk has restarted, so all clients connect again.
    fn restart_shard(&mut self, shard: ShardId) -> Checked {
        if self.scene.world.is_cluster() || self.scene.world.paused() {
            return Ok(());
        }
        if !self.scene.world.restart_shard(shard) {
            return self.die(Death::Kill);
        }
        self.interrupt(|_, _| true);
        self.errands.drain(..).for_each(|(connection, _)| self.scene.direct.close(connection));
        Ok(())
    }
}

impl Drive for Run<'_> {
    type Step = Step;
    const REMOTE_CLIENTS: bool = true;

    fn world(&mut self) -> &mut World {
        &mut self.scene.world
    }

    /// Returns an empty history, because the trace holds the events of transactions.
    fn take_history(&mut self) -> History {
        History::default()
    }

    fn step(&mut self, step: Step) -> Checked {
        let width = self.scene.width;
        let partition_count = self.scene.places.len() as u32;
        match step {
            Step::Transact { name, job } => self.transact(name, job)?,
            Step::Succeed { name, leaves_zombie } => {
                for old in self.writers.iter_mut().filter(|writer| writer.name == name && !leaves_zombie) {
                    old.die(&mut self.scene);
                }
                self.current_writer(name).into_iter().for_each(|old| old.jobs.push_back(Job::PLAIN));
                self.start_writer(name, self.options.timeout_ms).jobs.push_back(Job::PLAIN);
            }
            Step::Append { partition, salt } => self.append(partition % partition_count, salt),
            Step::Route { index, salt } => self.route(index % width, salt),
            Step::Visit { partition, percent, bytes_max } => {
                let partition = partition % partition_count;
                let port = self.reading_port();
                let from = self.offset_at(partition, percent);
                self.readers.push(Reader::visitor(&mut self.scene, port, partition, from, bytes_max));
            }
            Step::Search { age } => {
                let Some((partition, value)) = self.written().nth(age) else { return Ok(()) };
                let connection = self.submit(self.search(partition, value));
                self.errands.push((connection, None));
            }
            Step::Trim { index, percent } => {
                let partition = self.scene.partitions(Topic::Brief).start + index % width;
                let place = self.scene.places[partition as usize];
                let before = self.offset_at(partition, percent);
                let trim = Trim { partition: place.partition, before: Some(Offset(before)) };
                let connection = self.submit((place.shard, Command::Trim(trim)));
                self.errands.push((connection, None));
            }
            Step::Cut { client } => self.interrupt(|number, count| number == client % count),
            Step::Checkpoint => {
                let broker = self.scene.any_seat().and_then(|seat| self.scene.world.broker(seat));
                broker.into_iter().for_each(|broker| broker.request_checkpoint());
            }
            Step::Restart { shard } => self.restart_shard(ShardId(shard % self.scene.world.settings().shard_count))?,
            Step::Fault(fault) => self.inject(fault)?,
        }
        Ok(())
    }

    fn take(&mut self, outputs: Vec<Output>) -> Checked {
        for output in outputs {
            let range = output.connection().0 / CONNECTIONS;
            match self.listeners.iter_mut().find(|listener| u64::from(listener.number()) == range) {
                Some(listener) => listener.deliver(&mut self.scene, output),
                None if range == direct::RANGE => self.scene.direct.deliver(&mut self.scene.world, output),
                None => self.scene.kafka.deliver(&mut self.scene.world, vec![output]),
            }
        }
        Ok(())
    }

    fn act(&mut self) -> Result<bool, String> {
        let scene = &mut self.scene;
        scene.is_busy = scene.kafka.serve(&mut scene.world)?;
        self.writers.iter_mut().try_for_each(|writer| writer.act(scene))?;
        self.writers.retain(|writer| !writer.is_dead);
        self.readers.iter_mut().try_for_each(|reader| reader.act(scene))?;
        self.readers.retain(|reader| !reader.is_done());
        self.listeners.iter_mut().try_for_each(|listener| listener.act(scene))?;
        scene.release_strays();
        for partition in std::mem::take(&mut self.scene.to_append) {
            let salt = self.scene.rng.bits();
            self.append(partition, salt);
        }
        for partition in std::mem::take(&mut self.scene.to_watch) {
            let port = Dialect::Kernel.port(&mut self.scene);
            let from = self.offset_at(partition, 100);
            self.readers.push(Reader::watcher(&mut self.scene, port, partition, from));
        }
        self.hear_errands()?;
        Ok(self.scene.direct.serve(&mut self.scene.world) || self.scene.is_busy)
    }

    fn due_after(&self, now_us: u64) -> Option<u64> {
        let writers = self.writers.iter().map(|writer| &writer.caller);
        let callers = writers.chain(self.readers.iter().map(|reader| &reader.caller)).chain(&self.appends);
        let listeners = self.listeners.iter().filter_map(|listener| listener.due_after(now_us));
        let all = callers.filter_map(Caller::due_us).chain(listeners).chain(self.scene.kafka.dues());
        all.filter(|due_us| *due_us > now_us).min()
    }

    fn flush_before_exit(&mut self) {
        self.scene.kafka.flush_all(&mut self.scene.world);
    }

    fn died(&mut self, death: Death) {
        self.scene.kafka.died(self.scene.now_us(), death);
        self.scene.direct.died();
        self.listeners.iter_mut().for_each(|listener| listener.died(&mut self.scene, death));
        // A power loss sends no reset, so disconnect the clients explicitly.
        self.interrupt(|_, _| true);
    }
}
