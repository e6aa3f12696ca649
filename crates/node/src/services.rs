// SPDX-License-Identifier: Apache-2.0
//! Drives the sessions of services, by the rules of `contract::service`.
//!
//! Owns: the services' threads, and the life of each session: from a shard's take-over to its loss or the node's stop.
//! Must not know: what a service does.
//!
//! Each kind of session has threads of its own, so a long step delays no client and no other kind. A session works
//! for many users at once, so the driver of connections, with its one login and its one user's quotas, does not fit.

use crate::net::accept::Shared;
use crate::net::fetches::{FetchClient, Fetches, Readiness};
use crate::net::mailbox::{ConnectionMail, ConnectionMailbox};
use crate::node::Node;
use crate::process::machine;
use crate::shards::client;
use contract::memory::Owner;
use contract::service::{Failure, Open, Opening, Outcome, Service, Slots};
use contract::settings::Values;
use contract::{CallId, Close, Event, Redirects};
use kernel::Catalog;
use model::{Now, ShardId};
use secrets::random;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};

/// The rest before a session that ended by itself opens again.
const REOPEN_WAIT: Duration = Duration::from_millis(500);
/// All services share one part of the fetch memory.
const OWNER: &str = "<services>";

/// One kind of session on one shard.
#[derive(Clone)]
struct SessionRunner {
    shared: Arc<Shared>,
    open: Open,
    shard: ShardId,
    values: Arc<Values>,
    slots: Slots,
}

/// One open session. Dropping the value ends the session's connection and abandons its requests, even after a panic.
struct Running {
    node: Arc<Node>,
    shard: ShardId,
    session: Box<dyn Service>,
    mailbox: Arc<ConnectionMailbox>,
    fetches: Fetches,
    redirects: Redirects,
    requests: JoinSet<(CallId, Outcome)>,
    is_stopping: bool,
}

/// Starts the threads of all services. A node without such sessions starts no thread.
///
/// # Errors
/// A thread cannot start.
pub fn start(shared: &Arc<Shared>, values: &Values) -> Result<(), String> {
    let node = &shared.node;
    let values = Arc::new(values.clone());
    let slots = Slots::default();
    let thread_count = node.shards.len().min(machine::processors());
    for &open in node.heads.1.iter().flat_map(|service| service.sessions) {
        for first in 0..thread_count {
            let numbers = (first..cluster::layout::SHARDS_MAX as usize).step_by(thread_count);
            let shared = shared.clone();
            let values = values.clone();
            let slots = slots.clone();
            let runners = numbers.map(move |number| SessionRunner {
                shared: shared.clone(),
                open,
                shard: ShardId(number as u32),
                values: values.clone(),
                slots: slots.clone(),
            });
            start_thread(runners).map_err(|error| format!("cannot start threads: {error}"))?;
        }
    }
    Ok(())
}

/// The thread ends with the process, because alerts may still use the connections that its runtime drives.
fn start_thread(runners: impl Iterator<Item = SessionRunner> + Send + 'static) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().thread_name("polylog-lookup").enable_all().build()?;
    runtime.spawn(async move {
        for runner in runners {
            runner.shared.node.shards.reach(runner.shard).await;
            tokio::spawn(runner.supervise());
        }
    });
    let run = move || runtime.block_on(std::future::pending::<()>());
    std::thread::Builder::new().name("polylog-service".to_owned()).spawn(run).map(drop)
}

impl SessionRunner {
    /// Runs a session whenever the node serves the shard, until the node stops.
    async fn supervise(self) {
        let mut is_served = self.shared.node.shards[self.shard.0 as usize].is_served.subscribe();
        while is_served.wait_for(|is_served| *is_served).await.is_ok() && !*self.shared.stop.borrow() {
            match tokio::spawn(self.clone().run(is_served.clone())).await {
                Ok(Close::Done) => {}
                Ok(Close::Reconnect(why)) => tracing::info!(shard = self.shard.0, why, "a service starts again"),
                Ok(Close::Fault(why)) => tracing::warn!(shard = self.shard.0, why, "a service starts again"),
                Err(_) => self.shared.node.metrics.connection_panics.add(1),
            }
            tokio::time::sleep(REOPEN_WAIT).await;
        }
    }

    async fn run(self, mut is_served: watch::Receiver<bool>) -> Close {
        let node = self.shared.node.clone();
        let (connection, mailbox) = node.mailboxes.join();
        // The stop may have passed over the connections just before this one joined.
        if *self.shared.stop.borrow() {
            mailbox.ask_close();
        }
        let keeper = node.clone();
        let session = (self.open)(&Opening {
            shard: self.shard,
            connection,
            seed: random::seed(),
            now: node.clock.now(),
            values: self.values,
            memory: self.shared.sessions.clone(),
            slots: self.slots,
            unseal: Arc::new(move |purpose, sealed| keeper.logins.keyring.unseal(purpose, sealed)),
            decode: crate::validation::decoder(node.clone()),
        });
        let fetches = Fetches::default();
        let requests = JoinSet::new();
        let mut running = Running {
            node,
            shard: self.shard,
            session,
            mailbox,
            fetches,
            redirects: Redirects::default(),
            requests,
            is_stopping: false,
        };
        tokio::select! {
            close = running.work() => close,
            _ = is_served.changed() => Close::Done,
        }
    }
}

impl Running {
    async fn work(&mut self) -> Close {
        self.session.handle_timeout(self.node.clock.now(), &self.node.catalog.load());
        let mut ended = None;
        loop {
            if let Some(close) = self.step(ended.take()) {
                return close;
            }
            // The requests and the other sessions of this thread run between two steps.
            tokio::task::yield_now().await;
            let due = self.node.clock.instant(self.session.poll_timeout().unwrap_or(u64::MAX));
            tokio::select! {
                biased;
                () = poll_fn(|context| self.mailbox.poll(context, self.is_stopping)) => {}
                Some(request) = self.requests.join_next() => ended = Some(request),
                () = std::future::ready(()), if due <= std::time::Instant::now() => {}
                () = tokio::time::sleep_until(due.into()) => {}
            }
        }
    }

    /// Hands the session everything that has arrived, and carries out its wishes. `Some` ends the session.
    fn step(&mut self, mut ended: Option<Result<(CallId, Outcome), JoinError>>) -> Option<Close> {
        let mut arrived = Vec::new();
        let pending = self.mailbox.take(&mut arrived);
        // The catalog is at least as new as the mail.
        let now = self.node.clock.now();
        let catalog = self.node.catalog.load_full();
        let is_lost = arrived.iter().any(|mail| matches!(mail, ConnectionMail::Lost(shard) if *shard == self.shard));
        arrived.into_iter().for_each(|mail| self.deliver(now, &catalog, mail));
        while let Some(request) = ended.take().or_else(|| self.requests.try_join_next()) {
            let Ok((call, outcome)) = request else { return Some(Close::Fault("a request panicked".to_owned())) };
            self.session.handle_response(now, &catalog, call, outcome);
        }
        let is_asked = pending.finish_asked && !std::mem::replace(&mut self.is_stopping, true);
        if is_lost || pending.close_asked || (is_asked && !self.session.handle_stop(now)) {
            return Some(Close::Done);
        }
        if self.session.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us) {
            self.session.handle_timeout(now, &catalog);
        }
        while let Some((call, request)) = self.session.poll_request() {
            let posted = self.node.egress.clone().post(request);
            self.requests.spawn(async move { (call, posted.await.map_err(Failure::from)) });
        }
        self.submit();
        while self.session.poll_served().is_some() {}
        self.session.poll_close()
    }

    fn deliver(&mut self, now: Now, catalog: &Catalog, mail: ConnectionMail) {
        let event = match self.fetches.intercept(mail) {
            Some(ConnectionMail::Reply(request_id, reply)) => Event::Reply(request_id, reply),
            Some(ConnectionMail::Wake(watch)) => Event::Wake(watch),
            Some(ConnectionMail::Records(records)) => Event::Records(records),
            Some(ConnectionMail::Notice(notice)) => Event::Notice(notice),
            Some(ConnectionMail::Access) => return self.session.handle_timeout(now, catalog),
            Some(ConnectionMail::Lost(shard)) if shard != self.shard => {
                self.fail_commands(now, catalog, shard);
                Event::ShardLost(shard)
            }
            _ => return,
        };
        self.redirects.deliver(now, catalog, &mut *self.session, event);
    }

    /// The session's commands leave first, so that none overtakes the commands that the lost shard has failed.
    fn fail_commands(&mut self, now: Now, catalog: &Catalog, shard: ShardId) {
        self.submit();
        let connection = self.session.ctx().connection;
        for (request_id, reply) in self.node.router().take_loss(&self.node, connection, shard) {
            if let Some(ConnectionMail::Reply(request_id, reply)) =
                self.fetches.intercept(ConnectionMail::Reply(request_id, reply))
            {
                self.redirects.deliver(now, catalog, &mut *self.session, Event::Reply(request_id, reply));
            }
        }
    }

    fn submit(&mut self) {
        let mut wave = self.redirects.route_all(std::iter::from_fn(|| self.session.poll_command()));
        let ctx = self.session.ctx();
        let owner = &|| Owner::Administrator(OWNER.into());
        // A reservation that has just arrived goes out first, and may make room for the next reservation.
        wave.extend(self.fetches.poll_command(ctx));
        let connection = FetchClient { memory: &self.node.fetch_memory, owner, ctx, mailbox: &self.mailbox };
        self.fetches.settle(connection, self.session.held_bytes() as u64, Readiness::Ordinary);
        wave.extend(self.fetches.poll_command(ctx));
        if !wave.is_empty() {
            client::send(&self.node, &self.mailbox, wave);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let last =
            if std::thread::panicking() { Vec::new() } else { self.redirects.route_all(self.session.handle_end()) };
        client::leave(&self.node, self.session.ctx(), last);
    }
}
