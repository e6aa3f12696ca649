// SPDX-License-Identifier: Apache-2.0
//! Examples for the groups of KIP-848. A name with a number refers to a public report about Apache Kafka or a client.

use super::clients::{Next, REBALANCE_MS, SESSION_MS, Style, World, by_name, group};
use super::harness::topic_id;
use crate::coordinator::GroupSettings;
use crate::coordinator::configs::{self, Configs};
use crate::coordinator::kind::{Head, Kind};
use crate::coordinator::messages::*;
use crate::coordinator::pairs::GroupName;
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::Ctx;
use kernel::api::coordinator::{Coordinator, CoordinatorCall, ShardChange, StateStore};
use kernel::auth::{self, Action, Names, Principal, Rule};
use kernel::limits::capacity::{Bound, Capacity};
use model::{ConnectionId, NamespaceId, RequestId};

/// A settled group of clients that read the four partitions of `t`.
fn settled(styles: &[Style]) -> World {
    let mut world = World::new(&[("t", 4), ("u", 2)]);
    let clients: Vec<usize> = styles.iter().map(|style| world.add(*style, &["t"])).collect();
    world.settle(&clients);
    world
}

fn commit(world: &mut World, at: usize, epoch: i32, topic: &str, partition: i32) -> i16 {
    let partitions = vec![CommitPartition { partition, offset: 7, leader_epoch: -1, metadata: Text::EMPTY }];
    let topics = vec![CommitTopic { topic_id: topic_id(topic).0, name: Text::from(topic), partitions }];
    let member_id = world.clients.get(at).map_or(Text::EMPTY, |client| client.id.clone());
    let commit =
        Commit { group: group(), generation_id: epoch, member_id, group_instance_id: None, topics, is_staged: false };
    match world.send_unheard(&Ask::Commit(commit)).remove(0) {
        Answer::Committed(done) => done.topics[0].partitions[0].error_code,
        other => panic!("{other:?}"),
    }
}

/// The error code and the number of topics with offsets.
fn fetch(world: &mut World, member_id: Text, member_epoch: i32) -> (i16, usize) {
    let fetch = FetchOffsets { group: group(), topics: None, member_id, member_epoch, require_stable: false };
    match world.send_unheard(&Ask::FetchOffsets(fetch)).remove(0) {
        Answer::FetchedOffsets(fetched) => (fetched.error_code, fetched.topics.len()),
        other => panic!("{other:?}"),
    }
}

fn kind(world: &mut World) -> String {
    match world.send_unheard(&Ask::List(List { states: Vec::new(), types: Vec::new() })).remove(0) {
        Answer::Listed(listed) => listed.groups.iter().map(|of| format!("{} {}", of.group_type, of.state)).collect(),
        other => panic!("{other:?}"),
    }
}

fn topics_of(world: &World, at: usize) -> Vec<String> {
    by_name(&world.clients[at].owned).into_keys().collect()
}

fn errors(world: &World) -> Vec<i16> {
    world.clients.iter().flat_map(|client| client.errors.clone()).collect()
}

/// Lets time pass while these clients stay in the group.
fn stay(world: &mut World, clients: &[usize], ms: u64) {
    for _ in 0..ms / 1_000 {
        world.wait(1_000);
        clients.iter().for_each(|at| world.send(*at));
    }
}

fn add_static(world: &mut World, style: Style, topics: &[&str]) -> usize {
    let at = world.add(style, topics);
    world.clients[at].instance = Some(Text::from("i"));
    at
}

fn add_pattern(world: &mut World, pattern: &str) -> usize {
    let at = world.add(Style::New, &[]);
    world.clients[at].pattern = Some(Text::from(pattern));
    at
}

#[test]
fn a_partition_moves_only_after_its_owner_has_confirmed() {
    let mut world = World::new(&[("t", 4)]);
    let a = world.add(Style::New, &["t"]);
    let b = world.add(Style::New, &["t"]);
    world.send(a);
    world.act(a);
    assert_eq!((world.loads(), world.clients[a].interval_ms), (vec![4, 0], 750), "the first heartbeat assigns");
    world.send(b);
    world.send(a);
    world.send(a);
    world.send(b);
    world.act(b);
    assert_eq!((world.loads(), world.clients[b].interval_ms), (vec![4, 0], 100));
    assert_eq!((world.clients[a].epoch, kind(&mut world)), (1, "consumer Reconciling".to_owned()));
    world.settle(&[a, b]);
    assert_eq!((world.loads(), world.clients[b].interval_ms), (vec![2, 2], 750));
    let described = world.describe();
    assert!(described.members.iter().all(|member| member.member_epoch == described.assignment_epoch));
    assert_eq!(kind(&mut world), "consumer Stable");
}

#[test]
fn a_settled_group_writes_nothing_even_after_a_restart() {
    let mut world = settled(&[Style::New, Style::New, Style::Cooperative]);
    let pair_count = world.harness.pair_count;
    world.put_topic("other", 1);
    stay(&mut world, &[0, 1, 2], 10_000);
    world.restart();
    stay(&mut world, &[0, 1, 2], 10_000);
    assert_eq!((world.harness.pair_count, errors(&world)), (pair_count, vec![]));
}

#[test]
fn a_mirror_expires_no_member_and_its_promotion_restarts_the_sessions() {
    for styles in [[Style::New; 2], [Style::Cooperative; 2]] {
        let mut world = settled(&styles);
        let pair_count = world.harness.pair_count;
        world.harness.groups.set_suspended(world.harness.now, NamespaceId::DEFAULT, true);
        world.wait(3_600_000);
        world.harness.groups.set_suspended(world.harness.now, NamespaceId::DEFAULT, false);
        stay(&mut world, &[0, 1], 10_000);
        assert_eq!((world.harness.pair_count, errors(&world)), (pair_count, vec![]));
        world.wait(3_600_000);
        assert!(world.harness.pair_count > pair_count, "silent members expire again");
    }
}

#[test]
fn each_answer_may_be_lost_and_the_broker_may_restart_before_each_request() {
    let mut world = World::new(&[("t", 6)]);
    for count in 1..=3 {
        world.add(Style::New, &["t"]);
        for at in (0..count).cycle().take(5 * count) {
            world.send_and_lose(at);
            world.restart();
            world.send_and_lose(at);
            world.send(at);
            world.act(at);
            assert_eq!(world.shared_partition(), None);
        }
        assert_eq!((world.loads(), errors(&world)), (vec![6 / count; count], vec![]));
    }
}

#[test]
fn a_silent_member_and_a_member_that_never_revokes_are_removed() {
    let mut world = settled(&[Style::New, Style::New]);
    stay(&mut world, &[0], SESSION_MS.into());
    assert_eq!(world.clients[0].told.as_ref().map(|told| told.len()), Some(4));
    world.send(1);
    assert_eq!(errors(&world), [25]);
    world.send(1);
    world.send(0);
    world.restart();
    world.clients[0].owned = (0..4).map(|index| (topic_id("t"), index)).collect();
    stay(&mut world, &[0, 1], REBALANCE_MS as u64 - 1_000);
    assert_eq!(world.describe().members.len(), 2);
    stay(&mut world, &[1], 2_000);
    assert_eq!(world.clients[1].told.as_ref().map(|told| told.len()), Some(4));
}

#[test]
fn kafka_19233_a_fenced_member_joins_again_with_its_id_in_any_state() {
    let mut world = settled(&[Style::New]);
    let b = add_static(&mut world, Style::New, &["t"]);
    // `b` awaits partitions, and `0` must revoke.
    for at in [b, 0, b, 0] {
        world.send(at);
        let old_epoch = world.clients[at].epoch;
        world.clients[at].start_afresh();
        world.send(at);
        assert!(world.clients[at].epoch > old_epoch);
        assert_eq!(commit(&mut world, at, old_epoch, "t", 0), 113);
    }
    world.settle(&[0, b]);
    assert_eq!((world.loads(), errors(&world)), (vec![2, 2], vec![]));
}

#[test]
fn dekaf_1348_a_static_member_returns_to_its_partitions_without_a_rebalance() {
    let mut world = settled(&[Style::New]);
    let old = add_static(&mut world, Style::New, &["t"]);
    world.settle(&[0, old]);
    let owned = world.clients[old].owned.clone();
    let new = add_static(&mut world, Style::New, &["t"]);
    world.send(new);
    assert_eq!(std::mem::take(&mut world.clients[new].errors), [111]);
    world.leave(old, -2);
    world.restart();
    world.settle(&[0]);
    assert_eq!((world.loads(), world.describe().members[1].member_epoch), (vec![2, 0, 0], -2));
    world.send(new);
    assert_eq!(world.clients[new].told, Some(owned));
    world.leave(new, -2);
    stay(&mut world, &[0], SESSION_MS.into());
    world.settle(&[0]);
    assert_eq!(world.loads(), [4, 0, 0]);
}

#[test]
fn a_suspended_member_holds_up_no_newcomer() {
    let mut world = World::new(&[("t", 4)]);
    let away = add_static(&mut world, Style::New, &["t"]);
    let b = world.add(Style::New, &["t"]);
    world.settle(&[away]);
    world.leave(away, -2);
    world.settle(&[b]);
    assert_eq!(world.loads(), [0, 2]);
}

#[test]
fn kafka_20066_an_older_epoch_commits_only_the_partitions_held_since() {
    let mut world = settled(&[Style::New]);
    let b = world.add(Style::New, &["t"]);
    world.settle(&[0, b]);
    let kept = world.clients[0].owned.first().unwrap().1;
    let given = world.clients[b].owned.first().unwrap().1;
    world.restart();
    let epoch = world.clients[0].epoch;
    let rows =
        [(0, 1, kept, 0), (0, 1, given, 113), (b, 2, given, 113), (0, epoch, kept, 0), (0, epoch + 1, kept, 113)];
    for (at, epoch, partition, code) in rows {
        assert_eq!(commit(&mut world, at, epoch, "t", partition), code, "{at} {epoch} {partition}");
    }
    assert_eq!(commit(&mut world, usize::MAX, -1, "t", 0), 25, "an operator must wait for an empty group");
    (0..2).for_each(|at| world.leave(at, -1));
    assert_eq!(commit(&mut world, usize::MAX, -1, "t", 0), 0);
}

#[test]
fn platformatic_267_and_kafka_20765_offsets_can_be_fetched_while_the_epoch_rises() {
    let mut world = settled(&[Style::New, Style::New, Style::New]);
    let id = world.clients[0].id.clone();
    let epoch = world.clients[0].epoch;
    assert_eq!(commit(&mut world, 0, epoch, "t", 0), 0);
    assert_eq!(fetch(&mut world, id.clone(), 1), (0, 1));
    assert_eq!(fetch(&mut world, id, epoch + 1), (113, 0));
    assert_eq!(fetch(&mut world, Text::from("stranger"), epoch), (25, 0));
    assert_eq!(fetch(&mut world, Text::EMPTY, -1), (0, 1));
}

#[test]
fn librdkafka_5485_a_member_that_outlives_its_group_joins_again() {
    let mut world = settled(&[Style::New]);
    world.wait(world.harness.settings.offsets_check_ms + 1);
    assert_eq!((kind(&mut world).as_str(), world.harness.pairs.len()), ("", 0));
    world.settle(&[0]);
    assert_eq!((world.loads(), errors(&world)), (vec![4], vec![25]));
}

#[test]
fn kafka_19431_an_assignment_never_has_an_unsubscribed_topic() {
    let mut world = World::new(&[("t", 4), ("u", 2)]);
    let name = Text::from("consumer.assignment.interval.ms");
    let alter = configs::Ask::Alter(configs::Alter {
        resource: configs::Resource { resource_type: configs::GROUP, resource_name: group() },
        operations: vec![configs::AlterOperation { name, operation: 0, value: Some(Text::from("2000")) }],
        is_complete: false,
        validate_only: false,
    });
    let ctx = Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection: ConnectionId(9) };
    let call = CoordinatorCall {
        now: world.harness.now,
        ctx: &ctx,
        request_id: RequestId(1),
        input: &alter.encode(),
        capacity: &Default::default(),
    };
    let decision = Configs::new().handle(call);
    world.harness.groups.observe(ShardChange::Followed(&decision.pairs[0]));
    let a = world.add(Style::New, &["t", "u"]);
    world.settle(&[a]);
    (world.clients[a].topics, world.clients[a].tells_all) = (vec![Text::from("u")], true);
    world.send(a);
    world.act(a);
    assert_eq!((topics_of(&world, a), kind(&mut world)), (vec!["u".to_owned()], "consumer Assigning".to_owned()));
}

#[test]
fn offsets_expire_only_for_topics_that_no_member_reads() {
    let settings = GroupSettings { offsets_retention_ms: 2_000, offsets_check_ms: 1_000, ..GroupSettings::default() };
    let mut world = World::with(settings, &[("t", 1), ("u", 1), ("v", 1)]);
    let a = add_pattern(&mut world, "u");
    world.clients[a].topics = vec![Text::from("t")];
    world.settle(&[a]);
    let codes = ["t", "u", "v"].map(|topic| commit(&mut world, a, 1, topic, 0));
    let topics = ["t", "u"].map(|name| NamedPartitionsOfTopic {
        topic_id: topic_id(name).0,
        name: name.into(),
        partitions: vec![0],
    });
    let delete = Ask::DeleteOffsets(DeleteOffsets { group: group(), topics: topics.into() });
    let Answer::DeletedOffsets(deleted) = world.send_unheard(&delete).remove(0) else { panic!() };
    assert!(codes == [0; 3] && deleted.topics.iter().all(|topic| topic.partitions[0].error_code == 86));
    stay(&mut world, &[a], 4_000);
    world.leave(a, -1);
    world.wait(1_500);
    assert_eq!(fetch(&mut world, Text::EMPTY, -1), (0, 2));
    world.wait(2_000);
    assert_eq!(kind(&mut world), "");
}

#[test]
fn a_node_that_still_knows_a_deleted_topic_is_told_to_find_the_coordinator() {
    let mut harness = World::new(&[("t", 1)]).harness;
    let old_id = topic_id("the former t").0;
    let partitions = vec![CommitPartition { partition: 0, offset: 7, leader_epoch: -1, metadata: Text::EMPTY }];
    let commit = Commit {
        group: group(),
        generation_id: -1,
        member_id: Text::EMPTY,
        group_instance_id: None,
        topics: vec![CommitTopic { topic_id: old_id, name: "t".into(), partitions }],
        is_staged: false,
    };
    let fetch = FetchOffsets {
        group: group(),
        topics: Some(vec![PartitionsOfTopic { topic_id: old_id, partitions: vec![0] }]),
        member_id: Text::EMPTY,
        member_epoch: -1,
        require_stable: false,
    };
    let topics = vec![NamedPartitionsOfTopic { topic_id: old_id, name: "t".into(), partitions: vec![0] }];
    let delete = DeleteOffsets { group: group(), topics };
    for ask in [Ask::Commit(commit.clone()), Ask::Advance(commit), Ask::FetchOffsets(fetch), Ask::DeleteOffsets(delete)]
    {
        let code = match harness.ask_verbatim(1, &ask).remove(0).2 {
            Answer::Committed(done) => done.topics[0].partitions[0].error_code,
            Answer::FetchedOffsets(fetched) => fetched.error_code,
            Answer::DeletedOffsets(deleted) => deleted.error_code,
            other => panic!("{other:?}"),
        };
        assert_eq!(code, ErrorCode::NotCoordinator.number(), "{ask:?}");
    }
    assert_eq!(harness.pair_count, 0);
}

#[test]
fn an_offset_committed_into_an_empty_group_has_a_whole_retention_period() {
    let settings = GroupSettings { offsets_retention_ms: 4_000, offsets_check_ms: 500, ..GroupSettings::default() };
    let mut world = World::with(settings, &[("t", 1), ("u", 1)]);
    let a = add_pattern(&mut world, "t");
    world.settle(&[a]);
    assert_eq!(commit(&mut world, a, 1, "t", 0), 0);
    world.leave(a, -1);
    world.wait(3_000);
    let nobody = world.clients.len();
    assert_eq!(commit(&mut world, nobody, -1, "u", 0), 0);
    world.wait(3_000);
    assert_eq!(fetch(&mut world, Text::EMPTY, -1), (0, 1));
    world.wait(2_000);
    assert_eq!(kind(&mut world), "");
}

#[test]
fn a_pattern_matches_whole_names_that_its_user_may_describe() {
    let mut world = World::new(&[("log-a", 1), ("log-b", 1), ("my-log-a", 1), ("log-ab", 1)]);
    let user = |names| Principal::with_rules("ann", [Rule::allow("ann", Action::Describe, auth::Kind::Topic, names)]);
    world.harness.principal = user(Names::Prefix("log-a".into()));
    let a = add_pattern(&mut world, "log-.|x");
    world.settle(&[a]);
    assert_eq!(topics_of(&world, a), ["log-a"]);
    world.harness.principal = user(Names::Any);
    stay(&mut world, &[a], 5_000);
    world.put_topic("x", 1);
    world.settle(&[a]);
    assert_eq!(topics_of(&world, a), ["log-a", "log-b", "x"]);
    (world.clients[a].pattern, world.clients[a].tells_all) = (Some(Text::EMPTY), true);
    world.settle(&[a]);
    assert_eq!(world.loads(), [0]);
}

#[test]
fn many_topics_are_matched_in_slices_and_a_restart_revokes_nothing_meanwhile() {
    let mut world = World::new(&[]);
    (0..6_000).for_each(|number| world.harness.put_topic(&format!("topic-{number:09}"), 1));
    let a = add_pattern(&mut world, ".*999");
    world.send(a);
    world.act(a);
    assert_eq!((world.loads(), world.clients[a].interval_ms), (vec![0], 100));
    world.settle(&[a]);
    let pair_count = world.harness.pair_count;
    world.restart();
    world.settle(&[a]);
    assert_eq!((world.loads(), world.harness.pair_count), (vec![6], pair_count));
    world.put_topic("z999", 1);
    world.send(a);
    world.act(a);
    assert_eq!(world.loads(), [7], "a new topic needs no scan");
}

#[test]
fn a_group_converts_in_both_directions_and_cooperative_members_keep_reading() {
    let mut world = settled(&[Style::Cooperative, Style::Cooperative]);
    let old_generation = world.clients[0].epoch;
    let new = world.add(Style::New, &["t"]);
    assert_eq!((kind(&mut world).as_str(), world.describe().error_code), ("classic Stable", 69));
    world.send(new);
    world.restart();
    assert_eq!(commit(&mut world, 0, old_generation, "t", 0), 0);
    world.settle(&[0, 1, new]);
    let types: Vec<i8> = world.describe().members.iter().map(|member| member.member_type).collect();
    assert_eq!(
        (types, world.loads().iter().sum::<usize>(), kind(&mut world)),
        (vec![0, 0, 1], 4, "consumer Stable".into())
    );
    assert_eq!(commit(&mut world, 0, 1_000, "t", 0), 22, "pull request 16145: a classic client does not know 113");

    world.leave(new, -1);
    assert_eq!(kind(&mut world), "classic PreparingRebalance");
    for at in 0..2 {
        let epoch = world.clients[at].epoch;
        assert_eq!(commit(&mut world, at, epoch, "t", 0), 0, "each member's own generation still counts");
    }
    world.settle(&[0, 1]);
    assert_eq!((world.loads(), errors(&world), kind(&mut world)), (vec![2, 2, 0], vec![], "classic Stable".into()));
}

#[test]
fn kafka_19546_and_20273_a_classic_successor_with_other_topics_gets_those_topics() {
    let mut world = settled(&[Style::Eager]);
    let old = add_static(&mut world, Style::New, &["t"]);
    world.settle(&[0, old]);
    world.leave(old, -2);
    let new = add_static(&mut world, Style::Eager, &["u"]);
    world.settle(&[new, 0]);
    assert_eq!((world.loads(), kind(&mut world)), (vec![4, 0, 2], "classic Stable".into()));
}

#[test]
fn kafka_19720_a_classic_successor_drops_the_pattern() {
    let mut world = settled(&[Style::New]);
    let old = add_static(&mut world, Style::New, &["t"]);
    world.clients[old].pattern = Some(Text::from("u"));
    world.settle(&[0, old]);
    assert!(topics_of(&world, old).contains(&"u".to_owned()));
    world.leave(old, -2);
    let new = add_static(&mut world, Style::Eager, &["t"]);
    world.settle(&[new, 0]);
    assert_eq!((world.loads(), topics_of(&world, new)), (vec![2, 0, 2], vec!["t".to_owned()]));
}

#[test]
fn an_empty_group_takes_the_kind_of_its_next_member_and_keeps_its_offsets() {
    let mut world = settled(&[Style::Eager]);
    assert_eq!(commit(&mut world, 0, 1, "t", 0), 0);
    let mut last_epoch = 1;
    for (last, style, expected) in [(0, Style::New, "consumer Stable"), (1, Style::Eager, "classic Stable")] {
        world.leave(last, -1);
        let next = world.add(style, &["t"]);
        world.settle(&[next]);
        world.restart();
        assert_eq!(
            (kind(&mut world).replace("Assigning", "Stable"), fetch(&mut world, Text::EMPTY, -1)),
            (expected.into(), (0, 1))
        );
        assert!(std::mem::replace(&mut last_epoch, world.clients[next].epoch) < last_epoch);
    }
}

#[test]
fn a_group_with_a_protocol_of_its_own_never_converts() {
    let mut world = World::new(&[("t", 4)]);
    let a = world.add(Style::Eager, &["t"]);
    let new = world.add(Style::New, &["t"]);
    world.send(a);
    world.send(a);
    // An assignment without partitions, and with user data, as Kafka Streams writes it.
    let assignment = Bytes::from_static(b"\0\0\0\0\0\0\0\0\0\x01x");
    world.clients[a].next = Next::Sync(vec![Assignment { member_id: world.clients[a].id.clone(), assignment }]);
    world.send(a);
    world.send(new);
    assert_eq!((errors(&world), kind(&mut world)), (vec![69], "classic Stable".into()));

    world.leave(a, -1);
    let connect = Ask::Join(Join {
        group: group(),
        member_id: Text::EMPTY,
        group_instance_id: None,
        fresh_member_id: Text::from("worker"),
        must_know_member_id: false,
        client_id: Text::EMPTY,
        client_host: Text::EMPTY,
        session_timeout_ms: SESSION_MS as i32,
        rebalance_timeout_ms: REBALANCE_MS,
        protocol_type: Text::from("connect"),
        protocols: vec![Protocol { name: Text::from("p"), metadata: Bytes::new() }],
        can_skip_assignment: false,
    });
    world.send_unheard(&connect);
    world.send(new);
    assert_eq!(errors(&world), [69, 69]);
    world.wait(SESSION_MS.into());
    world.send(new);
    assert!(matches!(&world.send_unheard(&connect)[..], [Answer::Joined(joined)] if joined.error_code == 23));
}

#[test]
fn a_share_group_refuses_both_protocols() {
    let mut world = World::new(&[("t", 4)]);
    let name = GroupName { namespace: NamespaceId::DEFAULT, group: group() };
    let pair = Head { kind: Kind::Share, epoch: 1, since_ms: 0 }.pair(&name);
    world.harness.pairs.insert(pair.key, pair.value.unwrap());
    world.restart();
    for style in [Style::New, Style::Eager] {
        let at = world.add(style, &["t"]);
        world.send(at);
    }
    assert_eq!((errors(&world), commit(&mut world, usize::MAX, -1, "t", 0)), (vec![69, 23], 69));
}

#[test]
fn members_and_partitions_are_bounded() {
    let settings = GroupSettings { members_max: 2, consumer_partitions_max: 6, ..GroupSettings::default() };
    let mut world = World::with(settings, &[("t", 4)]);
    let clients = [(); 3].map(|()| world.add(Style::New, &["t", "a"]));
    world.settle(&clients[..2]);
    world.send(clients[2]);
    world.put_topic("a", 4);
    world.settle(&clients[..2]);
    let of_t = world.clients.iter().flat_map(|client| &client.owned).filter(|(topic, _)| *topic == topic_id("t"));
    assert_eq!((of_t.count(), world.loads(), errors(&world)), (4, vec![3, 3, 0], vec![81]));
}

#[test]
fn without_capacity_no_member_joins_and_a_group_keeps_its_partitions() {
    let mut world = settled(&[Style::New, Style::New]);
    let full = Capacity::default().within(Bound { setting: "memory", bytes_max: 0, used_bytes: 0 });
    world.harness.capacity = full;
    let c = world.add(Style::New, &["t"]);
    world.send(c);
    world.put_topic("t", 100);
    world.leave(1, -1);
    world.settle(&[0]);
    assert_eq!((world.loads(), errors(&world)), (vec![4, 0, 0], vec![15]));
    world.harness.capacity = Capacity::default();
    stay(&mut world, &[0], 5_000);
    world.settle(&[0]);
    assert_eq!(world.loads(), [100, 0, 0]);
    world.leave(0, -1);
    assert_eq!((world.harness.groups.held_bytes(), world.harness.groups.timers.len()), (2, 1), "a name and the scan");
}
