// SPDX-License-Identifier: Apache-2.0
//! Topics that acknowledge before the sync.

use super::client::{WRITER, ask, batch, binding, declare, exchange, queue, route, send, spill};
use super::system::{Out, System};
use crate::api::command::{
    ACK_SETTING, AlterTopic, Command, DeclareTopic, Isolation, Locate, LocateBy, Origin, Publish, Read, TopicSettings,
    Trim,
};
use crate::api::config::ShardConfig;
use crate::api::error::{AlterError, DeclareError, PublishError, ReadError, violation};
use crate::api::queue::{Atomic, QueueSettings};
use crate::api::reply::{Published, Reply};
use model::batch::{Batch, NewRecord, Numbering, build};
use model::format::{Format, FormatGate};
use model::storage::WalDone;
use model::{Lsn, Offset, ProducerEpoch, ProducerId, ShardId, TopicId};

const TAIL_BYTES_MAX: u64 = 1 << 20;

fn written() -> TopicSettings {
    TopicSettings { stored: [(ACK_SETTING.into(), "written".into())].into(), ..TopicSettings::default() }
}

/// Topic `w` acknowledges early, and topic `s` does not. The WAL syncs only on request.
fn system() -> System {
    let mut system = System::new(1, TAIL_BYTES_MAX);
    declare(&mut system, "w", 1, written());
    declare(&mut system, "s", 1, TopicSettings::default());
    system
}

fn publish(system: &System, topic: &str, batch: Batch) -> Command {
    let partition = system.placement(topic, 0).partition;
    let origin = Origin::of_stored(batch.header());
    Command::Publish(Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys: true,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    })
}

fn append(system: &mut System, request_id: u64, topic: &str) {
    system.submit(ShardId::META, 1, request_id, publish(system, topic, batch("x")));
}

fn read(system: &mut System, request_id: u64, topic: &str, from: u64) {
    let partition = system.placement(topic, 0).partition;
    let isolation = Isolation::High;
    let read =
        Read { partition, from: Offset(from), bytes_max: 1 << 20, isolation, leader_epoch: None, watch: Some(7) };
    system.submit(ShardId::META, 2, request_id, Command::Read(read));
}

fn alter(from: TopicSettings, to: TopicSettings, name: u8) -> Command {
    Command::AlterTopic(AlterTopic {
        topic: TopicId([name; 16]),
        seen: from,
        seen_partition_count: 1,
        settings: to,
        partition_count: 1,
        validate_only: false,
    })
}

/// Reports every frame that the WAL has as written. A report lets the open frame follow, so this takes two rounds.
fn write(system: &mut System) {
    for index in (0..system.members.len()).flat_map(|index| [index; 2]) {
        let wal = &system.members[index].wal;
        system.tell_wal(index, WalDone::Written { through: Lsn(wal.next.0 + wal.staged.len() as u64 - 1) });
    }
}

/// The request ids of the replies since the last call. A wake counts as 0.
fn answered(system: &mut System) -> Vec<u64> {
    let request_id = |out| if let Out::Reply(_, request_id, _) = out { request_id.0 } else { 0 };
    system.out.drain(..).map(request_id).collect()
}

#[test]
fn only_the_written_topic_answers_before_the_sync_and_its_frame_passes_a_running_sync() {
    let system = &mut system();
    append(system, 1, "s");
    append(system, 2, "s");
    assert_eq!(system.members[0].wal.staged.len(), 1, "a synced topic gathers records during a sync");
    append(system, 3, "w");
    assert_eq!(system.members[0].wal.staged.len(), 2);
    append(system, 4, "w");
    append(system, 5, "w");
    assert_eq!(system.members[0].wal.staged.len(), 2, "a written topic gathers records during a write");
    assert_eq!(answered(system), []);
    write(system);
    assert_eq!(answered(system), [3, 4, 5]);
    system.pump();
    assert_eq!(answered(system), [1, 2]);
    let stats = system.members[0].shard.stats();
    assert_eq!((stats.written_topics, stats.early_acks, stats.unsynced_bytes), (1, 3, 0));
}

#[test]
fn a_publish_that_needs_the_sync_gets_no_early_reply() {
    let system = &mut system();
    let Command::Publish(plain) = publish(system, "w", batch("x")) else { unreachable!() };
    system.submit(ShardId::META, 1, 1, Command::Publish(Publish { needs_sync: true, ..plain }));
    append(system, 2, "w");
    write(system);
    assert_eq!(answered(system), [2]);
    system.pump();
    assert_eq!(answered(system), [1]);
}

#[test]
fn a_reader_waits_for_the_sync_of_acknowledged_records_and_no_watch_hides_them() {
    let system = &mut system();
    read(system, 1, "w", 0);
    append(system, 2, "w");
    write(system);
    assert_eq!(answered(system), [1, 0, 2], "the wake precedes the acknowledgement");

    read(system, 3, "w", 0);
    read(system, 4, "s", 0);
    let partition = system.placement("w", 0).partition;
    let locate = Locate { partition, by: LocateBy::End, isolation: Isolation::High, leader_epoch: None };
    system.submit(ShardId::META, 2, 5, Command::Locate(locate));
    system.submit(ShardId::META, 2, 6, Command::Trim(Trim { partition, before: Some(Offset(1)) }));
    append(system, 7, "w");
    write(system);
    assert_eq!(answered(system), [4, 7], "a synced topic's reader does not wait");

    system.sync(1);
    let [Out::Wake(..), Out::Reply(_, _, Reply::Read(Ok(read))), Out::Reply(_, _, Reply::Located(Ok(end)))] =
        &system.out[..]
    else {
        panic!("{:?}", system.out)
    };
    assert_eq!((read.chunks.len(), read.high, end.offset), (1, Offset(1), Some(Offset(1))));
    system.out.clear();
    system.pump();
    assert!(matches!(system.last_reply(), Some(Reply::Trimmed(Ok(_)))));
}

#[test]
fn a_reader_still_waits_while_the_topic_returns_to_synced() {
    let system = &mut system();
    append(system, 1, "w");
    system.submit(ShardId::META, 1, 2, alter(written(), TopicSettings::default(), b'w'));
    append(system, 3, "w");
    write(system);
    read(system, 4, "w", 0);
    assert_eq!(answered(system), [1]);
    system.pump();
    system.out.clear();

    system.submit(ShardId::META, 1, 5, alter(TopicSettings::default(), written(), b'w'));
    append(system, 6, "w");
    write(system);
    assert_eq!(answered(system), [], "the choice itself is not durable yet");
}

#[test]
fn a_publish_that_reaches_more_than_written_topics_waits_for_the_sync() {
    let system = &mut system();
    system.call_all([exchange("w"), exchange("x"), Command::Bind(binding("x", "w"))]);
    system.out.clear();
    system.submit(ShardId::META, 1, 1, send(route("x", "a")));
    let atomic = Atomic { routes: vec![route("x", "a")], settles: Vec::new() };
    system.submit(ShardId::META, 1, 2, Command::Atomic(Box::new(atomic)));
    write(system);
    assert_eq!(answered(system), [1]);

    system.call_all([queue("q", QueueSettings::default())]);
    system.call_all([Command::Bind(binding("w", "q")), Command::Bind(binding("x", "s"))]);
    system.out.clear();
    append(system, 3, "w");
    system.submit(ShardId::META, 1, 4, send(route("x", "a")));
    system.members[0].shard.journal_mut().close_frame();
    system.submit(ShardId::META, 9, 0, Command::Gone);
    write(system);
    assert_eq!(answered(system), []);
    system.pump();
    assert_eq!(answered(system), [3, 4]);
}

#[test]
fn replies_wait_at_the_bound_of_unsynced_bytes() {
    let system = &mut system();
    let value = Some(vec![0; TAIL_BYTES_MAX as usize / 10].into());
    let large = build(&[NewRecord { value, ..NewRecord::default() }], WRITER.numbering());
    for request_id in 1..=4 {
        system.submit(ShardId::META, 1, request_id, publish(system, "w", large.clone()));
    }
    write(system);
    assert_eq!(answered(system), [1, 2]);
    system.sync(1);
    assert_eq!(answered(system), [3]);
}

#[test]
fn an_idempotent_producer_learns_of_a_loss_and_a_duplicate_waits_for_the_sync() {
    let system = &mut system();
    let numbered = |system: &System, epoch, base_sequence| {
        let numbering = Numbering { producer_id: ProducerId(1), producer_epoch: ProducerEpoch(epoch), base_sequence };
        publish(system, "w", build(&[NewRecord::default()], numbering))
    };
    system.call_all([numbered(system, 0, 0)]);
    system.out.clear();
    system.submit(ShardId::META, 1, 1, numbered(system, 0, 1));
    system.submit(ShardId::META, 1, 2, numbered(system, 0, 1));
    write(system);
    assert_eq!(answered(system), [1]);
    system.crash(0);
    let gap = Reply::Published(Err(PublishError::OutOfSequence { expected: 1 }));
    assert_eq!(system.call(numbered(system, 0, 2)), gap);
    let stored = Published { base_offset: Offset(1), start: Offset(0), duplicate: false };
    assert_eq!(system.call(numbered(system, 1, 0)), Reply::Published(Ok(stored)));
}

#[test]
fn a_failed_sync_answers_everybody_and_shows_no_stale_end() {
    let system = &mut system();
    append(system, 1, "w");
    write(system);
    append(system, 2, "w");
    read(system, 3, "w", 0);
    system.out.clear();
    system.fail_wal(0);
    read(system, 4, "w", 0);
    let reply = |out| if let Out::Reply(.., reply) = out { Some(reply) } else { None };
    let replies: Vec<Reply> = system.out.drain(..).filter_map(reply).collect();
    let unread = Reply::Read(Err(ReadError::Storage));
    assert_eq!(replies, [Reply::Published(Err(PublishError::LogFailed)), unread.clone(), unread]);
}

#[test]
fn the_choice_reaches_every_shard_and_survives_the_wal_and_a_checkpoint() {
    let system = &mut System::new(2, TAIL_BYTES_MAX);
    let places = declare(system, "w", 2, written());
    for _ in 0..2 {
        system.crash(0);
        system.out.clear();
        for (request_id, place) in (1..).zip(&places) {
            let Command::Publish(first) = publish(system, "w", batch("x")) else { unreachable!() };
            system.submit(
                place.shard,
                1,
                request_id,
                Command::Publish(Publish { partition: place.partition, ..first }),
            );
        }
        write(system);
        assert_eq!(answered(system).len(), 2);
        spill(system);
    }
}

#[test]
fn a_bucket_and_an_older_format_refuse_the_choice_and_an_inherited_choice_has_no_effect() {
    let in_bucket = ShardConfig { is_in_bucket: true, ..ShardConfig::default() };
    let older = ShardConfig { format: FormatGate::new(Format::V3), ..ShardConfig::default() };
    for (config, why) in [(in_bucket, violation::ACK_IN_BUCKET), (older, violation::ACK_FORMAT)] {
        let system = &mut System::with(1, config);
        let topic = TopicId([1; 16]);
        let name = "w".into();
        let wanted = DeclareTopic { topic, name, partition_count: 1, settings: written(), validate_only: false };
        let refused = Reply::Declared(Err(DeclareError::Setting(why)));
        assert_eq!(ask(system, ShardId::META, Command::DeclareTopic(wanted)), refused);
        declare(system, "s", 1, TopicSettings::default());
        let refused = Reply::Altered(Err(AlterError::Setting(why)));
        assert_eq!(system.call(alter(TopicSettings::default(), written(), b's')), refused);
    }

    let system = &mut system();
    system.members[0].config.is_in_bucket = true;
    system.crash(0);
    system.call_all([alter(written(), TopicSettings { retention_ms: None, ..written() }, b'w')]);
    system.out.clear();
    append(system, 1, "w");
    write(system);
    assert_eq!(answered(system), []);
}
