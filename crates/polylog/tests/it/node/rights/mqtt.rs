// SPDX-License-Identifier: Apache-2.0
//! The rows of the matrix for MQTT. Each row spells out its packet.

use super::{Case, SECRET, add_user, administer, check, grant, start};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{MqttClient, socket};
use crate::support::process::{LONG, Node, TestDir};
use std::time::Instant;

fn attempt(case: &Case<'_>) -> Result<bool, String> {
    let mut client = MqttClient::over(socket(case.node), 5);
    let will = case.operation.strip_prefix("connect ");
    let login = format!("name={} password={}", case.user, SECRET.replace(' ', "%20"));
    let mut answer = client.ask(&format!("connect {login} problems=0 {}", will.unwrap_or_default()));
    if answer.starts_with("connack 00") && will.is_none() {
        answer = client.ask(&case.operation.replace("NAME", case.name));
    }
    match answer.split(' ').collect::<Vec<_>>()[..] {
        ["connack", "87", _] | [_, "1", "87"] => Ok(false),
        ["suback", "1", "00"] if case.operation.contains("NAME") => {
            // The client's own message marks the place where the record must have arrived.
            Client::connect(case.node.kafka).produce(case.name, &[b"record"]);
            Ok(client.ask(&format!("publish {} mark", case.name)).ends_with("record"))
        }
        ["connack", "00", ..] | [_, "1"] | [_, "1", "00" | "10"] => Ok(true),
        _ => Err(answer),
    }
}

#[test]
fn every_user_gets_the_verdicts_of_the_table() {
    let (_dir, node) = start();
    check(&node, "mqtt", attempt);
}

#[test]
fn a_vhost_has_its_own_sessions_and_its_deletion_frees_its_retained_messages() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_MQTT_RETAINED_BYTES_MAX", "1KiB")]);
    administer(&node, "PUT /v1/namespaces/farm");
    add_user(&node, "ann");
    grant(&node, "ann", "permission .* .* .* farm");
    let mut tenant = MqttClient::connect(&node, &format!("id=a name=farm:ann password={}", SECRET.replace(' ', "%20")));
    let mut other = MqttClient::connect(&node, "id=a");
    assert_eq!(tenant.ask("publish t x^600 retain qos=1 id=1"), "puback 1 10");
    assert_eq!(other.ask("subscribe 1 t:0"), "suback 1 00");
    let publish = "publish u x^600 retain qos=1 id=1";
    assert_eq!(other.ask(publish), "puback 1 97 explained");

    administer(&node, "DELETE /v1/namespaces/farm");
    assert!(tenant.hear().starts_with("disconnect"));
    let began = Instant::now();
    while other.ask(publish) != "puback 1 10" {
        assert!(began.elapsed() < LONG, "the deleted vhost still holds its retained message");
    }
}
