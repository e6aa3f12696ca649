// SPDX-License-Identifier: Apache-2.0
//! Leases, their renewal, order, dead letters and offsets.

use super::client::*;
use crate::groups::GroupSettings;
use crate::grpc::messages::*;
use crate::grpc::{Code, Method};

#[test]
fn a_message_ends_the_first_poll_of_a_group_without_any_time_passing() {
    let mut client = Client::new(4, "");
    let poll = client.start(Method::ReceiveMessage, &simple());
    assert!(client.is_open(poll));
    client.send(message("a"));
    let answer: Vec<ReceiveMessageResponse> = client.answers(poll);
    let [status, message, time] = &answer[..] else { panic!("{answer:?}") };
    assert!(status.status == Some(Status::ok()) && time.delivery_timestamp.is_some());
    let digest = message.message.clone().unwrap().system_properties.body_digest.unwrap();
    assert_eq!(digest.checksum, "0CC175B9C0F1B6A831C399E269772661");
}

#[test]
fn an_empty_poll_ends_before_the_deadline_of_its_call() {
    let mut client = Client::new(4, "");
    client.timeout_ms = Some(3000);
    let poll = client.start(Method::ReceiveMessage, &simple());
    client.pass_ms(2400);
    assert!(client.is_open(poll));
    client.pass_ms(200);
    let answer: Vec<ReceiveMessageResponse> = client.answers(poll);
    assert!(answer[0].status.as_ref().unwrap().is(Code::MessageNotFound) && answer[1].delivery_timestamp.is_some());
}

#[test]
fn a_handle_survives_a_change_and_a_restart_but_not_its_invisible_time() {
    let mut client = Client::new(1, "");
    client.send_all("a b");
    let held = client.receive(&simple());
    assert!(client.change(&held[0], 60_000, false).is(Code::Ok));
    client.restart();
    client.pass_ms(INVISIBLE_MS + 1);
    assert!(client.ack(&held[0]).is(Code::Ok) && client.ack(&held[1]).is(Code::InvalidReceiptHandle));
    let again = client.receive(&simple());
    assert_eq!(shown(&again), "b#2");
    assert!(client.ack(&again[0]).is(Code::Ok) && client.ack(&again[0]).is(Code::Ok));
    assert!(client.ack(&held[1]).is(Code::InvalidReceiptHandle));
}

#[test]
fn a_push_consumer_keeps_its_messages_until_the_consumer_leaves() {
    let departures: [fn(&mut Client, contract::CallId); 4] = [
        |client, _| assert!(client.status(Method::NotifyClientTermination, &()).is(Code::Ok)),
        |client, stream| client.cancel(stream),
        |client, _| client.reconnect(),
        |client, _| client.pass_ms(120_000),
    ];
    for depart in departures {
        let mut client = Client::new(1, "");
        let stream = client.join(PUSH_CONSUMER);
        client.send_all("a b");
        let held = client.receive(&push());
        for _ in 0..5 {
            client.pass_ms(50_000);
            assert_eq!(shown(&client.receive(&push())), "");
        }
        assert!(client.ack(&held[0]).is(Code::Ok));
        depart(&mut client, stream);
        client.pass_ms(4100);
        assert_eq!(shown(&client.receive(&simple())), "b#2");
    }
}

#[test]
fn no_renewal_overrides_a_backoff_and_a_suspension_counts_no_attempt() {
    let mut client = Client::new(1, "");
    client.send_all("a b");
    let held = client.receive(&push());
    assert!(client.change(&held[0], 30_000, false).is(Code::Ok) && client.change(&held[1], 30_000, true).is(Code::Ok));
    client.pass_ms(30_001);
    assert_eq!(shown(&client.receive(&push())), "a#2 b");
}

#[test]
fn a_repeated_attempt_gets_its_messages_while_other_message_groups_go_on() {
    let mut client = Client::new(4, "+message.type=FIFO");
    client.put_group(GroupSettings { consume_message_orderly: true, ..GroupSettings::default() });
    let grouped = |body: &str| with(message(body), |system| system.message_group = Some(body[..1].to_owned()));
    let attempt = |id: &str| ReceiveMessageRequest { attempt_id: Some(id.to_owned()), ..push() };
    assert_eq!(shown(&client.receive(&attempt("x"))), "");
    client.send(grouped("a1"));
    let first = client.receive(&attempt("x"));
    client.send(grouped("a2"));
    assert_eq!((shown(&first).as_str(), &client.receive(&attempt("x"))), ("a1", &first));
    client.send(grouped("b1"));
    assert_eq!(shown(&client.receive(&attempt("y"))), "b1");
    let blocked = client.start(Method::ReceiveMessage, &attempt("z"));
    assert!(client.is_open(blocked) && client.ack(&first[0]).is(Code::Ok));
    assert_eq!(shown(&client.received(blocked)), "a2");
}

#[test]
fn an_unordered_push_consumer_recovers_a_lost_answer_too() {
    let mut client = Client::new(4, "");
    client.send_all("a");
    let attempt = ReceiveMessageRequest { attempt_id: Some("x".to_owned()), ..push() };
    assert_eq!([(); 2].map(|()| shown(&client.receive(&attempt))), ["a", "a"]);
}

#[test]
fn exhausted_and_forwarded_messages_become_one_dead_letter_each() {
    let mut client = Client::new(1, "");
    client.put_group(GroupSettings { retry_max_times: 1, ..GroupSettings::default() });
    client.send_all("a b");
    let receipt_handle = handle(&client.receive(&simple())[1]);
    let forward = ForwardMessageToDeadLetterQueueRequest { group: named(GROUP), topic: named(TOPIC), receipt_handle };
    for _ in 0..2 {
        assert!(client.status(Method::ForwardMessageToDeadLetterQueue, &forward).is(Code::Ok));
    }
    for wanted in ["a#2", ""] {
        client.pass_ms(INVISIBLE_MS + 1);
        assert_eq!(shown(&client.receive(&simple())), wanted);
    }
    let message_queue = QueueName { topic: named("%DLQ%billing"), id: 0 };
    let dead = client.receive(&ReceiveMessageRequest { group: named("audit"), message_queue, ..simple() });
    assert_eq!(shown(&dead), "b a");
    let origin = DeadLetterQueue { topic: TOPIC.to_owned(), message_id: "id-b".to_owned() };
    assert_eq!(dead[0].system_properties.dead_letter_queue, Some(origin));
}

#[test]
fn a_resent_dead_letter_reaches_only_its_group_and_its_lease_is_renewed() {
    let mut client = Client::new(4, "");
    client.send_all("a");
    let receipt_handle = handle(&client.receive(&simple())[0]);
    let forward = ForwardMessageToDeadLetterQueueRequest { group: named(GROUP), topic: named(TOPIC), receipt_handle };
    assert!(client.status(Method::ForwardMessageToDeadLetterQueue, &forward).is(Code::Ok));
    client.operate(async |broker| assert_eq!(broker.resend(GROUP, 10).await.unwrap().resent, 1));
    client.restart();
    let [again] = client.receive(&push()).try_into().unwrap();
    let system = &again.system_properties;
    assert_eq!(
        (again.topic.name.as_str(), system.message_id.as_str(), &system.dead_letter_queue),
        (TOPIC, "id-a", &None)
    );
    client.pass_ms(crate::grpc::members::RENEWED_LEASE_MS + 1);
    assert_eq!(shown(&client.receive(&simple())), "");
    assert!(client.ack(&again).is(Code::Ok));
    for wanted in ["a", ""] {
        assert_eq!(shown(&client.receive(&ReceiveMessageRequest { group: named("audit"), ..simple() })), wanted);
    }
}

#[test]
fn pulls_and_leases_share_the_offset_of_a_group() {
    let mut client = Client::new(1, "");
    client.send_all("a");
    client.pass_ms(10);
    client.send_all("b c");
    let queue = QueueName { topic: named(TOPIC), id: 0 };
    let at = |offset| GroupOffsetRequest { group: named(GROUP), message_queue: queue.clone(), offset };
    for (query_offset_policy, wanted) in [(0, 0), (1, 3), (2, 1)] {
        let timestamp = Some(Time::from_ms(client.now().wall_ms));
        let query = QueryOffsetRequest { message_queue: queue.clone(), query_offset_policy, timestamp };
        assert_eq!(client.call::<OffsetResponse>(Method::QueryOffset, &query).offset, wanted);
    }
    let pull = PullMessageRequest {
        group: named(GROUP),
        message_queue: queue.clone(),
        offset: 1,
        batch_size: 1,
        ..Default::default()
    };
    let call = client.start(Method::PullMessage, &pull);
    let pulled: Vec<PullMessageResponse> = client.answers(call);
    assert_eq!((shown(pulled[1].message.as_slice()).as_str(), pulled[2].next_offset), ("b", Some(2)));
    assert!(client.status(Method::PullMessage, &PullMessageRequest { offset: 9, ..pull }).is(Code::IllegalOffset));
    assert!(client.status(Method::GetOffset, &at(0)).is(Code::OffsetNotFound));
    assert!(client.status(Method::UpdateOffset, &at(9)).is(Code::IllegalOffset));
    assert!(client.status(Method::UpdateOffset, &at(1)).is(Code::Ok));
    let held = client.receive(&simple());
    assert!(shown(&held) == "b c" && client.ack(&held[0]).is(Code::Ok));
    assert_eq!(client.call::<OffsetResponse>(Method::GetOffset, &at(0)).offset, 2);
    assert!(client.status(Method::UpdateOffset, &at(0)).is(Code::Ok));
    assert_eq!(shown(&client.receive(&simple())), "a b c");
}

#[test]
fn a_bad_filter_is_named_by_a_simple_consumers_poll_and_by_a_push_consumers_next_route() {
    let expression = FilterExpression { kind: 2, expression: "a >>> (".to_owned() };
    let subscriptions = vec![SubscriptionEntry { topic: named(TOPIC), expression: expression.clone() }];
    let subscription = Some(Subscribing { group: named(GROUP), subscriptions, ..Default::default() });
    let endpoints = Endpoints { scheme: 3, addresses: vec![Address { host: "broker".to_owned(), port: 80 }] };
    let route = QueryRouteRequest { topic: named(TOPIC), endpoints };
    for (client_type, starts) in [(3, true), (PUSH_CONSUMER, false)] {
        let mut client = Client::new(1, "");
        let settings =
            ClientSettings { client_type: Some(client_type), subscription: subscription.clone(), ..Default::default() };
        let stream = client.open(Method::Telemetry);
        client.write(stream, &TelemetryCommand { settings: Some(settings), ..Default::default() });
        assert_eq!(client.is_open(stream), starts);
        let poll = ReceiveMessageRequest { filter_expression: expression.clone(), ..simple() };
        let status = if starts {
            client.status(Method::ReceiveMessage, &poll)
        } else {
            client.status(Method::QueryRoute, &route)
        };
        assert!(status.is(Code::IllegalFilterExpression) && status.message.contains("a >>> ("), "{status:?}");
        client.pass_ms(10_000);
        assert_eq!(client.status(Method::QueryRoute, &route), Status::ok());
    }
}

#[test]
fn a_consumer_gets_the_retry_policy_of_its_group() {
    let mut client = Client::new(1, "");
    let policy = r#"{"groupRetryPolicy":{"type":"EXPONENTIAL","exponentialRetryPolicy":{"multiplier":7}}}"#;
    client.put_group(serde_json::from_str(policy).unwrap());
    let subscription = Some(Subscribing { group: named(GROUP), ..Default::default() });
    let settings = Some(ClientSettings { client_type: Some(PUSH_CONSUMER), subscription, ..Default::default() });
    let stream = client.open(Method::Telemetry);
    client.write(stream, &TelemetryCommand { settings, ..Default::default() });
    let backoff = client.command(stream).settings.unwrap().backoff_policy.unwrap();
    assert_eq!(backoff.exponential_backoff.map(|backoff| backoff.multiplier), Some(7.0));
}
