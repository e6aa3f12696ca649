// SPDX-License-Identifier: Apache-2.0
//! Runs the cases in `testdata/`, and checks that the cases name every normative statement.
//!
//! ```text
//! == TITLE                     starts a case, with a fresh broker
//! 3.1.1: IDS     5: IDS        runs the case in this version, and names the statements that the case checks
//! a > PACKET     a < PACKET    client a sends or receives (`lines.rs`). A final `...` matches any rest.
//! a connects OPTIONS           CONNECT and CONNACK without a session; `resumes` expects a session
//! a subscribes FILTERS         SUBSCRIBE and a successful SUBACK; connects first if necessary
//! a publishes TOPIC PAYLOAD    PUBLISH and its whole handshake; connects first if necessary
//! a fails CODE [PACKET]        the server closes, in MQTT 5 after DISCONNECT
//! a refused CODE PACKET        the server closes, in MQTT 5 after CONNACK
//! a drops                      the socket ends
//! wait MS, stall, sync, crash  moves the clock; stops or resumes the disk; loses all that is not durable
//! fill, free                   the disk becomes full, or has room again
//! ```
//! Text in `[brackets]` applies to MQTT 5 only, and text in `(parentheses)` to MQTT 3 only. A case fails if a client
//! receives a packet that the script does not expect. No tool rewrites the expectations.

use crate::rig::Rig;
use contract::settings::Values;
use contract::{Event, Session};
use head_mqtt::{Settings, topic};
use kernel::auth::{Action, Kind, Names, Principal, Rule};
use kernel::{Command, Ctx, Reply};
use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::sync::Arc;

const VERSIONS: [(&str, u8); 3] = [("3.1:", 3), ("3.1.1:", 4), ("5:", 5)];

macro_rules! scripts {
    ($($name:ident),*) => {
        const SCRIPTS: &[&str] = &[$(include_str!(concat!("testdata/", stringify!($name), ".txt"))),*];
        $(#[test]
        fn $name() {
            play(include_str!(concat!("testdata/", stringify!($name), ".txt")));
        })*
    };
}

scripts!(connecting, sessions, wills, publishing, delivering, subscribing, retained, shared, rights, malformed, full);

#[test]
fn every_normative_statement_has_a_test_or_a_reason() {
    let statements = include_str!("testdata/statements.txt");
    let transports = include_str!("../../../polylog/tests/it/head_mqtt/mod.rs");
    for version in ["3.1.1:", "5:"] {
        let listed = |text: &'static str, prefix: &str| -> Vec<&str> {
            let lines = text.lines().filter_map(|line| line.strip_prefix(prefix)?.strip_prefix(version));
            lines.flat_map(str::split_whitespace).collect()
        };
        let all: BTreeSet<&str> = listed(statements, "all ").into_iter().collect();
        let mut named: BTreeSet<&str> = SCRIPTS.iter().flat_map(|script| listed(script, "")).collect();
        named.extend(listed(transports, "/// MQTT "));
        for exempt in listed(statements, "exempt ") {
            assert!(named.insert(exempt), "{version} {exempt} has a test and needs no exemption");
        }
        assert_eq!(all.symmetric_difference(&named).collect::<Vec<_>>(), [&""; 0], "{version} missing or unknown");
    }
}

fn play(script: &str) {
    let mut failed = Vec::new();
    for case in script.split("\n== ").skip(1) {
        let (title, body) = case.split_once('\n').unwrap();
        let versions: Vec<_> = VERSIONS.iter().filter(|(name, _)| case.contains(&format!("\n{name}"))).collect();
        assert!(!versions.is_empty(), "{title}: the case names no version");
        for (name, level) in versions {
            if catch_unwind(|| play_case(body, *level)).is_err() {
                failed.push(format!("{name} {title}"));
            }
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

fn play_case(body: &str, level: u8) {
    let mut rig = Rig::new(level, Settings::default());
    let mut previous = "";
    for line in body.lines().filter(|line| !line.starts_with(['#', '3', '5'])).chain(["wait 0"]) {
        let (kept, dropped) = if level == 5 { (['[', ']'], ['(', ')']) } else { (['(', ')'], ['[', ']']) };
        let text = line.split(dropped).step_by(2).collect::<String>().replace(kept, "");
        let words: Vec<&str> = text.split_whitespace().collect();
        if !matches!(words[..], [] | [_, "<", ..] | [_, "fails", _]) {
            assert!(rig.heard.values().all(|lines| lines.is_empty()), "after `{previous}`: {:?}", rig.heard);
        }
        Step { rig: &mut rig, line }.take(&words);
        rig.run();
        previous = if words.is_empty() { previous } else { line };
    }
}

struct Step<'a> {
    rig: &'a mut Rig,
    line: &'a str,
}

impl Step<'_> {
    fn take(&mut self, words: &[&str]) {
        let rig = &mut *self.rig;
        match *words {
            [] => {}
            ["wait", ms] => rig.wait(ms.parse().unwrap()),
            [disk @ ("stall" | "sync")] => rig.shards.is_wal_stalled = disk == "stall",
            ["fill"] => rig.set_disk(Some(1 << 20)),
            ["free"] => rig.set_disk(None),
            ["crash"] => rig.crash(),
            ["level", level] => rig.level = level.parse().unwrap(),
            ["set", name, value] => *rig = Rig::new(rig.level, settings_with(name, value)),
            ["user", name, ref rules @ ..] => drop(rig.users.insert(name.into(), user(name, rules))),
            [verb @ ("delete" | "missing"), queue] => {
                let reply = rig.operate(Command::DeleteQueue { name: queue.into(), if_unused: false, if_empty: false });
                assert_eq!(matches!(reply, Reply::Done(Ok(_))), verb == "delete", "{}", self.line);
            }
            [client, "drops"] => rig.cut(client),
            [client, "becomes", name] => {
                let ctx = rig.client(client).connection.ctx().clone();
                let renewed = rig.users.get(name).map(|user| Arc::new(Ctx { principal: user.clone(), ..*ctx }));
                rig.event(client, Event::Access(renewed.ok_or(contract::login::Revocation::UserDeleted)));
            }
            [client, verb, ref rest @ ..] => self.talk(client, verb, &rest.join(" ")),
            _ => panic!("unknown step: {}", self.line),
        }
    }

    fn talk(&mut self, client: &str, verb: &str, rest: &str) {
        match verb {
            ">" => self.rig.send(client, rest),
            "<" => self.expect(client, rest),
            "connects" | "resumes" => {
                self.rig.send(client, &format!("connect {rest} id={client}"));
                self.expect(client, if verb == "resumes" { "connack present 00..." } else { "connack 00..." });
            }
            "subscribes" => {
                self.send_connected(client, &format!("subscribe 1 {rest}"));
                self.expect(client, "suback 1 0...");
            }
            "publishes" if !rest.contains("qos=") => self.send_connected(client, &format!("publish {rest}")),
            "publishes" if rest.contains("qos=1") => {
                self.send_connected(client, &format!("publish {rest} id=9"));
                let ack = self.rig.take(client);
                assert!(ack == ["puback 9"] || ack == ["puback 9 10"], "{}: {ack:?}", self.line);
            }
            "publishes" => {
                self.send_connected(client, &format!("publish {rest} id=9"));
                assert_eq!(self.rig.ask(client, "pubrel 9"), ["pubrec 9", "pubcomp 9"], "{}", self.line);
            }
            "fails" | "refused" => self.fail(client, verb == "refused", rest),
            _ => panic!("unknown step: {}", self.line),
        }
    }

    fn fail(&mut self, client: &str, is_first_packet: bool, rest: &str) {
        let (code, packet) = rest.split_at(2);
        if is_first_packet {
            self.rig.send(client, packet);
        } else if !packet.is_empty() {
            self.send_connected(client, packet);
        }
        if self.rig.level == 5 {
            self.expect(
                client,
                &format!("{} {code} explained", if is_first_packet { "connack" } else { "disconnect" }),
            );
        }
        self.expect(client, "closed");
    }

    fn send_connected(&mut self, client: &str, packet: &str) {
        if !self.rig.is_connected(client) {
            self.talk(client, "connects", "");
        }
        self.rig.send(client, packet);
    }

    fn expect(&mut self, client: &str, wanted: &str) {
        let got = self.rig.heard.get_mut(client).and_then(|lines| lines.pop_front()).unwrap_or_default();
        let is_right = wanted.strip_suffix("...").map_or(got == wanted, |start| got.starts_with(start));
        assert!(is_right, "{}: got `{got}`", self.line);
    }
}

fn settings_with(name: &str, value: &str) -> Settings {
    let values = Settings::LIST.iter().map(|setting| {
        (setting.name, setting.kind.read(if setting.name == name { value } else { setting.default }).unwrap())
    });
    Settings::from_values(&Values(values.collect()))
}

/// Makes a user from rules such as `read:a/#` and `write:b`.
pub fn user(name: &str, rules: &[&str]) -> Principal {
    let rule = |rule: &&str| {
        let (action, filter) = rule.split_once(':').unwrap();
        let topic = topic::exchange(filter.as_bytes());
        let filter = String::from_utf8(topic::key(filter)).unwrap();
        let names = Names::Keys { topic: topic.into(), filter: filter.into() };
        Rule::allow(name, if action == "read" { Action::Read } else { Action::Write }, Kind::Topic, names)
    };
    Principal::with_rules(name, rules.iter().map(rule))
}
