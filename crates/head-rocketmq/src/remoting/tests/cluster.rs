// SPDX-License-Identifier: Apache-2.0
//! Sessions on node 0 of three, which outlive the owners of their shards.

use super::popping::pop;
use super::world::*;
use crate::remoting::wire::code;
use contract::{Event, Session, Stream};
use kernel::Reply;
use kernel::api::error::PublishError;
use model::NodeId;
use model::nodes::{Advertised, NodeEntry, NodeTable, ShardEntry};
use serde_json::{Value, json};
use std::sync::Arc;

const LOCK: i32 = 41;
const UNLOCK: i32 = 42;
const REBALANCE: i32 = 40;

fn cluster(owner: Option<u32>, leaving: &[u32]) -> World {
    let node = |id| {
        let host = format!("host{id}").into();
        let listeners = vec![Advertised { protocol: "rocketmq".into(), listener: "default".into(), host, port: 1 }];
        NodeEntry { id: NodeId(id), zone: None, pool: None, is_leaving: leaving.contains(&id), listeners }
    };
    let shards = vec![ShardEntry { owner: owner.map(NodeId), ..ShardEntry::default() }; 4];
    let table = NodeTable { local: NodeId(0), nodes: (0..3).map(node).collect(), shards, voters: Vec::new() };
    let mut world = World::new();
    world.shards.kernel.catalog = world.shards.kernel.catalog.with_nodes(Arc::new(table));
    world
}

fn change_owners(world: &mut World) {
    world.shards.restart();
    for Client { session, pushes, .. } in &mut world.clients {
        pushes.clear();
        for event in world.shards.losses(session.ctx().connection) {
            session.handle_event(world.shards.now, &world.shards.kernel.catalog, event);
        }
    }
    world.settle();
}

fn body(world: &mut World, code: i32) -> Value {
    serde_json::from_slice(&world.ok(request(code, "")).body).unwrap()
}

#[test]
fn a_route_names_the_owner_and_avoids_leaving_nodes() {
    let here = "127.0.0.1:9876";
    let cases: [(_, &[u32], _); 5] = [
        (Some(2), &[], "host2:1"),
        (None, &[], here),
        (Some(2), &[2], here),
        (Some(0), &[0], "host1:1"),
        (Some(1), &[0, 1, 2], here),
    ];
    for (owner, leaving, address) in cases {
        assert_eq!(body(&mut cluster(owner, leaving), 105)["brokerDatas"][0]["brokerAddrs"]["0"], address);
    }
}

#[test]
fn every_staying_node_takes_sends_under_its_own_name_unless_the_topic_is_ordered() {
    let mut world = cluster(Some(2), &[0]);
    let route = body(&mut world, 105);
    let rows =
        |list: &str, name: &str| Value::from_iter(route[list].as_array().unwrap().iter().map(|one| one[name].clone()));
    assert_eq!(rows("brokerDatas", "brokerAddrs"), json!([{"0": "host2:1", "2": "host1:1"}, {"0": "host1:1"}]));
    assert_eq!(rows("queueDatas", "brokerName"), json!(["broker-a", "broker-a-node-1"]));
    assert_eq!([rows("queueDatas", "perm"), rows("queueDatas", "writeQueueNums")], [json!([6, 2]), json!([4, 4])]);
    // `mqadmin createUser` visits every address of the cluster's members, and fails at the second one.
    assert_eq!(body(&mut world, 106)["brokerAddrTable"]["broker-a"]["brokerAddrs"], json!({"0": "host2:1"}));
    world.ok(request(17, "readQueueNums=4 writeQueueNums=4 perm=6 order=true"));
    assert_eq!(body(&mut world, 105)["queueDatas"].as_array().unwrap().len(), 1);
}

#[test]
fn a_client_with_two_connections_is_one_member_until_both_end() {
    let mut world = cluster(Some(1), &[]);
    world.write(0, [heartbeat("a")]);
    assert_eq!(world.pushes(0, REBALANCE).len(), 1);
    world.write(1, [heartbeat("a")]);
    assert_eq!(body(&mut world, 203)["connectionSet"].as_array().unwrap().len(), 1);
    world.reconnect(1);
    assert_eq!(world.pushes(0, REBALANCE).len(), 0);
}

#[test]
fn members_stay_in_their_group_without_a_rebalance_and_still_get_pushes() {
    let mut world = cluster(Some(1), &[]);
    world.write(0, [heartbeat("a")]);
    world.write(1, [heartbeat("b"), heartbeat("c")]);
    world.call(1, request(35, "clientID=c"));
    change_owners(&mut world);
    assert_eq!(body(&mut world, 38), json!({"consumerIdList": ["a", "b"]}));
    assert_eq!(world.pushes(0, REBALANCE).len(), 0);
    world.reconnect(1);
    assert_eq!(world.pushes(0, REBALANCE).len(), 1);
}

#[test]
fn the_next_owner_knows_exactly_the_locks_that_clients_still_trust() {
    let mut world = cluster(Some(1), &[]);
    let ask = |world: &mut World, code, id: &str, queue: u32| {
        let body = json!({"consumerGroup": "g", "clientId": id, "mqSet": [{"topic": "t", "queueId": queue}]});
        String::from_utf8_lossy(&world.ok(request(code, "").with_body(body.to_string())).body).contains("queueId")
    };
    assert!(ask(&mut world, LOCK, "a", 0));
    world.wait(30_000);
    assert!(ask(&mut world, LOCK, "a", 1) && ask(&mut world, LOCK, "a", 2));
    ask(&mut world, UNLOCK, "a", 2);
    change_owners(&mut world);
    assert_eq!([0, 1, 2].map(|queue| ask(&mut world, LOCK, "b", queue)), [true, false, true]);
}

#[test]
fn a_waiting_pull_goes_on_and_a_waiting_pop_ends_without_an_error() {
    let mut world = cluster(Some(1), &[]);
    assert!(world.write(1, [pull("suspendTimeoutMillis=20000"), pop("pollTime=20000")]).is_empty());
    change_owners(&mut world);
    assert_eq!(world.write(1, []).iter().map(|popped| popped.code).collect::<Vec<_>>(), [code::POLLING_TIMEOUT]);
    world.ok(send("a", "", ""));
    assert_eq!(world.write(1, []).iter().map(bodies).collect::<Vec<_>>(), ["a"]);
}

#[test]
fn a_refused_send_goes_out_again_a_few_times_but_a_send_in_doubt_never_does() {
    for (error, count, response, stored) in [
        (PublishError::NotOwner, 3, code::SUCCESS, "a"),
        (PublishError::NotOwner, 4, code::SYSTEM_BUSY, ""),
        (PublishError::LogFailed, 1, code::SYSTEM_ERROR, ""),
    ] {
        let mut world = cluster(Some(1), &[]);
        let now = world.shards.now;
        let catalog = &world.shards.kernel.catalog;
        let session = &mut world.clients[0].session;
        session.handle_input(now, catalog, &mut send("a", "", "").to_bytes()[..].into());
        for _ in 0..count {
            let request_id = session.poll_command().unwrap().request_id;
            session.handle_event(now, catalog, Event::Reply(request_id, Reply::Published(Err(error.clone()))));
        }
        let answer = world.write(0, []).remove(0);
        assert_eq!((answer.code, world.stored("").as_str()), (response, stored));
        assert_eq!(answer.remark.ends_with("the outcome is unknown"), error == PublishError::LogFailed);
    }
}
