// SPDX-License-Identifier: Apache-2.0
//! A model kernel for tests: topics and batches live in maps, writes are durable at once, and tests inject failures.

use super::client::{Event, Kernel};
use crate::coordinator::{CONFIGS, Configs, GROUPS, GroupSettings, Groups};
use bytes::Bytes;
use kernel::api::command::{Isolation, LocateBy};
use kernel::api::coordinator::{Coordinator, CoordinatorCall, Decision, StateStore};
use kernel::api::error::{
    DeclareError, DeleteError, DescribeError, EpochMismatch, LocateError, PublishError, ReadError,
};
use kernel::api::reply::{Altered, Declared, Located, ProducerReady, Published, ReadReply};
use kernel::auth::Principal;
use kernel::catalog::{Placement, Topic};
use kernel::{Catalog, Command, Ctx, Reply};
use model::batch::{self, Header};
use model::{
    ConnectionId, LeaderEpoch, NamespaceId, Now, Offset, PartitionId, ProducerEpoch, ProducerId, RequestId, ShardEpoch,
    ShardId, TopicId,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The epoch of every shard and the leader epoch of every partition.
pub const EPOCH: i32 = 3;

#[derive(Default)]
pub struct Partition {
    pub start: u64,
    pub stable: Option<u64>,
    /// Next offset and bytes of each batch.
    batches: Vec<(u64, Bytes)>,
}

impl Partition {
    pub fn high(&self) -> u64 {
        self.batches.last().map_or(self.start, |batch| batch.0)
    }
}

pub struct PlainKernel {
    pub catalog: Catalog,
    pub partitions: BTreeMap<PartitionId, Partition>,
    pub events: VecDeque<Event>,
    /// Canned replies for the next commands.
    pub instead: VecDeque<Reply>,
    /// Withholds replies while set.
    pub holding: bool,
    held: VecDeque<Event>,
    pub watches: BTreeSet<(PartitionId, u64)>,
    topics: BTreeMap<TopicId, Arc<Topic>>,
    next_partition: u64,
    next_producer: i64,
    groups: Groups,
    /// Every command received, for assertions.
    pub asked: Vec<Command>,
}

pub fn who() -> Ctx {
    Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection: ConnectionId(1) }
}

impl Kernel for PlainKernel {
    fn catalog(&self) -> Catalog {
        self.catalog.clone()
    }

    fn submit(&mut self, now: Now, _shard: ShardId, request_id: RequestId, command: Command) {
        match command {
            Command::Coordinator { which: GROUPS, input } if self.instead.is_empty() => {
                let decision = self.groups.handle(CoordinatorCall {
                    now,
                    ctx: &who(),
                    request_id,
                    input: &input,
                    capacity: &Default::default(),
                });
                self.decided(decision);
            }
            // The broker has no dynamic configs.
            Command::Coordinator { which: CONFIGS, input } => {
                for (_, request_id, answer) in Configs::new()
                    .handle(CoordinatorCall {
                        now,
                        ctx: &who(),
                        request_id,
                        input: &input,
                        capacity: &Default::default(),
                    })
                    .replies
                {
                    self.reply(request_id, Reply::Coordinated(Ok(answer)));
                }
            }
            command => self.take(request_id, command),
        }
    }

    fn next_event(&mut self, now: Now) -> Option<Event> {
        if self.groups.poll_timeout().is_some_and(|due| due <= now.mono_us) {
            let decision = self.groups.handle_timeout(now);
            self.decided(decision);
        }
        self.events.pop_front()
    }
}

impl PlainKernel {
    pub fn new() -> PlainKernel {
        PlainKernel {
            catalog: empty_catalog(),
            partitions: BTreeMap::new(),
            events: VecDeque::new(),
            instead: VecDeque::new(),
            holding: false,
            held: VecDeque::new(),
            watches: BTreeSet::new(),
            topics: BTreeMap::new(),
            next_partition: 1,
            next_producer: 1000,
            groups: Groups::new(GroupSettings::default()),
            asked: Vec::new(),
        }
    }

    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.catalog.by_name(&who(), name)
    }

    pub fn partition(&mut self, topic: &str, index: usize) -> &mut Partition {
        let id = self.topic(topic).unwrap().partitions[index].partition;
        self.partitions.get_mut(&id).unwrap()
    }

    /// Releases the withheld replies.
    pub fn release(&mut self) {
        self.holding = false;
        self.events.append(&mut self.held);
    }

    fn reply(&mut self, request_id: RequestId, reply: Reply) {
        let queue = if self.holding { &mut self.held } else { &mut self.events };
        queue.push_back(Event::Reply(request_id, reply));
    }

    /// Applies a coordinator's decision as if instantly durable.
    fn decided(&mut self, decision: Decision) {
        decision.pairs.iter().for_each(|pair| self.groups.apply(pair));
        for (_, request_id, answer) in decision.replies {
            self.reply(request_id, Reply::Coordinated(Ok(answer)));
        }
    }

    /// Executes a command from the session or directly from a test.
    pub fn take(&mut self, request_id: RequestId, command: Command) {
        self.asked.push(command.clone());
        if let Some(reply) = self.instead.pop_front() {
            return self.reply(request_id, reply);
        }
        let reply = match command {
            Command::Publish(publish) => Reply::Published(self.publish(publish)),
            Command::Read(read) => Reply::Read(self.read(read)),
            Command::Locate(locate) => Reply::Located(self.locate(&locate)),
            Command::DeclareTopic(declare) => Reply::Declared(self.declare(declare)),
            Command::AlterTopic(alter) => {
                Reply::Altered(Ok(Altered { topic: alter.topic, partition_count: alter.partition_count }))
            }
            Command::Describe(_) => Reply::Described(Err(DescribeError::NotFound)),
            Command::DeleteTopic { topic } => Reply::Deleted(self.delete(topic)),
            Command::InitProducer => {
                self.next_producer += 1;
                Reply::Producer(Ok(ProducerReady { id: ProducerId(self.next_producer), epoch: ProducerEpoch(0) }))
            }
            other => panic!("this head does not ask {other:?}"),
        };
        self.reply(request_id, reply);
    }

    fn publish(&mut self, publish: kernel::api::command::Publish) -> Result<Published, PublishError> {
        let partition = self.partitions.get_mut(&publish.partition).ok_or(PublishError::NotFound)?;
        let base = partition.high();
        let mut bytes = publish.batch.bytes().to_vec();
        batch::patch(&mut bytes, Offset(base), LeaderEpoch(EPOCH));
        let next = Header::read(&bytes).unwrap().next_offset().0;
        partition.batches.push((next, bytes.into()));
        let start = Offset(partition.start);
        self.wake(publish.partition);
        Ok(Published { base_offset: Offset(base), start, duplicate: false })
    }

    pub fn wake(&mut self, id: PartitionId) {
        let fired: Vec<_> = self.watches.iter().filter(|watch| watch.0 == id).copied().collect();
        for watch in fired {
            self.watches.remove(&watch);
            self.events.push_back(Event::Wake(watch.1));
        }
    }

    fn read(&mut self, read: kernel::api::command::Read) -> Result<ReadReply, ReadError> {
        let partition = self.partitions.get(&read.partition).ok_or(ReadError::NotFound)?;
        epoch(read.leader_epoch).map_err(ReadError::Epoch)?;
        let start = Offset(partition.start);
        let high = Offset(partition.high());
        if read.from < start || read.from > high {
            return Err(ReadError::OutOfRange { start, high });
        }
        let stable = Offset(partition.stable.unwrap_or(high.0));
        let end = if read.isolation == Isolation::Stable { stable } else { high };
        let mut chunks: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        let mut reached = read.from;
        for (next, batch) in &partition.batches {
            if *next <= read.from.0 || *next > end.0 {
                continue;
            }
            if bytes > 0 && bytes + batch.len() > read.bytes_max as usize {
                break;
            }
            bytes += batch.len();
            chunks.push(batch.clone());
            reached = Offset(*next);
        }
        if reached >= end
            && let Some(watch) = read.watch
        {
            self.watches.insert((read.partition, watch));
        }
        Ok(ReadReply { chunks, bytes, next: reached, start, stable, high, aborted: Vec::new() })
    }

    fn locate(&mut self, locate: &kernel::api::command::Locate) -> Result<Located, LocateError> {
        let partition = self.partitions.get(&locate.partition).ok_or(LocateError::NotFound)?;
        epoch(locate.leader_epoch).map_err(LocateError::Epoch)?;
        let times = || {
            partition.batches.iter().map(|(_, bytes)| {
                let header = Header::read(bytes).unwrap();
                (header.max_timestamp_ms, header.base_offset)
            })
        };
        let (offset, timestamp_ms) = match locate.by {
            LocateBy::Start => (Some(Offset(partition.start)), None),
            LocateBy::End if locate.isolation == Isolation::Stable => {
                (Some(Offset(partition.stable.unwrap_or(partition.high()))), None)
            }
            LocateBy::End => (Some(Offset(partition.high())), None),
            LocateBy::Timestamp(at) => {
                times().find(|time| time.0 >= at).map_or((None, None), |(time, offset)| (Some(offset), Some(time)))
            }
            LocateBy::EpochEnd(epoch) if epoch.0 > EPOCH => (None, None),
            LocateBy::EpochEnd(_) => (Some(Offset(partition.high())), None),
            LocateBy::MaxTimestamp => times().max().map_or((None, None), |(time, offset)| (Some(offset), Some(time))),
        };
        Ok(Located { offset, timestamp_ms, leader_epoch: LeaderEpoch(EPOCH) })
    }

    fn declare(&mut self, declare: kernel::api::command::DeclareTopic) -> Result<Declared, DeclareError> {
        if self.topic(&declare.name).is_some() {
            return Err(DeclareError::Exists);
        }
        if !crate::map::is_topic_name(&declare.name) {
            return Err(DeclareError::Name("not a name"));
        }
        if declare.partition_count == 0 || declare.partition_count > 1000 {
            return Err(DeclareError::PartitionCount { max: 1000 });
        }
        let declared = Declared { topic: declare.topic, partition_count: declare.partition_count };
        if declare.validate_only {
            return Ok(declared);
        }
        let mut placements = Vec::new();
        for _ in 0..declare.partition_count {
            let partition = PartitionId(self.next_partition);
            self.next_partition += 1;
            self.partitions.insert(partition, Partition::default());
            placements.push(Placement { partition, shard: ShardId::META, epoch_base: 0 });
        }
        let topic = Arc::new(Topic {
            owner: None,
            id: declare.topic,
            namespace: NamespaceId::DEFAULT,
            name: declare.name,
            partitions: placements.into(),
            settings: declare.settings,
        });
        self.topics.insert(topic.id, topic.clone());
        self.catalog = std::mem::take(&mut self.catalog).with(topic);
        Ok(declared)
    }

    fn delete(&mut self, id: TopicId) -> Result<(), DeleteError> {
        let topic = self.topics.remove(&id).ok_or(DeleteError::NotFound)?;
        for placement in topic.partitions.iter() {
            self.partitions.remove(&placement.partition);
            self.wake(placement.partition);
        }
        self.catalog = self.topics.values().cloned().fold(empty_catalog(), Catalog::with);
        Ok(())
    }
}

fn empty_catalog() -> Catalog {
    Catalog::new(Arc::from([ShardEpoch(EPOCH as u32)]))
}

fn epoch(believed: Option<LeaderEpoch>) -> Result<(), EpochMismatch> {
    let current = LeaderEpoch(EPOCH);
    match believed {
        Some(believed) if believed < current => Err(EpochMismatch::Older { current }),
        Some(believed) if believed > current => Err(EpochMismatch::Newer { current }),
        _ => Ok(()),
    }
}
