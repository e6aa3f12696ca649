// SPDX-License-Identifier: Apache-2.0
//! The front process: the listeners, the heartbeats, and the children that do the work.
//!
//! Owns: the start and the end of a worker. Must not know: SQL.
//! Invariant: the main thread starts every child, because the kernel ends a child with the thread that started it.

mod jobs;
mod lobby;
mod logins;
mod lookups;
mod places;
mod process;
mod queries;
mod relay;
mod sessions;

use crate::arguments::SCRATCH_PREFIX;
use places::ChildPermits;
use sql_api::worker::Launch;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use topics::{Broker, Credentials};

/// The pause after a failed `accept`, which usually means that the process has no free descriptor.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

struct Worker {
    launch: Launch,
    /// Acts as the worker itself. No child gets these credentials.
    broker: Broker,
    /// The broker started this worker.
    is_local: bool,
    has_sandbox: bool,
    places: Arc<ChildPermits>,
}

/// Runs the broker's own worker until the standard input ends.
pub fn run_supervised() -> Result<(), String> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(|error| format!("cannot read the standard input: {error}"))?;
    // The parser's own message could quote the token.
    let launch: Launch = serde_json::from_str(&line).map_err(|error| {
        format!("the broker's launch line is wrong at byte {}; use programs of one version", error.column())
    })?;
    let (input_is_open, input_ended) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        // An error ends the input as well.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(input_is_open);
    });
    let credentials = Credentials::Token(launch.token.clone());
    run(launch, credentials, Some(input_ended))
}

/// Runs a worker on another machine until a signal arrives.
pub fn run_remote(launch: Launch, credentials: Credentials) -> Result<(), String> {
    if let Some(folder) = launch.scratch.parent() {
        remove_scratch_of_dead_workers(folder);
    }
    run(launch, credentials, None)
}

fn run(launch: Launch, credentials: Credentials, input_ended: Option<oneshot::Receiver<()>>) -> Result<(), String> {
    // Children run as the same user, and must not read the login from this process.
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)
        .map_err(|error| format!("cannot protect the process's memory: {error}"))?;
    let scratch = launch.scratch.clone();
    make_empty(&scratch).map_err(|error| format!("cannot prepare the folder {}: {error}", scratch.display()))?;
    let broker = Broker::new(&launch.broker, credentials).map_err(|failure| failure.message)?;
    let places = Arc::new(ChildPermits::new(launch.limits));
    let has_sandbox = crate::sandbox::is_available();
    if !has_sandbox {
        tracing::warn!("this kernel offers no Landlock, so SQL's sessions and jobs run without a sandbox");
    }
    let worker = Arc::new(Worker { launch, broker, is_local: input_ended.is_some(), has_sandbox, places });

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start: {error}"))?;
    let outcome = runtime.block_on(serve(worker, input_ended));
    // Dropping the tasks kills their children. A request to an absent broker must not delay the exit.
    runtime.shutdown_background();
    process::remove_folder(&scratch);
    outcome
}

async fn serve(worker: Arc<Worker>, input_ended: Option<oneshot::Receiver<()>>) -> Result<(), String> {
    let listen = |kind| signal(kind).map_err(|error| format!("cannot listen for signals: {error}"));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    if worker.is_local {
        tokio::spawn(queries::accept(worker.clone(), queries::bind(&worker.launch.socket)?));
    }
    if let Some(postgres) = worker.launch.postgres.clone() {
        match logins::Listener::bind(&postgres).await {
            Ok(listener) => drop(tokio::spawn(listener.accept(worker.clone()))),
            // Jobs and the broker's own queries do not need the port, which a second broker of this machine may hold.
            Err(reason) if worker.is_local => {
                tracing::warn!("{reason}; the worker goes on, and tries again");
                tokio::spawn(logins::Listener::accept_when_free(postgres, worker.clone()));
            }
            Err(reason) => return Err(reason),
        }
    }
    let input_ended = async {
        match input_ended {
            Some(ended) => drop(ended.await),
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        outcome = jobs::beat(worker.clone()) => outcome,
        never = worker.places.hold_memory_budget() => match never {},
        never = worker.places.hold_disk_shares(&worker.launch.scratch) => match never {},
        () = input_ended => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}

fn make_empty(folder: &Path) -> std::io::Result<()> {
    if folder.to_str().is_none() {
        return Err(std::io::Error::other("the name is not UTF-8"));
    }
    process::remove_folder(folder);
    std::fs::create_dir_all(folder.parent().unwrap_or(folder))?;
    // Spill files hold records. The call fails if another user has planted this name.
    std::fs::DirBuilder::new().mode(0o700).create(folder)
}

fn remove_scratch_of_dead_workers(folder: &Path) {
    use std::os::unix::fs::MetadataExt;
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let process = name.to_str().and_then(|name| name.strip_prefix(SCRATCH_PREFIX)?.parse::<u32>().ok());
        let is_own = entry.metadata().is_ok_and(|about| about.uid() == rustix::process::geteuid().as_raw());
        if is_own && process.is_some_and(|process| !Path::new(&format!("/proc/{process}")).exists()) {
            process::remove_folder(&entry.path());
        }
    }
}

fn random<const N: usize>() -> [u8; N] {
    use ring::rand::SecureRandom;
    let mut bytes = [0; N];
    ring::rand::SystemRandom::new().fill(&mut bytes).expect("the system gives random bytes");
    bytes
}
