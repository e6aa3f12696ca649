// SPDX-License-Identifier: Apache-2.0
//! Sends, delays and transactions.

use super::world::*;
use crate::ids;
use crate::remoting::wire::{Frame, code, stored};
use kernel::auth::Principal;

const HALF: &str = "TRAN_MSG:true,PGROUP:p";

fn end(sent: &Frame, decision: i32) -> Frame {
    let (number, id) = (ids::physical_offset_in(field(sent, "msgId")).unwrap(), field(sent, "transactionId"));
    request(37, &format!("commitLogOffset={number} msgId={id} commitOrRollback={decision}"))
}

#[test]
fn the_sends_of_one_read_share_a_batch_for_each_queue() {
    let mut world = World::new();
    let sends =
        (0..6).map(|opaque| Frame { opaque, ..send(&opaque.to_string(), "", &format!("queueId={}", opaque % 2)) });
    let responses = world.write(0, sends);
    assert_eq!((responses.len(), world.publish_count), (6, 2));
    for sent in responses {
        assert_eq!(field(&sent, "queueOffset"), (sent.opaque / 2).to_string());
        let view = request(33, &format!("topic= offset={}", ids::physical_offset_in(field(&sent, "msgId")).unwrap()));
        assert_eq!(bodies(&world.ok(view)), sent.opaque.to_string());
    }
}

#[test]
fn a_refused_send_does_not_fail_its_neighbours() {
    let mut world = World::new();
    world.ok(request(17, "readQueueNums=1 writeQueueNums=1 perm=6 attributes=+cleanup.policy=COMPACTION"));
    let responses = world.write(0, [send("a", "KEYS:a", ""), send("b", "", ""), send("c", "KEYS:c", "")]);
    assert_eq!(responses.iter().filter(|response| response.code == code::MESSAGE_ILLEGAL).count(), 1);
    assert_eq!(world.stored(""), "a c");
}

#[test]
fn an_operator_turns_the_creation_of_topics_off_for_good() {
    let mut world = World::new();
    world.ok(send("a", "", "topic=new"));
    assert_eq!(world.call(0, request(25, "").with_body("storePathRootDir=/")).code, code::REQUEST_CODE_NOT_SUPPORTED);
    world.ok(request(25, "").with_body("autoCreateTopicEnable=false\nenablePropertyFilter=true"));
    world.restart();
    assert_eq!(world.call(0, send("a", "", "topic=newer")).code, code::TOPIC_NOT_EXIST);
    assert_eq!(world.call(0, request(105, "topic=TBW102")).code, code::TOPIC_NOT_EXIST);
}

#[test]
fn a_topics_perm_stops_sends_and_pulls() {
    let mut world = World::new();
    for (perm, codes) in [(2, [0, code::NO_PERMISSION]), (4, [code::NO_PERMISSION, 0])] {
        world.ok(request(17, &format!("readQueueNums=4 writeQueueNums=4 perm={perm}")));
        assert_eq!([send("a", "", ""), pull("")].map(|frame| world.call(0, frame).code), codes);
    }
}

#[test]
fn a_delay_and_a_recall_survive_a_restart() {
    let mut world = World::new();
    world.ok(send("level", "DELAY:3", "queueId=3"));
    world.ok(send("timer", "TIMER_DELAY_MS:4000", "queueId=3"));
    let recalled = world.ok(send("recalled", "TIMER_DELAY_SEC:4", "queueId=3"));
    let recall = request(370, &format!("recallHandle={}", field(&recalled, "recallHandle")));
    assert_eq!(field(&world.ok(recall.clone()), "msgId"), "recalled");
    world.restart();
    for (wait_ms, stored) in [(3_999, ""), (50, "timer"), (6_000, "timer level")] {
        world.wait(wait_ms);
        assert_eq!(world.stored("queueId=3"), stored);
    }
    assert_eq!(world.call(0, recall).remark, "recall failed, timestamp invalid");
}

#[test]
fn a_half_message_is_published_once_across_repeats_and_restarts() {
    let mut world = World::new();
    let [kept, again, dropped] = ["kept", "kept", "dropped"].map(|body| world.ok(send(body, HALF, "queueId=2")));
    assert_eq!(field(&kept, "msgId"), field(&again, "msgId"));
    world.restart();
    assert_eq!(world.stored("queueId=2"), "");
    world.ok(end(&dropped, 12));
    world.write(0, [end(&kept, 8), end(&kept, 8)]);
    world.restart();
    world.write(0, [end(&kept, 8), end(&dropped, 8), heartbeat("a")]);
    world.wait(60_000);
    assert_eq!((world.stored("queueId=2").as_str(), world.pushes(0, 39).len()), ("kept", 0));
}

#[test]
fn an_undecided_message_is_checked_fifteen_times_and_can_be_resumed() {
    let mut world = World::new();
    world.ok(send("half", HALF, ""));
    // Checks without a producer do not count.
    world.wait(3_600_000);
    world.restart();
    for _ in 0..20 {
        world.ok(heartbeat("a"));
        world.wait(30_000);
    }
    assert_eq!(world.pushes(0, 39).iter().map(bodies).collect::<Vec<_>>(), ["half"; 15]);
    let undecided = world.ok(pull("topic=TRANS_CHECK_MAX_TIME_TOPIC"));
    world.ok(request(323, &format!("msgId={:032X}", stored::read(&undecided.body).unwrap()[0].place.physical_offset)));
    world.wait(6_000);
    let check = world.pushes(0, 39).remove(0);
    world.ok(Frame { code: 37, flag: 0, ..check }.with("commitOrRollback", 8));
    assert_eq!(world.stored(""), "half");
}

#[test]
fn a_stranger_in_the_producer_group_neither_sees_nor_decides_a_half_message() {
    let mut world = World::new();
    world.clients[1].principal = Principal::with_rules("stranger", []);
    assert_eq!(world.call(1, heartbeat("spy")).code, code::NO_PERMISSION);
    assert!(world.ok(request(204, "producerGroup=p")).body.escape_ascii().to_string().contains("spy"));
    let sent = world.ok(send("secret", HALF, ""));
    world.wait(60_000);
    assert!(world.pushes(1, 39).is_empty());
    assert_eq!([8, 12].map(|decision| world.call(1, end(&sent, decision)).code), [code::NO_PERMISSION; 2]);
}

#[test]
fn deleting_a_topic_deletes_its_half_messages_and_offsets() {
    let mut world = World::new();
    let sent = world.ok(send("half", HALF, ""));
    world.ok(request(15, "commitOffset=7"));
    world.ok(request(215, ""));
    world.ok(send("new", "", ""));
    world.restart();
    assert_eq!(world.call(0, end(&sent, 8)).code, code::SYSTEM_ERROR);
    assert_eq!(world.call(0, request(14, "setZeroIfNotFound=false")).code, code::QUERY_NOT_FOUND);
}
