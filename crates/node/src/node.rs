// SPDX-License-Identifier: Apache-2.0
//! State shared by the threads of a running node.
//!
//! Owns: only the wiring, which `docs/internals/threads.md` illustrates.

use crate::access::connection_limits::ConnectionLimits;
use crate::access::logins::Logins;
use crate::bucket::replica::Replica;
use crate::bucket::tiering::Tiering;
use crate::egress::{Client, Guard};
use crate::encryption::Encryption;
use crate::heads::Heads;
use crate::net::fetch_memory::FetchMemory;
use crate::net::loops::Loops;
use crate::net::mailboxes::Mailboxes;
use crate::own_records::state::OwnRecords;
use crate::peers::forwarding::{BLIND, Forwarding};
use crate::peers::requests::PeerRequests;
use crate::peers::{Peers, STRANDED};
use crate::process::clock::Clock;
use crate::process::failure::Failure;
use crate::process::supervisor::Supervisor;
use crate::quotas::Usage;
use crate::settings::Loaded;
use crate::settings::central::{Current, Effective};
use crate::shards::damage::Damage;
use crate::shards::jobs::{HeldRead, Jobs};
use crate::shards::mailbox::ShardMailbox;
use crate::shards::read_budget::ReadBudget;
use crate::shards::table::ShardTable;
use crate::shards::wal_thread::WalQueue;
use crate::upgrade::Upgrade;
use crate::validation::{DeferralTurns, SchemaCache};
use arc_swap::ArcSwap;
use kernel::telemetry::refusal::Requester;
use kernel::{Catalog, Shard};
use model::ShardId;
use model::format::FormatGate;
use ops::{Health, Metrics};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};

/// Handles to all parts of a running node.
pub struct Node {
    pub heads: Heads,
    pub settings: Effective,
    /// The newest stored format that the operator has allowed.
    pub format: FormatGate,
    pub upgrade: Upgrade,
    pub encryption: Arc<Encryption>,
    pub clock: Clock,
    pub metrics: Arc<Metrics>,
    pub health: Arc<Health>,
    pub failure: Failure,
    pub damage: Damage,
    pub own_records: OwnRecords,
    pub mailboxes: Mailboxes,
    pub fetch_memory: Arc<FetchMemory>,
    /// Set in a cluster, where every command goes through the router, even to a local shard.
    pub forwarding: OnceLock<Arc<Forwarding>>,
    /// The latest published catalog, against which heads resolve names.
    pub catalog: ArcSwap<Catalog>,
    pub shards: ShardTable,
    pub wal: WalQueue,
    /// One thread for blob writes, deletions, computations and WAL slot preparation.
    pub background: Jobs,
    /// A small pool for blob reads.
    pub cold_reads: Jobs,
    pub read_budget: parking_lot::Mutex<ReadBudget<HeldRead>>,
    /// One thread for scans inside batches, so decompression bombs delay only other scans.
    pub scans: Jobs,
    /// Set for tiered storage, before any shard runs.
    pub tiering: OnceLock<Tiering>,
    /// Runs all tasks except connections.
    pub runtime: tokio::runtime::Handle,
    pub usage: Usage,
    pub schemas: Arc<SchemaCache>,
    pub(crate) deferral_turns: DeferralTurns,
    /// Set for replicated storage, before the node joins its cluster.
    pub replica: OnceLock<Arc<Replica>>,
    /// Set once the node has joined a cluster.
    pub peers: OnceLock<Arc<Peers>>,
    pub peer_requests: Arc<PeerRequests>,
    /// Set before any listener accepts a client.
    pub administration: OnceLock<Arc<dyn ops::admin::host::Host>>,
    pub visitors: crate::net::visitors::Visitors,
    pub loops: Loops,
    pub logins: Logins,
    /// The way out to addresses that users chose.
    pub egress: Client,
    /// Makes the supervisor of links look at the definitions now.
    pub links_are_due: tokio::sync::Notify,
    pub sql_worker: Arc<Supervisor>,
    pub connection_limits: Arc<ConnectionLimits>,
}

/// The parts that exist before recovery.
pub struct Parts {
    pub loaded: Loaded,
    pub clock: Clock,
    pub metrics: Arc<Metrics>,
    pub health: Arc<Health>,
    pub failure: Failure,
    pub runtime: tokio::runtime::Handle,
    pub loops: Loops,
    pub fetch_bytes_max: u64,
    pub schemas: Arc<SchemaCache>,
    /// The default, until the storage is open.
    pub encryption: Arc<Encryption>,
}

impl Node {
    /// Makes one mailbox for each shard. `None` leaves the mailbox without its shard.
    pub fn new(parts: Parts, upgrade: Upgrade, logins: Logins, shards: Vec<Option<Shard>>) -> Arc<Node> {
        let fetch_memory = FetchMemory::new(parts.fetch_bytes_max, parts.metrics.clone());
        let peer_requests = Arc::new(PeerRequests::new(parts.metrics.clone()));
        Arc::new_cyclic(|node| Node {
            egress: egress_client(&parts.loaded, node.clone()),
            sql_worker: Arc::new(Supervisor::new(&parts.loaded.settings, parts.metrics.clone())),
            heads: parts.loaded.heads,
            settings: Effective::new(parts.loaded),
            clock: parts.clock,
            metrics: parts.metrics,
            health: parts.health,
            failure: parts.failure,
            damage: Damage::default(),
            administration: OnceLock::new(),
            visitors: Default::default(),
            links_are_due: Default::default(),
            own_records: OwnRecords::default(),
            mailboxes: Mailboxes::new(fetch_memory.clone()),
            fetch_memory,
            forwarding: OnceLock::new(),
            replica: OnceLock::new(),
            catalog: ArcSwap::from_pointee(Catalog::default().with_format(upgrade.format.clone())),
            format: upgrade.format.clone(),
            upgrade,
            encryption: parts.encryption,
            shards: ShardTable::new(shards),
            wal: WalQueue::default(),
            background: Jobs::default(),
            cold_reads: Jobs::default(),
            read_budget: parking_lot::Mutex::default(),
            scans: Jobs::default(),
            tiering: OnceLock::new(),
            runtime: parts.runtime,
            usage: Usage::default(),
            schemas: parts.schemas,
            deferral_turns: DeferralTurns::new(crate::process::machine::processors()),
            peers: OnceLock::new(),
            peer_requests,
            loops: parts.loops,
            logins,
            connection_limits: Arc::default(),
        })
    }

    /// Publishes a shard's part of the catalog, with the live settings in that part. Returns the previous catalog.
    pub(crate) fn merge_catalog(&self, part: &Catalog) -> Arc<Catalog> {
        let before = self.catalog.rcu(|catalog| catalog.merged(part));
        if !Arc::ptr_eq(&before.access, &self.catalog.load().access) {
            self.newest_settings();
        }
        before
    }

    /// The settings under the newest revision that the catalog holds.
    pub fn newest_settings(&self) -> Arc<Current> {
        self.settings.refresh(|| self.catalog.load().access.documents.clone())
    }

    /// The router of a cluster member.
    pub fn router(&self) -> &Forwarding {
        self.forwarding.get().expect("a node joins its cluster before it takes a shard")
    }

    /// The fetch memory that one shard may use in its next drain without a reservation.
    pub fn spare_bytes(&self) -> u64 {
        let window_bytes = self.forwarding.get().map_or(u64::MAX, |forwarding| forwarding.window_bytes());
        self.fetch_memory.spare_bytes().min(window_bytes)
            / self.shards.held_count.load(std::sync::atomic::Ordering::Relaxed).max(1) as u64
    }

    /// The reason why this member of a cluster cannot serve new clients, if there is one.
    pub fn unfitness(&self) -> Option<&'static str> {
        if self.catalog.load().nodes().is_stranded() {
            return Some(STRANDED);
        }
        self.forwarding.get().is_some_and(|forwarding| forwarding.is_blind()).then_some(BLIND)
    }

    /// Checks that the node's users and grants are current. Only the operator's token needs no such check.
    ///
    /// # Errors
    /// The reason for the client, which may try another node. The refusal is in the log.
    pub fn check_logins(&self, address: IpAddr, protocol: &str) -> Result<(), &'static str> {
        if !self.forwarding.get().is_some_and(|forwarding| forwarding.is_blind()) {
            return Ok(());
        }
        let requester = Requester { address: Some(address), protocol: Some(protocol), ..Requester::default() };
        requester.refused("login", "cluster.advertise", BLIND);
        Err(BLIND)
    }

    /// Names the shards that are damaged or stand still, with the reasons.
    pub fn problem(&self) -> Option<String> {
        self.shards
            .iter()
            .filter_map(|mailbox| mailbox.problem.lock().clone())
            .chain(self.damage.describe(&self.metrics))
            .chain(self.damage.describe_spill_error())
            .reduce(|all, next| format!("{all}; {next}"))
    }

    /// Returns a shard's mailbox, if the shard exists.
    pub fn shard(&self, shard: ShardId) -> Option<&ShardMailbox> {
        self.shards.get(shard.0 as usize)
    }
}

fn egress_client(loaded: &Loaded, node: Weak<Node>) -> Client {
    let listeners = move || node.upgrade().map(|node| announced_listeners(&node)).unwrap_or_default();
    Client::new(Guard::new(loaded.egress_allow.clone(), Arc::new(listeners)), &loaded.settings.egress_ca_file)
}

/// The hosts and ports that the nodes of the cluster announce.
fn announced_listeners(node: &Node) -> Vec<(String, u16)> {
    let mut found = Vec::new();
    for view in node.peers.get().into_iter().flat_map(|peers| peers.view().nodes.into_values()) {
        for (host, port) in [&view.profile.address, &view.profile.http].iter().filter_map(|at| at.rsplit_once(':')) {
            found.extend(port.parse().ok().map(|port| (host.trim_matches(['[', ']']).to_owned(), port)));
        }
        found.extend(view.profile.listeners.iter().map(|listener| (listener.host.clone(), listener.port)));
    }
    found
}
