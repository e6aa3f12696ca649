// SPDX-License-Identifier: Apache-2.0
//! Invalid, forged, unauthorized and excessive requests.

use super::client::*;
use crate::grpc::handle::Handle;
use crate::grpc::messages::*;
use crate::grpc::session::POLLS_MAX;
use crate::grpc::{Code, Method};
use kernel::auth::{Action, AuthDecision, Kind, Names, Principal, Rule};
use prost::Message;

#[test]
fn one_invalid_message_rejects_its_batch_with_the_code_of_apache() {
    let mut client = Client::new(1, "");
    let system = |change: fn(&mut SystemProperties)| with(message("a"), change);
    let property =
        |name: &str, value: &str| WireMessage { user_properties: [(name.into(), value.into())].into(), ..message("a") };
    for (code, invalid) in [
        (Code::MessageBodyEmpty, message("")),
        (Code::MessageBodyTooLarge, WireMessage { body: vec![0; 5 << 20].into(), ..message("a") }),
        (Code::MessageCorrupted, WireMessage { topic: named("other"), ..message("a") }),
        (Code::IllegalMessagePropertyKey, property("TAGS", "b")),
        (Code::IllegalMessagePropertyKey, property("a", "\u{2}DELAY\u{1}3")),
        (Code::MessagePropertiesTooLarge, property("a", &"b".repeat(20_000))),
        (Code::IllegalMessageId, system(|system| system.message_id.clear())),
        (Code::IllegalMessageTag, system(|system| system.tag = Some("a|b".into()))),
        (Code::IllegalMessageKey, system(|system| system.keys = vec![" ".into()])),
        (Code::IllegalMessageGroup, system(|system| system.message_group = Some("g".repeat(64)))),
        (Code::IllegalLiteTopic, system(|system| system.lite_topic = Some("a$b".into()))),
        (Code::IllegalDeliveryTime, system(|system| system.delivery_timestamp = Some(Time::from_ms(1 << 50)))),
        (Code::MessagePropertyConflictWithType, system(|system| system.priority = Some(1))),
        (Code::BadRequest, system(|system| system.body_encoding = 2)),
        (Code::PayloadTooLarge, system(|system| system.keys = vec![String::new(); 200_000])),
    ] {
        let status =
            client.status(Method::SendMessage, &SendMessageRequest { messages: vec![message("valid"), invalid] });
        assert!(status.is(code), "{code:?}: {status:?}");
    }
    assert_eq!(shown(&client.receive(&simple())), "");
}

#[test]
fn an_invalid_poll_is_refused_at_once() {
    let mut client = Client::new(1, "");
    let filter_expression = FilterExpression { kind: 2, expression: "a >".to_owned() };
    let negative = Some(Time { seconds: i64::MIN, nanos: 0 });
    for (code, invalid) in [
        (Code::IllegalFilterExpression, ReceiveMessageRequest { filter_expression, ..simple() }),
        (
            Code::IllegalInvisibleTime,
            ReceiveMessageRequest { invisible_duration: Some(Time::from_ms(9999)), ..simple() },
        ),
        (Code::IllegalPollingTime, ReceiveMessageRequest { long_polling_timeout: negative, ..simple() }),
        (Code::IllegalConsumerGroup, ReceiveMessageRequest { group: named(""), ..simple() }),
        (Code::BadRequest, ReceiveMessageRequest { batch_size: 0, ..simple() }),
    ] {
        assert!(client.status(Method::ReceiveMessage, &invalid).is(code), "{code:?}");
    }
    client.id = "";
    assert!(client.status(Method::ReceiveMessage, &simple()).is(Code::ClientIdRequired));
}

#[test]
fn every_method_answers_requests_that_are_cut_at_any_byte() {
    let mut client = Client::new(1, "");
    for whole in [SendMessageRequest { messages: vec![message("a")] }.encode_to_vec(), simple().encode_to_vec()] {
        let cuts = Method::ALL.iter().flat_map(|method| (0..whole.len()).map(|end| (*method, end)));
        let calls: Vec<_> = cuts.map(|(method, end)| client.start_raw(method, whole[..end].to_vec())).collect();
        client.pass_ms(20_001);
        assert!(calls.iter().all(|call| !client.is_open(*call)));
    }
}

#[test]
fn handles_of_other_groups_and_from_the_future_settle_nothing() {
    let mut client = Client::new(1, "");
    client.send_all("a");
    let foreign = handle(&client.receive(&ReceiveMessageRequest { group: named("audit"), ..simple() })[0]);
    let own = handle(&client.receive(&simple())[0]);
    let forge = |change: fn(&mut Handle<'_>)| {
        let mut forged = Handle::read(&own, GROUP).unwrap();
        change(&mut forged);
        forged.write(GROUP)
    };
    let response = client.ack_handles(&[
        foreign.clone(),
        Handle::read(&foreign, "audit").unwrap().write(GROUP),
        forge(|handle| handle.receipt.stamp = u64::MAX),
        forge(|handle| handle.receipt.offset.0 = u64::MAX),
        forge(|handle| handle.receipt.partition.0 += 1),
        forge(|handle| handle.lite = Some("a")),
        String::new(),
    ]);
    assert!(response.status.is(Code::InvalidReceiptHandle) && response.entries.len() == 7, "{response:?}");
    client.pass_ms(INVISIBLE_MS + 1);
    let again = handle(&client.receive(&simple())[0]);
    assert!(client.ack_handles(&[own, again]).status.is(Code::MultipleResults));
}

#[test]
fn ten_thousand_polls_are_bounded_and_their_memory_returns() {
    let mut client = Client::new(1, "");
    client.receive(&simple());
    let before = client.charged_bytes();
    let polls: Vec<_> = (0..10_000).map(|_| client.start(Method::ReceiveMessage, &simple())).collect();
    assert_eq!(polls.iter().filter(|poll| client.is_open(**poll)).count(), POLLS_MAX);
    assert!(client.answers::<StatusResponse>(polls[9999])[0].status.is(Code::TooManyRequests));
    assert!(client.charged_bytes() > before && client.status(Method::Heartbeat, &()).is(Code::Ok));
    polls.into_iter().for_each(|poll| client.cancel(poll));
    assert_eq!(client.charged_bytes(), before);
    client.send_all("a");
    assert_eq!(shown(&client.receive(&simple())), "a", "a cancelled poll leases nothing");
}

#[test]
fn large_polls_reach_their_bound_sooner() {
    let mut client = Client::new(1, "");
    let large = ReceiveMessageRequest { attempt_id: Some("a".repeat(200_000)), ..simple() };
    let polls = [(); 10].map(|()| client.start(Method::ReceiveMessage, &large));
    assert!(client.is_open(polls[0]) && client.status(Method::ReceiveMessage, &large).is(Code::TooManyRequests));
}

#[test]
fn a_consumer_needs_the_rights_on_both_topic_and_group() {
    let mut client = Client::new(1, "");
    client.send_all("a");
    let held = client.receive(&simple()).remove(0);
    let group = named(GROUP);
    let topic = named(TOPIC);
    let message_queue = QueueName { topic: named(TOPIC), id: 0 };
    let offset = GroupOffsetRequest { group: group.clone(), message_queue, offset: 0 };
    let lite = SyncLiteSubscriptionRequest { group: group.clone(), topic: topic.clone(), ..Default::default() };
    let end = EndTransactionRequest { topic: topic.clone(), ..Default::default() };
    let forward = ForwardMessageToDeadLetterQueueRequest { group, topic, receipt_handle: handle(&held) };
    for (kind, id) in [(Kind::Topic, "topic"), (Kind::Group, "group")] {
        let action = Some(Action::Read);
        let verdict = AuthDecision::Allow;
        let rule = Rule { user: "ann".into(), kind, names: Names::Any, action, verdict, source: None };
        (client.id, client.principal) = (id, Principal::with_rules("ann", vec![rule]));
        let statuses = [
            client.status(Method::ReceiveMessage, &simple()),
            client.ack(&held),
            client.change(&held, 0, false),
            client.status(Method::ForwardMessageToDeadLetterQueue, &forward),
            client.status(Method::PullMessage, &offset),
            client.status(Method::UpdateOffset, &offset),
            client.status(Method::GetOffset, &offset),
            client.status(Method::SyncLiteSubscription, &lite),
            client.status(Method::SendMessage, &SendMessageRequest { messages: vec![message("b")] }),
            client.status(Method::EndTransaction, &end),
            client.status(Method::RecallMessage, &end),
        ];
        assert!(statuses.iter().all(|status| status.is(Code::Forbidden)), "{statuses:?}");
    }
    client.id = "first";
    assert!(client.status(Method::Heartbeat, &()).is(Code::Forbidden), "another user's client id");
}
