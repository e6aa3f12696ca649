// SPDX-License-Identifier: Apache-2.0
//! The life of a node: the order in which its parts start.
//!
//! HTTP starts before recovery, so that `/readyz` can report progress. The listeners open last, so no client gets an
//! answer before everything recovered is durable.
//!
//! Must not know: how the parts work, or any particular protocol.

mod container;
mod convert;
mod listeners;
mod live;
mod member;
mod report;
mod sql;
mod stop;
mod threads;

use crate::heads;
use admin_http::{About, Server};
use contract::NodeInfo;
use contract::memory::Budget;
use contract::users::GUEST;
use listeners::Listening;
use member::Member;
use node::access::logins::Logins;
use node::access::{first_users, leases, sessions};
use node::bucket::constants::Constants;
use node::bucket::replica::{self, Replica};
use node::bucket::tiering::{self, Tiering};
use node::budget;
use node::net::listener::local_address;
use node::net::loops::Loops;
use node::net::renewal::{self, Offered};
use node::net::tls::Offer;
use node::process::clock::Clock;
use node::process::failure::Failure;
use node::process::notify::Notify;
use node::process::{logging, machine, spare_memory};
use node::quotas::{fairness, rounds};
use node::settings::{ListenerLogin, Loaded, Settings, StorageMode};
use node::shards::storage::{Storage, StorageSettings};
use node::shards::{directory_watch, inventory, timers, volume};
use node::upgrade::{self, Upgrade};
use node::validation::{SchemaCache, deferrals};
use node::{Node, Parts};
use ops::health::Phase;
use ops::metrics::Limits;
use ops::{Health, Metrics};
use report::Report;
use s3::Store;
use secrets::keys::Keyring;
use secrets::operator_token;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stop::Signals;
use threads::Threads;
use tokio::runtime::Runtime;

/// Serves until the node stops, and returns the exit code.
///
/// # Errors
/// The reason why the node cannot start.
pub fn run(loaded: &Loaded, ready_fd: Option<u32>) -> Result<u8, String> {
    let started = Instant::now();
    let settings = &loaded.settings;
    let notify = Arc::new(Notify::from_env());
    let open_files_max = machine::raise_open_files();
    if settings.storage == StorageMode::Replicated {
        node::bucket::replica_directory::check_start(settings)?;
        convert::run(settings)?;
    }
    let runtime = runtime()?;
    let _inside = runtime.enter();
    let mut signals = Signals::listen()?;
    let hangups = stop::hangups()?;
    node::egress::check_authorities(&settings.egress_ca_file)?;
    let mut parts = parts(loaded, &runtime, notify.clone())?;

    let replica = (settings.storage == StorageMode::Replicated).then(|| Replica::start(settings)).transpose()?;
    if let Some(replica) = &replica
        && runtime.block_on(wait_for_majority(replica, loaded, &parts, &mut signals))?.is_break()
    {
        return Ok(0);
    }
    let (mut storage, limits) = open_storage(loaded, parts.schemas.clone(), replica.clone())?;
    parts.encryption = storage.encryption.clone();
    let memory = Budget::new("memory.session_bytes_max", limits.session_bytes_max as usize);
    let mut info = node_info(settings, &storage, &runtime);
    let about = About {
        cluster_id: storage.cluster_id.clone(),
        started_at_ms: parts.clock.now().wall_ms,
        started,
        memory: memory.clone(),
        storage: storage.mode(),
        data_dir: storage.mode().uses_directory().then(|| settings.data_dir.clone()),
        limits,
        public_url: settings.http_public_url.clone(),
    };
    let server = Server::new(heads::plugs(), &loaded.values, parts.health.clone(), parts.metrics.clone(), about);
    let server = Arc::new(server);
    let http = server.listen(settings.http_bind, &loaded.http_proxies, &loaded.values)?;
    let (https, https_offer) = listen_with_tls(&server, loaded)?.unzip();

    let tiering = tiering::Plan::of(settings, &storage)?;
    let (logins, constants) = open_logins(settings, &storage)?;
    let recovered = storage.recover(&parts.health, parts.clock)?;
    let node = Node::new(parts, upgrade_of(settings, &storage)?, logins, recovered.shards);
    if let Some(replica) = replica {
        node.replica.get_or_init(|| replica);
    }
    if let Some(plan) = tiering {
        runtime.block_on(Tiering::start(&node, plan))?;
    }
    let threads = Threads::start(&node, &storage, recovered.wals, settings.threads_cold_read as usize)?;
    start_tasks(&node, &storage, settings);
    if storage.mode().uses_directory() {
        operator_token::publish(&settings.data_dir, local_address(http), &node.logins.operator_token);
    }

    let (protocols, sockets) = listeners::bind_all(loaded)?;
    let member = runtime.block_on(Member::join(&node, &storage, constants, loaded, &protocols, http))?;
    if let Some(member) = &member {
        info.node_id = member.peers.node_id().0 as i32;
        match runtime.block_on(signals.unless_stopped(&node, member.catch_up(settings))) {
            Ok(caught_up) => caught_up?,
            Err(code) => return Ok(code),
        }
    } else {
        remember_master_key(&node);
        runtime.block_on(first_users::create(&node, settings))?;
        if node.catalog.load().access.users().any(|(_, account)| node.logins.keyring.has_lost_the_key_of(account)) {
            tracing::error!(
                "the master key is missing, so no access key or token works. Restore master.key, and restart"
            );
        }
    }
    let node_id = info.node_id;
    // Only the steps from here on see the central values, so only their settings can have the scope `Restart`.
    let with_central = node.settings.start(&node.catalog.load().access.documents);
    let loaded = &with_central.loaded;
    node::own_records::start(&node, &loaded.settings, node_id as u32);
    server.attach(&node, &loaded.values, &info)?;

    let shared = listeners::share(&node, loaded, info, memory, limits, open_files_max);
    listeners::accept(loaded, sockets, &shared);
    let offers =
        protocols.iter().flat_map(|listening| &listening.endpoints).filter_map(|endpoint| Offered::of(endpoint));
    let offers: Vec<_> = offers.chain(https_offer).collect();
    server.start_alerts(offers.iter().map(|offered| offered.offer.clone()).collect());
    runtime.spawn(renewal::run(node.clone(), hangups, offers));
    server.show_listeners(protocols.iter().flat_map(Listening::shapes).collect());
    let sql = sql::start(loaded, server.clone(), shared.clone())?;
    node::services::start(&shared, &loaded.values)?;
    node::links::start(&shared, crate::links::import);
    node.health.ready();
    let local_user =
        node.logins.implicit_user(&node.catalog.load().access, Ipv4Addr::LOCALHOST.into(), &ListenerLogin::default());
    let report = Report {
        node_id,
        cluster_id: storage.cluster_id.clone(),
        shards: node.shards.len(),
        storage: storage.mode(),
        admits_guest: local_user == Some(GUEST),
        hints: container::hints(&node, settings, &protocols),
        protocols,
        http,
        https,
        sql,
        start_ms: started.elapsed().as_millis() as u64,
    };
    report.announce(settings, ready_fd, &notify)?;

    let code = stop::wait(signals, &shared, threads, member, &notify);
    // A failed node must leave its directory alone.
    if !node.failure.happened() {
        server.save_history();
    }
    // The folder exists only if SQL has written tables.
    if settings.ephemeral
        && settings.data_dir.exists()
        && let Err(error) = std::fs::remove_dir_all(&settings.data_dir)
    {
        tracing::warn!(%error, "cannot remove {}", settings.data_dir.display());
    }
    runtime.shutdown_background();
    Ok(code)
}

/// The full HTTP server needs the cluster's identity, which only a majority can tell. Until then, a small server says
/// why the node waits. Breaks after a signal.
async fn wait_for_majority(
    replica: &Replica,
    loaded: &Loaded,
    parts: &Parts,
    signals: &mut Signals,
) -> Result<ControlFlow<()>, String> {
    let tell = |reason: &str| {
        tracing::info!(reason, "waiting for the peers");
        parts.health.starting(reason);
    };
    tokio::select! {
        waited = replica.wait_for_majority(tell) => waited.map(ControlFlow::Continue),
        served = admin_http::serve_health_only(loaded, parts.health.clone()) => served.map(ControlFlow::Break),
        _ = signals.received() => Ok(ControlFlow::Break(())),
    }
}

fn listen_with_tls(server: &Server, loaded: &Loaded) -> Result<Option<(SocketAddr, Offered)>, String> {
    let offer = Offer::new(loaded.https.as_ref().map(|(_, files)| files), false)?;
    let Some(((address, _), offer)) = loaded.https.as_ref().zip(offer) else { return Ok(None) };
    let bound = server.listen_with_tls(*address, &loaded.http_proxies, offer.clone())?;
    Ok(Some((bound, Offered { protocol: "http", listener: "tls".into(), offer })))
}

fn runtime() -> Result<Runtime, String> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(machine::processors())
        .thread_name("polylog-task")
        .on_thread_start(node::net::busy_poll::unpin)
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start threads: {error}"))
}

fn parts(loaded: &Loaded, runtime: &Runtime, notify: Arc<Notify>) -> Result<Parts, String> {
    let health = Arc::new(Health::default());
    health.tell(move |phase| {
        // `Ready` and `Stopping` are reported separately, with more detail.
        if matches!(phase, Phase::Starting { .. } | Phase::Failed { .. }) {
            notify.status(&phase.to_string());
        }
    });
    let limits = budget::divide(&loaded.settings).limits;
    Ok(Parts {
        loaded: loaded.clone(),
        fetch_bytes_max: limits.fetch_bytes_max,
        schemas: SchemaCache::new(budget::schema_bytes_max(&limits)),
        encryption: Arc::default(),
        clock: Clock::start(),
        metrics: Arc::new(Metrics::default()),
        health: health.clone(),
        failure: Failure::new(health.clone()),
        runtime: runtime.handle().clone(),
        loops: Loops::start(machine::processors())
            .map_err(|error| format!("cannot start threads: {error}"))?
            .with_busy_poll(Duration::from_micros(loaded.settings.net_busy_poll_us)),
    })
}

/// Derives the memory budgets from the machine's memory limit, and locks the data directory.
fn open_storage(
    loaded: &Loaded,
    validator: Arc<SchemaCache>,
    replica: Option<Arc<Replica>>,
) -> Result<(Storage, Limits), String> {
    let settings = &loaded.settings;
    let budget::Division { limits, volatile_bytes_max, lease_bytes_max, producers_max } = budget::divide(settings);
    settings.check_key_places()?;
    let wanted = StorageSettings {
        mode: settings.storage,
        data_dir: settings.data_dir.clone(),
        key_source: settings.key_source()?,
        shards: settings.shards.map(|shards| shards as u32),
        shards_max: node::shards::budgets::shards_max(limits.total_bytes_max),
        tail_bytes_max: limits.tail_bytes_max,
        block_cache_bytes_max: limits.block_cache_bytes_max,
        fetch_bytes_max: limits.fetch_bytes_max,
        declared_bytes_max: limits.declared_bytes_max,
        volatile_bytes_max,
        lease_bytes_max,
        slot_bytes: settings.wal_slot_bytes,
        retention_check_ms: settings.retention_check_ms,
        recoverable_ms: settings.retention_recoverable_ms,
        trusts_clock_at_start: settings.retention_trust_clock,
        is_disk_short: Arc::default(),
        producer_expiry_ms: settings.producer_expiry_ms,
        transactional_id_expiry_ms: settings.transactional_id_expiry_ms,
        producers_max: producers_max as u32,
        validator,
        heads: loaded.heads,
        versions: upgrade::own_versions(settings),
        values: loaded.values.clone(),
    };
    if !settings.bucket_url.is_empty() && !settings.storage.uses_bucket() && replica.is_none() {
        tracing::warn!("no data reaches bucket.url: set --storage to tiered or bucket");
    }
    if !loaded.log_addresses.is_empty() && settings.storage != StorageMode::Bucket {
        tracing::warn!("no data reaches bucket.log_url: only storage = bucket uses log stores");
    }
    if !settings.cluster_join_token_file.is_empty() && replica.is_none() {
        tracing::warn!("the join token has no effect: only a node with --peers replicates to other nodes");
    }
    if replica.is_none() && settings.storage.uses_directory() {
        replica::check_absent(&settings.data_dir)?;
    }
    let storage = match (replica, settings.storage) {
        (Some(replica), _) => Storage::open_bucket(&wanted, replica::as_bucket(replica.store.clone(), settings)?)?,
        (None, StorageMode::Bucket) => Storage::open_bucket(&wanted, Store::open(&settings.store_options())?)?,
        _ => Storage::open(&wanted)?,
    };
    let limits = Limits { tail_bytes_max: storage.shard_tail_bytes_max() * u64::from(storage.shard_count()), ..limits };
    Ok((storage, limits))
}

fn upgrade_of(settings: &Settings, storage: &Storage) -> Result<Upgrade, String> {
    let bucket = match (storage.bucket(), storage.tiered()) {
        (Some((store, ..)), _) => Some(upgrade::Bucket::Cluster(store.clone())),
        (None, Some(_)) => Some(upgrade::Bucket::Tiered(Store::open(&settings.store_options())?)),
        (None, None) => None,
    };
    let disk = storage.disk().filter(|_| storage.has_local_log());
    Ok(Upgrade::new(storage.format.clone(), upgrade::own_versions(settings), bucket, disk))
}

/// In a cluster, the logins need the master key that all nodes share.
fn open_logins(settings: &Settings, storage: &Storage) -> Result<(Logins, Option<Constants>), String> {
    let in_ring = storage.encryption.master_key();
    let Some((store, identity)) = storage.cluster() else {
        return match in_ring.filter(|_| settings.auth_key_file.is_empty()) {
            Some(master) => Ok((Logins::with_keyring(settings, Keyring::from_master(master))?, None)),
            None => Ok((Logins::open(settings)?, None)),
        };
    };
    let (constants, keyring) = Constants::agree(settings, store, identity, in_ring)?;
    Ok((Logins::with_keyring(settings, keyring)?, Some(constants)))
}

fn node_info(settings: &Settings, storage: &Storage, runtime: &Runtime) -> NodeInfo {
    let mut info = NodeInfo {
        cluster_id: storage.cluster_id.as_str().into(),
        location: storage.mode().name().into(),
        has_bucket: !settings.bucket_url.is_empty(),
        started_ms: Clock::start().now().wall_ms,
        is_encrypted_at_rest: storage.encryption.cipher.is_on(),
        fetch_memory_bytes_max: Some(budget::divide(settings).limits.fetch_bytes_max),
        queue_arguments: heads::TABLE.iter().find_map(|row| (row.head.queue_arguments)()),
        ..NodeInfo::default()
    };
    if storage.has_local_log() {
        let dir = std::path::absolute(&settings.data_dir).unwrap_or_else(|_| settings.data_dir.clone());
        info.location = dir.to_string_lossy().into();
        volume::start(runtime, dir, info.volume.clone(), storage.is_disk_short());
    }
    info
}

/// Starts the periodic tasks, and carries out the effects that the shards queued during recovery.
fn start_tasks(node: &Arc<Node>, storage: &Storage, settings: &Settings) {
    node.runtime.spawn(share_fairly(node.clone()));
    if storage.has_local_log() {
        directory_watch::start(node, &settings.data_dir);
    }
    if let Some(disk) = storage.disk().filter(|_| storage.has_local_log()) {
        inventory::watch_directory(node, disk, Duration::from_millis(settings.inventory_check_ms));
    }
    node.runtime.spawn(rounds::run(node.clone()));
    node.runtime.spawn(deferrals::run(node.clone()));
    inventory::watch_shards(node);
    timers::start(node);
    spare_memory::start(node, &budget::divide(settings).limits);
    if let Some(provider) = &node.logins.provider {
        node.runtime.spawn(provider.clone().refresh_keys());
    }
    node.runtime.spawn(leases::run(node.clone()));
    node.runtime.spawn(sessions::run(node.clone()));
    node.runtime.spawn(logging::renew_limit());
    let balanced = node.clone();
    node.runtime.spawn(async move { balanced.loops.balance().await });
    for mailbox in &node.shards {
        mailbox.start(node);
    }
}

async fn share_fairly(node: Arc<Node>) {
    let mut slowed_count = 0;
    loop {
        let began = Instant::now();
        tokio::time::sleep(fairness::ROUND).await;
        let count = if node.settings.current().loaded.settings.fairness {
            node.usage.fairness.end_round(began.elapsed().as_secs_f64())
        } else {
            node.usage.fairness.switch_off();
            0
        };
        node.metrics.fairness_users.set(node.usage.fairness.user_count());
        node.metrics.slowed_users.change(std::mem::replace(&mut slowed_count, count), count);
    }
}

/// A directory of release 0.2.0 has no fingerprint. That of a wrong key would keep the right key out.
fn remember_master_key(node: &Node) {
    let keyring = &node.logins.keyring;
    let access = node.catalog.load().access.clone();
    let mut opened = access.users().flat_map(|(user, account)| keyring.opens_access_keys(user, account)).peekable();
    if opened.peek().is_some() && !opened.any(|is_opened| is_opened) {
        tracing::warn!("the master key fits no stored access key. Restore the right key, or create the keys again");
    } else if let Err(why) = keyring.store_fingerprint() {
        // A node must start on a full disk, because only a running node can free space.
        tracing::warn!("the next start cannot check the master key: {why}");
    }
}
