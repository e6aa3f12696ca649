// SPDX-License-Identifier: Apache-2.0
//! The rows of the matrix for RocketMQ's Remoting protocol, and the checks of signatures.
//!
//! Each row spells out its request: the code, fields as `name=value`, and a JSON body without spaces.

use super::{Case, SECRET, add_user, check, grant, start};
use crate::support::rocketmq_client::RocketMqClient;
use head_rocketmq::remoting::wire::{Frame, code, stored};
use ring::hmac;
use serde_json::json;
use std::collections::BTreeMap;

/// The fields that a row need not repeat.
const USUAL: &str = "topic=own-topic consumerGroup=own-group group=own-group queueId=0 queueOffset=0 maxMsgNums=1 \
    sysFlag=4 flag=0 bornTimestamp=0 commitOffset=0 timestamp=0 invisibleTime=1000 delayLevel=1 readQueueNums=1 \
    writeQueueNums=1 perm=6 key=k maxNum=1 beginTimestamp=0 endTimestamp=1";

/// An empty user leaves the request unsigned.
pub fn request(user: &str, row: &str) -> Frame {
    let row = row.replace("^A", "\u{1}").replace("^B", "\u{2}");
    let pairs = USUAL.split(' ').chain(row.split(' ')).filter_map(|pair| pair.split_once('='));
    let fields: BTreeMap<&str, &str> = pairs.chain([("AccessKey", user)]).collect();
    let body = row.split(' ').find(|word| word.starts_with('{')).unwrap_or("body");
    let signed: String = fields.values().copied().chain([body]).collect();
    let signature =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, SECRET.as_bytes()), signed.as_bytes());
    let frame = Frame::new(row.split(' ').next().unwrap().parse().unwrap()).with_body(body.to_owned());
    let frame = fields.iter().rev().fold(frame, |frame, (name, value)| frame.with(name, value));
    frame.with("Signature", model::base64::write(signature.as_ref()))
}

pub(super) fn attempt(case: &Case<'_>) -> Result<bool, String> {
    let mut row = case.operation.replace("NAME", case.name);
    if row.contains("PHYSICAL") {
        let pulled = RocketMqClient::connect(case.node).call(&request("", &format!("11 topic={}", case.name)));
        row = row.replace("PHYSICAL", &stored::read(&pulled.body).unwrap()[0].place.physical_offset.to_string());
    }
    let request = request(case.user, &row);
    let response = RocketMqClient::connect(case.node).call(&request);
    match response.code {
        code::SUCCESS if request.code == 206 => Ok(String::from_utf8_lossy(&response.body).contains(case.name)),
        // These codes show that the request passed the check.
        code::SUCCESS | code::QUERY_NOT_FOUND | code::CONSUMER_NOT_ONLINE | code::SUBSCRIPTION_GROUP_NOT_EXIST => {
            Ok(true)
        }
        code::NO_PERMISSION | code::TOPIC_NOT_EXIST => Ok(false),
        other => Err(format!("{other} {}", response.remark)),
    }
}

#[test]
fn every_user_gets_the_verdicts_of_the_table() {
    let (_dir, node) = start();
    check(&node, "remoting", attempt);
}

#[test]
fn a_signature_covers_one_request_with_all_its_fields_and_its_body() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic");
    grant(&node, "guest", "deny all topic");
    let mut connection = RocketMqClient::connect(&node);
    let signed = request("ann", "10");
    for forged in [signed.clone().with_body("other"), signed.clone().with("properties", "x"), request("", "10")] {
        assert_eq!(connection.call(&signed).code, code::SUCCESS);
        assert_eq!(connection.call(&forged).code, code::NO_PERMISSION);
    }
}

#[test]
fn a_route_may_sign_the_constant_that_ons_client_does_not_send() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic");
    let mut connection = RocketMqClient::connect(&node);
    assert_eq!(connection.call(&request("ann", "10")).code, code::SUCCESS);
    for (row, expected) in [("105 split=^A", code::SUCCESS), ("10 split=^A", code::NO_PERMISSION)] {
        let signed = request("ann", row);
        let sent = signed.fields.iter().filter(|(name, _)| *name != "split");
        let frame = sent.fold(Frame::new(signed.code), |frame, (name, value)| frame.with(name, value));
        assert_eq!(connection.call(&frame.with_body(signed.body.clone())).code, expected, "{row}");
    }
}

#[test]
fn a_wrong_secret_gets_only_the_templates_route_so_that_the_send_names_the_cause() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic");
    let mut connection = RocketMqClient::connect(&node);
    let responses = ["105", "105 topic=TBW102", "10"].map(|row| connection.call(&request("ann", row).with_body("x")));
    assert_eq!(responses.each_ref().map(|one| one.code), [code::NO_PERMISSION, code::SUCCESS, code::NO_PERMISSION]);
    assert!(responses[2].remark.contains("signature"));
}

#[test]
fn the_narrowest_acl_entry_wins_but_never_over_a_rule_that_denies() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    let mut connection = RocketMqClient::connect(&node);
    let entries =
        "Topic:*/All/Deny Group:*/All/Deny Topic:own-topic/Pub/Allow Topic:own-*/Sub/Allow Group:own-group/Sub/Allow";
    for entry in entries.split(' ') {
        let [resource, action, decision] = entry.split('/').collect::<Vec<_>>()[..] else { panic!("{entry}") };
        let entry = json!({"resource": resource, "actions": [action], "decision": decision});
        let row = format!("3006 subject=User:ann {}", json!({"policies": [{"entries": [entry]}]}));
        assert_eq!(connection.call(&request("", &row)).code, code::SUCCESS);
    }
    let call = |row: &str| RocketMqClient::connect(&node).call(&request("ann", row));
    let heartbeat = r#"34 {"clientID":"c","consumerDataSet":[{"groupName":"own-group"}]}"#;
    for row in ["10", heartbeat, "105 topic=%RETRY%own-group", "105 topic=DefaultCluster_REPLY_TOPIC"] {
        assert_eq!(call(row).code, code::SUCCESS, "{row}");
    }
    let offset = stored::read(&call("11").body).unwrap()[0].place.physical_offset;
    for level in [1, -1] {
        assert_eq!(call(&format!("36 offset={offset} delayLevel={level}")).code, code::SUCCESS);
    }
    assert_eq!(
        stored::read(&call("11 topic=%RETRY%own-group sysFlag=6 suspendTimeoutMillis=30000").body).unwrap().len(),
        1
    );
    let reply = "324 topic=DefaultCluster_REPLY_TOPIC properties=REPLY_TO_CLIENT^Anobody";
    assert_eq!(call(reply).code, code::CONSUMER_NOT_ONLINE);
    for row in ["10 topic=own-other", "11 topic=other", "11 topic=%DLQ%own-group", "11 consumerGroup=other"] {
        assert_eq!(call(row).code, code::NO_PERMISSION, "{row}");
    }
    assert_eq!(connection.call(&request("", "10 topic=RMQ_SYS_TRACE_TOPIC")).code, code::SUCCESS);
    for (words, expected) in [
        ("allow read topic prefix=RMQ", code::NO_PERMISSION),
        ("allow read topic name=RMQ_SYS_TRACE_TOPIC", code::SUCCESS),
        ("deny read topic name=other", code::NO_PERMISSION),
    ] {
        grant(&node, "ann", words);
        assert_eq!(call("11 topic=RMQ_SYS_TRACE_TOPIC").code, expected, "{words}");
    }
    grant(&node, "ann", "allow write topic prefix=new");
    grant(&node, "ann", "deny create topic");
    assert_eq!([call("10").code, call("10 topic=new").code], [code::SUCCESS, code::NO_PERMISSION]);
    grant(&node, "ann", "deny write topic");
    assert_eq!([call("10").code, call(reply).code], [code::NO_PERMISSION; 2]);
}

#[test]
fn a_repeated_field_is_signed_once_and_its_repeat_counts_for_nothing() {
    let (_dir, node) = start();
    add_user(&node, "ann");
    grant(&node, "ann", "allow all topic");
    let mut connection = RocketMqClient::connect(&node);
    assert_eq!(connection.call(&request("ann", "10").with("topic", "forged")).code, code::SUCCESS);
    let routes = ["105", "105 topic=forged"].map(|row| connection.call(&request("ann", row)).code);
    assert_eq!(routes, [code::SUCCESS, code::TOPIC_NOT_EXIST]);
}
