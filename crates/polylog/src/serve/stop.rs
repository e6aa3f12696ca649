// SPDX-License-Identifier: Apache-2.0
//! Stops a node after a signal or a failure.
//!
//! After a signal: close the listeners, answer the requests in flight, write a checkpoint, sync the log, exit with 0.
//! A member of a cluster first hands its shards over, while its clients stay connected.
//! A stop that runs out of time loses nothing, because the next start replays the log.
//! After a failure: give the error answers a moment to leave, and exit with 70.

use super::member::{Member, while_store_answers};
use super::threads::Threads;
use kernel::Shard;
use model::nodes::NodeTable;
use node::Node;
use node::net::accept::Shared;
use node::process::failure;
use node::process::notify::Notify;
use node::settings::Loaded;
use node::shards::mailbox::Mail;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Deadline for the shutdown, including the checkpoint. A cluster's hand-overs, or the last backup, come on top.
const STOP_MAX: Duration = Duration::from_millis(4_500);
/// The part of `STOP_MAX` reserved for the final WAL sync.
const LOG_STOP: Duration = Duration::from_millis(500);
/// Time to flush responses after a fatal error.
const FAILURE_FLUSH: Duration = Duration::from_millis(500);
/// Tells automation that the disk holds the only copy of some records (`EX_TEMPFAIL`).
const EXIT_WITHOUT_BACKUP: u8 = 75;
/// Poll interval during shutdown.
pub const STOP_POLL: Duration = Duration::from_millis(5);

/// Blocks until the node has stopped, and returns the exit code.
pub fn wait(mut signals: Signals, shared: &Shared, threads: Threads, member: Option<Member>, notify: &Notify) -> u8 {
    let node = &shared.node;
    let runtime = &shared.node.runtime;
    let ending = runtime.block_on(signals.or_failure(node));
    let code = match ending {
        Ending::Asked(signal) => {
            tracing::info!(signal, "stopping");
            let current = node.settings.current();
            let loaded = &current.loaded;
            notify.stopping(&format!("stopping after {signal}"));
            node.health.stopping();
            node.sql_worker.stop();
            if let Some(member) = &member {
                // The last node of a cluster can write nothing after its drain.
                runtime.block_on(node::own_records::flush(node));
                runtime.block_on(while_store_answers(node, member.peers.drain()));
                // A second signal ends the wait.
                _ = runtime.block_on(signals.unless_stopped(node, outlast_routes(node, loaded)));
            }
            shared.stop.send_replace(true);
            let asked_at = Instant::now();
            let drain = Duration::from_millis(loaded.settings.shutdown_drain_ms);
            runtime.block_on(stop_gently(node, drain, asked_at + STOP_MAX - LOG_STOP));
            drop(member);
            let lacks_backup = node.tiering.get().is_some_and(|tiering| !runtime.block_on(tiering.finish()));
            threads.stop(node, (asked_at + STOP_MAX).max(Instant::now() + LOG_STOP));
            // A WAL failure during shutdown must not look like a clean exit.
            match node.failure.happened() {
                true => failure::EXIT_CODE,
                false if lacks_backup => EXIT_WITHOUT_BACKUP,
                false => 0,
            }
        }
        Ending::Failed => {
            shared.stop.send_replace(true);
            runtime.block_on(tokio::time::sleep(FAILURE_FLUSH));
            failure::EXIT_CODE
        }
    };
    tracing::info!(code, "stopped");
    code
}

enum Ending {
    Asked(&'static str),
    Failed,
}

/// The shutdown signals. Handlers are installed first, so a signal during recovery takes effect afterwards.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub fn listen() -> Result<Signals, String> {
        let wrong = |error: std::io::Error| format!("cannot listen for signals: {error}");
        Ok(Signals {
            terminate: signal(SignalKind::terminate()).map_err(wrong)?,
            interrupt: signal(SignalKind::interrupt()).map_err(wrong)?,
        })
    }

    /// Runs a step of the start that may wait for ever. Returns the exit code if a signal or a failure comes first.
    pub async fn unless_stopped<T>(&mut self, node: &Node, step: impl Future<Output = T>) -> Result<T, u8> {
        tokio::select! {
            outcome = step => Ok(outcome),
            _ = self.or_failure(node) => Err(if node.failure.happened() { failure::EXIT_CODE } else { 0 }),
        }
    }

    /// Waits for a signal, and returns its name.
    pub async fn received(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    async fn or_failure(&mut self, node: &Node) -> Ending {
        tokio::select! {
            signal = self.received() => Ending::Asked(signal),
            _why = node.failure.wait() => Ending::Failed,
        }
    }
}

/// From this call on, SIGHUP no longer ends the process.
pub fn hangups() -> Result<Signal, String> {
    signal(SignalKind::hangup()).map_err(|error| format!("cannot listen for signals: {error}"))
}

/// Keeps forwarding for the clients that learn only by polling that this node leaves, if another node stays.
async fn outlast_routes(node: &Node, loaded: &Loaded) {
    let began = Instant::now();
    for protocol in loaded.heads.protocols() {
        let Some(setting) = protocol.setting("stop_delay_ms") else { continue };
        let delay_ms = loaded.values.get(setting.name);
        let metrics = node.metrics.protocol(protocol.name);
        let is_needless = || metrics.connections() == 0 || !has_staying_peer(node.catalog.load().nodes());
        if delay_ms > 0 && !is_needless() {
            tracing::info!(delay_ms, "serving until {} clients have new routes ({})", protocol.title, setting.name);
            until(began + Duration::from_millis(delay_ms), is_needless).await;
        }
    }
}

fn has_staying_peer(table: &NodeTable) -> bool {
    table.nodes.iter().any(|peer| peer.id != table.local && !peer.is_leaving)
}

async fn stop_gently(node: &Arc<Node>, drain: Duration, deadline: Instant) {
    node.mailboxes.each(|mailbox| mailbox.ask_finish());
    let drained = until(Instant::now() + drain, || node.mailboxes.count() == 0).await;
    if !drained {
        tracing::info!(connections = node.mailboxes.count(), "closing connections with unfinished requests");
        node.mailboxes.each(|mailbox| mailbox.ask_close());
    }
    node::own_records::flush(node).await;
    node::own_records::close(node);
    for mailbox in &node.shards {
        mailbox.send(node, Mail::Base);
    }
    let idle =
        || node.failure.happened() || node.shards.iter().all(|mailbox| mailbox.with(node, Shard::idle) != Some(false));
    if !until(deadline, idle).await {
        tracing::warn!("stopped before the checkpoint was written: the next start replays the WAL instead");
    }
}

/// Polls `done` until the deadline. Returns `false` on a timeout.
pub async fn until(deadline: Instant, mut done: impl FnMut() -> bool) -> bool {
    loop {
        if done() {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(STOP_POLL).await;
    }
}
