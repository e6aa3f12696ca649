// SPDX-License-Identifier: Apache-2.0
//! Walks the table of settings: each entry acts or is refused as the table says, and the page shows the table.

use super::popping::pop;
use super::world::*;
use crate::Declared;
use crate::remoting::wire::{Frame, stored};
use crate::support::{self, ROWS, Subject};
use contract::Session as _;
use contract::settings::Values;
use contract::support::Support;
use std::fmt::Write;
use std::path::Path;

const SUBJECTS: [(Subject, &str); 6] = [
    (Subject::TopicField, "A topic's fields"),
    (Subject::TopicAttribute, "A topic's attributes"),
    (Subject::GroupField, "A group's fields"),
    (Subject::GroupAttribute, "A group's attributes"),
    (Subject::Property, "Properties of a message"),
    (Subject::Broker, "The broker's keys"),
];

/// Name | steps for [`play`] | a text. The last step shows the text only if the part in angle brackets is there.
const PROOFS: &str = r#"
    topicName | topic <topic=u>; call 351 topic=u | "topicName":"u"
    readQueueNums | topic <readQueueNums=1>; send a - queueId=3; pop | bodies .
    writeQueueNums | topic <writeQueueNums=1>; send a - queueId=3; pull | bodies a
    perm | topic <perm=4>; send a - | forbidden
    attributes | topic <attributes=+message.type=FIFO>; call 351 | FIFO
    cleanup.policy | topic <attributes=+cleanup.policy=COMPACTION>; send a - | key
    reserve.time | topic <attributes=+reserve.time=1> | ("t", Some(3600000))
    groupName | call 200; <call 200 {"groupName":"h"}>; call 201 | "groupName":"h"
    consumeEnable | group <,"consumeEnable":false>; pull | no permission
    consumeBroadcastEnable | group <,"consumeBroadcastEnable":false>; join 0 BROADCASTING | by broadcast
    notifyConsumerIdsChangedEnable | group <,"notifyConsumerIdsChangedEnable":false>; join 0 CLUSTERING | pushes []
    retryQueueNums | group <,"retryQueueNums":0>; send a -; back; wait 11000; call 30 topic=%RETRY%g | code 17
    retryMaxTimes | group <,"retryMaxTimes":0>; send a -; back; pull topic=%DLQ%g | bodies a
    consumeMessageOrderly | group <,"consumeMessageOrderly":true>; send a KEY; send b KEY; pop maxMsgNums=1; pop \
        | bodies .
    __SHARDINGKEY | group ,"consumeMessageOrderly":true; send a KEY; send b <__SHARDINGKEY:j,>KEY; pop maxMsgNums=1; \
        pop | bodies b
    TAGS | send a <TAGS:x>,; pull subscription=x | bodies a
    KEYS | send a <KEYS:k>,; call 12 key=k maxNum=9 beginTimestamp=0 endTimestamp=9000000000000000 | bodies a
    UNIQ_KEY | <send a ->; call 12 key=a indexType=U maxNum=9 endTimestamp=9000000000000000 | bodies a
    DELAY | send a <DELAY:1>,; pull | bodies .
    TIMER_DELAY_SEC | send a <TIMER_DELAY_SEC:9>,; pull | bodies .
    TIMER_DELAY_MS | send a <TIMER_DELAY_MS:9>,; pull | bodies .
    TIMER_DELIVER_MS | send a <TIMER_DELIVER_MS:SOON>,; pull | bodies .
    __STARTDELIVERTIME | send a <__STARTDELIVERTIME:SOON>,; pull | bodies .
    TRAN_MSG | send a <TRAN_MSG:true>,PGROUP:p; pull | bodies .
    PGROUP | join 0 CLUSTERING; send a TRAN_MSG:true,<PGROUP:p>; wait 7000 | pushes [39]
    CHECK_IMMUNITY_TIME_IN_SECONDS | join 0 CLUSTERING; send a HALF,<CHECK_IMMUNITY_TIME_IN_SECONDS:60>; wait 7000 \
        | pushes []
    __LITE_TOPIC | topic attributes=+message.type=LITE; send a <__LITE_TOPIC:x>, | %LMQ%$t$x
    _SYS_MSG_PRIORITY_ | topic attributes=+message.type=PRIORITY; send a <_SYS_MSG_PRIORITY_:9>,; pull queueId=3 \
        | bodies a
    REPLY_TO_CLIENT | join 0 CLUSTERING; reply <REPLY_TO_CLIENT:c>, | pushes [326]
    autoCreateTopicEnable | tune <autoCreateTopicEnable=false>; send a - topic=u | code 17
    autoCreateSubscriptionGroup | tune <autoCreateSubscriptionGroup=false>; pull consumerGroup=h | code 26
    defaultTopicQueueNums | tune <defaultTopicQueueNums=2>; send a - topic=u; call 351 topic=u | "readQueueNums":2
    transactionTimeOut | tune <transactionTimeOut=100>; join 0 CLUSTERING; send a HALF; wait 2000 | pushes [39]
    transactionCheckInterval | tune <transactionCheckInterval=1000>; join 0 CLUSTERING; send a HALF; wait 9000 | 39, 39
    transactionCheckMax | tune <transactionCheckMax=1>; join 0 CLUSTERING; send a HALF; wait 70000; \
        pull topic=TRANS_CHECK_MAX_TIME_TOPIC | bodies a
    rejectTransactionMessage | tune <rejectTransactionMessage=true>; send a HALF | code 16
    traceOn | tune <traceOn=false>; join 0 CLUSTERING; send a - | TRACE_ON=false
    channelExpiredTimeout | node <idle_ms_max=1s>; call 106; wait 2000 | closed true
    maxMessageSize | node <body_bytes_max=1KiB>; send LARGE - | code 13
    messageDelayLevel | node <delay_levels=5ms>; send a DELAY:1; wait 100; pull | bodies a
    timerMaxDelaySec | node <delay_ms_max=1s>; send a TIMER_DELAY_SEC:9 | exceeds
    fileReservedTime | node <retention_ms=1s>; send a - topic=u | ("u", Some(1000))"#;

/// The entries that need a cluster or gRPC, each with the file and the test that proves the entry.
const PROVED_ELSEWHERE: [(&str, &str, &str); 8] = [
    ("order", "remoting/tests/cluster.rs", "every_staying_node_takes_sends_under_its_own_name_unless"),
    ("message.type", "grpc/tests/producing.rs", "a_route_repeats_the_endpoints_of_its_request"),
    ("lite.topic.expiration", "grpc/tests/lite.rs", "idle_lite_topics_expire"),
    ("groupRetryPolicy", "grpc/tests/consuming.rs", "a_consumer_gets_the_retry_policy_of_its_group"),
    ("lite.bind.topic", "remoting/tests/tools.rs", "a_parent_shows_its_lite_topics_and_its_groups"),
    ("lite.sub.model", "grpc/tests/lite.rs", "an_exclusive_subscription_evicts"),
    ("lite.sub.client.quota", "grpc/tests/lite.rs", "an_exclusive_subscription_evicts"),
    ("defaultMessageRequestMode", "remoting/tests/tools.rs", "changed_broker_settings_act"),
];

/// Runs steps with `;` between them, and describes the topics with their retention and the outcome of the last step.
fn play(steps: &str) -> String {
    let mut world = World::new();
    let soon_ms = (world.shards.now.wall_ms + 9_000).to_string();
    let steps = steps.replace("HALF", super::producing::HALF).replace("SOON", &soon_ms);
    let steps = steps.replace(" KEY;", " __SHARDINGKEY:k;").replace(",KEY;", ",__SHARDINGKEY:k;");
    let mut shown = String::new();
    for step in steps.replace("LARGE", &"x".repeat(2_000)).split(';').map(str::trim).filter(|step| !step.is_empty()) {
        let (verb, rest) = step.split_once(' ').unwrap_or((step, ""));
        let (word, more) = rest.split_once(' ').unwrap_or((rest, ""));
        let frame = match verb {
            "call" if more.starts_with('{') => request(word.parse().unwrap(), "").with_body(more.to_owned()),
            "call" => request(word.parse().unwrap(), more),
            "topic" => request(17, &format!("{rest} readQueueNums=4 writeQueueNums=4 perm=6")),
            "group" => request(200, "").with_body(format!(r#"{{"groupName":"g"{rest}}}"#)),
            "tune" => request(25, "").with_body(rest.to_owned()),
            "send" => {
                let (properties, fields) = more.split_once(' ').unwrap_or((more, ""));
                send(word, properties, fields)
            }
            "reply" => Frame { code: 324, ..send("a", rest, "") },
            "pull" => pull(rest),
            "pop" => pop(rest),
            "back" => {
                let offset = stored::read(&world.ok(pull("")).body).unwrap()[0].place.physical_offset;
                request(36, &format!("offset={offset} delayLevel=0"))
            }
            "join" => {
                let body = String::from_utf8(heartbeat("c").body.to_vec()).unwrap();
                let model = format!(r#""messageModel":"{more}","groupName":"g""#);
                request(34, "").with_body(body.replace(r#""groupName":"g""#, &model))
            }
            "wait" | "node" => request(106, ""),
            _ => panic!("{step}"),
        };
        match verb {
            "wait" => world.wait(word.parse().unwrap()),
            "node" => restart_with(&mut world, rest),
            _ => {}
        }
        let client = if verb == "join" { word.parse().unwrap() } else { 0 };
        let response = world.write(client, [frame]).pop().unwrap_or_else(|| Frame::new(-1));
        let is_read = matches!(verb, "pull" | "pop") || step.starts_with("call 12 ");
        let body = if is_read { bodies(&response) } else { String::from_utf8_lossy(&response.body).into_owned() };
        let fields = Vec::from_iter(response.fields.iter().map(|(name, value)| format!("{name}={value}")));
        let pushes = Vec::from_iter(world.clients[client].pushes.drain(..).map(|push| push.code));
        let is_closed = world.clients[client].session.poll_close().is_some();
        let Frame { code, remark, .. } = response;
        let system = world.clients[0].session.ctx().as_system();
        let topics = world.shards.kernel.catalog.topics(&system).map(|it| (&it.name, it.settings.retention_ms));
        shown = format!("{:?} ", Vec::from_iter(topics));
        shown += &format!("code {code} {remark} {fields:?} bodies {body}. pushes {pushes:?} closed {is_closed}");
    }
    shown
}

/// `change` is empty, or `name=value` for a setting of the node.
fn restart_with(world: &mut World, change: &str) {
    let values = Declared::LIST.iter().map(|setting| {
        let given = change.split_once('=').filter(|(name, _)| setting.name.ends_with(name));
        (setting.name, setting.kind.read(given.map_or(setting.default, |(_, value)| value)).unwrap())
    });
    world.settings.declared = Declared::from_values(&Values(values.collect()));
    world.restart();
}

#[test]
fn every_setting_that_acts_has_a_proof() {
    let proofs = PROOFS.replace("\\\n", "");
    let mut proved = Vec::new();
    let mut wrong = Vec::new();
    for row in proofs.trim().lines() {
        let [name, steps, text] = Vec::from_iter(row.split('|').map(str::trim))[..] else { panic!("{row}") };
        let [before, setting, after] = Vec::from_iter(steps.split(['<', '>']))[..] else { panic!("{row}") };
        let [with, without] = [setting, ""].map(|setting| play(&format!("{before}{setting}{after}")));
        if !with.contains(text) || without.contains(text) {
            wrong.push(format!("{name}: with it: {with}; without it: {without}"));
        }
        proved.push(name);
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    for (name, file, test) in PROVED_ELSEWHERE {
        let source = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(file)).unwrap();
        let body = source.split("#[test]").find(|body| body.starts_with(&format!("\nfn {test}")));
        assert!(body.is_some_and(|body| body.contains(name)), "{test} does not set {name}");
        proved.push(name);
    }
    let entries = SUBJECTS.iter().flat_map(|(subject, _)| support::entries(*subject));
    let mut acting =
        Vec::from_iter(entries.filter(|it| matches!(it.support, Support::Implemented(_))).map(|it| it.name));
    for names in [&mut acting, &mut proved] {
        names.sort_unstable();
        names.dedup();
    }
    assert_eq!(acting, proved);
}

#[test]
fn a_refused_setting_is_refused_with_its_reason_and_a_harmless_one_passes() {
    let mut world = World::new();
    let shown = String::from_utf8(world.ok(request(26, "")).body.to_vec()).unwrap();
    for (subject, _) in SUBJECTS {
        for entry in support::entries(subject) {
            let name = entry.name;
            let group = |fields: String| request(200, "").with_body(format!(r#"{{"groupName":"g",{fields}}}"#));
            let topic = |field: String| request(17, &format!("{field} readQueueNums=4 writeQueueNums=4 perm=6"));
            let frame = match subject {
                Subject::TopicField => topic(format!("{name}=7")),
                Subject::TopicAttribute => topic(format!("attributes=+{name}=BatchCQ")),
                Subject::GroupField if name == "consumeFromMinEnable" => group(format!(r#""{name}":false"#)),
                Subject::GroupField => group(format!(r#""{name}":7"#)),
                Subject::GroupAttribute => group(format!(r#""attributes":{{"+{name}":"7"}}"#)),
                Subject::Property => send("a", &format!("{name}:7"), ""),
                Subject::Broker => request(25, "").with_body(format!("{name}=7")),
            };
            // A value that `getBrokerConfig` shows must stay true.
            let is_shown =
                subject == Subject::Broker && shown.lines().any(|line| line.starts_with(&format!("{name}=")));
            match entry.support {
                Support::Implemented(_) => {}
                Support::Harmless(_) if !is_shown => drop(world.ok(frame)),
                Support::Harmless(reason) | Support::Refused(reason) => {
                    let response = world.call(0, frame);
                    assert!(response.code != 0 && response.remark.contains(reason), "{name}: {}", response.remark);
                }
            }
        }
    }
}

#[test]
fn the_defaults_that_mqadmin_sends_pass_and_so_does_the_brokers_own_config() {
    let mut world = World::new();
    world.ok(request(17, "readQueueNums=8 writeQueueNums=8 perm=6 topicFilterType=SINGLE_TAG topicSysFlag=0"));
    let group = r#"{"groupName":"g","groupSysFlag":0,"brokerId":0,"attributes":{"+priority.factor":"100"}}"#;
    world.ok(request(200, "").with_body(group));
    let config = world.ok(request(26, "")).body;
    world.ok(request(25, "").with_body(config));
    world.ok(request(25, "").with_body("enableLmq=false"));
    assert!(world.call(0, request(25, "").with_body("enableLater=true")).remark.contains("no such setting"));
}

const HEAD: &str = "\
# RocketMQ's settings

Look up what Polylog does with a setting of Apache RocketMQ 5.5. This page is generated from the broker's table, and
[`polylog migrate check`](moving-from-rocketmq.md) compares a running cluster with that table.

A refused setting still takes the default that stands after its `=`. An unknown attribute of a topic and an unknown key
of the broker are refused. An unknown attribute of a group is stored and means nothing. `updateBrokerConfig` accepts a
harmless key and forgets it, but never contradicts a value that `getBrokerConfig` shows.
";

/// `UPDATE_EXPECT=1` regenerates the page.
#[test]
fn the_page_matches_the_table() {
    let mut page = HEAD.to_owned();
    for (subject, title) in SUBJECTS {
        writeln!(page, "\n## {title}\n\n| name | effect |\n|---|---|").unwrap();
        for (_, names, support) in ROWS.iter().filter(|row| row.0 == subject) {
            writeln!(page, "| `{}` | {support} |", names.replace(' ', "`, `")).unwrap();
        }
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/user/rocketmq-settings.md");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, &page).expect("the page");
    }
    let found = std::fs::read_to_string(&path).expect("the page");
    assert!(found == page, "docs/user/rocketmq-settings.md is stale; regenerate it with UPDATE_EXPECT=1");
}
