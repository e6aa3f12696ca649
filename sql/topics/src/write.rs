// SPDX-License-Identifier: Apache-2.0
//! Writes the records of one statement to one topic: all of them, or none.
//!
//! One batch is atomic by itself, and needs only the right to write the topic. Further batches need a transaction.
//! Bounds: the writer holds [`BATCH_BYTES`] or one larger record, and then begins that transaction.

use crate::broker::{Broker, failure_of};
use crate::columns::Origin;
use crate::registry::Schemas;
use crate::relation::Relation;
use kafka_client::fetcher::{Fetcher, Visit};
use kafka_client::topics::Topic;
use kafka_client::transactions::{Outgoing, Target, TransactionalProducer};
use kafka_client::{Client, ClientError};
use kafka_wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use model::batch::{Builder, HEADER_BYTES, Numbering, Records};
use model::partitioner::place_of;
use schemas::{Schema, SchemaId};
use sql_api::query::Failure;
use std::collections::BTreeMap;
use std::time::Duration;

/// Half of a topic's default limit.
const BATCH_BYTES: usize = 512 * 1024;
const SAMPLE_PARTITIONS: usize = 8;

/// The id and the schema by which a new record of this relation is encoded. Blocks.
pub fn writer_schema(broker: &Broker, relation: &Relation) -> Result<Option<(u32, Schema)>, Failure> {
    let schemas = Schemas::new(broker);
    let subject = relation.configs.get("schema.subject").filter(|subject| !subject.is_empty());
    let subject = subject.cloned().unwrap_or_else(|| format!("{}-value", relation.topic.name));
    let (id, found) = match (schemas.latest(&subject)?, relation.declared.columns.origin) {
        (Some(latest), _) => latest,
        (None, Origin::Registry { schema_id }) => (schema_id, schemas.fetch(SchemaId::Number(schema_id))?.1),
        (None, _) => return Ok(None),
    };
    Ok(Some((id, found.map_err(|why| Failure::new("0A000", why))?.schema)))
}

/// The hash that gives a key its partition. Java's producers and librdkafka's have different defaults. A tombstone
/// must reach the partition of its row: compaction works in each partition alone, and would let the row return.
#[derive(Clone, Copy)]
enum Partitioner {
    Murmur2,
    Crc32,
}

impl Partitioner {
    fn place_of(self, key: &[u8], count: usize) -> usize {
        match self {
            Partitioner::Murmur2 => place_of(key, count),
            Partitioner::Crc32 => crc32fast::hash(key) as usize % count,
        }
    }

    /// The hash that fits most of the topic's oldest keys, and whether some of these lie elsewhere.
    fn detect(client: &mut Client, topic: &Topic) -> Result<(Partitioner, bool), ClientError> {
        let filled = client.bounds(topic)?.into_iter().filter(|(_, (first, end))| first < end);
        let starts = Vec::from_iter(filled.map(|(partition, (first, _))| (partition, first)).take(SAMPLE_PARTITIONS));
        let mut misses = [(Partitioner::Murmur2, 0), (Partitioner::Crc32, 0)];
        for (partition, first) in starts {
            let mut fetcher = Fetcher::new(topic.clone(), [(partition, first)]);
            fetcher.set_partition_bytes(4096);
            for fetched in fetcher.poll(client, Duration::ZERO, &mut |_| {})? {
                fetcher.walk(&fetched, |_, record| {
                    for (partitioner, count) in &mut misses {
                        let place = record.key.map(|key| partitioner.place_of(key, topic.partitions.len()));
                        *count += usize::from(place.is_some_and(|place| topic.partitions[place].index != partition));
                    }
                    Ok::<_, ClientError>(Visit::Taken)
                })?;
            }
        }
        let (best, count) = misses[usize::from(misses[1].1 < misses[0].1)];
        Ok((best, count > 0))
    }
}

/// Every call blocks. Dropping the writer before its commit discards the records.
pub struct Writer {
    client: Client,
    topic: Topic,
    transactional_id: String,
    timeout: Duration,
    /// `None` before the first key.
    partitioner: Option<Partitioner>,
    /// The topic holds keys in other partitions than this writer would choose.
    pub has_misplaced_keys: bool,
    /// The only batch so far, and the position of its partition.
    held: Builder,
    held_place: usize,
    transaction: Option<(TransactionalProducer, Target)>,
}

impl Writer {
    /// `session` tells this writer from all that run at the same time. The broker aborts a transaction at `timeout`.
    pub fn open(broker: &Broker, topic: &str, session: u64, timeout: Duration) -> Result<Writer, Failure> {
        let mut client = broker.kafka()?;
        let transactional_id = format!("{topic}.insert.{session:x}");
        let topic = client.topic(topic).map_err(failure_of)?;
        Ok(Writer {
            client,
            topic,
            transactional_id,
            timeout,
            partitioner: None,
            has_misplaced_keys: false,
            held: Builder::default(),
            held_place: 0,
            transaction: None,
        })
    }

    /// Records without a key share the first partition, which keeps their order.
    pub fn add(&mut self, record: Outgoing<'_>) -> Result<(), Failure> {
        let Outgoing { timestamp_ms, key, value, headers, .. } = record;
        let place = key.map_or(Ok(0), |key| self.place_of(key))?;
        let bytes = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len) + headers.1.len();
        if self.held.count() > 0 && (place != self.held_place || self.held.bytes() + bytes > BATCH_BYTES) {
            self.begin_transaction()?;
        }
        if let Some((producer, target)) = &mut self.transaction {
            return producer.add_to(&mut self.client, *target, place, record).map_err(failure_of);
        }
        self.held_place = place;
        self.held.push(timestamp_ms, key, value, headers);
        Ok(())
    }

    pub fn commit(mut self) -> Result<(), Failure> {
        let outcome = match &mut self.transaction {
            Some((producer, _)) => {
                producer.send(&mut self.client).map_err(failure_of)?;
                producer.commit(&mut self.client, "", &BTreeMap::new())
            }
            None if self.held.count() > 0 => self.send_held(),
            None => Ok(()),
        };
        outcome.map_err(|error| match failure_of(error) {
            lost if lost.code == crate::LOST => {
                Failure::new("08007", format!("either all rows are written or none, and a query tells which: {lost}"))
            }
            refused => refused,
        })?;
        self.transaction = None;
        Ok(())
    }

    fn place_of(&mut self, key: &[u8]) -> Result<usize, Failure> {
        let count = self.topic.partitions.len();
        if self.partitioner.is_none() && count > 1 {
            let (partitioner, has_misplaced_keys) =
                match Partitioner::detect(&mut self.client, &self.topic).map_err(failure_of) {
                    // A user who may only write sees no records.
                    Err(denial) if denial.code == "42501" => (Partitioner::Murmur2, false),
                    detected => detected?,
                };
            self.partitioner = Some(partitioner);
            self.has_misplaced_keys = has_misplaced_keys;
        }
        Ok(self.partitioner.map_or(0, |partitioner| partitioner.place_of(key, count)))
    }

    fn begin_transaction(&mut self) -> Result<(), Failure> {
        let begun = TransactionalProducer::begin(&mut self.client, &self.transactional_id, self.timeout);
        let mut producer = begun.map_err(failure_of).map_err(|why| {
            let need = "rows for several partitions, or of over 512 KiB, need a transaction";
            let prefix = format!("{}.insert.", self.topic.name);
            Failure::new(
                &why.code,
                format!("{need}, and so the right to write transactional ids with the prefix {prefix:?}: {why}"),
            )
        })?;
        let target = producer.target(self.topic.clone());
        let (producer, _) = self.transaction.insert((producer, target));
        let batch = std::mem::take(&mut self.held).finish(Numbering::NONE);
        for record in Records::of(&batch.bytes()[HEADER_BYTES..], batch.header()) {
            let record = record.expect("the builder has written these records");
            let headers = (record.header_count, record.headers);
            let record =
                Outgoing { timestamp_ms: record.timestamp_ms, key: record.key, value: record.value, headers, lane: 0 };
            producer.add_to(&mut self.client, target, self.held_place, record).map_err(failure_of)?;
        }
        Ok(())
    }

    /// Sends once, because a second attempt could write the rows twice.
    fn send_held(&mut self) -> Result<(), ClientError> {
        let Topic { name, id, partitions } = &self.topic;
        let partition = &partitions[self.held_place];
        let records = Some(std::mem::take(&mut self.held).finish(Numbering::NONE).bytes().clone());
        let partition_data = vec![PartitionProduceData { index: partition.index, records }];
        let topic_data = vec![TopicProduceData { name: name.as_str().into(), topic_id: *id, partition_data }];
        let timeout_ms = self.client.timeout().as_millis() as i32;
        let request = ProduceRequest { transactional_id: None, acks: -1, timeout_ms, topic_data };
        let answer = self.client.call_broker(partition.leader, &request)?;
        let what = format!("writing to {name}-{}", partition.index);
        match answer.responses.into_iter().flat_map(|topic| topic.partition_responses).next() {
            Some(stored) if stored.error_code == 0 => Ok(()),
            Some(refused) => {
                let message = refused.error_message.map(|text| text.to_string());
                Err(ClientError::Refused { what, error_code: refused.error_code, message })
            }
            None => Err(ClientError::NoLeader { what }),
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some((producer, _)) = self.transaction.take()
            && let Err(why) = producer.abort(&mut self.client)
        {
            tracing::warn!("the transaction of a failed INSERT stays open until its timeout: {why}");
        }
    }
}
