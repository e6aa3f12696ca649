// SPDX-License-Identifier: Apache-2.0
//! Walks the table in `map/support.rs`: each entry does what the table says, and the page matches the table.

use super::broker::Broker;
use crate::errors::{Kind, Object};
use crate::map::queue::{self, DeclaredSettings, type_name};
use crate::support::{self, ARGUMENT, Entry, OPERATOR, QueueType, Subject, TABLE};
use crate::wire::methods::{ExchangeDeclare, QueueDeclare};
use crate::wire::{Table, TableWriter, Value};
use crate::{Policies, Policy, WrittenPolicy};
use contract::support::Support;
use kernel::api::queue::{Alter, QueueSettings};
use model::ConnectionId;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

/// Each line has a name, a value, a script, and a text that the script's last step prints only with that entry.
/// `$` stands for the entry. The first step gives the arguments of the queue `q`.
const PROOFS: &str = "\
x-expires | I:5 | $; wait 9; get | NOT_FOUND
x-message-ttl | I:5 | $; put a; wait 9; get | get-empty
x-retention-ms | I:5 | $; put a; wait 9; get | get-empty
x-dead-letter-exchange | S:amq.fanout | $; bind amq.fanout k; put a; get; basic.reject delivery_tag=1; get | body a
x-dead-letter-routing-key | S:k | $ x-dead-letter-exchange=S:amq.direct; bind amq.direct k; put a; get; \
    basic.reject delivery_tag=1; get | body a
x-max-length | I:1 | $; put a; put b; get | body b
x-max-length-bytes | I:1 | $; put a; put b; get | body b
x-max-priority | I:5 | $; put a; put b priority=1; get | body b
x-overflow | S:reject-publish | $ x-max-length=I:1; put a; put b; get | body a
x-single-active-consumer | t:true | $; consume c; consume d; put a; put b | consumer_tag=c
x-delivery-limit | I:0 | $; put a; get; reject 1; get | get-empty
x-consumer-timeout | I:5 | $; put a; get; wait 9 | channel.close
x-delayed-retry-type | S:all | $ x-delayed-retry-min=I:5; put a; get; reject 1; get | get-empty
x-delayed-retry-min | I:5 | $ x-delayed-retry-type=S:all; put a; get; reject 1; get | get-empty
x-delayed-retry-max | I:50 | $ x-delayed-retry-type=S:all x-delayed-retry-min=I:5; put a; get; reject 1; wait 5; get; \
    reject 2; wait 9; get | get-empty
x-order-by-key | t:true | $; put a; put b; get; get | get-empty
x-deduplication-window-ms | I:5 | $; put a message_id=1; put a message_id=1; \
    queue.declare queue=q passive=true | message_count=1
x-priority | I:1 | ; consume c; consume d $; put a | consumer_tag=d
x-stream-offset | S:first | ; put a; basic.qos prefetch_count=1; consume c $ | body a
x-batch-size | I:2 | ; consume c $; put a; put b | body a
x-batch-wait-ms | I:5 | ; consume c x-batch-size=I:2 $; put a; wait 9 | body a
alternate-exchange | S:amq.fanout | ; exchange direct $; bind amq.fanout k; send k a; get | body a
x-delayed-type | S:fanout | ; exchange x-delayed-message $; bind e k; send j a; get | body a
hash-header | S:h | ; exchange x-consistent-hash $; bind e 1; other 1; spread; count | together of 8
hash-property | S:message_id | ; exchange x-consistent-hash $; bind e 1; other 1; spread; count | together of 8
direct | | ; exchange $; bind e k; send j a; send k b; get | body b
fanout | | ; exchange $; bind e k; send j a; get | body a
topic | | ; exchange $; bind e k.*; send j a; send k.l b; get | body b
headers | | ; exchange $; queue.bind queue=q exchange=e arguments={h=I:1}; send k a; \
    send k b headers={h=I:1}; get | body b
x-modulus-hash | | ; exchange $; bind e any; other any; spread; count | split of 8
x-consistent-hash | | ; exchange $; bind e 1; other 1; spread; count | split of 8
x-delayed-message | | ; exchange $ x-delayed-type=S:fanout; bind e k; send k a headers={x-delay=I:5}; \
    send k b; get | body b
x-federation-upstream | | ; exchange $; bind e k; send j a; get | body a";

/// These proofs need a whole node, so an integration test or a conformance case must use the entry.
const ELSEWHERE: [&str; 3] = ["x-overload-wait-ms", "x-schema-subject", "x-schema-filters"];

/// Returns the output of the last step.
fn play(queue_type: QueueType, script: &str) -> String {
    let mut broker = Broker::new();
    let (arguments, steps) = script.split_once(';').expect("steps");
    let arguments = format!("x-queue-type=S:{} {arguments}", type_name(queue_type));
    let declared = broker.send(&format!("a 1 queue.declare queue=q durable=true arguments={{{}}}", arguments.trim()));
    assert!(declared[0].contains("declare-ok"), "{declared:?}");
    steps.split(';').map(|line| step(&mut broker, line.trim())).collect::<Vec<_>>().pop().expect("a step")
}

fn step(broker: &mut Broker, line: &str) -> String {
    let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
    let (first, more) = rest.split_once(' ').unwrap_or((rest, ""));
    let more = more.trim();
    let lines = match verb {
        "wait" => {
            broker.kernel.wait(rest.parse().expect("milliseconds"));
            return broker.run().join("\n");
        }
        // Tells whether the queues `q` and `r` share the messages.
        "count" => {
            let counts = ["q", "r"].map(|name| broker.kernel.read(name).len());
            let shares = if counts.contains(&0) { "together" } else { "split" };
            return format!("{shares} of {}", counts[0] + counts[1]);
        }
        "put" => format!("basic.publish routing_key=q;message {rest}"),
        "send" => format!("basic.publish exchange=e routing_key={first};message {more}"),
        "spread" => (0..8).map(|key| format!("basic.publish exchange=e routing_key=k{key};message m;")).collect(),
        "get" => "basic.get queue=q".to_owned(),
        "reject" | "nack" => format!("basic.{verb} delivery_tag={rest} requeue=true"),
        "consume" => format!("basic.consume queue=q consumer_tag={first} arguments={{{more}}}"),
        "exchange" => format!("exchange.declare exchange=e kind={first} arguments={{{more}}}"),
        "bind" => format!("queue.bind queue=q exchange={first} routing_key={more}"),
        "other" => format!("queue.declare queue=r durable=true;queue.bind queue=r exchange=e routing_key={rest}"),
        _ => line.to_owned(),
    };
    lines.split_terminator(';').flat_map(|line| broker.send(&format!("a 1 {line}"))).collect::<Vec<_>>().join("\n")
}

fn declared(queue_type: QueueType, arguments: &Table, policies: &Policies) -> DeclaredSettings {
    let arguments = queue::with_argument(arguments, "x-queue-type", &type_name(queue_type).into());
    let declare = QueueDeclare { queue: "q".into(), durable: true, arguments, ..QueueDeclare::default() };
    let object = Object { kind: Kind::Queue, name: "q".into(), vhost: "/".into() };
    queue::settings(&declare, &object, ConnectionId(1), policies).expect("valid arguments")
}

/// The settings that the kernel acts on.
fn effect(queue_type: QueueType, arguments: &Table, policies: &Policies) -> String {
    match declared(queue_type, arguments, policies) {
        DeclaredSettings::Queue(settings) => format!("{:?}", QueueSettings { stored: Default::default(), ..settings }),
        DeclaredSettings::Log(settings) => {
            let window_ms = kernel::api::deduplication::window_ms(&settings.stored);
            format!("{:?} {:?} {window_ms:?}", settings.retention_ms, settings.retention_bytes)
        }
    }
}

fn policies(definition: Table, is_operators: bool) -> Policies {
    let written = WrittenPolicy { name: "p", pattern: "", applies_to: "all", priority: 0, definition, is_operators };
    Policies::new("", vec![Policy::read(&written).expect("a valid policy")])
}

/// Reads fields such as `name=I:5 other=S:text`.
fn table(fields: &str) -> Table {
    let add = |writer: TableWriter, field: &str| match field.split_once("=I:") {
        Some((name, number)) => writer.field(name, &Value::I64(number.parse().expect("a number"))),
        None => field.split_once("=S:").map(|(name, text)| writer.string(name, text)).expect("a text"),
    };
    fields.split_whitespace().fold(TableWriter::new(), add).table()
}

/// Checks that the argument changes the settings, and that each kind of policy gives the same settings.
fn prove_settings(entry: &Entry, queue_type: QueueType, value: &str, others: &str) {
    let Some(key) = entry.policy_key() else { return };
    let by_argument = effect(queue_type, &table(&format!("{}={value} {others}", entry.name)), &Policies::default());
    assert_ne!(by_argument, effect(queue_type, &table(others), &Policies::default()), "{key}");
    for is_operators in [false, entry.is(OPERATOR)] {
        let policies = policies(table(&format!("{key}={value}")), is_operators);
        assert_eq!(effect(queue_type, &table(others), &policies), by_argument, "{key}");
    }
}

fn prove(entry: &Entry, queue_type: QueueType) {
    match (entry.name, queue_type) {
        // Every script declares its type, so the other proofs show what each type does.
        ("x-queue-type", _) => {
            return assert_eq!(
                queue::queue_type(&table(&format!("x-queue-type=S:{}", type_name(queue_type)))),
                Ok(queue_type)
            );
        }
        // The kernel's tests cover both depths of a check.
        ("x-schema-validation", _) => {
            let arguments = table("x-schema-subject=S:s x-schema-validation=S:id");
            let declare = ExchangeDeclare { kind: "topic".into(), arguments, ..ExchangeDeclare::default() };
            let settings = crate::map::exchange_settings(&declare, &Policies::default()).expect("valid arguments");
            return assert!(settings.checks[0].check.values.as_ref().is_some_and(|rule| !rule.is_full));
        }
        // A stream is a topic, and other tests cover a topic's retention and its window.
        ("x-max-age", _) => return prove_settings(entry, queue_type, "S:1h", ""),
        ("x-max-length-bytes" | "x-deduplication-window-ms", QueueType::Stream) => {
            return prove_settings(entry, queue_type, "I:1", "");
        }
        _ => {}
    }
    let mut proofs = PROOFS.lines().map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let proof = proofs.find(|proof| proof[0] == entry.name).unwrap_or_else(|| panic!("{} has no proof", entry.name));
    let [name, value, script, expected] = proof[..] else { panic!("{proof:?}") };
    let given = if value.is_empty() { name.to_owned() } else { format!("{name}={value}") };
    let heard = play(queue_type, &script.replace('$', &given));
    assert!(heard.contains(expected), "{name} in {queue_type:?}: {heard}");
    if !value.is_empty() {
        assert!(!play(queue_type, &script.replace('$', "")).contains(expected), "{name} makes no difference");
    }
    if entry.subject == Subject::Queue {
        prove_settings(entry, queue_type, value, script.split(';').next().expect("arguments").trim_start_matches('$'));
    }
}

fn is_used_below(path: &Path, text: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut files) => files.any(|file| is_used_below(&file.expect("a file").path(), text)),
        Err(_) => std::fs::read_to_string(path).is_ok_and(|content| content.contains(text)),
    }
}

#[test]
fn each_entry_that_acts_has_a_proof_for_each_queue_type() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for entry in TABLE.iter().filter(|entry| matches!(entry.support, Support::Implemented(_))) {
        if ELSEWHERE.contains(&entry.name) {
            let is_used = |folder: &str| is_used_below(&root.join(folder), &entry.name[2..]);
            assert!(is_used("crates/polylog/tests") || is_used("conformance"), "{}", entry.name);
        } else if entry.queue_types.is_empty() {
            prove(entry, QueueType::Classic);
        } else {
            entry.queue_types.iter().for_each(|queue_type| prove(entry, *queue_type));
        }
    }
}

#[test]
fn each_refused_entry_gives_its_reason() {
    for entry in TABLE {
        let Support::Refused(reason) = entry.support else { continue };
        let heard = match (entry.subject, entry.policy_key()) {
            (_, Some(key)) if !entry.is(ARGUMENT) => crate::usable_key(key).expect_err(key).to_owned(),
            (Subject::ExchangeType, _) => play(QueueType::Quorum, &format!("; exchange {}", entry.name)),
            (Subject::Consumer, _) => play(QueueType::Quorum, &format!("; consume c {}=I:1", entry.name)),
            (Subject::Queue, _) => {
                let declare = format!("a 1 queue.declare queue=q durable=true arguments={{{}=t:true}}", entry.name);
                Broker::new().send(&declare).join("\n")
            }
            _ => panic!("nothing refuses {}", entry.name),
        };
        assert!(heard.contains(reason), "{heard}");
    }
}

#[test]
fn a_quorum_queue_has_32_strict_priorities() {
    for (first, second, head) in [(0, 9, "b"), (30, 31, "b"), (31, 200, "a"), (2, 1, "a")] {
        let heard = play(QueueType::Quorum, &format!("; put a priority={first}; put b priority={second}; get"));
        assert!(heard.ends_with(&format!("body {head}")), "{first} {second}: {heard}");
    }
}

#[test]
fn the_retry_type_chooses_the_requeues_that_wait() {
    let ends = [("reject 1", "failed"), ("nack 1", "returned"), ("basic.recover requeue=true", "returned")];
    for kind in ["disabled", "all", "failed", "returned"] {
        for ((end, cause), order) in ends.iter().flat_map(|end| [(end, ""), (end, "x-order-by-key=t:true")]) {
            let script = format!("x-delayed-retry-type=S:{kind} x-delayed-retry-min=I:50 {order}; put a; get; {end}");
            let is_back = |ms| play(QueueType::Quorum, &format!("{script}; wait {ms}; get")).contains("body a");
            assert_eq!([is_back(49), is_back(50)], [kind != "all" && kind != *cause, true], "{script}");
        }
    }
    let unlimited = "x-delayed-retry-type=S:all x-delayed-retry-min=I:5 x-delivery-limit=I:0";
    assert!(play(QueueType::Quorum, &format!("{unlimited}; consume c; put a; nack 1; wait 5")).contains("body a"));
    let declared = table("x-delayed-retry-type=S:all x-delayed-retry-min=I:5");
    let off = policies(table("delayed-retry-type=S:disabled"), false);
    assert_eq!(effect(QueueType::Quorum, &declared, &off), effect(QueueType::Quorum, &Table::EMPTY, &off));
}

#[test]
fn a_declaration_gives_priorities_to_a_quorum_queue_of_an_earlier_version() {
    let mut broker = Broker::new();
    let declare = "queue.declare queue=q durable=true arguments={x-queue-type=S:quorum}";
    step(&mut broker, declare);
    let DeclaredSettings::Queue(seen) = declared(QueueType::Quorum, &Table::EMPTY, &Policies::default()) else {
        panic!()
    };
    let settings = Arc::new(QueueSettings { priority_max: 0, ..seen.clone() });
    let reply =
        broker.kernel.call(kernel::Command::AlterQueue(Alter { name: "q".into(), seen: Arc::new(seen), settings }));
    assert!(matches!(reply, kernel::Reply::Done(Ok(1))), "{reply:?}");
    let heard =
        ["put old", declare, "put plain", "put urgent priority=9", "get", "get"].map(|line| step(&mut broker, line));
    assert!(heard[4].ends_with("body urgent") && heard[5].ends_with("body old"), "{heard:?}");
}

const HEAD: &str = "\
# RabbitMQ's settings

Look up what Polylog does with an argument, a policy key or an exchange type of RabbitMQ 4.3. This page is generated
from the broker's table. As in RabbitMQ, an unknown argument is stored and means nothing, and an unknown policy key or
exchange type is refused.
";

/// `UPDATE_EXPECT=1` regenerates the page.
#[test]
fn the_page_matches_the_table() {
    let mut page = HEAD.to_owned();
    let code = |name: Option<&str>| name.map(|name| format!("`{name}`")).unwrap_or_default();
    for (subject, title) in
        [(Subject::Queue, "Queues"), (Subject::Exchange, "Exchanges"), (Subject::Consumer, "Consumers")]
    {
        writeln!(page, "\n## {title}\n\n| argument | policy key | queue types | effect |\n|---|---|---|---|").unwrap();
        for entry in TABLE.iter().filter(|entry| entry.subject == subject) {
            let argument = code(entry.is(ARGUMENT).then_some(entry.name));
            let key = code(entry.policy_key()) + if entry.is(OPERATOR) { ", also for operators" } else { "" };
            let types: Vec<_> = entry.queue_types.iter().map(|queue_type| type_name(*queue_type)).collect();
            writeln!(page, "| {argument} | {key} | {} | {} |", types.join(", "), entry.support).unwrap();
        }
    }
    page += "\n## Exchange types\n\n| type | effect |\n|---|---|\n";
    for entry in support::arguments(Subject::ExchangeType) {
        writeln!(page, "| `{}` | {} |", entry.name, entry.support).unwrap();
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/user/rabbitmq-settings.md");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, &page).expect("the page");
    }
    let found = std::fs::read_to_string(&path).expect("the page");
    assert!(found == page, "docs/user/rabbitmq-settings.md is stale; regenerate it with UPDATE_EXPECT=1");
}
