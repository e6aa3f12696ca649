// SPDX-License-Identifier: Apache-2.0
//! The guarantees of mirrors, judged by what clients and operators can see.
//!
//! Always:
//! 1. Every acknowledged record is at the primary site, among the orphans of a site, or consumed.
//! 2. No site shows a refused or aborted record. A record that a client has appended is stored once, beside orphans.
//! 3. Each mirror ends with the primary site's topics, offsets, queues and users.
//! 4. Removals follow records: the position of a group or a copy never lies behind a record that its site lacks.
//!    After several forced promotions, that record may be an orphan, or lie in a partition that is set aside.
//! 5. A site's term never falls.
//!
//! Up to one forced promotion: an offset names the same record on every site and at all times.
//!
//! Without a forced promotion: there are no orphans, nothing is stored twice, transactions are whole, and no
//! acknowledgement or commit is undone.

use super::{Run, ask_mirror, work};
use crate::scenarios::drive::Checked;
use crate::scenarios::sites::{SendOutcome, counted};
use crate::sites::client::{Seen, number_in};
use kernel::auth::mirrored::FIRST_SITE;
use kernel::mirror::{self, SiteStatus, logs, state};
use model::batch::{HEADER_BYTES, Header, Records};
use model::{Offset, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The place that must keep a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The topic `log`, and its bound queue.
    Log,
    /// The queue `work`, or its dead letters.
    Queue,
    /// A topic that may lose the record to a compaction, a trim or a deletion.
    Other,
}

/// The clients' knowledge.
#[derive(Default)]
pub struct Book {
    /// By number.
    records: Vec<(Target, SendOutcome)>,
    /// The record at each index and offset of `log`.
    offsets: BTreeMap<(usize, u64), u64>,
    terms: BTreeMap<usize, u64>,
    /// The records of a copy's source, by their offset there.
    copied: Vec<u64>,
    pub delayed: BTreeSet<u64>,
    pub transactions: Vec<Range<u64>>,
    /// The records of `work` that a consumer has acknowledged, with the outcome of that acknowledgement.
    pub consumed: BTreeMap<u64, SendOutcome>,
    pub leased_and_done: BTreeSet<u64>,
    pub acknowledged_commits: BTreeSet<u64>,
    /// These commits had their answers before another acknowledged commit began.
    pub superseded_commits: BTreeSet<u64>,
    pub promotion_count: usize,
}

/// The content of one site.
struct Contents {
    /// The partitions of `log`, `table` and `brief`.
    topics: [Vec<Vec<Seen>>; 3],
    /// The sorted records of `work`, `dead` and `fed`.
    queues: [Vec<u64>; 3],
}

/// The orphans of all sites.
#[derive(Default)]
struct Orphans {
    of_topics: BTreeSet<u64>,
    of_queues: BTreeSet<u64>,
}

impl Book {
    pub fn number(&mut self, target: Target, count: u64) -> Range<u64> {
        self.records.extend((0..count).map(|_| (target, SendOutcome::Unknown)));
        self.records.len() as u64 - count..self.records.len() as u64
    }

    /// The record of the copy's source at an offset, which is at most the source's end.
    pub fn copied_at(&mut self, offset: usize) -> u64 {
        if offset == self.copied.len() {
            let number = self.number(Target::Log, 1).start;
            self.copied.push(number);
        }
        self.copied[offset]
    }

    pub fn settle(&mut self, numbers: Range<u64>, outcome: SendOutcome) {
        numbers.for_each(|number| self.records[number as usize].1 = outcome);
    }

    pub fn saw(&mut self, index: usize, offset: u64, number: u64) -> Checked {
        match self.offsets.insert((index, offset), number) {
            Some(other) if other != number && self.promotion_count <= 1 => {
                Err(format!("one offset names two records: {other} and {number} at {offset} of partition {index}"))
            }
            _ => Ok(()),
        }
    }

    /// A site that has just started shows term 0 until its catalog is whole.
    pub fn saw_term(&mut self, site: usize, term: u64) -> Checked {
        let highest = self.terms.entry(site).or_default();
        if (1..*highest).contains(&term) {
            return Err(format!("a term has fallen: from {highest} to {term} at site {site}"));
        }
        *highest = term.max(*highest);
        Ok(())
    }

    fn judge_primary(
        &mut self,
        primary: &Contents,
        orphans: &Orphans,
        (committed, copied_count): (Option<u64>, usize),
    ) -> Checked {
        for (index, records) in primary.topics[0].iter().enumerate() {
            records.iter().try_for_each(|seen| self.saw(index, seen.offset, seen.number))?;
        }
        let is_exact = self.promotion_count == 0;
        let logged = counted(primary.topics[0].iter().flatten().map(|seen| seen.number));
        let queued = counted(primary.queues[..2].concat().into_iter());
        let fed = counted(primary.queues[2].iter().copied());
        for (number, (target, outcome)) in (0..).zip(&self.records) {
            let count = |counts: &BTreeMap<u64, usize>| counts.get(&number).copied().unwrap_or(0);
            let is_orphan = orphans.of_topics.contains(&number) || orphans.of_queues.contains(&number);
            let consumed = self.consumed.get(&number);
            // A promoted mirror may have a record, and lack the position or the settlement that followed the record.
            let has_cause = *target == Target::Queue || self.delayed.contains(&number) || self.copied.contains(&number);
            let may_repeat = !is_exact && (is_orphan || has_cause);
            let wrong = match (outcome, count(&logged) + count(&queued)) {
                (SendOutcome::Void, count) if count > 0 || is_orphan => "a refused or aborted record is visible",
                _ if is_exact && is_orphan => "a switch has left an orphan",
                _ if *target == Target::Other => continue,
                (SendOutcome::Acknowledged, 0) if !is_orphan && consumed.is_none() => "an acknowledged record is lost",
                (_, 2..) if !may_repeat => "a record is stored twice",
                (_, 1..) if is_exact && consumed == Some(&SendOutcome::Acknowledged) => {
                    "a consumed record has returned"
                }
                _ if is_exact && count(&fed) != count(&logged) => "a bound queue does not have a record once",
                (SendOutcome::Acknowledged, _) if *target == Target::Log && count(&fed) == 0 && !is_orphan => {
                    "a bound queue has lost a record"
                }
                _ => continue,
            };
            return Err(format!("{wrong}: record {number} for {target:?}"));
        }
        // A site that is promoted in the middle of its failback keeps the positions that its orphans have caused.
        let is_lacking = |number: &u64| {
            !(logged.contains_key(number) || (self.promotion_count > 1 && orphans.of_topics.contains(number)))
        };
        if let Some(number) = self.copied[..copied_count].iter().find(|number| is_lacking(number)) {
            return Err(ahead(*number));
        }
        let is_torn = |numbers: &&Range<u64>| {
            let count = (numbers.start..numbers.end).filter(|number| logged.contains_key(number)).count() as u64;
            count > 0 && count < numbers.end - numbers.start
        };
        match (self.transactions.iter().find(is_torn), committed) {
            (Some(numbers), _) if is_exact => Err(format!("a transaction is torn: records {numbers:?}")),
            (_, Some(number)) if is_lacking(&number) => Err(ahead(number)),
            (_, Some(number)) if is_exact && self.superseded_commits.contains(&number) => {
                Err(format!("a group's position has gone back to record {number}"))
            }
            (_, None) if is_exact && !self.acknowledged_commits.is_empty() => Err("a group's position is lost".into()),
            _ => Ok(()),
        }
    }
}

fn ahead(number: u64) -> String {
    format!("a position is ahead of the records: its site lacks record {number}")
}

impl Contents {
    /// A former primary site keeps its orphans at offsets that the other sites skip.
    fn compare(&self, mirror: &Contents, orphans: &Orphans, is_exact: bool) -> Checked {
        let by_offset = |partitions: &Vec<Vec<Seen>>| {
            let own = |records: &Vec<Seen>| {
                let shared = records.iter().filter(|seen| !orphans.of_topics.contains(&seen.number));
                shared.map(|seen| (seen.offset, seen.number)).collect::<Vec<_>>()
            };
            partitions.iter().map(own).collect::<Vec<_>>()
        };
        for (at, name) in [(0, "log"), (2, "brief")] {
            let here = by_offset(&self.topics[at]);
            let there = by_offset(&mirror.topics[at]);
            // A mirror does not trim its orphans, nor the records behind them.
            let may_begin_earlier = name == "brief" && !is_exact;
            let agree = |(own, other): (&Vec<_>, &Vec<_>)| {
                own == other || (may_begin_earlier && (own.ends_with(other) || other.ends_with(own)))
            };
            if here.len() != there.len() || !here.iter().zip(&there).all(agree) {
                return Err(format!(
                    "a mirror's topic {name} differs: the home has {here:?}, and the mirror {there:?}"
                ));
            }
        }
        let [here, there] = [self, mirror].map(|contents| {
            let records = contents.topics[1].iter().flatten();
            records.map(|seen| (&seen.key, (seen.offset, seen.number))).collect::<BTreeMap<_, _>>()
        });
        if here != there {
            return Err(format!("a mirror's compacted topic differs: the home has {here:?}, and the mirror {there:?}"));
        }
        if self.queues != mirror.queues {
            return Err(format!("a mirror's queues differ: {:?} at home, and {:?}", self.queues, mirror.queues));
        }
        Ok(())
    }
}

impl Run {
    /// Returns the primary site. Fails while the links have work left, and for ever after a violation.
    pub(super) async fn judge(&self) -> Result<usize, String> {
        let primary = self.settle().await?;
        let mut orphans = Orphans::default();
        for site in 0..self.stage.site_count() {
            self.add_orphans_of_topics(site, &mut orphans.of_topics).await?;
            self.add_orphans_of_queues(site, &mut orphans.of_queues)
                .await
                .ok_or("a site lists no orphans of queues")?;
        }
        self.stage.saw_if(!orphans.of_topics.is_empty(), "orphans in a topic");
        self.stage.saw_if(!orphans.of_queues.is_empty(), "orphans in a queue");
        let committed = work::group_position(&self.stage.connect(primary)).await.ok_or("the home tells no position")?;
        let committed = committed.map(|position| position.number);
        let contents = self.contents(primary).await?;
        let position =
            work::copy_position(&self.stage.connect(primary)).await.ok_or("the home tells no copy's position")?;
        self.book.borrow_mut().judge_primary(&contents, &orphans, (committed, position.0 as usize))?;
        for mirror in (0..self.stage.site_count()).filter(|site| *site != primary) {
            self.compare_catalogs(primary, mirror)?;
            let is_exact = self.book.borrow().promotion_count == 0;
            contents.compare(&self.contents(mirror).await?, &orphans, is_exact)?;
        }
        Ok(primary)
    }

    /// Checks guarantee 4 at a site that has just got this site status, before later commits hide a violation.
    pub(super) async fn judge_promoted(&self, site: usize, site_status: SiteStatus) -> Checked {
        let client = self.stage.connect(site);
        let Some(Some(position)) = work::group_position(&client).await else { return Ok(()) };
        let number = position.number;
        let found = self.read(&client, 0).await?;
        let is_missing = found.is_some_and(|found| found.iter().all(|seen| seen.number != number));
        if !is_missing || self.site_status(site) != Some(site_status) {
            return Ok(());
        }
        let is_repeated_promotion = self.book.borrow().promotion_count > 1;
        if is_repeated_promotion {
            let is_explained = self.is_left_by_failback(site, position).await;
            // As above, a site that has gone down or has changed its role meanwhile proves nothing.
            if self.site_status(site) != Some(site_status) || is_explained? {
                return Ok(());
            }
        }
        Err(ahead(number))
    }

    /// True if a promotion in the middle of a failback explains why this site lacks the record before a position.
    ///
    /// The site may have set the whole partition aside, and not yet have copied it anew. Or an earlier primary has kept
    /// a position behind its own orphans, and has passed it on. That record lies in the gap of an earlier promotion.
    async fn is_left_by_failback(&self, site: usize, position: work::GroupPosition) -> Result<bool, String> {
        let client = self.stage.connect(site);
        let home_shard = client.catalog().ok_or("a site is down")?.home_shard(client.ctx.namespace);
        let (_, place) = client.placement("log", 0).ok_or("a site is down")?;
        let ask = async |shard, request| match ask_mirror(&client, shard, mirror::Request::Logs(request)).await {
            Some(mirror::Answer::Logs(Ok(answer))) => Some(answer),
            _ => None,
        };
        let Some(logs::Answer::Kept(kept)) = ask(home_shard, logs::Request::Kept).await else {
            return Err("a site lists no topics that are set aside".to_owned());
        };
        for at in kept.iter().flat_map(|topic| &topic.partitions) {
            let records = self.stage.read_partition(site, (at.shard, at.partition)).await?;
            if records.iter().any(|seen| seen.number == position.number) {
                return Ok(true);
            }
        }
        let Some(logs::Answer::Extents(extents)) =
            ask(place.shard, logs::Request::Extents(vec![place.partition])).await
        else {
            return Err("a site tells no gaps".to_owned());
        };
        let mut earlier_gaps = extents.iter().flatten().flat_map(|extent| extent.gaps.iter().rev().skip(1));
        Ok(earlier_gaps.any(|gap| gap.start < position.offset && position.offset <= gap.end))
    }

    async fn contents(&self, site: usize) -> Result<Contents, String> {
        let mut contents = Contents { topics: Default::default(), queues: Default::default() };
        for (partitions, name) in contents.topics.iter_mut().zip(["log", "table", "brief"]) {
            *partitions = self.stage.read_topic(site, name).await?;
        }
        for (numbers, name) in contents.queues.iter_mut().zip(["work", "dead", "fed"]) {
            *numbers = self.stage.read_queue(site, name).await?;
            numbers.sort_unstable();
        }
        Ok(contents)
    }

    fn compare_catalogs(&self, primary: usize, mirror: usize) -> Checked {
        let clients = [primary, mirror].map(|site| self.stage.connect(site));
        let [Some(here), Some(there)] = clients.each_ref().map(|client| client.catalog()) else {
            return Err("a site is down".to_owned());
        };
        let [own, other] = [(&here, &clients[0].ctx), (&there, &clients[1].ctx)].map(|(catalog, ctx)| {
            catalog.topics(ctx).map(|it| (it.name.clone(), it.id, it.settings.clone())).collect::<Vec<_>>()
        });
        if own != other {
            return Err(format!("a mirror's topics differ: the home has {own:?}, and site {mirror} {other:?}"));
        }
        for name in here.access.users().chain(there.access.users()).map(|(name, _)| name) {
            let [own, other] = [(&here, &clients[0].ctx), (&there, &clients[1].ctx)].map(|(catalog, ctx)| {
                let account = catalog.access.user(name);
                let admitted = account.filter(|_| catalog.access.grant(ctx.namespace, name).is_some());
                (account.map(|it| it.settings.get(FIRST_SITE)), admitted.map(|it| &it.credentials))
            });
            // Two sites have made a user of this name, or no link has ever carried the mirror's user.
            let is_local = other.0 == Some(None) || (own.0.is_some() && other.0.is_some() && own.0 != other.0);
            if own.1 != other.1 && !is_local {
                return Err(format!("a mirror's user differs: {name} is {own:?} at home, and {other:?} at {mirror}"));
            }
        }
        Ok(())
    }

    async fn add_orphans_of_topics(&self, site: usize, numbers: &mut BTreeSet<u64>) -> Checked {
        for (row, records) in self.partitions_with_orphans(site).await? {
            let is_orphan = |seen: &&Seen| row.holds(&Header { base_offset: Offset(seen.offset), ..seen.header });
            numbers.extend(records.iter().filter(is_orphan).map(|seen| seen.number));
        }
        Ok(())
    }

    /// Each such partition with all its records.
    async fn partitions_with_orphans(&self, site: usize) -> Result<Vec<(logs::Orphans, Vec<Seen>)>, String> {
        let mut partitions = Vec::new();
        let client = self.stage.connect(site);
        let catalog = client.catalog().ok_or("a site is down")?;
        for shard in catalog.shards_of(client.ctx.namespace).collect::<Vec<_>>() {
            let answer =
                ask_mirror(&client, shard, mirror::Request::Logs(logs::Request::Orphans { after: None })).await;
            let Some(mirror::Answer::Logs(Ok(logs::Answer::Orphans(rows)))) = answer else {
                return Err(format!("a site lists no orphans of topics: {answer:?}"));
            };
            for row in rows {
                let records = self.stage.read_partition(site, (shard, row.partition)).await?;
                partitions.push((row, records));
            }
        }
        Ok(partitions)
    }

    async fn add_orphans_of_queues(&self, site: usize, numbers: &mut BTreeSet<u64>) -> Option<()> {
        let client = self.stage.connect(site);
        let home_shard = client.catalog()?.home_shard(client.ctx.namespace);
        let ask = async |request| match ask_mirror(&client, home_shard, mirror::Request::State(request)).await? {
            mirror::Answer::State(answer) => answer.ok(),
            _ => None,
        };
        let listing = ask(state::Request::ListOrphans { from: PartitionId(0) }).await?;
        let state::Answer::OrphanQueues(queues) = listing else { return None };
        for queue in queues {
            let mut from = 0;
            loop {
                let page = ask(state::Request::ReadOrphans { id: queue.id, from }).await?;
                let state::Answer::Orphans(orphans) = page else { return None };
                let Some(last) = orphans.last() else { break };
                from = last.offset + 1;
                for batch in orphans.iter().map(|orphan| &orphan.route.batch) {
                    let record = Records::of(&batch.bytes()[HEADER_BYTES..], batch.header()).next()?.ok()?;
                    numbers.insert(number_in(record.fields).ok()?);
                }
            }
        }
        Some(())
    }
}
