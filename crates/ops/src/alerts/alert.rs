// SPDX-License-Identifier: Apache-2.0
//! An alert as people and programs read it, in lists and in notifications.
//!
//! Owns: the shape and the sentence. Must not know: who reads the alert.

use super::machine::{Assignment, ObjectKind, State};
use super::rules::{AlertSeries, AlertSeverity};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A rule that one object breaks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// The same rule and object always have the same id.
    pub id: String,
    /// The rule's name.
    pub rule: String,
    /// The rule's severity.
    pub severity: AlertSeverity,
    /// The state.
    pub state: AlertState,
    /// One English sentence about the object and the value.
    pub summary: String,
    /// The kind of the object.
    pub kind: ObjectKind,
    /// The object's namespace; null for a user, a node or a shard.
    pub namespace: Option<String>,
    /// The object's name or number. A name of more than 255 bytes ends in a hash.
    pub name: String,
    /// The protocol of a group; else null.
    pub protocol: Option<String>,
    /// The node that watches the series by itself; null if the owner of shard 0 watches the series.
    pub node: Option<u32>,
    /// The watched figure.
    pub series: AlertSeries,
    /// The value of the latest evaluation. A resolved alert has its worst value.
    pub value: f64,
    /// The broker's own words about the cause, in English; null for most series.
    pub detail: Option<String>,
    /// The rule's threshold when the alert fired.
    pub threshold: f64,
    /// The time at which the alert fired, in Unix milliseconds.
    pub fired_ms: u64,
    /// The time at which the alert resolved, in Unix milliseconds.
    pub resolved_ms: Option<u64>,
}

/// The state of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertState {
    /// The object breaks the rule.
    Firing,
    /// The alert fires, but a silence keeps the alert out of the channels.
    Silenced,
    /// The object's node or shard is lost, so nobody can judge the object.
    Suppressed,
    /// The object keeps the rule again. Only notifications and the history have this state.
    Resolved,
    /// A node or a shard breaks the rule now, but the rule has not fired. Only the health has this state.
    Pending,
}

impl Alert {
    pub(crate) fn of(state: &State, is_silenced: bool) -> Alert {
        let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        Alert {
            id: state.id(),
            rule: state.rule.clone(),
            severity: state.severity,
            state: match state.resolved_ms {
                Some(_) => AlertState::Resolved,
                None if state.is_suppressed => AlertState::Suppressed,
                None if is_silenced => AlertState::Silenced,
                None => AlertState::Firing,
            },
            summary: state.sentence(),
            kind: state.object.kind,
            namespace: given(&state.object.namespace),
            name: state.object.name.clone(),
            protocol: given(&state.object.protocol),
            node: if let Assignment::Node(id) = state.assignment { Some(id) } else { None },
            series: state.series,
            value: state.value,
            threshold: state.threshold,
            fired_ms: state.fired_ms,
            resolved_ms: state.resolved_ms,
            detail: given(&state.object.detail),
        }
    }
}

impl State {
    /// Says in English what is wrong.
    pub(super) fn sentence(&self) -> String {
        use AlertSeries::*;
        let object = &self.object;
        let value = (self.value * 10.0).round() / 10.0;
        let subject = match (object.kind, object.namespace.as_str(), self.assignment) {
            (ObjectKind::Node | ObjectKind::Shard, ..) => format!("{} {}", object.kind.as_str(), object.name),
            (ObjectKind::Site, ..) => format!("vhost {:?}", object.name),
            (kind, _, Assignment::Node(node)) => format!("{} {:?} on node {node}", kind.as_str(), object.name),
            (kind, "/", _) => format!("{} {:?}", kind.as_str(), object.name),
            (kind, namespace, _) => format!("{} {:?} in {namespace:?}", kind.as_str(), object.name),
        };
        let detail = match self.series {
            Lag => format!("has a lag of {value}"),
            LagSeconds => format!("is {value} s behind"),
            Members => format!("has a member count of {value}"),
            Backlog => format!("has a backlog of {value}"),
            Unattended => format!("has a backlog of {value} and no consumer"),
            InRate => format!("gets {value} messages a second"),
            TrafficPercent => format!("has {value} % of yesterday's traffic"),
            DeadLetters => format!("got new dead letters: {value}"),
            QueueDrops => format!("dropped or refused messages: {value}"),
            NodeDrops => format!("dropped messages: {value}. Its log names the objects and the reasons"),
            SqlJobFailed => "has failed".to_owned(),
            SqlJobWaiting => "does not run".to_owned(),
            TriggerStopped | WebhookStopped => "has stopped".to_owned(),
            TriggerLost => format!("lost records to retention: {value}"),
            WebhookFailing => "gets no success from its endpoint".to_owned(),
            LinkLag => format!("is {value} s behind its source"),
            LinkBroken => "does not work".to_owned(),
            LinkMissed => format!("lost records to the source's retention: {value}"),
            LinkIncidents => format!("has losses or divergences that nobody has accepted: {value}"),
            LinkSplit => "is split: it joins two home sites, or a home site that has gone back in time".to_owned(),
            Orphans => format!("has records that its home site lacks: {value}"),
            ShardUnserved => "has no serving node".to_owned(),
            TakeOvers => format!("changed its owner {value} times in ten minutes"),
            NodeLost => "is lost".to_owned(),
            Throttled => "is throttled".to_owned(),
            DiskPercent => format!("has used {value} % of its disk"),
            DiskHoursLeft => format!("will fill its disk in {value} hours"),
            DiskFull => "has a full disk, and refuses publishes".to_owned(),
            BucketFailing => "cannot use the bucket".to_owned(),
            ExpiryHeld => "has a clock far ahead of its data, as after a long stop. Expiry resumes within an hour, so \
                correct a wrong clock now"
                .to_owned(),
            LogStoresFailing => format!("cannot use {value} of its log stores"),
            PeerUnhealthy => "is away, lags or has a full disk; see `polylog node peers`".to_owned(),
            PeerUnavailableBytes => format!("lacks {value} bytes of files that no reachable peer has"),
            FailureTolerance => format!("finds that the cluster can lose {value} more machines"),
            BackupAge | InstantAge => format!("has no backup of the last {value} s"),
            CertificateDaysLeft => format!("has a certificate with {value} days left"),
            ShardZeroUnreachable => "cannot reach shard 0".to_owned(),
            LoginsFailing => "cannot verify some logins".to_owned(),
            NodeDegraded => "is degraded".to_owned(),
            DamagedFiles => format!("has found damaged files: {value}"),
            LogStoresUnused => "does not use all its log stores yet".to_owned(),
            PoolEmpty => "is served outside its pool".to_owned(),
            UnreadNamespaces => format!("gets no figures for the alert rules from {value} of the namespaces"),
        };
        let colon = if object.detail.is_empty() { "" } else { ": " };
        format!("{subject} {detail}{colon}{}", object.detail)
    }
}
