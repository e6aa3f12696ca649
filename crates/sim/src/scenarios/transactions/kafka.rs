// SPDX-License-Identifier: Apache-2.0
//! A transactional Kafka client's side of the wire, in both protocols and all their versions.
//!
//! Owns: the connections, the meaning of error codes, and the filtering that `read_committed` leaves to a client.
//! Must not know: the order of a transaction's requests. Source: KIP-98, KIP-360, KIP-447, KIP-890.

use super::port::{Answer, Identity, Outgoing, Page, Port, Position, Request};
use super::scene::{Scene, Stray, Topic};
use crate::actors::kafka::{self as wire, RequestPipeline, current_marks};
use crate::checker::transactions::{Marks, Partition};
use crate::network::Arrival;
use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use uuid::Uuid;

const READ_COMMITTED: i8 = 1;
const EARLIEST: i64 = -2;
/// The key of an abort marker: version 0 and type 0.
const ABORT_MARKER: &[u8] = &[0; 4];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Destination {
    Transactions,
    Groups,
    Leader(Partition),
}

struct Connection {
    link: u64,
    line: RequestPipeline<()>,
}

pub struct KafkaPort {
    /// KIP-890 version 2.
    bumps: bool,
    /// Java's client reaches both coordinators over one connection, and librdkafka over two.
    shares_connection: bool,
    connections: BTreeMap<Destination, Connection>,
    /// The responses to the open request so far.
    answers: Vec<Answer>,
}

fn transactional_id(name: usize) -> TransactionalId {
    TransactionalId(StrBytes::from_string(format!("writer-{name}")))
}

fn group_id(name: usize) -> GroupId {
    GroupId(StrBytes::from_string(format!("group-{name}")))
}

fn topic_name(topic: Topic) -> TopicName {
    TopicName(StrBytes::from_static_str(topic.name()))
}

impl KafkaPort {
    pub fn new(bumps: bool, shares_connection: bool) -> KafkaPort {
        KafkaPort { bumps, shares_connection, connections: BTreeMap::new(), answers: Vec::new() }
    }

    fn destination(&self, request: &Request) -> Destination {
        match *request {
            Request::Stage { .. } | Request::Recall { .. } if !self.shares_connection => Destination::Groups,
            Request::Publish { partition, .. } | Request::Read { partition, .. } | Request::Start { partition } => {
                Destination::Leader(partition)
            }
            _ => Destination::Transactions,
        }
    }

    /// Returns the request's connection and bytes.
    fn encode(&mut self, scene: &mut Scene, request: &Request) -> (u64, Bytes) {
        let destination = self.destination(request);
        let bumps = self.bumps;
        let width = scene.width;
        let Connection { link, line } = self.connections.entry(destination).or_insert_with(|| {
            let seat = match destination {
                Destination::Leader(partition) if scene.rng.percent(70) => scene.leader(partition),
                _ => scene.any_seat(),
            };
            Connection { link: scene.kafka.open_at(&scene.world, 0, seat), line: RequestPipeline::default() }
        });
        let draw = scene.rng.bits() >> 1;
        let any = |versions: Range<i16>| versions.start + (draw % versions.len() as u64) as i16;
        let version = |old, new| any(if bumps { new } else { old });
        let bytes = match *request {
            Request::Begin { name, timeout_ms, seen } => {
                let Identity { producer, epoch } = seen.unwrap_or(Identity { producer: -1, epoch: -1 });
                let begin = InitProducerIdRequest::default()
                    .with_transactional_id(Some(transactional_id(name)))
                    .with_transaction_timeout_ms(timeout_ms as i32)
                    .with_producer_id(ProducerId(producer))
                    .with_producer_epoch(epoch);
                line.ask(0, version(if seen.is_some() { 3..5 } else { 0..5 }, 5..6), &begin, ())
            }
            Request::Join { name, writer, ref partitions } => {
                let topics = Topic::ALL.into_iter().filter_map(|topic| {
                    let places = partitions.iter().map(|partition| scene.locate(*partition));
                    let indexes: Vec<_> = places.filter(|(of, _)| *of == topic).map(|(_, index)| index).collect();
                    let entry = AddPartitionsToTxnTopic::default().with_name(topic_name(topic));
                    (!indexes.is_empty()).then(|| entry.with_partitions(indexes))
                });
                let join = AddPartitionsToTxnRequest::default()
                    .with_v3_and_below_transactional_id(transactional_id(name))
                    .with_v3_and_below_producer_id(ProducerId(writer.producer))
                    .with_v3_and_below_producer_epoch(writer.epoch)
                    .with_v3_and_below_topics(topics.collect());
                line.ask(0, any(0..4), &join, ())
            }
            Request::JoinGroup { name, writer } => {
                let join = AddOffsetsToTxnRequest::default()
                    .with_transactional_id(transactional_id(name))
                    .with_producer_id(ProducerId(writer.producer))
                    .with_producer_epoch(writer.epoch)
                    .with_group_id(group_id(name));
                line.ask(0, any(0..5), &join, ())
            }
            Request::Publish { writer, partition, ref batches } => {
                let id = writer.map(|(name, _)| transactional_id(name));
                let version = version(3..12, 12..14);
                let ask =
                    |batch| line.ask(0, version, &produce(id.clone(), scene.locate(partition), batch, version), ());
                batches.iter().flat_map(ask).collect()
            }
            Request::Stage { name, writer, position } => {
                let partition = TxnOffsetCommitRequestPartition::default()
                    .with_partition_index((name as u32 % width) as i32)
                    .with_committed_offset(position.offset as i64)
                    .with_committed_metadata(Some(StrBytes::from_string(position.staged_by.to_string())));
                let topic = TxnOffsetCommitRequestTopic::default().with_name(topic_name(Topic::Orders));
                let stage = TxnOffsetCommitRequest::default()
                    .with_transactional_id(transactional_id(name))
                    .with_group_id(group_id(name))
                    .with_producer_id(ProducerId(writer.producer))
                    .with_producer_epoch(writer.epoch)
                    .with_topics(vec![topic.with_partitions(vec![partition])]);
                line.ask(0, version(0..5, 5..6), &stage, ())
            }
            Request::End { name, writer, commits } => {
                let end = EndTxnRequest::default()
                    .with_transactional_id(transactional_id(name))
                    .with_producer_id(ProducerId(writer.producer))
                    .with_producer_epoch(writer.epoch)
                    .with_committed(commits);
                line.ask(0, version(0..5, 5..6), &end, ())
            }
            Request::Recall { name } => {
                let topic = OffsetFetchRequestTopic::default().with_name(topic_name(Topic::Orders));
                let topics = vec![topic.with_partition_indexes(vec![(name as u32 % width) as i32])];
                let recall = OffsetFetchRequest::default().with_group_id(group_id(name)).with_topics(Some(topics));
                line.ask(0, 7, &recall.with_require_stable(true), ())
            }
            Request::Read { partition, from, bytes_max, wait_ms } => {
                let (topic, index) = scene.locate(partition);
                let version = any(5..18);
                let wanted = FetchPartition::default().with_partition(index).with_fetch_offset(from as i64);
                let entry =
                    FetchTopic::default().with_partitions(vec![wanted.with_partition_max_bytes(bytes_max as i32)]);
                let entry = match version {
                    13.. => entry.with_topic_id(Uuid::from_bytes(topic.id().0)),
                    _ => entry.with_topic(topic_name(topic)),
                };
                let fetch = FetchRequest::default().with_max_wait_ms(wait_ms as i32).with_min_bytes(1);
                line.ask(0, version, &fetch.with_isolation_level(READ_COMMITTED).with_topics(vec![entry]), ())
            }
            Request::Start { partition } => {
                let (topic, index) = scene.locate(partition);
                let wanted = ListOffsetsPartition::default().with_partition_index(index).with_timestamp(EARLIEST);
                let entry = ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(vec![wanted]);
                let list = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![entry]);
                line.ask(0, any(2..8), &list.with_isolation_level(READ_COMMITTED), ())
            }
        };
        (*link, bytes)
    }
}

impl Port for KafkaPort {
    fn send(&mut self, scene: &mut Scene, request: &Request) {
        let (link, bytes) = self.encode(scene, request);
        self.answers.clear();
        scene.kafka.send(&scene.world, link, bytes);
    }

    fn withhold(&mut self, scene: &mut Scene, request: &Request) -> Stray {
        let (link, bytes) = self.encode(scene, request);
        self.connections.remove(&self.destination(request));
        // The head trusts an old EndTxn on a connection that is younger than the open transaction.
        let outlives_link = self.bumps || !matches!(request, Request::End { .. });
        Stray::Kafka { link, bytes, outlives_link }
    }

    fn poll(&mut self, scene: &mut Scene, request: &Request) -> Result<Option<Answer>, String> {
        let destination = self.destination(request);
        let Some(Connection { link, line }) = self.connections.get_mut(&destination) else { return Ok(None) };
        while line.open() > 0 {
            match line.next_answer()? {
                // The first refusal explains the later ones, which may well be out of sequence.
                Some(_) if self.answers.last().is_some_and(|last| !matches!(last, Answer::Stored(_))) => {}
                Some(((), response)) => self.answers.push(interpret(scene, request, response, self.bumps)?),
                None => match scene.kafka.arrived(scene.world.clock.us(), *link) {
                    Some(Arrival::Bytes(bytes)) => line.take(&bytes),
                    Some(Arrival::End) => return Ok(Some(Answer::Lost)),
                    None => return Ok(None),
                },
            }
        }
        Ok(Answer::of_batches(std::mem::take(&mut self.answers)))
    }

    fn hang_up(&mut self, scene: &mut Scene) {
        std::mem::take(&mut self.connections).into_values().for_each(|connection| scene.hang_up(connection.link));
    }
}

fn produce(id: Option<TransactionalId>, (topic, index): (Topic, i32), one: &Outgoing, version: i16) -> ProduceRequest {
    let partition = PartitionProduceData::default().with_index(index).with_records(Some(one.batch.bytes().clone()));
    let entry = TopicProduceData::default().with_partition_data(vec![partition]);
    let entry = match version {
        13.. => entry.with_topic_id(Uuid::from_bytes(topic.id().0)),
        _ => entry.with_name(topic_name(topic)),
    };
    ProduceRequest::default()
        .with_transactional_id(id)
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![entry])
}

fn interpret(scene: &mut Scene, request: &Request, response: wire::Answer, bumps: bool) -> Result<Answer, String> {
    let granted = |producer: ProducerId, epoch| Answer::Granted(Identity { producer: producer.0, epoch });
    let (error_code, success) = match (&response, request) {
        (wire::Answer::Producer(begun), _) => (begun.error_code, granted(begun.producer_id, begun.producer_epoch)),
        (wire::Answer::PartitionsAdded(added), _) => {
            const NOT_ATTEMPTED: i16 = 55;
            let results = added.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            let errors = results.map(|result| result.partition_error_code).filter(|code| *code != 0);
            (errors.min_by_key(|code| *code == NOT_ATTEMPTED).unwrap_or(0), Answer::Done)
        }
        (wire::Answer::GroupAdded(added), _) => (added.error_code, Answer::Done),
        (wire::Answer::Produced(produced), _) => {
            let partition = &produced.responses[0].partition_responses[0];
            if partition.error_code != 0 && partition.base_offset != -1 {
                return Err(format!("a failed Produce names an offset: {partition:?}"));
            }
            (partition.error_code, Answer::Stored(vec![partition.base_offset as u64]))
        }
        (wire::Answer::Staged(staged), _) => (staged.topics[0].partitions[0].error_code, Answer::Done),
        (wire::Answer::Ended(ended), _) if bumps => {
            (ended.error_code, granted(ended.producer_id, ended.producer_epoch))
        }
        (wire::Answer::Ended(ended), _) => (ended.error_code, Answer::Done),
        (wire::Answer::Recalled(recalled), _) if recalled.error_code != 0 => (recalled.error_code, Answer::Done),
        (wire::Answer::Recalled(recalled), _) => {
            let found = &recalled.topics[0].partitions[0];
            let staged_by = found.metadata.as_ref().and_then(|text| text.parse().ok()).unwrap_or_default();
            let position = u64::try_from(found.committed_offset).ok().map(|offset| Position { offset, staged_by });
            (found.error_code, Answer::Position(position))
        }
        (wire::Answer::Fetched(fetched), _) if fetched.error_code != 0 => (fetched.error_code, Answer::Done),
        (wire::Answer::Fetched(fetched), &Request::Read { from, .. }) => {
            let partition = &fetched.responses[0].partitions[0];
            (partition.error_code, Answer::Page(page(partition, from, scene.world.is_cluster())?))
        }
        (wire::Answer::Offsets(listed), _) => {
            let found = &listed.topics[0].partitions[0];
            (found.error_code, Answer::Start(found.offset as u64))
        }
        _ => return Err(format!("{response:?} answers {request:?}")),
    };
    scene.world.sightings.saw_if(error_code == 51 && matches!(request, Request::End { .. }), "end challenged");
    scene.world.sightings.saw_if(error_code == 88, "position pending");
    Ok(match error_code {
        0 => success,
        1 => Answer::OutOfRange,
        // The client looks for another leader or coordinator.
        6 | 16 => Answer::Lost,
        // A node may not know the topics yet.
        3 | 100 if scene.world.is_cluster() => Answer::Retry,
        7 | 14 | 15 | 19 | 51 | 56 => Answer::Retry,
        88 => Answer::Pending,
        47 | 90 => Answer::Fenced,
        48 => Answer::InvalidState,
        code => return Err(format!("a correct request got error {code}: {request:?}")),
    })
}

/// Drops markers and aborted batches, as every `read_committed` consumer does.
fn page(partition: &PartitionData, from: u64, is_cluster: bool) -> Result<Page, String> {
    let mut listed = partition.aborted_transactions.clone().unwrap_or_default();
    let mut aborting = BTreeSet::new();
    let page = Page::of(partition.records.clone().unwrap_or_default(), from, |header, first| {
        let begun = listed.extract_if(.., |aborted| aborted.first_offset < header.next_offset().0 as i64);
        aborting.extend(begun.map(|aborted| aborted.producer_id.0));
        if header.control() && first.is_some_and(|marker| marker.key == Some(ABORT_MARKER)) {
            aborting.remove(&header.producer_id.0);
        }
        !(header.control() || (header.transactional() && aborting.contains(&header.producer_id.0)))
    })?;
    let (start, high) = current_marks(partition, is_cluster);
    let stable = partition.last_stable_offset as u64;
    Ok(Page { marks: start.zip(high).map(|(start, high)| Marks { start, stable, high }), ..page })
}
