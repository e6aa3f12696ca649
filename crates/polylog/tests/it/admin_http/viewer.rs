// SPDX-License-Identifier: Apache-2.0
//! The message viewer: its order, its times, what it shows of a message, and the forms that publish.

use super::admin::Broker;
use super::console::{Browser, guests_page};
use super::messages::{bodies, search};
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::{Client, produce_request_to};
use crate::support::mqtt_client::MqttClient;
use crate::support::process::until;
use crate::support::rocketmq_client::{RocketMqClient, request};
use head_rocketmq::remoting::wire::stored;
use model::batch::{self, NewRecord, Numbering};
use model::compression::{Compression, compress};
use ops::text::moment::{Zone, read_time};
use ops::text::query::encoded;
use serde_json::{Value, json};
use std::io::{Read, Write};

/// Writes one batch to the topic `t`. Each body is its timestamp.
fn produce_at(client: &mut Client, partition: i32, times_ms: &[i64]) {
    let record = |ms: &i64| NewRecord {
        timestamp_ms: *ms,
        key: Some("k".into()),
        value: Some(ms.to_string().into()),
        headers: Vec::new(),
    };
    let batch = batch::build(&times_ms.iter().map(record).collect::<Vec<_>>(), Numbering::NONE);
    let mut request = produce_request_to("t", partition, &[b""]);
    request.topic_data[0].partition_data[0].records = Some(batch.bytes().clone());
    assert_eq!(client.call(9, &request).responses[0].partition_responses[0].error_code, 0);
}

/// The filled fields of an action's page, as a browser would submit them.
fn form_of(page: &str) -> String {
    let between = |text: &str, start: &str, end: char| Some(text.split_once(start)?.1.split_once(end)?.0.to_owned());
    let fields = page.split(r#"id="field-"#).skip(1).map(|field| {
        // The empty choice has a dash as its label.
        let selected = between(field, "selected>", '<').map(|label| label.replace('–', ""));
        let value = between(field, ">\n", '<').or(selected).or(between(field, "value=\"", '"'));
        format!("{}={}&", field.split('"').next().unwrap(), encoded(&value.unwrap().replace("&quot;", "\"")))
    });
    fields.collect()
}

#[test]
fn a_search_gives_each_match_once_and_the_newest_of_all_partitions_first() {
    let broker = Broker::start();
    broker.ok(r#"PUT /v1/topics/t {"partition_count":4,"indexed":true,"settings":{"retention.ms":"-1"}}"#);
    let mut client = Client::connect(broker.node.kafka);
    for (partition, batch_count) in [(0, 7), (1, 100), (2, 1)] {
        let place = |ms: &i64| if ms % 50 == 0 { 2 } else { (ms * ms / 7 % 2) as i32 };
        let times_ms: Vec<i64> = (1..=300).filter(|ms| place(ms) == partition).collect();
        times_ms.chunks(batch_count).for_each(|chunk| produce_at(&mut client, partition, chunk));
    }
    for (terms, part) in [(json!([]), ""), (json!(["key:k"]), ""), (json!(["17"]), "17")] {
        let expected: Vec<_> = (1..=300).rev().map(|ms| ms.to_string()).filter(|it| it.contains(part)).collect();
        for limit in [3, 50, 1000] {
            let request = json!({ "topic": "t", "terms": terms, "limit": limit });
            assert_eq!(bodies(&search(&broker, request)), expected, "{terms} {limit}");
        }
    }
    produce_at(&mut client, 3, &[500, 5, 400, 6]);
    let mut all = search(&broker, json!({ "topic": "t", "limit": 7 }));
    assert_eq!(all.len(), 304);
    all.retain(|it| it["partition"] == 3);
    assert_eq!(bodies(&all), ["6", "400", "5", "500"]);
    assert_eq!(bodies(&search(&broker, json!({ "topic": "t", "partition": 3, "from_offset": 2 }))), ["400", "6"]);
    assert_eq!(broker.status("guest", r#"POST /v1/search {"topic":"t","from_offset":2}"#), 400);
}

#[test]
fn times_appear_in_the_browsers_zone_and_fields_take_them_back() {
    let broker = Broker::start();
    broker.ok(r#"PUT /v1/topics/t {"settings":{"retention.ms":"-1"}}"#);
    produce_at(&mut Client::connect(broker.node.kafka), 0, &[1_699_999_000_000, 1_700_000_000_000]);
    assert!(guests_page(&broker.node, "messages?name=t").contains("2023-11-14 22:13:20.000 UTC<"));
    let mut browser = Browser::log_in(&broker.node, "guest");
    browser.cookie += "Cookie: polylog-zone=Asia/Shanghai\r\n";
    let shown = "2023-11-15 06:13:20.000 UTC+08:00";
    for typed in [shown, "2023-11-15 06:13", "2023-11-15T06:13:20", "2023-11-14 22:13 UTC", "2023-11-14T17:13:00-05:00"]
    {
        let page = browser.get(&broker.node, &format!("messages?name=t&since={}", encoded(typed))).body;
        assert!(page.contains("Matches: 1.") && page.contains(shown) && page.contains("Asia/Shanghai"), "{typed}");
    }
    let form = browser.get(&broker.node, "do/trim-topic?name=t&position=2023-11-15+06:13").body;
    assert!(form.contains("2023-11-14T22:13:00.000Z") && form.contains("datetime-local"), "{form}");
    let berlin = Zone::named("Europe/Berlin");
    assert_eq!(berlin.complete("20261125"), "20261125");
    assert!(read_time(&berlin.complete("2026-10-25 02:30"), 0).is_err(), "this time occurs twice");
}

#[test]
fn compressed_and_escaped_text_is_found_and_shown() {
    let broker = Broker::start();
    broker.ok("PUT /v1/topics/t {}");
    broker.ok("PUT /v1/queues/q {}");
    let escaped = br#"{"a":"\u5f20\u4e09\/\ud83d\ude00","b":"\\u674e"}"#;
    let zipped = |body: &[u8]| (compress(Compression::Gzip, body).unwrap().to_vec(), "gzip");
    for (kind, name) in [("topic", "t"), ("queue", "q")] {
        for (body, coding) in [(escaped.to_vec(), "utf-8"), zipped(escaped), zipped("张三/😀".repeat(9).as_bytes())]
        {
            let payload = model::base64::write(&body);
            let properties = json!({ "content_encoding": coding });
            let message = json!({ "key": name, "payload": payload, "encoding": "base64", "properties": properties });
            broker.ok(&format!("POST /v1/messages {message}"));
        }
        assert_eq!(["张三/😀", "李"].map(|term| search(&broker, json!({ kind: name, "terms": [term] })).len()), [3, 0]);
        for offset in 0..3 {
            let page = guests_page(&broker.node, &format!("message?{kind}={name}&offset={offset}"));
            assert_eq!((page.contains("张三/😀"), page.contains("<summary>{")), (true, offset < 2), "{kind} {offset}");
        }
    }
}

#[test]
fn long_headers_are_shown_and_exported_whole() {
    let broker = Broker::start();
    broker.ok("PUT /v1/topics/t {}");
    let [stack, huge] = [500, 10_000].map(|count| "\tat a.B.run\n".repeat(count) + "Caused by");
    for text in [stack.as_str(), huge.as_str(), "other"] {
        broker.ok(&format!("POST /v1/topics/t/records {}", json!({ "value": "v", "headers": { "stack": text } })));
    }
    let page = |address| guests_page(&broker.node, address);
    assert!(page("message?topic=t&offset=0").contains(&stack));
    assert!(page("message?topic=t&offset=1").contains("long=yes"));
    assert!(page("message?topic=t&offset=1&long=yes").contains(&huge));
    let file = page("messages?kind=topic&name=t&terms=Caused&export=jsonl");
    let header = |line| serde_json::from_str::<Value>(line).unwrap()["headers"][0]["value"]["data"].take();
    assert_eq!(file.lines().map(header).collect::<Vec<_>>(), [huge, stack]);
}

#[test]
fn a_form_publishes_every_part_and_an_edited_copy_keeps_them() {
    let broker = Broker::start();
    broker.ok("PUT /v1/topics/t {}");
    broker.ok("PUT /v1/queues/q {}");
    let browser = Browser::log_in(&broker.node, "guest");
    let post = |page: &str, form: &str| browser.post(&broker.node, page, form).status;
    let headers = encoded("a=7\nb=\"7\"\nc=\"x\\ny\"\nd");
    let record = format!("key=base64:/w==&format=null&headers={headers}%0Aa=base64:/w==");
    assert_eq!(post("do/publish-topic?name=t", &record), 303);
    assert_eq!(post("do/publish-queue?name=q", &format!("payload=x&priority=3&reply_to=r&headers={headers}")), 303);
    assert_eq!(post("do/publish-queue?name=q", "payload=x&priority=high"), 400);
    for page in ["do/edit-record?name=t&topic=t&partition=0&offset=0", "do/edit-message?name=q&queue=q&offset=0"] {
        assert_eq!(post(page, &form_of(&browser.get(&broker.node, page).body)), 303, "{page}");
    }
    let records = search(&broker, json!({ "topic": "t" }));
    let messages = broker.ok(r#"POST /v1/queues/q/take {"count":9}"#)["messages"].take();
    assert_eq!(records.len(), 2);
    for (at, record) in records.iter().enumerate() {
        let values: Value =
            record["headers"].as_array().unwrap().iter().map(|it| it["value"]["data"].clone()).collect();
        assert_eq!(
            json!([record["key"]["bytes"], record["value"], values]),
            json!([1, null, ["7", "7", "x\ny", null, "/w=="]])
        );
        let headers = json!({ "a": 7, "b": "7", "c": "x\ny", "d": null });
        assert_eq!(messages[at]["properties"], json!({ "priority": 3, "reply_to": "r", "headers": headers }));
    }
}

#[test]
fn a_dead_letter_says_why_it_died_and_offers_a_redrive() {
    let broker = Broker::start();
    broker.ok("PUT /v1/queues/dead {}");
    broker.ok(r#"PUT /v1/queues/q {"arguments":{"x-dead-letter-exchange":"","x-dead-letter-routing-key":"dead"}}"#);
    broker.ok(r#"POST /v1/messages {"key":"q","payload":"x"}"#);
    assert!(!guests_page(&broker.node, "message?queue=q&offset=0").contains("do/redrive"));
    broker.ok(r#"POST /v1/queues/q/take {"settlement":"reject"}"#);
    until(|| broker.ok("GET /v1/queues/dead")["ready"] == 1);
    let page = guests_page(&broker.node, "message?queue=dead&offset=0");
    for part in ["Rejected", "Died", "do/redrive?name=dead&amp;kind=queue&amp;offset=0", "do/edit-message?name=q&"] {
        assert!(page.contains(part), "{part}");
    }
    assert!(!page.contains("do/copy-message"));
}

#[test]
fn a_message_that_a_group_gave_up_links_to_its_letter() {
    const SEND_BACK: i32 = 36;
    let broker = Broker::start();
    let mut client = RocketMqClient::connect(&broker.node);
    client.ok(&request(17, "topic=t readQueueNums=1 writeQueueNums=1 perm=6"));
    client.ok(&request(200, "").with_body(r#"{"groupName":"g"}"#));
    ["UNIQ_KEY=a", "UNIQ_KEY=b"].into_iter().for_each(|id| client.send("topic=t", id, "x"));
    Client::connect(broker.node.kafka).produce("t", &[b"without an id"]);
    for found in &stored::read(&client.pull("topic=t").body).unwrap()[1..] {
        client.ok(&request(SEND_BACK, "group=g delayLevel=-1").with("offset", found.place.physical_offset));
    }
    broker.ok(r#"POST /v1/groups/g/reset?protocol=rocketmq {"to":{"anchor":"end"},"topics":{"t":[]}}"#);
    let groups = [0, 1, 2].map(|offset| broker.ok(&format!("GET /v1/topics/t/records/{offset}"))["groups"][0].take());
    let statuses = groups.map(|group| json!([group["status"], group["letter"]["offset"]]));
    assert_eq!(json!(statuses), json!([["passed", null], ["given_up", 0], ["given_up", 1]]));
    assert!(guests_page(&broker.node, "message?topic=t&offset=1").contains("message?topic=%25DLQ%25g"));
    assert!(guests_page(&broker.node, "message?topic=%25DLQ%25g&offset=0").contains("do/redrive"));
}

#[test]
fn a_records_trace_follows_it_into_bound_queues_and_to_their_consumers() {
    let broker = Broker::start();
    broker.ok("PUT /v1/topics/t {}");
    broker.ok("PUT /v1/queues/q {}");
    let mut producer = Client::connect(broker.node.kafka);
    producer.produce("t", &[b"before the bindings"]);
    broker.ok(r##"POST /v1/exchanges/t/bindings {"destination":"q","key":"#"}"##);
    let mut phone = MqttClient::connect(&broker.node, "id=phone");
    assert_eq!(phone.ask("subscribe 1 t/#:1"), "suback 1 01");
    producer.produce("t", &[b"a", b"b"]);
    let commit = producer.open_transaction("x", "t", &[b"c"]);
    producer.call(3, &commit);
    (0..3).for_each(|_| assert!(phone.hear().starts_with("publish")));
    assert!(AmqpClient::connect(broker.node.amqp()).get("q").is_some());
    let steps = |user, offset: u64| {
        let trace = broker.ok_as(user, &format!("GET /v1/trace?topic=t&offset={offset}"));
        let steps = trace["steps"].as_array().unwrap().iter();
        let line = |it: &Value| Some(format!("{} {}", it["event"].as_str()?, it["by"]["queue"].as_str()?));
        let mut lines: Vec<_> = steps.filter_map(line).collect();
        lines.sort();
        lines.join(", ")
    };
    until(|| steps("guest", 1).contains("delivered q"));
    let waiting = "delivered mqtt/phone, routed mqtt/phone, routed q";
    let taken = "delivered mqtt/phone, delivered q, routed mqtt/phone, routed q";
    assert_eq!([0, 1, 2, 3].map(|offset| steps("guest", offset)), ["", taken, waiting, waiting]);
    broker.add_user("ann", "management", r#"{"configure":"^$","write":"^$","read":"^t$"}"#);
    assert_eq!(steps("ann", 1), "");

    broker.ok(r#"POST /v1/mqtt/recordings {"filter":"in/#","topic":"recorded"}"#);
    assert!(phone.ask("publish in/a 21 qos=1 id=1").starts_with("puback"));
    assert_eq!(broker.ok("GET /v1/topics/recorded/records/0")["message"]["protocol"], "mqtt");
}

#[test]
fn every_plain_listener_names_tls_when_it_refuses_a_tls_client() {
    let broker = Broker::start();
    // RocketMQ's listener takes both plain and TLS clients.
    let heads = broker.node.ready.as_object().unwrap().iter().filter(|(name, _)| *name != "rocketmq");
    let heads = heads.filter_map(|(name, it)| Some((name.as_str(), it[0]["address"].as_str()?.parse().ok()?)));
    let listeners: Vec<_> = heads.chain([("http", broker.node.http)]).collect();
    assert!(listeners.len() >= 5, "{listeners:?}");
    for (protocol, address) in listeners {
        let mut socket = std::net::TcpStream::connect(address).unwrap();
        socket.write_all(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03").unwrap();
        socket.read_to_end(&mut Vec::new()).unwrap();
        until(|| broker.ok(&format!("GET /v1/audit?protocol={protocol}")).to_string().contains("speaks TLS"));
    }
}
