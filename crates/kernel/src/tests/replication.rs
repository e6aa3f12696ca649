// SPDX-License-Identifier: Apache-2.0
//! Two sites with other namespace ids and shard counts, and a plain link that mirrors everything but topics' records.

use super::client::{ask_as, binding, exchange, queue, route, send, spill, topic};
use super::counter::{COUNTER, MIRRORED};
use super::system::{Out, System, ctx};
use crate::api::command::{Command, Ctx, Isolation, Read};
use crate::api::lease::{Acquire, Leased, Resolution, Resolve, Source};
use crate::api::queue::{DeadLetter, Delivery, QueueSettings, Route, Settle, SettleAction};
use crate::api::reply::Reply;
use crate::auth::entries::{self, AuthEntryKey, Namespace};
use crate::auth::registry::{self, ACCESS};
use crate::catalog::Placement;
use crate::format::v1::change::Change;
use crate::ledger::queue::Settings;
use crate::mirror::state::{Answer, ChangeChunk, Error, Page, Request, RoundEnd, TargetShard};
use crate::mirror::{self, SiteId, SiteRole, SiteStatus, logs};
use bytes::Bytes;
use model::batch::{Record, first_key};
use model::random::Random;
use model::{ConnectionId, NamespaceId, Offset, PartitionId, ShardId, TopicId};
use std::sync::Arc;

/// The connection of the links' requests.
const LINK: u64 = 7;

struct Site {
    system: System,
    namespace: NamespaceId,
}

impl Site {
    fn primary() -> Site {
        Site { system: System::new(2, 1 << 26), namespace: NamespaceId::DEFAULT }
    }

    /// A mirror whose namespace, home shard and queues all have other numbers than the primary's.
    fn mirror() -> Site {
        let mut system = System::new(3, 1 << 26);
        system.advance(5);
        let change = (AuthEntryKey::Namespace("b".into()), Some(entries::AuthEntry::Namespace(Namespace::default())));
        system.call(Command::Coordinator { which: ACCESS, input: registry::ask(&[], &[change]) });
        let namespace = system.catalog.access.namespace("b").expect("a row").id;
        let mut site = Site { system, namespace };
        assert_ne!(site.home_shard(), ShardId::META);
        site.set(SiteRole::Mirror, 1, None);
        site
    }

    fn ctx(&self, connection: u64) -> Ctx {
        Ctx { namespace: self.namespace, ..ctx(connection) }
    }

    fn home_shard(&self) -> ShardId {
        self.system.catalog.home_shard(self.namespace)
    }

    /// All shards, the home shard last.
    fn shards(&self) -> Vec<ShardId> {
        let mut shards: Vec<ShardId> = (0..self.system.members.len() as u32).map(ShardId).collect();
        shards.sort_by_key(|shard| *shard == self.home_shard());
        shards
    }

    fn shard_of(&self, place: TargetShard) -> Option<ShardId> {
        let TargetShard::Partition(id, index) = place else { return Some(self.home_shard()) };
        Some(self.system.catalog.by_id(&self.ctx(1), id)?.partitions.get(index as usize)?.shard)
    }

    fn ask_at(&mut self, shard: ShardId, connection: u64, command: Command) -> Reply {
        let ctx = self.ctx(connection);
        ask_as(&mut self.system, &ctx, shard, command)
    }

    fn ask(&mut self, command: Command) -> Reply {
        self.ask_at(self.home_shard(), 1, command)
    }

    fn succeed(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            let reply = format!("{:?}", self.ask(command));
            assert!(reply.contains("(Ok("), "{reply}");
        }
    }

    fn request(&mut self, shard: ShardId, request: Request) -> Result<Answer, Error> {
        state_answer(self.ask_at(shard, LINK, request.command()))
    }

    fn logs(&mut self, shard: ShardId, request: logs::Request) -> logs::Answer {
        let reply = self.ask_at(shard, LINK, request.command());
        let Reply::Mirror(Ok(answer)) = reply else { panic!("{reply:?}") };
        let mirror::Answer::Logs(Ok(answer)) = *answer else { panic!("{answer:?}") };
        answer
    }

    fn set(&mut self, role: SiteRole, term: u64, gap_offsets: Option<u32>) {
        let seen = self.system.catalog.site_status(self.namespace);
        let to = SiteStatus { role, term, primary: SiteId([term as u8; 16]) };
        self.logs(self.home_shard(), logs::Request::SetSiteStatus { seen, to, gap_offsets });
        assert_eq!(self.system.catalog.site_role(self.namespace), role);
    }

    fn follow(&mut self, shard: ShardId) -> Page {
        let answer = self.request(shard, Request::Follow);
        let Ok(Answer::Page(page)) = answer else { panic!("{answer:?}") };
        page
    }

    fn apply(&mut self, chunks: &[ChangeChunk]) {
        for run in chunks.chunk_by(|one, next| one.place == next.place) {
            let Some(shard) = self.shard_of(run[0].place) else { continue };
            let request = Request::Apply(run.iter().map(|chunk| chunk.bytes.clone()).collect());
            assert_eq!(self.request(shard, request), Ok(Answer::Done));
        }
    }

    fn take(&mut self, queue: &str, no_ack: bool) -> Option<Delivery> {
        let Reply::Taken(Ok(taken)) = self.ask(Command::Take { queue: queue.into(), no_ack }) else { return None };
        taken.map(|taken| taken.delivery)
    }

    fn settle(&mut self, delivery: &Delivery, how: SettleAction) {
        let home_shard = self.home_shard();
        let ctx = self.ctx(1);
        self.system.submit_as(home_shard, &ctx, 1, Command::Settle(Settle { leases: vec![delivery.lease], how }));
        self.system.pump();
    }

    fn take_all(&mut self, queue: &str) -> Vec<String> {
        std::iter::from_fn(|| self.take(queue, true)).map(|delivery| value_of(&delivery)).collect()
    }

    /// `sign` is empty to count, `?` to read and `-` to delete.
    fn counter(&mut self, sign: &str, name: &str) -> Reply {
        let input = [sign.as_bytes(), &[MIRRORED], &self.namespace.0.to_be_bytes(), name.as_bytes()].concat().into();
        let ctx = self.ctx(1).as_system();
        let home_shard = self.home_shard();
        ask_as(&mut self.system, &ctx, home_shard, Command::Coordinator { which: COUNTER, input })
    }

    fn frame_count(&self) -> u64 {
        self.system.members.iter().map(|member| member.shard.stats().applied.0).sum()
    }

    /// Each queue of orphans, as its name and its records' keys.
    fn orphans(&mut self) -> Vec<(String, Vec<Route>)> {
        let listed = self.request(self.home_shard(), Request::ListOrphans { from: PartitionId(0) });
        let Ok(Answer::OrphanQueues(rows)) = listed else { panic!("{listed:?}") };
        let mut found = Vec::new();
        for row in rows {
            let mut routes = Vec::new();
            let mut from = 0;
            while let Ok(Answer::Orphans(orphans)) =
                self.request(self.home_shard(), Request::ReadOrphans { id: row.id, from })
                && let Some(last) = orphans.last()
            {
                from = last.offset + 1;
                routes.extend(orphans.into_iter().map(|orphan| orphan.route));
            }
            assert_eq!(row.record_count, routes.len() as u64);
            found.push((row.queue.as_deref().unwrap_or("delayed").to_owned(), routes));
        }
        found.sort_by(|one, other| one.0.cmp(&other.0));
        found
    }
}

fn state_answer(reply: Reply) -> Result<Answer, Error> {
    let Reply::Mirror(Ok(answer)) = reply else { panic!("{reply:?}") };
    let mirror::Answer::State(answer) = *answer else { panic!("{answer:?}") };
    answer
}

fn value_of(delivery: &Delivery) -> String {
    String::from_utf8_lossy(Record::of(&delivery.record, 0).and_then(|record| record.value).expect("a value")).into()
}

fn to_queue(name: &str, text: &str) -> Route {
    Route { keys: vec![name.to_owned().into()], ..route("", text) }
}

fn delayed(name: &str, text: &str, delay_ms: u64) -> Command {
    send(Route { delay_ms: Some(delay_ms), insists_on_delay: true, ..to_queue(name, text) })
}

fn plain(name: &str) -> Command {
    queue(name, QueueSettings::default())
}

/// A queue with priorities, whose dead letters go to the queue `dead`.
fn rich(name: &str) -> Command {
    let dead_letter = Some(DeadLetter { topic: "".into(), key: Some(Arc::from(*b"dead")) });
    let ledger = Arc::new(Settings { has_dead_letters: true, ..Settings::default() });
    queue(name, QueueSettings { priority_max: 2, dead_letter, ledger, ..QueueSettings::default() })
}

fn delete(name: &str) -> Command {
    Command::DeleteQueue { name: name.into(), if_unused: false, if_empty: false }
}

fn connect(primary: &mut Site, mirror: &mut Site) {
    for shard in primary.shards() {
        assert_eq!(primary.request(shard, Request::Begin), Ok(Answer::Done));
    }
    for shard in mirror.shards() {
        for is_first in std::iter::once(true).chain(std::iter::repeat(false)) {
            let answer = mirror.request(shard, Request::Inventory { is_first });
            let Ok(Answer::Inventory { chunks, is_last }) = answer else { panic!("{answer:?}") };
            for ChangeChunk { place, bytes } in chunks {
                let Some(shard) = primary.shard_of(place) else { continue };
                assert_eq!(primary.request(shard, Request::Compare(vec![bytes])), Ok(Answer::Done));
            }
            if is_last {
                break;
            }
        }
    }
}

/// Steps 1 and 2 of a round. Returns the applied facts, and the joined ends of all shards.
fn open_round(primary: &mut Site, mirror: &mut Site) -> (Vec<Change>, RoundEnd) {
    let mut changes = Vec::new();
    let mut joined = RoundEnd { is_complete: true, ..RoundEnd::default() };
    for shard in primary.shards() {
        let end = loop {
            let page = primary.follow(shard);
            mirror.apply(&page.chunks);
            changes.extend(page.chunks.iter().map(|chunk| Change::decode(&chunk.bytes).expect("a fact")));
            if let Some(end) = page.end {
                break end;
            }
        };
        assert_eq!(end.obstacle, None);
        joined.is_complete &= end.is_complete;
        joined.closing.extend(end.closing);
    }
    (changes, joined)
}

/// A whole round for a namespace whose topics have no new records. Returns all facts.
fn round(primary: &mut Site, mirror: &mut Site) -> Vec<Change> {
    let (mut changes, end) = open_round(primary, mirror);
    assert!(end.is_complete);
    mirror.apply(&end.closing);
    changes.extend(end.closing.iter().map(|chunk| Change::decode(&chunk.bytes).expect("a fact")));
    changes.retain(|change| !matches!(change, Change::Fork(_) | Change::Stamp { .. }));
    changes
}

fn linked(commands: impl IntoIterator<Item = Command>) -> (Site, Site) {
    let mut primary = Site::primary();
    let mut mirror = Site::mirror();
    primary.set(SiteRole::Primary, 1, None);
    primary.succeed(commands);
    connect(&mut primary, &mut mirror);
    round(&mut primary, &mut mirror);
    (primary, mirror)
}

fn switch(primary: &mut Site, mirror: &mut Site, term: u64) {
    primary.set(SiteRole::Stopped, term - 1, None);
    round(primary, mirror);
    primary.set(SiteRole::Mirror, term, None);
    mirror.set(SiteRole::Primary, term, None);
}

fn record_count(changes: &[Change]) -> i32 {
    changes
        .iter()
        .map(|change| if let Change::Records(_, run) = change { run.batch.header().record_count } else { 0 })
        .sum()
}

fn below(random: &mut Random, bound: u64) -> u64 {
    random.u64() % bound
}

const QUEUES: [&str; 3] = ["a", "b", "c"];

/// One random change. Two sites that start alike and draw the same numbers stay alike.
fn change(site: &mut Site, mut random: Random, text: &str) {
    let name = QUEUES[below(&mut random, 3) as usize];
    let command = match below(&mut random, 20) {
        0 | 1 => rich(name),
        2 if below(&mut random, 3) == 0 => delete(name),
        2 => Command::Purge { queue: name.into() },
        3 => exchange("x"),
        4 => Command::Bind(binding("x", name)),
        5 if below(&mut random, 3) == 0 => Command::DeleteExchange { name: "x".into(), if_unused: false },
        5 => Command::Unbind(binding("x", name)),
        6 | 7 => send(route("x", text)),
        8..=11 => send(Route { priority: below(&mut random, 3) as u8, ..to_queue(name, text) }),
        12 => delayed(name, text, [1_500, 9_000, 60_000][below(&mut random, 3) as usize]),
        13..=16 => {
            let Some(delivery) = site.take(name, false) else { return };
            // A third of the deliveries stays unacknowledged.
            let how = [Some(SettleAction::Ack), Some(SettleAction::Reject), None][below(&mut random, 3) as usize];
            return how.into_iter().for_each(|how| site.settle(&delivery, how));
        }
        17 | 18 => return drop(site.counter(["", "", "-"][below(&mut random, 3) as usize], name)),
        _ => return site.system.advance(1_000),
    };
    site.ask(command);
}

/// Everything that clients can learn, after all delays and one more publish through the bindings.
fn observe(site: &mut Site) -> String {
    site.system.advance(70_000);
    site.ask(send(route("x", "probe")));
    let counters = QUEUES.map(|name| site.counter("?", name));
    format!("{:?} {counters:?}", ["a", "b", "c", "dead"].map(|name| site.take_all(name)))
}

/// The oracle is a twin of the primary that has no link, and that restarts when the primary is switched.
#[test]
fn after_random_changes_crashes_and_a_switch_the_new_primary_equals_a_restarted_twin() {
    for seed in 0..6 {
        let mut random = Random::new(seed);
        let mut twin = Site::primary();
        let (mut primary, mut mirror) = linked([plain("dead"), rich("a"), rich("b"), exchange("x")]);
        twin.succeed([plain("dead"), rich("a"), rich("b"), exchange("x")]);
        for step in 0..150 {
            let draw = random.u64();
            [&mut primary, &mut twin].into_iter().for_each(|site| change(site, Random::new(draw), &step.to_string()));
            match below(&mut random, 30) {
                0..=2 => drop(round(&mut primary, &mut mirror)),
                3 => [&mut primary, &mut twin].into_iter().for_each(|site| spill(&mut site.system)),
                4 => spill(&mut mirror.system),
                // The link breaks before the closing chunks.
                5 => {
                    open_round(&mut primary, &mut mirror);
                    mirror.system.crash(0);
                    connect(&mut primary, &mut mirror);
                }
                6 => {
                    [&mut primary, &mut twin].into_iter().for_each(|site| site.system.crash(0));
                    connect(&mut primary, &mut mirror);
                }
                _ => {}
            }
            mirror.system.advance(primary.system.now.wall_ms.saturating_sub(mirror.system.now.wall_ms));
        }
        switch(&mut primary, &mut mirror, 2);
        let home_shard = mirror.home_shard().0 as usize;
        assert_eq!(
            mirror.system.replayed_hash(home_shard),
            mirror.system.members[home_shard].shard.state_hash(),
            "seed {seed}"
        );
        connect(&mut mirror, &mut primary);
        assert_eq!(round(&mut mirror, &mut primary), [], "seed {seed}: the old home lacks nothing");

        twin.system.crash(0);
        assert_eq!(observe(&mut mirror), observe(&mut twin), "seed {seed}");
        assert!(primary.orphans().is_empty() && mirror.orphans().is_empty(), "seed {seed}");
    }
}

#[test]
fn an_idle_round_writes_nothing_and_a_comparison_sends_only_the_differences() {
    let declared = (0..50).map(|number| plain(&format!("q{number}")));
    let others = [topic("t", 4), exchange("x"), Command::Bind(binding("x", "q1")), send(route("x", "old"))];
    let (mut primary, mut mirror) = linked(declared.chain(others).chain([Command::Bind(binding("t", "q2"))]));
    let frames = (primary.frame_count(), mirror.frame_count());
    assert_eq!(round(&mut primary, &mut mirror), []);
    assert_eq!((primary.frame_count(), mirror.frame_count()), frames);

    primary.succeed([send(to_queue("q1", "new"))]);
    [&mut primary, &mut mirror].into_iter().for_each(|site| site.system.crash(0));
    let home_shard = primary.home_shard();
    assert!(matches!(primary.request(home_shard, Request::Follow), Err(Error::OutOfStep(_))));
    connect(&mut primary, &mut mirror);
    let changes = round(&mut primary, &mut mirror);
    assert!(matches!(&changes[..], [Change::Records(_, run), Change::QueueState(..)] if run.first == 1), "{changes:?}");

    // The partitions on the other shards feed the bound queue at the new primary.
    switch(&mut primary, &mut mirror, 2);
    for index in 0..4 {
        let at = mirror.system.catalog.by_name(&mirror.ctx(1), "t").expect("a topic").partitions[index];
        assert!(matches!(mirror.ask_at(at.shard, 1, publish(at.partition, "fed")), Reply::Published(Ok(_))));
    }
    assert_eq!((mirror.take_all("q1"), mirror.take_all("q2").len()), (vec!["old".into(), "new".into()], 4));
}

fn publish(partition: PartitionId, text: &str) -> Command {
    let Route { batch, origin, .. } = route("", text);
    let leader_epoch = None;
    let writer = None;
    let publish = crate::api::command::Publish {
        partition,
        leader_epoch,
        batch,
        has_keys: true,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: writer,
    };
    Command::Publish(publish)
}

#[test]
fn settled_records_stay_behind_and_unacknowledged_deliveries_return() {
    let (mut primary, mut mirror) = linked([plain("q")]);
    primary.succeed(["1", "2", "3", "4"].map(|text| send(to_queue("q", text))));
    let taken = [(); 3].map(|()| primary.take("q", false).expect("a record"));
    [&taken[0], &taken[2]].into_iter().for_each(|delivery| primary.settle(delivery, SettleAction::Ack));
    spill(&mut primary.system);
    assert_eq!(record_count(&round(&mut primary, &mut mirror)), 2);
    switch(&mut primary, &mut mirror, 2);
    let again = mirror.take("q", true).expect("a record");
    assert_eq!((value_of(&again).as_str(), again.redelivered), ("2", true));
    assert_eq!(mirror.take_all("q"), ["4"]);
}

#[test]
fn a_mirror_lets_no_delay_end_and_the_new_primary_delivers_each_record_once() {
    let (mut primary, mut mirror) = linked([plain("q"), delayed("q", "soon", 1_000), delayed("q", "later", 60_000)]);
    let frames = mirror.frame_count();
    mirror.system.advance(30_000);
    assert_eq!(mirror.frame_count(), frames);
    switch(&mut primary, &mut mirror, 2);
    assert_eq!(mirror.take_all("q"), ["soon"]);
    mirror.system.advance(40_000);
    assert_eq!(mirror.take_all("q"), ["later"]);
}

/// The record `old` moves from `first` to `second` to `dead`, and a round is too late for the copy in `second`.
#[test]
fn a_round_that_misses_a_record_removes_nothing() {
    let dead_letter = Some(DeadLetter { topic: "".into(), key: Some(Arc::from(*b"second")) });
    let ledger = Arc::new(Settings { has_dead_letters: true, ..Settings::default() });
    let first = queue("first", QueueSettings { dead_letter, ledger, ..QueueSettings::default() });
    let (mut primary, mut mirror) =
        linked([plain("big"), first, rich("second"), plain("dead"), send(to_queue("first", "old"))]);
    let delivery = primary.take("first", false).expect("a record");
    primary.settle(&delivery, SettleAction::Reject);
    primary.succeed(vec![send(to_queue("big", &"b".repeat(500_000))); 5]);

    let home_shard = primary.home_shard();
    let page = primary.follow(home_shard);
    assert!(page.end.is_none(), "the page is full before it reaches `second`");
    mirror.apply(&page.chunks);
    let delivery = primary.take("second", false).expect("a record");
    primary.settle(&delivery, SettleAction::Reject);
    let (_, end) = open_round(&mut primary, &mut mirror);
    assert_eq!((end.closing, end.is_complete), (Vec::new(), false));

    round(&mut primary, &mut mirror);
    mirror.set(SiteRole::Primary, 2, Some(2_000));
    assert_eq!(["first", "second", "dead"].map(|name| mirror.take_all(name).len()), [0, 0, 1]);
}

#[test]
fn a_round_ends_only_after_the_outbox_has_delivered() {
    let (mut primary, _) = linked([topic("t", 2), exchange("x"), Command::Bind(binding("x", "t"))]);
    primary.system.hold_messages = true;
    primary.succeed((0..8).map(|number| send(route("x", &number.to_string()))));
    let home_shard = primary.home_shard();
    let ctx = primary.ctx(LINK);
    let is_answered = |site: &Site| site.system.out.iter().any(|out| matches!(out, Out::Reply(ConnectionId(LINK), ..)));
    primary.system.submit_as(home_shard, &ctx, 1, Request::Follow.command());
    primary.system.pump();
    assert!(!is_answered(&primary));
    primary.system.hold_messages = false;
    primary.system.pump();
    assert!(is_answered(&primary));
}

#[test]
fn a_failback_keeps_the_orphans_and_copies_only_the_queues_that_have_diverged() {
    let names = ["quiet", "busy", "eaten", "gone"];
    let (mut old, mut new) = linked(names.map(plain).into_iter().chain(names.map(|name| send(to_queue(name, "both")))));
    old.succeed([exchange("x"), Command::Bind(binding("x", "busy"))]);
    round(&mut old, &mut new);
    // The link is broken.
    old.succeed(["seen", "orphan"].map(|text| send(Route { priority: 1, ..to_queue("busy", text) })));
    let taken = [(); 2].map(|()| old.take("busy", false).expect("a record"));
    old.settle(&taken[1], SettleAction::Ack);
    old.succeed([plain("born"), send(to_queue("born", "young")), delayed("quiet", "late", 600_000)]);
    old.succeed([send(to_queue("gone", "left"))]);
    assert_eq!(old.take_all("eaten"), ["both"]);
    spill(&mut old.system);
    new.set(SiteRole::Primary, 2, Some(2_000));
    new.succeed([send(to_queue("busy", "new")), send(to_queue("quiet", "new")), delete("gone")]);

    old.set(SiteRole::Mirror, 2, None);
    connect(&mut new, &mut old);
    // A failback may stop halfway.
    let (changes, _) = open_round(&mut new, &mut old);
    assert_eq!(record_count(&changes), 4, "one new record of `quiet`, and all of `busy` and `eaten`");
    old.system.crash(0);
    connect(&mut new, &mut old);
    assert_eq!(record_count(&round(&mut new, &mut old)), 0);
    spill(&mut old.system);
    old.system.crash(0);

    connect(&mut new, &mut old);
    switch(&mut new, &mut old, 3);
    let orphans = old.orphans();
    let key = |route: &Route| String::from_utf8_lossy(first_key(&route.batch).expect("a key")).into_owned();
    let shown =
        orphans.iter().flat_map(|(name, routes)| routes.iter().map(move |route| format!("{name}:{}", key(route))));
    assert_eq!(shown.collect::<Vec<_>>(), ["born:young", "busy:orphan", "delayed:late", "gone:left"]);
    old.succeed(orphans.into_iter().flat_map(|(_, routes)| routes).map(send).chain([send(route("x", "bound"))]));
    old.system.advance(600_000);
    assert_eq!(old.take_all("busy"), ["both", "new", "orphan", "bound"]);
    assert_eq!(old.take_all("quiet"), ["both", "new", "late"]);
    assert_eq!(old.take_all("eaten"), ["both"]);

    let home_shard = old.home_shard();
    let Ok(Answer::OrphanQueues(rows)) = old.request(home_shard, Request::ListOrphans { from: PartitionId(0) }) else {
        panic!()
    };
    for row in rows {
        assert_eq!(old.request(home_shard, Request::DropOrphans { id: row.id, before: u64::MAX }), Ok(Answer::Done));
    }
    assert!(old.orphans().is_empty());
}

#[test]
fn a_second_mirror_gets_the_record_whose_acknowledgement_the_promoted_site_has_missed() {
    let (mut old, mut new) = linked([plain("q")].into_iter().chain(["a", "b", "c"].map(|it| send(to_queue("q", it)))));
    let taken = [(); 2].map(|()| old.take("q", false).expect("a record"));
    old.settle(&taken[1], SettleAction::Ack);
    let mut second = Site::mirror();
    connect(&mut old, &mut second);
    assert_eq!(record_count(&round(&mut old, &mut second)), 2);

    new.set(SiteRole::Primary, 2, Some(2_000));
    second.set(SiteRole::Mirror, 2, None);
    connect(&mut new, &mut second);
    round(&mut new, &mut second);
    switch(&mut new, &mut second, 3);
    assert_eq!(second.take_all("q"), ["a", "b", "c"]);
    assert!(second.orphans().is_empty());
}

#[test]
fn a_failback_keeps_the_messages_of_the_pairs_that_the_new_primary_has_never_had() {
    let count = |site: &mut Site, names: &[&str]| names.iter().for_each(|name| drop(site.counter("", name)));
    let (mut old, mut new) = linked([plain("q"), exchange("x"), Command::Bind(binding("x", "q"))]);
    count(&mut old, &["!same", "!replaced", "!deleted", "!changed"]);
    round(&mut old, &mut new);
    // A mirror that is only behind keeps nothing.
    count(&mut old, &["!same"]);
    connect(&mut old, &mut new);
    round(&mut old, &mut new);
    assert!(new.orphans().is_empty());

    count(&mut old, &["!changed", "!lost", "!lost", "!lost", "plain"]);
    new.set(SiteRole::Primary, 2, Some(2_000));
    count(&mut new, &["!replaced"]);
    new.counter("-", "!deleted");
    old.set(SiteRole::Mirror, 2, None);
    // The failback stops halfway, and both sites restart.
    connect(&mut new, &mut old);
    open_round(&mut new, &mut old);
    for site in [&mut old, &mut new] {
        spill(&mut site.system);
        site.system.crash(0);
    }
    connect(&mut new, &mut old);
    round(&mut new, &mut old);
    connect(&mut new, &mut old);
    assert_eq!(round(&mut new, &mut old), [], "the notes are equal");

    switch(&mut new, &mut old, 3);
    old.system.advance(60_000);
    assert_eq!(old.take_all("q"), [""; 0]);
    let orphans = old.orphans();
    old.succeed(orphans.into_iter().flat_map(|(_, routes)| routes).map(send));
    assert_eq!(old.take_all("q"), ["2", "3"]);
}

/// The restored site is a twin of the primary that has missed the last round.
#[test]
fn a_restored_site_that_has_used_a_queues_offsets_again_loses_no_record() {
    for is_promoted in [false, true] {
        let [(mut primary, mut mirror), (mut restored, _)] = [(); 2].map(|()| linked([plain("q")]));
        primary.succeed([send(to_queue("q", "before"))]);
        round(&mut primary, &mut mirror);
        restored.succeed([send(to_queue("q", "after"))]);
        let (mut leader, mut follower, wanted) = if is_promoted {
            mirror.set(SiteRole::Primary, 2, Some(2_000));
            restored.set(SiteRole::Mirror, 2, None);
            (mirror, restored, "before")
        } else {
            (restored, mirror, "after")
        };
        for sent_count in [1, 0] {
            connect(&mut leader, &mut follower);
            assert_eq!(record_count(&round(&mut leader, &mut follower)), sent_count);
        }
        assert!(matches!(&follower.orphans()[..], [(name, routes)] if name == "q" && routes.len() == 1));
        follower.set(SiteRole::Primary, 3, None);
        assert_eq!(follower.take_all("q"), [wanted]);
    }
}

#[test]
fn an_inventory_from_before_a_switch_begins_no_fork() {
    const DEAD: u64 = LINK + 1;
    for switch_count in [1, 2] {
        let (mut primary, mut mirror) = linked([plain("q")]);
        let dead_shard = primary.home_shard();
        state_answer(primary.ask_at(dead_shard, DEAD, Request::Begin.command())).unwrap();
        let listed = mirror.request(mirror.home_shard(), Request::Inventory { is_first: true });
        let Ok(Answer::Inventory { chunks, .. }) = listed else { panic!("{listed:?}") };
        let mut sites = [&mut primary, &mut mirror];
        for term in 2..2 + switch_count {
            sites.swap(0, 1);
            let [leader, follower] = &mut sites;
            follower.set(SiteRole::Mirror, term, None);
            leader.set(SiteRole::Primary, term, None);
            connect(leader, follower);
            leader.succeed([send(to_queue("q", "new"))]);
            round(leader, follower);
        }

        let late = Request::Compare(chunks.into_iter().map(|chunk| chunk.bytes).collect());
        let answer = state_answer(primary.ask_at(dead_shard, DEAD, late.command()));
        let (leader, follower) =
            if switch_count == 1 { (&mut mirror, &mut primary) } else { (&mut primary, &mut mirror) };
        connect(leader, follower);
        assert_eq!(record_count(&round(leader, follower)), 0);
        assert!(matches!(answer, Err(Error::OutOfStep(_))), "{answer:?}");
    }
}

#[test]
fn a_namespace_that_becomes_a_mirror_keeps_its_own_messages_as_orphans() {
    let mut primary = Site::primary();
    let mut mirror = Site::primary();
    mirror.system.advance(3);
    primary.succeed([plain("q"), send(to_queue("q", "theirs"))]);
    mirror.succeed([plain("q"), send(to_queue("q", "own"))]);
    mirror.set(SiteRole::Mirror, 1, None);
    connect(&mut primary, &mut mirror);
    round(&mut primary, &mut mirror);
    assert!(matches!(&mirror.orphans()[..], [(name, routes)] if name == "q" && routes.len() == 1));
}

#[test]
fn a_former_primary_without_topics_or_queues_keeps_the_messages_of_its_pairs() {
    let (mut old, mut new) = linked([exchange("x")]);
    old.counter("", "!lost");
    new.set(SiteRole::Primary, 2, Some(2_000));
    old.set(SiteRole::Mirror, 2, None);
    connect(&mut new, &mut old);
    round(&mut new, &mut old);
    assert!(matches!(&old.orphans()[..], [(_, routes)] if routes.len() == 1));
}

fn at(site: &Site, index: usize) -> Placement {
    site.system.catalog.by_name(&site.ctx(1), "t").expect("a topic").partitions[index]
}

fn write(site: &mut Site, index: usize, text: &str) {
    let to = at(site, index);
    site.ask_at(to.shard, 1, publish(to.partition, text));
}

fn poll(site: &mut Site, index: usize) -> Vec<Leased> {
    let from = at(site, index);
    let acquire = Acquire::plain("g".into(), vec![Source::Partition(from.partition)], 1_000);
    let Reply::Acquired(Ok(acquired)) = site.ask_at(from.shard, 1, Command::Acquire(Box::new(acquire))) else {
        panic!()
    };
    acquired.records
}

fn copy_records(primary: &mut Site, mirror: &mut Site, index: usize) {
    let from = at(primary, index);
    let to = at(mirror, index);
    let partition = from.partition;
    let isolation = Isolation::High;
    let read = Read { partition, from: Offset(0), bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None };
    let Reply::Read(Ok(read)) = primary.ask_at(from.shard, LINK, Command::Read(read)) else { panic!() };
    let batches = logs::Batches::check(read.chunks).expect("batches");
    let start = Offset(0);
    let append = logs::Append { partition: to.partition, from: start, next: read.next, start, batches, foreign: None };
    mirror.logs(to.shard, logs::Request::Append { term: 1, appends: vec![append] });
}

#[test]
fn a_group_continues_its_timed_leases_on_whichever_shard() {
    let (mut primary, mut mirror) = linked([topic("t", 3)]);
    for index in 0..3 {
        ["acked", "leased"].into_iter().for_each(|text| write(&mut primary, index, text));
        let resolve = Resolve::each("g".into(), vec![poll(&mut primary, index)[0].receipt], Resolution::Ack);
        primary.ask_at(at(&primary, index).shard, 1, Command::Resolve(Box::new(resolve)));
        copy_records(&mut primary, &mut mirror, index);
    }
    switch(&mut primary, &mut mirror, 2);
    mirror.system.advance(1_000);
    for index in 0..3 {
        let leased = poll(&mut mirror, index);
        assert!(matches!(&leased[..], [record] if record.record.ends_with(b"leased\0") && record.deliveries == 2));
    }
}

#[test]
fn a_former_primary_whose_group_was_ahead_starts_again_after_the_failback() {
    let (mut old, mut new) = linked([topic("t", 1)]);
    write(&mut old, 0, "both");
    assert_eq!(poll(&mut old, 0).len(), 1);
    copy_records(&mut old, &mut new, 0);
    round(&mut old, &mut new);
    write(&mut old, 0, "orphan");
    assert_eq!(poll(&mut old, 0).len(), 1);

    new.set(SiteRole::Primary, 2, Some(2_000));
    old.set(SiteRole::Mirror, 2, None);
    let has_ledger = |changes: Vec<Change>| changes.iter().any(|change| matches!(change, Change::Ledger { .. }));
    for is_due in [true, false] {
        connect(&mut new, &mut old);
        assert_eq!(has_ledger(round(&mut new, &mut old)), is_due);
        old.system.crash(0);
    }
}

#[test]
fn an_interrupted_first_round_leaves_no_orphans_but_a_site_with_records_of_its_own_keeps_them() {
    for (has_own_topic, why) in [(false, logs::KeptFor::Deletion), (true, logs::KeptFor::Orphans)] {
        let mut primary = Site::primary();
        primary.set(SiteRole::Primary, 1, None);
        let mut mirror = if has_own_topic { Site::primary() } else { Site::mirror() };
        if has_own_topic {
            mirror.succeed([topic("t", 1)]);
            mirror.set(SiteRole::Mirror, 1, None);
        } else {
            primary.succeed([topic("t", 1)]);
        }
        connect(&mut primary, &mut mirror);
        open_round(&mut primary, &mut mirror);
        if !has_own_topic {
            primary.succeed([Command::DeleteTopic { topic: TopicId([b't'; 16]) }]);
        }
        connect(&mut primary, &mut mirror);
        round(&mut primary, &mut mirror);
        let logs::Answer::Kept(kept) = mirror.logs(mirror.home_shard(), logs::Request::Kept) else { panic!() };
        assert_eq!(kept.iter().map(|kept| kept.why).collect::<Vec<_>>(), [why]);
    }
}

#[test]
fn a_deleted_topic_is_set_aside_and_its_successor_takes_the_name() {
    let (mut primary, mut mirror) = linked([topic("t", 2), topic("u", 1)]);
    let Command::DeclareTopic(mut again) = topic("t", 3) else { unreachable!() };
    again.topic = TopicId([1; 16]);
    let deletions = (*b"tu").map(|letter| Command::DeleteTopic { topic: TopicId([letter; 16]) });
    primary.succeed(deletions.into_iter().chain([Command::DeclareTopic(again)]));
    round(&mut primary, &mut mirror);
    let ctx = mirror.ctx(1);
    let shown: Vec<_> = mirror.system.catalog.topics(&ctx).map(|topic| (topic.id, topic.partitions.len())).collect();
    assert_eq!(shown, [(TopicId([1; 16]), 3)]);
    let logs::Answer::Kept(kept) = mirror.logs(mirror.home_shard(), logs::Request::Kept) else { panic!() };
    assert_eq!(kept.iter().map(|kept| kept.why).collect::<Vec<_>>(), [logs::KeptFor::Deletion; 2]);
}

#[test]
fn a_stale_connection_a_lost_chunk_and_a_primary_get_no_apply() {
    let (mut primary, mut mirror) = linked([plain("q")]);
    let chunks_of = |primary: &mut Site, text| {
        primary.succeed([send(to_queue("q", text))]);
        primary.follow(primary.home_shard()).chunks.into_iter().map(|chunk| chunk.bytes).collect::<Vec<_>>()
    };
    let first = chunks_of(&mut primary, "1");
    let second = chunks_of(&mut primary, "2");
    let home_shard = mirror.home_shard();
    assert_eq!(primary.request(primary.home_shard(), Request::Apply(first.clone())), Err(Error::NotMirror));
    let stale = state_answer(mirror.ask_at(home_shard, LINK + 1, Request::Apply(first.clone()).command()));
    assert!(matches!(stale, Err(Error::OutOfStep(_))));
    assert!(matches!(mirror.request(home_shard, Request::Apply(second)), Err(Error::OutOfStep(_))));
    assert!(
        matches!(mirror.request(home_shard, Request::Apply(first)), Err(Error::OutOfStep(_))),
        "an error ends the fence"
    );
    connect(&mut primary, &mut mirror);
    assert!(matches!(
        mirror.request(home_shard, Request::Apply(vec![Bytes::from_static(&[99])])),
        Err(Error::Newer(_))
    ));
}

#[test]
fn no_damaged_chunk_breaks_a_mirror_or_a_primary() {
    let (mut primary, mut mirror) = linked([]);
    primary.succeed([plain("dead"), rich("q"), topic("t", 1), exchange("x"), Command::Bind(binding("x", "q"))]);
    primary.succeed([send(route("x", "1")), send(route("x", "2")), delayed("q", "3", 1_000)]);
    primary.take("q", true);
    primary.counter("", "n");
    let page = primary.follow(primary.home_shard());
    let chunks: Vec<ChangeChunk> = page.chunks.into_iter().chain(page.end.expect("an end").closing).collect();
    let mut random = Random::new(1);
    let home_shard = mirror.home_shard();
    for chunk in &chunks {
        assert_eq!(Change::decode(&chunk.bytes).expect("a fact").encode(), chunk.bytes);
    }
    for _ in 0..200 {
        let mut bytes: Vec<Vec<u8>> = chunks.iter().map(|chunk| chunk.bytes.to_vec()).collect();
        let victim = &mut bytes[below(&mut random, chunks.len() as u64) as usize];
        let at = below(&mut random, victim.len() as u64) as usize;
        victim[at] ^= 1 << below(&mut random, 8);
        let bytes: Vec<Bytes> = bytes.into_iter().map(Bytes::from).collect();
        // Every drain checks the invariants.
        mirror.request(home_shard, Request::Inventory { is_first: true }).expect("an inventory");
        drop(mirror.request(home_shard, Request::Apply(bytes)));
    }
    mirror.system.crash(0);
    connect(&mut primary, &mut mirror);
    round(&mut primary, &mut mirror);
}
