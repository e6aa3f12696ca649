// SPDX-License-Identifier: Apache-2.0
//! The start of a child: the child limits itself, follows the front's orders, and takes its role.
//!
//! Owns: the limits of the process, and the renewal of its token. Must not know: SQL, the client's protocol.
//! Invariant: the limits and the sandbox hold before the child reads a byte of its client.

use crate::link::{self, News, Order, Role, Start};
use crate::sandbox::Sandbox;
use crate::session::{Front, Session};
use crate::sink::KeyIndex;
use rustix::process::{DumpableBehavior, Resource, Rlimit, Signal};
use sql_api::job::{End, Kind, Status};
use sql_api::lookup::{Answer, Request};
use sql_api::query::Failure;
use sql_api::worker::Grant;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use topics::{Broker, Credentials};

/// The planner recurses once for each level of a statement. The stack counts towards the child's memory.
const STACK_BYTES: usize = 32 << 20;

/// The pause after a renewal that did not reach the broker.
const RENEWAL_RETRY: Duration = Duration::from_secs(2);

pub fn run() -> Result<(), String> {
    serve().map_err(|error| format!("a session or job cannot run: {error}"))
}

fn serve() -> io::Result<()> {
    let control = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let client = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut orders = BufReader::new(control.try_clone()?).lines();
    let start: Start = serde_json::from_str(&orders.next().ok_or(io::ErrorKind::UnexpectedEof)??)?;
    limit_this_process(start.limits.child_memory_bytes_max)?;

    let broker = Broker::new(&start.broker, Credentials::Token(start.grant.token.clone())).map_err(io::Error::other)?;
    if let Err(error) = std::fs::create_dir(&start.scratch) {
        tracing::warn!(%error, "this process has no folder for spill files");
    }
    // The broker's client has read its certificates, and no second thread exists yet.
    sandbox_of(&start).enter().map_err(io::Error::other)?;
    let control = Mutex::new(control);
    let tell: Arc<dyn Fn(News) + Send + Sync> = Arc::new(move |news| {
        // A failed write means that the front has gone, which the reader of the orders notices too.
        let _ = control.lock().expect("a write does not panic").write_all(&link::line(&news));
    });
    let front = Front { tell, cancellation: watch::Sender::new(None) };

    let index = Arc::new(KeyIndex::loading());
    if let Role::Job { name, id, kind: Kind::View } = &start.role {
        let index = index.clone();
        let broker = broker.clone();
        let name = name.clone();
        let id = *id;
        std::thread::Builder::new().spawn(move || index.keep(&broker, &name, id, &start.limits))?;
    }
    let tell = front.tell.clone();
    let renewed = broker.clone();
    let cancellation = front.cancellation.clone();
    std::thread::Builder::new().spawn(move || {
        for order in orders.map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
            match order {
                Order::Cancel(failure) => drop(cancellation.send_replace(Some(failure))),
                Order::Renew(token) => renewed.renew(token),
                Order::Locate(Request { request_id, keys, .. }) => {
                    tell(News::Located(Answer { request_id, found: index.locate(&keys) }))
                }
            }
        }
        // The front may have died before this process asked for the signal.
        std::process::exit(1);
    })?;

    let role =
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || perform(start, broker, front, client))?;
    role.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn limit_this_process(memory_bytes_max: u64) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    rustix::thread::set_name(c"polylog-sql")?;
    // Threads inherit the priority, so this call precedes every thread.
    rustix::process::nice(19)?;
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::warn!(%error, "the kernel may not prefer this process when memory runs out");
    }
    for (resource, wanted) in [(Resource::Data, memory_bytes_max), (Resource::Core, 0)] {
        let limit = Some(wanted.min(rustix::process::getrlimit(resource).maximum.unwrap_or(u64::MAX)));
        rustix::process::setrlimit(resource, Rlimit { current: limit, maximum: limit })?;
    }
    // A system that pipes core dumps to a program ignores the limit above. The flag also hides this memory from peers.
    Ok(rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

fn sandbox_of(start: &Start) -> Sandbox {
    let mut sandbox = Sandbox { readable: Vec::new(), writable: vec![start.scratch.clone()], ports: None };
    let tables = start.tables_folder().map(ToOwned::to_owned);
    match start.role {
        Role::Job { .. } => sandbox.writable.extend(tables),
        Role::Postgres { .. } | Role::Query { .. } => sandbox.readable.extend(tables),
    }
    // The ports of partition leaders, of a bucket and of its credential service are not known in advance.
    if start.broker.kafka_ignores_leaders && !start.uses_bucket() {
        let port_of = |address: &String| address.rsplit(':').next()?.parse().ok();
        sandbox.ports = [&start.broker.api_url, &start.broker.kafka].into_iter().map(port_of).collect();
    }
    sandbox
}

fn perform(start: Start, broker: Broker, front: Front, client: UnixStream) -> io::Result<()> {
    let open = || {
        let broker_again = broker.clone();
        let front_again = front.clone();
        let grant = start.grant.clone();
        std::thread::Builder::new().spawn(move || renew_until_refused(&broker_again, &front_again, grant))?;
        Session::open(&start, broker.clone(), front.clone()).map_err(io::Error::other)
    };
    let served = match &start.role {
        Role::Postgres { settings } => crate::postgres::serve(&mut open()?, settings, client),
        Role::Query { statement } => crate::socket::serve(&mut open()?, statement, client),
        Role::Job { name, id, kind } => {
            let mut report = |status: &Status| (front.tell)(News::Status(status.clone()));
            let end = match kind {
                Kind::Sink | Kind::View => crate::sink::run(&broker, name, *id, &start.budget(), &mut report),
                Kind::Table => tables::keep(&broker, name, *id, &start.limits, &mut report),
                Kind::Source | Kind::PlainView => End::Failed("A source or a plain view is not a job.".to_owned()),
            };
            (front.tell)(News::End(end));
            Ok(())
        }
    };
    match served {
        Err(error) if is_disconnection(&error) => Ok(()),
        other => other,
    }
}

fn is_disconnection(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn renew_until_refused(broker: &Broker, front: &Front, grant: Grant) {
    let mut pause = Duration::from_millis(grant.lifetime_ms / 3);
    loop {
        std::thread::sleep(pause);
        pause = match broker.send::<Grant>("POST", "/v1/sql/token", &()) {
            Ok(fresh) => {
                broker.renew(fresh.token);
                // The last grants of an expiring key get ever shorter.
                Duration::from_millis(fresh.lifetime_ms / 3).max(RENEWAL_RETRY)
            }
            Err(refusal) if matches!(refusal.status, 401 | 403 | 404) => {
                let message = "The broker no longer accepts this session's login. Connect again.";
                return (front.tell)(News::Quit(Failure::new("28000", message)));
            }
            Err(refusal) => {
                if pause != RENEWAL_RETRY {
                    tracing::warn!("a session cannot renew its token, and tries again: {refusal}");
                }
                RENEWAL_RETRY
            }
        };
    }
}
