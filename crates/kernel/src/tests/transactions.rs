// SPDX-License-Identifier: Apache-2.0
//! Drives writers through commits, aborts, spills and crashes, and compares every kind of reader with plain lists.

use super::client::{WRITER, ask, ask_as, binding, declare, exchange, queue, replies, route, send, spill};
use super::system::{Out, System, ctx};
use crate::api::command::{Command, Compaction, Isolation, Origin, Publish, Read, TopicSettings, Trim};
use crate::api::config::{DeclaredBudget, ShardConfig};
use crate::api::effect::ShardMessage;
use crate::api::error::{PublishError, TransactionalIdError};
use crate::api::lease::{
    Acquire, Acquired, DeadLetters, Leased, LedgerAction, Manage, Receipt, ReceiptError, Resolution, Resolve, Source,
};
use crate::api::queue::QueueSettings;
use crate::api::reply::{ReadReply, Reply};
use crate::api::transaction::{
    Answer, InTransaction, Marker, ProducerIdAndEpoch, Request, Selection, Status, Target, TransactionError,
};
use crate::catalog::Placement;
use crate::format::v1::entry::Entry;
use crate::log::read::Walk;
use crate::tables::transactions::{Key, TRANSACTIONS, TransactionMetadata, TransactionTable, TransactionalId};
use model::batch::{NewRecord, Numbering, Record, Records, build, inflate, transactional};
use model::{NamespaceId, Offset, ProducerEpoch, ShardId, TopicId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const TIMEOUT_MS: u32 = 60_000;
const TOPIC: TopicId = TopicId([b't'; 16]);

/// A writer's client. Without `bumps`, the client joins explicitly.
pub(super) struct Client {
    name: &'static str,
    connection: u64,
    producer: ProducerIdAndEpoch,
    bumps: bool,
    sequences: BTreeMap<u64, i32>,
}

fn request(system: &mut System, connection: u64, request: Request) -> Result<ProducerIdAndEpoch, TransactionError> {
    match ask_as(system, &ctx(connection), ShardId::META, Command::Transaction(Box::new(request))) {
        Reply::Transaction(Ok(Answer::Done(producer))) => Ok(producer),
        Reply::Transaction(Err(error)) => Err(error),
        other => panic!("{other:?}"),
    }
}

fn begin(name: &str, seen: Option<ProducerIdAndEpoch>) -> Request {
    Request::InitProducer { name: name.into(), timeout_ms: TIMEOUT_MS, seen }
}

impl Client {
    pub(super) fn begin(system: &mut System, name: &'static str, bumps: bool) -> Client {
        let producer = request(system, 1, begin(name, None)).unwrap();
        Client { name, connection: 1, producer, bumps, sequences: BTreeMap::new() }
    }

    /// The command for one record. A text `key=value` has a key of its own, and `key=` is a tombstone.
    fn batch(&mut self, to: Placement, text: &str) -> Command {
        let sequence = self.sequences.entry(to.partition.0).or_default();
        let ProducerIdAndEpoch { id: producer_id, epoch: producer_epoch } = self.producer;
        let numbering = Numbering { producer_id, producer_epoch, base_sequence: *sequence };
        *sequence += 1;
        let metadata = Some(Box::new(InTransaction { name: self.name.into(), joins: self.bumps }));
        Command::Publish(Publish {
            transaction: metadata,
            ..publish(to, transactional(&build(&[record(text)], numbering)))
        })
    }

    fn join(&self, index: usize) -> Request {
        Request::Join { name: self.name.into(), producer: self.producer, partitions: vec![(TOPIC, index as u32)] }
    }

    pub(super) fn write(&mut self, system: &mut System, index: usize, text: &str) {
        if !self.bumps {
            request(system, self.connection, self.join(index)).unwrap();
        }
        let to = system.placement("t", index);
        let reply = ask(system, to.shard, self.batch(to, text));
        assert!(matches!(reply, Reply::Published(Ok(_))), "{reply:?}");
    }

    fn ending(&self, marker: Marker) -> Request {
        Request::End { name: self.name.into(), producer: self.producer, marker, bumps: self.bumps }
    }

    pub(super) fn end(&mut self, system: &mut System, marker: Marker) {
        let ended = match request(system, self.connection, self.ending(marker)) {
            Err(TransactionError::TransactionalId(TransactionalIdError::Challenged)) => {
                request(system, self.connection, self.ending(marker))
            }
            ended => ended,
        };
        if std::mem::replace(&mut self.producer, ended.unwrap()) != self.producer {
            self.sequences.clear();
        }
    }

    pub(super) fn run(&mut self, system: &mut System, text: &str, marker: Marker) {
        self.write(system, 0, text);
        self.end(system, marker);
    }
}

pub(super) fn record(text: &str) -> NewRecord {
    let (key, value) = text.split_once('=').unwrap_or((text, text));
    let value = (!value.is_empty()).then(|| value.to_owned().into());
    NewRecord { timestamp_ms: 1_700_000_000_000, key: Some(key.to_owned().into()), value, headers: Vec::new() }
}

pub(super) fn publish(to: Placement, batch: model::batch::Batch) -> Publish {
    let partition = to.partition;
    let origin = Origin::VERBATIM;
    Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys: true,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    }
}

pub(super) fn write_plain(system: &mut System, index: usize, text: &str) {
    let to = system.placement("t", index);
    let reply = ask(system, to.shard, Command::Publish(publish(to, build(&[record(text)], Numbering::NONE))));
    assert!(matches!(reply, Reply::Published(Ok(_))), "{reply:?}");
}

pub(super) fn read(system: &mut System, index: usize, from: Offset, isolation: Isolation, bytes_max: u32) -> ReadReply {
    let Placement { partition, shard, .. } = system.placement("t", index);
    let read = Read { partition, from, bytes_max, isolation, leader_epoch: None, watch: None };
    let Reply::Read(Ok(reply)) = ask(system, shard, Command::Read(read)) else { panic!("no read") };
    reply
}

/// The values from an offset on. At `Stable`, the reader applies the aborted list as Kafka's clients do.
pub(super) fn values(
    system: &mut System,
    index: usize,
    mut from: Offset,
    isolation: Isolation,
    bytes_max: u32,
) -> Vec<String> {
    let mut values = Vec::new();
    loop {
        let reply = read(system, index, from, isolation, bytes_max);
        if std::mem::replace(&mut from, reply.next) == reply.next {
            return values;
        }
        let mut listed = reply.aborted;
        let mut aborting = BTreeSet::new();
        for chunk in &reply.chunks {
            for (at, header) in Walk::of(chunk).map(Result::unwrap) {
                aborting.extend(listed.extract_if(.., |(_, first)| *first < header.next_offset()).map(|(id, _)| id));
                if header.control() {
                    assert_ne!(isolation, Isolation::Committed);
                    aborting.remove(&header.producer_id);
                } else if !aborting.contains(&header.producer_id) {
                    let inner = inflate(&chunk.slice(at..at + header.bytes), &header).unwrap();
                    let records = Records::of(&inner, &header).map(Result::unwrap);
                    values.extend(records.map(|one| String::from_utf8_lossy(one.value.unwrap_or(b"-")).into_owned()));
                }
            }
        }
    }
}

/// The committed values, on which both isolation levels must agree for large and for small reads.
pub(super) fn committed(system: &mut System, index: usize) -> Vec<String> {
    let all = values(system, index, Offset(0), Isolation::Committed, 1 << 20);
    for (isolation, bytes_max) in [(Isolation::Committed, 1), (Isolation::Stable, 1), (Isolation::Stable, 1 << 20)] {
        assert_eq!(values(system, index, Offset(0), isolation, bytes_max), all, "{isolation:?}, {bytes_max} bytes");
    }
    all
}

/// The topic `t` with one partition on each shard.
fn system_with(shard_count: u32, config: ShardConfig, compaction: Option<Compaction>) -> System {
    let mut system = System::with(shard_count, ShardConfig { tail_bytes_max: 1 << 20, ..config });
    declare(&mut system, "t", shard_count, TopicSettings { retention_ms: None, compaction, ..Default::default() });
    system
}

/// Such a topic with the bound queue `q`.
fn bound_system(shard_count: u32) -> System {
    let mut system = system_with(shard_count, ShardConfig::default(), None);
    system.call_all([exchange("t"), queue("q", QueueSettings::default()), Command::Bind(binding("t", "q"))]);
    system.out.clear();
    system
}

fn refused(error: TransactionalIdError) -> Result<ProducerIdAndEpoch, TransactionError> {
    Err(error.into())
}

#[derive(Clone, Debug)]
enum Step {
    Write {
        client: usize,
        index: usize,
    },
    End {
        client: usize,
        commits: bool,
    },
    /// The home shard decides, and a shard crashes after this many rounds of syncs and messages.
    /// The client then retries.
    EndAndCrash {
        client: usize,
        commits: bool,
        rounds: usize,
        shard: usize,
    },
    Succeed {
        client: usize,
    },
    TimeOut,
    Plain {
        index: usize,
    },
    Spill,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..3usize, 0..2usize).prop_map(|(client, index)| Step::Write { client, index }),
        3 => (0..3usize, any::<bool>()).prop_map(|(client, commits)| Step::End { client, commits }),
        2 => (0..3usize, any::<bool>(), 0..5usize, 0..2usize)
            .prop_map(|(client, commits, rounds, shard)| Step::EndAndCrash { client, commits, rounds, shard }),
        1 => (0..3usize).prop_map(|client| Step::Succeed { client }),
        1 => Just(Step::TimeOut),
        2 => (0..2usize).prop_map(|index| Step::Plain { index }),
        2 => Just(Step::Spill),
        1 => Just(Step::Crash),
    ]
}

/// A record in the plain model: its text, and its client while its transaction is open.
type Written = (String, Option<usize>);

fn settle(logs: &mut [Vec<Written>; 2], client: usize, commits: bool) {
    for log in logs {
        log.retain(|(_, open)| commits || *open != Some(client));
        log.iter_mut().for_each(|(_, open)| *open = open.filter(|of| *of != client));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_reader_gets_exactly_the_committed_records(steps in proptest::collection::vec(step(), 1..40)) {
        let mut system = bound_system(2);
        let names = [("a", true), ("b", false), ("c", true)];
        let mut clients = names.map(|(name, bumps)| Client::begin(&mut system, name, bumps));
        let mut logs = [Vec::<Written>::new(), Vec::new()];
        let mut delivered = Vec::new();
        let marker = |commits| if commits { Marker::Commit } else { Marker::Abort };
        for (number, step) in steps.into_iter().enumerate() {
            let is_open = |client| logs.iter().flatten().any(|(_, open)| *open == Some(client));
            match step {
                Step::Write { client, index } => {
                    clients[client].write(&mut system, index, &format!("{index}-{number}"));
                    logs[index].push((format!("{index}-{number}"), Some(client)));
                }
                Step::End { client, commits } if is_open(client) => {
                    clients[client].end(&mut system, marker(commits));
                    settle(&mut logs, client, commits);
                }
                Step::EndAndCrash { client, commits, rounds, shard } if is_open(client) => {
                    let end = Command::Transaction(Box::new(clients[client].ending(marker(commits))));
                    system.submit(ShardId::META, 1, 7, end);
                    for _ in 0..rounds {
                        system.sync(1);
                        system.deliver();
                    }
                    system.crash_alone(shard);
                    clients[client].end(&mut system, marker(commits));
                    settle(&mut logs, client, commits);
                }
                Step::End { .. } | Step::EndAndCrash { .. } => {}
                Step::Succeed { client } => {
                    clients[client] = Client::begin(&mut system, names[client].0, names[client].1);
                    settle(&mut logs, client, false);
                }
                Step::TimeOut => {
                    system.advance(TIMEOUT_MS.into());
                    for (number, client) in clients.iter_mut().enumerate() {
                        settle(&mut logs, number, false);
                        client.producer = request(&mut system, 1, begin(client.name, Some(client.producer))).unwrap();
                        client.sequences.clear();
                    }
                }
                Step::Plain { index } => {
                    write_plain(&mut system, index, &format!("{index}-{number}"));
                    logs[index].push((format!("{index}-{number}"), None));
                }
                Step::Spill => spill(&mut system),
                Step::Crash => system.crash(0),
            }
            delivered.extend(system.take_all("q"));
            for (index, log) in logs.iter().enumerate() {
                let read = committed(&mut system, index);
                let fed = delivered.iter().filter(|text| text.starts_with(&format!("{index}-")));
                prop_assert_eq!(&fed.cloned().collect::<Vec<_>>(), &read);
                let stable = log.iter().take_while(|(_, open)| open.is_none()).map(|(text, _)| text.clone());
                prop_assert_eq!(read, stable.collect::<Vec<_>>());
                prop_assert_eq!(system.replayed_hash(index), system.members[index].shard.state_hash());
            }
        }
    }
}

#[test]
fn a_commit_takes_one_frame_and_shows_nothing_before_that_frame_is_durable() {
    let mut system = system_with(1, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", true);
    client.write(&mut system, 0, "x");
    let before = system.members[0].wal.next;
    system.hold_wal = true;
    system.submit(ShardId::META, 1, 7, Command::Transaction(Box::new(client.ending(Marker::Commit))));
    assert!(replies(&mut system).is_empty() && committed(&mut system, 0).is_empty());
    system.hold_wal = false;
    assert!(matches!(replies(&mut system)[..], [(7, Reply::Transaction(Ok(_)))]));
    assert_eq!((committed(&mut system, 0), system.members[0].wal.next), (vec!["x".to_owned()], before.next()));
}

#[test]
fn a_routed_publish_passes_an_open_transaction_and_arrives_once() {
    let mut system = bound_system(1);
    let mut client = Client::begin(&mut system, "a", true);
    client.write(&mut system, 0, "first");
    system.call_all([send(route("t", "routed"))]);
    write_plain(&mut system, 0, "behind");
    assert_eq!(system.take_all("q"), ["routed"]);
    spill(&mut system);
    client.end(&mut system, Marker::Commit);
    assert_eq!(system.take_all("q"), ["first", "behind"]);
    assert_eq!(committed(&mut system, 0), ["first", "routed", "behind"]);
}

#[test]
fn a_routed_publish_that_a_spill_packs_with_owed_records_arrives_once() {
    let mut system = bound_system(1);
    let mut client = Client::begin(&mut system, "a", true);
    let to = system.placement("t", 0);
    client.write(&mut system, 0, "first");
    for (pending_feed, routed) in [("second", "one"), ("third", "two")] {
        let built = Publish { origin: WRITER, ..publish(to, build(&[record(pending_feed)], WRITER.numbering())) };
        assert!(matches!(ask(&mut system, to.shard, Command::Publish(built)), Reply::Published(Ok(_))));
        system.call_all([send(route("t", routed))]);
    }
    assert_eq!(system.take_all("q"), ["one", "two"]);
    spill(&mut system);
    client.end(&mut system, Marker::Commit);
    assert_eq!(system.take_all("q"), ["first", "second", "third"]);
}

#[test]
fn a_delayed_batch_is_refused_after_its_abort_in_both_protocols() {
    for (bumps, index) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let mut system = system_with(2, ShardConfig::default(), None);
        let mut client = Client::begin(&mut system, "a", bumps);
        let to = system.placement("t", index);
        client.write(&mut system, index, "x");
        let delayed = client.batch(to, "late");
        client.end(&mut system, Marker::Abort);
        let error = if bumps { PublishError::ProducerFenced } else { PublishError::NotInTransaction };
        assert_eq!(ask(&mut system, to.shard, delayed), Reply::Published(Err(error)));
        let reply = read(&mut system, index, Offset(0), Isolation::Committed, 1 << 20);
        assert_eq!((reply.stable, reply.high, reply.chunks.len()), (Offset(2), Offset(2), 0));
    }
}

#[test]
fn a_delayed_end_never_ends_the_next_transaction() {
    for (bumps, error) in [(true, TransactionalIdError::Fenced), (false, TransactionalIdError::Challenged)] {
        let mut system = system_with(1, ShardConfig::default(), None);
        let mut client = Client::begin(&mut system, "a", bumps);
        client.write(&mut system, 0, "first");
        let delayed = client.ending(Marker::Commit);
        client.connection = 2;
        client.end(&mut system, Marker::Commit);
        client.write(&mut system, 0, "second");
        assert_eq!(request(&mut system, 1, delayed), refused(error));
        client.end(&mut system, Marker::Abort);
        assert_eq!(committed(&mut system, 0), ["first"]);
    }
}

#[test]
fn two_batches_with_one_sequence_number_fail_the_commit_unless_they_have_the_same_records() {
    for (index, second) in [(0, "first"), (0, "other"), (1, "first"), (1, "other")] {
        let mut system = system_with(2, ShardConfig::default(), None);
        let mut client = Client::begin(&mut system, "a", false);
        client.write(&mut system, index, "first");
        client.sequences.clear();
        let to = system.placement("t", index);
        let is_acknowledged = matches!(ask(&mut system, to.shard, client.batch(to, second)), Reply::Published(Ok(_)));
        let is_committed = request(&mut system, 1, client.ending(Marker::Commit)).is_ok();
        let is_readable = committed(&mut system, index) == ["first"];
        assert_eq!([is_acknowledged, is_committed, is_readable], [second == "first"; 3], "{index}, {second}");
    }
}

#[test]
fn a_join_waits_for_the_previous_end_on_a_stalled_link() {
    let mut system = system_with(2, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", false);
    client.write(&mut system, 1, "aborted");
    system.hold_messages = true;
    client.end(&mut system, Marker::Abort);
    for _ in 0..2 {
        system.submit(ShardId::META, 1, 7, Command::Transaction(Box::new(client.join(1))));
        assert_eq!(replies(&mut system), []);
        system.advance(5_000);
        assert_eq!(replies(&mut system), [(7, Reply::Transaction(Err(TransactionError::Unconfirmed)))]);
    }
    system.hold_messages = false;
    client.write(&mut system, 1, "committed");
    client.end(&mut system, Marker::Commit);
    assert_eq!(committed(&mut system, 1), ["committed"]);
}

#[test]
fn a_resync_repeats_a_join_that_may_be_lost() {
    for is_lost in [true, false] {
        let mut system = system_with(2, ShardConfig::default(), None);
        let mut client = Client::begin(&mut system, "a", true);
        let to = system.placement("t", 1);
        system.hold_messages = true;
        system.submit(to.shard, 1, 7, client.batch(to, "one"));
        assert_eq!(replies(&mut system), []);
        system.messages.retain(|_| !is_lost);
        system.messages.push_front((ShardId::META, to.shard, ShardMessage::Resync { epoch: model::ShardEpoch(1) }));
        system.hold_messages = false;
        assert!(matches!(replies(&mut system)[..], [(7, Reply::Published(Ok(_)))]), "{is_lost}");
        client.end(&mut system, Marker::Commit);
        assert_eq!(committed(&mut system, 1), ["one"]);
    }
}

#[test]
fn batches_that_wait_for_a_silent_home_shard_are_refused_and_keep_their_order() {
    let mut system = system_with(2, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", true);
    let to = system.placement("t", 1);
    let batches = [client.batch(to, "one"), client.batch(to, "two")];
    system.hold_messages = true;
    batches.iter().for_each(|batch| system.submit(to.shard, 1, 7, batch.clone()));
    system.advance(5_000);
    let is_busy = |(_, reply): &(u64, Reply)| matches!(reply, Reply::Published(Err(PublishError::Overloaded { .. })));
    assert_eq!(replies(&mut system).iter().filter(|reply| is_busy(reply)).count(), 2);
    system.hold_messages = false;
    system.pump();
    let overtaking = ask(&mut system, to.shard, batches[1].clone());
    assert_eq!(overtaking, Reply::Published(Err(PublishError::OutOfSequence { expected: 0 })));
    batches.into_iter().for_each(|batch| assert!(matches!(ask(&mut system, to.shard, batch), Reply::Published(Ok(_)))));
    client.end(&mut system, Marker::Commit);
    assert_eq!(committed(&mut system, 1), ["one", "two"]);
}

#[test]
fn a_zombie_never_learns_its_successors_epoch() {
    let mut system = system_with(1, ShardConfig::default(), None);
    let mut zombie = Client::begin(&mut system, "a", true);
    zombie.write(&mut system, 0, "x");
    let successor = Client::begin(&mut system, "a", true);
    assert_eq!(successor.producer, ProducerIdAndEpoch { epoch: ProducerEpoch(1), ..zombie.producer });
    for stale in [zombie.ending(Marker::Abort), zombie.ending(Marker::Commit), begin("a", Some(zombie.producer))] {
        assert_eq!(request(&mut system, 1, stale), refused(TransactionalIdError::Fenced));
    }
}

#[test]
fn the_last_epoch_gives_way_to_a_new_id_and_the_retry_succeeds() {
    let mut system = system_with(1, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", true);
    client.producer.epoch = ProducerEpoch(i16::MAX - 1);
    let name = TransactionalId { namespace: NamespaceId::DEFAULT, name: "a".into() };
    let journal = system.members[0].shard.journal_mut();
    let metadata = journal.state().machine::<TransactionTable>(TRANSACTIONS).unwrap().get(&name).unwrap();
    let pair = Key::Metadata(name).pair(Some(TransactionMetadata { producer: client.producer, ..metadata }.encode()));
    journal.log(Entry::KvPair { which: TRANSACTIONS, pair });
    client.write(&mut system, 0, "x");
    let old = client.producer;
    let end = client.ending(Marker::Commit);
    client.end(&mut system, Marker::Commit);
    assert!(client.producer.id != old.id && client.producer.epoch == ProducerEpoch(0));
    system.crash(0);
    assert_eq!(request(&mut system, 1, end), Ok(client.producer));
    client.run(&mut system, "y", Marker::Commit);
    assert_eq!(committed(&mut system, 0), ["x", "y"]);
}

#[test]
fn a_restart_never_prolongs_a_transaction() {
    let mut system = system_with(2, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", true);
    client.write(&mut system, 1, "x");
    write_plain(&mut system, 1, "behind");
    system.advance(u64::from(TIMEOUT_MS) - 1);
    system.crash(0);
    assert!(committed(&mut system, 1).is_empty());
    system.advance(1);
    assert_eq!(committed(&mut system, 1), ["behind"]);
    assert_eq!(request(&mut system, 1, client.ending(Marker::Commit)), refused(TransactionalIdError::NotOpen));
}

#[test]
fn an_operator_lists_and_aborts_a_transaction_whose_topic_is_gone() {
    let mut system = system_with(2, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", true);
    (0..2).for_each(|index| client.write(&mut system, index, "x"));
    let list = |system: &mut System, selection| match ask(
        system,
        ShardId::META,
        Command::Transaction(Box::new(Request::List(selection))),
    ) {
        Reply::Transaction(Ok(Answer::Listed(rows))) => rows,
        other => panic!("{other:?}"),
    };
    assert_eq!(list(&mut system, Selection::Named(vec!["a".into()]))[0].partitions, [(TOPIC, 0), (TOPIC, 1)]);
    system.call_all([Command::DeleteTopic { topic: TOPIC }]);
    request(&mut system, 2, Request::Abort(Target::Name("a".into()))).unwrap();
    assert_eq!(list(&mut system, Selection::Open), []);
    assert_eq!(list(&mut system, Selection::All)[0].status, Status::Ended(Marker::Abort));
    assert!(system.members.iter().all(|member| member.shard.stats().outbox_bytes == 0));
}

#[test]
fn each_abort_from_outside_is_answered_only_once_another_shard_holds_the_marker() {
    let requests: [fn(ProducerIdAndEpoch) -> Request; 4] = [
        |_| Request::Abort(Target::Name("a".into())),
        |producer| Request::Abort(Target::Producer(producer)),
        |_| begin("a", None),
        |producer| begin("a", Some(producer)),
    ];
    for (index, request) in requests.into_iter().enumerate() {
        let mut system = system_with(2, ShardConfig::default(), None);
        let mut client = Client::begin(&mut system, "a", true);
        client.write(&mut system, 1, "x");
        system.hold_messages = true;
        system.submit(ShardId::META, 2, 7, Command::Transaction(Box::new(request(client.producer))));
        assert_eq!(replies(&mut system), [], "request {index}");
        system.hold_messages = false;
        assert!(matches!(replies(&mut system)[..], [(7, Reply::Transaction(Ok(_)))]), "request {index}");
    }
}

#[test]
fn a_transaction_ends_on_a_full_disk() {
    let mut system = system_with(2, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", true);
    (0..2).for_each(|index| client.write(&mut system, index, "x"));
    for index in 0..2 {
        system.tell_wal(index, model::storage::WalDone::Capacity { is_there: false, left_bytes: 1 << 20 });
    }
    client.end(&mut system, Marker::Commit);
    system.advance(2_000);
    assert_eq!((committed(&mut system, 0).len(), committed(&mut system, 1).len()), (1, 1));
}

#[test]
fn a_trim_into_an_aborted_transaction_keeps_its_entry_through_checkpoints() {
    let mut system = system_with(1, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", true);
    client.run(&mut system, "gone", Marker::Abort);
    spill(&mut system);
    client.write(&mut system, 0, "trimmed");
    client.run(&mut system, "aborted", Marker::Abort);
    client.run(&mut system, "kept", Marker::Commit);
    let partition = system.placement("t", 0).partition;
    system.call_all([Command::Trim(Trim { partition, before: Some(Offset(3)) })]);
    spill(&mut system);
    let hash = system.members[0].shard.state_hash();
    system.crash(0);
    assert_eq!(system.members[0].shard.state_hash(), hash);
    for (from, isolation) in [(3, Isolation::Stable), (4, Isolation::Stable), (3, Isolation::Committed)] {
        assert_eq!(values(&mut system, 0, Offset(from), isolation, 1 << 20), ["kept"]);
    }
    assert_eq!(read(&mut system, 0, Offset(4), Isolation::Stable, 1).aborted, [(client.producer.id, Offset(2))]);
    assert_eq!(read(&mut system, 0, Offset(3), Isolation::High, 1 << 20).aborted, []);
}

#[test]
fn compaction_keeps_exactly_the_committed_values_and_removes_the_rest() {
    let compaction = Compaction { tombstone_ms: 1_000, dirty_permille_min: 0, ..Compaction::default() };
    let mut system = system_with(1, ShardConfig::default(), Some(compaction));
    let mut client = Client::begin(&mut system, "a", false);
    let mut slow = Client::begin(&mut system, "b", true);
    for (text, marker) in [("k=1", Marker::Abort), ("k=2", Marker::Commit), ("k=3", Marker::Abort)] {
        client.run(&mut system, text, marker);
    }
    client.run(&mut system, "deleted=4", Marker::Commit);
    write_plain(&mut system, 0, "deleted=");
    client.run(&mut system, "j=5", Marker::Commit);
    let compact = |system: &mut System, text: &str| {
        write_plain(system, 0, text);
        spill(system);
        system.advance(11_000);
        system.crash(0);
    };
    for round in ["last=a", "last=b", "last=c"] {
        compact(&mut system, round);
        assert_eq!(committed(&mut system, 0).iter().filter(|value| *value != "-").count(), 3);
    }
    assert_eq!(values(&mut system, 0, Offset(0), Isolation::High, 1 << 20), ["2", "5", "c"]);
    let reply = read(&mut system, 0, Offset(0), Isolation::Stable, 1 << 20);
    let markers = reply.chunks.iter().flat_map(|chunk| Walk::of(chunk)).filter(|batch| batch.unwrap().1.control());
    assert_eq!((markers.count(), reply.aborted), (2, vec![]));

    slow.write(&mut system, 0, "k=open");
    compact(&mut system, "last=d");
    assert_eq!(committed(&mut system, 0), ["2", "5", "c"]);
    slow.end(&mut system, Marker::Abort);
    compact(&mut system, "last=e");
    assert_eq!(committed(&mut system, 0), ["2", "5", "e"]);
}

#[test]
fn an_open_producer_outlasts_the_expiry_of_idle_producers() {
    let config = ShardConfig { producer_expiry_ms: 1_000, producers_max: 1, ..ShardConfig::default() };
    let mut system = system_with(1, config, None);
    let mut client = Client::begin(&mut system, "a", true);
    let to = system.placement("t", 0);
    let batch = client.batch(to, "once");
    ask(&mut system, to.shard, batch.clone());
    Client::begin(&mut system, "b", true).run(&mut system, "other", Marker::Commit);
    system.advance(20_000);
    ask(&mut system, to.shard, batch);
    client.end(&mut system, Marker::Commit);
    assert_eq!(committed(&mut system, 0), ["once", "other"]);
}

#[test]
fn no_other_batch_enters_under_an_open_producer_id() {
    let mut system = system_with(1, ShardConfig::default(), None);
    let mut client = Client::begin(&mut system, "a", true);
    let to = system.placement("t", 0);
    client.write(&mut system, 0, "x");
    let numbering = Numbering { producer_id: client.producer.id, producer_epoch: ProducerEpoch(0), base_sequence: 1 };
    let plain = Command::Publish(publish(to, build(&[record("plain")], numbering)));
    assert_eq!(ask(&mut system, to.shard, plain), Reply::Published(Err(PublishError::NotInTransaction)));
    let foreign = Client { name: "other", ..client }.batch(to, "foreign");
    assert_eq!(ask(&mut system, to.shard, foreign), Reply::Published(Err(PublishError::UnknownTransactionalId)));
}

#[test]
fn a_full_budget_forgets_idle_writers_and_refuses_new_transactions_but_never_an_end() {
    let config = ShardConfig { declared: DeclaredBudget::new(32 * 1024, 1), ..ShardConfig::default() };
    let mut system = system_with(1, config, None);
    let mut open = Client::begin(&mut system, "open", true);
    let to = system.placement("t", 0);
    open.write(&mut system, 0, "x");
    for number in 0..100 {
        request(&mut system, 1, begin(&format!("idle-{number}"), None)).unwrap();
    }
    assert!(system.members[0].shard.stats().transactions.transactional_ids < 25);
    let mut aborting = Client::begin(&mut system, "aborting", true);
    let refusal = (0..1_000).find_map(|_| match ask(&mut system, to.shard, aborting.batch(to, "y")) {
        Reply::Published(Ok(_)) => {
            aborting.end(&mut system, Marker::Abort);
            None
        }
        refusal => Some(refusal),
    });
    assert!(matches!(refusal, Some(Reply::Published(Err(PublishError::Full(_))))), "{refusal:?}");
    open.end(&mut system, Marker::Commit);
    assert_eq!(committed(&mut system, 0), ["x"]);
}

#[test]
fn a_purge_aborts_and_forgets_every_writer() {
    let mut system = system_with(2, ShardConfig::default(), None);
    Client::begin(&mut system, "idle", true);
    Client::begin(&mut system, "open", true).write(&mut system, 1, "x");
    write_plain(&mut system, 1, "behind");
    for count in [2, 0] {
        let reply = ask(&mut system, ShardId::META, Command::Transaction(Box::new(Request::Purge)));
        assert!(matches!(&reply, Reply::Transaction(Ok(Answer::Listed(rows))) if rows.len() == count), "{reply:?}");
    }
    assert_eq!(system.members[0].shard.stats().transactions.transactional_ids, 0);
    assert_eq!(committed(&mut system, 1), ["behind"]);
}

#[test]
fn an_idle_writer_expires_and_a_waiting_reader_wakes_at_the_commit() {
    let config = ShardConfig { transactional_id_expiry_ms: 100_000, ..ShardConfig::default() };
    let mut system = system_with(1, config, None);
    let mut client = Client::begin(&mut system, "a", true);
    let to = system.placement("t", 0);
    client.write(&mut system, 0, "x");
    let partition = to.partition;
    let isolation = Isolation::Committed;
    let read = Read { partition, from: Offset(0), bytes_max: 1, isolation, leader_epoch: None, watch: Some(5) };
    ask(&mut system, to.shard, Command::Read(read));
    client.end(&mut system, Marker::Commit);
    assert!(system.out.iter().any(|out| matches!(out, Out::Wake(_, 5))));
    system.advance(200_000);
    assert_eq!(request(&mut system, 1, client.ending(Marker::Abort)), refused(TransactionalIdError::Unknown));
}

/// Leases up to the end for the group `g`, and returns the keys with their receipts.
fn lease(system: &mut System, acquire: &Acquire) -> (String, Vec<Receipt>) {
    let reply = ask(system, ShardId::META, Command::Acquire(Box::new(acquire.clone())));
    let Reply::Acquired(Ok(Acquired { records, .. })) = reply else { panic!("{reply:?}") };
    let key = |leased: &Leased| Record::of(&leased.record, 0).unwrap().key.unwrap()[0] as char;
    (records.iter().map(key).collect(), records.iter().map(|leased| leased.receipt).collect())
}

#[test]
fn an_open_or_aborted_record_that_a_group_has_read_uncommitted_never_becomes_a_dead_letter() {
    for is_spilled in [false, true] {
        let mut system = system_with(1, ShardConfig::default(), None);
        let dead = declare(&mut system, "dead", 1, TopicSettings::default())[0];
        let poll = |place: Placement| Acquire::plain("g".into(), vec![Source::Partition(place.partition)], 1_000);
        let uncommitted = Acquire { reads_uncommitted: true, ..poll(system.placement("t", 0)) };
        let mut client = Client::begin(&mut system, "w", true);
        client.run(&mut system, "c", Marker::Commit);
        client.run(&mut system, "a", Marker::Abort);
        client.write(&mut system, 0, "o");
        if is_spilled {
            spill(&mut system);
        }
        let (keys, receipts) = lease(&mut system, &uncommitted);
        assert_eq!(keys, "cao");
        let to = Some(DeadLetters::to_partition(dead.shard, dead.partition));
        let reject = Resolve::each("g".into(), receipts, Resolution::Reject(to.clone()));
        let Reply::Resolved(results) = ask(&mut system, ShardId::META, Command::Resolve(Box::new(reject))) else {
            panic!()
        };
        assert_eq!(results.unwrap(), [Ok(()), Ok(()), Err(ReceiptError::Unavailable)]);
        let exhausting = Acquire { deliveries_max: Some(1), dead_letters: to, ..uncommitted };
        system.advance(1_000);
        assert_eq!(lease(&mut system, &exhausting).0, "");
        client.end(&mut system, Marker::Abort);
        system.advance(60_000);
        assert_eq!([lease(&mut system, &exhausting).0, lease(&mut system, &poll(dead)).0], ["", "c"]);
        let action = LedgerAction::Describe { leases_max: 0 };
        let describe = Manage { group: Some("g".into()), partitions: vec![system.placement("t", 0).partition], action };
        let Reply::Ledgers(Ok(stats)) = ask(&mut system, ShardId::META, Command::Ledgers(Box::new(describe))) else {
            panic!()
        };
        assert_eq!((stats[0].floor, stats[0].backlog + stats[0].leased), (Offset(6), 0));
    }
}
