// SPDX-License-Identifier: Apache-2.0
//! Pulls, groups, locks and retries.

use super::world::*;
use crate::remoting::wire::{Frame, RESPONSE, code, stored};

#[test]
fn a_long_poll_ends_with_a_match_or_at_its_time() {
    let mut world = World::new();
    assert!(world.write(1, [pull("suspendTimeoutMillis=15000 subscription=b")]).is_empty());
    world.ok(send("a", "TAGS:a", ""));
    assert!(world.write(1, []).is_empty());
    world.ok(send("b", "TAGS:b", ""));
    assert_eq!(bodies(&world.call(1, pull("suspendTimeoutMillis=15000 queueOffset=2"))), "b");
    world.wait(14_999);
    assert!(world.write(1, []).is_empty());
    world.wait(1);
    assert_eq!(world.write(1, [])[0].code, code::PULL_NOT_FOUND);
}

#[test]
fn a_sql_pull_needs_the_subscription_of_its_heartbeat() {
    let mut world = World::new();
    world.write(0, [send("low", "a:1", ""), send("high", "a:2", "")]);
    let sql = |version| pull(&format!("sysFlag=0 expressionType=SQL92 subVersion={version}"));
    assert_eq!(world.call(0, sql(5)).code, code::SUBSCRIPTION_NOT_EXIST);
    world.ok(heartbeat("a"));
    assert_eq!(bodies(&world.ok(sql(5))), "high");
    assert_eq!(world.call(0, sql(6)).code, code::SUBSCRIPTION_NOT_LATEST);
}

#[test]
fn members_hear_of_every_change_and_of_nothing_else() {
    let mut world = World::new();
    let look = |world: &mut World| (world.pushes(0, 40).len(), world.ok(request(38, "")).body);
    world.write(0, [heartbeat("b"), heartbeat("b")]);
    world.call(1, heartbeat("a"));
    assert_eq!(look(&mut world), (2, r#"{"consumerIdList":["a","b"]}"#.into()));
    world.reconnect(1);
    assert_eq!(look(&mut world), (1, r#"{"consumerIdList":["b"]}"#.into()));
    world.call(1, heartbeat("silent"));
    for _ in 0..5 {
        world.wait(30_000);
        world.ok(heartbeat("b"));
    }
    assert_eq!(look(&mut world), (2, r#"{"consumerIdList":["b"]}"#.into()));
}

#[test]
fn a_lock_lasts_a_minute_or_until_its_connection_unlocks() {
    let mut world = World::new();
    let ask = |world: &mut World, code, id| {
        let body = format!(r#"{{"consumerGroup":"g","clientId":"{id}","mqSet":[{{"topic":"t","queueId":1}}]}}"#);
        world.ok(request(code, "").with_body(body)).body.contains(&b'1')
    };
    assert!(ask(&mut world, 41, "a"));
    world.reconnect(0);
    ask(&mut world, 42, "b");
    world.wait(59_999);
    assert!(!ask(&mut world, 41, "b"));
    world.wait(1);
    assert!(ask(&mut world, 41, "b"));
    ask(&mut world, 42, "b");
    assert!(ask(&mut world, 41, "a"));
}

#[test]
fn a_reset_interrupts_a_poll_and_outlasts_stale_commits() {
    let mut world = World::new();
    world.write(0, [send("a", "", ""), send("b", "", "queueId=1")]);
    world.call(1, heartbeat("a"));
    world.write(1, [pull("queueOffset=1 suspendTimeoutMillis=15000"), pull("queueId=1")]);
    world.ok(request(222, "timestamp=0 queueId=-1"));
    let interrupted = world.write(1, []).remove(0);
    world.call(1, request(15, "queueId=1 commitOffset=1"));
    world.wait(1_000);
    let later = world.call(1, pull("queueId=1 queueOffset=1 sysFlag=5 commitOffset=1"));
    for moved in [interrupted, later] {
        assert_eq!((moved.code, field(&moved, "nextBeginOffset")), (code::PULL_OFFSET_MOVED, "0"));
    }
    world.call(1, pull("queueOffset=1 sysFlag=5 commitOffset=1"));
    world.restart();
    assert_eq!(field(&world.ok(request(14, "queueId=1 setZeroIfNotFound=false")), "offset"), "0");
    assert_eq!(field(&world.ok(request(14, "")), "offset"), "1");
}

#[test]
fn retries_back_off_and_end_in_the_dead_letter_topic() {
    let mut world = World::new();
    world.ok(send("m", "", "queueId=3"));
    let send_back = |world: &mut World, from: &str| {
        let pulled = world.ok(pull(from));
        let offset = stored::read(&pulled.body).unwrap().last().unwrap().place.physical_offset;
        world.ok(request(36, &format!("offset={offset} delayLevel=0")));
    };
    for (from, delay_ms, before) in [("queueId=3", 10_000, ""), ("topic=%RETRY%g", 30_000, "m#1")] {
        send_back(&mut world, from);
        world.wait(delay_ms - 1);
        assert_eq!(world.stored("topic=%RETRY%g"), before);
        world.wait(50);
    }
    send_back(&mut world, "topic=%RETRY%g");
    world.ok(send("own", "DELAY:3", "topic=%RETRY%g reconsumeTimes=3"));
    assert_eq!(world.stored("topic=%DLQ%g"), "m#3 own#3");
}

#[test]
fn a_message_that_an_orderly_consumer_gives_up_is_a_dead_letter_at_the_maximum_count() {
    let mut world = World::new();
    let give_up = |body| send(body, "DELAY:1", "topic=%RETRY%g reconsumeTimes=1 maxReconsumeTimes=1");
    let lock = |group| {
        let body = format!(r#"{{"consumerGroup":"{group}","clientId":"c","mqSet":[{{"topic":"t","queueId":1}}]}}"#);
        request(41, "").with_body(body)
    };
    for frame in [lock("g2"), give_up("before"), lock("g"), give_up("locked")] {
        world.ok(frame);
    }
    world.wait(60_000);
    world.ok(give_up("after"));
    world.wait(2_000);
    assert_eq!([world.stored("topic=%RETRY%g"), world.stored("topic=%DLQ%g")], ["before#1 after#1", "locked#1"]);
}

#[test]
fn a_producer_cannot_redirect_the_resend_of_a_dead_letter() {
    let mut world = World::new();
    world.ok(send("m", "DLQ_ORIGIN_TOPIC:other", ""));
    let offset = stored::read(&world.ok(pull("")).body).unwrap()[0].place.physical_offset;
    world.ok(request(36, &format!("offset={offset} delayLevel=-1")));
    let letter = stored::read(&world.ok(pull("topic=%DLQ%g")).body).unwrap().remove(0).message;
    assert_eq!(["DLQ_ORIGIN_TOPIC", "RETRY_TOPIC"].map(|name| letter.properties.get(name)), [None, Some("t")]);
}

#[test]
fn an_operator_stops_a_running_group() {
    let mut world = World::new();
    world.ok(send("a", "", ""));
    for (readable, code) in [(true, 0), (false, code::NO_PERMISSION), (true, 0)] {
        world.ok(request(353, &format!("readable={readable}")));
        world.wait(1_000);
        assert_eq!(world.call(1, pull("")).code, code);
    }
}

#[test]
fn an_operators_request_ends_with_an_answer_a_timeout_or_a_disconnect() {
    let mut world = World::new();
    world.call(1, heartbeat("a"));
    world.write(0, [request(223, "")]);
    let answer = Frame { flag: RESPONSE, opaque: world.pushes(1, 221)[0].opaque, ..Frame::success() };
    world.write(1, [answer.with_body(r#"{"messageQueueTable":{{"queueId":0}:7},"consumerTable":{}}"#)]);
    assert_eq!(world.write(0, [request(307, "clientId=a")])[0].body, r#"{"consumerTable":{"a":{{"queueId":0}:7}}}"#);
    world.wait(15_000);
    assert_eq!(world.write(0, [request(307, "clientId=a")])[0].code, code::SYSTEM_ERROR);
    world.reconnect(1);
    assert_eq!(world.write(0, [])[0].code, code::SYSTEM_ERROR);
}
