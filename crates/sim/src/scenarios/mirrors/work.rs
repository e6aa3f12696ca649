// SPDX-License-Identifier: Apache-2.0
//! The clients of the scenario `mirrors`. Each operation has a connection of its own, and notes its
//! outcome in the book.
//!
//! Must not know: the operator. A client goes to a site, and takes any refusal.

use super::judge::Target;
use super::plan::{At, Ending, Work};
use super::{LOG, Run};
use crate::scenarios::drive::Checked;
use crate::scenarios::sites::{self, ORIGIN, SendOutcome};
use crate::sites::client::{Client, Seen, number_in, record, records_in};
use bytes::Bytes;
use head_kafka::coordinator::GROUPS;
use head_kafka::coordinator::messages::{Answer, Ask, Commit, CommitPartition, CommitTopic, FetchOffsets};
use kernel::api::command::{AlterTopic, Isolation, Read, TopicSettings, Trim};
use kernel::api::lease::{Acquire, Resolution, Resolve, Source};
use kernel::api::queue::{Atomic, QueueError, Route, Settle, SettleAction};
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Grant, Namespace, UserDefinition};
use kernel::auth::registry;
use kernel::mirror::ancestry::HistoryId;
use kernel::mirror::copies;
use kernel::{Command, Reply};
use model::batch::{self, Batch, Numbering};
use model::{Offset, ShardId, TopicId};
use std::ops::Range;

const EDGE: copies::Source = copies::Source::in_history(TopicId([9; 16]), 0, HistoryId::UNKNOWN);
const GROUP: &str = "group";
/// An idempotent producer gives up after this many attempts.
const ATTEMPTS_MAX: usize = 12;

impl Run {
    pub(super) async fn work(&self, at: At, work: Work) -> Checked {
        let site = self.choose(at);
        let client = &self.stage.connect(site);
        let site_status = self.site_status(site);
        self.book.borrow_mut().saw_term(site, site_status.map_or(0, |site_status| site_status.term))?;
        match work {
            Work::Publish { index, count, bytes } => {
                let numbers = self.book.borrow_mut().number(Target::Log, count);
                let batch = self.batch(numbers.clone(), "k", bytes, ORIGIN.numbering());
                self.append(client, ("log", index), numbers, batch).await.map(drop)
            }
            Work::Put { key } => {
                let numbers = self.book.borrow_mut().number(Target::Other, 1);
                let batch = self.batch(numbers.clone(), &key.to_string(), 30, ORIGIN.numbering());
                self.append(client, ("table", 0), numbers, batch).await.map(drop)
            }
            Work::Insist { index } => self.insist(client, index).await,
            Work::Copy => {
                self.copy(client).await;
                Ok(())
            }
            Work::Commit => self.commit(client).await,
            Work::Transact { count, pause_ms, marker } => {
                let numbers = self.book.borrow_mut().number(Target::Log, count);
                let now_ms = self.stage.now_ms();
                let placed =
                    |number| Some((client.placement("log", number as usize)?.1, record(number, "k", 0, now_ms)));
                let Some(records) = numbers.clone().map(placed).collect() else { return Ok(()) };
                let name = format!("writer {}", numbers.start % 3);
                let outcome = sites::transact(client, &name, records, (&self.stage, pause_ms * 1000), marker).await;
                self.book.borrow_mut().transactions.push(numbers.clone());
                self.book.borrow_mut().settle(numbers, outcome);
                Ok(())
            }
            Work::Route { is_for_queue, priority, delay_ms } => {
                self.route(client, is_for_queue, priority, delay_ms).await;
                Ok(())
            }
            Work::Consume { hold_ms, end } => self.consume(client, hold_ms, end).await,
            Work::Lease { index } => self.lease(client, index).await,
            Work::Read { index } => self.read(client, index).await.map(drop),
            Work::Churn { choice } => self.churn(client, choice).await,
            Work::User { name, is_deleted } => {
                self.change_user(client, &format!("user {name}"), is_deleted).await;
                Ok(())
            }
        }
    }

    fn batch(&self, numbers: Range<u64>, key: &str, bytes: usize, numbering: Numbering) -> Batch {
        let now_ms = self.stage.now_ms();
        batch::build(&numbers.map(|number| record(number, key, bytes, now_ms)).collect::<Vec<_>>(), numbering)
    }

    /// Returns the offset of an acknowledged batch.
    async fn append(
        &self,
        client: &Client,
        (topic, index): (&str, usize),
        numbers: Range<u64>,
        batch: Batch,
    ) -> Result<Option<u64>, String> {
        let Some((index, place)) = client.placement(topic, index) else { return Ok(None) };
        let is_repeatable = batch.header().idempotent();
        let reply = client.ask(place.shard, Command::Publish(sites::publish(place.partition, batch))).await;
        let mut book = self.book.borrow_mut();
        let outcome = SendOutcome::of_publish(reply.as_ref());
        if outcome == SendOutcome::Acknowledged || !is_repeatable {
            book.settle(numbers.clone(), outcome);
        }
        let Some(Reply::Published(Ok(published))) = reply else { return Ok(None) };
        if topic == "log" {
            (published.base_offset.0..)
                .zip(numbers)
                .try_for_each(|(offset, number)| book.saw(index, offset, number))?;
        }
        Ok(Some(published.base_offset.0))
    }

    async fn insist(&self, first: &Client, index: usize) -> Checked {
        let Some(Reply::Producer(Ok(ready))) = first.ask(ShardId::META, Command::InitProducer).await else {
            return Ok(());
        };
        let numbers = self.book.borrow_mut().number(Target::Log, 1);
        let numbering = Numbering { producer_id: ready.id, producer_epoch: ready.epoch, base_sequence: 0 };
        let batch = self.batch(numbers.clone(), "k", 0, numbering);
        let mut first_site = None;
        for attempt in 0..ATTEMPTS_MAX {
            let site = self.choose(At::Primary(attempt));
            self.stage.saw_if(*first_site.get_or_insert(site) != site, "publish repeated at another site");
            let offset = self.append(&self.stage.connect(site), ("log", index), numbers.clone(), batch.clone()).await?;
            // The first answers count as lost, so that a repeat often meets another primary site.
            if offset.is_some() && attempt >= 2 {
                break;
            }
            self.stage.sleep(400_000).await;
        }
        Ok(())
    }

    async fn copy(&self, client: &Client) -> Option<()> {
        let from = copy_position(client).await?;
        let (_, place) = client.placement("log", 0)?;
        let number = self.book.borrow_mut().copied_at(from.0 as usize);
        let batch = Some(self.batch(number..number + 1, "k", 0, ORIGIN.numbering()));
        let append = copies::Append { partition: place.partition, source: EDGE, from, to: from.plus(1), batch };
        copies::Answer::of(client.ask(place.shard, copies::Request::Append(append).command()).await?).ok()?;
        self.book.borrow_mut().settle(number..number + 1, SendOutcome::Acknowledged);
        Some(())
    }

    /// The commit's metadata is the number of the record before the committed offset.
    async fn commit(&self, client: &Client) -> Checked {
        let numbers = self.book.borrow_mut().number(Target::Log, 1);
        let number = numbers.start;
        let batch = self.batch(numbers.clone(), "k", 0, ORIGIN.numbering());
        let Some(offset) = self.append(client, ("log", 0), numbers, batch).await? else { return Ok(()) };
        let metadata = number.to_string().into();
        let partitions = vec![CommitPartition { partition: 0, offset: offset as i64 + 1, leader_epoch: -1, metadata }];
        let commit = Commit {
            group: GROUP.into(),
            generation_id: -1,
            member_id: "".into(),
            group_instance_id: None,
            topics: vec![CommitTopic { topic_id: LOG.0, name: "log".into(), partitions }],
            is_staged: false,
        };
        let superseded = self.book.borrow().acknowledged_commits.clone();
        if let Some(Answer::Committed(done)) = ask_groups(client, &Ask::Commit(commit)).await
            && done.topics.iter().flat_map(|topic| &topic.partitions).any(|code| code.error_code == 0)
        {
            let mut book = self.book.borrow_mut();
            book.superseded_commits.extend(superseded);
            book.acknowledged_commits.insert(number);
        }
        Ok(())
    }

    async fn route(&self, client: &Client, is_for_queue: bool, priority: u8, delay_ms: Option<u64>) {
        let (topic, key, target) = if is_for_queue { ("", "work", Target::Queue) } else { ("log", "k", Target::Log) };
        let numbers = self.book.borrow_mut().number(target, 1);
        if delay_ms.is_some() {
            self.book.borrow_mut().delayed.insert(numbers.start);
        }
        let batch = self.batch(numbers.clone(), key, 0, ORIGIN.numbering());
        let plain = Route::plain(topic.into(), vec![Bytes::from_static(key.as_bytes())], batch, ORIGIN);
        let route = Route { priority, delay_ms, insists_on_delay: delay_ms.is_some(), ..plain };
        let outcome = match client.ask_home_shard(Command::Route(Box::new(route))).await {
            Some(Reply::Routed(Ok(routed))) if routed.refused == 0 => SendOutcome::Acknowledged,
            Some(Reply::Routed(Err(error))) if error != QueueError::LogFailed => SendOutcome::Void,
            _ => SendOutcome::Unknown,
        };
        self.book.borrow_mut().settle(numbers, outcome);
    }

    async fn consume(&self, client: &Client, hold_ms: u64, end: Ending) -> Checked {
        let take = Command::Take { queue: "work".into(), no_ack: false };
        let Some(Reply::Taken(Ok(Some(taken)))) = client.ask_home_shard(take).await else { return Ok(()) };
        let number = number_in(&taken.delivery.record)?;
        let site_status = self.site_status(client.site);
        self.stage.sleep(hold_ms * 1000).await;
        let how = match end {
            // The node closes a site's clients when the site changes its role.
            _ if self.site_status(client.site) != site_status => return Ok(()),
            Ending::Disconnect => return Ok(()),
            Ending::Ack => SettleAction::Ack,
            Ending::Reject => SettleAction::Reject,
        };
        if end == Ending::Ack {
            self.book.borrow_mut().consumed.entry(number).or_insert(SendOutcome::Unknown);
        }
        let settles = vec![Settle { leases: vec![taken.delivery.lease], how }];
        let reply = client.ask_home_shard(Command::Atomic(Box::new(Atomic { routes: Vec::new(), settles }))).await;
        // A shard that has changed its node has forgotten the lease, and ignores the acknowledgement.
        if end == Ending::Ack && matches!(reply, Some(Reply::Committed(Ok(_)))) && self.options.sites.cluster.is_none()
        {
            self.book.borrow_mut().consumed.insert(number, SendOutcome::Acknowledged);
        }
        Ok(())
    }

    async fn lease(&self, client: &Client, index: usize) -> Checked {
        let Some((_, place)) = client.placement("log", index) else { return Ok(()) };
        let done_before = self.book.borrow().leased_and_done.clone();
        let acquire = Acquire::plain(GROUP.into(), vec![Source::Partition(place.partition)], 300);
        let acquire = Command::Acquire(Box::new(Acquire { records_max: 3, ..acquire }));
        let Some(Reply::Acquired(Ok(acquired))) = client.ask(place.shard, acquire).await else { return Ok(()) };
        let numbers = acquired.records.iter().map(|leased| number_in(&leased.record)).collect::<Result<Vec<_>, _>>()?;
        let is_exact = self.book.borrow().promotion_count == 0;
        if let Some(number) = numbers.iter().find(|number| is_exact && done_before.contains(number)) {
            return Err(format!("a group gets a record that the group has acknowledged: {number}"));
        }
        let receipts = acquired.records.iter().map(|leased| leased.receipt).collect();
        let resolve = Command::Resolve(Box::new(Resolve::each(GROUP.into(), receipts, Resolution::Ack)));
        if let Some(Reply::Resolved(Ok(results))) = client.ask(place.shard, resolve).await {
            let done = numbers.into_iter().zip(results).filter(|(_, result)| result.is_ok());
            self.book.borrow_mut().leased_and_done.extend(done.map(|(number, _)| number));
        }
        Ok(())
    }

    /// Reads all batches of a partition of `log`, with those of open transactions. `None` if the site stops answering.
    pub(super) async fn read(&self, client: &Client, index: usize) -> Result<Option<Vec<Seen>>, String> {
        let Some((index, place)) = client.placement("log", index) else { return Ok(None) };
        let partition = place.partition;
        let mut from = Offset(0);
        let isolation = Isolation::High;
        let mut all = Vec::new();
        loop {
            let read = Read { partition, from, bytes_max: 1 << 20, isolation, leader_epoch: None, watch: None };
            let Some(Reply::Read(Ok(got))) = client.ask(place.shard, Command::Read(read)).await else {
                return Ok(None);
            };
            for seen in records_in(&got.chunks, from)? {
                self.book.borrow_mut().saw(index, seen.offset, seen.number)?;
                all.push(seen);
            }
            if got.next <= from {
                return Ok(Some(all));
            }
            from = got.next;
        }
    }

    async fn churn(&self, client: &Client, choice: u64) -> Checked {
        let numbers = self.book.borrow_mut().number(Target::Other, 2);
        let Some(topic) = client.topic("brief") else {
            let id = TopicId((u128::from(numbers.start) + (1 << 100)).to_le_bytes());
            client.ask_home_shard(sites::topic(id, "brief", 1, TopicSettings::default())).await;
            return Ok(());
        };
        let place = topic.partitions[0];
        let seen_partition_count = topic.partitions.len() as u32;
        match choice {
            0 => client.ask_home_shard(Command::DeleteTopic { topic: topic.id }).await,
            1 | 2 => client.ask(place.shard, Command::Trim(Trim { partition: place.partition, before: None })).await,
            3 => {
                let seen = topic.settings.clone();
                let partition_count = seen_partition_count + 1;
                let settings = TopicSettings { batch_bytes_max: 100_000 + numbers.start as u32, ..seen.clone() };
                let topic = topic.id;
                let alter =
                    AlterTopic { topic, seen, seen_partition_count, settings, partition_count, validate_only: false };
                client.ask_home_shard(Command::AlterTopic(alter)).await
            }
            _ => {
                let batch = self.batch(numbers.clone(), "k", 0, ORIGIN.numbering());
                return self.append(client, ("brief", choice as usize / 7), numbers, batch).await.map(drop);
            }
        };
        Ok(())
    }

    async fn change_user(&self, client: &Client, name: &str, is_deleted: bool) {
        let Some(access) = client.catalog().map(|catalog| catalog.access) else { return };
        // An operator who changes a mirrored user at a mirror gets no promise.
        if !self.sites_with(kernel::mirror::SiteRole::Primary).contains(&client.site) {
            return;
        }
        let key = AuthEntryKey::User(name.into());
        let before = access.user(name).map(|account| (**account).clone());
        let credentials = vec![format!("password {}", client.ctx.connection).into()];
        let account = UserDefinition { credentials, ..before.unwrap_or_default() };
        let mut changes = vec![(key.clone(), (!is_deleted).then_some(AuthEntry::User(account)))];
        if access.namespace("/").is_none() {
            changes.push((AuthEntryKey::Namespace("/".into()), Some(AuthEntry::Namespace(Namespace::default()))));
        }
        if !is_deleted {
            changes.push((
                AuthEntryKey::Grant(client.ctx.namespace, name.into()),
                Some(AuthEntry::Grant(Grant::default())),
            ));
        }
        let input = registry::ask(&[(key.clone(), access.entry(&key))], &changes);
        client.ask(ShardId::META, Command::Coordinator { which: registry::ACCESS, input }).await;
    }
}

pub(super) async fn copy_position(client: &Client) -> Option<Offset> {
    let (_, place) = client.placement("log", 0)?;
    let reply = client.ask(place.shard, copies::Request::Positions(vec![(place.partition, EDGE)]).command()).await?;
    if let Ok(copies::Answer::Positions(positions)) = copies::Answer::of(reply) {
        positions.first().copied()
    } else {
        None
    }
}

async fn ask_groups(client: &Client, ask: &Ask) -> Option<Answer> {
    match client.ask_home_shard(Command::Coordinator { which: GROUPS, input: ask.encode() }).await? {
        Reply::Coordinated(Ok(bytes)) => Answer::decode(bytes).ok(),
        _ => None,
    }
}

#[derive(Clone, Copy)]
pub(super) struct GroupPosition {
    pub offset: Offset,
    /// The number of the record before that offset.
    pub number: u64,
}

/// The group's position, if the group has committed. `None` without an answer.
pub(super) async fn group_position(client: &Client) -> Option<Option<GroupPosition>> {
    let group = GROUP.into();
    let member_id = "".into();
    let fetch = FetchOffsets { group, topics: None, member_id, member_epoch: -1, require_stable: false };
    let Answer::FetchedOffsets(fetched) = ask_groups(client, &Ask::FetchOffsets(fetch)).await? else { return None };
    let mut offsets = fetched.topics.iter().flat_map(|topic| &topic.partitions);
    let position = offsets.find_map(|found| {
        Some(GroupPosition { offset: Offset(found.offset as u64), number: found.metadata.as_str().parse().ok()? })
    });
    (fetched.error_code == 0).then_some(position)
}
