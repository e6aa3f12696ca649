// SPDX-License-Identifier: Apache-2.0
//! A transactional producer's requests in version 2 of KIP-890: a Produce joins by itself, and an end raises the epoch.
//!
//! Must not know: the layout of a message. The library `kafka-protocol` encodes and decodes these requests.

use super::{Api, Connection, WireError, text};
use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::*;

/// The key type of FindCoordinator for a transactional id.
const TRANSACTIONAL_ID: i8 = 1;

/// A transactional id with its producer id and epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    pub name: String,
    pub producer: (i64, i16),
}

impl Connection {
    /// Asks for the coordinator of `name`. The first such request makes Apache Kafka create its topic of transactions.
    pub fn find_writer_coordinator(&mut self, name: &str) -> Result<(), WireError> {
        let request = FindCoordinatorRequest::default().with_key(text(name)).with_key_type(TRANSACTIONAL_ID);
        Api::FindCoordinator.check(self.call(Api::FindCoordinator, &request)?.error_code)
    }

    /// Starts the next epoch of `name`. The answer follows the markers of that name's last transaction.
    pub fn init_writer(&mut self, name: &str, timeout_ms: i32) -> Result<Writer, WireError> {
        let request = InitProducerIdRequest::default().with_transactional_id(Some(text(name)));
        let answer = self.call(Api::InitProducerId, &request.with_transaction_timeout_ms(timeout_ms))?;
        Api::InitProducerId.check(answer.error_code)?;
        Ok(Writer { name: name.to_owned(), producer: (answer.producer_id.0, answer.producer_epoch) })
    }

    /// Writes one batch to each given partition, in one request. Fails with the first partition's error.
    pub fn produce_in(&mut self, writer: &Writer, topic: &str, batches: &[(i32, Bytes)]) -> Result<(), WireError> {
        let partitions = batches.iter().map(|(partition, batch)| {
            PartitionProduceData::default().with_index(*partition).with_records(Some(batch.clone()))
        });
        let topic = TopicProduceData::default().with_name(text(topic)).with_partition_data(partitions.collect());
        let request = ProduceRequest::default().with_transactional_id(Some(text(&writer.name)));
        let request = request.with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic]);
        let answer = Api::JoiningProduce.only(self.call(Api::JoiningProduce, &request)?.responses)?;
        answer.partition_responses.iter().try_for_each(|partition| Api::JoiningProduce.check(partition.error_code))
    }

    /// Commits the open transaction, and gives `writer` its next epoch.
    pub fn commit_transaction(&mut self, writer: &mut Writer) -> Result<(), WireError> {
        let (id, epoch) = writer.producer;
        let request = EndTxnRequest::default().with_transactional_id(text(&writer.name)).with_committed(true);
        let answer = self.call(Api::EndTxn, &request.with_producer_id(id.into()).with_producer_epoch(epoch))?;
        Api::EndTxn.check(answer.error_code)?;
        writer.producer = (answer.producer_id.0, answer.producer_epoch);
        Ok(())
    }
}
