// SPDX-License-Identifier: Apache-2.0
//! The node's side of alerts: the services that the node supplies, and the board that the node keeps.
//!
//! Owns: the choice between memory and documents. Must not know: how a round runs.

use super::formats::Post;
use super::history::{Entries, Resolved};
use super::machine::{Assignment, State};
use super::metrics::{AlertLevels, Readings};
use super::store::{Channel, Deliveries, Stored};
use super::verdict::HealthWord;
use crate::admin::Result;
use crate::log_stores::NodeLogStores;
use kernel::auth::documents::Documents;
use kernel::auth::registry::Change;
use kernel::telemetry::drops::Drops;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The services that alerts need from the node.
pub trait Outlet: Send + Sync {
    fn board(&self) -> &Mutex<Board>;

    /// The cluster's id, and the scheme and host of the console.
    fn identity(&self) -> (&str, &str);

    /// The name that the operator has given the cluster, or else its id.
    fn cluster_name(&self) -> String;

    /// The node's own facts, apart from its certificates and its throttled users.
    fn details(&self) -> Later<'_, Result<NodeDetails>>;

    /// Encrypts a text with the master key. Only [`Outlet::open`] with the same `purpose` returns the text.
    fn seal(&self, purpose: &str, text: &str) -> Result<String>;

    fn open(&self, purpose: &str, sealed: &str) -> Option<String>;

    /// Checks the form of an address, and returns its host. The error does not repeat the address.
    fn host_of(&self, url: &str) -> std::result::Result<String, String>;

    /// Asks the egress guard about the host's present addresses. A name that does not resolve now passes.
    fn judge<'a>(&'a self, url: &'a str) -> Later<'a, std::result::Result<(), String>>;

    /// Starts the request at once, through the egress guard. Yields the status and the start of the answer.
    fn post(&self, post: Post) -> Later<'static, std::result::Result<(u16, Vec<u8>), String>>;

    /// Stores the changes, and gives up soon. The next round offers the same changes again.
    fn store(&self, changes: Vec<Change>) -> Later<'_, ()>;
}

/// The facts that only the node itself knows. `None` means that the node has no such part.
#[derive(Clone, Debug, Default)]
pub struct NodeDetails {
    /// The free bytes and the size of the data directory's file system.
    pub disk_bytes: Option<(u64, u64)>,
    pub is_disk_full: bool,
    pub bucket_problem: Option<String>,
    /// Names the shards that are damaged, stand still or are out of reach.
    pub shard_problem: Option<String>,
    /// Why the identity provider or the HTTP back end gives no usable answer.
    pub login_problem: Option<String>,
    pub is_expiry_held: bool,
    pub log_stores: NodeLogStores,
    pub backup_age_s: Option<u64>,
    pub instant_age_s: Option<u64>,
    /// The earliest expiry among the listeners' certificates, in Unix milliseconds.
    pub certificate_expiry_ms: Option<u64>,
    /// The node lacks links or a current catalog.
    pub is_unfit: bool,
    pub throttled_users: Vec<Arc<str>>,
    /// The drops of each shard on this node.
    pub drops: Vec<Drops>,
}

/// The memory of this node's watches. The board is ahead of the documents while writes fail.
#[derive(Default)]
pub struct Board {
    pub(super) duties: BTreeMap<Assignment, Posted>,
    pub(super) deliveries: BTreeMap<String, Deliveries>,
    pub(super) outcomes: [u64; 3],
    /// The latest verdict of each other cluster, or the reason for its lack, by the console's URL.
    pub clusters: BTreeMap<String, std::result::Result<HealthWord, String>>,
}

#[derive(Default)]
pub(super) struct Posted {
    pub states: Vec<State>,
    pub unstored: Entries,
    pub readings: Vec<Readings>,
    pub left_out: u64,
}

impl Board {
    /// The alerts of each duty of this node, with their latest values.
    pub(crate) fn states(&self) -> Vec<(Assignment, Vec<State>)> {
        self.duties.iter().map(|(assignment, posted)| (*assignment, posted.states.clone())).collect()
    }

    /// The resolved alerts, including those that this node has not stored yet.
    pub(crate) fn history(&self, documents: &Documents) -> Vec<State> {
        let mut entries = Resolved::all(documents);
        entries.extend(self.duties.values().flat_map(|posted| posted.unstored.clone()));
        entries.into_values().map(|Resolved(state)| state).collect()
    }

    /// The newer of the stored outcomes and this node's outcomes.
    pub(crate) fn deliveries(&self, documents: &Documents, name: &str, channel: &Channel) -> Deliveries {
        let known = Deliveries::find(documents, name).into_iter().chain(self.deliveries.get(name).cloned());
        let newest = known.filter(|it| it.version == channel.version()).max_by_key(Deliveries::latest_ms);
        newest.unwrap_or_else(|| Deliveries { version: channel.version().to_owned(), ..Deliveries::default() })
    }

    pub fn levels(&self) -> AlertLevels {
        let states = self.duties.values().flat_map(|posted| &posted.states);
        AlertLevels {
            readings: self.duties.values().flat_map(|posted| posted.readings.clone()).collect(),
            firing: states.filter(|state| state.resolved_ms.is_none()).map(|state| state.severity).collect(),
            left_out: self.duties.values().map(|posted| posted.left_out).sum(),
            outcomes: self.outcomes,
        }
    }

    /// The outcomes whose stored copies tell another story.
    pub(super) fn changes(&mut self, documents: &Documents, channels: &BTreeMap<String, Channel>) -> Vec<Change> {
        self.deliveries.retain(|name, own| channels.get(name).is_some_and(|channel| channel.version() == own.version));
        let story = |it: &Deliveries| (it.version.clone(), it.is_failing(), it.error.clone());
        let is_news = |(name, own): &(&String, &Deliveries)| {
            let stored = Deliveries::find(documents, name);
            stored.is_none_or(|stored| stored.latest_ms() < own.latest_ms() && story(&stored) != story(own))
        };
        self.deliveries.iter().filter(is_news).map(|(name, own)| own.put(name)).collect()
    }
}
