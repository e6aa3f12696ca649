// SPDX-License-Identifier: Apache-2.0
//! Checks the rules of a copy's target. The simulator's scenario `copies` adds links, crashes and several sites.

use super::client::{self, WRITER, ask, ask_as, batch, binding, declare, queue, spill};
use super::system::{System, ctx};
use crate::api::command::{Command, Compaction, Ctx, Isolation, Read, TopicSettings};
use crate::api::error::PublishError;
use crate::api::origin::Origin;
use crate::api::provenance::{Provenance, SiteTag, may_forward};
use crate::api::queue::QueueSettings;
use crate::api::reply::Reply;
use crate::auth::{Action, Kind, Names, Principal, Rule};
use crate::catalog::Placement;
use crate::log::read::Walk;
use crate::mirror::ancestry::{Ancestry, HistoryId, Position};
use crate::mirror::copies::{Answer, Append, Error, Request, Resume, Resumed, Source, prepare};
use bytes::Bytes;
use model::batch::{self, Batch, Header, NewRecord, Numbering, Records, Thinned, build};
use model::compression::Compression;
use model::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId};

const SOURCE: Source = Source { topic: TopicId([9; 16]), index: 3 };

fn edge() -> SiteTag {
    SiteTag::of(b"edge")
}

fn request(system: &mut System, by: &Ctx, to: Placement, request: Request) -> Result<Answer, Error> {
    Answer::of(ask_as(system, by, to.shard, request.command()))
}

fn append(to: Placement, from: u64, stored: &Batch) -> Request {
    let batch = prepare(stored.bytes(), Offset(0), edge()).unwrap();
    Request::Append(Append { partition: to.partition, source: SOURCE, from: Offset(from), to: Offset(from + 1), batch })
}

fn copy(system: &mut System, to: Placement, from: u64, text: &str) -> Result<Answer, Error> {
    request(system, &ctx(1), to, append(to, from, &batch(text)))
}

fn position(system: &mut System, at: Placement) -> Result<Answer, Error> {
    request(system, &ctx(1), at, Request::Positions(vec![(at.partition, SOURCE)]))
}

/// The hops of each record in a partition, with 0 for the site's own records.
fn hops(system: &mut System, Placement { partition, shard, .. }: Placement) -> Vec<u8> {
    let from = Offset(0);
    let isolation = Isolation::High;
    let read = Read { partition, from, bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None };
    let Reply::Read(Ok(reply)) = ask(system, shard, Command::Read(read)) else { panic!("no read") };
    let headers = reply.chunks.iter().flat_map(|chunk| Walk::of(chunk).map(|walked| walked.unwrap().1));
    let of = |header: Header| vec![Provenance::of(&header).map_or(0, |it| it.hops); header.record_count as usize];
    headers.flat_map(of).collect()
}

#[test]
fn a_batch_arrives_once_and_in_order_and_its_position_ends_with_the_topic() {
    let mut system = System::new(2, 1 << 20);
    let places = declare(&mut system, "t", 2, TopicSettings::default());
    for (index, to) in places.iter().copied().enumerate() {
        assert_eq!(copy(&mut system, to, 1, "b"), Err(Error::Position { stored: Offset(0) }));
        assert_eq!(copy(&mut system, to, 0, "a"), Ok(Answer::Appended));
        system.crash(0);
        assert_eq!(copy(&mut system, to, 0, "a"), Err(Error::Position { stored: Offset(1) }));
        assert_eq!(copy(&mut system, to, 1, "b"), Ok(Answer::Appended));
        spill(&mut system);
        system.crash(0);
        assert_eq!(position(&mut system, to), Ok(Answer::Positions(vec![Offset(2)])));
        assert_eq!(system.read_all("t", index), ["a", "b"]);
    }
    system.call_all([Command::DeleteTopic { topic: TopicId([b't'; 16]) }]);
    spill(&mut system);
    system.crash(0);
    for to in declare(&mut system, "t", 2, TopicSettings::default()) {
        assert_eq!(position(&mut system, to), Ok(Answer::Positions(vec![Offset(0)])));
    }
}

#[test]
fn the_mark_survives_feeds_and_spills_and_no_client_can_write_it() {
    let mut system = System::new(2, 1 << 20);
    let to = declare(&mut system, "t", 1, TopicSettings::default())[0];
    let bound = declare(&mut system, "u", 1, TopicSettings::default())[0];
    system.call_all([queue("q", QueueSettings::default()), client::exchange("t")]);
    system.call_all([Command::Bind(binding("t", "q")), Command::Bind(binding("t", "u"))]);
    client::publish(&mut system, to, batch("own"));
    copy(&mut system, to, 0, "copied").unwrap();
    let forged = prepare(batch("forged").bytes(), Offset(0), edge()).unwrap().unwrap();
    client::publish(&mut system, to, forged);
    assert_eq!(system.take_all("q"), ["own", "copied", "forged"]);
    spill(&mut system);
    assert_eq!([hops(&mut system, to), hops(&mut system, bound)], [[0, 1, 0], [0, 1, 0]]);
}

#[test]
fn a_refused_batch_moves_no_position() {
    let mut system = System::new(1, 1 << 20);
    let settings = TopicSettings { compaction: Some(Compaction::default()), batch_bytes_max: 99, ..Default::default() };
    let to = declare(&mut system, "t", 1, settings)[0];
    let with_right = |action| {
        let rule = Rule::allow("link", action, Kind::Topic, Names::Literal("t".into()));
        Ctx { principal: Principal::with_rules("link", [rule]), ..ctx(1) }
    };
    let reader = with_right(Action::Read);
    let writer = with_right(Action::Write);
    for (by, stored, error) in [
        (&reader, batch("a"), PublishError::Denied),
        (&writer, batch(&"a".repeat(99)), PublishError::TooLarge { bytes_max: 99 }),
        (&writer, build(&[NewRecord::default()], Numbering::NONE), PublishError::KeyMissing { records: [0].into() }),
    ] {
        assert_eq!(request(&mut system, by, to, append(to, 0, &stored)), Err(Error::Refused(error)));
    }
    assert_eq!(request(&mut system, &writer, to, append(to, 0, &batch("a"))), Ok(Answer::Appended));
}

#[test]
fn a_prepared_batch_has_no_producer_no_hole_and_no_record_before_the_position() {
    let record = |number| NewRecord { value: Some(vec![number; 100].into()), ..NewRecord::default() };
    let numbering = Numbering { producer_id: ProducerId(4), producer_epoch: ProducerEpoch(0x5007), base_sequence: 9 };
    let whole = batch::transactional(&build(&[0, 1, 2, 3, 4].map(record), numbering));
    let whole = batch::compressed(&whole, Compression::Lz4).unwrap();
    let Ok(Thinned::Thinner(thinned)) = batch::thinned(whole.bytes(), whole.header(), 0, |it| it.offset_delta != 2)
    else {
        panic!("a thinner batch")
    };
    let prepared = |stored: &Bytes, from| {
        let batch = Batch::check(prepare(stored, Offset(from), edge()).unwrap()?.bytes().clone(), usize::MAX).unwrap();
        let header = batch.header();
        assert!(!header.idempotent() && !header.transactional() && Origin::of_stored(header) == Origin::VERBATIM);
        let inner = batch::inflate(batch.bytes(), header).unwrap();
        Some(Records::of(&inner, header).map(|record| record.unwrap().value.unwrap()[0]).collect::<Vec<_>>())
    };
    assert_eq!(prepared(whole.bytes(), 0), Some(vec![0, 1, 2, 3, 4]));
    assert_eq!(prepared(whole.bytes(), 3), Some(vec![3, 4]));
    assert_eq!(prepared(&thinned, 1), Some(vec![1, 3, 4]));
    assert_eq!(prepared(&thinned, 5), None);
    assert!(prepare(&thinned.slice(..thinned.len() - 1), Offset(0), edge()).is_err());
}

#[test]
fn a_batch_never_returns_to_its_first_site_and_stops_at_the_last_hop() {
    let hub = SiteTag::of(b"hub");
    let cloud = SiteTag::of(b"cloud");
    let at_hub = prepare(batch("a").bytes(), Offset(0), edge()).unwrap().unwrap();
    let at_cloud = prepare(at_hub.bytes(), Offset(0), hub).unwrap().unwrap();
    assert_eq!(Provenance::of(at_cloud.header()), Some(Provenance { first_site: edge(), hops: 2 }));
    assert_eq!(Origin::of_stored(at_cloud.header()), WRITER);
    let ways = [(cloud, 1), (cloud, 2), (edge(), 8)];
    assert_eq!(ways.map(|(to, hops_max)| may_forward(at_hub.header(), to, hops_max)), [false, true, false]);
}

/// Resumes a source of nine records. `starts` has each history of its ancestry, with that history's first offset.
fn resume(system: &mut System, to: Placement, starts: &[(u64, u64)]) -> Result<Resumed, Error> {
    let starts = starts.iter().map(|&(id, at)| Position { history: HistoryId(id), offset: Offset(at) }).collect();
    let ancestry = Ancestry { starts, epoch: LeaderEpoch(1) };
    let Source { topic, index } = SOURCE;
    let resume = Resume { partition: to.partition, topic, index, ancestry, end: Offset(9) };
    let Answer::Resumed(resumed) = request(system, &ctx(1), to, Request::Resume(resume))? else { panic!() };
    Ok(resumed)
}

#[test]
fn a_legacy_position_joins_its_history_and_every_clone_continues_where_it_has_left_the_others() {
    let system = &mut System::new(1, 1 << 20);
    let to = declare(system, "t", 1, TopicSettings::default())[0];
    copy(system, to, 0, "legacy").unwrap();
    let source = |history| Source::in_history(SOURCE.topic, SOURCE.index, history);
    let mut copy_next = |starts: &[(u64, u64)]| {
        let resumed = resume(system, to, starts).unwrap();
        let Position { history, offset } = resumed.position;
        let append =
            Append { partition: to.partition, source: source(history), from: offset, to: offset.plus(1), batch: None };
        request(system, &ctx(1), to, Request::Append(append)).unwrap();
        system.crash(0);
        (history.0, offset.0, resumed.has_diverged)
    };
    assert_eq!(copy_next(&[(1, 0)]), (1, 1, false));
    assert_eq!(copy_next(&[(7, 0)]), (7, 0, false), "a clone of the empty topic");
    assert_eq!(copy_next(&[(1, 0), (2, 2)]), (2, 2, false));
    assert_eq!(copy_next(&[(1, 0), (2, 2), (3, 3)]), (3, 3, false), "a clone of the running source");
    assert_eq!(copy_next(&[(1, 0), (2, 2)]), (2, 3, false), "the original");
    assert_eq!(copy_next(&[(1, 0), (2, 2), (4, 3)]), (4, 3, true));
    let left = Request::Positions(vec![(to.partition, source(HistoryId(2)))]);
    assert_eq!(request(system, &ctx(1), to, left), Ok(Answer::Positions(vec![Offset(0)])), "a left history has no row");
}

/// After an upgrade, a link connects again and resumes, while the appends of its old connection are still on their way.
/// The cells: the records that the old connection has delivered in time, and the source's end at the upgrade.
#[test]
fn a_connection_that_never_resumed_appends_nothing_once_another_has_resumed() {
    const END: u64 = 4;
    for (in_time, upgraded_at) in (0..END).flat_map(|in_time| (0..END).map(move |at| (in_time, at))) {
        let cell = format!("{in_time} in time, upgraded at {upgraded_at}");
        let system = &mut System::new(1, 1 << 20);
        let to = declare(system, "t", 1, TopicSettings::default())[0];
        for from in 0..in_time {
            copy(system, to, from, "old").unwrap();
        }
        for next in in_time..END {
            let resumed = resume(system, to, &[(7, upgraded_at)]).unwrap();
            assert_eq!((resumed.position.offset, resumed.has_diverged), (Offset(next), false), "{cell}");
            assert_eq!(copy(system, to, in_time, "late"), Err(Error::Superseded), "{cell}");
            let Request::Append(legacy) = append(to, next, &batch("new")) else { unreachable!() };
            let source = Source::in_history(SOURCE.topic, SOURCE.index, resumed.position.history);
            request(system, &ctx(1), to, Request::Append(Append { source, ..legacy })).unwrap();
            system.crash(0);
            assert_eq!(copy(system, to, in_time, "late"), Err(Error::Superseded), "{cell}");
        }
        assert_eq!(hops(system, to).len() as u64, END, "{cell}");
    }
}

/// The target has copied four records in format 4, and has then followed the source into history 7. A backup from
/// format 4 replaces the source, which writes up to some offset before it finalizes again. The cells: that offset, and
/// whether the link had copied the four records before or after the first `finalize`.
#[test]
fn a_source_that_shares_only_records_of_format_4_reports_one_divergence() {
    for (finalized_at, copied_before) in (1..7).flat_map(|at| [2, 4].map(|copied| (at, copied))) {
        let cell = format!("finalized at {finalized_at}, {copied_before} copied before the first upgrade");
        let system = &mut System::new(1, 1 << 20);
        let to = declare(system, "t", 1, TopicSettings::default())[0];
        for from in 0..copied_before {
            copy(system, to, from, "old").unwrap();
        }
        let advance = |system: &mut System, starts: &[(u64, u64)]| {
            let Resumed { position, until, has_diverged } = resume(system, to, starts).unwrap();
            let source = Source::in_history(SOURCE.topic, SOURCE.index, position.history);
            let end = until.min(position.offset.plus(2));
            let append = Append { partition: to.partition, source, from: position.offset, to: end, batch: None };
            request(system, &ctx(1), to, Request::Append(append)).unwrap();
            system.crash(0);
            (position.offset.0, has_diverged)
        };
        for from in (copied_before..=4).step_by(2) {
            assert_eq!(advance(system, &[(7, 4)]), (from, false), "{cell}");
        }
        assert_eq!(advance(system, &[(8, finalized_at)]), (finalized_at.min(4), true), "{cell}");
        assert!(!advance(system, &[(8, finalized_at)]).1, "{cell}");
    }
}

#[test]
fn a_mirror_that_knows_no_history_leaves_the_legacy_position_to_its_primary() {
    let system = &mut System::new(1, 1 << 20);
    let to = declare(system, "t", 1, TopicSettings::default())[0];
    copy(system, to, 0, "a").unwrap();
    assert_eq!(resume(system, to, &[]).unwrap().position, Position { history: HistoryId::UNKNOWN, offset: Offset(1) });
    copy(system, to, 1, "b").unwrap();
    assert_eq!(resume(system, to, &[(7, 0)]).unwrap().position, Position { history: HistoryId(7), offset: Offset(2) });
    assert_eq!(copy(system, to, 2, "c"), Err(Error::Superseded));
    assert_eq!(resume(system, to, &[]), Err(Error::Superseded));
}

/// A mirror in format 4 receives the positions in each history, but not the list that outdates the legacy position.
#[test]
fn a_position_in_a_history_wins_over_an_older_legacy_position() {
    let system = &mut System::new(1, 1 << 20);
    let to = declare(system, "t", 1, TopicSettings::default())[0];
    copy(system, to, 0, "a").unwrap();
    let source = Source::in_history(SOURCE.topic, SOURCE.index, HistoryId(7));
    let mirrored = Append { partition: to.partition, source, from: Offset(0), to: Offset(4), batch: None };
    request(system, &ctx(1), to, Request::Append(mirrored)).unwrap();
    assert_eq!(resume(system, to, &[(7, 0)]).unwrap().position, Position { history: HistoryId(7), offset: Offset(4) });
}
