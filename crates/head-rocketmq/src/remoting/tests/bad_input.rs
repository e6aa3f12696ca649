// SPDX-License-Identifier: Apache-2.0
//! Hostile clients get the protocol's answer and bounded memory, and other clients go on.

use super::world::*;
use crate::remoting::verbs;
use crate::remoting::wire::{Frame, code};
use contract::{Close, Session};
use model::compression::{Compression, compress};
use model::random::Random;

#[test]
fn an_impossible_length_closes_the_connection_at_once() {
    let mut world = World::new();
    let starts: [&[u8]; 6] = [
        &[1, 0, 0, 0],
        &[255; 4],
        &[0, 0, 0, 3],
        &[0, 0, 0, 9, 0, 0, 0, 6],
        &[0, 9, 0, 0, 0, 8, 0, 0],
        &[0, 0, 0, 9, 2, 0, 0, 1],
    ];
    for start in starts {
        world.clients[1].input.extend_from_slice(start);
        world.settle();
        assert!(matches!(world.clients[1].session.poll_close(), Some(Close::Fault(_))), "{start:?}");
        world.reconnect(1);
    }
}

#[test]
fn a_bad_request_gets_its_code_and_stores_nothing() {
    let mut world = World::new();
    let bomb = compress(Compression::Zstd, &vec![0; 9 << 20]).unwrap();
    let lying_batch = [&[0; 16][..], &[127, 255, 255, 255]].concat();
    for (frame, code) in [
        (request(9_999, ""), code::REQUEST_CODE_NOT_SUPPORTED),
        (Frame::new(310), code::SYSTEM_ERROR),
        (send("a", "", "topic=a/b"), code::INVALID_PARAMETER),
        (send("not zlib", "", "sysFlag=1"), code::MESSAGE_ILLEGAL),
        (send("a", "", "sysFlag=513 batch=true").with_body(bomb), code::MESSAGE_ILLEGAL),
        (send("a", "", "").with_body(vec![0; 5 << 20]), code::MESSAGE_ILLEGAL),
        (send("a", "", "sysFlag=1025"), code::MESSAGE_ILLEGAL),
        (send("a", "", "topic=SCHEDULE_TOPIC_XXXX"), code::NO_PERMISSION),
        (send("a", "", "topic=TRANS_CHECK_MAX_TIME_TOPIC"), code::NO_PERMISSION),
        (send("a", "", "batch=true").with_body(lying_batch), code::MESSAGE_ILLEGAL),
        (send("", "", "batch=true"), code::MESSAGE_ILLEGAL),
        (send("a", &"k:v,".repeat(9_000), ""), code::MESSAGE_ILLEGAL),
        (send("a", "TIMER_DELAY_SEC:9223372036854775807", ""), code::MESSAGE_ILLEGAL),
        (send("a", "TRAN_MSG:true", ""), code::MESSAGE_ILLEGAL),
        (pull("expressionType=SQL92 subscription=((a"), code::SUBSCRIPTION_PARSE_FAILED),
        (pull("queueId=4"), code::SYSTEM_ERROR),
        (pull("consumerGroup=g\0"), code::INVALID_PARAMETER),
        (request(34, "").with_body("[".repeat(100_000)), code::SYSTEM_ERROR),
    ] {
        assert_eq!(world.call(0, frame.clone()).code, code, "{:?}", frame.fields);
    }
    assert_eq!(world.call(0, pull("")).code, code::PULL_NOT_FOUND);
}

#[test]
fn every_verb_answers_extreme_numbers() {
    const NAMES: &str = "queueId queueOffset offset commitOffset commitLogOffset commitOrRollback maxMsgNums \
        maxMsgBytes maxNum sysFlag subVersion timestamp beginTimestamp endTimestamp delayLevel maxReconsumeTimes \
        invisibleTime index count topicSeq maxTopicNum groupSeq maxGroupNum key msgId extraInfo flag bornTimestamp \
        reconsumeTimes";
    let extremes = [-1, 1, i32::MAX.into(), u32::MAX.into(), i64::MIN.into(), i64::MAX.into(), i128::from(u64::MAX)];
    let mut world = World::new();
    let mut random = Random::new(1);
    for code in (0..4_000).chain(200_000..200_200).filter(|code| *code == 10 || verbs::find(*code).is_some()) {
        world.ok(send("a", "", ""));
        for _ in 0..60 {
            let mut value = || extremes.get(random.u64() as usize % 16).copied().unwrap_or(0);
            let fields: Vec<String> = NAMES.split(' ').map(|name| format!("{name}={}", value())).collect();
            assert_eq!(world.write(0, [request(code, &fields.join(" "))]).len(), 1, "{code} {fields:?}");
        }
    }
}

#[test]
fn ten_thousand_polls_of_a_client_that_reads_nothing_hold_bounded_memory() {
    let mut world = World::new();
    world.call(1, pull(""));
    let refused = world.write(1, vec![pull("suspendTimeoutMillis=30000"); 10_000]);
    assert_eq!(refused.iter().map(|response| response.code).collect::<Vec<_>>(), [code::FLOW_CONTROL; 10_000 - 8_192]);
    assert_eq!(world.call(1, heartbeat("a")).code, 0);
    world.clients[1].is_reading = false;
    world.ok(send("large", "", "").with_body(vec![0; 1 << 20]));
    let flooder = &world.clients[1].session;
    assert!((1 << 20..18 << 20).contains(&flooder.held_bytes()) && !flooder.wants_input());
    world.ok(pull(""));
}

#[test]
fn replies_to_a_client_that_reads_nothing_are_refused() {
    let mut world = World::new();
    world.call(1, heartbeat("a"));
    world.clients[1].is_reading = false;
    let reply =
        |id: u32| Frame { code: 324, ..send(&id.to_string(), "REPLY_TO_CLIENT:a", "") }.with_body(vec![0; 600_000]);
    let codes: Vec<i32> = (0..5).map(|id| world.call(0, reply(id)).code).collect();
    // One reply fills the session's output, and two replies fill the inbox.
    assert_eq!(codes, [0, 0, 0, code::SYSTEM_BUSY, code::SYSTEM_BUSY]);
    world.clients[1].is_reading = true;
    world.settle();
    assert_eq!(world.pushes(1, 326).len(), 3);
}
