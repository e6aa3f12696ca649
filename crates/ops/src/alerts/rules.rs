// SPDX-License-Identifier: Apache-2.0
//! The series that rules can watch, the rules, the built-in rules, and silences.
//!
//! Owns: the meaning of a threshold and of a name pattern. Must not know: where a value comes from.
//! `deploy/prometheus/alerts.yaml` has the same built-in rules, which a test compares.

use model::format::Format;
use model::glob;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

macro_rules! series {
    ($(#[doc = $meaning:literal] $variant:ident $word:literal $is_local:literal,)+) => {
        /// A figure that a rule can watch.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
        pub enum AlertSeries {
            $(#[doc = $meaning] #[serde(rename = $word)] $variant,)+
        }

        impl AlertSeries {
            pub const WORDS: &'static [&'static str] = &[$($word,)+];

            pub fn as_str(self) -> &'static str {
                match self {
                    $(AlertSeries::$variant => $word,)+
                }
            }

            /// Each node watches this series by itself.
            pub(super) fn is_local(self) -> bool {
                match self {
                    $(AlertSeries::$variant => $is_local,)+
                }
            }
        }
    };
}

series! {
    /// The records that a group has not finished.
    Lag "lag" false,
    /// The age of a group's oldest unread record.
    LagSeconds "lag_seconds" false,
    /// The members of a group.
    Members "members" false,
    /// The ready and unacknowledged messages of a queue.
    Backlog "backlog" false,
    /// The ready messages of a queue that nobody consumes.
    Unattended "unattended_backlog" false,
    /// The messages that arrive in a topic or a queue each second, over five minutes.
    InRate "in_rate" false,
    /// The same rate in percent of the rate 24 hours earlier; 0 below ten messages a second.
    TrafficPercent "traffic_percent" false,
    /// The dead letters that a topic or a queue got in five minutes.
    DeadLetters "dead_letters" false,
    /// The messages that a queue has dropped or refused, until an hour passes without another.
    QueueDrops "queue_dropped_messages" false,
    /// The same for all topics, queues and delayed messages of a node, apart from the limits of queues.
    NodeDrops "node_dropped_messages" true,
    /// 1 while a SQL job or the job of a table has failed.
    SqlJobFailed "sql_job_failed" false,
    /// 1 while a SQL job or the job of a table waits or starts.
    SqlJobWaiting "sql_job_waiting" false,
    /// 1 while the broker has stopped a trigger, for example for a missing right.
    TriggerStopped "trigger_stopped" false,
    /// The records that retention removed before a trigger had read them, for an hour after the latest loss.
    TriggerLost "trigger_lost_records" false,
    /// 1 while the broker has stopped a webhook, for example after the status 410.
    WebhookStopped "webhook_stopped" false,
    /// 1 while a webhook's latest request has failed, and events wait.
    WebhookFailing "webhook_failing" false,
    /// The seconds by which a link's target is behind its source, or for which the link has not been caught up.
    LinkLag "link_lag_seconds" false,
    /// 1 while a link does not work.
    LinkBroken "link_broken" false,
    /// The records that retention removed before a link had carried them, until an operator accepts the loss.
    LinkMissed "link_missed_records" false,
    /// A link's losses and divergences that no operator has accepted.
    LinkIncidents "link_incidents" false,
    /// 1 while both sites of a mirror believe that they are home.
    LinkSplit "link_split" false,
    /// The records of a namespace that only this site has, as a former home.
    Orphans "orphans" false,
    /// 1 while no node serves a shard.
    ShardUnserved "shard_unserved" false,
    /// The changes of a shard's owner in ten minutes, except for drains and stops.
    TakeOvers "take_overs" false,
    /// 1 while a node is dead, isolated or cut off.
    NodeLost "node_lost" false,
    /// 1 while a quota or the fair share slows a user on a node.
    Throttled "throttled" true,
    /// The used part of a node's disk.
    DiskPercent "disk_percent" true,
    /// The time until a node's disk is full, at the pace of the last hour.
    DiskHoursLeft "disk_hours_left" true,
    /// 1 while a node refuses publishes for lack of space.
    DiskFull "disk_full" true,
    /// 1 while a node's requests to the bucket keep failing.
    BucketFailing "bucket_failing" true,
    /// 1 while a node's clock is so far ahead of the last known time that nothing expires.
    ExpiryHeld "expiry_held" true,
    /// The log stores that a node cannot use.
    LogStoresFailing "log_stores_failing" true,
    /// 1 while a machine of a replicated cluster is away, lags or has a full disk.
    PeerUnhealthy "peer_unhealthy" false,
    /// The size of the files that such a machine lacks, and that no reachable machine has.
    PeerUnavailableBytes "peer_unavailable_bytes" true,
    /// The further machines that may fail, as a node sees it; 0 also without a majority.
    FailureTolerance "failure_tolerance" true,
    /// The age of a tiered node's newest backup.
    BackupAge "backup_age_seconds" true,
    /// The age of the last instant that `polylog backup` has saved. A cluster without a backup has no value.
    InstantAge "instant_age_seconds" true,
    /// The time until the first certificate of a node's listeners expires.
    CertificateDaysLeft "certificate_days_left" true,
    /// 1 while a node cannot reach shard 0, whose owner evaluates the cluster's rules.
    ShardZeroUnreachable "shard_0_unreachable" true,
    /// 1 while a node has a damaged or stalled shard, cannot reach a shard's node, or lacks most of its log stores.
    NodeDegraded "node_degraded" true,
    /// 1 while the identity provider or the HTTP back end gives a node no usable answer.
    LoginsFailing "logins_failing" true,
    /// The damaged files that a machine of a replicated cluster has found since its start.
    DamagedFiles "damaged_files" true,
    /// 1 while a node's shards do not write to the log stores of its settings.
    LogStoresUnused "log_stores_unused" true,
    /// 1 for the first shard of a pool that has no active node.
    PoolEmpty "pool_empty" false,
    /// The namespaces whose objects the rules could not read, although every shard has a node.
    UnreadNamespaces "unread_namespaces" false,
}

impl AlertSeries {
    /// The format that a stored rule or alert of this series needs, because older versions do not know the series.
    pub(crate) fn format(self) -> Option<Format> {
        use AlertSeries::*;
        match self {
            LogStoresFailing | InstantAge => Some(Format::V4),
            QueueDrops | NodeDrops | ExpiryHeld | PeerUnhealthy | PeerUnavailableBytes | FailureTolerance
            | NodeDegraded | LoginsFailing | DamagedFiles | LogStoresUnused | PoolEmpty | UnreadNamespaces => {
                Some(Format::V5)
            }
            _ => None,
        }
    }
}

/// The urgency of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertSeverity {
    /// Somebody should look soon.
    Warning,
    /// Clients suffer now.
    Critical,
}

/// A rule fires one alert for each object whose series stays beyond the threshold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertRule {
    /// The name.
    pub name: String,
    /// The watched figure.
    pub series: AlertSeries,
    /// The names of the watched objects. `*` stands for any text.
    pub pattern: String,
    /// Only this namespace; null for all.
    pub namespace: Option<String>,
    /// The limit, in the unit of the series.
    pub threshold: f64,
    /// The rule fires below the threshold instead of above.
    pub below: bool,
    /// The rule fires only if the value has also grown during the duration.
    pub growing: bool,
    /// The time for which the value must stay beyond the threshold.
    pub duration_ms: u64,
    /// The severity of the alerts.
    pub severity: AlertSeverity,
    /// The rule is in force.
    pub enabled: bool,
    /// The broker ships this rule. Deleting the rule restores its defaults.
    pub built_in: bool,
}

/// A silence keeps matching alerts out of the channels until its end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertSilence {
    /// The id that the broker chose.
    pub id: String,
    /// The names of the rules. `*` stands for any text.
    pub rule: String,
    /// The names of the objects. `*` stands for any text.
    pub pattern: String,
    /// Only this namespace; null for all.
    pub namespace: Option<String>,
    /// The end, in Unix milliseconds.
    pub until_ms: u64,
    /// The user who added the silence; empty for the operator.
    pub author: String,
    /// The reason.
    pub comment: String,
}

impl AlertSeverity {
    pub fn as_str(self) -> &'static str {
        match self {
            AlertSeverity::Warning => "warning",
            AlertSeverity::Critical => "critical",
        }
    }
}

impl AlertRule {
    /// An enabled warning for every object above 0.
    pub fn new(name: &str, series: AlertSeries) -> AlertRule {
        AlertRule {
            name: name.to_owned(),
            series,
            pattern: "*".to_owned(),
            namespace: None,
            threshold: 0.0,
            below: false,
            growing: false,
            duration_ms: 0,
            severity: AlertSeverity::Warning,
            enabled: true,
            built_in: false,
        }
    }

    pub(super) fn watches(&self, namespace: &str, name: &str) -> bool {
        self.namespace.as_ref().is_none_or(|own| own == namespace) && glob::matches(&self.pattern, name)
    }

    pub(super) fn is_broken_by(&self, value: f64) -> bool {
        if self.below { value < self.threshold } else { value > self.threshold }
    }
}

impl AlertSilence {
    pub(crate) fn covers(&self, rule: &str, namespace: &str, name: &str, now_ms: u64) -> bool {
        let is_there = self.namespace.as_ref().is_none_or(|own| own == namespace);
        now_ms < self.until_ms && is_there && glob::matches(&self.rule, rule) && glob::matches(&self.pattern, name)
    }
}

/// The rules that ship enabled.
pub fn built_in_rules() -> Vec<AlertRule> {
    use AlertSeries::*;
    use AlertSeverity::{Critical, Warning};
    let rules = [
        ("group-lagging", LagSeconds, 300.0, 60, Warning),
        ("queue-unattended", Unattended, 0.0, 300, Warning),
        ("dead-letters", DeadLetters, 0.0, 0, Warning),
        ("queue-dropping", QueueDrops, 0.0, 0, Warning),
        ("node-dropping", NodeDrops, 0.0, 0, Warning),
        ("traffic-surge", TrafficPercent, 300.0, 300, Warning),
        ("user-throttled", Throttled, 0.0, 300, Warning),
        ("sql-job-failed", SqlJobFailed, 0.0, 0, Warning),
        ("sql-job-waiting", SqlJobWaiting, 0.0, 300, Warning),
        ("trigger-stopped", TriggerStopped, 0.0, 0, Warning),
        ("trigger-overtaken", TriggerLost, 0.0, 0, Warning),
        ("webhook-stopped", WebhookStopped, 0.0, 0, Warning),
        ("webhook-failing", WebhookFailing, 0.0, 300, Warning),
        ("link-lagging", LinkLag, 60.0, 60, Warning),
        ("link-broken", LinkBroken, 0.0, 60, Warning),
        ("link-overtaken", LinkMissed, 0.0, 0, Critical),
        ("link-incident", LinkIncidents, 0.0, 0, Critical),
        ("link-split", LinkSplit, 0.0, 0, Critical),
        ("site-orphans", Orphans, 0.0, 0, Warning),
        ("shard-unserved", ShardUnserved, 0.0, 30, Critical),
        ("node-lost", NodeLost, 0.0, 30, Critical),
        ("shard-flapping", TakeOvers, 2.0, 0, Warning),
        ("shard-0-unreachable", ShardZeroUnreachable, 0.0, 60, Critical),
        ("disk-high", DiskPercent, 85.0, 300, Warning),
        ("disk-filling", DiskHoursLeft, 6.0, 600, Warning),
        ("disk-full", DiskFull, 0.0, 0, Critical),
        ("bucket-failing", BucketFailing, 0.0, 30, Critical),
        ("log-store-failing", LogStoresFailing, 0.0, 30, Warning),
        ("peer-unhealthy", PeerUnhealthy, 0.0, 60, Warning),
        ("files-unavailable", PeerUnavailableBytes, 0.0, 30, Critical),
        ("no-spare-machine", FailureTolerance, 1.0, 60, Critical),
        ("clock-ahead", ExpiryHeld, 0.0, 0, Warning),
        ("backup-stale", BackupAge, 900.0, 0, Warning),
        ("backup-overdue", InstantAge, 172_800.0, 0, Warning),
        ("certificate-expiring", CertificateDaysLeft, 14.0, 60, Warning),
        ("logins-failing", LoginsFailing, 0.0, 30, Warning),
        ("node-degraded", NodeDegraded, 0.0, 30, Critical),
        ("files-damaged", DamagedFiles, 0.0, 0, Warning),
        ("log-stores-unused", LogStoresUnused, 0.0, 600, Warning),
        ("pool-empty", PoolEmpty, 0.0, 60, Warning),
        ("objects-unread", UnreadNamespaces, 0.0, 30, Warning),
    ];
    let rule = |(name, series, threshold, duration_s, severity): (&str, AlertSeries, f64, u64, _)| AlertRule {
        threshold,
        below: matches!(series, DiskHoursLeft | CertificateDaysLeft | FailureTolerance),
        growing: matches!(series, LagSeconds | Unattended),
        duration_ms: duration_s * 1000,
        severity,
        built_in: true,
        ..AlertRule::new(name, series)
    };
    rules.map(rule).into()
}
