// SPDX-License-Identifier: Apache-2.0
//! The sample requests of `rig::samples`, which `torture flood-table` sends, against the heads' own tables.
//!
//! A new verb fails here until `crates/rig/src/samples/requests.txt` has a row for that verb.

use crate::support::process::{LONG, Node, TestDir};
use contract::support::Support;
use rig::samples::{self, Answer, Client, Listeners, OWNER, Objects, Sample, Size, Wire};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Instant;

/// The AMQP methods that only a server sends, beside most of the methods `-ok`.
const SERVER_METHODS: &str = "connection.start connection.secure connection.tune connection.blocked \
    connection.unblocked basic.return basic.deliver basic.get-empty";

pub fn samples_of(wire: Wire) -> Vec<Sample> {
    samples::sections().into_iter().flat_map(|section| section.samples).filter(|sample| sample.wire == wire).collect()
}

/// Each verb comes with the words by which a request names that verb.
fn assert_sampled(wire: Wire, verbs: impl IntoIterator<Item = (impl AsRef<str>, String)>) {
    let samples = samples_of(wire);
    let mut missing = Vec::new();
    let mut count = 0;
    for (verb, start) in verbs {
        let names_verb = |text: &str| format!(" {text} ").contains(&format!(" {start}"));
        if !samples.iter().any(|sample| sample.verb() == verb.as_ref() && names_verb(sample.text)) {
            missing.push(verb.as_ref().to_owned());
        }
        count += 1;
    }
    assert!(count > 0 && missing.is_empty(), "crates/rig/src/samples/requests.txt has no {wire:?} row for {missing:?}");
}

#[test]
fn every_verb_of_kafka_amqp_and_rocketmq_has_a_sample() {
    let keys = head_kafka::wire::ApiKey::ALL.iter();
    assert_sampled(Wire::Kafka, keys.map(|key| (key.name(), format!("{} v", *key as i16))));

    let is_clients = |name: &str| match name.strip_suffix("-ok") {
        Some(asked) => SERVER_METHODS.contains(asked) || asked.ends_with(".close") || asked == "channel.flow",
        None => !SERVER_METHODS.split_whitespace().any(|method| method == name),
    };
    let methods = head_amqp::wire::Method::ALL.iter().filter(|(_, name)| is_clients(name) && *name != "basic.get-ok");
    assert_sampled(Wire::Amqp, methods.map(|(id, name)| (name, format!("{id} "))));

    assert_sampled(Wire::Remoting, head_rocketmq::remoting::served().map(|(code, name)| (name, format!("{code} "))));
    let methods = head_rocketmq::grpc::Method::ALL.iter();
    assert_sampled(Wire::Grpc, methods.map(|method| (method.name(), format!("{} ", method.name()))));
}

#[test]
fn every_operation_over_http_has_a_sample() {
    let plain = head_http::api::OPERATIONS.map(|name| (name, String::new()));
    let sqs =
        head_http::sqs::wire::Operation::NAMES.iter().map(|name| (*name, format!("X-Amz-Target:AmazonSQS.{name} ")));
    let served = head_http::sns::table::ACTIONS.iter().filter(|(_, it)| !matches!(it, Support::Refused(_)));
    let sns = served.flat_map(|(names, _)| names.split(' ')).map(|name| (name, format!("Action={name}&")));
    let events = [("PutEvents", "X-Amz-Target:AWSEvents.PutEvents ".to_owned())];
    assert_sampled(Wire::Web, plain.into_iter().chain(sqs).chain(sns).chain(events));
}

#[test]
fn every_packet_that_the_mqtt_head_accepts_has_a_sample() {
    use head_mqtt::wire::{Version, decode};
    let fault = |first| decode::packet(first, &[], Version::V5).err();
    // No client may send a reserved type, or a server's packet such as CONNACK.
    let accepted = (0..=u8::MAX).filter(|first| ![fault(0), fault(0x20)].contains(&fault(*first)));
    let kinds: BTreeSet<u8> = accepted.map(|first| first >> 4).collect();
    let first_byte = |sample: &Sample| {
        let word = sample.text.split(' ').find(|word| !word.starts_with('<')).unwrap();
        u8::from_str_radix(word, 16).unwrap()
    };
    assert_eq!(samples_of(Wire::Mqtt).iter().map(|sample| first_byte(sample) >> 4).collect::<BTreeSet<_>>(), kinds);
}

/// RabbitMQ's API has no table, so this test reads the path patterns in the source.
#[test]
fn every_path_of_the_management_api_has_a_sample() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../admin-http/src/heads/amqp/management");
    let samples = samples_of(Wire::Http);
    let mut arm_total = 0;
    for file in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        let source = std::fs::read_to_string(&file).unwrap();
        let noun = file.file_stem().unwrap().to_str().unwrap();
        let router = source.split_once("async fn serve(").or(source.split_once("async fn dispatch("));
        let router = router.and_then(|(_, rest)| rest.split("\n}\n").next()).unwrap_or_default();
        let patterns = router.lines().filter_map(|line| Some(line.trim().split_once(" =>")?.0));
        let patterns: Vec<&str> = patterns.filter(|arm| arm.starts_with(['[', '(']) && arm.contains('"')).collect();
        let own = || samples.iter().filter(|sample| noun == "mod" || sample.verb() == format!("api-{noun}"));
        for word in patterns.iter().flat_map(|arm| arm.split('"').skip(1).step_by(2)) {
            let has_word = |sample: &Sample| sample.text.split([' ', '/', '?']).any(|part| part == word);
            assert!(own().any(has_word), "no row api-{noun} has the word {word}");
        }
        let arm_count = patterns.iter().filter(|arm| arm.starts_with("(\"")).count();
        assert!(own().count() >= arm_count, "{noun}.rs serves {arm_count} requests, and has fewer rows api-{noun}");
        arm_total += arm_count;
    }
    assert!(arm_total > 40, "the test no longer finds the patterns");
}

/// These routers have no table either. Each names its paths in the arms of a `match`, or in whole path literals.
#[test]
fn every_path_of_the_console_the_registry_and_the_catalog_has_a_sample() {
    let read = |path: &str| std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let samples = samples_of(Wire::Http);
    let routers = [
        ("console", "console/src/pages/mod.rs", "match view.page() {"),
        ("console", "console/src/lib.rs", "match (view.page(), "),
        ("registry", "admin-http/src/registry/paths.rs", "let value = match ("),
        ("iceberg", "admin-http/src/iceberg.rs", "let response = match names"),
    ];
    for (verb, file, start) in routers {
        let source = read(file);
        let arms = source.split_once(start).expect(file).1.split("\n    }").next().unwrap();
        let patterns = arms.lines().filter_map(|line| Some(line.trim().split_once(" =>")?.0));
        for pattern in patterns {
            // The first of several alternatives stands for all.
            let words =
                || pattern.split(" | ").next().unwrap().split('"').skip(1).step_by(2).flat_map(|it| it.split('/'));
            let fits = |text: &str| words().all(|word| text.split([' ', '/', '?']).any(|part| part == word));
            assert!(samples.iter().any(|it| it.verb() == verb && fits(it.text)), "no row {verb} fits {pattern}");
        }
    }
    let logins = read("admin-http/src/console/mod.rs");
    let paths = logins.split("\"/console/").skip(1).map(|rest| rest.split(['"', '{']).next().unwrap());
    assert_sampled(Wire::Http, paths.map(|path| ("console", format!("/console/{path} "))));
    // One handler serves every file of the site.
    assert_sampled(Wire::Http, [("docs", format!("{}/", ops::docs::ROOT))]);

    // `/v1`, the console, the registry, the catalog, the site, the front page, and the heads' own APIs.
    let server = read("admin-http/src/server.rs");
    let router_count = 1 + server.matches(".merge(").count() + server.matches(".route(").count();
    assert_eq!(router_count, 7, "a new router needs rows, and a test that finds its paths");
}

pub fn start(settings: &[(&str, &str)]) -> (TestDir, Node, Listeners) {
    let dir = TestDir::new();
    // RabbitMQ's API answers a missing right like a failed login.
    let node = Node::start_with(&dir.data(), &[&[("POLYLOG_AUTH_FAILURE_DELAY_MS", "0")], settings].concat());
    let address = |protocol: &str| node.ready[protocol][0]["address"].as_str().unwrap().parse().unwrap();
    let rocketmq = address("rocketmq");
    let mqtt = address("mqtt");
    let web = address("web");
    let listeners = Listeners { kafka: node.kafka, amqp: node.amqp(), rocketmq, mqtt, web, http: node.http };
    (dir, node, listeners)
}

#[test]
fn every_endpoint_has_a_sample() {
    let (_dir, node, _) = start(&[]);
    let document: Value = rig::http::fetch(Some(node.http), "GET /v1/openapi.json", "").unwrap().parse().unwrap();
    let endpoints = document["paths"].as_object().unwrap().iter().flat_map(|(path, methods)| {
        methods.as_object().unwrap().iter().map(move |(method, operation)| {
            let start = format!("{} {}", method.to_uppercase(), path.split('{').next().unwrap());
            (operation["operationId"].as_str().unwrap(), start)
        })
    });
    assert_sampled(Wire::Http, endpoints);
}

/// A sample that the broker cannot parse would attack nothing.
#[test]
fn the_broker_understands_every_sample() {
    let (_dir, _node, listeners) = start(&[]);
    listeners.add_user(OWNER).unwrap();
    let mut sections = samples::sections();
    sections.sort_by_key(|section| section.name.ends_with("deletions"));
    let given: Vec<&str> = sections.iter().map(|section| section.given).collect();
    let objects = Objects::create(&listeners, &given.join(" "), Size::Smallest).unwrap();
    let mut wrong = Vec::new();
    for (number, sample) in (0..).zip(sections.iter().flat_map(|section| &section.samples)) {
        let wire = sample.wire;
        let until = Instant::now() + LONG;
        let client = match sample.is_login {
            true => Client::open(&listeners, wire, Ipv4Addr::LOCALHOST),
            false => Client::log_in(&listeners, wire, Ipv4Addr::LOCALHOST, OWNER, until),
        };
        // These protocols leave some requests unanswered, so a request that ends the connection follows.
        let last = match wire {
            Wire::Amqp => " & 10.50 200i16 ' 0i16 0i16",
            Wire::Mqtt => " & c0",
            _ => "",
        };
        let request = objects.template(wire, &format!("{}{last}", sample.text));
        let request = request.request(Some(OWNER), Size::Smallest, number);
        let mut client = client.unwrap();
        if sample.name.ends_with(":waiting") || sample.name == "DISCONNECT" {
            continue;
        }
        let mut answers = vec![client.call(&request, until)];
        while wire == Wire::Amqp && answers.last().unwrap().as_ref().is_ok_and(|answer| !ends_connection(answer)) {
            answers.push(client.answer(until));
        }
        for answer in answers {
            match answer {
                Ok(answer) if !is_syntax_error(&answer) => {}
                Ok(answer) => wrong.push(format!("{}: {answer}", sample.name)),
                Err(error) => wrong.push(format!("{}: {error}", sample.name)),
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn ends_connection(answer: &Answer) -> bool {
    matches!(answer.bytes[7..], [0, 10, 0, 50 | 51, ..])
}

/// Kafka reports a syntax error by closing the connection.
fn is_syntax_error(answer: &Answer) -> bool {
    let says = |words: &[&str]| words.iter().any(|word| answer.to_string().contains(word));
    match answer.wire {
        Wire::Kafka => false,
        Wire::Amqp => says(&["FRAME_ERROR", "SYNTAX_ERROR", "UNEXPECTED_FRAME"]),
        Wire::Remoting => says(&["is missing", "malformed", "not supported"]),
        Wire::Grpc => answer.bytes.is_empty() || says(&["malformed"]),
        Wire::Mqtt => matches!(answer.bytes[..], [0xe0, _, 0x81, ..] | [0x20, _, _, 0x81, ..]),
        Wire::Web => {
            says(&[r#"error\":\"malformed"#, "HTTP/1.1 405", "MalformedInput", "MissingParameter", "InvalidAction"])
        }
        Wire::Http => says(&["HTTP/1.1 400", "HTTP/1.1 405"]) && !says(&["Polylog has no "]),
    }
}
