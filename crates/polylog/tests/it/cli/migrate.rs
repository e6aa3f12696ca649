// SPDX-License-Identifier: Apache-2.0
//! `polylog migrate check`, with a node in the place of each source. Unit tests of `imports` cover the verdicts.

use super::{Cli, CommandOutput};
use crate::support::rocketmq_client::{RocketMqClient, request};
use serde_json::Value;

/// Each finding about a topic, group or queue as `verdict setting name,name`.
fn findings(output: &CommandOutput) -> Vec<String> {
    let document: Value = serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(document["passes"], output.code == 0);
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let show = |finding: &Value| {
        let names = Vec::from_iter(finding["objects"].as_array().unwrap().iter().map(|object| text(&object["name"])));
        format!("{} {} {}", text(&finding["verdict"]), text(&finding["setting"]), names.join(","))
    };
    let all = document["findings"].as_array().unwrap().iter();
    all.filter(|finding| ["topic", "group", "queue"].contains(&&*text(&finding["kind"]))).map(show).collect()
}

#[test]
fn equal_findings_share_a_line_and_each_kind_of_source_is_read() {
    let cli = Cli::new();
    for topic in ["a", "b", "left"] {
        cli.run(&format!("topic create {topic} -c max.message.bytes=50000000")).ok();
    }
    let kafka = format!("migrate check --kind kafka --from {} --topic !left", cli.node.kafka);
    assert_eq!(findings(&cli.run(&format!("{kafka} --json"))), ["differs max.message.bytes a,b"]);
    assert!(cli.run(&kafka).ok().contains("differs: max.message.bytes\n  topic a (50000000), b (50000000)\n"));

    cli.run("queue create q --argument x-max-length=5 --argument x-later=1").ok();
    let rabbitmq = cli.run(&format!("migrate check --kind rabbitmq --from {} --json", cli.node.http));
    assert_eq!(findings(&rabbitmq), ["unknown x-later q in /", "acts x-max-length q in /"]);
    assert_eq!(rabbitmq.code, 1);

    RocketMqClient::connect(&cli.node).ok(&request(200, "").with_body(r#"{"groupName":"g","retryMaxTimes":3}"#));
    let address = cli.node.ready["rocketmq"][0]["address"].as_str().unwrap();
    let rocketmq = cli.run(&format!("migrate check --kind rocketmq --from {address} --json"));
    assert_eq!(findings(&rocketmq), ["acts retryMaxTimes g"]);
}

#[test]
fn a_source_that_shows_nothing_never_passes() {
    let cli = Cli::new();
    cli.run_with("user create ann --tag management", "secret\n").ok();
    let check = |kind: &str, from: &str, password: &str| {
        cli.run_with(&format!("migrate check --kind {kind} --from {from} --remote-user ann --json"), password)
    };
    for (kind, from) in [("kafka", cli.node.kafka.to_string()), ("rabbitmq", cli.node.http.to_string())] {
        let output = check(kind, &from, "secret\n");
        assert!(output.code == 1 && output.out.contains(r#""not read""#), "{output:?}");
        check(kind, &from, "wrong\n").fails(1, "nothing was checked");
    }
    check("rocketmq", "127.0.0.1:9", "secret\n").fails(1, "nothing was checked");
    check("rabbitmq", "http://ann:secret@host:1", "").fails(2, "HOST:PORT");
}
