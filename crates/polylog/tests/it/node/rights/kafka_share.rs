// SPDX-License-Identifier: Apache-2.0
//! The rows of the matrix for Kafka's share groups. Each family returns the error code, or 0 for an allowed request.

use super::kafka::{by_id, one, text};
use super::{Case, OWN_TOPIC};
use crate::support::kafka_client::Client;
use kafka_protocol::messages::*;

/// A request with this code has passed the authorization, and has failed for another reason.
fn unless(passed: i16, code: i16) -> i16 {
    if code == passed { 0 } else { code }
}

pub fn use_group(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    let name = case.name;
    Some(match case.operation {
        "ShareGroupHeartbeat" => join(client, name, OWN_TOPIC),
        "ShareGroupDescribe" => {
            let request = ShareGroupDescribeRequest::default().with_group_ids(vec![text(name)]);
            unless(69, client.call(1, &request).groups[0].error_code)
        }
        "ShareFetch" => unless(122, client.call(1, &fetch(name)).error_code),
        "ShareAcknowledge" => unless(122, client.call(1, &acknowledge(name)).error_code),
        "DescribeShareGroupOffsets" => describe_offsets(client, name, OWN_TOPIC).error_code,
        "AlterShareGroupOffsets" => alter_offsets(client, name, OWN_TOPIC).error_code,
        "DeleteShareGroupOffsets" => unless(69, delete_offsets(client, name, OWN_TOPIC).error_code),
        _ => return None,
    })
}

pub fn use_topic(client: &mut Client, case: &Case<'_>) -> Option<i16> {
    let group = case.own;
    let name = case.name;
    Some(match case.operation {
        "ShareGroupHeartbeat for a topic" => join(client, group, name),
        "ShareFetch for a topic" => {
            assert_eq!(join(client, group, OWN_TOPIC), 0);
            let topic = share_fetch_request::FetchTopic::default().with_topic_id(by_id(case).topic_id);
            client.call(1, &fetch(group).with_topics(vec![topic.with_partitions(one())])).responses[0].partitions[0]
                .error_code
        }
        "ShareAcknowledge for a topic" => {
            assert_eq!([join(client, group, OWN_TOPIC), client.call(1, &fetch(group)).error_code], [0, 0]);
            let mut request = acknowledge(group).with_topics(one());
            (request.topics[0].topic_id, request.topics[0].partitions) = (by_id(case).topic_id, one());
            request.topics[0].partitions[0].acknowledgement_batches = one();
            unless(42, client.call(1, &request).responses[0].partitions[0].error_code)
        }
        "DescribeShareGroupOffsets for a topic" => {
            describe_offsets(client, group, name).topics[0].partitions[0].error_code
        }
        "AlterShareGroupOffsets for a topic" => {
            alter_offsets(client, group, name).responses[0].partitions[0].error_code
        }
        "DeleteShareGroupOffsets for a topic" => {
            assert_eq!(alter_offsets(client, group, OWN_TOPIC).error_code, 0);
            unless(3, delete_offsets(client, group, name).responses[0].error_code)
        }
        "AlterConfigs to a dead-letter topic" => {
            let config = alter_configs_request::AlterableConfig::default().with_value(Some(text(name)));
            let mut request = AlterConfigsRequest::default().with_resources(one());
            (request.resources[0].resource_type, request.resources[0].resource_name) = (32, text(group));
            request.resources[0].configs.push(config.with_name(text("errors.deadletterqueue.topic.name")));
            client.call(2, &request).responses[0].error_code
        }
        _ => return None,
    })
}

fn join(client: &mut Client, group: &str, topic: &str) -> i16 {
    let request = ShareGroupHeartbeatRequest::default().with_group_id(text(group)).with_member_id(text("m"));
    client.call(1, &request.with_subscribed_topic_names(Some(vec![text(topic)]))).error_code
}

fn fetch(group: &str) -> ShareFetchRequest {
    ShareFetchRequest::default().with_group_id(Some(text(group))).with_member_id(Some(text("m"))).with_max_records(1)
}

fn acknowledge(group: &str) -> ShareAcknowledgeRequest {
    let request = ShareAcknowledgeRequest::default().with_group_id(Some(text(group)));
    request.with_member_id(Some(text("m"))).with_share_session_epoch(1)
}

fn describe_offsets(
    client: &mut Client,
    group: &str,
    topic: &str,
) -> describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup {
    let topic = describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestTopic::default()
        .with_topic_name(text(topic));
    let mut request = DescribeShareGroupOffsetsRequest::default().with_groups(one());
    (request.groups[0].group_id, request.groups[0].topics) = (text(group), Some(vec![topic.with_partitions(one())]));
    client.call(0, &request).groups.remove(0)
}

fn alter_offsets(client: &mut Client, group: &str, topic: &str) -> AlterShareGroupOffsetsResponse {
    let mut request = AlterShareGroupOffsetsRequest::default().with_group_id(text(group)).with_topics(one());
    (request.topics[0].topic_name, request.topics[0].partitions) = (text(topic), one());
    client.call(0, &request)
}

fn delete_offsets(client: &mut Client, group: &str, topic: &str) -> DeleteShareGroupOffsetsResponse {
    let mut request = DeleteShareGroupOffsetsRequest::default().with_group_id(text(group)).with_topics(one());
    request.topics[0].topic_name = text(topic);
    client.call(0, &request)
}
