// SPDX-License-Identifier: Apache-2.0
//! Quotas hold on every path: tables of the ways by which a user's bytes and state enter the broker.
//!
//! `guest` is the user under test, because every protocol admits `guest` without a slow login. `ann` stands by.

mod bytes;
mod seams;
mod state;

use crate::support::mqtt_client::MqttClient;
use crate::support::process::{AS_GUEST, LONG, Node};
use crate::support::rocketmq_client::{self, RocketMqClient};
use head_rocketmq::remoting::wire::{Frame, code};
use ring::hmac;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;

const SECRET: &str = "the-secret-of-a-key";

/// `Err` holds the protocol's refusal.
type Outcome = Result<(), String>;

/// Sends `VERB path` with a JSON body as `guest`.
fn http(node: &Node, request: &str, body: &Value) -> Result<Value, String> {
    let mut stream = TcpStream::connect(node.http).unwrap();
    let body = body.to_string();
    stream.set_read_timeout(Some(LONG)).unwrap();
    let headers = format!("Host: localhost\r\n{AS_GUEST}\r\nConnection: close\r\nContent-Type: application/json");
    let request = format!("{request} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let status = &text[9..12];
    let body = text.split_once("\r\n\r\n").unwrap().1;
    if status < "300" { Ok(body.parse().unwrap_or_default()) } else { Err(format!("{status} {body}")) }
}

/// `None` removes the quota.
fn set_quota(node: &Node, (party, name): (&str, &str), measure: &str, amount: Option<u64>) {
    http(node, "POST /v1/quotas", &json!({ party: name, "limits": { measure: amount } })).unwrap();
}

/// Creates the topic `t` with two partitions, the queue `q`, the user `ann`, and a key for each user.
fn populate(node: &Node) {
    let everything = json!({ "configure": ".*", "write": ".*", "read": ".*" });
    for (request, body) in [
        ("PUT /v1/topics/t", json!({ "partition_count": 2 })),
        ("PUT /v1/queues/q", json!({})),
        ("PUT /v1/users/ann", json!({})),
        ("PUT /api/permissions/%2F/ann", everything),
        ("PUT /v1/users/ann/keys/k", json!({ "secret": SECRET })),
        ("PUT /v1/users/guest/keys/k", json!({ "secret": SECRET })),
    ] {
        http(node, request, &body).unwrap();
    }
}

/// A signed Remoting request. `fields` reads `name=value name=value`, with `:` and `,` inside the properties.
fn signed(user: &str, code: i32, fields: &str, body: &str) -> Frame {
    let usual = "topic=t queueId=0 sysFlag=0 flag=0 bornTimestamp=1 producerGroup=p";
    let fields = format!("{usual} {fields} AccessKey={user}").replace(':', "\u{1}").replace(',', "\u{2}");
    let fields: BTreeMap<&str, &str> = fields.split(' ').filter_map(|pair| pair.split_once('=')).collect();
    let text: String = fields.values().copied().chain([body]).collect();
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, SECRET.as_bytes());
    let frame = rocketmq_client::request(code, "").with_body(body.to_owned());
    let frame = fields.iter().fold(frame, |frame, (name, value)| frame.with(name, value));
    frame.with("Signature", model::base64::write(hmac::sign(&key, text.as_bytes()).as_ref()))
}

fn remoting(client: &mut RocketMqClient, request: &Frame) -> Outcome {
    match client.call(request) {
        Frame { code: code::SUCCESS | code::POLLING_TIMEOUT, .. } => Ok(()),
        Frame { code, remark, .. } => Err(format!("{code} {remark}")),
    }
}

/// Fails with the answer if that answer says "quota exceeded".
fn mqtt(client: &mut MqttClient, line: &str) -> Outcome {
    let answer = client.ask(line);
    assert_ne!(answer, "closed");
    if answer.split(' ').any(|word| word == "97") { Err(answer) } else { Ok(()) }
}
