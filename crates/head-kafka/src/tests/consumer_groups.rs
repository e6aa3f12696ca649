// SPDX-License-Identifier: Apache-2.0
//! The requests of KIP-848 and the features, against real shards:
//! the home shard's catalog, configs, restarts, bad input.

use super::client::{Client, text};
use super::shards::clients;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;

type Heartbeat = ConsumerGroupHeartbeatRequest;

fn beat(member: &str, epoch: i32) -> Heartbeat {
    Heartbeat::default().with_group_id(text("g").into()).with_member_id(text(member)).with_member_epoch(epoch)
}

fn join(member: &str) -> Heartbeat {
    beat(member, 0)
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![text("t").into()]))
        .with_topic_partitions(Some(Vec::new()))
}

/// The topic ids and the partitions of an answer's assignment.
fn assigned(answer: &ConsumerGroupHeartbeatResponse) -> Vec<([u8; 16], Vec<i32>)> {
    let topics = &answer.assignment.as_ref().expect("an assignment").topic_partitions;
    topics.iter().map(|topic| (topic.topic_id.into_bytes(), topic.partitions.clone())).collect()
}

fn describe(client: &mut Client) -> consumer_group_describe_response::DescribedGroup {
    client.call(1, &ConsumerGroupDescribeRequest::default().with_group_ids(vec![text("g").into()])).groups.remove(0)
}

fn restart(client: &mut Client) {
    client.kernel.restart(client.now);
    client.reconnect();
}

#[test]
fn a_member_follows_its_topic_through_growth_a_restart_and_re_creation() {
    for mut client in clients() {
        let joined = client.call(1, &join("a"));
        assert_eq!((joined.error_code, joined.member_epoch, assigned(&joined)), (0, 1, vec![]));
        client.make_topic("t", 1);
        let first = client.call(1, &beat("a", 1));
        let old_id = assigned(&first)[0].0;
        let grown = CreatePartitionsTopic::default().with_name(text("t").into()).with_count(2).with_assignments(None);
        assert_eq!(
            client.call(3, &CreatePartitionsRequest::default().with_topics(vec![grown])).results[0].error_code,
            0
        );
        let second = client.call(1, &beat("a", first.member_epoch));
        assert_eq!(assigned(&second), [(old_id, vec![0, 1])]);

        restart(&mut client);
        let epoch = second.member_epoch;
        let same = client.call(1, &beat("a", epoch));
        assert_eq!((same.error_code, same.member_epoch, same.assignment), (0, epoch, None));

        client.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![text("t").into()]));
        client.make_topic("t", 3);
        let revoked = client.call(1, &beat("a", epoch));
        assert_eq!(assigned(&revoked), []);
        let epoch = revoked.member_epoch;
        let renewed = assigned(&client.call(1, &beat("a", epoch).with_topic_partitions(Some(Vec::new()))));
        assert!(matches!(&renewed[..], [(id, partitions)] if *id != old_id && *partitions == [0, 1, 2]), "{renewed:?}");
    }
}

#[test]
fn every_tool_sees_the_group() {
    let mut client = clients().next().unwrap();
    client.make_topic("t", 2);
    assert_eq!(describe(&mut client).error_code, 69);
    let joined = client.call(0, &join("").with_server_assignor(Some(text("range"))).with_rack_id(Some(text("r"))));
    let id = joined.member_id.expect("version 0 lets the broker choose the id");
    let group = describe(&mut client);
    assert_eq!((&*group.group_state, &*group.assignor_name, group.group_epoch), ("Stable", "range", 1));
    let member = &group.members[0];
    assert_eq!((&member.member_id, member.rack_id.as_deref(), member.member_type), (&id, Some("r"), 1));
    assert_eq!(
        (member.assignment.topic_partitions[0].topic_name.as_str(), &member.target_assignment),
        ("t", &member.assignment)
    );

    let classic =
        client.call(5, &DescribeGroupsRequest::default().with_groups(vec![text("g").into()])).groups.remove(0);
    assert_eq!(
        (&*classic.group_state, &*classic.protocol_type, &*classic.protocol_data),
        ("Stable", "consumer", "range")
    );
    let assignment = crate::wire::consumer_protocol::read_assignment(classic.members[0].member_assignment.clone());
    assert_eq!(assignment, Ok([("t".to_owned(), vec![0, 1])].into()));
    for (kind, count) in [("Consumer", 1), ("classic", 0), ("share", 0)] {
        assert_eq!(
            client.call(5, &ListGroupsRequest::default().with_types_filter(vec![text(kind)])).groups.len(),
            count
        );
    }

    let delete = DeleteGroupsRequest::default().with_groups_names(vec![text("g").into()]);
    assert_eq!(client.call(2, &delete).results[0].error_code, 68);
    assert_eq!(client.call(1, &beat(&id, -1)).member_epoch, -1);
    assert_eq!(&*describe(&mut client).group_state, "Empty");
    assert_eq!(client.call(2, &delete).results[0].error_code, 0);
    restart(&mut client);
    assert_eq!(describe(&mut client).error_code, 69);
}

#[test]
fn a_groups_configs_act_and_outlast_a_restart() {
    for mut client in clients() {
        assert_eq!(client.call(1, &join("a")).heartbeat_interval_ms, 750);
        let config = |name, value| AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
        let configs = vec![
            config("consumer.heartbeat.interval.ms", "7000"),
            config("consumer.session.timeout.ms", "55000"),
            config("consumer.assignment.interval.ms", "3000"),
        ];
        let resource = AlterConfigsResource::default().with_resource_type(32).with_resource_name(text("g"));
        let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(configs)]);
        assert_eq!(client.call(1, &alter).responses[0].error_code, 0);
        restart(&mut client);
        assert_eq!(client.call(1, &beat("a", 1)).heartbeat_interval_ms, 7_000);
        client.make_topic("t", 1);
        assert_eq!(client.call(1, &beat("a", 1)).assignment, None);
        assert_eq!(&*describe(&mut client).group_state, "Assigning");
        client.advance_ms(3_000);
        assert_eq!(assigned(&client.call(1, &beat("a", 1))).len(), 1);
        client.advance_ms(54_000);
        client.run();
        assert_eq!(describe(&mut client).members.len(), 1);
        client.advance_ms(1_001);
        client.run();
        assert_eq!(describe(&mut client).members.len(), 0);
    }
}

#[test]
fn a_bad_heartbeat_gets_its_code_and_changes_nothing() {
    let mut client = clients().next().unwrap();
    client.make_topic("t", 2);
    assert_eq!(client.call(1, &join("a").with_instance_id(Some(text("i")))).member_epoch, 1);
    let before = describe(&mut client);
    let pattern = |pattern: &str| join("b").with_subscribed_topic_regex(Some(text(pattern)));
    let owns = vec![consumer_group_heartbeat_request::TopicPartitions::default()];
    let names = (0..100).map(|number| text(&format!("{number}{}", "x".repeat(30_000))).into()).collect();
    let bad = [
        (join("b").with_group_id(text(" ").into()), 42),
        (join(""), 42),
        (join("b").with_instance_id(Some(text(""))), 42),
        (join("b").with_rack_id(Some(text(""))), 42),
        (join("b").with_rebalance_timeout_ms(-1), 42),
        (join("b").with_topic_partitions(None), 42),
        (join("b").with_topic_partitions(Some(owns)), 42),
        (join("b").with_subscribed_topic_names(None), 42),
        (join("b").with_subscribed_topic_names(Some(names)), 42),
        (beat("a", -2), 42),
        (beat("a", i32::MIN), 42),
        (join("b").with_server_assignor(Some(text("sticky"))), 112),
        (pattern("["), 128),
        (pattern("a)|(b"), 128),
        (pattern(&"a".repeat(30_000)), 128),
        (pattern("((a{1000}){1000}){1000}"), 128),
        (pattern(&format!("{}a{}", "(".repeat(2_000), ")".repeat(2_000))), 128),
        (beat("a", 2), 110),
        (beat("a", i32::MAX), 110),
        (beat("b", 1), 25),
        (beat("b", -1), 25),
        (beat("a", 1).with_instance_id(Some(text("j"))), 25),
        (beat("b", 1).with_instance_id(Some(text("i"))), 82),
        (beat("b", -2).with_instance_id(Some(text("i"))), 82),
        (join("b").with_instance_id(Some(text("i"))), 111),
        (join("b").with_group_id(text(&"g".repeat(5_000)).into()), 24),
    ];
    for (at, (request, code)) in bad.iter().enumerate() {
        assert_eq!(client.call(1, request).error_code, *code, "row {at}");
        assert_eq!(describe(&mut client), before, "row {at}");
    }
    assert_eq!(client.call(5, &ListGroupsRequest::default()).groups.len(), 1);
}

#[test]
fn features_are_announced_and_keep_their_levels() {
    let mut client = Client::new();
    let request = ApiVersionsRequest::default().with_client_software_name(text("c"));
    let versions = client.call(4, &request.with_client_software_version(text("1")));
    let levels = versions.finalized_features.iter().map(|feature| (feature.name.as_str(), feature.max_version_level));
    let expected = [("group.version", 1), ("metadata.version", 33), ("share.version", 1), ("transaction.version", 2)];
    assert_eq!(levels.collect::<Vec<_>>(), expected);
    assert!(versions.finalized_features_epoch >= 0 && versions.supported_features.len() == expected.len());
    let rows = [("group.version", 1, 0), ("group.version", 0, 95), ("metadata.version", 34, 95), ("other", 1, 95)];
    for (name, level, code) in rows {
        let update = FeatureUpdateKey::default().with_feature(text(name)).with_max_version_level(level);
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
        (0..=2).for_each(|version| assert_eq!(client.call(version, &request).error_code, code, "{name} {level}"));
    }
}
