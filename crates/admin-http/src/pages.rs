// SPDX-License-Identifier: Apache-2.0
//! The state that all HTTP handlers share, and the two gates before an operation: the login and the turn.
//!
//! The listener opens before recovery, so that `/readyz` can report progress. Some fields are therefore set later.

use crate::exporter::{Cache, Exporter};
use crate::listener::Client;
use crate::login;
use crate::turns::{OperationPermit, Pool, Turns};
use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use contract::memory::{Budget, ClientMemory, Owner};
use node::Node;
use node::settings::StorageMode;
use node::shards::disk_usage::DiskUsage;
use ops::admin::host::Host;
use ops::admin::{Admin, AdminError};
use ops::alerts::HealthWord;
use ops::api::Operation;
use ops::api::shapes::ListenerShape;
use ops::metrics::Limits;
use ops::metrics::objects::Objects;
use ops::{Health, Metrics};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The starts of the paths of `/v1` that reach the schema registry.
const SCHEMA_PATHS: [&str; 2] = ["/v1/subjects", "/v1/schema"];
/// The requests that walk through records.
const SCAN_PATHS: [&str; 3] = ["/v1/search", "/v1/tail", "/console/messages"];
/// The requests that mostly wait, for a SQL worker or for a password check.
const WAITING_PATHS: [&str; 4] = ["/v1/sql/lookups", "/v1/sql/queries", "/v1/sql/logins", "/console/sql"];

/// Facts that are fixed at startup.
pub struct About {
    pub cluster_id: String,
    /// The origin of a reverse proxy, without a path. Empty for none.
    pub public_url: String,
    pub started_at_ms: u64,
    pub started: Instant,
    pub storage: StorageMode,
    /// `None` for in-memory storage.
    pub data_dir: Option<PathBuf>,
    /// Pays for request heads, bodies and answers.
    pub memory: Budget,
    pub limits: Limits,
}

pub struct Pages {
    pub health: Arc<Health>,
    pub metrics: Arc<Metrics>,
    pub about: About,
    pub disk: DiskUsage,
    /// The operations of the OpenAPI document.
    pub operations: Vec<&'static Operation>,
    pub exporters: Vec<Box<dyn Exporter>>,
    pub objects: Arc<Cache<Objects>>,
    pub verdict: Arc<Cache<HealthWord>>,
    /// Set once recovery is over, like `node_id` and `host`.
    pub node: OnceLock<Arc<Node>>,
    pub node_id: OnceLock<i32>,
    pub host: OnceLock<Arc<dyn Host>>,
    /// Set once clients can connect.
    pub listeners: OnceLock<Vec<ListenerShape>>,
    pub serving_since: OnceLock<Instant>,
    /// The addresses that serve these pages without TLS.
    pub plain_http: Mutex<Vec<SocketAddr>>,
    /// The SQL worker's address for PostgreSQL clients, if that address has no certificate.
    pub plain_sql: OnceLock<SocketAddr>,
    turns: Turns,
}

impl Pages {
    pub fn new(
        health: Arc<Health>,
        metrics: Arc<Metrics>,
        about: About,
        operations: Vec<&'static Operation>,
        exporters: Vec<Box<dyn Exporter>>,
    ) -> Pages {
        Pages {
            health,
            metrics,
            disk: DiskUsage::new(about.data_dir.clone()),
            about,
            operations,
            exporters,
            objects: Arc::default(),
            verdict: Arc::default(),
            node: OnceLock::new(),
            node_id: OnceLock::new(),
            host: OnceLock::new(),
            listeners: OnceLock::new(),
            serving_since: OnceLock::new(),
            plain_http: Mutex::default(),
            plain_sql: OnceLock::new(),
            turns: Turns::default(),
        }
    }

    /// Verifies the request's credentials.
    pub async fn log_in(&self, head: &Parts) -> Result<Admin, AdminError> {
        let Some((node, host)) = self.node.get().zip(self.host.get()) else {
            return Err(AdminError::unavailable(self.health.phase().to_string()));
        };
        Ok(Pages::on_connection(login::log_in(node, host.clone(), head).await?, head))
    }

    /// Makes a verified caller the owner of the request's connection, which then pays for the caller's answers.
    pub fn on_connection(admin: Admin, head: &Parts) -> Admin {
        let Some(ConnectInfo(client)) = head.extensions.get::<ConnectInfo<Client>>() else { return admin };
        client.track_login(&admin);
        admin.paying_from(client.buffers.clone())
    }

    /// The memory that pays for the body of one request.
    pub fn memory_of(&self, admin: &Admin, head: &Parts) -> ClientMemory {
        self.about.memory.open_for(Owner::Administrator(admin.caller().clone()), login::peer(head), "http")
    }

    /// Waits until an operation of the connection's owner may run. The operation holds the turn.
    pub async fn turn(&self, head: &Parts) -> Result<OperationPermit<'_>, AdminError> {
        let pool = match head.uri.path().trim_end_matches('/') {
            path if SCAN_PATHS.contains(&path) => Pool::Scans,
            path if WAITING_PATHS.iter().any(|it| path == *it || path.starts_with(&format!("{it}/"))) => Pool::Waits,
            path if SCHEMA_PATHS.iter().any(|start| path.starts_with(start)) => Pool::Registry,
            _ => Pool::Administration,
        };
        self.turn_in(pool, head).await
    }

    /// Like [`Pages::turn`], where the path does not name the pool.
    pub async fn turn_in(&self, pool: Pool, head: &Parts) -> Result<OperationPermit<'_>, AdminError> {
        let ConnectInfo::<Client>(client) = head.extensions.get().ok_or_else(AdminError::wrong_reply)?;
        let owner = client.connection.state.lock().owner.clone();
        self.turns.take(pool, owner).await.filter(|_| client.connection.begin_operation()).ok_or_else(|| {
            client.refused("HTTP turns", "refused: too many requests are running");
            AdminError::unavailable("too many requests are running; try again later")
        })
    }
}
