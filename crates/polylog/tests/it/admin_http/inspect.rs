// SPDX-License-Identifier: Apache-2.0
//! Answers that must disturb nothing and still be true: a look into a queue, the time of its head, and a first rate.

use super::admin::Broker;
use crate::support::amqp_client::AmqpClient;
use crate::support::process::{Node, until};
use head_amqp::wire::methods::BasicGet;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};

fn publish(broker: &Broker, payload: &str, properties: &Value) {
    broker.ok(&format!("POST /v1/messages {}", json!({ "key": "q", "payload": payload, "properties": properties })));
}

/// Takes the first message and keeps its lease.
fn hold_first(broker: &Broker) -> AmqpClient {
    let mut client = AmqpClient::connect(broker.node.amqp());
    client.say(1, BasicGet { queue: "q".into(), no_ack: false });
    until(|| broker.ok("GET /v1/queues/q")["unacknowledged"] == 1);
    client
}

#[test]
fn looks_at_a_queue_spend_no_delivery() {
    let broker = Broker::start();
    broker.ok(r#"PUT /v1/queues/q {"arguments":{"x-queue-type":"quorum","x-delivery-limit":1}}"#);
    ["a", "b"].into_iter().for_each(|payload| publish(&broker, payload, &json!({})));
    let look = |body: &str| {
        let messages = broker.ok(&format!("POST /v1/queues/q/take {body}"))["messages"].take();
        let row = |one: &Value| json!([one["payload"]["data"], one["redelivered"], one["remaining"]]);
        messages.as_array().unwrap().iter().map(row).collect::<Value>()
    };
    for body in [r#"{"count":5}"#, r#"{"count":5,"settlement":"requeue"}"#].repeat(3) {
        assert_eq!(look(body), json!([["a", false, 1], ["b", false, 0]]));
    }
    assert_eq!(broker.ok("GET /v1/queues/q")["traffic"]["taken"], 0);
    let _connection = hold_first(&broker);
    assert_eq!(look(r#"{"count":5}"#), json!([["b", false, 0]]));
    assert_eq!(look(r#"{"count":5,"state":"delivered"}"#), json!([["a", true, 1]]));
    assert_eq!(broker.status("guest", r#"POST /v1/queues/q/take {"state":"delivered","settlement":"ack"}"#), 400);
}

#[test]
fn the_head_timestamp_is_the_older_of_the_first_ready_and_the_first_delivered_message() {
    let mut broker = Broker::start();
    broker.ok("PUT /v1/queues/q {}");
    broker.add_user("mon", "monitoring", r#"{"configure":"^$","write":"^$","read":"^$"}"#);
    let head = |broker: &Broker| {
        let get = |path: &str| broker.ok_as("mon", &format!("GET /api/queues/{path}"));
        let rows = [get("%2F/q"), get("detailed")[0].take(), get("%2F?columns=head_message_timestamp")[0].take()];
        let times = rows.map(|row| row.get("head_message_timestamp").expect("the field").clone());
        assert!(times.iter().all(|time| *time == times[0]), "{times:?}");
        times[0].clone()
    };
    assert_eq!(head(&broker), Value::Null);
    [1_000, 2_000].into_iter().for_each(|time_s| publish(&broker, "m", &json!({ "timestamp": time_s })));
    publish(&broker, "m", &json!({}));
    assert_eq!(broker.node.terminate(), 0);
    broker.node = Node::start(&broker.dir.data());
    assert_eq!(head(&broker), 1_000);
    let connection = hold_first(&broker);
    assert_eq!(head(&broker), 1_000);
    drop(connection);
    until(|| broker.ok("GET /v1/queues/q")["ready"] == 3);
    for expected in [json!(2_000), Value::Null] {
        broker.ok(r#"POST /v1/queues/q/take {"settlement":"ack"}"#);
        until(|| broker.ok("GET /v1/queues/q")["unacknowledged"] == 0);
        assert_eq!(head(&broker), expected);
    }
    assert_eq!(broker.status("mon", "POST /v1/queues/q/take {}"), 403);
}

#[test]
fn the_first_rate_shows_the_messages_that_flow() {
    let broker = Broker::start();
    broker.ok("PUT /v1/queues/q {}");
    publish(&broker, "m", &json!({}));
    let is_done = AtomicBool::new(false);
    let (_, queue) = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                publish(&broker, "m", &json!({}));
            }
        });
        let answer = broker.node.get("/api/queues/%2F/q");
        is_done.store(true, Ordering::Relaxed);
        answer
    });
    let queue: Value = queue.parse().unwrap();
    for details in [&queue["message_stats"]["publish_details"], &queue["messages_details"]] {
        assert!(details["rate"].as_f64().unwrap() > 0.0, "{queue}");
    }
}
