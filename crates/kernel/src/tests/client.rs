// SPDX-License-Identifier: Apache-2.0
//! Short forms of the commands that tests send to the default namespace.

use super::counter::{COUNTER, Counter};
use super::system::{Out, System, ctx};
use crate::api::command::{Command, Ctx, DeclareTopic, Isolation, Origin, Publish, Read, TopicSettings};
use crate::api::coordinator::InlineCommand;
use crate::api::queue::{
    Bind, BindTo, DeclareExchange, DeclareQueue, Delivery, ExchangeSettings, QueueSettings, Route,
};
use crate::api::reply::Reply;
use crate::catalog::Placement;
use crate::log::read::Walk;
use crate::routing::{Arguments, Kind};
use model::batch::{Batch, NewRecord, Record, Records, build, inflate};
use model::{Offset, RequestId, ShardId, TopicId};
use std::any::Any;
use std::sync::Arc;

pub const WRITER: Origin = Origin::of_head(7);

/// A record whose key and value are `text`.
pub fn batch(text: &str) -> Batch {
    let text = Some(text.to_string().into());
    build(&[NewRecord { key: text.clone(), value: text, ..NewRecord::default() }], WRITER.numbering())
}

pub fn route(topic: &str, text: &str) -> Route {
    Route::plain(topic.into(), vec![text.to_string().into()], batch(text), WRITER)
}

pub fn send(route: Route) -> Command {
    Command::Route(Box::new(route))
}

pub fn queue(name: &str, settings: QueueSettings) -> Command {
    Command::DeclareQueue(DeclareQueue { name: name.into(), settings: Some(Arc::new(settings)), by_policy: false })
}

/// The first letter of a name makes the topic's id.
pub fn topic(name: &str, partition_count: u32) -> Command {
    let settings = TopicSettings { retention_ms: None, ..TopicSettings::default() };
    let topic = TopicId([name.as_bytes()[0]; 16]);
    Command::DeclareTopic(DeclareTopic { topic, name: name.into(), partition_count, settings, validate_only: false })
}

pub fn exchange(name: &str) -> Command {
    let id = TopicId([!name.as_bytes()[0]; 16]);
    let name = name.into();
    let settings = Some(Arc::new(ExchangeSettings::plain(Kind::Pattern)));
    Command::DeclareExchange(DeclareExchange { id, name, settings, by_policy: false, is_given: false })
}

pub fn binding(source: &str, queue: &str) -> Bind {
    let destination = BindTo::Queue(queue.into());
    Bind { source: source.into(), destination, key: Arc::from(*b"#"), arguments: Arguments::default() }
}

/// Takes the replies so far, with their request ids.
pub fn replies(system: &mut System) -> Vec<(u64, Reply)> {
    system.pump();
    let reply = |out| if let Out::Reply(_, request_id, reply) = out { Some((request_id.0, reply)) } else { None };
    system.out.drain(..).filter_map(reply).collect()
}

pub fn ask(system: &mut System, shard: ShardId, command: Command) -> Reply {
    ask_as(system, &ctx(1), shard, command)
}

/// Uses request id 0, and leaves the replies to other request ids in place.
pub fn ask_as(system: &mut System, ctx: &Ctx, shard: ShardId, command: Command) -> Reply {
    system.submit_as(shard, ctx, 0, command);
    system.pump();
    let at = system.out.iter().position(|out| matches!(out, Out::Reply(_, request_id, _) if request_id.0 == 0));
    let Some(Out::Reply(.., reply)) = at.map(|at| system.out.remove(at)) else { panic!("no reply") };
    reply
}

/// The first letter of the name makes the topic's id.
pub fn declare(system: &mut System, name: &str, partition_count: u32, settings: TopicSettings) -> Vec<Placement> {
    let topic = TopicId([name.as_bytes()[0]; 16]);
    let declare = DeclareTopic { topic, name: name.into(), partition_count, settings, validate_only: false };
    assert!(matches!(ask(system, ShardId::META, Command::DeclareTopic(declare)), Reply::Declared(Ok(_))));
    system.catalog.by_name(&ctx(1), name).unwrap().partitions.to_vec()
}

pub fn publish(system: &mut System, to: Placement, batch: Batch) {
    let partition = to.partition;
    let origin = Origin::of_stored(batch.header());
    let publish = Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys: true,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    };
    assert!(matches!(ask(system, to.shard, Command::Publish(publish)), Reply::Published(Ok(_))));
}

pub fn spill(system: &mut System) {
    system.checkpoint();
    system.pump();
}

fn text_of(record: &Record<'_>) -> String {
    String::from_utf8_lossy(record.value.unwrap_or_default()).into()
}

impl System {
    pub fn call_shard(&mut self, shard: ShardId, command: Command) -> Option<Reply> {
        self.out.clear();
        self.submit(shard, 1, 1, command);
        self.pump();
        self.last_reply()
    }

    pub fn last_reply(&self) -> Option<Reply> {
        self.out.iter().rev().find_map(|out| if let Out::Reply(.., reply) = out { Some(reply.clone()) } else { None })
    }

    pub fn call(&mut self, command: Command) -> Reply {
        self.call_shard(ShardId::META, command).expect("a reply")
    }

    /// Sends commands that must succeed.
    pub fn call_all(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            let reply = format!("{:?}", self.call(command));
            assert!(reply.contains("(Ok("), "{reply}");
        }
    }

    pub fn take_from(&mut self, queue: &str, no_ack: bool) -> Option<Delivery> {
        let reply = self.call(Command::Take { queue: queue.into(), no_ack });
        let Reply::Taken(Ok(taken)) = reply else { panic!("{reply:?}") };
        taken.map(|taken| taken.delivery)
    }

    /// Takes every record of a queue and returns the values.
    pub fn take_all(&mut self, queue: &str) -> Vec<String> {
        let deliveries = std::iter::from_fn(|| self.take_from(queue, true));
        deliveries.map(|delivery| text_of(&Record::of(&delivery.record, 0).expect("a record"))).collect()
    }

    pub fn placement(&self, topic: &str, index: usize) -> Placement {
        self.catalog.by_name(&ctx(1), topic).expect("a topic").partitions[index]
    }

    pub fn append(&mut self, topic: &str, index: usize, text: &str) -> Option<Reply> {
        let Placement { partition, shard, .. } = self.placement(topic, index);
        let batch = batch(text);
        let publish = Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: true,
            origin: WRITER,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        self.call_shard(shard, Command::Publish(publish))
    }

    /// The values in a partition. Every record must have the writer's origin and no header.
    pub fn read_all(&mut self, topic: &str, index: usize) -> Vec<String> {
        let Placement { partition, shard, .. } = self.placement(topic, index);
        let mut values = Vec::new();
        loop {
            let from = Offset(values.len() as u64);
            let isolation = Isolation::High;
            let read = Read { partition, from, bytes_max: 1 << 24, isolation, leader_epoch: None, watch: None };
            let Some(Reply::Read(Ok(reply))) = self.call_shard(shard, Command::Read(read)) else { panic!("no read") };
            if reply.chunks.is_empty() {
                return values;
            }
            let bytes = bytes::Bytes::from(reply.chunks.concat());
            for (at, header) in Walk::of(&bytes).map(Result::unwrap) {
                let inner = inflate(&bytes.slice(at..at + header.bytes), &header).expect("records");
                for record in Records::of(&inner, &header).map(Result::unwrap) {
                    assert_eq!((Origin::of_stored(&header), record.header_count), (WRITER, 0));
                    values.push(text_of(&record));
                }
            }
        }
    }

    pub fn counter(&mut self) -> &mut Counter {
        let machine: &mut dyn Any = self.members[0].shard.journal_mut().coordinator(COUNTER).expect("a machine");
        machine.downcast_mut().expect("the counter")
    }

    /// Increments the counter `decided` in a decision with these inline commands.
    pub fn decide(&mut self, by: &Ctx, commands: impl IntoIterator<Item = Command>) -> Option<Reply> {
        let inline = |command| InlineCommand { ctx: by.clone(), request_id: RequestId(0), command };
        self.counter().inline_commands = commands.into_iter().map(inline).collect();
        self.call_shard(ShardId::META, Command::PublishVia { which: COUNTER, input: "decided".into() })
    }
}
