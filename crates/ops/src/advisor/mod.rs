// SPDX-License-Identifier: Apache-2.0
//! The advisor: pure functions from gathered facts to findings. `admin/advice.rs` gathers the facts.
//!
//! | file | judges |
//! |---|---|
//! | [`load`] | skew between nodes and partitions, and oversize partitions |
//! | [`usage`] | unused topics, queues and groups |
//! | [`groups`] | lag near retention, idle members, repeated rebalances |
//! | [`lag_cause`] | the reason why one group lags |
//! | [`clients`] | the habits of clients |
//! | [`exposure`] | the default user, listeners without TLS, a missing backup, an old key |
//! | [`peers`] | the machines of a replicated cluster |
//! | [`log_stores`] | a failing log store, and a log with one copy |
//! | [`links`] | links in trouble or without TLS, and orphans |
//!
//! Owns: the thresholds, the shapes and the order of findings. Must not know: rights, shards, clocks.
//! Invariant: a finding repeats only names from its facts, and its sentences hold no name at all.

pub mod clients;
mod command;
pub mod exposure;
pub mod groups;
pub mod lag_cause;
pub mod links;
pub mod load;
pub mod log_stores;
pub mod peers;
pub mod usage;

use crate::alerts::ClusterHealth;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An answer keeps the heaviest findings of each code, and counts the others.
pub const FINDINGS_PER_CODE_MAX: usize = 20;

/// The findings about everything that the user may see.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Advice {
    /// The verdict of the alert rules, as in `/v1/health`.
    #[serde(default)]
    pub health: ClusterHealth,
    /// The most severe finding comes first. Each code has at most 20 findings.
    pub findings: Vec<Finding>,
    /// The number of further findings, by code.
    pub omitted: BTreeMap<String, u64>,
    /// The checks that did not cover everything.
    pub unchecked: Vec<Unchecked>,
}

/// One thing that deserves a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The check.
    pub code: Code,
    /// The urgency.
    pub severity: Severity,
    /// The subject.
    pub object: Object,
    /// The measurement, in English.
    pub evidence: String,
    /// The numbers of the evidence. Each name ends with its unit.
    #[serde(rename = "figures")]
    pub stats: BTreeMap<String, u64>,
    /// The cure, in English.
    pub remedy: String,
    /// The change in the client or in the settings file, if no command can make the change.
    pub change: Option<String>,
    /// A line for a shell. Beside a `change`, the command applies the change, or finds or limits the client.
    pub command: String,
    /// Orders the findings of one code.
    #[serde(skip)]
    weight: u64,
}

/// A check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// Retention will soon delete records that a group has not read.
    LagNearRetention,
    /// A listener on a public address serves without TLS.
    PlaintextListener,
    /// A link is broken, far behind or overtaken by retention, or both of its sites are home.
    #[serde(rename = "link_trouble")]
    LinkProblem,
    /// This site has records that the home site lacks.
    Orphans,
    /// A link leaves the machine without TLS.
    PlaintextLink,
    /// The site uses mirrors, but none covers this namespace.
    Unmirrored,
    /// No administrator could log in at this standby site from another machine.
    NoStandbyAdministrator,
    /// A log store fails, or the log has only one store.
    WeakLog,
    /// A machine of a replicated cluster is away, lags, lacks files or has a full disk.
    WeakReplication,
    /// A replicated cluster cannot write or read the segments in its bucket.
    BucketFailing,
    /// A machine has found damaged files on its disk.
    DamagedFiles,
    /// A node's `cluster.peers` differs from the cluster's peers.
    StalePeers,
    /// The user `guest` exists.
    GuestExists,
    /// No bucket holds a copy of the data.
    NoBackup,
    /// The encryption key is older than a year.
    OldKey,
    /// One node carries more than its share of the traffic.
    NodeSkew,
    /// One partition gets far more records than the others.
    PartitionSkew,
    /// A partition holds 100 GiB or more.
    OversizePartition,
    /// A group rebalances again and again.
    RepeatedRebalances,
    /// Clients with one id push each other out.
    SharedClientId,
    /// A client connects anew for each message.
    ConnectionPerMessage,
    /// A producer asks for no acknowledgements.
    NoAcks,
    /// A consumer has no prefetch limit.
    UnlimitedPrefetch,
    /// A consumer asks for each message instead of subscribing.
    Polling,
    /// A fast producer sends each record alone.
    TinyBatches,
    /// A group has more members than partitions.
    IdleMembers,
    /// Nobody writes or reads a topic.
    UnusedTopic,
    /// Nobody writes or reads a queue.
    UnusedQueue,
    /// A group has had no members for long.
    UnusedGroup,
}

/// The urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Records or passwords are in danger now.
    Serious,
    /// The finding costs capacity or safety.
    Warning,
    /// The finding is waste, and may be intended.
    Notice,
}

/// The subject of a finding.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Object {
    /// The kind.
    pub kind: ObjectKind,
    /// The name. A client without a name of its own goes by its address.
    pub name: String,
    /// The namespace; null for an object of the whole broker.
    pub namespace: Option<String>,
    /// The protocol of a group, a client or a listener.
    pub protocol: Option<String>,
    /// The user of a client.
    pub user: Option<String>,
    /// The topic in which a group has its trouble.
    pub topic: Option<String>,
    /// The id of one open connection of a client.
    pub connection_id: Option<u64>,
}

/// The kind of a finding's subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObjectKind {
    /// A node, named by its id, or by its address among the peers.
    Node,
    /// A listener, named by its address.
    Listener,
    /// The node's storage, named by its mode.
    Storage,
    /// A user.
    User,
    /// A topic.
    Topic,
    /// A queue.
    Queue,
    /// A consumer group.
    Group,
    /// The connections with one name, user and address.
    Client,
    /// A session that outlives its connections, named by its client id.
    Session,
    /// A link to another site or broker.
    Link,
    /// A namespace at this site.
    Site,
}

/// A check that did not cover everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Unchecked {
    /// The reason.
    pub gap: Gap,
    /// The check.
    pub code: Code,
}

/// The reason why a check did not cover everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Gap {
    /// A shard or a node did not answer.
    Unavailable,
    /// The node has not watched for long enough.
    History,
    /// The check stopped at its bound on objects or time.
    Bound,
    /// The user's tags do not admit the check.
    Right,
}

/// A value of [`Code`], [`Severity`] or [`ObjectKind`] as `/v1` spells it.
pub fn word(value: &impl Serialize) -> String {
    serde_json::json!(value).as_str().unwrap_or_default().to_owned()
}

impl Object {
    pub fn global(kind: ObjectKind, name: impl ToString) -> Object {
        let name = name.to_string();
        Object { kind, name, namespace: None, protocol: None, user: None, topic: None, connection_id: None }
    }

    pub fn within(kind: ObjectKind, namespace: &str, name: &str) -> Object {
        Object { namespace: Some(namespace.to_owned()), ..Object::global(kind, name) }
    }

    pub fn group(namespace: &str, protocol: &str, id: &str) -> Object {
        Object { protocol: Some(protocol.to_owned()), ..Object::within(ObjectKind::Group, namespace, id) }
    }
}

impl Finding {
    /// The first figure orders the findings of the code.
    fn new(code: Code, severity: Severity, object: Object, stats: &[(&str, u64)], evidence: String) -> Finding {
        let weight = stats.first().map_or(0, |(_, value)| *value);
        let stats = stats.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        Finding {
            code,
            severity,
            object,
            evidence,
            stats,
            remedy: Default::default(),
            change: None,
            command: Default::default(),
            weight,
        }
    }

    fn mended(self, remedy: &str, command: String) -> Finding {
        Finding { remedy: remedy.to_owned(), command, ..self }
    }

    fn changing(self, change: &str) -> Finding {
        Finding { change: Some(change.to_owned()), ..self }
    }
}

/// Collects findings in bounded memory.
#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    by_code: BTreeMap<Code, Kept>,
    unchecked: BTreeSet<Unchecked>,
}

#[derive(Default, Serialize, Deserialize)]
struct Kept {
    /// Weights with their findings, heaviest first.
    heaviest: Vec<(u64, Finding)>,
    omitted: u64,
}

impl Report {
    pub fn add(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            let kept = self.by_code.entry(finding.code).or_default();
            let weight = finding.weight;
            kept.heaviest.insert(kept.heaviest.partition_point(|(known, _)| *known >= weight), (weight, finding));
            if kept.heaviest.len() > FINDINGS_PER_CODE_MAX {
                kept.heaviest.pop();
                kept.omitted += 1;
            }
        }
    }

    /// Adds the report of another node.
    pub fn join(&mut self, other: Report) {
        self.unchecked.extend(other.unchecked);
        for (code, Kept { heaviest, omitted }) in other.by_code {
            self.by_code.entry(code).or_default().omitted += omitted;
            self.add(heaviest.into_iter().map(|(weight, finding)| Finding { weight, ..finding }));
        }
    }

    pub fn lacks(&mut self, gap: Gap, codes: &[Code]) {
        self.unchecked.extend(codes.iter().map(|&code| Unchecked { gap, code }));
    }

    pub fn finish(self) -> Advice {
        let mut advice = Advice { unchecked: self.unchecked.into_iter().collect(), ..Advice::default() };
        for (code, Kept { heaviest, omitted }) in self.by_code {
            advice.findings.extend(heaviest.into_iter().map(|(_, finding)| finding));
            if omitted > 0 {
                advice.omitted.insert(word(&code), omitted);
            }
        }
        advice.findings.sort_by_key(|finding| finding.severity);
        advice
    }
}
