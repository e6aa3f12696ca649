// SPDX-License-Identifier: Apache-2.0
//! Every live setting changes the behaviour of a running broker. The broker's own list decides which need a probe.

mod kafka;
mod others;
mod rocketmq;

use super::admin::Broker;
use crate::support::process::{Node, until};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// `NAME=VALUE`, and a function that is true only under that value. Further pairs are set before that value.
type Probe = (&'static str, fn(&Trial) -> bool);

/// Shorter than every default time that a probe lowers, so that no default can cause the awaited event.
const PATIENCE: Duration = Duration::from_secs(8);
/// The run without the value waits this long for an event that must not come.
const CONTROL_PATIENCE: Duration = Duration::from_millis(50);
/// These act only in a stop. This test ends with the first, and the cluster of `central_settings.rs` with the second.
const PROBED_BY_A_STOP: [&str; 2] = ["shutdown.drain_ms", "rocketmq.stop_delay_ms"];

/// One run of a probe.
struct Trial<'a> {
    broker: &'a Broker,
    node: &'a Node,
    /// An unused name for topics, groups and clients.
    name: String,
    patience: Duration,
}

impl Trial<'_> {
    fn sees(&self, mut event: impl FnMut() -> bool) -> bool {
        let began = Instant::now();
        let mut is_seen = false;
        until(|| {
            is_seen = event();
            is_seen || began.elapsed() > self.patience
        });
        is_seen
    }

    fn sees_in_log(&self, field: &str, text: &str) -> bool {
        self.sees(|| self.node.log().iter().any(|line| line[field] == text))
    }

    /// Whether the broker sends `text` this often.
    fn hears(&self, stream: &TcpStream, text: &str, count: usize) -> bool {
        let mut heard = Vec::new();
        self.sees(|| {
            read_available(stream, &mut heard);
            String::from_utf8_lossy(&heard).matches(text).count() >= count
        })
    }

    fn sees_close(&self, stream: &TcpStream) -> bool {
        self.sees(|| read_available(stream, &mut Vec::new()))
    }

    fn topic(&self) -> Value {
        self.broker.ok(&format!("GET /v1/topics/{}", self.name))
    }
}

/// Returns true if the broker has closed the connection.
fn read_available(mut stream: &TcpStream, bytes: &mut Vec<u8>) -> bool {
    stream.set_nonblocking(true).unwrap();
    !stream.read_to_end(bytes).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split(' ').map(|pair| pair.split_once('=').unwrap())
}

#[test]
fn every_live_setting_changes_the_behaviour_of_a_running_broker() {
    let broker = &Broker::start();
    let node = &broker.node;
    let probes = [kafka::PROBES, others::PROBES, rocketmq::PROBES].concat();
    let listed = broker.ok("GET /v1/settings");
    let live = listed["settings"].as_array().unwrap().iter().filter(|row| row["scope"] == "live");
    let live: BTreeSet<_> = live.map(|row| row["name"].as_str().unwrap()).collect();
    let probed = probes.iter().map(|(text, _)| pairs(text).next().unwrap().0).chain(PROBED_BY_A_STOP).collect();
    let unmatched: Vec<_> = live.symmetric_difference(&probed).collect();
    assert!(unmatched.is_empty(), "each live setting needs a probe: {unmatched:?}");
    assert!(live.len() >= 60, "{}", live.len());

    broker.ok("PUT /v1/topics/web {}");
    let mut revision = 0;
    let mut values = Map::new();
    let mut set_only = |wanted: &[(&str, &str)]| {
        values.values_mut().for_each(|value| *value = Value::Null);
        values.extend(wanted.iter().rev().map(|(name, value)| ((*name).to_owned(), json!(value))));
        let change = json!({ "revision": revision, "values": values });
        revision = broker.ok(&format!("POST /v1/settings {change}"))["to"].as_u64().unwrap();
        until(|| node.stat("polylog_settings_revision") == revision);
    };
    let mut wrong = Vec::new();
    for (number, (text, probe)) in probes.into_iter().enumerate() {
        println!("{text}");
        let wanted: Vec<_> = pairs(text).collect();
        set_only(&wanted[1..]);
        if probe(&Trial { broker, node, name: format!("before-{number}"), patience: CONTROL_PATIENCE }) {
            wrong.push(format!("the probe is true without {text}"));
        }
        set_only(&wanted);
        if !probe(&Trial { broker, node, name: format!("after-{number}"), patience: PATIENCE }) {
            wrong.push(format!("{text} has no effect"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    set_only(&[("shutdown.drain_ms", "0")]);
    let _deaf = kafka::deaf_client(&Trial { broker, node, name: "stop".to_owned(), patience: PATIENCE });
    let began = Instant::now();
    node.signal("-TERM");
    node.logged(&[("message", "closing connections with unfinished requests")]);
    assert!(began.elapsed() < Duration::from_secs(2), "the node has waited for the default of shutdown.drain_ms");
}
