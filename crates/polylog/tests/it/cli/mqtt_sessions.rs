// SPDX-License-Identifier: Apache-2.0
//! `polylog mqtt`: sessions, subscriptions, shares, retained messages, and events as a topic.

use super::Cli;
use crate::support::mqtt_client::MqttClient;
use crate::support::process::{Node, TestDir, until};
use serde_json::{Value, json};

fn words(text: &str) -> Vec<String> {
    text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn sessions_appear_in_the_words_of_mqtt_and_can_be_ended() {
    let cli = Cli::new();
    let mut valve = MqttClient::connect(&cli.node, "id=hall/valve durable");
    assert_eq!(valve.ask("subscribe 1 v1.0/+/cmd:5 $share/g/jobs/#:1"), "suback 1 01 01");
    assert_eq!(valve.ask("disconnect"), "closed");
    let mut pump = MqttClient::connect(&cli.node, "id=pump alive=30 will=pump/state:off size-max=100");
    assert_eq!(pump.ask("publish v1.0/a/cmd open qos=1 id=1"), "puback 1");
    assert_eq!(pump.ask("publish jobs/1 x qos=1 id=2"), "puback 2");
    assert_eq!(pump.ask("subscribe 1 big:0; publish big x^200; publish big small"), "suback 1 00");
    assert_eq!(pump.hear(), "publish big small");
    assert_eq!(pump.ask("publish sync x qos=1 id=3"), "puback 3 10");

    let list = words(&cli.run("mqtt session list").ok());
    assert!(list[1].starts_with("hall/valve guest offline ") && list[1].ends_with("s - 2 1 -"), "{list:?}");
    assert!(list[2].starts_with("pump guest online ") && list[2].ends_with(" 127.0.0.1 1 0 1 too_large"), "{list:?}");
    for (flags, id) in
        [("--online", "pump"), ("--offline", "hall/valve"), ("--contains val --user guest", "hall/valve")]
    {
        let sessions = cli.run(&format!("mqtt session list --json {flags}")).json()["sessions"].take();
        assert_eq!((&sessions[0]["client_id"], &sessions[1]), (&json!(id), &json!(null)));
    }
    let described = words(&cli.run("mqtt session describe pump hall/valve").ok());
    for line in
        ["connection MQTT 5 from 127.0.0.1 on node 0, keep alive 30s", "will pump/state", "v1.0/+/cmd 1 no_local"]
    {
        assert!(described.iter().any(|found| found == line), "{line} is not in {described:#?}");
    }
    let matching = words(&cli.run("mqtt subscription list --topic jobs/7").ok());
    assert_eq!(matching[1..], ["hall/valve $share/g/jobs/# 1"]);
    assert_eq!(words(&cli.run("mqtt share list").ok())[1..], ["$share/g/jobs/# 1 0 1 0 -"]);
    assert_eq!(words(&cli.run("mqtt status").ok())[0], "sessions 1 online, 1 offline");
    assert_eq!(cli.node.stat(r#"polylog_mqtt_sessions{vhost="/"}"#), 2);

    cli.run("mqtt session end hall/valve").fails(2, "with 1 message? Pass --yes");
    cli.run("mqtt session end pump nobody --yes").fails(3, "nobody");
    cli.run("mqtt session end pump hall/valve --yes").ok();
    assert!(pump.hear().starts_with("disconnect 98"));
    cli.node.logged(&[("target", "audit"), ("user", "guest"), ("object", "MQTT session pump"), ("message", "ended")]);
    assert_eq!(cli.run("mqtt session list --json").json(), json!({ "sessions": [] }));
}

#[test]
fn retained_messages_are_listed_over_several_pages_and_deleted_by_filter() {
    let cli = Cli::new();
    let mut device = MqttClient::connect(&cli.node, "id=device");
    (0..2_100).for_each(|number| device.say(&format!("publish site/{number}/state on retain")));
    assert_eq!(device.ask("publish v1.0/key %FF retain qos=1 id=1"), "puback 1 10");
    let all = words(&cli.run("mqtt retained list").ok());
    assert_eq!((all.len(), &*all[1], &*all[2_101]), (2_102, "site/0/state 0 2 on", "v1.0/key 1 1 (binary)"));
    cli.run("mqtt retained delete site/+/state").fails(2, "Delete 2100 retained messages");
    cli.run("mqtt retained delete site/#/state --yes").fails(1, "# comes last");
    assert_eq!(
        cli.run("mqtt retained delete site/+/state --yes --json").json(),
        json!({ "deleted": 2_100, "kept": 0 })
    );
    assert_eq!(device.ask("subscribe 1 #:0"), "suback 1 00");
    assert_eq!(device.hear(), "publish v1.0/key %FF retain");
}

/// With several shards, an event passes the outbox on its way to most partitions.
#[test]
fn a_topic_has_the_events_of_each_client_in_order_through_a_kill_and_a_stop() {
    let dir = TestDir::new();
    let start = |dir: &TestDir| Node::start_with(&dir.data(), &[("POLYLOG_SHARDS", "2")]);
    let mut cli = Cli { node: start(&dir), dir };
    for (topic, key) in [("by-level", "5"), ("by-client", "client-id")] {
        cli.run(&format!("mqtt record $SYS/brokers/+/clients/+/+ --to {topic} --key {key} --partitions 4")).ok();
    }
    let ids = ["a", "b", "c.1", "d"];
    let connect = |cli: &Cli| ids.map(|id| MqttClient::connect(&cli.node, &format!("id={id}")));
    connect(&cli).iter_mut().for_each(|client| assert_eq!(client.ask("disconnect"), "closed"));
    let _killed = [connect(&cli), connect(&cli)];
    cli.node.kill();
    cli.node = start(&cli.dir);
    let stopped = connect(&cli);
    assert_eq!(cli.node.terminate(), 0);
    drop(stopped);
    cli.node = start(&cli.dir);

    let expected = "connected normal connected discarded connected server_lost connected server_shutting_down";
    for topic in ["by-level", "by-client"] {
        let read = || cli.run(&format!("consume {topic} --format %k=%v\\n")).ok();
        until(|| read().lines().count() >= ids.len() * 8);
        let lines = read();
        for id in ids {
            let events = lines.lines().filter_map(|line| line.strip_prefix(&format!("{id}=")));
            let reason = |event: &str| event.parse::<Value>().unwrap()["reason"].as_str().map(str::to_owned);
            let story: Vec<String> = events.map(|event| reason(event).unwrap_or("connected".to_owned())).collect();
            assert_eq!(story.join(" "), expected, "{topic}, {id}");
        }
    }
}
