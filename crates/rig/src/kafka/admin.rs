// SPDX-License-Identifier: Apache-2.0
//! Admin requests for topics, settings, partitions and the cluster.
//!
//! Must not know: the layout of a message. The library `kafka-protocol` encodes and decodes these requests.

use super::{Api, Connection, TopicUuid, WireError, text};
use kafka_protocol::messages::*;
use std::collections::BTreeMap;

const TIMEOUT_MS: i32 = 30_000;

/// A config resource type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Resource {
    Topic = 2,
    Broker = 4,
    Group = 32,
}

impl Resource {
    /// The config source of settings set directly on this resource. For brokers this is the cluster-wide default.
    fn own_source(self) -> i8 {
        match self {
            Resource::Topic => 1,
            Resource::Broker => 3,
            Resource::Group => 8,
        }
    }
}

/// How one setting changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    Set(&'a str),
    Delete,
}

/// A partition's state for one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescribedProducer {
    pub id: i64,
    pub epoch: i32,
    pub last_sequence: i32,
}

/// A DescribeCluster response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedCluster {
    pub id: String,
    pub controller: i32,
    pub brokers: Vec<i32>,
}

impl Connection {
    /// Increases a topic's partition count to `count`.
    pub fn create_partitions(&mut self, topic: &str, count: i32) -> Result<(), WireError> {
        let api = Api::CreatePartitions;
        let topic = create_partitions_request::CreatePartitionsTopic::default().with_name(text(topic));
        let topic = topic.with_count(count).with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
        api.check(api.only(self.call(api, &request)?.results)?.error_code)
    }

    /// Deletes the records before `offset`, or all for -1. Returns the new start offset.
    pub fn delete_records(&mut self, topic: &str, partition: i32, offset: i64) -> Result<i64, WireError> {
        use delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
        let api = Api::DeleteRecords;
        let partition = DeleteRecordsPartition::default().with_partition_index(partition).with_offset(offset);
        let topic = DeleteRecordsTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
        let partition = api.only(api.only(self.call(api, &request)?.topics)?.partitions)?;
        api.check(partition.error_code).map(|()| partition.low_watermark)
    }

    /// The settings set directly on a resource.
    pub fn given_settings(&mut self, kind: Resource, name: &str) -> Result<BTreeMap<String, String>, WireError> {
        let api = Api::DescribeConfigs;
        let resource = describe_configs_request::DescribeConfigsResource::default().with_configuration_keys(None);
        let resource = resource.with_resource_type(kind as i8).with_resource_name(text(name));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let resource = api.only(self.call(api, &request)?.results)?;
        api.check(resource.error_code)?;
        let given = resource.configs.into_iter().filter(|setting| setting.config_source == kind.own_source());
        Ok(given.map(|setting| (setting.name.to_string(), setting.value.unwrap_or_default().to_string())).collect())
    }

    /// Replaces all settings of a resource.
    pub fn alter_settings(
        &mut self,
        kind: Resource,
        name: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<(), WireError> {
        use alter_configs_request::{AlterConfigsResource, AlterableConfig};
        let api = Api::AlterConfigs;
        let settings = settings
            .iter()
            .map(|(name, value)| AlterableConfig::default().with_name(text(name)).with_value(Some(text(value))));
        let resource = AlterConfigsResource::default().with_resource_type(kind as i8).with_resource_name(text(name));
        let request = AlterConfigsRequest::default().with_resources(vec![resource.with_configs(settings.collect())]);
        api.check(api.only(self.call(api, &request)?.responses)?.error_code)
    }

    /// Changes one setting of a resource.
    pub fn change_setting(
        &mut self,
        kind: Resource,
        name: &str,
        setting: &str,
        change: Change<'_>,
    ) -> Result<(), WireError> {
        use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
        let api = Api::IncrementalAlterConfigs;
        let (operation, value) = match change {
            Change::Set(value) => (0, Some(text(value))),
            Change::Delete => (1, None),
        };
        let setting = AlterableConfig::default().with_name(text(setting)).with_config_operation(operation);
        let resource = AlterConfigsResource::default().with_resource_type(kind as i8).with_resource_name(text(name));
        let resource = resource.with_configs(vec![setting.with_value(value)]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        api.check(api.only(self.call(api, &request)?.responses)?.error_code)
    }

    /// The end offset of a leader epoch.
    pub fn epoch_end(&mut self, topic: &str, partition: i32, epoch: i32) -> Result<i64, WireError> {
        use offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
        let api = Api::OffsetForLeaderEpoch;
        let partition = OffsetForLeaderPartition::default().with_partition(partition).with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default().with_topic(text(topic)).with_partitions(vec![partition]);
        let request = OffsetForLeaderEpochRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
        let partition = api.only(api.only(self.call(api, &request)?.topics)?.partitions)?;
        api.check(partition.error_code).map(|()| partition.end_offset)
    }

    /// Lists a partition's producers.
    pub fn describe_producers(&mut self, topic: &str, partition: i32) -> Result<Vec<DescribedProducer>, WireError> {
        let api = Api::DescribeProducers;
        let topic = describe_producers_request::TopicRequest::default().with_name(text(topic));
        let topic = topic.with_partition_indexes(vec![partition]);
        let request = DescribeProducersRequest::default().with_topics(vec![topic]);
        let partition = api.only(api.only(self.call(api, &request)?.topics)?.partitions)?;
        api.check(partition.error_code)?;
        let producers = partition.active_producers.iter().map(|producer| DescribedProducer {
            id: producer.producer_id.0,
            epoch: producer.producer_epoch,
            last_sequence: producer.last_sequence,
        });
        Ok(producers.collect())
    }

    /// Returns a topic's id and partition count.
    pub fn describe_topic_partitions(&mut self, topic: &str) -> Result<(TopicUuid, usize), WireError> {
        let api = Api::DescribeTopicPartitions;
        let topic = describe_topic_partitions_request::TopicRequest::default().with_name(text(topic));
        let request = DescribeTopicPartitionsRequest::default().with_topics(vec![topic]);
        let topic = api.only(self.call(api, &request)?.topics)?;
        api.check(topic.error_code).map(|()| (topic.topic_id.into_bytes(), topic.partitions.len()))
    }

    /// Returns the cluster id, the controller and the brokers.
    pub fn describe_cluster(&mut self) -> Result<DescribedCluster, WireError> {
        let api = Api::DescribeCluster;
        let cluster = self.call(api, &DescribeClusterRequest::default())?;
        api.check(cluster.error_code)?;
        let brokers = cluster.brokers.iter().map(|broker| broker.broker_id.0).collect();
        Ok(DescribedCluster { id: cluster.cluster_id.to_string(), controller: cluster.controller_id.0, brokers })
    }

    /// Counts the topics in the log directories.
    pub fn describe_log_dirs(&mut self) -> Result<usize, WireError> {
        let api = Api::DescribeLogDirs;
        let folders = self.call(api, &DescribeLogDirsRequest::default().with_topics(None))?.results;
        folders.iter().map(|folder| api.check(folder.error_code).map(|()| folder.topics.len())).sum()
    }

    /// Returns the leader of the metadata quorum.
    pub fn describe_quorum(&mut self) -> Result<i32, WireError> {
        use describe_quorum_request::{PartitionData, TopicData};
        let api = Api::DescribeQuorum;
        let topic = TopicData::default().with_topic_name(text("__cluster_metadata"));
        let topic = topic.with_partitions(vec![PartitionData::default()]);
        let quorum = self.call(api, &DescribeQuorumRequest::default().with_topics(vec![topic]))?;
        api.check(quorum.error_code)?;
        let partition = api.only(api.only(quorum.topics)?.partitions)?;
        api.check(partition.error_code).map(|()| partition.leader_id.0)
    }

    /// Counts the client metrics resources.
    pub fn list_config_resources(&mut self) -> Result<usize, WireError> {
        let api = Api::ListConfigResources;
        let list = self.call(api, &ListConfigResourcesRequest::default())?;
        api.check(list.error_code).map(|()| list.config_resources.len())
    }

    /// Counts the reassignments in progress.
    pub fn list_partition_reassignments(&mut self) -> Result<usize, WireError> {
        let api = Api::ListPartitionReassignments;
        let request = ListPartitionReassignmentsRequest::default().with_timeout_ms(TIMEOUT_MS).with_topics(None);
        let list = self.call(api, &request)?;
        api.check(list.error_code).map(|()| list.topics.len())
    }

    /// Reassigns a partition to one broker.
    pub fn move_partition(&mut self, topic: &str, partition: i32, broker: i32) -> Result<(), WireError> {
        use alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
        let api = Api::AlterPartitionReassignments;
        let partition = ReassignablePartition::default().with_partition_index(partition);
        let partition = partition.with_replicas(Some(vec![BrokerId(broker)]));
        let topic = ReassignableTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequest::default().with_timeout_ms(TIMEOUT_MS);
        let moved = self.call(api, &request.with_topics(vec![topic]))?;
        api.check(moved.error_code)?;
        api.check(api.only(api.only(moved.responses)?.partitions)?.error_code)
    }

    /// Moves a partition to a log directory.
    pub fn move_log_dir(&mut self, folder: &str, topic: &str, partition: i32) -> Result<(), WireError> {
        use alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
        let api = Api::AlterReplicaLogDirs;
        let topic = AlterReplicaLogDirTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
        let folder = AlterReplicaLogDir::default().with_path(text(folder)).with_topics(vec![topic]);
        let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![folder]);
        api.check(api.only(api.only(self.call(api, &request)?.results)?.partitions)?.error_code)
    }

    /// Elects a partition's preferred leader.
    pub fn elect_leader(&mut self, topic: &str, partition: i32) -> Result<(), WireError> {
        let api = Api::ElectLeaders;
        let topic = elect_leaders_request::TopicPartitions::default().with_topic(text(topic));
        let topics = vec![topic.with_partitions(vec![partition])];
        let request = ElectLeadersRequest::default().with_topic_partitions(Some(topics)).with_timeout_ms(TIMEOUT_MS);
        let elected = self.call(api, &request)?;
        api.check(elected.error_code)?;
        api.check(api.only(api.only(elected.replica_election_results)?.partition_result)?.error_code)
    }
}
