// SPDX-License-Identifier: Apache-2.0
//! Sends, delays and transactions.

use super::world::*;
use crate::coordinator::{NUMBER, Verb, read_answer};
use crate::errors::Error;
use crate::groups::Committed;
use crate::message::Codec;
use crate::remoting::wire::{Frame, code, stored};
use crate::{RocketMq, ids};
use contract::{Event, Head, Session, Stream, Submission};
use kernel::api::queue::{Bind, BindTo, DeclareExchange, DeclareQueue, ExchangeSettings};
use kernel::auth::{Action, Kind, Names, Principal, Rule};
use kernel::routing;
use kernel::telemetry::drops::DropReason;
use kernel::{Command, Ctx, Reply};
use model::compression::{Compression, compress};
use model::{NamespaceId, RequestId, TopicId};

pub const HALF: &str = "TRAN_MSG:true,PGROUP:p";

pub fn end(sent: &Frame, decision: i32) -> Frame {
    let number = ids::physical_offset_in(field(sent, "msgId")).unwrap();
    let id = field(sent, "transactionId");
    request(37, &format!("commitLogOffset={number} msgId={id} commitOrRollback={decision}"))
}

/// Sends a command to the default namespace's home shard, and returns the events for sessions.
fn submit(world: &mut World, principal: Principal, command: Command) -> Vec<Event> {
    let ctx = Ctx { principal, ..**world.clients[1].session.ctx() };
    let shard = world.shards.kernel.catalog.home_shard(NamespaceId::DEFAULT);
    world.shards.submit(Submission { shard, ctx: ctx.into(), request_id: RequestId(1), command });
    world.shards.run().into_iter().map(|(_, event)| event).collect()
}

#[test]
fn the_sends_of_one_read_share_a_batch_for_each_queue() {
    let mut world = World::new();
    let sends =
        (0..6).map(|opaque| Frame { opaque, ..send(&opaque.to_string(), "", &format!("queueId={}", opaque % 2)) });
    let responses = world.write(0, sends);
    assert_eq!((responses.len(), world.publish_count), (6, 2));
    for sent in responses {
        assert_eq!(field(&sent, "queueOffset"), (sent.opaque / 2).to_string());
        let view = request(33, &format!("topic= offset={}", ids::physical_offset_in(field(&sent, "msgId")).unwrap()));
        assert_eq!(bodies(&world.ok(view)), sent.opaque.to_string());
    }
}

#[test]
fn a_refused_send_does_not_fail_its_neighbours() {
    let mut world = World::new();
    world.ok(request(17, "readQueueNums=1 writeQueueNums=1 perm=6 attributes=+cleanup.policy=COMPACTION"));
    let responses = world.write(0, [send("a", "KEYS:a", ""), send("b", "", ""), send("c", "KEYS:c", "")]);
    assert_eq!(responses.iter().filter(|response| response.code == code::MESSAGE_ILLEGAL).count(), 1);
    assert_eq!(world.stored(""), "a c");
}

#[test]
fn an_operator_turns_the_creation_of_topics_off_for_good() {
    let mut world = World::new();
    world.ok(send("a", "", "topic=new"));
    assert_eq!(world.call(0, request(25, "").with_body("storePathRootDir=/")).code, code::REQUEST_CODE_NOT_SUPPORTED);
    world.ok(request(25, "").with_body("autoCreateTopicEnable=false\nenablePropertyFilter=true"));
    world.restart();
    assert_eq!(world.call(0, send("a", "", "topic=newer")).code, code::TOPIC_NOT_EXIST);
    assert_eq!(world.call(0, request(105, "topic=TBW102")).code, code::TOPIC_NOT_EXIST);
}

#[test]
fn a_denied_producer_gets_the_templates_route_and_then_the_name_of_the_missing_right() {
    let mut world = World::new();
    world.ok(request(25, "").with_body("autoCreateTopicEnable=false"));
    world.clients[1].principal = Principal::with_rules("stranger", []);
    let codes = ["topic=TBW102", "", "topic=TBW102"].map(|fields| world.call(1, request(105, fields)).code);
    assert_eq!(codes, [code::TOPIC_NOT_EXIST, code::NO_PERMISSION, code::SUCCESS]);
    assert_eq!(world.call(1, send("a", "", "")).remark, "the user has no permission for Write on the topic t");
}

#[test]
fn a_topics_perm_stops_sends_and_pulls() {
    let mut world = World::new();
    for (perm, codes) in [(2, [0, code::NO_PERMISSION]), (4, [code::NO_PERMISSION, 0])] {
        world.ok(request(17, &format!("readQueueNums=4 writeQueueNums=4 perm={perm}")));
        assert_eq!([send("a", "", ""), pull("")].map(|frame| world.call(0, frame).code), codes);
    }
}

#[test]
fn a_delay_and_a_recall_survive_a_restart() {
    let mut world = World::new();
    world.ok(send("level", "DELAY:3", "queueId=3"));
    world.ok(send("timer", "TIMER_DELAY_MS:4000", "queueId=3"));
    let recalled = world.ok(send("recalled", "TIMER_DELAY_SEC:4", "queueId=3"));
    let recall = request(370, &format!("recallHandle={}", field(&recalled, "recallHandle")));
    assert_eq!(field(&world.ok(recall.clone()), "msgId"), "recalled");
    world.restart();
    for (wait_ms, stored) in [(3_999, ""), (50, "timer"), (6_000, "timer level")] {
        world.wait(wait_ms);
        assert_eq!(world.stored("queueId=3"), stored);
    }
    assert_eq!(world.call(0, recall).remark, "recall failed, timestamp invalid");
}

#[test]
fn a_half_message_is_published_once_across_repeats_and_restarts() {
    let mut world = World::new();
    let [kept, again, dropped] = ["kept", "kept", "dropped"].map(|body| world.ok(send(body, HALF, "queueId=2")));
    assert_eq!(field(&kept, "msgId"), field(&again, "msgId"));
    world.restart();
    assert_eq!(world.stored("queueId=2"), "");
    world.ok(end(&dropped, 12));
    world.write(0, [end(&kept, 8), end(&kept, 8)]);
    world.restart();
    world.write(0, [end(&kept, 8), end(&dropped, 8), heartbeat("a")]);
    world.wait(60_000);
    assert_eq!((world.stored("queueId=2").as_str(), world.pushes(0, 39).len()), ("kept", 0));
}

#[test]
fn an_undecided_message_is_checked_fifteen_times_and_can_be_resumed() {
    let mut world = World::new();
    world.ok(send("half", HALF, ""));
    // Checks without a producer do not count.
    world.wait(3_600_000);
    world.restart();
    for _ in 0..20 {
        world.ok(heartbeat("a"));
        world.wait(30_000);
    }
    assert_eq!(world.pushes(0, 39).iter().map(bodies).collect::<Vec<_>>(), ["half"; 15]);
    assert_eq!(world.shards.drops(), [(DropReason::Undecided, 1)]);
    let undecided = world.ok(pull("topic=TRANS_CHECK_MAX_TIME_TOPIC"));
    world.ok(request(323, &format!("msgId={:032X}", stored::read(&undecided.body).unwrap()[0].place.physical_offset)));
    world.wait(6_000);
    let check = world.pushes(0, 39).remove(0);
    world.ok(Frame { code: 37, flag: 0, ..check }.with("commitOrRollback", 8));
    assert_eq!(world.stored(""), "half");
}

#[test]
fn a_stranger_in_the_producer_group_neither_sees_nor_decides_a_half_message() {
    let mut world = World::new();
    world.clients[1].principal = Principal::with_rules("stranger", []);
    assert_eq!(world.call(1, heartbeat("spy")).code, code::NO_PERMISSION);
    assert!(world.ok(request(204, "producerGroup=p")).body.escape_ascii().to_string().contains("spy"));
    let sent = world.ok(send("secret", HALF, ""));
    world.wait(60_000);
    assert!(world.pushes(1, 39).is_empty());
    assert_eq!([8, 12].map(|decision| world.call(1, end(&sent, decision)).code), [code::NO_PERMISSION; 2]);
}

#[test]
fn deleting_a_topic_deletes_its_half_messages_and_offsets() {
    let mut world = World::new();
    let sent = world.ok(send("half", HALF, ""));
    world.ok(request(15, "commitOffset=7"));
    world.ok(request(215, ""));
    world.ok(send("new", "", ""));
    world.restart();
    assert_eq!(world.call(0, end(&sent, 8)).code, code::SYSTEM_ERROR);
    assert_eq!(world.call(0, request(14, "setZeroIfNotFound=false")).code, code::QUERY_NOT_FOUND);
}

#[test]
fn a_node_that_still_knows_a_deleted_topic_can_neither_commit_nor_query_its_offsets() {
    let mut world = World::new();
    let topic_id = world.shards.kernel.catalog.by_name(world.clients[0].session.ctx(), "t").unwrap().id.0;
    world.ok(request(215, ""));
    world.ok(send("new", "", ""));
    let group = || "g".to_owned();
    let committed = || Committed { group: group(), topic_id, queue: 0, offset: 7 };
    for verb in [
        Verb::Commit(committed()),
        Verb::Advance(committed()),
        Verb::Reset { group: group(), topic: "t".to_owned(), topic_id, offsets: vec![(0, 7)] },
        Verb::Offset { group: group(), topic_id, queue: 0 },
        Verb::Offsets { group: Some(group()), topic_id: Some(topic_id) },
        Verb::Terms { group: group(), topic_id },
        Verb::PutTerms { group: group(), topic_id, terms: Default::default() },
        Verb::Reading { group: group(), topic_id },
    ] {
        let command = Command::Coordinator { which: NUMBER, input: verb.encode(&[]) };
        let events = submit(&mut world, Principal::Anonymous, command);
        let [Event::Reply(_, Reply::Coordinated(Ok(reply)))] = &events[..] else { panic!("{events:?}") };
        assert_eq!(read_answer::<Option<u64>>(reply), Err(Error::Busy), "{verb:?}");
    }
}

#[test]
fn a_query_through_a_node_with_an_old_catalog_finds_the_committed_offset() {
    let mut world = World::new();
    let with_deleted_topic = world.shards.kernel.catalog.clone();
    world.ok(request(215, ""));
    let without_topic = world.shards.kernel.catalog.clone();
    world.ok(send("new", "", ""));
    world.ok(request(15, "commitOffset=1"));
    for old in [with_deleted_topic, without_topic] {
        let now = world.shards.now;
        world.clients[0].session.handle_input(now, &old, &mut request(14, "").to_bytes()[..].into());
        let answer = world.write(0, []).remove(0);
        assert_eq!((answer.code, &*answer.remark), (0, ""));
        assert_eq!(field(&answer, "offset"), "1");
    }
}

#[test]
fn a_commit_that_has_waited_for_its_shard_to_open_finds_its_topic() {
    let mut world = World::new();
    let ctx = world.clients[0].session.ctx().clone();
    let topic_id = world.shards.kernel.catalog.by_name(&ctx, "t").unwrap().id.0;
    let input = Verb::Commit(Committed { group: "g".to_owned(), topic_id, queue: 0, offset: 7 }).encode(&[]);
    let shard = world.shards.kernel.catalog.home_shard(NamespaceId::DEFAULT);
    world.shards.kernel.restart(world.shards.now);
    let command = Command::Coordinator { which: NUMBER, input };
    world.shards.submit(Submission { shard, ctx, request_id: RequestId(1), command });
    let events = world.shards.run();
    let [(_, Event::Reply(_, Reply::Coordinated(Ok(reply))))] = &events[..] else { panic!("{events:?}") };
    assert!(read_answer::<()>(reply).is_ok());
}

#[test]
fn a_reused_id_and_body_with_other_keys_is_another_half_message() {
    let mut world = World::new();
    for sent in ["a", "b"].map(|key| world.ok(send("same", &format!("{HALF},KEYS:{key}"), ""))) {
        world.ok(end(&sent, 8));
    }
    assert_eq!(world.stored(""), "same same");
}

#[test]
fn a_strangers_half_message_with_the_same_id_blocks_no_commit() {
    let mut world = World::new();
    world.ok(send("id", HALF, "topic=other"));
    world.ok(send("id", HALF, ""));
    let rule = Rule::allow("ann", Action::Write, Kind::Topic, Names::Literal("t".into()));
    let input = Verb::Decide { id: "id".to_owned(), number: None, commits: true }.encode(&[]);
    submit(&mut world, Principal::with_rules("ann", [rule]), Command::PublishVia { which: NUMBER, input });
    assert_eq!([world.stored(""), world.stored("topic=other")], ["id", ""]);
}

#[test]
fn only_the_node_purges_a_namespace_and_no_pair_survives() {
    let mut world = World::new();
    let sent = world.ok(send("half", HALF, ""));
    world.ok(request(15, "commitOffset=7"));
    world.ok(request(25, "").with_body("autoCreateTopicEnable=false"));
    world.write(0, (0..1_100).map(|key| request(100, &format!("namespace=n key={key} value=v"))));
    for (principal, is_kept) in [(Principal::Anonymous, true), (Principal::System, false)] {
        assert_eq!(submit(&mut world, principal, RocketMq::purge().unwrap()).len(), 1);
        world.restart();
        for read in [request(101, "namespace=n key=999"), request(14, "setZeroIfNotFound=false")] {
            assert_eq!(world.call(0, read).code == 0, is_kept);
        }
    }
    world.ok(request(105, "topic=TBW102"));
    assert_eq!(world.call(0, request(15, "commitOffset=7")).code, code::SUBSCRIPTION_GROUP_NOT_EXIST);
    assert_eq!(world.call(0, end(&sent, 8)).code, code::SYSTEM_ERROR);
}

#[test]
fn an_operator_wipes_and_restores_the_write_permission_of_routes() {
    let mut world = World::new();
    world.clients[1].principal = Principal::with_rules("stranger", []);
    assert_eq!(world.call(1, request(205, "brokerName=broker-a")).code, code::NO_PERMISSION);
    for (code, broker, perm) in [(205, "other", 6), (205, "broker-a", 4), (327, "broker-a", 6)] {
        world.ok(request(code, &format!("brokerName={broker}")));
        let route: serde_json::Value = serde_json::from_slice(&world.ok(request(105, "")).body).unwrap();
        assert_eq!(route["queueDatas"][0]["perm"], perm);
    }
}

/// The properties of an immediate, a delayed, a timed and a half message.
const TIMINGS: [&str; 4] = ["", "DELAY:1", "TIMER_DELAY_MS:500", HALF];

/// Sends a message, commits a half message, and waits for a delay. Returns the code of the send.
fn send_and_wait(world: &mut World, timing: &str, properties: &str) -> i32 {
    let sent = world.call(0, send("m", &format!("{properties},{timing}"), ""));
    if sent.code == 0 && timing == HALF {
        world.ok(end(&sent, 8));
    }
    world.wait(2_000);
    sent.code
}

#[test]
fn a_message_of_any_timing_reaches_its_lite_topic_or_is_refused() {
    for timing in TIMINGS {
        let mut world = World::new();
        world.ok(request(17, "readQueueNums=4 writeQueueNums=4 perm=6 attributes=+message.type=LITE"));
        let code = send_and_wait(&mut world, timing, "__LITE_TOPIC:a");
        let expected = if timing.is_empty() { (0, "m") } else { (code::MESSAGE_ILLEGAL, "") };
        assert_eq!((code, &*world.stored("")), expected, "{timing}");
        assert_eq!(world.stored("topic=%LMQ%$t$a"), expected.1, "{timing}");
    }
}

#[test]
fn a_message_of_any_timing_reaches_the_queues_that_are_bound_by_a_header() {
    for timing in TIMINGS {
        let mut world = World::new();
        let settings = Some(ExchangeSettings::plain(routing::Kind::Headers).into());
        let id = TopicId([9; 16]);
        let by_header = DeclareExchange { id, name: "h".into(), settings, by_policy: false, is_given: false };
        let bind = |source: &str, destination, arguments| {
            Command::Bind(Bind { source: source.into(), destination, key: (*b"#").into(), arguments })
        };
        let queue = |settings| Command::DeclareQueue(DeclareQueue { name: "q".into(), settings, by_policy: false });
        let red = [(&b"colour"[..], routing::Value::Bytes(b"red"))];
        let asked = routing::HeaderConditions::of(routing::Matching::All, red.into_iter());
        for command in [
            Command::DeclareExchange(by_header),
            queue(Some(Default::default())),
            bind("t", BindTo::Topic("h".into()), routing::Arguments::default()),
            bind("h", BindTo::Queue("q".into()), routing::Arguments { asked, ..Default::default() }),
        ] {
            submit(&mut world, Principal::System, command);
        }
        assert_eq!(send_and_wait(&mut world, timing, "colour:red"), 0);
        let events = submit(&mut world, Principal::System, queue(None));
        let [Event::Reply(_, kernel::Reply::Queue(Ok(queue)))] = &events[..] else { panic!("no queue") };
        assert_eq!(queue.ready, 1, "{timing}");
    }
}

#[test]
fn a_half_message_without_an_id_gets_one() {
    let mut world = World::new();
    let frame =
        request(10, "sysFlag=4 flag=0 bornTimestamp=1").with("properties", "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}p");
    for sent in [(); 2].map(|()| world.ok(frame.clone().with_body("m"))) {
        world.ok(end(&sent, 8));
    }
    assert_eq!(world.stored(""), "m m");
}

#[test]
fn the_limit_counts_the_sent_bytes_and_a_body_beyond_the_inflated_limit_stays_compressed_on_every_way() {
    for timing in TIMINGS {
        let mut world = World::new();
        (world.settings.declared.body_bytes_max, world.settings.declared.inflated_bytes_max) = (1_000, 10_000);
        world.restart();
        let mut expected = Vec::new();
        for (bytes, codec) in [(10_000, None), (10_001, Some(Codec::Zstd))] {
            let packed = compress(Compression::Zstd, &vec![7; bytes]).unwrap();
            let sent = world.ok(send(&bytes.to_string(), timing, "sysFlag=513").with_body(packed.clone()));
            if timing == HALF {
                world.ok(end(&sent, 8));
            }
            world.wait(2_000);
            expected.push((codec, if codec.is_some() { packed } else { vec![7; bytes] }));
        }
        world.restart();
        for from in ["", "topic=%DLQ%g"] {
            let pulled = world.ok(pull(from));
            let mut seen = Vec::new();
            for stored::Decoded { place, message, .. } in stored::read(&pulled.body).unwrap() {
                assert_eq!(message.properties.get("content-encoding"), None);
                world.ok(request(36, &format!("offset={} delayLevel=-1", place.physical_offset)));
                seen.push((message.codec, message.body.to_vec()));
            }
            assert_eq!(seen, expected, "{timing} {from}");
        }
    }
}

#[test]
fn a_body_stays_compressed_if_its_topic_has_a_lower_limit() {
    let mut world = World::new();
    // The topic was created for bodies of 8 MiB.
    world.settings.declared.inflated_bytes_max = 12 << 20;
    world.restart();
    world.ok(send("m", "", "sysFlag=513").with_body(compress(Compression::Zstd, &vec![0; 9 << 20]).unwrap()));
    assert_eq!(stored::read(&world.ok(pull("")).body).unwrap()[0].message.codec, Some(Codec::Zstd));
}
