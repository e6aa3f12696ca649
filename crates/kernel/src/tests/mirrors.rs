// SPDX-License-Identifier: Apache-2.0
//! Two sites, and a plain link between them that mirrors the topic `t`. The simulator adds the real links and faults.

use super::client::{ask, ask_as, batch, binding, declare, queue, route, send, spill, topic};
use super::system::{System, ctx};
use super::transactions::{Client, committed, read, values, write_plain};
use crate::api::command::{Command, Compaction, Ctx, Isolation, Origin, Publish, Read, TopicSettings, Trim};
use crate::api::config::ShardConfig;
use crate::api::error::{PublishError, ReadError};
use crate::api::lease::{Acquire, Source};
use crate::api::queue::{QueueError, QueueSettings};
use crate::api::reply::Reply;
use crate::auth::{Action, Kind, Names, Principal, Rule};
use crate::catalog::{Catalog, Placement};
use crate::ledger::queue::Settings;
use crate::log::read::Walk;
use crate::mirror::ancestry::{Ancestry, HistoryId, Position};
use crate::mirror::logs::{
    Aligned, Answer, Append, Appended, Batches, Divergence, End, Error, KEPT_MS, KeptFor, Lineage, Orphans, Request,
};
use crate::mirror::{self, MirrorError, SiteId, SiteRole, SiteStatus};
use SiteRole::{Mirror, Primary, Stopped};
use bytes::Bytes;
use model::batch::{self, Batch, Header, Marker, NewRecord, Numbering, Records, build};
use model::{LeaderEpoch, NamespaceId, Offset, ProducerEpoch, ProducerId, ShardId, TopicId};

const TOPIC: TopicId = TopicId([b't'; 16]);
const HERE: NamespaceId = NamespaceId::DEFAULT;
const GAP: u32 = 2_000;

fn answer(reply: Reply) -> Result<Answer, Error> {
    let Reply::Mirror(Ok(answer)) = reply else { panic!("{reply:?}") };
    let mirror::Answer::Logs(answer) = *answer else { panic!("{answer:?}") };
    answer
}

fn request(site: &mut System, shard: ShardId, request: Request) -> Result<Answer, Error> {
    answer(ask(site, shard, request.command()))
}

fn change(site: &mut System, role: SiteRole, term: u64, gap_offsets: Option<u32>) -> Request {
    let Ok(Answer::SiteStatus { site_status: seen, .. }) = request(site, ShardId::META, Request::SiteStatus) else {
        panic!()
    };
    // Each site of a test has its own number of shards.
    let primary =
        if role == Primary && term > seen.term { SiteId([site.members.len() as u8; 16]) } else { seen.primary };
    Request::SetSiteStatus { seen, to: SiteStatus { role, term, primary }, gap_offsets }
}

fn set(site: &mut System, role: SiteRole, term: u64, gap_offsets: Option<u32>) {
    let change = change(site, role, term, gap_offsets);
    assert!(matches!(request(site, ShardId::META, change), Ok(Answer::SiteStatus { is_settled: true, .. })));
    assert_eq!(site.catalog.site_role(HERE), role);
}

fn site(shard_count: u32, settings: &TopicSettings) -> System {
    let history = HistoryId(u64::from(shard_count) << 32);
    let config = ShardConfig { tail_bytes_max: 1 << 20, history, ..ShardConfig::default() };
    let mut site = System::with(shard_count, config);
    declare(&mut site, "t", 2, settings.clone());
    site
}

/// A primary with one shard, and its mirror with two.
fn pair_with(settings: &TopicSettings) -> (System, System) {
    let mut primary = site(1, settings);
    let mut mirror = site(2, settings);
    set(&mut primary, Primary, 1, None);
    set(&mut mirror, Mirror, 1, None);
    (primary, mirror)
}

fn forever() -> TopicSettings {
    TopicSettings { retention_ms: None, ..TopicSettings::default() }
}

fn pair() -> (System, System) {
    pair_with(&forever())
}

fn end(site: &mut System, index: usize) -> End {
    let at = site.placement("t", index);
    let Ok(Answer::Ends { ends, .. }) = request(site, at.shard, Request::Ends { since: None, after: None }) else {
        panic!("no ends")
    };
    ends.into_iter().find(|end| end.partition == at.partition).expect("a row")
}

fn align(source: &mut System, mirror: &mut System, index: usize) -> Aligned {
    let lineage = Lineage::decode(&end(source, index).lineage.encode()).expect("a lineage");
    let at = mirror.placement("t", index);
    let term = mirror.catalog.site_status(HERE).term;
    let aligned = request(mirror, at.shard, Request::Align { term, partitions: vec![(at.partition, lineage)] });
    let Ok(Answer::Aligned(mut results)) = aligned else { panic!("{aligned:?}") };
    results.remove(0).expect("aligned")
}

fn ancestry(site: &mut System, index: usize) -> Ancestry {
    let Placement { partition, shard, .. } = site.placement("t", index);
    let Ok(Answer::Ancestries(mut found)) = request(site, shard, Request::Ancestries(vec![partition])) else {
        panic!("no ancestries")
    };
    found.remove(0).expect("an ancestry").0
}

/// Like [`align`], from format 5 on.
fn align_histories(source: &mut System, mirror: &mut System, index: usize) -> Aligned {
    let at = mirror.placement("t", index);
    let Ok(Answer::Position(described_after)) = request(mirror, at.shard, Request::Position) else { panic!() };
    let partitions = vec![(at.partition, end(source, index).lineage, ancestry(source, index))];
    let term = mirror.catalog.site_status(HERE).term;
    let aligned = request(mirror, at.shard, Request::AlignHistories { term, described_after, partitions });
    let Ok(Answer::Aligned(mut results)) = aligned else { panic!("{aligned:?}") };
    results.remove(0).expect("aligned")
}

fn append(mirror: &mut System, at: Placement, append: Append) -> Result<Appended, Error> {
    let term = mirror.catalog.site_status(HERE).term;
    let Ok(Answer::Appended(mut results)) = request(mirror, at.shard, Request::Append { term, appends: vec![append] })
    else {
        panic!("no results")
    };
    results.remove(0)
}

fn next_append(source: &mut System, mirror: &System, index: usize, from: Offset) -> Append {
    let from = from.max(end(source, index).lineage.start);
    let reply = read(source, index, from, Isolation::High, 1 << 20);
    let partition = mirror.placement("t", index).partition;
    let batches = Batches::check(reply.chunks).unwrap();
    Append { partition, from, next: reply.next, start: reply.start, batches, foreign: None }
}

/// Brings both partitions up to date, as a new connection does. Returns the number of skipped offsets.
fn sync(source: &mut System, mirror: &mut System) -> u64 {
    sync_with(align, source, mirror)
}

fn sync_with(align: fn(&mut System, &mut System, usize) -> Aligned, source: &mut System, mirror: &mut System) -> u64 {
    let mut skipped_count = 0;
    for index in 0..2 {
        let Aligned::From { mut next, .. } = align(source, mirror, index) else { panic!("the logs differ") };
        loop {
            let one = next_append(source, mirror, index, next);
            let appended = append(mirror, mirror.placement("t", index), one).unwrap();
            skipped_count += appended.skipped_count;
            if std::mem::replace(&mut next, appended.next) == appended.next {
                break;
            }
        }
    }
    skipped_count
}

/// The committed records in these offsets of a partition, each with its offset and its batch's header.
fn records(site: &mut System, at: Placement, mut from: Offset) -> Vec<(u64, String, Header)> {
    let mut found = Vec::new();
    loop {
        let partition = at.partition;
        let isolation = Isolation::Committed;
        let read = Read { partition, from, bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None };
        let Reply::Read(Ok(reply)) = ask(site, at.shard, Command::Read(read)) else { panic!("no read") };
        let bytes = Bytes::from(reply.chunks.concat());
        for (pos, header) in Walk::of(&bytes).map(Result::unwrap) {
            let inner = batch::inflate(&bytes.slice(pos..pos + header.bytes), &header).unwrap();
            for record in Records::of(&inner, &header).map(Result::unwrap) {
                let offset = header.base_offset.plus(record.offset_delta as u64);
                let text = String::from_utf8_lossy(record.value.unwrap_or_default()).into();
                found.extend((offset >= from).then_some((offset.0, text, Header { base_offset: offset, ..header })));
            }
        }
        if std::mem::replace(&mut from, reply.next) == reply.next {
            return found;
        }
    }
}

fn log(site: &mut System, index: usize) -> Vec<(u64, String)> {
    let at = site.placement("t", index);
    let start = end(site, index).lineage.start;
    records(site, at, start).into_iter().map(|(offset, text, _)| (offset, text)).collect()
}

fn listed_orphans(site: &mut System) -> Vec<(ShardId, Orphans)> {
    let mut rows = Vec::new();
    for shard in site.catalog.shards_of(HERE).collect::<Vec<_>>() {
        let Ok(Answer::Orphans(listed)) = request(site, shard, Request::Orphans { after: None }) else { panic!() };
        rows.extend(listed.into_iter().map(|row| (shard, row)));
    }
    rows
}

fn orphans(site: &mut System) -> Vec<String> {
    let mut texts = Vec::new();
    for (shard, row) in listed_orphans(site) {
        let found = records(site, Placement { partition: row.partition, shard, epoch_base: 0 }, row.offsets().start);
        texts.extend(found.into_iter().filter(|(.., header)| row.holds(header)).map(|(_, text, _)| text));
    }
    texts
}

fn publish(site: &mut System, index: usize, batch: Batch) -> Result<Offset, PublishError> {
    let Placement { partition, shard, .. } = site.placement("t", index);
    let origin = Origin::of_stored(batch.header());
    let publish = Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys: true,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    };
    let Reply::Published(published) = ask(site, shard, Command::Publish(publish)) else { panic!("no reply") };
    published.map(|published| published.base_offset)
}

fn numbered(text: &str, base_sequence: i32) -> Batch {
    let numbering = Numbering { producer_id: ProducerId(5), producer_epoch: ProducerEpoch(0), base_sequence };
    build(&[NewRecord { value: Some(text.to_owned().into()), ..NewRecord::default() }], numbering)
}

/// Restarts a site from its log, and again from a checkpoint.
fn restart(site: &mut System) {
    site.crash(0);
    spill(site);
    site.crash(0);
}

fn recopy(source: &mut System, mirror: &mut System, index: usize, expected: Divergence) {
    let Aligned::Recopy { why, has_orphans } = align(source, mirror, index) else { panic!("the logs agree") };
    assert_eq!(why, expected);
    let recopy = Request::Recopy { topic: TOPIC, partition: mirror.placement("t", index).partition, has_orphans };
    assert_eq!([(); 2].map(|()| request(mirror, ShardId::META, recopy.clone())), [Ok(Answer::Done), Ok(Answer::Done)]);
}

#[test]
fn a_switch_keeps_offsets_transactions_and_duplicate_detection() {
    let (a, b) = &mut pair();
    let mut writer = Client::begin(a, "w", true);
    writer.run(a, "aborted", Marker::Abort);
    writer.run(a, "committed", Marker::Commit);
    let first = publish(a, 1, numbered("once", 0));
    writer.write(a, 0, "open");
    sync(a, b);
    restart(b);
    assert_eq!(read(b, 0, Offset(0), Isolation::High, 1).stable, Offset(4));

    let epoch = a.catalog.leader_epoch(&a.placement("t", 1));
    set(a, Stopped, 1, None);
    sync(a, b);
    set(a, Mirror, 2, None);
    set(b, Primary, 2, None);
    assert_eq!(publish(b, 1, numbered("once", 0)), first);
    assert!(b.catalog.leader_epoch(&b.placement("t", 1)) > LeaderEpoch(epoch.0 + 1_000));
    write_plain(b, 0, "new");
    sync(b, a);
    for site in [a, b] {
        assert_eq!(log(site, 0), [(2, "committed".into()), (6, "new".into())]);
        assert_eq!(values(site, 0, Offset(0), Isolation::Stable, 1 << 20), ["committed", "new"]);
        assert_eq!(orphans(site), [""; 0]);
    }
}

#[test]
fn a_site_that_is_no_primary_refuses_clients_and_decides_nothing() {
    let site = &mut site(2, &TopicSettings { retention_ms: Some(1_000), ..forever() });
    let ledger = Settings { ttl_ms: Some(1_000), ..Settings::default() }.into();
    site.call_all([queue("q", QueueSettings { ledger, ..QueueSettings::default() }), send(route("", "q"))]);
    write_plain(site, 1, "old");
    for role in [Stopped, Mirror] {
        set(site, role, 0, None);
        site.advance(20_000);
        site.crash(0);
        assert_eq!(publish(site, 1, batch("refused")), Err(PublishError::NotOwner));
        assert_eq!(site.call(send(route("", "q"))), Reply::Routed(Err(QueueError::NotOwner)));
        for command in [topic("u", 1), Command::Take { queue: "q".into(), no_ack: true }, Command::InitProducer] {
            assert_eq!(Some(site.call(command.clone())), Reply::not_owner(&command));
        }
        assert_eq!(log(site, 1), [(0, "old".into())]);
        assert_eq!(site.members[0].shard.stats().drops, Default::default());
    }
}

#[test]
fn a_stop_is_confirmed_only_once_the_queues_have_the_records_of_every_shard() {
    let site = &mut site(2, &forever());
    site.call_all([queue("q", QueueSettings::default()), Command::Bind(binding("t", "q"))]);
    let mut writer = Client::begin(site, "w", true);
    let stop = change(site, Stopped, 0, None);
    writer.write(site, 1, "committed");
    site.hold_messages = true;
    writer.end(site, Marker::Commit);
    write_plain(site, 1, "plain");
    site.submit(ShardId::META, 1, 7, stop.clone().command());
    site.advance(6_000);
    assert_eq!(site.last_reply().map(answer), Some(Err(Error::Unconfirmed)));
    assert_eq!(site.catalog.site_refusal(HERE), None);

    site.out.clear();
    site.submit(ShardId::META, 1, 7, stop.command());
    while site.last_reply().is_none() {
        assert!(site.sync(usize::MAX) || site.deliver());
    }
    let queue = site.members[0].shard.journal().state().partitions.iter().find(|it| it.queue.is_some()).unwrap();
    assert_eq!(queue.high, Offset(2));
    assert!(site.catalog.site_refusal(HERE).is_some());
}

#[test]
fn a_forced_promotion_leaves_one_gap_whichever_shard_restarts_at_any_step() {
    for (shard, steps) in (0..2).flat_map(|shard| (0..16).map(move |steps| (shard, steps))) {
        let (a, b) = &mut pair();
        Client::begin(a, "w", true).write(a, 1, "open");
        sync(a, b);
        let promote = change(b, Primary, 2, Some(GAP));
        b.submit(ShardId::META, 1, 7, promote.clone().command());
        for step in 0..steps {
            let _has_moved = if step % 2 == 0 { b.sync(1) } else { b.deliver() };
        }
        b.crash_alone(shard);
        b.pump();
        assert!(request(b, ShardId::META, promote).is_ok(), "shard {shard}, step {steps}");
        let offsets = [0, 1].map(|index| publish(b, index, batch("new")).map(|offset| offset.0));
        assert_eq!(offsets, [Ok(2_000), Ok(2_002)], "shard {shard}, step {steps}");
        assert_eq!(committed(b, 1), ["new"]);
        let at = b.placement("t", 1);
        let epoch = b.catalog.leader_epoch(&b.placement("t", 1));
        assert_eq!(end(b, 1).lineage.epochs.last(), Some(&(epoch, Offset(2_002))));
        assert_eq!(b.catalog.past_gaps(HERE, at.partition, Offset(1)), Offset(2_001));
        assert_eq!(b.catalog.gaps(HERE, at.partition).count_in(0..2_003), 3);
    }
}

#[test]
fn a_failback_keeps_every_acknowledged_record_and_copies_only_the_new_ones() {
    let (a, b) = &mut pair();
    let mut writer = Client::begin(a, "w", true);
    publish(a, 1, numbered("shared", 0)).unwrap();
    writer.write(a, 0, "late commit");
    write_plain(a, 0, "shared");
    sync(a, b);
    writer.end(a, Marker::Commit);
    publish(a, 1, numbered("orphan", 1)).unwrap();
    set(b, Primary, 2, Some(GAP));
    // The producer goes on behind a batch that the new primary has never seen.
    assert_eq!(publish(b, 1, numbered("new", 2)), Ok(Offset(2_001)));

    set(a, Mirror, 2, None);
    assert_eq!(align(b, a, 1), Aligned::From { next: Offset(2_001), has_orphans: true });
    restart(a);
    sync(b, a);
    assert_eq!(log(a, 1), [(0, "shared".into()), (1, "orphan".into()), (2_001, "new".into())]);
    assert_eq!((committed(b, 0), orphans(a)), (vec!["shared".into()], vec!["late commit".into(), "orphan".into()]));

    let at = b.placement("t", 1);
    ask(b, at.shard, Command::Trim(Trim { partition: at.partition, before: None }));
    sync(b, a);
    assert_eq!(end(a, 1).lineage.start, Offset(1), "a trim spares the orphans");
    for (shard, row) in listed_orphans(a) {
        request(a, shard, Request::ForgetOrphans { partition: row.partition }).unwrap();
    }
    sync(b, a);
    assert_eq!((orphans(a).len(), end(a, 1).lineage.start), (0, Offset(2_002)));
}

#[test]
fn after_the_release_of_its_orphans_the_old_primary_reads_like_the_new_primary() {
    let (a, b) = &mut pair();
    let mut writer = Client::begin(a, "w", true);
    writer.write(a, 0, "late commit");
    (0..2).for_each(|index| write_plain(a, index, "shared"));
    sync(a, b);
    writer.end(a, Marker::Commit);
    writer.run(a, "aborted orphan", Marker::Abort);
    (0..2).for_each(|index| write_plain(a, index, "orphan"));
    set(b, Primary, 2, Some(GAP));
    (0..2).for_each(|index| write_plain(b, index, "new"));
    set(a, Mirror, 2, None);
    sync(b, a);
    assert_eq!(orphans(a), ["late commit", "orphan", "orphan"]);
    for (shard, row) in listed_orphans(a) {
        request(a, shard, Request::ForgetOrphans { partition: row.partition }).unwrap();
    }
    set(b, Mirror, 3, None);
    set(a, Primary, 3, None);
    // The spill packs a shared record and an orphan into one batch.
    for _ in 0..2 {
        assert_eq!([log(a, 0), log(a, 1)], [log(b, 0), log(b, 1)]);
        assert_eq!(read(a, 0, Offset(0), Isolation::Stable, 1 << 20).aborted, []);
        restart(a);
    }
    let at = a.placement("t", 1);
    let acquire = Acquire::plain("g".into(), vec![Source::Partition(at.partition)], 1_000);
    let Reply::Acquired(Ok(acquired)) = ask(a, at.shard, Command::Acquire(Box::new(acquire))) else { panic!() };
    assert_eq!(acquired.records.len(), 2);
}

#[test]
fn a_partition_that_cannot_follow_is_set_aside_with_its_orphans_and_copied_afresh() {
    let compacted = TopicSettings { compaction: Some(Compaction::default()), ..forever() };
    for (settings, orphan_count, why) in
        [(forever(), 1_025, Divergence::Offsets), (compacted, 1, Divergence::CompactedOrphans)]
    {
        let (a, b) = &mut (site(2, &settings), site(1, &settings));
        a.call_all([queue("q", QueueSettings::default()), super::client::exchange("x")]);
        a.call_all([Command::Bind(binding("x", "t"))]);
        set(b, Mirror, 0, None);
        (0..2).for_each(|index| write_plain(a, index, "shared"));
        sync(a, b);
        let record = NewRecord { key: Some("k".into()), value: Some("orphan".into()), ..NewRecord::default() };
        for index in 0..2 {
            publish(a, index, build(&vec![record.clone(); orphan_count], Numbering::NONE)).unwrap();
        }
        set(b, Primary, 1, Some(0));
        (0..2).for_each(|index| write_plain(b, index, "new"));
        set(a, Mirror, 1, None);
        let mut replica = Catalog::replica(ShardId::META, [].into());
        replica.apply(&a.catalog.snapshot());
        let before = a.catalog.clone();
        (0..2).for_each(|index| recopy(b, a, index, why));
        restart(a);
        sync(b, a);
        assert_eq!([log(a, 0), log(a, 1)], [log(b, 0), log(b, 1)]);
        assert_eq!(orphans(a), vec!["orphan"; 2 * orphan_count]);
        replica.apply(&a.catalog.update_since(&before));
        assert_eq!((replica.site_role(HERE), replica.topics(&ctx(1)).count()), (Mirror, 1));

        set(a, Primary, 2, None);
        a.call_all([send(route("x", "bound"))]);
        assert!([log(a, 0), log(a, 1)].concat().iter().any(|(_, text)| text == "bound"));
        for (_, row) in listed_orphans(a) {
            assert_eq!(&*row.topic, "t");
            request(a, ShardId::META, Request::Discard { topic: row.kept.unwrap() }).unwrap();
        }
        a.advance(61_000);
        let counts = a.members.iter().map(|member| member.shard.journal().state().sites().histories().count());
        assert_eq!(counts.collect::<Vec<_>>(), [2, 1]);
        assert_eq!(orphans(a).len(), 0);
    }
}

#[test]
fn two_sites_that_skip_the_same_offsets_still_differ() {
    let (a, b) = &mut pair();
    let c = &mut site(3, &forever());
    set(c, Mirror, 1, None);
    write_plain(a, 0, "shared");
    for (site, text) in [(&mut *b, "winner"), (&mut *c, "loser")] {
        sync(a, site);
        set(site, Primary, 2, Some(GAP));
        write_plain(site, 0, text);
    }
    set(c, Mirror, 2, None);
    (0..2).for_each(|index| recopy(b, c, index, Divergence::Offsets));
    sync(b, c);
    assert_eq!((log(c, 0), orphans(c)), (log(b, 0), vec!["loser".into()]));
}

#[test]
fn a_source_that_has_lost_records_is_found_out_by_its_epochs() {
    let (a, b) = &mut pair();
    let restored = &mut site(1, &forever());
    [&mut *a, &mut *restored].into_iter().for_each(|site| write_plain(site, 0, "shared"));
    write_plain(a, 0, "lost");
    sync(a, b);
    restored.crash(0);
    ["new", "newer"].into_iter().for_each(|text| write_plain(restored, 0, text));
    recopy(restored, b, 0, Divergence::Offsets);
    assert_eq!(orphans(b), ["lost"]);
}

#[test]
fn a_lineage_that_may_be_older_than_the_mirror_s_records_makes_no_orphans() {
    let (a, b) = &mut pair();
    let at = b.placement("t", 0);
    let position = |site: &mut System| match request(site, at.shard, Request::Position) {
        Ok(Answer::Position(position)) => position,
        other => panic!("{other:?}"),
    };
    write_plain(a, 0, "first");
    sync(a, b);
    let before_second = position(b);
    let partitions = vec![(at.partition, end(a, 0).lineage, Ancestry::default())];
    write_plain(a, 0, "second");
    sync(a, b);
    let align_after = |site: &mut System, described_after| {
        let align = Request::AlignHistories { term: 1, described_after, partitions: partitions.clone() };
        let Ok(Answer::Aligned(mut results)) = request(site, at.shard, align) else { panic!("no results") };
        results.remove(0)
    };
    let after_second = position(b);
    let in_another_opening = Position { history: HistoryId(7), ..after_second };
    assert_eq!(align_after(b, before_second), Err(Error::StaleLineage));
    assert_eq!(align_after(b, in_another_opening), Err(Error::StaleLineage));
    assert_eq!(orphans(b), [""; 0]);

    // A source that names the same end later has really lost the record.
    assert_eq!(align_after(b, after_second), Ok(Aligned::Recopy { why: Divergence::Offsets, has_orphans: true }));
    assert_eq!(orphans(b), ["second"]);
}

#[test]
fn a_compacted_partition_is_copied_afresh_only_after_a_long_break() {
    let compaction = Compaction { tombstone_ms: 60_000, ..Compaction::default() };
    let (a, b) = &mut pair_with(&TopicSettings { compaction: Some(compaction), ..forever() });
    write_plain(a, 0, "k=1");
    sync(a, b);
    ["k=2", "k=", "other"].into_iter().for_each(|text| write_plain(a, 0, text));
    spill(a);
    a.advance(10_000);
    assert_eq!(align(a, b, 0), Aligned::From { next: Offset(1), has_orphans: false });
    b.advance(60_000);
    recopy(a, b, 0, Divergence::MissedTombstones);
    sync(a, b);
    assert_eq!((log(b, 0), orphans(b).len()), (vec![(2, String::new()), (3, "other".into())], 0));
}

#[test]
fn an_append_is_cut_at_the_mirrors_end_and_never_leaves_a_silent_hole() {
    let (a, b) = &mut pair();
    let at = b.placement("t", 0);
    a.append("t", 0, "first");
    sync(a, b);
    a.append("t", 0, "second");
    spill(a);
    a.append("t", 0, "third");
    let packed = next_append(a, b, 0, Offset(1));
    let later = next_append(a, b, 0, Offset(2));
    assert_eq!(packed.batches.record_count(), 2);
    assert_eq!(append(b, at, later.clone()), Err(Error::Behind { next: Offset(1) }));
    for one in [&packed, &later, &packed, &later] {
        append(b, at, one.clone()).unwrap();
    }
    assert_eq!(b.read_all("t", 0), ["first", "second", "third"]);

    let beyond = Append { from: Offset(3), next: Offset(1 << 50), batches: Batches::default(), ..later.clone() };
    assert_eq!(append(b, at, beyond), Err(Error::Malformed));
    let stale = request(b, at.shard, Request::Append { term: 0, appends: vec![later.clone()] });
    assert_eq!(stale, Ok(Answer::Appended(vec![Err(Error::SiteStatus(b.catalog.site_status(HERE)))])));
    let principal = Principal::with_rules("ann", [Rule::allow("ann", Action::Write, Kind::Topic, Names::Any)]);
    for request in [Request::Append { term: 1, appends: vec![later] }, change(b, Primary, 2, None), Request::Kept] {
        let reply = ask_as(b, &Ctx { principal: principal.clone(), ..ctx(1) }, ShardId::META, request.command());
        assert_eq!(reply, Reply::Mirror(Err(MirrorError::Denied)));
    }
}

#[test]
fn retention_that_overtakes_a_link_is_counted_and_leaves_no_transaction_open() {
    let (a, b) = &mut pair();
    let mut writer = Client::begin(a, "w", true);
    writer.write(a, 0, "open");
    sync(a, b);
    writer.end(a, Marker::Commit);
    write_plain(a, 0, "missed");
    a.call_all([Command::Trim(Trim { partition: a.placement("t", 0).partition, before: None })]);
    write_plain(a, 0, "kept");
    assert_eq!(sync(a, b), 2);
    restart(b);
    assert_eq!(log(b, 0), [(3, "kept".into())]);
}

#[test]
fn a_lagging_mirror_follows_a_new_primary_that_never_got_the_end_of_an_epoch() {
    let compacted = TopicSettings { compaction: Some(Compaction::default()), ..forever() };
    for settings in [compacted, forever()] {
        let (a, b) = &mut pair_with(&settings);
        let c = &mut site(3, &settings);
        set(c, Mirror, 1, None);
        write_plain(a, 0, "first=1");
        sync_with(align_histories, a, b);
        ["k=1", "k=2"].into_iter().for_each(|text| write_plain(a, 0, text));
        sync_with(align_histories, a, c);
        a.crash(0);
        write_plain(a, 0, "k=3");
        if settings.compaction.is_some() {
            spill(a);
            a.advance(10_000);
        } else {
            a.call_all([Command::Trim(Trim { partition: a.placement("t", 0).partition, before: Some(Offset(3)) })]);
        }
        sync_with(align_histories, a, b);
        assert!(log(b, 0).iter().all(|(offset, _)| ![1, 2].contains(offset)), "{:?}", log(b, 0));

        set(b, Primary, 2, None);
        set(c, Mirror, 2, None);
        assert_eq!(align_histories(b, c, 0), Aligned::From { next: Offset(3), has_orphans: false }, "{settings:?}");
    }
}

#[test]
fn a_mirror_that_has_covered_the_start_of_an_epoch_still_follows_its_source() {
    let (a, b) = &mut pair_with(&TopicSettings { compaction: Some(Compaction::default()), ..forever() });
    write_plain(a, 0, "first=1");
    sync_with(align_histories, a, b);
    a.crash(0);
    ["k=1", "k=2"].into_iter().for_each(|text| write_plain(a, 0, text));
    assert_eq!(align_histories(a, b, 0), Aligned::From { next: Offset(1), has_orphans: false });

    // A read has ended behind the compacted "k=1", and the connection breaks before the next append.
    let hole = Append { next: Offset(2), batches: Batches::default(), ..next_append(a, b, 0, Offset(1)) };
    append(b, b.placement("t", 0), hole).unwrap();
    assert_eq!(align_histories(a, b, 0), Aligned::From { next: Offset(2), has_orphans: false });
}

#[test]
fn a_trim_forgets_no_history_that_follows_the_stored_ancestry() {
    let a = &mut site(1, &forever());
    write_plain(a, 0, "stored");
    assert_eq!(ancestry(a, 0).starts.len(), 1);
    for text in ["second", "third"] {
        a.crash(0);
        write_plain(a, 0, text);
    }
    let trim = Command::Trim(Trim { partition: a.placement("t", 0).partition, before: None });
    a.call_all([trim.clone()]);
    restart(a);
    let starts = Vec::from_iter(ancestry(a, 0).starts.iter().map(|start| start.offset.0));
    assert_eq!(starts, [0, 1, 2, 3]);

    write_plain(a, 0, "fourth");
    a.call_all([trim]);
    assert_eq!(end(a, 0).lineage.epochs.len(), 1);
}

#[test]
fn a_round_lists_only_the_partitions_that_have_changed() {
    let a = &mut site(1, &forever());
    let mut since = None;
    let mut changed = |a: &mut System| {
        let Ok(Answer::Ends { ends, cursor }) = request(a, ShardId::META, Request::Ends { since, after: None }) else {
            panic!("no ends")
        };
        since = Some(cursor);
        ends.into_iter().map(|end| end.index).collect::<Vec<_>>()
    };
    assert_eq!([changed(a), changed(a)], [vec![0, 1], vec![]]);
    write_plain(a, 1, "new");
    assert_eq!(changed(a), [1]);
    a.crash(0);
    assert_eq!(changed(a), [0, 1]);
}

#[test]
fn a_deleted_topic_stays_hidden_for_a_day_and_can_return() {
    for is_restored in [true, false] {
        let (a, b) = &mut pair_with(&forever());
        write_plain(a, 1, "kept");
        sync(a, b);
        let at = b.placement("t", 1);
        b.members[0].shard.hide_topic(b.now, TOPIC, KeptFor::Deletion);
        b.call(Request::SiteStatus.command());
        restart(b);
        assert_eq!(b.catalog.topics(&ctx(1)).count(), 0);
        let Ok(Answer::Kept(kept)) = request(b, ShardId::META, Request::Kept) else { panic!("no list") };
        assert_eq!((&*kept[0].name, kept[0].why), ("t", KeptFor::Deletion));
        set(b, Primary, 2, Some(GAP));
        if is_restored {
            request(b, ShardId::META, Request::Restore { topic: TOPIC, name: None }).unwrap();
            assert_eq!(publish(b, 1, batch("new")), Ok(Offset(1)));
        }
        b.now.wall_ms += KEPT_MS;
        b.advance(61_000);
        // The day has passed in one jump of the clock, which counts only after an hour.
        assert_eq!(request(b, ShardId::META, Request::Kept) == Ok(Answer::Kept(Vec::new())), is_restored);
        b.advance(model::time::JumpGuard::HOLD_MS + 61_000);
        let partition = at.partition;
        let isolation = Isolation::High;
        let read = Read { partition, from: Offset(0), bytes_max: 1, isolation, leader_epoch: None, watch: None };
        let is_gone = ask(b, at.shard, Command::Read(read)) == Reply::Read(Err(ReadError::NotFound));
        assert_eq!(is_gone, !is_restored);
    }
}

#[test]
fn an_import_fills_one_topic_at_foreign_offsets_until_its_promotion() {
    let site = &mut System::new(2, 1 << 20);
    let put =
        |partition_count| Request::PutTopic { topic: TOPIC, name: "t".into(), partition_count, settings: forever() };
    assert_eq!([1, 2].map(|count| request(site, ShardId::META, put(count))), [Ok(Answer::Done), Ok(Answer::Done)]);
    let at = site.placement("t", 1);
    let far = Offset(5 << 31);
    let mut bytes =
        build(&[NewRecord { value: Some("old".into()), ..NewRecord::default() }], Numbering::NONE).bytes().to_vec();
    batch::patch(&mut bytes, far, LeaderEpoch(77));
    let batches = Batches::check([bytes.into()]).unwrap();
    let foreign = Some(Origin::VERBATIM);
    let imported =
        Append { partition: at.partition, from: Offset(0), next: far.plus(3), start: Offset(0), batches, foreign };
    append(site, at, imported.clone()).unwrap();
    restart(site);
    assert_eq!(publish(site, 1, batch("early")), Err(PublishError::NotOwner));
    site.call_all([super::client::exchange("t")]);
    assert!(matches!(site.call(send(route("t", "early"))), Reply::Routed(Ok(routed)) if routed.refused > 0));

    for _ in 0..2 {
        request(site, ShardId::META, Request::PromoteTopic { topic: TOPIC, gap_offsets: Some(GAP) }).unwrap();
    }
    assert_eq!(append(site, at, imported), Err(Error::NotMirror));
    assert_eq!(request(site, ShardId::META, put(2)), Err(Error::NotMirror));
    write_plain(site, 1, "new");
    assert_eq!(log(site, 1), [(far.0, "old".into()), (far.0 + 2_003, "new".into())]);
}
