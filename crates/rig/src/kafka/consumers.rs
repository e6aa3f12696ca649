// SPDX-License-Identifier: Apache-2.0
//! A member of a consumer group of KIP-848, which takes up each assignment at once. Also the features.
//!
//! Must not know: the layout of a message. The library `kafka-protocol` encodes and decodes these requests.

use super::{Api, Connection, WireError, text};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::*;
use std::time::Duration;

const REBALANCE_MS: i32 = 300_000;

/// The client's side of a member that subscribes to one topic.
#[derive(Clone, Debug, Default)]
pub struct Consumer {
    pub group: String,
    pub member_id: String,
    pub topic: String,
    /// 0 outside the group.
    pub epoch: i32,
    /// The broker has not heard of the last change of the owned partitions.
    pub must_report: bool,
    /// The last heartbeat was answered.
    is_in_step: bool,
    owned: Vec<TopicPartitions>,
}

impl Consumer {
    pub fn new(group: &str, member_id: &str, topic: &str) -> Consumer {
        Consumer { group: group.into(), member_id: member_id.into(), topic: topic.into(), ..Consumer::default() }
    }

    /// The indexes of the owned partitions.
    pub fn partitions(&self) -> impl Iterator<Item = i32> {
        self.owned.iter().flat_map(|topic| topic.partitions.iter().copied())
    }

    /// Gives up all partitions. The next heartbeat joins.
    pub fn reset(&mut self) {
        *self = Consumer::new(&self.group, &self.member_id, &self.topic);
    }

    fn request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        let request = ConsumerGroupHeartbeatRequest::default().with_group_id(text(&self.group));
        request.with_member_id(text(&self.member_id)).with_member_epoch(epoch)
    }
}

impl Connection {
    /// Joins or stays, and returns the interval that the broker asks for.
    pub fn consumer_heartbeat(&mut self, member: &mut Consumer) -> Result<Duration, WireError> {
        let api = Api::ConsumerGroupHeartbeat;
        let mut request = member.request(member.epoch);
        let is_full = !std::mem::take(&mut member.is_in_step);
        if is_full {
            request.rebalance_timeout_ms = REBALANCE_MS;
            request.subscribed_topic_names = Some(vec![text(&member.topic)]);
        }
        request.topic_partitions = (is_full || member.must_report).then(|| member.owned.clone());
        let answer = self.call(api, &request)?;
        api.check(answer.error_code)?;
        (member.epoch, member.is_in_step, member.must_report) = (answer.member_epoch, true, false);
        if let Some(assignment) = answer.assignment {
            let owned = assignment.topic_partitions.into_iter().map(|mut topic| {
                topic.partitions.sort_unstable();
                TopicPartitions::default().with_topic_id(topic.topic_id).with_partitions(topic.partitions)
            });
            member.must_report = std::mem::replace(&mut member.owned, owned.collect()) != member.owned;
        }
        Ok(Duration::from_millis(answer.heartbeat_interval_ms.unsigned_abs().into()))
    }

    pub fn consumer_leave(&mut self, member: &mut Consumer) -> Result<(), WireError> {
        member.reset();
        Api::ConsumerGroupHeartbeat.check(self.call(Api::ConsumerGroupHeartbeat, &member.request(-1))?.error_code)
    }

    /// The id and the epoch of each member.
    pub fn describe_consumers(&mut self, group: &str) -> Result<Vec<(String, i32)>, WireError> {
        let api = Api::ConsumerGroupDescribe;
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(group)]);
        let group = api.only(self.call(api, &request)?.groups)?;
        api.check(group.error_code)?;
        Ok(group.members.iter().map(|member| (member.member_id.to_string(), member.member_epoch)).collect())
    }

    pub fn update_feature(&mut self, name: &str, level: i16) -> Result<(), WireError> {
        let update = update_features_request::FeatureUpdateKey::default().with_feature(text(name));
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update.with_max_version_level(level)]);
        Api::UpdateFeatures.check(self.call(Api::UpdateFeatures, &request)?.error_code)
    }
}
