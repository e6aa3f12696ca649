// SPDX-License-Identifier: Apache-2.0
//! Every matching event reaches every target once and in order, and the router does little else.

use super::world::{Fault, World, bodies, record, to_queue, to_topic, trigger};
use crate::definitions::{Cause, Destination, Kind, Target, TransformText};
use crate::group::MessageGroup;
use crate::pattern::Undecided;
use crate::requests::{Replay, Resume, SetPause};
use contract::memory::Budget;
use kernel::api::command::{AlterTopic, LocateBy, TopicSettings, Trim};
use kernel::api::queue::QueueSettings;
use kernel::mirror::{SiteRole, SiteStatus, logs};
use kernel::{Command, Reply};
use model::batch::{self, Batch, NewRecord, Numbering};
use model::compression::{Compression, compress};
use model::content_encoding::DECODED_BYTES_MAX;
use model::partitioner::place_of;
use model::random::Random;
use model::{Offset, ShardId};

const EVEN: &str = r#"{"data":{"even":[true]}}"#;

fn event(partition: usize, number: usize) -> String {
    format!(r#"{{"p":{partition},"n":{number},"even":{}}}"#, number.is_multiple_of(2))
}

/// The topic `bus`, and the trigger `all` from there to the queue `out`.
fn plain_world(shard_count: usize, partition_count: u32) -> World {
    let mut world = World::new(shard_count);
    world.add_topic("bus", partition_count, TopicSettings::default());
    world.add_queue("out", QueueSettings::default());
    world.put(trigger("all", "bus", "{}", [to_queue("out")]));
    world
}

#[test]
fn a_mirror_pauses_its_triggers_and_a_promotion_continues_them() {
    let set = |world: &mut World, seen: SiteStatus, role, term| {
        let to = SiteStatus { role, term, ..seen };
        world.ask(ShardId::META, logs::Request::SetSiteStatus { seen, to, gap_offsets: None }.command());
        to
    };
    let mut world = plain_world(1, 1);
    world.routers.clear();
    world.publish("bus", 0, ["{}"]);
    let mirror = set(&mut world, SiteStatus::default(), SiteRole::Mirror, 1);
    world.crash();
    world.pass(5_000);
    let status = world.status("all");
    assert_eq!((status.status.pause.map(|pause| pause.cause), status.stats), (Some(Cause::Mirror), Default::default()));
    set(&mut world, mirror, SiteRole::Primary, 2);
    world.pass(5_000);
    assert_eq!(bodies(&world.take("out")), ["{}"]);
}

#[test]
fn crashes_lost_answers_and_a_second_router_neither_lose_nor_repeat_nor_reorder() {
    for seed in 0..12 {
        let mut world = plain_world(3, 3);
        let mut random = Random::new(seed);
        let mut counts = [0; 3];
        let mut below = |bound: usize| usize::from(random.bytes()[0]) % bound;
        world.add_topic("copy", 3, TopicSettings::default());
        world.add_queue("evens", QueueSettings::default());
        world.put(trigger("even", "bus", EVEN, [to_topic("copy"), to_queue("evens")]));
        for _ in 0..30 {
            let partition = below(3);
            let more = 1 + below(4);
            world.publish("bus", partition, (counts[partition]..).take(more).map(|number| event(partition, number)));
            counts[partition] += more;
            (0..below(12)).for_each(|_| _ = world.step());
            match below(10) {
                0 | 1 => {
                    world.crash();
                    world.settle();
                }
                2 if world.routers.len() < 3 => world.add_router(),
                3 => world.faults.push_back(Fault::AnswerLost),
                4 => world.faults.push_back(Fault::Overloaded),
                5 => world.put(trigger("all", "bus", "{}", [to_queue("out")])),
                6 => world.pass(3),
                _ => {}
            }
        }
        world.pass(5_000);
        let all = world.take("out");
        let evens = world.take("evens");
        for (partition, count) in counts.into_iter().enumerate() {
            let expected = |step| Vec::from_iter((0..count).step_by(step).map(|number| event(partition, number)));
            let start = format!(r#"{{"p":{partition}"#);
            let own = |all| Vec::from_iter(bodies(all).into_iter().filter(|body| body.starts_with(&start)));
            assert_eq!(own(&all), expected(1), "seed {seed}");
            assert_eq!(own(&evens), expected(2), "seed {seed}");
            assert_eq!(bodies(&world.read("copy", partition)), expected(2), "seed {seed}");
        }
    }
}

#[test]
fn a_copy_is_an_event_that_keeps_key_and_headers() {
    let mut world = plain_world(2, 1);
    world.add_topic("copy", 4, TopicSettings::default());
    let transform = Some(TransformText::Path("$.data.n".to_owned()));
    world.put(trigger("cut", "bus", "{}", [Target { transform, ..to_topic("copy") }]));
    let headers = [("colour", "red"), ("subject", "eu.fr"), ("trigger-target-index", "0")];
    let headers = headers.map(|(name, value)| (name.into(), Some(value.into()))).into();
    let record = NewRecord { key: Some("k".into()), headers, ..record(r#"{"n":[7]}"#) };
    world.append("bus", 0, batch::build(&[record], Numbering::NONE));
    let whole = world.take("out").remove(0);
    let cut = world.read("copy", place_of(b"k", 4)).remove(0);
    assert_eq!((&*whole.body, &*cut.body), (r#"{"n":[7]}"#, "[7]"));
    for copy in [whole, cut] {
        let values = ["colour", "subject", "ce_hops", "ce_source", "content-type"].map(|name| &*copy.headers[name]);
        assert_eq!(values, ["red", "eu.fr", "1", "/topics/bus", "application/json"]);
        assert!(!copy.headers.contains_key("trigger-target-index"));
    }
}

#[test]
fn a_pattern_reads_each_encoding_or_makes_a_dead_letter() {
    let mut world = plain_world(1, 1);
    world.put(trigger("all", "bus", EVEN, [to_queue("out")]));
    let data = event(0, 0);
    let packed = |codec, text: &str| compress(codec, text.as_bytes()).unwrap();
    let structured = format!(r#"{{"specversion":"1.0","id":"1","source":"/s","type":"t","data":{data}}}"#);
    let json = "application/json";
    // The last column is the encoding of the copy, or `None` for a dead letter.
    for (encoding, content_type, body, expected) in [
        ("gzip", json, packed(Compression::Gzip, &data), Some("gzip")),
        ("gzip:UTF-8", "text/plain", packed(Compression::Gzip, &data), Some("gzip:UTF-8")),
        ("zstd", json, packed(Compression::Zstd, &data), Some("zstd")),
        ("lz4", json, packed(Compression::Lz4, &data), Some("lz4")),
        ("utf-8", json, data.clone().into(), Some("utf-8")),
        ("gzip", json, data.clone().into(), Some("gzip")),
        ("gzip", "application/cloudevents+json", packed(Compression::Gzip, &structured), Some("")),
        ("br", json, vec![1, 2, 3], None),
        ("gzip", json, vec![1, 2, 3], None),
        ("zstd", json, packed(Compression::Zstd, &(" ".repeat(DECODED_BYTES_MAX) + &data)), None),
    ] {
        let headers = [("content-encoding", encoding), ("content-type", content_type)];
        let headers = headers.map(|(name, value)| (name.into(), Some(value.into()))).into();
        let record = NewRecord { value: Some(body.into()), headers, ..NewRecord::default() };
        world.append("bus", 0, batch::build(&[record], Numbering::NONE));
        let copy = world.take("out").pop().map(|mut copy| copy.headers.remove("content-encoding").unwrap_or_default());
        let error = world.take("trigger.all.dead").pop().map(|letter| letter.headers["trigger-error"].clone());
        assert_eq!((copy.as_deref(), error), (expected, expected.is_none().then(|| Undecided::Encoded.to_string())));
    }
}

#[test]
fn a_queue_gets_the_message_group_of_its_target() {
    let mut world = plain_world(1, 1);
    ["plain.fifo", "fixed", "path"].into_iter().for_each(|name| world.add_queue(name, QueueSettings::default()));
    let grouped =
        |name: &str, group| Target { to: Destination::GroupedQueue { name: name.into(), group }, transform: None };
    assert!(world.try_put(trigger("t", "bus", "{}", [grouped("fixed", MessageGroup::Fixed(String::new()))])).is_err());
    let fixed = grouped("fixed", MessageGroup::Fixed("g".into()));
    let path = grouped("path", MessageGroup::Path("$.data.by".into()));
    world.put(trigger("t", "bus", "{}", [to_queue("plain.fifo"), fixed, path]));
    let records =
        [record(r#"{"by":"ann"}"#), record(r#"{"by":7}"#), NewRecord { key: Some("k".into()), ..record("{}") }];
    world.append("bus", 0, batch::build(&records, Numbering::NONE));
    for (queue, keys) in [
        ("out", &["", "", "k"][..]),
        ("plain.fifo", &["t", "t", "k"]),
        ("fixed", &["g", "g", "g"]),
        ("path", &["ann", "7"]),
        ("trigger.t.dead", &["k"]),
    ] {
        assert_eq!(Vec::from_iter(world.take(queue).into_iter().map(|message| message.key)), keys, "{queue}");
    }
}

#[test]
fn a_trigger_starts_at_the_end_and_reads_a_new_partition_from_its_start() {
    let mut world = plain_world(2, 1);
    world.add_queue("late", QueueSettings::default());
    world.publish("bus", 0, ["before"]);
    world.put(trigger("late", "bus", "{}", [to_queue("late")]));
    world.publish("bus", 0, ["after"]);
    world.settle();
    world.routers.clear();
    let topic = world.topic("bus").id;
    let settings = TopicSettings::default();
    let seen = settings.clone();
    let alter = AlterTopic { topic, seen, seen_partition_count: 1, settings, partition_count: 2, validate_only: false };
    assert!(matches!(world.ask(ShardId::META, Command::AlterTopic(alter)), Reply::Altered(Ok(_))));
    world.publish("bus", 1, ["new"]);
    world.add_router();
    assert_eq!(bodies(&world.take("late")), ["after", "new"]);
    assert_eq!(world.status("late").cursors.offsets, [2, 1]);
}

#[test]
fn a_pause_loses_nothing_and_a_replay_sends_again_and_both_fall_into_step() {
    let mut world = plain_world(1, 1);
    world.add_queue("other", QueueSettings::default());
    world.put(trigger("other", "bus", "{}", [to_queue("other")]));
    world.publish("bus", 0, ["1"]);
    world.pass(1_000);
    let time_ms = world.now.wall_ms as i64;
    world.request(&SetPause::by_user(Kind::Trigger, "all", "lunch")).unwrap();
    world.publish("bus", 0, ["2", "3"]);
    world.crash();
    assert_eq!(bodies(&world.take("out")), ["1"]);
    assert_eq!(world.status("all").status.pause.unwrap().reason, "lunch");
    world.request(&Resume(Kind::Trigger, "all".to_owned())).unwrap();
    assert_eq!(bodies(&world.take("out")), ["2", "3"]);
    let from = world.offsets("bus", LocateBy::Timestamp(time_ms));
    world.request(&Replay { name: "all".to_owned(), from }).unwrap();
    world.crash();
    assert_eq!(bodies(&world.take("out")), ["2", "3"]);
    let reads = world.read_count;
    let rounds = world.round_count;
    world.publish("bus", 0, ["4"]);
    assert_eq!(bodies(&world.take("other")), ["1", "2", "3", "4"]);
    assert_eq!(bodies(&world.take("out")), ["4"]);
    assert_eq!((world.read_count - reads, world.round_count - rounds), (2, 1), "one read, one round and one watch");
}

#[test]
fn a_resume_while_the_partitions_are_stopping_leaves_one_reader_for_each_partition() {
    for steps in [0, 10, 100] {
        let mut world = plain_world(1, 40);
        world.settle();
        world.request(&SetPause::by_user(Kind::Trigger, "all", "")).unwrap();
        (0..steps).for_each(|_| _ = world.step());
        world.request(&Resume(Kind::Trigger, "all".to_owned())).unwrap();
        world.settle();
        (0..40).for_each(|index| world.publish("bus", index, ["{}"]));
        assert_eq!((world.take("out").len(), world.round_count), (40, 40));
    }
}

#[test]
fn an_idle_bus_does_nothing_and_events_without_a_match_cost_one_pair_a_second() {
    let mut world = World::new(1);
    world.add_topic("bus", 1, TopicSettings::default());
    world.add_queue("out", QueueSettings::default());
    (0..20).for_each(|number| world.put(trigger(&format!("t{number}"), "bus", EVEN, [to_queue("out")])));
    world.settle();
    let frames = world.frame_count();
    let reads = world.read_count;
    assert_eq!(world.routers[0].poll_timeout(), None);
    world.pass(60_000);
    assert_eq!((world.frame_count(), world.read_count, world.round_count), (frames, reads, 0));
    for _ in 0..50 {
        world.publish("bus", 0, [event(0, 1)]);
        world.pass(10);
    }
    world.pass(1_000);
    assert_eq!((world.frame_count() - frames, world.read_count - reads, world.round_count), (51, 100, 1));
    assert_eq!((world.status("t7").cursors.offsets, world.routers[0].poll_timeout()), (vec![50], None));
}

#[test]
fn a_fan_out_beyond_a_frame_splits_even_within_one_event() {
    let mut world = World::new(1);
    world.add_topic("bus", 1, TopicSettings { batch_bytes_max: 8 << 20, ..TopicSettings::default() });
    let queues = ["a", "b", "c", "d", "e"];
    queues.iter().for_each(|name| world.add_queue(name, QueueSettings::default()));
    world.put(trigger("wide", "bus", "{}", queues.map(to_queue)));
    world.publish("bus", 0, ["x".repeat(4 << 20), "small".to_owned()]);
    while world.round_count < 3 {
        world.step();
    }
    world.crash();
    for name in queues {
        assert_eq!(Vec::from_iter(world.take(name).iter().map(|message| message.body.len())), [4 << 20, 5]);
    }
}

#[test]
fn a_long_batch_passes_in_slices_and_within_a_small_share_of_memory() {
    let mut world = plain_world(1, 1);
    world.add_topic("copy", 1, TopicSettings::default());
    world.put(trigger("all", "bus", "{}", [to_topic("copy")]));
    world.memory = Budget::new("memory", 512 * 1024);
    world.crash();
    world.settle();
    let expected = Vec::from_iter((0..2_000).map(|number| number.to_string()));
    let batch = batch::build(&Vec::from_iter(expected.iter().map(|body| record(body))), Numbering::NONE);
    world.append("bus", 0, batch::compressed(&batch, Compression::Zstd).unwrap());
    while world.step() {
        assert!(world.memory.used_bytes() <= 512 * 1024);
    }
    assert_eq!(bodies(&world.read("copy", 0)), expected);
    assert!(world.round_count > 1);
    assert_eq!((world.memory.used_bytes(), world.routers[0].held_bytes()), (0, 0));
}

#[test]
fn an_overloaded_shard_delays_events_and_makes_no_dead_letter() {
    let mut world = plain_world(1, 1);
    world.faults.extend([Fault::Overloaded; 25]);
    world.publish("bus", 0, ["1", "2"]);
    world.pass(20_000);
    assert_eq!(bodies(&world.take("out")), ["1", "2"]);
    let stats = world.status("all").stats;
    assert_eq!((stats.matched, stats.delivered, stats.dead), (2, 2, 0));
}

#[test]
fn trimmed_records_and_malformed_batches_count_as_lost() {
    let mut world = plain_world(1, 1);
    world.request(&SetPause::by_user(Kind::Trigger, "all", "")).unwrap();
    world.publish("bus", 0, ["1", "2", "3"]);
    let mut bytes = batch::build(&[record("a"), record("b")], Numbering::NONE).bytes().to_vec();
    bytes[22] |= 1;
    let crc = model::crc::crc32c(&bytes[batch::CRC_START..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    world.append("bus", 0, Batch::check(bytes.into(), usize::MAX).unwrap());
    world.publish("bus", 0, ["4"]);
    let partition = world.topic("bus").partitions[0].partition;
    world.ask(ShardId::META, Command::Trim(Trim { partition, before: Some(Offset(2)) }));
    world.request(&Resume(Kind::Trigger, "all".to_owned())).unwrap();
    assert_eq!(bodies(&world.take("out")), ["3", "4"]);
    let stats = world.status("all").stats;
    assert_eq!(stats.lost, 4);
    assert_eq!(stats.last_error.unwrap().1, "2 records before offset 5 were lost to a malformed batch");
}

#[test]
fn copies_wait_for_their_owners_rate_and_hold_no_other_owner_back() {
    let mut world = plain_world(1, 1);
    world.add_queue("slow", QueueSettings::default());
    world.set_user("ann", Some([".*"; 3]));
    world.as_user("ann", |world| world.put(trigger("slow", "bus", "{}", [to_queue("slow")])));
    world.limit_rate("ann", 1_000.0);
    for body in ["x".repeat(100_000), "second".to_owned()] {
        world.publish("bus", 0, [body]);
        world.pass(5_000);
    }
    assert_eq!((world.status("all").stats.delivered, world.status("slow").stats.delivered), (2, 1));
    world.limit_rate("ann", 1_000_000.0);
    world.pass(1_000);
    assert_eq!(bodies(&world.take("slow"))[1..], ["second"]);
}

#[test]
fn a_costly_transform_ends_its_turn_even_within_one_event() {
    let mut world = plain_world(1, 1);
    let paths = vec![("a".to_owned(), "$.none".to_owned())];
    let template = "<a>".repeat(2_000);
    let costly = Target { transform: Some(TransformText::Template { paths, template }), ..to_queue("out") };
    world.put(trigger("all", "bus", "{}", [costly.clone(), costly]));
    world.publish("bus", 0, ["x".repeat(20_000)]);
    assert_eq!((world.take("trigger.all.dead").len(), world.round_count), (2, 2));
}

#[test]
fn a_read_with_much_work_gives_way_and_loses_nothing() {
    let mut world = plain_world(1, 1);
    world.put(trigger("all", "bus", r#"{"data":["last"]}"#, [to_queue("out")]));
    world.settle();
    let records = Vec::from_iter(std::iter::repeat_n("", 70_000).chain(["last"]).map(record));
    let reads = world.read_count;
    world.append("bus", 0, batch::build(&records, Numbering::NONE));
    assert_eq!(bodies(&world.take("out")), ["last"]);
    assert_eq!(world.read_count - reads, 3, "two reads and one watch");
}
