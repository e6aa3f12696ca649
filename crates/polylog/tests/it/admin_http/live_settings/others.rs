// SPDX-License-Identifier: Apache-2.0
//! The probes of the node's own settings, and of AMQP, MQTT and HTTP.

use super::{Probe, Trial};
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::mqtt_client::{self, MqttClient};
use crate::support::web_client::WebClient;
use head_amqp::wire::Method;
use std::time::{Duration, Instant};

pub const PROBES: &[Probe] = &[
    ("auth.failure_delay_ms=0", |it| {
        it.sees(|| {
            let began = Instant::now();
            it.broker.status("nobody", "GET /v1/whoami") == 401 && began.elapsed() < Duration::from_millis(240)
        })
    }),
    ("connections.max=1", refuses_one_of_two),
    ("connections.per_address_max=1", refuses_one_of_two),
    ("console.clusters=eu=https://eu.example", |it| it.node.get("/v1/console/clusters").1.contains("eu.example")),
    ("log.level=info log.level=error", |it| {
        it.broker.ok(&format!("PUT /v1/namespaces/{} {{}}", it.name));
        it.sees_in_log("object", &format!("vhost {}", it.name))
    }),
    ("trace.enabled=true trace.enabled=false", |it| {
        it.broker.ok(&format!("PUT /v1/topics/{} {{}}", it.name));
        WebClient::connect(it.node).ok(&format!("POST /topics/{} x", it.name));
        it.sees(|| !it.broker.ok(&format!("GET /v1/trace?topic={}", it.name))["steps"].as_array().unwrap().is_empty())
    }),
    ("amqp.heartbeat_ms=7s", |it| {
        let tune = AmqpClient::log_in(it.node.amqp(), "guest", "guest").1;
        matches!(tune, Received::Method(Method::ConnectionTune(tune)) if tune.heartbeat == 7)
    }),
    ("mqtt.packet_bytes_max=1KiB", |it| !mqtt(it).ask("publish a x^2000 qos=1 id=1").starts_with("puback")),
    ("mqtt.receive_max=77", |it| connack(it).contains("receive-max=77")),
    ("mqtt.keep_alive_ms_max=7s", |it| connack(it).contains("server-alive=7")),
    ("mqtt.session_expiry_ms_max=7s", |it| connack(it).contains("session-expiry=7")),
    ("mqtt.inflight_max=2 mqtt.inflight_max=1", |it| {
        let mut client = mqtt(it);
        client.ask(&format!("subscribe 1 {}:1", it.name));
        (1..=2).for_each(|id| client.say(&format!("publish {} payload qos=1 id={id}", it.name)));
        it.hears(&client.stream, "payload", 2)
    }),
    ("mqtt.retained_bytes_max=0", |it| {
        mqtt(it).ask(&format!("publish {} x qos=1 id=1 retain", it.name)).starts_with("puback 1 97")
    }),
    ("mqtt.sys_interval_ms=1s", |it| {
        let mut client = mqtt(it);
        client.say("subscribe 1 $SYS/broker/uptime:0");
        it.hears(&client.stream, "seconds", 3)
    }),
    ("web.origins=https://shop.example", |it| {
        WebClient::connect(it.node).with("Origin", "https://shop.example").ask("POST /topics/web x").status != 403
    }),
    ("web.body_bytes_max=1KiB", |it| {
        WebClient::connect(it.node).ask(&format!("POST /topics/web {}", "x".repeat(2_000))).status == 413
    }),
    ("web.idle_ms_max=1s", |it| {
        let mut client = WebClient::connect(it.node);
        client.ok("POST /topics/web x");
        it.sees_close(client.stream.get_ref())
    }),
    ("web.heartbeat_ms=100ms", |it| {
        let mut client = WebClient::connect(it.node);
        client.say("GET /topics/web/events");
        it.hears(client.stream.get_ref(), "\n\n", 4)
    }),
];

fn refuses_one_of_two(trial: &Trial) -> bool {
    let opened = [(); 2].map(|()| AmqpClient::open(trial.node.amqp(), "guest", "guest"));
    opened.iter().any(|(_, answer)| !matches!(answer, Method::ConnectionOpenOk(_)))
}

fn mqtt(trial: &Trial) -> MqttClient {
    MqttClient::connect(trial.node, &format!("id={}", trial.name))
}

fn connack(trial: &Trial) -> String {
    let connect = format!("connect id={} alive=60 session-expiry=60", trial.name);
    MqttClient::over(mqtt_client::socket(trial.node), 5).ask(&connect)
}
