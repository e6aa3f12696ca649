// SPDX-License-Identifier: Apache-2.0
//! The requests and answers about links and sites.

use super::verification::LinkVerification;
use crate::admin::kept::KeptTopic;
use crate::admin::listing::Row;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The purpose of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LinkKind {
    /// Keeps a whole namespace at two sites, of which one is the home site.
    Mirror,
    /// Copies topics between two sites that both accept writes.
    Copy,
    /// Imports topics and group positions from Apache Kafka.
    Kafka,
    /// Imports topics and group positions from Apache RocketMQ.
    RocketMq,
    /// Moves the messages of queues from or to RabbitMQ.
    RabbitMq,
    /// Forwards messages from or to another MQTT broker.
    Mqtt,
}

/// The way that records travel, as seen from this site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkDirection {
    /// From the other side to this site.
    In,
    /// From this site to the other side.
    Out,
    /// Both ways.
    Both,
}

/// The state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// Both sites believe that they are home. An operator must choose.
    Split,
    /// The link does not work, and tries again by itself.
    Broken,
    /// The link has not reached the other side yet, or waits for the other site to dial.
    Connecting,
    /// The link works, and has not yet been level with its source.
    CatchingUp,
    /// A switch or a cut-over is under way.
    Switching,
    /// An administrator has paused the link.
    Paused,
    /// The link works.
    Running,
    /// Both sites are mirrors of a third site, so the link has nothing to carry.
    Idle,
    /// The import has been cut over.
    Finished,
}

/// A namespace's role at one site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteRole {
    /// The site serves clients.
    #[serde(rename = "home")]
    Primary,
    /// The site refuses clients while the home moves.
    Stopped,
    /// Only a link changes the namespace.
    Mirror,
}

/// An order that a link has yet to carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkOrder {
    /// The home moves, or the import drains its source and finishes.
    Switch,
    /// The import finishes without its source.
    Promote,
}

/// The definition of a link. A change keeps every absent field. An empty text removes an optional text.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkDefinition {
    /// A new link needs a kind, which never changes.
    pub kind: Option<LinkKind>,
    /// The default is `in`. For a mirror, `in` makes this site the mirror at the first contact.
    pub direction: Option<LinkDirection>,
    /// Up to 16 texts `HOST:PORT`, which the link tries in turn. Null in an answer if the other site dials.
    pub addresses: Option<Vec<String>>,
    /// The namespace or vhost at the other side. The default at another site is the local name.
    pub remote_namespace: Option<String>,
    /// The user at the other side.
    pub remote_user: Option<String>,
    /// That user's password. Always null in an answer.
    pub remote_password: Option<String>,
    /// Kafka's SASL mechanism: `PLAIN`, which is the default, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: Option<String>,
    /// The link uses TLS. The default is true, unless every address is on loopback.
    pub tls: Option<bool>,
    /// The authorities to trust, as PEM. The default is the system's authorities.
    pub tls_ca: Option<String>,
    /// The name that the other side's certificate must have. The default is the address's host.
    pub tls_server_name: Option<String>,
    /// The certificate chain that this side shows, as PEM.
    pub tls_certificate: Option<String>,
    /// The key of that certificate, as PEM. Always null in an answer.
    pub tls_key: Option<String>,
    /// The user whose rights and quotas apply at this site. The default is the caller; the operator has every right.
    pub local_user: Option<String>,
    /// For a copy or an import: names, in which `*` stands for any text. A copy also takes `LOCAL=REMOTE`.
    pub topics: Option<Vec<String>>,
    /// For an import: the groups whose positions follow. The default is `*`.
    pub groups: Option<Vec<String>>,
    /// For a copy: a record crosses at most this many links. The default is 1.
    pub hops_max: Option<u32>,
    /// For RabbitMQ: names, or `LOCAL=REMOTE`.
    pub queues: Option<Vec<String>>,
    /// For RabbitMQ: the unacknowledged messages of each queue. The default is 256.
    pub prefetch: Option<u16>,
    /// For MQTT: topic filters, without the prefixes.
    pub filters: Option<Vec<String>>,
    /// For MQTT: the start of each topic name at this site.
    pub local_prefix: Option<String>,
    /// For MQTT: the start of each topic name at the other broker.
    pub remote_prefix: Option<String>,
    /// For MQTT: 0, 1 or 2. The default is 1.
    pub qos: Option<u32>,
    /// For MQTT: the id of the bridge's session at the other broker.
    pub client_id: Option<String>,
    /// For MQTT: `3.1.1` or `5`, which is the default.
    pub mqtt_version: Option<String>,
    /// A new link starts paused. Always null in an answer.
    pub paused: Option<bool>,
}

/// A link with its status. The counts begin at 0 when the namespace's shard opens.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Link {
    /// The namespace.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// The purpose.
    pub kind: LinkKind,
    /// The present direction. A mirror's direction follows the home.
    pub direction: LinkDirection,
    /// The other site dials, and holds the definition.
    pub accepted: bool,
    /// The state.
    pub state: LinkState,
    /// The time for which the state has been the same.
    pub state_ms: u64,
    /// The source has recently answered about every object, the target has all that it showed, and no incident blocks.
    #[serde(default)]
    pub caught_up: bool,
    /// While `caught_up`: the target holds everything that the source held this long ago.
    pub evidence_age_ms: Option<u64>,
    /// The reason why the link has not caught up, or why its ordered switch has not begun.
    pub waiting_for: Option<String>,
    /// The time for which the link has not been caught up.
    #[serde(default)]
    pub waiting_ms: u64,
    /// The losses and divergences, the oldest first. They survive restarts.
    #[serde(default)]
    pub incidents: Vec<LinkIncident>,
    /// The latest verification since the namespace's shard opened.
    pub verification: Option<LinkVerification>,
    /// The reason for `broken` or `split`, with what to do.
    pub error: Option<String>,
    /// A fault that stops only a part of the link, such as one topic.
    pub warning: Option<String>,
    /// The latest error, even if the link has recovered.
    pub last_error: Option<String>,
    /// The time of that error, in Unix milliseconds.
    pub last_error_ms: Option<u64>,
    /// For an import: every topic has been cut over.
    #[serde(default)]
    pub cut_over: bool,
    /// The order that is under way.
    pub order: Option<LinkOrder>,
    /// The target holds everything that the source held this long ago; null if unknown.
    pub lag_ms: Option<u64>,
    /// The records that the target lacks; null if unknown.
    pub lag_records: Option<u64>,
    /// The records that arrived.
    pub records_in: u64,
    /// The records that left.
    pub records_out: u64,
    /// The bytes that arrived.
    pub bytes_in: u64,
    /// The bytes that left.
    pub bytes_out: u64,
    /// The records that the source's retention removed before the link had carried them, until an acceptance.
    pub missed_records: u64,
    /// The time of the latest such loss, in Unix milliseconds.
    pub missed_at_ms: Option<u64>,
    /// The records that the link has dropped because the target cannot take them, until an acceptance.
    #[serde(default)]
    pub dropped_records: u64,
    /// For an import: up to 4 records that this broker cannot store. Each stops its partition until a skip.
    #[serde(default)]
    pub refused: Vec<LinkRecord>,
    /// For an import: every record that an operator has skipped, the oldest skip first.
    #[serde(default)]
    pub skipped: Vec<LinkRecord>,
    /// For MQTT: the retained messages at the last comparison; null before that.
    pub retained: Option<LinkRetained>,
    /// The number of topics and queues that the link carries.
    pub part_count: u64,
    /// Up to 20 topics and queues, the most lagging ones first.
    pub parts: Vec<LinkPart>,
    /// For a mirror: the namespace's role at this site.
    pub role: Option<SiteRole>,
    /// For a mirror: the term at this site, which grows with every move of the home.
    pub term: Option<u64>,
    /// The other site, as the last contact showed it.
    pub other_site: Option<OtherSite>,
    /// The definition, without its secrets.
    pub definition: LinkDefinition,
    /// The time of the creation, in Unix milliseconds.
    pub created_at_ms: u64,
}

impl Row for Link {
    const PLURAL: &'static str = "links";
    const KEY: &'static [&'static str] = &["namespace", "name"];
}

/// The kind of an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkIncidentKind {
    /// The source removed records before the link had carried them.
    Lost,
    /// The link has dropped records that the target cannot take.
    Dropped,
    /// The source no longer continues what the link has carried.
    Diverged,
    /// A verification found a difference.
    Differs,
}

/// A loss or a divergence, which stays open until an operator accepts it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LinkIncident {
    /// Grows with each occurrence.
    pub id: u64,
    /// The kind.
    pub kind: LinkIncidentKind,
    /// Such as `topic orders, partition 0`.
    pub object: String,
    /// The records of all occurrences; null if nobody can count them.
    pub record_count: Option<u64>,
    /// The latest occurrence, with what to do.
    pub detail: String,
    /// The time of that occurrence, in Unix milliseconds.
    pub at_ms: u64,
    /// An operator has accepted the incident.
    pub accepted: bool,
    /// The incident keeps the link from counting as caught up.
    pub blocking: bool,
}

/// Accepts a link's incidents.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkAcceptance {
    /// The highest `id` that the caller has seen. Later incidents stay open.
    pub up_to: u64,
}

/// The retained messages that match a bridge's filters.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LinkRetained {
    /// The count at the other broker.
    pub remote: u64,
    /// The count at this broker.
    pub local: u64,
    /// The topics whose values differ.
    pub different: u64,
}

/// The lag of one topic or queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LinkPart {
    /// The name.
    pub name: String,
    /// The records that the target lacks.
    pub lag_records: u64,
}

/// A record of an import's source that this broker cannot store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LinkRecord {
    /// The topic's name at the source.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset at the source.
    pub offset: u64,
    /// 1, or the offsets of a whole batch whose records cannot be told apart.
    pub offset_count: u64,
    /// The reason why this broker cannot store the record.
    pub reason: String,
}

/// Names one of a link's `refused` records.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkSkip {
    /// The topic's name at the source.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset at the source.
    pub offset: u64,
}

/// The site at the other end of a link.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OtherSite {
    /// The site's id.
    pub id: String,
    /// The version of Polylog there.
    pub version: String,
    /// For a mirror: the role there.
    pub role: Option<SiteRole>,
    /// For a mirror: the term there.
    pub term: Option<u64>,
}

/// Moves a mirror's home, or cuts an import over. A repeat never moves the home back.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkSwitch {
    /// The other site becomes the home. By default, the answering site becomes the home.
    pub away: Option<bool>,
    /// Leaves the quick verification out. The link must still have caught up.
    pub skip_verify: Option<bool>,
}

/// Makes this site the home without a word from the other side.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Promotion {
    /// Must be true: the records that this site lacks stay behind.
    pub force: Option<bool>,
}

/// A namespace at this site.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Site {
    /// The namespace.
    pub namespace: String,
    /// The role at this site.
    pub role: SiteRole,
    /// Grows with every move of the home; 0 if the namespace has never had a mirror.
    pub term: u64,
    /// The id of this site.
    pub site_id: String,
    /// The id of the term's home site; null in term 0.
    pub home_site_id: Option<String>,
    /// At most this many records of a former term exist only at this site.
    pub orphan_records: u64,
    /// At a mirror: up to 100 users of the namespace that no link has carried, and that only this site has.
    #[serde(default)]
    pub local_users: Vec<String>,
    /// The topics that the mirror has set aside.
    pub kept_topics: Vec<KeptTopic>,
}

impl Link {
    /// The incidents that no operator has accepted.
    pub fn open_incidents(&self) -> impl Iterator<Item = &LinkIncident> {
        self.incidents.iter().filter(|incident| !incident.accepted)
    }

    /// `waiting_for`, unless the error or the warning says the same.
    pub fn further_reason(&self) -> Option<&str> {
        let is_told = |reason: &str| self.error.iter().chain(&self.warning).any(|text| text.starts_with(reason));
        self.waiting_for.as_deref().filter(|reason| !is_told(reason))
    }

    /// The lag, or the time without evidence if that is longer. An unknown lag therefore never passes for 0.
    pub fn behind_ms(&self) -> u64 {
        self.waiting_ms.max(self.lag_ms.unwrap_or(0))
    }

    /// True if the link sends its password and its records in clear text beyond this machine.
    pub fn is_exposed(&self) -> bool {
        let mut addresses = self.definition.addresses.iter().flatten();
        self.definition.tls == Some(false) && !addresses.all(|address| super::definitions::is_loopback(address))
    }
}
