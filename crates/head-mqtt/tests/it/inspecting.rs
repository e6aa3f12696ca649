// SPDX-License-Identifier: Apache-2.0
//! An operator's lists, and the removal of sessions and retained messages.

use crate::rig::Rig;
use crate::scripts::user;
use head_mqtt::Settings;
use head_mqtt::inspect::*;
use kernel::auth::{Action, Kind, Names, Principal, Rule};
use kernel::{Command, Reply};

fn ask<T: Answer>(rig: &mut Rig, by: &Principal, request: impl Into<Command>) -> T {
    let Reply::Coordinated(Ok(answer)) = rig.operate_as(by.clone(), request.into()) else { panic!("no answer") };
    assert!(answer.len() < 1 << 20, "a piece of {} bytes", answer.len());
    read(&answer).unwrap()
}

/// Returns all rows of a list, and the number of its chunks.
fn list<T: Answer>(rig: &mut Rig, by: &Principal, inquiry: impl Fn(Position) -> Inquiry) -> (Vec<T>, usize) {
    let mut rows = Vec::new();
    let mut count = 0;
    let mut next = Some(Position::new());
    while let Some(from) = next {
        let chunk: RowPage<T> = ask(rig, by, inquiry(from));
        rows.extend(chunk.rows.into_iter().map(|(_, row)| row));
        (count, next) = (count + 1, chunk.next);
    }
    (rows, count)
}

fn sessions(rig: &mut Rig) -> Vec<Session> {
    list(rig, &Principal::System, |from| Inquiry::Sessions { client_id: None, from }).0
}

fn retained(rig: &mut Rig, by: &Principal, filter: Option<&str>) -> (Vec<Retained>, usize) {
    list(rig, by, |from| Inquiry::Retained { filter: filter.map(Into::into), from })
}

fn end(rig: &mut Rig, by: &Principal, client_id: &str) -> Ended {
    ask(rig, by, Removal::Session { client_id: client_id.into() })
}

#[test]
fn a_list_has_each_clean_and_each_durable_session_once() {
    let mut rig = Rig::new(4, Settings::default());
    let ids: Vec<String> = (0..300).map(|number| format!("d{number}")).collect();
    for (id, options) in ids.iter().zip(["", "keep", "keep"].into_iter().cycle()) {
        rig.ask(id, &format!("connect id={id} {options}; subscribe 1 v1.0/+/{id}:1"));
    }
    assert!(sessions(&mut rig).iter().map(|session| &session.client_id).eq(&ids));
    let of = |client_id: Option<&str>, from| Inquiry::Subscriptions { client_id: client_id.map(Into::into), from };
    let (all, chunk_count): (Vec<Subscription>, _) = list(&mut rig, &Principal::System, |from| of(None, from));
    assert_eq!((all.len(), chunk_count, &*all[1].filter), (300, 2, "v1.0/+/d1"));
    assert_eq!(list::<Subscription>(&mut rig, &Principal::System, |from| of(Some("d1"), from)).0, all[1..2]);
}

#[test]
fn a_session_keeps_a_long_client_id_and_the_time_of_its_departure_through_a_crash() {
    let mut rig = Rig::new(4, Settings::default());
    rig.ask("a", "connect id=x^300 keep");
    rig.wait(2_000);
    rig.ask("a", "disconnect");
    rig.wait(5_000);
    rig.crash();
    let [session] = &sessions(&mut rig)[..] else { panic!("one session") };
    assert_eq!((&session.client_id, session.connection), (&"x".repeat(300), None));
    assert_eq!((session.disconnected_ms, session.expires_ms), (Some(1_700_000_002_000), None));
    assert_eq!(end(&mut rig, &Principal::System, &"x".repeat(300)), Ended::Done);
}

#[test]
fn an_ended_session_is_gone_with_its_shares_and_leaves_its_will() {
    let session = "connect id=a durable will=w:x will.delay=100; subscribe 1 t:1 $share/g/t:1";
    for (is_online, is_full) in [(true, false), (false, false), (true, true), (false, true)] {
        let mut rig = Rig::new(5, Settings::default());
        rig.ask("s", "connect id=s; subscribe 1 w:0");
        rig.ask("a", session);
        rig.set_disk(is_full.then_some(1 << 20));
        if !is_online {
            rig.cut("a");
        }
        assert_eq!(end(&mut rig, &Principal::System, "a"), Ended::Done);
        assert_eq!(rig.take("a").first().is_some_and(|line| line.starts_with("disconnect 98")), is_online);
        assert_eq!(rig.take("s"), ["publish w x"]);
        let totals: Totals = ask(&mut rig, &Principal::System, Inquiry::Totals);
        assert_eq!(totals, Totals { sessions: 1, connected: 1, subscriptions: 1, ..Totals::default() });
        assert_eq!(rig.shard().stats().queues, 1);
        rig.crash();
        assert_eq!(sessions(&mut rig), []);
    }
}

#[test]
fn ending_a_session_needs_the_right_to_delete_its_queue() {
    let mut rig = Rig::new(5, Settings::default());
    rig.ask("a", "connect id=a");
    for (action, expected) in [(None, Ended::NoSession), (Some(Action::Describe), Ended::Denied)]
        .into_iter()
        .chain([(Some(Action::Delete), Ended::Done)])
    {
        let rule = action.map(|action| Rule::allow("ann", action, Kind::Topic, Names::Literal("mqtt/a".into())));
        assert_eq!(end(&mut rig, &Principal::with_rules("ann", rule), "a"), expected);
        assert_eq!(rig.is_connected("a"), expected != Ended::Done);
    }
}

#[test]
fn retained_messages_are_listed_and_deleted_by_filter_and_by_right() {
    let mut rig = Rig::new(5, Settings::default());
    rig.ask("s", "connect id=s; subscribe 1 $SYS/broker/uptime:0");
    rig.ask("p", "connect id=p; publish $x/state é^600 retain; publish secret/state x retain");
    (0..2_100).for_each(|number| rig.send("p", &format!("publish log/{number} x retain")));
    (0..300).for_each(|number| rig.send("p", &format!("publish site/{number} x^2000 retain")));
    let (all, _) = retained(&mut rig, &Principal::System, None);
    assert_eq!((all.len(), all[0].payload.len(), all[0].payload_bytes), (2_402, 1_024, 1_200));
    let (states, chunk_count) = retained(&mut rig, &Principal::System, Some("+/state"));
    assert_eq!((states.len(), &*states[0].topic, chunk_count), (1, "secret/state", 1));

    let ann = user("ann", &["read:site/#", "read:log/7", "write:site/+"]);
    assert_eq!(retained(&mut rig, &ann, None).0.len(), 301);
    rig.set_disk(Some(1 << 20));
    let mut counts = (0, 0);
    let mut next = Some(Position::new());
    while let Some(from) = next {
        let deleted: Deleted = ask(&mut rig, &ann, Removal::Retained { filter: "#".into(), from });
        (counts, next) = ((counts.0 + deleted.count, counts.1 + deleted.kept_count), deleted.next);
    }
    assert_eq!(counts, (300, 1));
    rig.crash();
    let totals: Totals = ask(&mut rig, &Principal::System, Inquiry::Totals);
    assert_eq!((totals.retained, totals.retained_payload_bytes), (2_102, 3_301));
}

#[test]
fn a_start_with_a_clock_far_ahead_ends_no_session_and_no_retained_message() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let counts = |rig: &mut Rig| [sessions(rig).len(), retained(rig, &Principal::System, None).0.len()];
    let mut rig = Rig::new(5, Settings::default());
    rig.ask("a", "connect id=a session-expiry=600");
    rig.ask("a", "publish t x retain expiry=600; disconnect");
    rig.now.wall_ms += YEAR_MS;
    rig.crash();
    rig.wait(60_000);
    rig.now.wall_ms -= YEAR_MS;
    // This session's timer stands in for the retention check, which this rig leaves out.
    rig.ask("b", "connect id=b session-expiry=1; disconnect");
    rig.wait(2_000);
    assert_eq!(counts(&mut rig), [1, 1]);
    rig.wait(600_000);
    assert_eq!(counts(&mut rig), [0, 0]);
}
