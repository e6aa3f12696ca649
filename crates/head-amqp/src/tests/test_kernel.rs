// SPDX-License-Identifier: Apache-2.0
//! One real shard, with checks of the head's commands, and a stand-in for a Kafka client of the same broker.

use crate::wire::sample::quote;
use bytes::Bytes;
use contract::{Event, Submission};
use kernel::api::command::{DeclareTopic, Isolation, Origin, Read, TopicSettings};
use kernel::api::queue::{Lease, Peek, Route, Settle};
use kernel::api::reply::ReadReply;
use kernel::catalog::Topic;
use kernel::ledger::queue::RecordState;
use kernel::shard::ShardConfig;
use kernel::{Command, Ctx, Reply};
use model::batch::{self, Header, NewRecord, Numbering, Record, Records};
use model::{ConnectionId, Now, Offset, PartitionId, ShardId, TopicId};
use std::collections::BTreeMap;
use std::sync::Arc;
use testkit::Shards;

const KAFKA_CLIENT: Ctx = testkit::anonymous(ConnectionId(1));

pub struct TestKernel {
    pub shards: Shards,
    pub now: Now,
    /// The `Route` commands that the head has sent.
    pub route_count: usize,
    /// The connection that each lease was delivered to.
    lease_holders: BTreeMap<Lease, ConnectionId>,
}

impl TestKernel {
    pub fn new() -> TestKernel {
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let mut shards = Shards::new(now, ShardConfig::default(), Vec::new);
        shards.run(now);
        TestKernel { shards, now, route_count: 0, lease_holders: BTreeMap::new() }
    }

    /// Checks a command of the head, and runs it.
    pub fn submit(&mut self, submission: Submission) {
        let connection = submission.ctx.connection;
        match &submission.command {
            Command::DeclareExchange(declare) => declare.settings.iter().for_each(|new| assert_detached(&new.stored)),
            Command::DeclareQueue(declare) => declare.settings.iter().for_each(|new| assert_detached(&new.stored)),
            Command::Bind(bind) => assert_detached(&bind.arguments.stored),
            Command::Settle(settle) => self.assert_holds(connection, settle),
            Command::Atomic(atomic) => atomic.settles.iter().for_each(|settle| self.assert_holds(connection, settle)),
            Command::Route(_) => self.route_count += 1,
            _ => {}
        }
        self.shards.submit(self.now, submission);
        self.shards.run(self.now);
    }

    pub fn next_event(&mut self) -> Option<(ConnectionId, Event)> {
        let (connection, event) = self.shards.events.pop_front()?;
        let deliveries = match &event {
            Event::Records(deliveries) => &deliveries[..],
            Event::Reply(_, Reply::Taken(Ok(Some(taken)))) => std::slice::from_ref(&taken.delivery),
            _ => &[],
        };
        self.lease_holders.extend(deliveries.iter().map(|delivery| (delivery.lease, connection)));
        Some((connection, event))
    }

    pub fn disconnect(&mut self, ctx: &Ctx) {
        self.shards.disconnect(self.now, ctx);
        self.shards.run(self.now);
    }

    /// Advances the clock.
    pub fn wait(&mut self, ms: u64) {
        self.now.mono_us += ms * 1000;
        self.now.wall_ms += ms;
        self.shards.run(self.now);
    }

    pub fn declare_topic(&mut self, name: &str, partition_count: u32) -> Arc<Topic> {
        let topic = TopicId([7 + self.shards.catalog.topic_count() as u8; 16]);
        let settings = TopicSettings::default();
        let declare = DeclareTopic { topic, name: name.into(), partition_count, settings, validate_only: false };
        let reply = self.call(Command::DeclareTopic(declare));
        self.topic(name).unwrap_or_else(|| panic!("{reply:?}"))
    }

    /// Lists a queue, or the topic `t:NAME`, as a Kafka client sees it, one line per record.
    pub fn read(&mut self, name: &str) -> Vec<String> {
        match name.strip_prefix("t:") {
            Some(topic) => self.read_topic(topic),
            None => self.read_queue(name),
        }
    }

    /// Writes a record to a topic or queue as a Kafka client would.
    pub fn produce(&mut self, line: &str) {
        let mut words = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes()));
        let mut next = || words.next().filter(|word| &word[..] != b"none");
        let name = next().expect("a queue");
        let key = next();
        let value = next();
        let headers = words.map(|word| {
            let at = word.iter().position(|byte| *byte == b'=').expect("a value");
            (word.slice(..at), Some(word.slice(at + 1..)).filter(|value| &value[..] != b"none"))
        });
        let timestamp_ms = self.now.wall_ms as i64;
        let batch =
            batch::build(&[NewRecord { timestamp_ms, key, value, headers: headers.collect() }], Numbering::NONE);
        let command = match name.strip_prefix(b"t:").map(String::from_utf8_lossy) {
            Some(name) => {
                let topic = self.topic(&name).unwrap_or_else(|| self.declare_topic(&name, 2));
                // Round-robin.
                let shortest = topic.partitions.iter().min_by_key(|at| self.read_partition(at.partition).high);
                Command::Publish(testkit::publish(shortest.expect("a partition").partition, batch))
            }
            None => Command::Route(Route::plain(Arc::from(""), vec![name.clone()], batch, Origin::VERBATIM).into()),
        };
        let reply = self.call(command);
        assert!(matches!(reply, Reply::Published(Ok(_)) | Reply::Routed(Ok(_))), "{reply:?}");
    }

    fn read_topic(&mut self, name: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for (index, placement) in self.topic(name).expect("a topic").partitions.iter().enumerate() {
            let mut rest = Bytes::from(self.read_partition(placement.partition).chunks.concat());
            while let Some(header) = Header::read(&rest) {
                let records = batch::inflate(&rest.split_to(header.bytes), &header).expect("a batch");
                for record in Records::of(&records, &header).map(|record| record.expect("a record")) {
                    let offset = header.base_offset.0 + record.offset_delta as u64;
                    lines.push(format!("{index}/{offset} {} {}", show(record.key), show(record.value)));
                }
            }
        }
        lines
    }

    fn read_partition(&mut self, partition: PartitionId) -> ReadReply {
        let isolation = Isolation::High;
        let read = Read { partition, from: Offset(0), bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None };
        match self.call(Command::Read(read)) {
            Reply::Read(Ok(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn read_queue(&mut self, name: &str) -> Vec<String> {
        let mut lines = Vec::new();
        let mut after = None;
        loop {
            let delivery = match self.call(Command::Peek(Peek { queue: name.into(), state: RecordState::Ready, after }))
            {
                Reply::Taken(Ok(Some(taken))) => taken.delivery,
                Reply::Taken(Ok(None)) => return lines,
                other => panic!("{other:?}"),
            };
            let record = Record::of(&delivery.record, delivery.timestamp_ms).expect("a record");
            let headers: String =
                record.headers().map(|(name, value)| format!(" {}={}", quote(name), show(value))).collect();
            lines.push(format!("{} {} {}{headers}", record.timestamp_ms, show(record.key), show(record.value)));
            after = Some(delivery.lease.handle);
        }
    }

    fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.shards.catalog.by_name(&KAFKA_CLIENT, name).cloned()
    }

    pub fn call(&mut self, command: Command) -> Reply {
        self.shards.call(self.now, ShardId::META, &KAFKA_CLIENT, command)
    }

    /// Asserts that a connection settles no delivery of another connection.
    fn assert_holds(&self, connection: ConnectionId, settle: &Settle) {
        for holder in settle.leases.iter().filter_map(|lease| self.lease_holders.get(lease)) {
            assert_eq!(*holder, connection, "somebody else's");
        }
    }
}

/// Asserts that long-lived bytes do not pin the input buffer.
fn assert_detached(stored: &Bytes) {
    assert!(stored.is_empty() || stored.is_unique());
}

fn show(bytes: Option<&[u8]>) -> String {
    bytes.map_or("none".into(), quote)
}
