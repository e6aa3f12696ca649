// SPDX-License-Identifier: Apache-2.0
//! Routes, batches, delays, priorities, transactions, and the commands on a telemetry stream.

use super::client::*;
use crate::clients::Inquiry;
use crate::grpc::messages::*;
use crate::grpc::{Code, Method};

#[test]
fn a_route_repeats_the_endpoints_of_its_request() {
    let mut client = Client::new(2, "+message.type=DELAY");
    let endpoints = Endpoints { scheme: 3, addresses: vec![Address { host: "balancer".to_owned(), port: 80 }] };
    let query = |topic| QueryRouteRequest { topic: named(topic), endpoints: endpoints.clone() };
    let queues = client.call::<QueryRouteResponse>(Method::QueryRoute, &query(TOPIC)).message_queues;
    let [_, MessageQueue { id: 1, permission: 4, broker, accept_message_types, .. }] = &queues[..] else {
        panic!("{queues:?}")
    };
    assert_eq!((&broker.endpoints, &accept_message_types[..]), (&endpoints, &[3][..]));
    let text = "CODE: 17  DESC: No topic route info in name server for the topic: other";
    assert_eq!(client.status(Method::QueryRoute, &query("other")), Code::TopicNotFound.because(text));
    assert!(client.status(Method::QueryRoute, &query("a b")).is(Code::IllegalTopic));
}

#[test]
fn a_batch_gets_consecutive_offsets_in_one_queue() {
    let entries = Client::new(4, "").send_all("a b c");
    let seen: Vec<_> = entries.iter().map(|entry| (entry.transaction_id.as_str(), entry.offset)).collect();
    assert_eq!(seen, [("id-a", 0), ("id-b", 1), ("id-c", 2)]);
}

#[test]
fn a_delayed_message_comes_on_time_unless_recalled() {
    let mut client = Client::new(4, "");
    let due = Some(Time::from_ms(client.now().wall_ms + 5000));
    let [first, _] =
        ["a", "b"].map(|body| client.send(with(message(body), |system| system.delivery_timestamp = due.clone())));
    let recall = RecallMessageRequest { topic: named(TOPIC), recall_handle: first.recall_handle };
    assert_eq!(client.call::<RecallMessageResponse>(Method::RecallMessage, &recall).message_id, "id-a");
    // The broker waits out the rounding of its clock.
    client.pass_ms(5001);
    assert_eq!(shown(&client.receive(&simple())), "");
    client.pass_ms(50);
    let messages = [client.receive(&simple()), client.receive(&simple())].concat();
    assert_eq!((shown(&messages).as_str(), &messages[0].system_properties.delivery_timestamp), ("b", &due));
}

#[test]
fn priorities_hold_across_shards() {
    let mut client = Client::new(8, "+message.type=PRIORITY");
    for priority in [1, 9, 0, 4] {
        client.send(with(message(&priority.to_string()), |system| system.priority = Some(priority)));
    }
    assert_eq!(shown(&[(); 4].map(|()| client.receive(&simple())).concat()), "9 4 1 0");
}

#[test]
fn a_producer_that_listed_no_topic_is_asked_about_its_orphan() {
    let mut client = Client::new(1, "");
    let stream = client.join(PRODUCER);
    client.send(with(message("a"), |system| system.message_type = 4));
    client.pass_ms(7000);
    assert_eq!(shown(&client.receive(&simple())), "");
    let transaction_id = client.command(stream).recover_orphaned_transaction_command.unwrap().transaction_id;
    let commit = EndTransactionRequest { topic: named(TOPIC), transaction_id, resolution: 1 };
    for wanted in ["a", ""] {
        assert!(client.status(Method::EndTransaction, &commit).is(Code::Ok));
        assert_eq!(shown(&client.receive(&simple())), wanted);
    }
}

#[test]
fn an_operator_gets_a_verification_and_a_stack_trace_from_a_consumer() {
    let mut client = Client::new(1, "");
    let stream = client.join(PUSH_CONSUMER);
    let stored =
        crate::grpc::map::incoming(message("a"), crate::message::UNKNOWN_HOST, 0, 1, &Default::default()).unwrap();
    client.operate(async move |broker| {
        let consume =
            Inquiry::Consume { topic: TOPIC.to_owned(), queue: 0, offset: 0, physical_offset: 0, store_ms: 0 };
        let result = broker.call(GROUP, "first", consume, Some(&stored)).await.unwrap();
        assert_eq!(result, r#"{"consumeResult":"CR_SUCCESS","remark":"OK"}"#);
        let info = broker.call(GROUP, "first", Inquiry::RunningInfo { with_stack: true }, None).await.unwrap();
        let info: serde_json::Value = serde_json::from_slice(&info).unwrap();
        assert!(info["jstack"] == "main" && info["subscriptionSet"][0]["topic"] == TOPIC, "{info}");
    });
    let VerifyMessageCommand { nonce, message } = client.command(stream).verify_message_command.unwrap();
    assert_eq!(message.body, "a");
    let ok = TelemetryCommand { status: Some(Status::ok()), ..TelemetryCommand::default() };
    client.write(stream, &TelemetryCommand { verify_message_result: Some(Nonce { nonce }), ..ok.clone() });
    let Nonce { nonce } = client.command(stream).print_thread_stack_trace_command.unwrap();
    let thread_stack_trace = Some(ThreadStackTrace { nonce, thread_stack_trace: "main".to_owned() });
    client.write(stream, &TelemetryCommand { thread_stack_trace, ..ok });
    assert!(!client.is_operating());
}
