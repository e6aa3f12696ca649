// SPDX-License-Identifier: Apache-2.0
//! Creates topics, and looks up topics, their partition leaders, and offsets by time.

use crate::client::{Client, Retries};
use crate::error::{ClientError, is_ok};
use kafka_wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use kafka_wire::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use kafka_wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, ListOffsetsTopicResponse,
};
use kafka_wire::messages::metadata::MetadataTopic;
use kafka_wire::{ErrorCode, Uuid};
use std::collections::BTreeMap;
use std::time::Duration;

/// ListOffsets timestamp for the end offset.
pub const LATEST: i64 = -1;
/// The isolation level at which a partition ends before its first open transaction.
pub(crate) const READ_COMMITTED: i8 = 1;
/// ListOffsets timestamp for the start offset.
pub const EARLIEST: i64 = -2;

/// A topic's settings by name.
pub type Configs = BTreeMap<String, String>;

/// A topic as the cluster describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    pub id: Uuid,
    /// Sorted by index.
    pub partitions: Vec<Partition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub index: i32,
    /// -1 if the partition has no leader.
    pub leader: i32,
}

impl From<&MetadataTopic> for Topic {
    fn from(topic: &MetadataTopic) -> Topic {
        let partition = |partition: &kafka_wire::messages::metadata::MetadataPartition| Partition {
            index: partition.partition_index,
            leader: partition.leader_id,
        };
        let mut partitions: Vec<Partition> = topic.partitions.iter().map(partition).collect();
        partitions.sort_by_key(|partition| partition.index);
        Topic { name: topic.name.as_ref().map(ToString::to_string).unwrap_or_default(), id: topic.topic_id, partitions }
    }
}

impl Topic {
    /// Returns the leader's id, or -1 for a leaderless or unknown partition.
    pub fn leader(&self, index: i32) -> i32 {
        let found = self.partitions.binary_search_by_key(&index, |partition| partition.index);
        found.map_or(-1, |at| self.partitions[at].leader)
    }

    /// The partitions' indexes in ascending order.
    pub fn indexes(&self) -> Vec<i32> {
        self.partitions.iter().map(|partition| partition.index).collect()
    }
}

impl Client {
    /// Lists all topics, sorted by name.
    pub fn topics(&mut self) -> Result<Vec<Topic>, ClientError> {
        let answer = self.metadata(None)?;
        let mut topics: Vec<Topic> = answer.topics.iter().map(Topic::from).collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Looks up a topic and waits until it is usable.
    ///
    /// # Errors
    /// [`ClientError::NoTopic`], or the broker's refusal.
    pub fn topic(&mut self, name: &str) -> Result<Topic, ClientError> {
        let tries = Retries::within(self.timeout());
        loop {
            let answer = self.metadata(Some(&[name]))?;
            let Some(found) = answer.topics.first() else {
                return Err(ClientError::NoTopic { name: name.to_owned() });
            };
            if found.error_code == ErrorCode::UnknownTopicOrPartition.number() {
                return Err(ClientError::NoTopic { name: name.to_owned() });
            }
            if is_ok(found.error_code) && !found.partitions.is_empty() {
                return Ok(Topic::from(found));
            }
            if !tries.again_after(found.error_code) {
                return Err(ClientError::refused(format!("topic {name:?}"), found.error_code));
            }
        }
    }

    /// Creates a topic unless the topic exists, and waits until the topic is usable. `None` is the default count.
    ///
    /// # Errors
    /// The broker refuses the name, the count or the user.
    pub fn create_topic(&mut self, name: &str, partition_count: Option<i32>) -> Result<Topic, ClientError> {
        self.create_topic_with(name, partition_count, &[])
    }

    /// Like [`Client::create_topic`], with settings such as `("cleanup.policy", "compact")` for a new topic.
    pub fn create_topic_with(
        &mut self,
        name: &str,
        partition_count: Option<i32>,
        configs: &[(&str, &str)],
    ) -> Result<Topic, ClientError> {
        let config =
            |(name, value): &(&str, &str)| CreatableTopicConfig { name: (*name).into(), value: Some((*value).into()) };
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: partition_count.unwrap_or(-1),
            replication_factor: -1,
            assignments: Vec::new(),
            configs: configs.iter().map(config).collect(),
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: millis(self.timeout()), validate_only: false };
        for result in self.look_up(&request)?.topics {
            let error_code = result.error_code;
            let message = result.error_message.map(|text| text.to_string());
            if !is_ok(error_code) && error_code != ErrorCode::TopicAlreadyExists.number() {
                return Err(ClientError::Refused { what: format!("creating topic {name:?}"), error_code, message });
            }
        }
        let tries = Retries::within(self.timeout());
        loop {
            match self.topic(name) {
                // The other brokers of a cluster learn of a new topic a moment later.
                Err(ClientError::NoTopic { .. }) if tries.again() => {}
                found => return found,
            }
        }
    }

    /// Deletes a topic if the topic exists.
    pub fn delete_topic(&mut self, name: &str) -> Result<(), ClientError> {
        let request = DeleteTopicsRequest {
            topics: vec![DeleteTopicState { name: Some(name.into()), topic_id: [0; 16] }],
            topic_names: vec![name.into()],
            timeout_ms: millis(self.timeout()),
        };
        for result in self.look_up(&request)?.responses {
            let error_code = result.error_code;
            let message = result.error_message.map(|text| text.to_string());
            if !is_ok(error_code) && error_code != ErrorCode::UnknownTopicOrPartition.number() {
                return Err(ClientError::Refused { what: format!("deleting topic {name:?}"), error_code, message });
            }
        }
        Ok(())
    }

    /// Returns all settings of a topic that have a value.
    pub fn topic_configs(&mut self, name: &str) -> Result<Configs, ClientError> {
        self.configs_of_topics(&[name])?.remove(name).unwrap_or_else(|| Err(ClientError::NoTopic { name: name.into() }))
    }

    /// Like [`Client::topic_configs`], in one request. Each topic has its own outcome, under its name.
    pub fn configs_of_topics(
        &mut self,
        names: &[&str],
    ) -> Result<BTreeMap<String, Result<Configs, ClientError>>, ClientError> {
        let resource = |name: &&str| DescribeConfigsResource {
            resource_type: 2,
            resource_name: (*name).into(),
            configuration_keys: None,
        };
        let resources = names.iter().map(resource).collect();
        let request = DescribeConfigsRequest { resources, include_synonyms: false, include_documentation: false };
        let outcomes = self.look_up(&request)?.results.into_iter().map(|result| {
            let name = result.resource_name.to_string();
            let configs =
                result.configs.iter().filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string())));
            let outcome = match is_ok(result.error_code) {
                true => Ok(configs.collect()),
                false => Err(ClientError::refused(format!("the settings of topic {name:?}"), result.error_code)),
            };
            (name, outcome)
        });
        Ok(outcomes.collect())
    }

    /// Finds each partition's first offset at or after a time (milliseconds, [`EARLIEST`] or [`LATEST`]). -1 means no
    /// such record.
    pub fn offsets(&mut self, topic: &Topic, at: &[(i32, i64)]) -> Result<BTreeMap<i32, i64>, ClientError> {
        let tries = Retries::within(self.timeout());
        let mut topic = topic.clone();
        let mut found = BTreeMap::new();
        loop {
            let left: Vec<(i32, i64)> = at.iter().filter(|(index, _)| !found.contains_key(index)).copied().collect();
            let mut by_leader: BTreeMap<i32, Vec<ListOffsetsPartition>> = BTreeMap::new();
            for (partition_index, timestamp) in left {
                let partition =
                    ListOffsetsPartition { partition_index, current_leader_epoch: -1, timestamp, max_num_offsets: 1 };
                by_leader.entry(topic.leader(partition_index)).or_default().push(partition);
            }
            let mut refused = None;
            for (leader, partitions) in by_leader {
                if leader < 0 {
                    refused = Some((partitions[0].partition_index, ErrorCode::LeaderNotAvailable.number()));
                    continue;
                }
                let request = ListOffsetsRequest {
                    replica_id: -1,
                    isolation_level: READ_COMMITTED,
                    topics: vec![ListOffsetsTopic { name: topic.name.as_str().into(), partitions }],
                    timeout_ms: millis(self.timeout()),
                };
                let Some(answer) = self.try_broker(leader, &request, &tries)? else {
                    refused =
                        Some((request.topics[0].partitions[0].partition_index, ErrorCode::LeaderNotAvailable.number()));
                    break;
                };
                for partition in answer.topics.iter().flat_map(|topic: &ListOffsetsTopicResponse| &topic.partitions) {
                    if is_ok(partition.error_code) {
                        found.insert(partition.partition_index, partition.offset);
                    } else {
                        refused = Some((partition.partition_index, partition.error_code));
                    }
                }
            }
            match refused {
                None => return Ok(found),
                Some((index, error_code)) => {
                    if !tries.again_after(error_code) {
                        return Err(ClientError::refused(format!("offsets of {}-{index}", topic.name), error_code));
                    }
                    topic = self.topic(&topic.name)?;
                }
            }
        }
    }

    /// Returns the start and end offset of each partition.
    pub fn bounds(&mut self, topic: &Topic) -> Result<BTreeMap<i32, (i64, i64)>, ClientError> {
        let every =
            |timestamp| topic.partitions.iter().map(|partition| (partition.index, timestamp)).collect::<Vec<_>>();
        // Read the end last, so it is never before the start.
        let starts = self.offsets(topic, &every(EARLIEST))?;
        let ends = self.offsets(topic, &every(LATEST))?;
        Ok(starts.into_iter().filter_map(|(index, start)| Some((index, (start, *ends.get(&index)?)))).collect())
    }
}

/// Converts a duration to saturating milliseconds for a request field.
pub(crate) fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
