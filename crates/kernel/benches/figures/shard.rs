// SPDX-License-Identifier: Apache-2.0
//! Measures a whole shard without storage. `docs/internals/measurements.md` has the results.

use crate::meters::resident_bytes;
use bytes::Bytes;
use kernel::api::command::{Command, DeclareTopic, Isolation, Origin, Publish, Read, TopicSettings};
use kernel::api::queue::{Bind, BindTo, Consume, DeclareExchange, DeclareQueue, Lifetime, QueueSettings};
use kernel::api::queue::{ExchangeSettings, Route, Settle, SettleAction};
use kernel::auth::Principal;
use kernel::ledger::queue::ConsumerId;
use kernel::routing::{Arguments, Kind};
use kernel::segments::Work;
use kernel::shard::{Loader, Shard, ShardConfig};
use kernel::{Ctx, Effect, Reply};
use model::batch::{Batch, NewRecord, Numbering, build};
use model::storage::{BlobDone, BlobOp, WalDone, WalOp, WalOpened};
use model::{ConnectionId, NamespaceId};
use model::{Lsn, Now, Offset, PartitionId, ProducerEpoch, ProducerId, RequestId, ShardEpoch, TopicId};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A shard whose WAL, blobs and consumers complete everything immediately.
struct Bench {
    shard: Shard,
    now: Now,
    replies: u64,
    /// Time spent in computations that the node runs in the background.
    work: Duration,
    longest: Duration,
}

impl Bench {
    fn new(tail_bytes_max: u64) -> Bench {
        let config = ShardConfig { tail_bytes_max, ..ShardConfig::default() };
        let mut loader = Loader::new(&config);
        while let Some((tag, _listing)) = loader.poll_op() {
            loader.handle(tag, BlobDone::Listed(Ok(Vec::new())));
        }
        let loaded = loader.poll_loaded().expect("every listing was answered").expect("nothing to load");
        let epoch = ShardEpoch(1);
        let wal = WalOpened { epoch, frames: Vec::new(), next: Lsn(1), copied_forward: 0, torn_at: None };
        let shard = Shard::open(config, loaded, wal, Vec::new(), Now::default()).expect("an empty shard");
        let zero = Duration::ZERO;
        Bench { shard, now: Now::default(), replies: 0, work: zero, longest: zero }
    }

    fn declare(&mut self, number: u8, partition_count: u32) {
        let declare = DeclareTopic {
            topic: TopicId([number; 16]),
            name: format!("topic-{number}").into(),
            partition_count,
            settings: TopicSettings::default(),
            validate_only: false,
        };
        self.shard.submit(self.now, &ctx(1), RequestId(0), Command::DeclareTopic(declare));
        self.drain();
    }

    fn drain(&mut self) {
        let started = Instant::now();
        let mut elsewhere = Duration::ZERO;
        loop {
            let mut durable = None;
            let mut any = false;
            self.shard.finish(self.now);
            while let Some(effect) = self.shard.poll_effect() {
                match effect {
                    Effect::Reply { reply, .. } => {
                        self.replies += 1;
                        let bad = matches!(reply, Reply::Published(Err(_)) | Reply::Read(Err(_)));
                        assert!(!bad, "{reply:?} {:?}", self.shard.stats());
                    }
                    Effect::Deliver { connection, deliveries } => {
                        let leases = deliveries.iter().map(|delivery| delivery.lease).collect();
                        let settle = Command::Settle(Settle { leases, how: SettleAction::Ack });
                        self.shard.submit(self.now, &ctx(connection.0), RequestId(0), settle);
                        any = true;
                    }
                    Effect::Wal(WalOp::Append { lsn, .. }) => durable = Some(lsn),
                    Effect::Work(work) => {
                        let started = Instant::now();
                        let done = Work::run(work);
                        elsewhere += started.elapsed();
                        self.shard.handle_work(self.now, done);
                        any = true;
                    }
                    Effect::Blob(tag, op) => {
                        let done = match op {
                            BlobOp::Put { .. } => BlobDone::Put(Ok(())),
                            BlobOp::Reserve { .. } => BlobDone::Reserved(Ok(())),
                            _ => BlobDone::Deleted(Ok(())),
                        };
                        self.shard.handle_blob(self.now, tag, done);
                        any = true;
                    }
                    _ => {}
                }
            }
            if let Some(through) = durable {
                self.shard.handle_wal(self.now, WalDone::Durable { through });
                any = true;
            }
            if !any {
                break;
            }
        }
        self.work += elsewhere;
        self.longest = self.longest.max(started.elapsed() - elsewhere);
    }
}

fn ctx(connection: u64) -> Ctx {
    Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection: ConnectionId(connection) }
}

fn batch_of(value_bytes: usize, numbering: Numbering) -> Batch {
    build(&[NewRecord { value: Some(Bytes::from(vec![b'x'; value_bytes])), ..NewRecord::default() }], numbering)
}

fn appends(name: &str, partitions: u64, a_drain: u64, value_bytes: usize, numbered: bool, tail_bytes_max: u64) {
    const COUNT: u64 = 2_000_000;
    let count = COUNT / (1 + value_bytes as u64 / 500);
    let mut bench = Bench::new(tail_bytes_max);
    bench.declare(1, partitions as u32);
    let plain = batch_of(value_bytes, Numbering::NONE);
    bench.replies = 0;
    let connection = ctx(1);
    let batches: Vec<Batch> = match numbered {
        false => Vec::new(),
        true => (0..count / partitions + 1)
            .map(|sequence| Numbering {
                producer_id: ProducerId(1),
                producer_epoch: ProducerEpoch(0),
                base_sequence: sequence as i32,
            })
            .map(|numbering| batch_of(value_bytes, numbering))
            .collect(),
    };
    bench.longest = Duration::ZERO;
    let started = Instant::now();
    for number in 0..count {
        let batch = if numbered { batches[(number / partitions) as usize].clone() } else { plain.clone() };
        let partition = PartitionId(number % partitions);
        let publish = Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: false,
            origin: Origin::VERBATIM,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        bench.shard.submit(bench.now, &connection, RequestId(number), Command::Publish(publish));
        if number % a_drain == a_drain - 1 {
            bench.drain();
        }
    }
    bench.drain();
    let took = started.elapsed() - bench.work;
    assert_eq!(bench.replies, count);
    println!(
        "append {name}: {} ns a batch of {} bytes ({} spills, computed elsewhere {} ms, longest drain {} us)",
        took.as_nanos() / u128::from(count),
        plain.bytes().len(),
        bench.shard.stats().spills,
        bench.work.as_millis(),
        bench.longest.as_micros(),
    );
}

pub fn appending() {
    let big = 4 << 30;
    appends("1 partition, 100 a drain", 1, 100, 100, false, big);
    appends("100 partitions, 100 a drain", 100, 100, 100, false, big);
    appends("10,000 partitions, 100 a drain", 10_000, 100, 100, false, big);
    appends("100 partitions, 1 a drain", 100, 1, 100, false, 16 * big);
    appends("100 partitions, 100 a drain, numbered", 100, 100, 100, true, big);
    appends("100 partitions, 16 KiB, 4 a drain", 100, 4, 16 * 1024, false, big);
    appends("1 partition, 100 a drain, with spills", 1, 100, 100, false, 256 << 20);
    appends("10,000 partitions, 100 a drain, with spills", 10_000, 100, 100, false, 256 << 20);
    appends("10,000 partitions, 1 KB, 100 a drain, numbered, with spills", 10_000, 100, 1_000, true, 256 << 20);
}

pub fn idle_partitions() {
    const PARTITIONS: u32 = 100_000;
    let mut bench = Bench::new(256 << 20);
    // The first topics leave freed memory that later topics reuse, so only later growth shows the cost of partitions.
    let mut sizes = Vec::new();
    for topic in 1..=8 {
        bench.declare(topic, PARTITIONS);
        bench.shard.request_checkpoint(bench.now);
        bench.longest = Duration::ZERO;
        while !bench.shard.idle() {
            bench.shard.handle_timeout(bench.now);
            bench.drain();
        }
        sizes.push(resident_bytes());
    }
    println!(
        "{PARTITIONS} idle partitions of one topic: {} bytes each, catalog row included (a Partition is {} bytes); \
         longest drain of a checkpoint {} us",
        (sizes[7] - sizes[3]) / (4 * u64::from(PARTITIONS)),
        size_of::<kernel::log::partition::Partition>(),
        bench.longest.as_micros(),
    );
    println!("sizes: an effect {}, a command {}", size_of::<Effect>(), size_of::<Command>());
}

pub fn reading_the_tail() {
    const COUNT: u64 = 100_000;
    let mut bench = Bench::new(4 << 30);
    bench.declare(1, 1);
    let batch = batch_of(1000, Numbering::NONE);
    for number in 0..COUNT {
        let partition = PartitionId(0);
        let batch = batch.clone();
        let publish = Publish {
            partition,
            leader_epoch: None,
            batch,
            has_keys: false,
            origin: Origin::VERBATIM,
            feeds_queues: true,
            needs_sync: false,
            transaction: None,
        };
        bench.shard.submit(bench.now, &ctx(1), RequestId(number), Command::Publish(publish));
        if number % 10 == 9 {
            bench.drain();
        }
    }
    let started = Instant::now();
    let mut from = 0;
    let mut reads = 0;
    while from < COUNT {
        let read = Read {
            partition: PartitionId(0),
            from: Offset(from),
            bytes_max: 64 * 1024,
            isolation: Isolation::High,
            leader_epoch: None,
            watch: None,
        };
        bench.shard.submit(bench.now, &ctx(1), RequestId(0), Command::Read(read));
        bench.shard.finish(bench.now);
        let Some(Effect::Reply { reply: Reply::Read(Ok(reply)), .. }) = bench.shard.poll_effect() else {
            panic!("a read is answered at once")
        };
        from += reply.chunks.len() as u64;
        reads += 1;
    }
    let took = started.elapsed();
    println!(
        "read of the tail: {} ns a 1 KB batch, {} ns a read of 64 KiB",
        took.as_nanos() / u128::from(COUNT),
        took.as_nanos() / reads
    );
}

/// The memory of an idle subscriber, part by part.
pub fn subscribers() {
    const COUNT: u64 = 50_000;
    let mut bench = Bench::new(8 << 20);
    let settings = Some(Arc::new(ExchangeSettings::plain(Kind::Pattern)));
    let topic = DeclareExchange { id: TopicId([1; 16]), name: "r".into(), settings, by_policy: false, is_given: false };
    bench.shard.submit(bench.now, &ctx(1), RequestId(0), Command::DeclareExchange(topic));
    bench.drain();
    let mut measure = |what: &str, command: fn(&str) -> Command| {
        let before = resident_bytes();
        for number in 0..COUNT {
            bench.shard.submit(bench.now, &ctx(number), RequestId(0), command(&format!("device-{number}")));
            bench.drain();
        }
        println!("{what}: {} bytes", resident_bytes().saturating_sub(before) / COUNT);
    };
    measure("volatile queue", |name| {
        let settings = Some(Arc::new(QueueSettings { life: Lifetime::Volatile, ..QueueSettings::default() }));
        Command::DeclareQueue(DeclareQueue { name: name.into(), settings, by_policy: false })
    });
    measure("binding", |name| {
        let destination = BindTo::Queue(name.into());
        let key = format!("to.{name}").as_bytes().into();
        Command::Bind(Bind { source: "r".into(), destination, key, arguments: Arguments::default() })
    });
    measure("consumer", |name| {
        let queue = name.into();
        let consumer = ConsumerId(1);
        let records_max = Some(20);
        let pool = None;
        let priority = 0;
        let no_ack = false;
        let exclusive = true;
        let available_bytes = 1 << 16;
        Command::Consume(Consume { queue, consumer, priority, no_ack, exclusive, records_max, pool, available_bytes })
    });
    measure("left by an acknowledged record", |name| {
        let origin = Origin::of_head(7);
        let keys = vec![name.to_owned().into()];
        let batch = batch_of(10, origin.numbering());
        Command::Route(Box::new(Route::plain("".into(), keys, batch, origin)))
    });
}
