// SPDX-License-Identifier: Apache-2.0
//! The rows of the matrix for RocketMQ's Remoting protocol, and the checks of signatures.
//!
//! Each row spells out its request: the code, fields as `name=value`, and a JSON body without spaces.

use super::{Case, SECRET, add_user, check, grant, start};
use crate::support::rocketmq_client::RocketMqClient;
use head_rocketmq::remoting::wire::{Frame, code, stored};
use ring::hmac;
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

fn attempt(case: &Case<'_>) -> Result<bool, String> {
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
    let (mut connection, signed) = (RocketMqClient::connect(&node), request("ann", "10"));
    for forged in [signed.clone().with_body("other"), signed.clone().with("properties", "x"), request("", "10")] {
        assert_eq!(connection.call(&signed).code, code::SUCCESS);
        assert_eq!(connection.call(&forged).code, code::NO_PERMISSION);
    }
}
