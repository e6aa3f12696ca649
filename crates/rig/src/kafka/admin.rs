// SPDX-License-Identifier: Apache-2.0
//! Admin requests for topics, settings, partitions and the cluster.
//!
//! Each request uses its last non-flexible version, if it has one.

use super::codec::{Decoder, Malformed};
use super::{Api, Code, Connection, TopicUuid, WireError, first_error};
use std::collections::BTreeMap;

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

fn told<T>(code: Code, value: T) -> Result<Result<T, Code>, Malformed> {
    Ok(if code == Code::NONE { Ok(value) } else { Err(code) })
}

/// Reads an array of (topic, array of (partition, code)) and returns the first error.
fn first_of_partitions(answer: &mut Decoder<'_>) -> Result<Result<(), Code>, Malformed> {
    let mut first = Code::NONE;
    for _ in 0..answer.count()? {
        answer.string()?;
        for _ in 0..answer.count()? {
            answer.i32()?;
            let code = Code(answer.i16()?);
            if first == Code::NONE {
                first = code;
            }
        }
    }
    told(first, ())
}

/// Reads an array of (code, message, type, name) and returns the first error.
fn first_of_resources(answer: &mut Decoder<'_>) -> Result<Result<(), Code>, Malformed> {
    answer.i32()?;
    let mut first = Code::NONE;
    for _ in 0..answer.count()? {
        let code = Code(answer.i16()?);
        answer.string()?;
        answer.i8()?;
        answer.string()?;
        if first == Code::NONE {
            first = code;
        }
    }
    told(first, ())
}

impl Connection {
    /// Increases a topic's partition count to `count`.
    pub fn create_partitions(&mut self, topic: &str, count: i32) -> Result<(), WireError> {
        self.begin(Api::CreatePartitions).count(1).string(topic).i32(count).i32(-1).i32(30_000).bool(false);
        self.ask(Api::CreatePartitions, |answer| {
            answer.i32()?;
            first_error(answer, |answer| answer.string().map(drop))
        })
    }

    /// Deletes the records before `offset`, or all for -1. Returns the new start offset.
    pub fn delete_records(&mut self, topic: &str, partition: i32, offset: i64) -> Result<i64, WireError> {
        let request = self.begin(Api::DeleteRecords);
        request.count(1).string(topic).count(1).i32(partition).i64(offset).i32(30_000);
        self.ask(Api::DeleteRecords, |answer| {
            answer.i32()?;
            if answer.count()? != 1 || answer.string()?.is_none() || answer.count()? != 1 {
                return Err(Malformed("expected exactly one partition"));
            }
            answer.i32()?;
            let start = answer.i64()?;
            told(Code(answer.i16()?), start)
        })
    }

    /// The settings set directly on a resource.
    pub fn given_settings(&mut self, kind: Resource, name: &str) -> Result<BTreeMap<String, String>, WireError> {
        self.begin(Api::DescribeConfigs).count(1).i8(kind as i8).string(name).i32(-1).bool(false);
        self.ask(Api::DescribeConfigs, |answer| {
            answer.i32()?;
            if answer.count()? != 1 {
                return Err(Malformed("expected exactly one resource"));
            }
            let code = Code(answer.i16()?);
            answer.string()?;
            answer.i8()?;
            answer.string()?;
            let mut given = BTreeMap::new();
            for _ in 0..answer.count()? {
                let name = answer.string()?.unwrap_or_default().to_owned();
                let value = answer.string()?.unwrap_or_default().to_owned();
                answer.i8()?;
                let source = answer.i8()?;
                answer.i8()?;
                for _ in 0..answer.count()? {
                    answer.string()?;
                    answer.string()?;
                    answer.i8()?;
                }
                if source == kind.own_source() {
                    given.insert(name, value);
                }
            }
            told(code, given)
        })
    }

    /// Replaces all settings of a resource.
    pub fn alter_settings(
        &mut self,
        kind: Resource,
        name: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<(), WireError> {
        let request = self.begin(Api::AlterConfigs).count(1).i8(kind as i8).string(name).count(settings.len());
        for (name, value) in settings {
            request.string(name).string(value);
        }
        request.bool(false);
        self.ask(Api::AlterConfigs, first_of_resources)
    }

    /// Changes one setting of a resource.
    pub fn change_setting(
        &mut self,
        kind: Resource,
        name: &str,
        setting: &str,
        change: Change<'_>,
    ) -> Result<(), WireError> {
        let request = self.begin(Api::IncrementalAlterConfigs);
        request.count(1).i8(kind as i8).string(name).count(1).string(setting);
        match change {
            Change::Set(value) => request.i8(0).string(value),
            Change::Delete => request.i8(1).nullable_string(None),
        };
        request.bool(false);
        self.ask(Api::IncrementalAlterConfigs, first_of_resources)
    }

    /// The end offset of a leader epoch.
    pub fn epoch_end(&mut self, topic: &str, partition: i32, epoch: i32) -> Result<i64, WireError> {
        let request = self.begin(Api::OffsetForLeaderEpoch);
        request.i32(-1).count(1).string(topic).count(1).i32(partition).i32(-1).i32(epoch);
        self.ask(Api::OffsetForLeaderEpoch, |answer| {
            answer.i32()?;
            if answer.count()? != 1 || answer.string()?.is_none() || answer.count()? != 1 {
                return Err(Malformed("expected exactly one partition"));
            }
            let code = Code(answer.i16()?);
            answer.i32()?;
            answer.i32()?;
            told(code, answer.i64()?)
        })
    }

    /// Lists a partition's producers.
    pub fn describe_producers(&mut self, topic: &str, partition: i32) -> Result<Vec<DescribedProducer>, WireError> {
        let request = self.begin(Api::DescribeProducers).compact_count(1).compact_string(topic);
        request.compact_count(1).i32(partition).tags().tags();
        self.ask(Api::DescribeProducers, |answer| {
            answer.i32()?;
            if answer.compact_count()? != 1 || answer.compact_string()?.is_none() || answer.compact_count()? != 1 {
                return Err(Malformed("expected exactly one partition"));
            }
            answer.i32()?;
            let code = Code(answer.i16()?);
            answer.compact_string()?;
            let mut producers = Vec::new();
            for _ in 0..answer.compact_count()? {
                let (id, epoch, last_sequence) = (answer.i64()?, answer.i32()?, answer.i32()?);
                answer.i64()?;
                answer.i32()?;
                answer.i64()?;
                answer.tags()?;
                producers.push(DescribedProducer { id, epoch, last_sequence });
            }
            told(code, producers)
        })
    }

    /// Returns a topic's id and partition count.
    pub fn describe_topic_partitions(&mut self, topic: &str) -> Result<(TopicUuid, usize), WireError> {
        let request = self.begin(Api::DescribeTopicPartitions).compact_count(1).compact_string(topic).tags();
        // No cursor.
        request.i32(2_000).i8(-1).tags();
        self.ask(Api::DescribeTopicPartitions, |answer| {
            answer.i32()?;
            if answer.compact_count()? != 1 {
                return Err(Malformed("expected exactly one topic"));
            }
            let code = Code(answer.i16()?);
            answer.compact_string()?;
            let id = answer.uuid()?;
            answer.i8()?;
            told(code, (id, answer.compact_count()?))
        })
    }

    /// Returns the cluster id, the controller and the brokers.
    pub fn describe_cluster(&mut self) -> Result<DescribedCluster, WireError> {
        self.begin(Api::DescribeCluster).bool(false).tags();
        self.ask(Api::DescribeCluster, |answer| {
            answer.i32()?;
            let code = Code(answer.i16()?);
            answer.compact_string()?;
            let id = answer.compact_string()?.unwrap_or_default().to_owned();
            let controller = answer.i32()?;
            let mut brokers = Vec::new();
            for _ in 0..answer.compact_count()? {
                brokers.push(answer.i32()?);
                answer.compact_string()?;
                answer.i32()?;
                answer.compact_string()?;
                answer.tags()?;
            }
            told(code, DescribedCluster { id, controller, brokers })
        })
    }

    /// Counts the topics in the log directories.
    pub fn describe_log_dirs(&mut self) -> Result<usize, WireError> {
        self.begin(Api::DescribeLogDirs).i32(-1);
        self.ask(Api::DescribeLogDirs, |answer| {
            answer.i32()?;
            let (mut first, mut topics) = (Code::NONE, 0);
            for _ in 0..answer.count()? {
                let code = Code(answer.i16()?);
                if first == Code::NONE {
                    first = code;
                }
                answer.string()?;
                for _ in 0..answer.count()? {
                    topics += 1;
                    answer.string()?;
                    for _ in 0..answer.count()? {
                        answer.i32()?;
                        answer.i64()?;
                        answer.i64()?;
                        answer.i8()?;
                    }
                }
            }
            told(first, topics)
        })
    }

    /// Returns the leader of the metadata quorum.
    pub fn describe_quorum(&mut self) -> Result<i32, WireError> {
        let request = self.begin(Api::DescribeQuorum).compact_count(1).compact_string("__cluster_metadata");
        request.compact_count(1).i32(0).tags().tags().tags();
        self.ask(Api::DescribeQuorum, |answer| {
            let code = Code(answer.i16()?);
            if answer.compact_count()? != 1 || answer.compact_string()?.is_none() || answer.compact_count()? != 1 {
                return Err(Malformed("expected exactly one partition"));
            }
            answer.i32()?;
            let of_partition = Code(answer.i16()?);
            told(if code == Code::NONE { of_partition } else { code }, answer.i32()?)
        })
    }

    /// Counts the client metrics resources.
    pub fn list_config_resources(&mut self) -> Result<usize, WireError> {
        self.begin(Api::ListConfigResources).tags();
        self.ask(Api::ListConfigResources, |answer| {
            answer.i32()?;
            let code = Code(answer.i16()?);
            told(code, answer.compact_count()?)
        })
    }

    /// Counts the reassignments in progress.
    pub fn list_partition_reassignments(&mut self) -> Result<usize, WireError> {
        self.begin(Api::ListPartitionReassignments).i32(30_000).compact_null().tags();
        self.ask(Api::ListPartitionReassignments, |answer| {
            answer.i32()?;
            let code = Code(answer.i16()?);
            answer.compact_string()?;
            told(code, answer.compact_count()?)
        })
    }

    /// Reassigns a partition to one broker.
    pub fn move_partition(&mut self, topic: &str, partition: i32, broker: i32) -> Result<(), WireError> {
        let request = self.begin(Api::AlterPartitionReassignments);
        request.i32(30_000).compact_count(1).compact_string(topic).compact_count(1).i32(partition);
        request.compact_count(1).i32(broker).tags().tags().tags();
        self.ask(Api::AlterPartitionReassignments, |answer| {
            answer.i32()?;
            let code = Code(answer.i16()?);
            answer.compact_string()?;
            if answer.compact_count()? != 1 || answer.compact_string()?.is_none() || answer.compact_count()? != 1 {
                return Err(Malformed("expected exactly one partition"));
            }
            answer.i32()?;
            let of_partition = Code(answer.i16()?);
            told(if code == Code::NONE { of_partition } else { code }, ())
        })
    }

    /// Moves a partition to a log directory.
    pub fn move_log_dir(&mut self, folder: &str, topic: &str, partition: i32) -> Result<(), WireError> {
        let request = self.begin(Api::AlterReplicaLogDirs);
        request.count(1).string(folder).count(1).string(topic).count(1).i32(partition);
        self.ask(Api::AlterReplicaLogDirs, |answer| {
            answer.i32()?;
            first_of_partitions(answer)
        })
    }

    /// Elects a partition's preferred leader.
    pub fn elect_leader(&mut self, topic: &str, partition: i32) -> Result<(), WireError> {
        let request = self.begin(Api::ElectLeaders).i8(0);
        request.count(1).string(topic).count(1).i32(partition).i32(30_000);
        self.ask(Api::ElectLeaders, |answer| {
            answer.i32()?;
            let mut first = Code(answer.i16()?);
            for _ in 0..answer.count()? {
                answer.string()?;
                for _ in 0..answer.count()? {
                    answer.i32()?;
                    let code = Code(answer.i16()?);
                    answer.string()?;
                    if first == Code::NONE {
                        first = code;
                    }
                }
            }
            told(first, ())
        })
    }
}
