// SPDX-License-Identifier: Apache-2.0
//! The stats below `$SYS/broker`, and the state that a bridge reports there.

use crate::rig::Rig;
use crate::scripts::user;
use head_mqtt::Settings;
use std::collections::BTreeMap;

const STATE: &str = "$SYS/broker/connection/edge.one/state";

/// The values that a new subscriber has after a moment.
fn stats(rig: &mut Rig) -> BTreeMap<String, String> {
    rig.send("reader", "connect id=reader; subscribe 1 $SYS/broker/#:0");
    rig.wait(10);
    let lines = rig.ask("reader", "disconnect");
    let pairs = lines.iter().filter_map(|line| line.strip_prefix("publish $SYS/broker/")?.split_once(' '));
    pairs.map(|(name, value)| (name.to_owned(), value.trim_end_matches(" retain").to_owned())).collect()
}

#[test]
fn a_load_is_an_average_for_each_minute_even_while_nobody_subscribes() {
    let mut rig = Rig::new(5, Settings::default());
    for _ in 0..600 {
        rig.ask("p", "connect id=p; publish t x; publish t x; disconnect");
        rig.wait(1_000);
    }
    let load = |stats: &BTreeMap<String, String>, name: &str| stats[name].parse::<f64>().unwrap().round();
    let busy = stats(&mut rig);
    // 120 for each minute, of which the longer windows have seen 1 - e^(-10/5) and 1 - e^(-10/15).
    let received = ["1min", "5min", "15min"].map(|window| load(&busy, &format!("load/publish/received/{window}")));
    assert_eq!((received, load(&busy, "load/connections/1min")), ([119.0, 104.0, 58.0], 61.0));
    rig.wait(600_000);
    let idle = stats(&mut rig);
    assert_eq!((&*idle["load/publish/received/1min"], load(&idle, "load/publish/received/5min")), ("0.01", 14.0));
}

#[test]
fn the_store_counts_retained_and_queued_messages_and_an_expired_session_leaves() {
    let mut rig = Rig::new(5, Settings::default());
    for number in 0..300 {
        rig.ask("s", &format!("connect id=s{number} session-expiry=60; subscribe 1 t:1; disconnect"));
    }
    rig.ask("s", "connect id=member durable; subscribe 1 $share/g/t:1; disconnect");
    rig.ask("p", "connect id=p; publish t abc qos=1 id=1 retain; disconnect");
    let names = ["store/messages/count", "messages/stored", "store/messages/bytes", "clients/expired"];
    let full = stats(&mut rig);
    assert_eq!(names.map(|name| &*full[name]), ["302", "302", "906", "0"]);
    rig.wait(61_000);
    let later = stats(&mut rig);
    assert_eq!(names.map(|name| &*later[name]), ["2", "2", "6", "300"]);
    let heap = |stats: &BTreeMap<String, String>, name: &str| stats[name].parse::<u64>().unwrap();
    assert!(heap(&later, "heap/current") < heap(&full, "heap/current") / 10, "{later:?}");
    assert_eq!(heap(&later, "heap/maximum"), heap(&full, "heap/current"));
}

#[test]
fn a_bridge_reports_its_state_and_gets_in_without_that_right() {
    for level in [3, 4, 5] {
        let mut rig = Rig::new(level, Settings::default());
        rig.users.insert("plain".into(), user("plain", &["read:#", "write:#"]));
        rig.users.insert("owner".into(), user("owner", &["write:$SYS/broker/connection/+/state"]));
        let bridge = |rig: &mut Rig, user: &str| {
            let connect = format!("connect id=edge.one name={user} password=x will={STATE}:0 will-qos=1 will-retain");
            let heard = rig.ask(user, &format!("{connect}; publish {STATE} 1 qos=1 id=1 retain; pingreq"));
            assert!(heard[0].starts_with("connack 00") && rig.is_connected(user), "{heard:?}");
        };
        let state = |rig: &mut Rig| stats(rig).remove("connection/edge.one/state");
        bridge(&mut rig, "plain");
        assert_eq!(state(&mut rig), None);
        rig.crash();
        assert_eq!(state(&mut rig), None);
        bridge(&mut rig, "owner");
        assert_eq!(state(&mut rig).as_deref(), Some("1"));
        rig.send("owner", "disconnect");
        // The rig stores no users, so the shard routes only the will of an anonymous client.
        for end in [|rig: &mut Rig| rig.cut("anonymous"), Rig::crash] {
            bridge(&mut rig, "anonymous");
            assert_eq!(state(&mut rig).as_deref(), Some("1"));
            end(&mut rig);
            assert_eq!(state(&mut rig).as_deref(), Some("0"));
        }
    }
}
