// SPDX-License-Identifier: Apache-2.0
//! Lite topics and their subscriptions.

use super::client::*;
use crate::groups::GroupSettings;
use crate::grpc::messages::*;
use crate::grpc::{Code, Method};

/// The first letter of a body names the lite topic.
fn send(client: &mut Client, bodies: &str) {
    for body in bodies.split(' ') {
        client.send(with(message(body), |system| system.lite_topic = Some(body[..1].to_owned())));
    }
}

fn subscribe(client: &mut Client, name: &str, offset_option: Option<OffsetOption>) -> Status {
    let topic = named(TOPIC);
    let group = named(GROUP);
    let lite_topic_set = vec![name.to_owned()];
    let request = SyncLiteSubscriptionRequest { action: 0, topic, group, lite_topic_set, offset_option };
    client.status(Method::SyncLiteSubscription, &request)
}

fn lite_topics(client: &Client) -> Vec<String> {
    let names = client.topic_names().into_iter();
    names.filter_map(|name| name.strip_prefix("%LMQ%$orders$").map(str::to_owned)).collect()
}

#[test]
fn a_client_reads_only_its_lite_topics_each_in_order() {
    let mut client = Client::new(1, "+message.type=LITE");
    send(&mut client, "a1 b1 b2");
    let poll = client.start(Method::ReceiveMessage, &push());
    assert!(client.is_open(poll) && subscribe(&mut client, "a", None).is(Code::Ok) && !client.is_open(poll));
    let held = client.receive(&push());
    send(&mut client, "a2");
    subscribe(&mut client, "b", Some(OffsetOption { tail_n: Some(1), ..OffsetOption::default() }));
    assert_eq!([shown(&held), shown(&client.receive(&push()))], ["a1", "b2"]);
    assert!(client.ack(&held[0]).is(Code::Ok));
    assert_eq!(shown(&client.receive(&push())), "a2");
    client.id = "reader of the parent";
    client.join(PUSH_CONSUMER);
    assert_eq!(shown(&client.receive(&push())), "a1 b1 b2 a2");
}

#[test]
fn an_exclusive_subscription_evicts_the_earlier_one_within_the_quota() {
    let mut client = Client::new(1, "+message.type=LITE");
    let attributes = [("lite.sub.model", "Exclusive"), ("lite.sub.client.quota", "1")];
    let attributes = attributes.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    client.put_group(GroupSettings { attributes, ..GroupSettings::default() });
    let [evicted, _] = ["first", "second"].map(|id| {
        client.id = id;
        let stream = client.join(LITE_PUSH_CONSUMER);
        assert!(subscribe(&mut client, "a", None).is(Code::Ok));
        stream
    });
    assert!(subscribe(&mut client, "b", None).is(Code::LiteSubscriptionQuotaExceeded));
    assert_eq!(client.command(evicted).notify_unsubscribe_lite_command.unwrap().lite_topic, "a");
    send(&mut client, "a1");
    for (id, wanted) in [("first", ""), ("second", "a1")] {
        client.id = id;
        assert_eq!(shown(&client.receive(&push())), wanted);
    }
}

#[test]
fn idle_lite_topics_expire_and_the_others_end_with_their_parent() {
    let mut client = Client::new(1, "+message.type=LITE,+lite.topic.expiration=1");
    send(&mut client, "a1 b1");
    client.pass_ms(600_000);
    send(&mut client, "b2 c1");
    assert_eq!(lite_topics(&client), ["b", "c"]);
    client.operate(async |broker| broker.delete_topic(TOPIC).await.unwrap());
    assert!(lite_topics(&client).is_empty());
}

#[test]
fn tools_see_a_consumers_kind_start_retry_topic_and_lite_topics() {
    for (client_type, shown_type) in [(PUSH_CONSUMER, "CONSUME_PASSIVELY"), (3, "CONSUME_ACTIVELY")] {
        let mut client = Client::new(1, "+message.type=LITE");
        let since_ms = client.now().wall_ms;
        client.join(client_type);
        subscribe(&mut client, "a", None);
        client.operate(async move |broker| {
            let inquiry = crate::clients::Inquiry::RunningInfo { with_stack: false };
            let info = broker.call(GROUP, "first", inquiry, None).await.unwrap();
            let info: serde_json::Value = serde_json::from_slice(&info).unwrap();
            assert_eq!(info["properties"]["PROP_CONSUME_TYPE"], shown_type);
            assert_eq!(info["properties"]["PROP_CONSUMER_START_TIMESTAMP"], since_ms.to_string());
            assert_eq!(info["liteTopics"], serde_json::json!(["a"]));
        });
        assert!(!client.is_operating() && client.topic_names().contains(&format!("%RETRY%{GROUP}").into()));
    }
}
