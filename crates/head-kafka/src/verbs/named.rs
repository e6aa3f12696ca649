// SPDX-License-Identifier: Apache-2.0
//! Limits the items in a request: partitions, topics, groups, members and configs. A four-byte item costs uninterrupted
//! work, and often much more space in the response.
//!
//! No real client needs more than [`ITEMS_MAX`] items. A larger request closes the connection, as does one too large to
//! decode (`kafka_wire::Reader`).

use super::outcome::Outcome;
use super::request::Request;
use crate::map;
use crate::wire::messages::share_acknowledge::{AcknowledgeTopic, AcknowledgementBatch};
use kernel::{Catalog, Ctx};

/// Items per request.
const ITEMS_MAX: usize = 200_000;

/// Counts the elements of a list plus their nested items.
fn with<T>(elements: &[T], inner: impl Fn(&T) -> usize) -> usize {
    elements.iter().map(|element| 1 + inner(element)).sum()
}

/// Counts topics, partitions, and runs of equal acknowledge types.
fn acknowledged(topics: &[AcknowledgeTopic]) -> usize {
    let runs = |batch: &AcknowledgementBatch| batch.acknowledge_types.windows(2).filter(|two| two[0] != two[1]).count();
    with(topics, |topic| with(&topic.partitions, |partition| with(&partition.acknowledgement_batches, runs)))
}

impl Request {
    /// # Errors
    /// The outcome that closes the connection, if the request has too many items.
    pub fn check_item_count(&self) -> Result<(), Outcome> {
        let count = self.named();
        if count > ITEMS_MAX {
            return Err(Outcome::Close(format!("a request has {count} items and the limit is {ITEMS_MAX}")));
        }
        Ok(())
    }

    /// The number of items, including nested items.
    pub fn named(&self) -> usize {
        self.count_items(&|| 0)
    }

    /// Like [`Request::named`], with the partitions for which an absent list stands. Metadata and Fetch pay for theirs
    /// when they run, and the reports of groups take fetch memory.
    pub fn working_items(&self, catalog: &Catalog, who: &Ctx) -> usize {
        // Unchecked: only the count leaves this function, and each verb checks its own rights.
        self.count_items(&|| map::topics(catalog, &who.as_system()).map(|topic| topic.partitions.len()).sum())
    }

    fn count_items(&self, all_partitions: &dyn Fn() -> usize) -> usize {
        match self {
            Request::ApiVersions(_)
            | Request::DescribeCluster(_)
            | Request::Heartbeat(_)
            | Request::SaslAuthenticate(_)
            | Request::SaslHandshake(_)
            | Request::AddOffsetsToTxn(_)
            | Request::EndTxn(_)
            | Request::InitProducerId(_) => 0,
            Request::AddPartitionsToTxn(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::DescribeTransactions(request) => request.transactional_ids.len(),
            Request::ListTransactions(request) => request.state_filters.len() + request.producer_id_filters.len(),
            Request::TxnOffsetCommit(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::WriteTxnMarkers(request) => {
                with(&request.markers, |marker| with(&marker.topics, |topic| topic.partitions.len()))
            }
            Request::AlterConfigs(request) => with(&request.resources, |resource| resource.configs.len()),
            Request::AlterPartitionReassignments(request) => with(&request.topics, |topic| {
                with(&topic.partitions, |partition| partition.replicas.as_ref().map_or(0, Vec::len))
            }),
            Request::AlterReplicaLogDirs(request) => {
                with(&request.dirs, |dir| with(&dir.topics, |topic| topic.partitions.len()))
            }
            Request::AlterClientQuotas(request) => with(&request.entries, |entry| entry.entity.len() + entry.ops.len()),
            Request::DescribeClientQuotas(request) => request.components.len(),
            Request::ConsumerGroupDescribe(request) => request.group_ids.len(),
            Request::ConsumerGroupHeartbeat(request) => {
                request.subscribed_topic_names.as_ref().map_or(0, Vec::len)
                    + request.topic_partitions.as_ref().map_or(0, |topics| with(topics, |topic| topic.partitions.len()))
            }
            Request::CreatePartitions(request) => with(&request.topics, |topic| {
                topic.assignments.as_ref().map_or(0, |all| with(all, |assignment| assignment.broker_ids.len()))
            }),
            Request::CreateTopics(request) => with(&request.topics, |topic| {
                with(&topic.assignments, |assignment| assignment.broker_ids.len()) + topic.configs.len()
            }),
            Request::CreateAcls(request) => request.creations.len(),
            Request::DeleteAcls(request) => request.filters.len(),
            Request::DescribeAcls(_) => 1,
            Request::DeleteGroups(request) => request.groups_names.len(),
            Request::DeleteRecords(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::DeleteTopics(request) => request.topics.len() + request.topic_names.len(),
            Request::DescribeConfigs(request) => {
                with(&request.resources, |resource| resource.configuration_keys.as_ref().map_or(0, Vec::len))
            }
            Request::DescribeGroups(request) => request.groups.len(),
            Request::DescribeLogDirs(request) => request
                .topics
                .as_ref()
                .map_or_else(all_partitions, |topics| with(topics, |topic| topic.partitions.len())),
            Request::DescribeProducers(request) => with(&request.topics, |topic| topic.partition_indexes.len()),
            Request::DescribeQuorum(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::DescribeTopicPartitions(request) => request.topics.len(),
            Request::DescribeUserScramCredentials(request) => request.users.as_ref().map_or(0, Vec::len),
            Request::AlterUserScramCredentials(request) => request.deletions.len() + request.upsertions.len(),
            Request::ElectLeaders(request) => {
                request.topic_partitions.as_ref().map_or(0, |topics| with(topics, |topic| topic.partitions.len()))
            }
            Request::Fetch(request) => {
                with(&request.topics, |topic| topic.partitions.len())
                    + with(&request.forgotten_topics_data, |topic| topic.partitions.len())
            }
            Request::FindCoordinator(request) => request.coordinator_keys.len(),
            Request::IncrementalAlterConfigs(request) => with(&request.resources, |resource| resource.configs.len()),
            Request::JoinGroup(request) => request.protocols.len(),
            Request::LeaveGroup(request) => request.members.len(),
            Request::ListConfigResources(request) => request.resource_types.len(),
            Request::ListGroups(request) => request.states_filter.len() + request.types_filter.len(),
            Request::ListOffsets(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::ListPartitionReassignments(request) => {
                request.topics.as_ref().map_or(0, |topics| with(topics, |topic| topic.partition_indexes.len()))
            }
            Request::Metadata(request) => request.topics.as_ref().map_or(0, Vec::len),
            Request::OffsetCommit(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::OffsetDelete(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::OffsetFetch(request) => {
                let of_one = request.topics.as_ref();
                of_one.map_or(0, |topics| with(topics, |topic| topic.partition_indexes.len()))
                    + with(&request.groups, |group| {
                        group.topics.as_ref().map_or(0, |all| with(all, |topic| topic.partition_indexes.len()))
                    })
            }
            Request::OffsetForLeaderEpoch(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::Produce(request) => with(&request.topic_data, |topic| topic.partition_data.len()),
            Request::ShareGroupHeartbeat(request) => request.subscribed_topic_names.as_ref().map_or(0, Vec::len),
            Request::ShareGroupDescribe(request) => request.group_ids.len(),
            Request::ShareFetch(request) => {
                acknowledged(&request.topics) + with(&request.forgotten_topics_data, |topic| topic.partitions.len())
            }
            Request::ShareAcknowledge(request) => acknowledged(&request.topics),
            Request::DescribeShareGroupOffsets(request) => with(&request.groups, |group| {
                group.topics.as_ref().map_or(0, |all| with(all, |topic| topic.partitions.len()))
            }),
            Request::AlterShareGroupOffsets(request) => with(&request.topics, |topic| topic.partitions.len()),
            Request::DeleteShareGroupOffsets(request) => request.topics.len(),
            Request::SyncGroup(request) => request.assignments.len(),
            Request::UpdateFeatures(request) => request.feature_updates.len(),
        }
    }
}
