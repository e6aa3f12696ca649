// SPDX-License-Identifier: Apache-2.0
//! The limits of a session, and every reason for which a session drops a message.

use crate::rig::Rig;
use crate::scripts::user;
use head_mqtt::Settings;
use kernel::Command;
use kernel::api::command::Origin;
use kernel::api::queue::Route;
use kernel::telemetry::drops::DropReason;
use model::batch::{self, NewRecord, Numbering};

const LIMIT: u64 = 1_000;

/// The durable session `a` subscribes to `t/#` and is away. The client `p` is connected.
fn away(settings: Settings, filter: &str) -> Rig {
    let mut rig = Rig::new(5, settings);
    rig.ask("a", &format!("connect id=a keep session-expiry=60; subscribe 1 {filter}:2; disconnect"));
    rig.ask("p", "connect id=p");
    rig
}

fn limited() -> Settings {
    Settings { queue_messages_max: Some(LIMIT), queue_qos0: true, ..Settings::default() }
}

fn flood(rig: &mut Rig, count: u64, line: &str) {
    (0..count).for_each(|_| rig.send("p", line));
    rig.take("p");
}

fn drops(rig: &Rig) -> Vec<(DropReason, u64)> {
    rig.shard().stats().drops.iter().collect()
}

/// Drops one message for this reason. `None` for a reason that no session causes by itself.
fn case(reason: DropReason) -> Option<Rig> {
    let mut rig = away(limited(), "t/#");
    let resume = |rig: &mut Rig, options: &str| rig.ask("a", &format!("connect id=a durable {options}"));
    match reason {
        DropReason::Overflow => flood(&mut rig, LIMIT + LIMIT / 8 + 1, "publish t/x x qos=1 id=1"),
        DropReason::Shed => flood(&mut rig, LIMIT / 8 + 1, "publish t/x x"),
        DropReason::Expired => {
            rig.ask("p", "publish t/x x qos=2 id=1 expiry=1");
            rig.wait(2_000);
            resume(&mut rig, "");
        }
        DropReason::Denied => {
            rig.users.insert("blind".into(), user("blind", &["read:other"]));
            rig.ask("p", "publish t/x x qos=1 id=1");
            resume(&mut rig, "name=blind password=p");
        }
        DropReason::TooLarge => {
            rig.ask("p", "publish t/x x^500 qos=1 id=1");
            resume(&mut rig, "size-max=100");
        }
        DropReason::BadName => {
            let batch = batch::build(&[NewRecord { key: Some("t.#".into()), ..NewRecord::default() }], Numbering::NONE);
            let route = Route::plain("amq.topic".into(), vec!["t.#".into()], batch, Origin::VERBATIM);
            rig.operate(Command::Route(Box::new(route)));
            resume(&mut rig, "");
        }
        DropReason::Deleted => {
            rig.ask("p", "publish t/x x qos=1 id=1");
            rig.wait(61_000);
        }
        DropReason::StorageFull => {
            rig.set_disk(Some(1 << 20));
            rig.ask("p", "publish t/x x");
        }
        DropReason::Refused
        | DropReason::NoMemory
        | DropReason::DeliveryLimit
        | DropReason::Rejected
        | DropReason::Unroutable
        | DropReason::Cycle
        | DropReason::NoKey
        | DropReason::Unreadable
        | DropReason::Purged
        | DropReason::Retention
        | DropReason::Recalled
        | DropReason::Invalid
        | DropReason::Duplicate
        | DropReason::Undecided => return None,
    }
    Some(rig)
}

#[test]
fn every_drop_of_a_session_has_its_reason_and_shows_under_sys() {
    for (reason, mut rig) in DropReason::ALL.iter().filter_map(|reason| Some((*reason, case(*reason)?))) {
        assert_eq!(drops(&rig), [(reason, 1)]);
        let heard = rig.ask("s", "connect id=s; subscribe 1 $SYS/broker/publish/messages/dropped:0");
        assert_eq!(heard[2], "publish $SYS/broker/publish/messages/dropped 1 retain", "{reason:?}");
    }
}

#[test]
fn qos_0_displaces_no_acknowledged_message_before_or_after_a_crash() {
    for (filter, qos) in [("t/#", 1), ("t/#", 2), ("$share/s/t/#", 1)] {
        let mut rig = away(limited(), filter);
        rig.ask("p", &format!("publish t/command OPEN qos={qos} id=7"));
        flood(&mut rig, LIMIT / 4, "publish t/reading 21");
        flood(&mut rig, LIMIT - 1, "publish t/command next qos=1 id=1");
        flood(&mut rig, 10, "publish t/reading 21");
        assert!(matches!(drops(&rig)[..], [(DropReason::Shed, _)]), "{filter}: {:?}", drops(&rig));
        rig.crash();
        let heard = rig.ask("a", "connect id=a durable");
        assert!(heard.iter().any(|line| line.starts_with("publish t/command OPEN")), "{filter} at QoS {qos}");
    }
}

#[test]
fn an_absent_client_that_wants_no_qos_0_costs_no_write() {
    let mut rig = away(Settings::default(), "t/#");
    let before = rig.shard().stats().applied;
    flood(&mut rig, 3, "publish t/x x");
    assert_eq!((rig.shard().stats().applied, drops(&rig)), (before, Vec::new()));
}

#[test]
fn a_record_of_another_protocol_counts_as_missed_by_its_arrival_and_not_by_its_timestamp() {
    let mut rig = away(Settings::default(), "other");
    rig.ask("a", "connect id=a durable; subscribe 2 t:0; disconnect");
    let command = |rig: &mut Rig, value: &'static str| {
        let record = NewRecord { key: Some("t".into()), value: Some(value.into()), ..NewRecord::default() };
        let batch = batch::build(&[record], Numbering::NONE);
        let route = Route::plain("amq.topic".into(), vec!["t".into()], batch, Origin::VERBATIM);
        rig.operate(Command::Route(Box::new(route)));
    };
    command(&mut rig, "stale");
    assert_eq!(rig.ask("a", "connect id=a durable").len(), 1, "only CONNACK");
    command(&mut rig, "fresh");
    assert_eq!(rig.take("a"), ["publish t fresh"]);
}

#[test]
fn a_session_of_an_earlier_start_gets_the_limit_that_follows_from_the_disk() {
    let mut rig = away(limited(), "t/#");
    rig.head.settings = Settings::default().into();
    rig.crash();
    rig.ask("a", "connect id=a durable; disconnect");
    let look = kernel::api::queue::DeclareQueue { name: "mqtt/a".into(), settings: None, by_policy: false };
    let kernel::Reply::Queue(Ok(queue)) = rig.operate(Command::DeclareQueue(look)) else { panic!("no queue") };
    let share = kernel::shard::BUCKET_BYTES / 10;
    assert_eq!(queue.object.settings.ledger.bytes_max, Some(share + share / 8));
}

#[test]
fn reconnects_and_wills_write_nothing_to_a_full_disk() {
    for options in ["will=t/w:x will-qos=1", "will=w:x will-retain", "keep session-expiry=60 will=t/w:x will-qos=1"] {
        let mut rig = away(Settings::default(), "t/#");
        let reconnect = |rig: &mut Rig| {
            assert!(rig.ask("d", &format!("connect id=d {options}; subscribe 1 in:1"))[0].starts_with("connack"));
            assert!(rig.is_connected("d"), "{options}");
            rig.cut("d");
            rig.wait(1_500);
        };
        reconnect(&mut rig);
        rig.set_disk(Some(1 << 20));
        reconnect(&mut rig);
        let before = rig.shard().stats().applied;
        (0..20).for_each(|_| reconnect(&mut rig));
        assert_eq!(
            (rig.shard().stats().applied, drops(&rig)),
            (before, vec![(DropReason::StorageFull, 20)]),
            "{options}"
        );
    }
}
