// SPDX-License-Identifier: Apache-2.0
//! Metadata: the brokers and the requested topics.
//!
//! If the client allows it, a missing topic is created, and the response waits until the topic is usable. Apache Kafka
//! instead returns LEADER_NOT_AVAILABLE and lets the client retry.

use super::context::Cx;
use super::outcome::{Outcome, Started, first_error};
use super::{offsets_topic, topic_defaults};
use crate::acl;
use crate::brokers::Broker;
use crate::config::TopicConfig;
use crate::errors;
use crate::map;
use crate::metadata_cache::CacheKey;
use crate::wire::messages::metadata::{
    MetadataBroker, MetadataPartition, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataTopic,
};
use crate::wire::{ErrorCode, Field, Text, Uuid, Writer};
use bytes::Bytes;
use contract::memory::{Charge, SMALL_BYTES_MAX};
use kernel::api::error::{CoordinatorError, DeclareError};
use kernel::api::reply::Declared;
use kernel::auth::Action;
use kernel::catalog::Topic;
use std::collections::{BTreeMap, BTreeSet};

/// A Metadata request that is creating topics.
pub struct Running {
    wanted: TopicSelection,
    include_cluster_operations: bool,
    include_topic_operations: bool,
    /// The topics being created, indexed by `part`.
    creating: Vec<Text>,
    failed: BTreeMap<Text, ErrorCode>,
    replies_left: usize,
}

enum TopicSelection {
    All,
    These(Vec<MetadataRequestTopic>),
}

const NO_ID: Uuid = [0; 16];
/// Topics created per request. The rest are reported as unknown and created when the client retries.
const CREATIONS_MAX: usize = 1_000;
/// A topic or a partition of a response under construction: the row, its lists of nodes, and its encoding.
const ROW_BYTES: usize = 192;

pub fn start(cx: &mut Cx<'_>, request: MetadataRequest) -> Started<Running> {
    let wanted = match request.topics {
        None => TopicSelection::All,
        Some(topics) if topics.is_empty() && cx.format.version == 0 => TopicSelection::All,
        Some(topics) => TopicSelection::These(topics),
    };
    let mut running = Running {
        wanted,
        include_cluster_operations: request.include_cluster_authorized_operations,
        include_topic_operations: request.include_topic_authorized_operations,
        creating: Vec::new(),
        failed: BTreeMap::new(),
        replies_left: 0,
    };
    if let TopicSelection::These(topics) = &mut running.wanted {
        // The layout has topic ids from version 10, but they are valid only from version 12.
        let by_id_too_early = |topic: &MetadataRequestTopic| topic.name.is_none() || topic.topic_id != NO_ID;
        if cx.format.version < 12 && topics.iter().any(by_id_too_early) {
            let refuse = |topic: &MetadataRequestTopic| {
                let name = Some(topic.name.clone().unwrap_or_default());
                nothing(name, topic.topic_id, ErrorCode::InvalidRequest)
            };
            let refused = topics.iter().map(refuse).collect();
            return Started::Done(running.answer(cx, refused));
        }
        let mut seen = BTreeSet::new();
        // An id overrides the name, so varying the name must not repeat a large topic in the response.
        topics.retain(|topic| seen.insert((topic.topic_id, topic.name.clone().filter(|_| topic.topic_id == NO_ID))));
        if cx.settings.auto_create_topics && request.allow_auto_topic_creation {
            for topic in topics.iter().filter(|topic| topic.topic_id == NO_ID) {
                let Some(name) = &topic.name else { continue };
                let found = map::topic_named(cx.catalog, cx.who, name.as_str(), Action::Describe);
                let missing = found == Err(ErrorCode::UnknownTopicOrPartition);
                if !missing || !map::is_topic_name(name.as_str()) || running.creating.len() >= CREATIONS_MAX {
                    continue;
                }
                if map::check_not_internal(name.as_str()).is_err()
                    || map::colliding(cx.catalog, cx.who, name.as_str()).is_some()
                {
                    running.failed.insert(name.clone(), ErrorCode::InvalidTopicException);
                    continue;
                }
                running.creating.push(name.clone());
            }
        }
    }
    running.replies_left = running.creating.len();
    if running.replies_left > 0 {
        topic_defaults::ask(cx);
        return Started::Running(running);
    }
    let TopicSelection::All = running.wanted else { return Started::Done(running.describe(cx)) };
    let told_at = (&cx.settings.advertised_host, cx.settings.advertised_port);
    let operations = [running.include_cluster_operations, running.include_topic_operations];
    let asked = CacheKey::new(cx.who, cx.format, told_at, operations, cx.fetches.zone.listed(cx.settings, cx.catalog));
    let cache = &cx.settings.metadata_cache;
    let answer = if let Some(answer) = cache.find(cx.catalog, &asked) {
        answer
    } else {
        let _charge = match running.charge(cx) {
            Ok(charge) => charge,
            Err(close) => return Started::Done(close),
        };
        let mut writer = Writer::body();
        running.response(cx, running.topics(cx)).write(&mut writer, cx.format);
        let answer = writer.into_bytes();
        cache.keep(cx.catalog, asked, &answer);
        answer
    };
    // A list of existing topics contains no errors.
    Started::Done(cx.answer_written(answer, 0))
}

impl Running {
    /// Creates the topics once the broker's defaults have arrived.
    pub fn defaults(&mut self, cx: &mut Cx<'_>, result: Result<Bytes, CoordinatorError>) -> Option<Outcome> {
        let Ok(defaults) = topic_defaults::read(result) else {
            let failed = self.creating.iter().map(|name| (name.clone(), ErrorCode::LeaderNotAvailable));
            self.failed.extend(failed);
            return Some(self.describe(cx));
        };
        let config = TopicConfig::none().under(&defaults);
        for (part, name) in self.creating.iter().enumerate() {
            let count = cx.settings.default_partitions;
            let command = map::declare(cx.catalog, cx.who, cx.random.bytes(), name.as_str(), count, &config, false);
            cx.send(part as u32, command);
        }
        None
    }

    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, result: Result<Declared, DeclareError>) -> Option<Outcome> {
        let name = self.creating.get(part as usize)?;
        match result {
            // Another connection may have created the topic first.
            Ok(_) | Err(DeclareError::Exists) => {}
            Err(error) => {
                self.failed.insert(name.clone(), errors::auto_create(&error));
            }
        }
        self.replies_left = self.replies_left.saturating_sub(1);
        if self.replies_left > 0 {
            return None;
        }
        Some(self.describe(cx))
    }

    fn describe(&self, cx: &Cx<'_>) -> Outcome {
        match self.charge(cx) {
            Ok(_charge) => self.answer(cx, self.topics(cx)),
            Err(close) => close,
        }
    }

    /// Pays for a large response while the response is built. A small response passes even when the memory is full.
    fn charge(&self, cx: &Cx<'_>) -> Result<Charge, Outcome> {
        let rows_of = |wanted: &MetadataRequestTopic| {
            let topic = match wanted.name.as_ref().filter(|_| wanted.topic_id == NO_ID) {
                Some(name) => map::topic_named(cx.catalog, cx.who, name.as_str(), Action::Describe),
                None => map::topic_with_id(cx.catalog, cx.who, wanted.topic_id, Action::Describe),
            };
            topic.map_or(0, |topic| 1 + topic.partitions.len())
        };
        let row_count: usize = match &self.wanted {
            TopicSelection::All => map::topics(cx.catalog, cx.who).map(|topic| 1 + topic.partitions.len()).sum(),
            TopicSelection::These(topics) => topics.iter().map(rows_of).sum(),
        };
        let charge = cx.memory.try_charge((row_count * ROW_BYTES).saturating_sub(SMALL_BYTES_MAX));
        charge.map_err(|_| Outcome::Close("the memory for sessions is full (memory.session_bytes_max)".to_owned()))
    }

    /// Describes the requested topics from the current catalog.
    fn topics(&self, cx: &Cx<'_>) -> Vec<MetadataTopic> {
        let creating: BTreeSet<&Text> = self.creating.iter().collect();
        match &self.wanted {
            TopicSelection::All => map::topics(cx.catalog, cx.who).map(|topic| self.topic(cx, topic)).collect(),
            TopicSelection::These(topics) => topics.iter().map(|wanted| self.find(cx, wanted, &creating)).collect(),
        }
    }

    fn find(&self, cx: &Cx<'_>, wanted: &MetadataRequestTopic, creating: &BTreeSet<&Text>) -> MetadataTopic {
        if let Some(topic) = offsets_topic::metadata(cx, wanted, self.include_topic_operations) {
            return topic;
        }
        if wanted.topic_id != NO_ID {
            return match map::topic_with_id(cx.catalog, cx.who, wanted.topic_id, Action::Describe) {
                Ok(topic) => self.topic(cx, topic),
                Err(code) => nothing(None, wanted.topic_id, code),
            };
        }
        let Some(name) = &wanted.name else { return nothing(None, NO_ID, ErrorCode::UnknownTopicId) };
        match map::topic_named(cx.catalog, cx.who, name.as_str(), Action::Describe) {
            Ok(topic) => self.topic(cx, topic),
            Err(unknown) => {
                let code = match self.failed.get(name) {
                    Some(code) => *code,
                    None if unknown == ErrorCode::TopicAuthorizationFailed => unknown,
                    // The new topic is not visible yet, so the client should retry.
                    None if creating.contains(name) => ErrorCode::LeaderNotAvailable,
                    None if !map::is_topic_name(name.as_str()) => ErrorCode::InvalidTopicException,
                    None => unknown,
                };
                nothing(Some(name.clone()), NO_ID, code)
            }
        }
    }

    fn topic(&self, cx: &Cx<'_>, topic: &Topic) -> MetadataTopic {
        let zones = cx.fetches.zone.listed(cx.settings, cx.catalog);
        let partition = |index: usize| {
            let placement = &topic.partitions[index];
            let replicas = cx.brokers().replicas(placement.shard, &zones);
            MetadataPartition {
                error_code: 0,
                partition_index: index as i32,
                leader_id: replicas.leader,
                leader_epoch: cx.catalog.leader_epoch(placement).0,
                replica_nodes: replicas.all,
                isr_nodes: replicas.in_sync,
                offline_replicas: replicas.offline,
            }
        };
        MetadataTopic {
            error_code: 0,
            name: Some(Text::from(&*topic.name)),
            topic_id: topic.id.0,
            is_internal: false,
            partitions: (0..topic.partitions.len()).map(partition).collect(),
            topic_authorized_operations: if self.include_topic_operations {
                acl::topic_operations(cx.who, &topic.name)
            } else {
                i32::MIN
            },
        }
    }

    fn answer(&self, cx: &Cx<'_>, topics: Vec<MetadataTopic>) -> Outcome {
        let error_code = first_error(topics.iter().map(|topic| topic.error_code));
        cx.answer(&self.response(cx, topics), error_code)
    }

    fn response(&self, cx: &Cx<'_>, topics: Vec<MetadataTopic>) -> MetadataResponse {
        MetadataResponse {
            throttle_time_ms: 0,
            brokers: cx.brokers().all().into_iter().map(broker).collect(),
            cluster_id: Some(Text::from(&*cx.settings.cluster_id)),
            controller_id: cx.controller().id,
            topics,
            cluster_authorized_operations: if self.include_cluster_operations {
                acl::cluster_operations(cx.who)
            } else {
                i32::MIN
            },
            error_code: 0,
        }
    }
}

fn broker(Broker { id, host, port, rack }: Broker<'_>) -> MetadataBroker {
    MetadataBroker { node_id: id, host: host.into(), port: port.into(), rack: rack.map(Text::from) }
}

fn nothing(name: Option<Text>, topic_id: Uuid, code: ErrorCode) -> MetadataTopic {
    MetadataTopic {
        error_code: code.number(),
        name,
        topic_id,
        is_internal: false,
        partitions: Vec::new(),
        topic_authorized_operations: i32::MIN,
    }
}
