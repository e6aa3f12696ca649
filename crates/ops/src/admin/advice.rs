// SPDX-License-Identifier: Apache-2.0
//! Gathers the facts for the advisor, with the caller's rights.
//!
//! Owns: the source of each fact, and the bounds on the work. Must not know: the thresholds and the words of findings.
//! Invariants: no command here changes anything. A check that misses an object says so, and the other checks go on.

use super::client_stats::JudgeClients;
use super::cluster::NodeWord;
use super::groups::{self, GroupAnswer, GroupName, GroupSummary};
use super::links::{all_links, count_orphans, links_of};
use super::listing::Sort;
use super::{Admin, AdminError, ErrorKind, Query, Result, Right, Scope, offsets, topics};
use crate::advisor::clients::Departed;
use crate::advisor::exposure::{self, Setup};
use crate::advisor::groups::{RETENTION_PERCENT_MAX, Unread, idle_members, lag_near_retention, repeated_rebalances};
use crate::advisor::load::{self, NodeLoad};
use crate::advisor::usage::{UNUSED_MS, Usage, unused};
use crate::advisor::{Advice, Code, Gap, Object, ObjectKind, Report, clients, links, log_stores, peers};
use crate::history::{Key, Kind, STEP_MS};
use contract::users::GUEST;
use kernel::api::reply::Described;
use kernel::catalog::Topic;
use kernel::mirror::SiteRole;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// After this time, the remaining objects stay unchecked.
const TIME_US_MAX: u64 = 10_000_000;
/// In each namespace, the advisor describes this many groups with the most lag, and as many with the most members.
const GROUPS_MAX: usize = 100;
/// The advisor asks for the age of the unread records in this many partitions of a group, those with the most lag.
const LAGGING_PARTITIONS_MAX: usize = 16;
/// The advisor holds the stats of this many topics at a time.
const TOPICS_AT_ONCE: usize = 256;
/// A retry topic, a dead-letter topic or a library's own topic is silent when all is well.
const SERVICE_PREFIXES: [&str; 3] = ["%", "$", "__"];

const TOPIC_CHECKS: &[Code] = &[Code::PartitionSkew, Code::OversizePartition, Code::UnusedTopic];
const GROUP_CHECKS: &[Code] = &[Code::LagNearRetention, Code::IdleMembers, Code::RepeatedRebalances, Code::UnusedGroup];
const HABIT_CHECKS: &[Code] = &[Code::NoAcks, Code::TinyBatches, Code::UnlimitedPrefetch, Code::Polling];
const DEPARTURE_CHECKS: &[Code] = &[Code::ConnectionPerMessage, Code::SharedClientId];
const LINK_CHECKS: &[Code] =
    &[Code::LinkProblem, Code::Orphans, Code::PlaintextLink, Code::Unmirrored, Code::NoStandbyAdministrator];
const UNUSED_CHECKS: &[Code] = &[Code::UnusedTopic, Code::UnusedQueue, Code::UnusedGroup];

/// One run of all checks.
struct Checkup<'a> {
    admin: &'a Admin,
    report: Report,
    now_ms: u64,
    until_us: u64,
    uses_mirrors: bool,
    /// `None` if the node has not watched for so long.
    unused_ms_min: Option<u64>,
    /// The intake of the busy topics in bytes per second, including topics that the caller may not see.
    heavy: BTreeMap<Key, u64>,
}

impl Admin {
    /// Checks one namespace, or all namespaces of the caller, together with the node as far as the caller's tags allow.
    ///
    /// An object is unused after `unused_ms`, by default seven days.
    ///
    /// # Errors
    /// As for [`Admin::enter`]. `Invalid` unless `unused_ms` is between 5 seconds and 7 days.
    pub async fn advice(&self, namespace: Option<&str>, unused_ms: Option<u64>, setup: &Setup) -> Result<Advice> {
        let scopes = self.enter_each(namespace)?;
        let unused_ms @ STEP_MS..=UNUSED_MS = unused_ms.unwrap_or(UNUSED_MS) else {
            return Err(AdminError::invalid(format!("unused_ms must be between {STEP_MS} and {UNUSED_MS}")));
        };
        let now = self.host.now();
        let (has_watched, heavy) = {
            let recorder = self.host.history().lock();
            (recorder.has_watched(now.wall_ms, unused_ms), recorder.heavy_topics(load::BYTES_PER_S_MIN))
        };
        let mut checkup = Checkup {
            admin: self,
            report: Report::default(),
            now_ms: now.wall_ms,
            until_us: now.mono_us + TIME_US_MAX,
            unused_ms_min: has_watched.then_some(unused_ms),
            heavy: heavy.into_iter().collect(),
            uses_mirrors: false,
        };
        if !has_watched {
            checkup.report.lacks(Gap::History, UNUSED_CHECKS);
        }
        checkup.node(setup);
        let outcome = checkup.clients(namespace).await;
        checkup.settle(outcome, &[HABIT_CHECKS, DEPARTURE_CHECKS].concat());
        let outcome =
            all_links(&self.host).await.map(|all| checkup.uses_mirrors = all.iter().any(|link| link.role.is_some()));
        checkup.settle(outcome, &[Code::Unmirrored]);
        for scope in &scopes {
            let outcome = checkup.links(&scope.name).await;
            checkup.settle(outcome, LINK_CHECKS);
        }
        // The groups precede the topics and queues, whose findings are never serious.
        let mut read_topics = Vec::new();
        for scope in &scopes {
            let mut read = BTreeSet::new();
            let outcome = checkup.groups(scope, &mut read).await;
            checkup.settle(outcome, GROUP_CHECKS);
            read_topics.push(read);
        }
        for (scope, read) in scopes.iter().zip(read_topics) {
            let outcome = checkup.topics(scope, &read).await;
            checkup.settle(outcome, TOPIC_CHECKS);
            let outcome = checkup.queues(scope).await;
            checkup.settle(outcome, &[Code::UnusedQueue]);
        }
        Ok(Advice { health: self.health(namespace).await?, ..checkup.report.finish() })
    }
}

impl Checkup<'_> {
    fn settle(&mut self, outcome: Result<()>, codes: &[Code]) {
        match outcome.map_err(|error| error.kind) {
            // An object may vanish during the run.
            Ok(()) | Err(ErrorKind::NotFound) => {}
            Err(ErrorKind::Forbidden | ErrorKind::Unauthenticated) => self.report.lacks(Gap::Right, codes),
            Err(ErrorKind::Invalid | ErrorKind::Conflict | ErrorKind::Unavailable) => {
                self.report.lacks(Gap::Unavailable, codes);
            }
        }
    }

    fn is_late(&mut self, codes: &[Code]) -> bool {
        let is_late = self.admin.host.now().mono_us > self.until_us;
        if is_late {
            self.report.lacks(Gap::Bound, codes);
        }
        is_late
    }

    fn node(&mut self, setup: &Setup) {
        let Checkup { admin, report, .. } = self;
        match admin.has(Right::Administer) {
            true => report.add(exposure::guest(admin.user(GUEST).is_ok())),
            false => report.lacks(Gap::Right, &[Code::GuestExists]),
        }
        let machines = admin.host.peers();
        if !admin.has(Right::Monitor) {
            report.lacks(Gap::Right, if machines.is_replicated() { peers::CHECKS } else { &[] });
            report.lacks(Gap::Right, if setup.log_stores.stores.is_empty() { &[] } else { &[Code::WeakLog] });
            return report.lacks(Gap::Right, &[Code::PlaintextListener, Code::NoBackup, Code::NodeSkew]);
        }
        report.add(exposure::plaintext_listeners(setup).chain(exposure::no_backup(setup)));
        report.add(peers::findings(&machines, admin.node_id()));
        report.add(log_stores::weak_log(&setup.log_stores));
        report.add(
            admin
                .host
                .keys()
                .own()
                .and_then(|keys| exposure::old_key(keys.id, keys.rotated_at_ms, admin.host.now().wall_ms)),
        );
        let mut nodes = admin.host.cluster().nodes;
        nodes.retain(|node| node.state == NodeWord::Active);
        let Some(rates) = admin.host.history().lock().watch.shard_rates() else {
            return report.lacks(Gap::History, if nodes.len() > 1 { &[Code::NodeSkew][..] } else { &[][..] });
        };
        let rate = |&shard: &u32| (shard, rates.get(shard as usize).copied().unwrap_or(0));
        nodes.sort_by(|one, other| one.pool.cmp(&other.pool));
        for pool in nodes.chunk_by(|one, other| one.pool == other.pool) {
            let loads =
                pool.iter().map(|node| NodeLoad { id: node.id, shards: node.shards.iter().map(rate).collect() });
            report.add(load::node_skew(&loads.collect::<Vec<_>>()));
        }
    }

    async fn links(&mut self, namespace: &str) -> Result<()> {
        if self.is_late(LINK_CHECKS) {
            return Ok(());
        }
        // Unchecked: only an administrator gets the findings.
        let scope = Scope::system(&self.admin.host, namespace)?;
        let all = links_of(&scope).await?;
        let orphan_count = count_orphans(&scope).await?;
        if self.admin.has(Right::Operate) {
            self.report
                .add(all.iter().filter_map(links::link_problem).chain(all.iter().filter_map(links::plaintext_link)));
            self.report.add(links::orphans(namespace, orphan_count));
            let catalog = scope.catalog();
            if catalog.site_role(scope.ctx.namespace) == SiteRole::Mirror {
                self.report.add(links::no_standby_administrator(namespace, &catalog.access));
            }
            if self.uses_mirrors && all.iter().all(|link| link.role.is_none()) && is_in_use(&scope).await? {
                self.report.add([links::unmirrored(namespace)]);
            }
        } else if !all.is_empty() {
            self.report.lacks(Gap::Right, LINK_CHECKS);
        }
        Ok(())
    }

    async fn clients(&mut self, namespace: Option<&str>) -> Result<()> {
        let answers = self.admin.ask_all(&JudgeClients(namespace.map(str::to_owned))).await?;
        // A load balancer spreads the connections of one client over all nodes.
        let mut counts: BTreeMap<Departed, u64> = BTreeMap::new();
        for (report, departures) in answers.given {
            self.report.join(report);
            departures.into_iter().for_each(|(departed, count)| *counts.entry(departed).or_default() += count);
        }
        self.report.add(counts.iter().filter_map(|(departed, count)| clients::departures(departed, *count)));
        if !answers.missing_nodes.is_empty() {
            self.report.lacks(Gap::Unavailable, &[HABIT_CHECKS, DEPARTURE_CHECKS].concat());
        }
        Ok(())
    }

    /// Adds to `read` the topics that have readers at present.
    async fn groups(&mut self, scope: &Scope, read: &mut BTreeSet<String>) -> Result<()> {
        if self.is_late(GROUP_CHECKS) {
            return Ok(());
        }
        let mut all = groups::visible_groups(scope, None).await?;
        all.iter().for_each(|group| self.group_past(scope, group));
        if all.is_empty() {
            return Ok(());
        }
        let query = Query { sort: Sort::Lag, descending: true, limit: GROUPS_MAX + 1, ..Query::default() };
        let mut lagging = self.admin.groups(&scope.name, None, &query).await?.rows;
        lagging.retain(|group| group.lag != Some(0));
        all.retain(|group| group.member_count > 0);
        all.sort_by_key(|group| Reverse(group.member_count));
        for (chosen, code) in [(lagging, Code::LagNearRetention), (all, Code::IdleMembers)] {
            if chosen.len() > GROUPS_MAX {
                self.report.lacks(Gap::Bound, &[code]);
            }
            for group in chosen.iter().take(GROUPS_MAX) {
                if self.is_late(&[code]) {
                    break;
                }
                let outcome = match code {
                    Code::LagNearRetention => self.retention(scope, group).await,
                    _ => self.members(scope, group, read).await,
                };
                self.settle(outcome, &[code]);
            }
        }
        Ok(())
    }

    fn group_past(&mut self, scope: &Scope, group: &GroupSummary) {
        let past = scope.host.history().lock().watch.group(self.now_ms, scope.ctx.namespace, group.sample());
        let Some(past) = past else {
            return self.report.lacks(Gap::History, &[Code::RepeatedRebalances, Code::UnusedGroup]);
        };
        let object = Object::group(&scope.name, &group.protocol, &group.group_id);
        self.report.add(repeated_rebalances(&object, group.member_count.into(), past.rebalances()));
        let usage = Usage { object, unused_ms: self.now_ms.saturating_sub(past.used_ms), contents: 0 };
        self.report.add(self.unused_ms_min.and_then(|min| unused(usage, min)));
    }

    async fn retention(&mut self, scope: &Scope, group: &GroupSummary) -> Result<()> {
        let name = GroupName { id: &group.group_id, protocol: Some(&group.protocol) };
        let GroupAnswer { mut offsets, .. } = self.admin.group(&scope.name, name).await?;
        let catalog = scope.catalog();
        let expiring = |name: &str| {
            let topic = catalog.by_name(&scope.ctx, name)?;
            topic.settings.retention_ms.or(topic.settings.retention_bytes).map(|_| topic)
        };
        offsets.retain(|commit| commit.lag > Some(0) && expiring(&commit.topic).is_some());
        offsets.sort_by_key(|commit| Reverse(commit.lag));
        let mut partitions = Vec::new();
        for commit in offsets.iter().take(LAGGING_PARTITIONS_MAX) {
            let Some(topic) = expiring(&commit.topic) else { continue };
            let placement = topics::placement(topic, commit.partition)?;
            let Some(stats) = topics::describe(scope, &[placement]).await?.pop().flatten() else { continue };
            let next = commit.committed_offset.max(stats.start.0);
            let end = stats.high.0;
            let mut old_records = 0;
            if let Some(ms) = topic.settings.retention_ms {
                let old_before_ms = self.now_ms.saturating_sub(ms / 100 * RETENTION_PERCENT_MAX);
                let first_young = offsets::offset_at(scope, placement, old_before_ms as i64).await?;
                old_records = first_young.unwrap_or(end).saturating_sub(next);
            }
            let share = end.saturating_sub(next) as f64 / end.saturating_sub(stats.start.0).max(1) as f64;
            partitions.push(Unread {
                topic: commit.topic.clone(),
                partition: commit.partition,
                retention_ms: topic.settings.retention_ms,
                old_records,
                retention_bytes: topic.settings.retention_bytes,
                bytes: (stats.stored_bytes as f64 * share) as u64,
            });
        }
        self.report.add(lag_near_retention(&Object::group(&scope.name, &group.protocol, &group.group_id), &partitions));
        Ok(())
    }

    async fn members(&mut self, scope: &Scope, summary: &GroupSummary, read: &mut BTreeSet<String>) -> Result<()> {
        let name = GroupName { id: &summary.group_id, protocol: Some(&summary.protocol) };
        let (dialect, Some(group)) = groups::find(scope, name).await? else { return Ok(()) };
        let mut names: BTreeSet<String> = group.members.iter().flat_map(|it| it.assigned.keys().cloned()).collect();
        let is_assigned = !names.is_empty();
        if !is_assigned {
            let commits = groups::visible_commits(scope, dialect, name.id).await?;
            names.extend(commits.keys().map(|(topic, _)| topic.to_string()));
        }
        let catalog = scope.catalog();
        let size = |name| Some((name, catalog.by_name(&scope.ctx, name)?.partitions.len() as u64));
        let sizes: Option<Vec<(&str, u64)>> = names.iter().map(String::as_str).map(size).collect();
        // Members that lease single messages share every partition.
        let takes_partitions = group.protocol_type == "consumer"
            && group.state == "Stable"
            && !matches!(group.protocol_name.as_str(), "lease" | "broadcast");
        if takes_partitions && let Some(largest) = sizes.into_iter().flatten().max_by_key(|(_, count)| *count) {
            let has_work = |it: &&groups::MemberShape| it.assigned.values().any(|partitions| !partitions.is_empty());
            let working = group.members.iter().filter(has_work).count() as u64;
            let object = Object::group(&scope.name, &group.protocol, name.id);
            self.report.add(idle_members(&object, group.members.len() as u64, working.max(largest.1), largest));
        }
        read.extend(names);
        Ok(())
    }

    async fn topics(&mut self, scope: &Scope, read: &BTreeSet<String>) -> Result<()> {
        let known = scope.host.history().lock().watch.known_topics();
        let known = known.filter(|(_, from_ms)| self.unused_ms_min.is_some_and(|ms| from_ms + ms <= self.now_ms));
        if known.is_none() {
            self.report.lacks(Gap::History, &[Code::UnusedTopic]);
        }
        let all: Vec<Arc<Topic>> = scope.catalog().topics(&scope.ctx).cloned().collect();
        for chunk in all.chunks(TOPICS_AT_ONCE) {
            if self.is_late(TOPIC_CHECKS) {
                break;
            }
            let placements: Vec<_> = chunk.iter().flat_map(|topic| topic.partitions.iter().copied()).collect();
            let mut stats = topics::describe(scope, &placements).await?.into_iter();
            for topic in chunk {
                let own: Vec<Option<Described>> = stats.by_ref().take(topic.partitions.len()).collect();
                let Some(own) = own.into_iter().collect::<Option<Vec<_>>>() else { continue };
                let may_be_unused =
                    known.as_ref().is_some_and(|(known, _)| known.by_id(&scope.ctx, topic.id).is_some())
                        && !read.contains(&*topic.name)
                        && !SERVICE_PREFIXES.iter().any(|prefix| topic.name.starts_with(prefix));
                self.topic(scope, topic, &own, may_be_unused);
            }
        }
        Ok(())
    }

    fn topic(&mut self, scope: &Scope, topic: &Topic, partitions: &[Described], may_be_unused: bool) {
        let sizes: Vec<u64> = partitions.iter().map(|stats| stats.stored_bytes).collect();
        self.report.add(load::oversize_partition(&scope.name, &topic.name, &sizes));
        let key = Key::new(Kind::Topic, scope.ctx.namespace, topic.name.clone());
        let recorder = scope.host.history().lock();
        if let Some(&rate) = self.heavy.get(&key).filter(|_| partitions.len() > 1) {
            let ends: Vec<u64> = partitions.iter().map(|stats| stats.high.0).collect();
            match recorder.watch.growth(self.now_ms, topic.id, &ends) {
                Some(growth) => self.report.add(load::partition_skew(&scope.name, &topic.name, rate, &growth)),
                None => self.report.lacks(Gap::History, &[Code::PartitionSkew]),
            }
        }
        if let Some(min) = self.unused_ms_min.filter(|_| may_be_unused) {
            let used_ms = recorder.last_traffic_ms(&key).max(recorder.watch.born_before_ms(topic.id));
            let object = Object::within(ObjectKind::Topic, &scope.name, &topic.name);
            let usage = Usage { object, unused_ms: self.now_ms.saturating_sub(used_ms), contents: sizes.iter().sum() };
            self.report.add(unused(usage, min));
        }
    }

    async fn queues(&mut self, scope: &Scope) -> Result<()> {
        let (Some(min), mut pager) = (self.unused_ms_min, scope.queues()) else { return Ok(()) };
        while !self.is_late(&[Code::UnusedQueue])
            && let Some(page) = pager.next().await?
        {
            // The queue of a session follows its session's expiry, and that of a trigger or a webhook its definition.
            let is_managed = |name: &str| {
                self.admin.owner_of_queue(name).is_some()
                    || name.starts_with("trigger.")
                    || name.starts_with("webhook.")
                    || name.starts_with(kernel::api::browse::TAP_PREFIX)
            };
            for stats in page.iter().filter(|it| it.consumer_count == 0 && !is_managed(&it.queue.name)) {
                let key = Key::new(Kind::Queue, scope.ctx.namespace, stats.queue.name.clone());
                let quiet_ms = self.now_ms.saturating_sub(scope.host.history().lock().last_traffic_ms(&key));
                let object = Object::within(ObjectKind::Queue, &scope.name, &key.name);
                let contents = stats.depth.ready + stats.depth.leased + stats.depth.held;
                self.report.add(unused(Usage { object, unused_ms: quiet_ms.min(stats.unused_ms), contents }, min));
            }
        }
        Ok(())
    }
}

async fn is_in_use(scope: &Scope) -> Result<bool> {
    let usage = kernel::Command::DescribeQueues(kernel::api::query::QueueQuery::Usage);
    let kernel::Reply::QueuesDescribed(report) = scope.ask(usage).await? else {
        return Err(super::AdminError::wrong_reply());
    };
    Ok(report?.usage.is_some_and(|usage| usage.queue_count > 0) || scope.catalog().topics(&scope.ctx).next().is_some())
}
