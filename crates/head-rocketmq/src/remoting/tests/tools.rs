// SPDX-License-Identifier: Apache-2.0
//! The stats and settings that mqadmin, RocketMQ Dashboard and rocketmq-exporter ask for.

use super::popping::{ACK, on_lease, pop};
use super::world::*;
use crate::remoting::wire::{Frame, code, stored};
use crate::tunables::Tunable;
use kernel::auth::Principal;
use serde_json::{Value, json};

/// The exporter's `BrokerRuntimeStats` parses each of these names, and fails as a whole on a missing one.
const EXPORTER_INTEGERS: &str = "bootTimestamp brokerVersion commitLogMaxOffset commitLogMinOffset dispatchBehindBytes \
    dispatchMaxBuffer earliestMessageTimeStamp getMessageEntireTimeMax msgGetTotalTodayMorning msgGetTotalTodayNow \
    msgGetTotalYesterdayMorning msgPutTotalTodayMorning msgPutTotalTodayNow msgPutTotalYesterdayMorning \
    pageCacheLockTimeMills pullThreadPoolQueueCapacity pullThreadPoolQueueHeadWaitTimeMills pullThreadPoolQueueSize \
    putMessageEntireTimeMax putMessageSizeTotal putMessageTimesTotal queryThreadPoolQueueCapacity \
    queryThreadPoolQueueHeadWaitTimeMills queryThreadPoolQueueSize remainTransientStoreBufferNumbs \
    sendThreadPoolQueueCapacity sendThreadPoolQueueHeadWaitTimeMills sendThreadPoolQueueSize \
    startAcceptSendRequestTimeStamp";
const EXPORTER_FRACTIONS: &str = "commitLogDiskRatio consumeQueueDiskRatio putLatency99 putLatency999 \
    putMessageAverageSize getFoundTps getMissTps getTotalTps getTransferedTps getTransferredTps putTps";
/// `clusterList` prints 0 for all of these if one is missing.
const TIMER_STATS: &str = "timerReadBehind timerOffsetBehind timerCongestNum timerEnqueueTps timerDequeueTps";

fn body(world: &mut World, code: i32, fields: &str) -> Value {
    serde_json::from_slice(&world.ok(request(code, fields)).body).unwrap()
}

/// The lag, the messages in flight and the rate, as `consumerProgress` computes them. Objects are the table's keys.
fn progress(world: &mut World) -> (f64, f64, f64) {
    let text = String::from_utf8(world.ok(request(208, "")).body.to_vec()).unwrap();
    let sum = |name: &str| -> f64 {
        let number = |rest: &str| rest.split([',', '}']).next().unwrap().parse::<f64>().unwrap();
        text.split(&format!("\"{name}\":")).skip(1).map(number).sum()
    };
    (sum("brokerOffset") - sum("consumerOffset"), sum("pullOffset") - sum("consumerOffset"), sum("consumeTps"))
}

fn last_minute(world: &mut World, name: &str, key: &str) -> u64 {
    body(world, 315, &format!("statsName={name} statsKey={key}"))["statsMinute"]["sum"].as_u64().unwrap()
}

fn tune(line: &str) -> Frame {
    request(25, "").with_body(line.to_owned())
}

#[test]
fn lag_counts_only_the_unfinished_messages_behind_a_stuck_lease() {
    let mut world = World::new();
    world.write(0, (0..10).map(|_| send("a", "", "")));
    world.ok(pop("maxMsgNums=1 invisibleTime=3600000"));
    for _ in 0..7 {
        let popped = world.ok(pop("maxMsgNums=1"));
        world.ok(on_lease(ACK, &popped, ""));
    }
    world.restart();
    assert_eq!(progress(&mut world), (3.0, 1.0, 0.0));
    assert!(world.ok(request(317, "")).body.ends_with(br#""totalDiff":3,"totalInflightDiff":1}"#));
    // A pulling consumer must still get the stuck message.
    assert_eq!(field(&world.ok(request(14, "")), "offset"), "0");
    world.ok(request(15, "commitOffset=2"));
    assert_eq!(progress(&mut world).0, 8.0);
}

#[test]
fn a_group_shows_its_rate_whether_it_pulls_or_pops_and_whichever_connection_asks() {
    for pops in [false, true] {
        let mut world = World::new();
        for second in 0..90 {
            world.write(1, (0..10).map(|_| send("0123456789", "", "")));
            world.call(
                1,
                if pops { pop("invisibleTime=3600000") } else { pull(&format!("queueOffset={}", second * 10)) },
            );
            world.wait(1_000);
        }
        assert!((9.5..=10.5).contains(&progress(&mut world).2), "{:?}", progress(&mut world));
        let counted = [
            ("TOPIC_PUT_NUMS", "t"),
            ("GROUP_GET_NUMS", "t@g"),
            ("BROKER_PUT_NUMS", "DefaultCluster"),
            ("BROKER_GET_NUMS", "DefaultCluster"),
        ];
        for (name, key) in counted {
            let sum = last_minute(&mut world, name, key);
            assert!((580..=620).contains(&sum), "{name}: {sum}");
        }
        for (name, key) in [("TOPIC_PUT_SIZE", "t"), ("GROUP_GET_SIZE", "t@g")] {
            let sum = last_minute(&mut world, name, key);
            assert!((6_000..120_000).contains(&sum), "{name}: {sum}");
        }
        world.wait(70_000);
        assert_eq!(progress(&mut world).2, 0.0);
        assert_eq!(body(&mut world, 315, "statsName=GROUP_GET_NUMS statsKey=t@g")["statsDay"]["sum"], 900);
    }
}

#[test]
fn the_bytes_of_the_last_minute_are_those_that_a_consumer_gets_whatever_came_before() {
    let mut world = World::new();
    world.write(0, (0..10).map(|_| send(&"x".repeat(10_000), "", "")));
    world.wait(70_000);
    for _ in 0..20 {
        world.write(0, [send("0123456789", "", "")]);
    }
    world.write(1, [pull("queueOffset=10")]);
    world.wait(1_000);
    assert_eq!(last_minute(&mut world, "GROUP_GET_NUMS", "t@g"), 20);
    assert_eq!(last_minute(&mut world, "TOPIC_PUT_SIZE", "t"), last_minute(&mut world, "GROUP_GET_SIZE", "t@g"));
}

#[test]
fn pulled_messages_are_in_flight_until_a_commit_a_reset_or_the_consumers_end() {
    let mut world = World::new();
    world.write(0, (0..5).map(|_| send("a", "", "")));
    world.write(1, [heartbeat("c"), pull("")]);
    world.wait(1_000);
    world.ok(request(15, "commitOffset=2"));
    assert_eq!(progress(&mut world).1, 3.0);
    world.ok(request(222, "offset=1"));
    assert_eq!(progress(&mut world).1, 0.0);
    world.write(1, [pull("queueOffset=1"), pull("queueOffset=1")]);
    world.wait(1_000);
    assert_eq!(progress(&mut world).1, 4.0);
    world.reconnect(1);
    assert_eq!(progress(&mut world).1, 0.0);
}

#[test]
fn a_closed_connection_leaves_its_counts_and_a_deleted_group_takes_them_along() {
    let mut world = World::new();
    world.write(1, [send("a", "", ""), send("b", "DELAY:3", ""), send("c", "TRAN_MSG:true,PGROUP:p", "")]);
    let pulled = world.call(1, pull(""));
    let offset = stored::read(&pulled.body).unwrap()[0].place.physical_offset;
    world.call(1, request(36, &format!("offset={offset} delayLevel=-1")));
    world.reconnect(1);
    for (name, key) in [
        ("GROUP_GET_NUMS", "t@g"),
        ("SNDBCK_PUT_NUMS", "t@g"),
        ("TOPIC_PUT_NUMS", "SCHEDULE_TOPIC_XXXX"),
        ("TOPIC_PUT_NUMS", "RMQ_SYS_TRANS_HALF_TOPIC"),
    ] {
        assert_eq!(last_minute(&mut world, name, key), 1, "{name} {key}");
    }
    world.ok(request(207, "groupName=g"));
    assert_eq!(last_minute(&mut world, "GROUP_GET_NUMS", "t@g"), 0);
}

#[test]
fn the_running_stats_have_every_name_that_a_tool_parses() {
    let mut world = World::new();
    let first_ms = world.shards.now.wall_ms;
    world.write(0, [send("a", "", ""), send("b", "", "")]);
    world.write(0, [pull(""), pull("queueId=1 sysFlag=4")]);
    world.wait(1_000);
    let table = body(&mut world, 28, "")["table"].take();
    let text = |name: &str| table[name].as_str().unwrap_or_else(|| panic!("{name} is missing"));
    for name in EXPORTER_INTEGERS.split(' ') {
        assert!(text(name).parse::<i64>().is_ok(), "{name}");
    }
    for name in EXPORTER_FRACTIONS.split(' ').chain(TIMER_STATS.split(' ')) {
        assert!(text(name).split(' ').all(|part| part.parse::<f64>().is_ok()), "{name}");
    }
    assert!(text("putMessageDistributeTime").starts_with("[<=0ms]:2 [0~10ms]:0 "));
    assert_eq!(text("commitLogDirCapacity"), "Total : -1 B, Free : -1 B.");
    assert_eq!(text("earliestMessageTimeStamp"), first_ms.to_string());
    assert_eq!(["msgPutTotalTodayNow", "msgGetTotalTodayNow", "remainHowManyDataToFlush"].map(text), ["2", "2", "0 B"]);
    assert_eq!(["getMissTps", "getTotalTps"].map(text), ["1.00 1.00 1.00", "2.00 2.00 2.00"]);
}

#[test]
fn the_disk_ratio_leaves_the_reserved_blocks_out() {
    let mut world = World::new();
    let volume = &world.settings.node.volume;
    for (stat, bytes) in [(&volume.total_bytes, 1_000), (&volume.used_bytes, 200), (&volume.usable_bytes, 300)] {
        stat.store(bytes, std::sync::atomic::Ordering::Relaxed);
    }
    world.restart();
    assert_eq!(body(&mut world, 28, "")["table"]["commitLogDiskRatio"], "0.4000");
}

#[test]
fn a_query_by_key_lists_the_oldest_message_first_whatever_its_queue() {
    let mut world = World::new();
    for (text, queue) in [("a", 2), ("b", 0), ("c", 2), ("d", 1)] {
        world.write(0, [send(text, "KEYS:k", &format!("queueId={queue}"))]);
        world.wait(5);
    }
    let query = request(12, &format!("key=k maxNum=32 beginTimestamp=0 endTimestamp={}", i64::MAX));
    assert_eq!(bodies(&world.ok(query)), "a b c d");
}

#[test]
fn a_subscription_shows_the_codes_of_its_tags() {
    let mut world = World::new();
    let subscription = json!({"topic": "t", "subString": "a || ab", "expressionType": "TAG", "subVersion": 5});
    let client =
        json!({"clientID": "c", "consumerDataSet": [{"groupName": "g", "subscriptionDataSet": [subscription]}]});
    world.write(1, [request(34, "").with_body(client.to_string())]);
    assert_eq!(body(&mut world, 203, "")["subscriptionTable"]["t"]["codeSet"], json!([97, 3105]));
}

#[test]
fn a_user_without_rights_gets_no_stats_and_starts_no_clean_up() {
    let mut world = World::new();
    world.clients[1].principal = Principal::with_rules("eve", []);
    let keys = ["GROUP_GET_NUMS statsKey=t@g", "BROKER_PUT_NUMS statsKey=DefaultCluster", "TOPIC_PUT_SIZE statsKey=t"];
    let rates = keys.map(|key| request(315, &format!("statsName={key}")));
    let others = [28, 306, 316, 318, 329, 907, 2002, 2003, 200_074, 200_075, 200_076, 200_077, 200_078, 200_079];
    for frame in others.map(|code| request(code, "parentTopic=t liteTopic=a clientId=c")).into_iter().chain(rates) {
        assert_eq!(world.call(1, frame.clone()).code, code::NO_PERMISSION, "{}", frame.code);
    }
}

#[test]
fn a_request_for_an_absent_part_gets_its_true_answer_or_a_reason() {
    let mut world = World::new();
    for code in [306, 316, 329, 2002] {
        world.ok(request(code, ""));
    }
    let status = body(&mut world, 907, "");
    assert_eq!((&status["master"], &status["haConnectionInfo"]), (&json!(true), &json!([])));
    for (code, advice) in [(50, "import-rocketmq"), (53, "import-rocketmq"), (513, "updateTopic"), (1007, "controller")]
    {
        let refused = world.call(0, request(code, ""));
        assert!(refused.code == code::REQUEST_CODE_NOT_SUPPORTED && refused.remark.contains(advice), "{refused:?}");
    }
}

#[test]
fn a_parent_shows_its_lite_topics_and_its_groups() {
    let mut world = World::new();
    world.ok(request(17, "topic=p readQueueNums=1 writeQueueNums=1 perm=6 attributes=+message.type=LITE"));
    world.ok(request(200, "").with_body(r#"{"groupName":"g","attributes":{"+lite.bind.topic":"p"}}"#));
    for name in ["a", "a", "b"] {
        world.ok(send("x", &format!("__LITE_TOPIC:{name}"), "topic=p"));
    }
    let parent = json!({"topic": "p", "ttl": -1, "groups": ["g"], "liteTopicCount": 2, "lmqNum": 2});
    assert_eq!(body(&mut world, 200_075, "topic=p"), parent);
    assert_eq!(body(&mut world, 200_076, "parentTopic=p liteTopic=a")["topicOffset"]["maxOffset"], 2);
    assert_eq!(world.call(0, request(200_075, "")).code, code::INVALID_PARAMETER);
    world.ok(pop("topic=%LMQ%$p$a maxMsgNums=1"));
    let group = body(&mut world, 200_078, "topK=5");
    assert_eq!((&group["totalLagCount"], &group["lagCountTopK"][0]["liteTopic"]), (&json!(2), &json!("a")));
}

#[test]
fn changed_broker_settings_act_and_survive_a_restart() {
    let mut world = World::new();
    world.ok(tune("defaultTopicQueueNums=2\nrejectTransactionMessage=true\ndefaultMessageRequestMode=POP"));
    world.restart();
    world.ok(send("a", "", "topic=new defaultTopicQueueNums=4"));
    assert_eq!(body(&mut world, 351, "topic=new")["writeQueueNums"], 2);
    assert_eq!(world.call(0, send("a", "TRAN_MSG:true,PGROUP:p", "")).code, code::NO_PERMISSION);
    world.ok(heartbeat("c"));
    for (topic, mode) in [("t", "POP"), ("%RETRY%g", "PULL")] {
        let asked = json!({
            "topic": topic, "consumerGroup": "g", "clientId": "c", "strategyName": "AVG", "messageModel": "CLUSTERING",
        });
        let answer: Value =
            serde_json::from_slice(&world.ok(request(400, "").with_body(asked.to_string())).body).unwrap();
        assert_eq!(answer["messageQueueAssignments"][0]["mode"], mode);
    }
    for (line, advice) in [("timerMaxDelaySec=9", "rocketmq.delay_ms_max"), ("fileReservedTime=1", "reserve.time")] {
        assert!(world.call(0, tune(line)).remark.contains(advice), "{line}");
    }
}

#[test]
fn a_client_stops_tracing_at_its_first_heartbeat_after_the_change() {
    let mut world = World::new();
    for trace_on in ["false", "true"] {
        world.ok(tune(&format!("traceOn={trace_on}")));
        world.ok(heartbeat("c"));
        for properties in ["", "DELAY:3"] {
            assert_eq!(field(&world.ok(send("a", properties, "")), "TRACE_ON"), trace_on);
        }
        let pulled = world.ok(pull(""));
        assert_eq!(
            stored::read(&pulled.body).unwrap()[0].message.properties.get("TRACE_ON").unwrap_or("true"),
            trace_on
        );
    }
}

#[test]
fn no_request_creates_a_reserved_topic_or_deletes_the_brokers_own_topics() {
    let mut world = World::new();
    for topic in ["TBW102", "SCHEDULE_TOPIC_XXXX", "RMQ_SYS_TRANS_HALF_TOPIC", "rmq_sys_wheel_timer"] {
        let put = request(17, &format!("topic={topic} readQueueNums=1 writeQueueNums=1 perm=6"));
        assert!(world.call(0, put).remark.contains("system topic"), "{topic}");
        assert_ne!(world.call(0, send("a", "", &format!("topic={topic} defaultTopicQueueNums=1"))).code, code::SUCCESS);
    }
    world.ok(send("a", "TRAN_MSG:true,PGROUP:p", ""));
    world.ok(request(105, "topic=RMQ_SYS_TRACE_TOPIC"));
    for topic in ["topic=RMQ_SYS_TRACE_TOPIC", "topic=TRANS_CHECK_MAX_TIME_TOPIC"] {
        assert!(world.call(0, request(215, topic)).remark.contains("system topic"), "{topic}");
        world.ok(request(351, topic));
    }
}

#[test]
fn the_guide_lists_every_equivalent_of_a_broker_setting() {
    let guide = include_str!("../../../../../docs/user/moving-from-rocketmq.md");
    let has_row = |words: [&str; 2]| guide.lines().any(|row| words.iter().all(|word| row.contains(word)));
    for setting in crate::Declared::LIST {
        let apache = setting.meaning.strip_suffix(").").and_then(|text| text.rsplit_once('(')).map(|(_, name)| name);
        // This one is a setting of the client.
        if let Some(apache) = apache.filter(|name| *name != "pollNameServerInterval") {
            assert!(has_row([apache, setting.name]), "{apache}");
        }
    }
    for tunable in Tunable::ALL {
        assert!(has_row([tunable.name(), "| yes |"]), "{tunable:?}");
    }
}
