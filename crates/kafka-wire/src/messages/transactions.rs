// SPDX-License-Identifier: Apache-2.0
//! The requests of transactional producers, and of the tools that inspect or abort transactions.

use crate::{Text, Uuid};

crate::field::messages! {
    /// Versions 0 to 3. Later versions travel only between Apache Kafka's brokers.
    AddPartitionsToTxnRequest {
        transactional_id: Text,
        producer_id: i64,
        producer_epoch: i16,
        topics: Vec<TopicPartitions>,
    }

    TopicPartitions {
        name: Text,
        partitions: Vec<i32>,
    }

    /// The response to AddPartitionsToTxn and to TxnOffsetCommit.
    PartitionCodesResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicCodes>,
    }

    /// Only TxnOffsetCommit has a version 6.
    TopicCodes {
        name: Text [..=5 => Text::EMPTY],
        topic_id: Uuid [6.. => [0; 16]],
        partitions: Vec<PartitionCode>,
    }

    PartitionCode {
        partition_index: i32,
        error_code: i16,
    }

    /// Versions 0 to 4.
    AddOffsetsToTxnRequest {
        transactional_id: Text,
        producer_id: i64,
        producer_epoch: i16,
        group_id: Text,
    }

    AddOffsetsToTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
    }

    /// Versions 0 to 5.
    EndTxnRequest {
        transactional_id: Text,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    EndTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
        producer_id: i64 [5.. => -1],
        producer_epoch: i16 [5.. => -1],
    }

    /// Versions 1 and 2.
    WriteTxnMarkersRequest {
        markers: Vec<WritableTxnMarker>,
    }

    WritableTxnMarker {
        producer_id: i64,
        producer_epoch: i16,
        /// True for a commit.
        transaction_result: bool,
        topics: Vec<TopicPartitions>,
        coordinator_epoch: i32,
        transaction_version: i8 [2.. => 0],
    }

    WriteTxnMarkersResponse {
        markers: Vec<WritableTxnMarkerResult>,
    }

    WritableTxnMarkerResult {
        producer_id: i64,
        topics: Vec<TopicCodes>,
    }

    /// Versions 0 to 6.
    TxnOffsetCommitRequest {
        transactional_id: Text,
        group_id: Text,
        producer_id: i64,
        producer_epoch: i16,
        generation_id: i32 [3.. => -1],
        member_id: Text [3.. => Text::EMPTY],
        group_instance_id: Option<Text> [3.. => None],
        topics: Vec<TxnOffsetCommitRequestTopic>,
    }

    TxnOffsetCommitRequestTopic {
        name: Text [..=5 => Text::EMPTY],
        topic_id: Uuid [6.. => [0; 16]],
        partitions: Vec<TxnOffsetCommitRequestPartition>,
    }

    TxnOffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [2.. => -1],
        committed_metadata: Option<Text>,
    }

    /// Version 0.
    DescribeTransactionsRequest {
        transactional_ids: Vec<Text>,
    }

    DescribeTransactionsResponse {
        throttle_time_ms: i32,
        transaction_states: Vec<DescribedTransaction>,
    }

    DescribedTransaction {
        error_code: i16,
        transactional_id: Text,
        transaction_state: Text,
        transaction_timeout_ms: i32,
        transaction_start_time_ms: i64,
        producer_id: i64,
        producer_epoch: i16,
        topics: Vec<TopicPartitions>,
    }

    /// Versions 0 to 2. An empty filter matches every transaction.
    ListTransactionsRequest {
        state_filters: Vec<Text>,
        producer_id_filters: Vec<i64>,
        /// Milliseconds; negative for no filter.
        duration_filter: i64 [1.. => -1],
        transactional_id_pattern: Option<Text> [2.. => None],
    }

    ListTransactionsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        unknown_state_filters: Vec<Text>,
        transaction_states: Vec<ListedTransaction>,
    }

    ListedTransaction {
        transactional_id: Text,
        producer_id: i64,
        transaction_state: Text,
    }
}
