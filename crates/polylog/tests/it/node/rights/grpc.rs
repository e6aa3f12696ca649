// SPDX-License-Identifier: Apache-2.0
//! RocketMQ's gRPC methods, with signed calls.

use super::{Case, OWN_TOPIC, SECRET, check, start};
use crate::head_rocketmq::grpc::{connect, named};
use head_rocketmq::grpc::Code;
use head_rocketmq::grpc::messages::*;

#[test]
fn every_grpc_method_obeys_the_table() {
    let (_dir, node) = start();
    check(&node, "grpc", attempt);
    let mut forger = connect(&node);
    forger.sign("super", "another secret");
    assert!(forger.status("Heartbeat", &()).is(Code::Unauthorized));
}

pub(super) fn attempt(case: &Case<'_>) -> Result<bool, String> {
    let (method, topic, group) = match case.operation.strip_suffix(" in a group") {
        Some(method) => (method, named(OWN_TOPIC), named(case.name)),
        None => (case.operation, named(case.name), named("own-group")),
    };
    let mut client = connect(case.node);
    client.sign(case.user, SECRET);
    let message_queue = QueueName { topic: topic.clone(), id: 0 };
    let endpoints = Endpoints { scheme: 1, addresses: vec![Address::default()] };
    let batch_size = 1;
    let long_polling_timeout = Some(Time::from_ms(1));
    let status = match method {
        "QueryRoute" => client.status(method, &QueryRouteRequest { topic, endpoints }),
        "QueryAssignment" => client.status(method, &QueryAssignmentRequest { topic, group, endpoints }),
        "QueryOffset" => client.status(method, &QueryOffsetRequest { message_queue, ..Default::default() }),
        "GetOffset" | "UpdateOffset" => client.status(method, &GroupOffsetRequest { group, message_queue, offset: 0 }),
        "SendMessage" => client.send_to(topic, b"a"),
        "ReceiveMessage" => {
            let push = ReceiveMessageRequest { auto_renew: true, ..Default::default() };
            client.status(
                method,
                &ReceiveMessageRequest { group, message_queue, batch_size, long_polling_timeout, ..push },
            )
        }
        _ => client.status(
            method,
            &PullMessageRequest { group, message_queue, batch_size, long_polling_timeout, ..Default::default() },
        ),
    };
    let is_served = [Code::Ok, Code::MessageNotFound, Code::OffsetNotFound].into_iter().any(|code| status.is(code));
    if is_served || status.is(Code::Forbidden) { Ok(is_served) } else { Err(format!("{status:?}")) }
}
