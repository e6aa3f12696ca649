// SPDX-License-Identifier: Apache-2.0
//! A transactional producer: records for several topics and a group's offsets become visible together, or never.
//!
//! Owns: the producer's epoch, the sequence numbers, and the open batches.
//! Bounds: [`GATHERED_BYTES_MAX`] in open batches, then the producer sends; retries until the client's timeout.
//! Invariant: after any error the transaction's outcome is unknown. A new producer with the same id settles it.
//! Source: KIP-98, and KIP-890's second version, in which a write joins the transaction and each end raises the epoch.

use crate::client::{Client, Retries};
use crate::error::{ClientError, is_ok};
use crate::groups::TopicPartition;
use crate::request::Request;
use crate::topics::{Topic, millis};
use bytes::Bytes;
use kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use kafka_wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use kafka_wire::messages::transactions::{
    EndTxnRequest, PartitionCodesResponse, TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
};
use kafka_wire::{ApiKey, ErrorCode, Text};
use model::batch::{self, Builder, Numbering, sequence_plus};
use model::partitioner::place_of;
use model::{ProducerEpoch, ProducerId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A batch closes before this size, half of a topic's default limit. A larger record travels alone.
const BATCH_BYTES: usize = 512 * 1024;
const GATHERED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// FindCoordinator's kinds of keys.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// A record for [`TransactionalProducer::add`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Outgoing<'a> {
    pub timestamp_ms: i64,
    /// Chooses the partition as in the Java client.
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    /// The number of headers, and their bytes from `model::batch::write_header`.
    pub headers: (i32, &'a [u8]),
    /// A record without a key goes to this partition, modulo the number of partitions.
    pub lane: usize,
}

/// A topic of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target(usize);

struct Output {
    topic: Topic,
    /// The open batch and the next sequence number, in the order of the topic's partitions.
    partitions: Vec<(Builder, i32)>,
}

/// The only writer under one transactional id.
pub struct TransactionalProducer {
    id: String,
    producer_id: i64,
    epoch: i16,
    outputs: Vec<Output>,
    gathered_bytes: usize,
}

impl TransactionalProducer {
    /// Fences every earlier producer with this id, and waits until the last transaction of that producer has ended.
    /// The broker aborts a transaction that stays open for `timeout`.
    ///
    /// # Errors
    /// The broker refuses the id or the timeout, or is too old.
    pub fn begin(client: &mut Client, id: &str, timeout: Duration) -> Result<TransactionalProducer, ClientError> {
        for (what, version) in [(ApiKey::Produce, 12), (ApiKey::TxnOffsetCommit, 5), (ApiKey::EndTxn, 5)] {
            client.require(what, version)?;
        }
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: millis(timeout),
            producer_id: -1,
            producer_epoch: -1,
        };
        let answer = ask(client, TRANSACTION, id, &request, |answer| answer.error_code)?;
        let producer_id = answer.producer_id;
        let epoch = answer.producer_epoch;
        Ok(TransactionalProducer { id: id.to_owned(), producer_id, epoch, outputs: Vec::new(), gathered_bytes: 0 })
    }

    /// Prepares to write to the partitions that `topic` has now.
    pub fn target(&mut self, topic: Topic) -> Target {
        let partitions = topic.partitions.iter().map(|_| (Builder::default(), 0)).collect();
        self.outputs.push(Output { topic, partitions });
        Target(self.outputs.len() - 1)
    }

    /// Adds a record to the open transaction.
    ///
    /// # Errors
    /// The broker has refused an earlier record or this producer, or did not answer in time.
    pub fn add(&mut self, client: &mut Client, Target(at): Target, record: Outgoing<'_>) -> Result<(), ClientError> {
        let count = self.outputs[at].partitions.len();
        let place = record.key.map_or(record.lane % count, |key| place_of(key, count));
        self.add_to(client, Target(at), place, record)
    }

    /// As [`TransactionalProducer::add`], to the partition at the position `place`, whatever the record's key.
    pub fn add_to(
        &mut self,
        client: &mut Client,
        Target(at): Target,
        place: usize,
        record: Outgoing<'_>,
    ) -> Result<(), ClientError> {
        let bytes = record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len) + record.headers.1.len();
        let is_full = self.outputs[at].partitions[place].0.bytes() + bytes > BATCH_BYTES;
        if is_full || self.gathered_bytes > GATHERED_BYTES_MAX {
            self.send(client)?;
        }
        let open = &mut self.outputs[at].partitions[place].0;
        let before = open.bytes();
        open.push(record.timestamp_ms, record.key, record.value, record.headers);
        self.gathered_bytes += open.bytes() - before;
        Ok(())
    }

    /// Commits the added records together with a group's offsets. The next record opens the next transaction.
    ///
    /// # Errors
    /// As for [`TransactionalProducer::add`].
    pub fn commit(
        &mut self,
        client: &mut Client,
        group: &str,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), ClientError> {
        self.send(client)?;
        if !offsets.is_empty() {
            let first_error = |answer: &PartitionCodesResponse| {
                let mut codes = answer.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
                codes.find(|code| !is_ok(*code)).unwrap_or(0)
            };
            ask(client, GROUP, group, &self.offsets_request(group, offsets), first_error)?;
        }
        let request = EndTxnRequest {
            transactional_id: self.id.as_str().into(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            committed: true,
        };
        let answer = ask(client, TRANSACTION, &self.id, &request, |answer| answer.error_code)?;
        (self.producer_id, self.epoch) = (answer.producer_id, answer.producer_epoch);
        self.outputs.iter_mut().flat_map(|output| &mut output.partitions).for_each(|(_, sequence)| *sequence = 0);
        Ok(())
    }

    /// Tries once to abort the open transaction. Otherwise its timeout or the next producer with this id does that.
    pub fn abort(self, client: &mut Client) -> Result<(), ClientError> {
        let TransactionalProducer { id, producer_id, epoch: producer_epoch, .. } = self;
        let request =
            EndTxnRequest { transactional_id: id.as_str().into(), producer_id, producer_epoch, committed: false };
        let coordinator = client.coordinator_of(TRANSACTION, &id)?;
        match client.broker(coordinator)?.call(&request)?.error_code {
            error_code if is_ok(error_code) => Ok(()),
            error_code => Err(ClientError::refused(format!("aborting {id:?}"), error_code)),
        }
    }

    fn offsets_request(&self, group: &str, offsets: &BTreeMap<TopicPartition, i64>) -> TxnOffsetCommitRequest {
        let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for ((topic, partition_index), committed_offset) in offsets {
            topics.entry(topic).or_default().push(TxnOffsetCommitRequestPartition {
                partition_index: *partition_index,
                committed_offset: *committed_offset,
                committed_leader_epoch: -1,
                committed_metadata: Some(Text::EMPTY),
            });
        }
        let topic = |(name, partitions): (&str, _)| TxnOffsetCommitRequestTopic {
            name: name.into(),
            topic_id: [0; 16],
            partitions,
        };
        TxnOffsetCommitRequest {
            transactional_id: self.id.as_str().into(),
            group_id: group.into(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            generation_id: -1,
            member_id: Text::EMPTY,
            group_instance_id: None,
            topics: topics.into_iter().map(topic).collect(),
        }
    }

    /// Closes all open batches, and waits until the brokers have stored them.
    ///
    /// # Errors
    /// As for [`TransactionalProducer::add`].
    pub fn send(&mut self, client: &mut Client) -> Result<(), ClientError> {
        self.gathered_bytes = 0;
        let producer_id = ProducerId(self.producer_id);
        let producer_epoch = ProducerEpoch(self.epoch);
        let mut unsent = BTreeMap::new();
        for (at, Output { topic, partitions }) in self.outputs.iter_mut().enumerate() {
            for (partition, (open, sequence)) in topic.partitions.iter().zip(partitions) {
                if open.count() > 0 {
                    let base_sequence = std::mem::replace(sequence, sequence_plus(*sequence, open.count()));
                    let closed = std::mem::take(open).finish(Numbering { producer_id, producer_epoch, base_sequence });
                    unsent.insert((at, partition.index), batch::transactional(&closed).bytes().clone());
                }
            }
        }
        let tries = Retries::within(client.timeout());
        while let Some((at, partition)) = unsent.keys().next().copied() {
            let leader = self.outputs[at].topic.leader(partition);
            match self.send_to(client, leader, &mut unsent) {
                Ok(()) => continue,
                Err(ClientError::Refused { error_code, .. }) if may_pass(error_code) && tries.again() => {}
                Err(error) if error.is_lost_connection() && tries.again() => client.reconnect()?,
                Err(error) => return Err(error),
            }
            for Output { topic, .. } in &mut self.outputs {
                let now = client.topic(&topic.name)?;
                if now.id != topic.id {
                    return Err(ClientError::NoTopic { name: now.name });
                }
                topic.partitions.iter_mut().for_each(|partition| partition.leader = now.leader(partition.index));
            }
        }
        Ok(())
    }

    /// Sends the batches of one leader, and removes the stored batches from `unsent`.
    fn send_to(
        &self,
        client: &mut Client,
        leader: i32,
        unsent: &mut BTreeMap<(usize, i32), Bytes>,
    ) -> Result<(), ClientError> {
        let mut topic_data = Vec::new();
        for (at, Output { topic, .. }) in self.outputs.iter().enumerate() {
            let led = unsent.range((at, 0)..=(at, i32::MAX)).filter(|((_, index), _)| topic.leader(*index) == leader);
            let partition_data: Vec<_> = led
                .map(|((_, index), bytes)| PartitionProduceData { index: *index, records: Some(bytes.clone()) })
                .collect();
            if !partition_data.is_empty() {
                topic_data.push(TopicProduceData {
                    name: topic.name.as_str().into(),
                    topic_id: topic.id,
                    partition_data,
                });
            }
        }
        let transactional_id = Some(self.id.as_str().into());
        let timeout_ms = millis(client.timeout());
        let request = ProduceRequest { transactional_id, acks: -1, timeout_ms, topic_data };
        let broker = client.broker(leader)?;
        let answer = broker.call(&request)?;
        let count_before = unsent.len();
        let mut outcome = Ok(());
        for response in answer.responses {
            let is_named = |topic: &Topic| topic.id == response.topic_id || topic.name == response.name.as_str();
            let Some(at) = self.outputs.iter().position(|output| is_named(&output.topic)) else { continue };
            for partition in response.partition_responses {
                let error_code = partition.error_code;
                if is_ok(error_code) || error_code == ErrorCode::DuplicateSequenceNumber.number() {
                    unsent.remove(&(at, partition.index));
                } else if outcome.is_ok() || !may_pass(error_code) {
                    let what = format!("writing to {}-{}", self.outputs[at].topic.name, partition.index);
                    let message = partition.error_message.map(|text| text.to_string());
                    outcome = Err(ClientError::Refused { what, error_code, message });
                }
            }
        }
        if outcome.is_ok() && unsent.len() == count_before {
            return Err(ClientError::malformed(broker.server(), ApiKey::Produce, "the response names no batch"));
        }
        outcome
    }
}

fn may_pass(error_code: i16) -> bool {
    kafka_wire::error_names::is_retriable(error_code) || error_code == ErrorCode::ConcurrentTransactions.number()
}

/// Repeats a request to the coordinator of a key until the request succeeds, fails for good, or runs out of time.
fn ask<R: Request>(
    client: &mut Client,
    key_type: i8,
    key: &str,
    request: &R,
    error_of: impl Fn(&R::Response) -> i16,
) -> Result<R::Response, ClientError> {
    let tries = Retries::within(client.timeout());
    loop {
        let coordinator = client.coordinator_of(key_type, key)?;
        match client.broker(coordinator).and_then(|broker| broker.call(request)) {
            Ok(answer) => match error_of(&answer) {
                error_code if is_ok(error_code) => return Ok(answer),
                error_code if may_pass(error_code) && tries.again() => {}
                error_code => return Err(ClientError::refused(format!("{:?} for {key:?}", R::KEY), error_code)),
            },
            Err(error) if error.is_lost_connection() && tries.again() => client.reconnect()?,
            Err(error) => return Err(error),
        }
    }
}
