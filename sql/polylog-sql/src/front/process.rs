// SPDX-License-Identifier: Apache-2.0
//! One child as the front sees it: its start, its messages, and the cause of its death.
//!
//! Owns: the child's folders. Must not know: protocols, SQL.
//! Invariant: dropping a [`Child`] kills the process.

use super::Worker;
use super::places::{ChildPermit, Signal};
use crate::link::{self, News, Order, Role, Start, size};
use crate::sandbox;
use sql_api::worker::{Grant, Limits};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{ChildStderr, Command};
use tokio::task::JoinHandle;

/// A child that sends a longer line is killed.
const NEWS_BYTES_MAX: u64 = 1 << 20;

/// A longer line of a child's log is split.
const LOG_LINE_BYTES_MAX: u64 = 4096;

/// A child whose socket stays full for this time misses the order.
const ORDER_WAIT: Duration = Duration::from_secs(1);

pub struct Child {
    process: tokio::process::Child,
    orders: OwnedWriteHalf,
    news: BufReader<OwnedReadHalf>,
    partial_news: Vec<u8>,
    log: JoinHandle<Option<Death>>,
    scratch: PathBuf,
    place: ChildPermit,
}

pub enum Event {
    News(News),
    Signal(Signal),
    Exited,
}

pub enum Death {
    /// The child reached its own limit.
    Memory,
    /// The front killed the child to hold the worker's budget.
    Budget,
    Stack,
    Other(String),
}

impl Child {
    /// Also returns the socket for the client's bytes.
    pub async fn start(
        worker: &Worker,
        place: ChildPermit,
        role: Role,
        grant: Grant,
    ) -> io::Result<(Child, UnixStream)> {
        let (control, child_control) = socket_pair()?;
        let (data, child_data) = socket_pair()?;
        let is_job = matches!(role, Role::Job { .. });
        let label = if is_job { "job" } else { "session" };
        let scratch = worker.launch.scratch.join(place.number.to_string());
        let broker = worker.launch.broker.clone();
        let limits = worker.launch.limits;
        let start = Start { role, broker, grant, limits, scratch: scratch.clone() };
        // A sandbox opens only folders that exist, and a session may outlast the creation of the first table.
        // A mere query must not create the data directory of a broker that has none.
        if let Some(folder) = start.tables_folder().filter(|_| worker.is_local)
            && (start.writes_tables() || folder.ancestors().nth(2).is_some_and(Path::exists))
            && let Err(error) = tables::make_directory(folder)
        {
            tracing::warn!(folder = %folder.display(), %error, "a {label} starts without the folder of its tables");
        }
        // This path also works after an upgrade has replaced the file, so both ends of the link have one version.
        let mut process = Command::new("/proc/self/exe")
            .arg0("polylog-sql")
            .args(["child", label])
            .env_clear()
            .envs(sandbox::environment(std::env::vars_os(), start.uses_bucket()))
            // Freed memory of an arena counts towards the child's limit, and other arenas cannot use that memory.
            .env("MALLOC_ARENA_MAX", "2")
            .stdin(child_control)
            .stdout(child_data)
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        place.measure(process.id());
        let log = tokio::spawn(forward_log(process.stderr.take().expect("the command has a pipe")));
        let (news, mut orders) = control.into_split();
        orders.write_all(&link::line(&start)).await?;
        let news = BufReader::new(news);
        Ok((Child { process, orders, news, partial_news: Vec::new(), log, scratch, place }, data))
    }

    /// Loses nothing when `select!` drops the future.
    pub async fn next(&mut self) -> Event {
        let mut bounded = (&mut self.news).take(NEWS_BYTES_MAX - self.partial_news.len() as u64);
        tokio::select! {
            Some(signal) = self.place.signals.recv() => Event::Signal(signal),
            _ = bounded.read_until(b'\n', &mut self.partial_news) => {
                serde_json::from_slice(&std::mem::take(&mut self.partial_news)).map_or(Event::Exited, Event::News)
            }
        }
    }

    pub async fn order(&mut self, order: &Order) {
        // A child that cannot take the order has died, or the caller's deadline kills the child.
        let _ = tokio::time::timeout(ORDER_WAIT, self.orders.write_all(&link::line(order))).await;
    }

    /// Waits at most `grace` for the exit, then kills. Removes the child's files. `None` means an orderly exit.
    pub async fn end(mut self, grace: Duration) -> Option<Death> {
        let status = match tokio::time::timeout(grace, self.process.wait()).await {
            Ok(status) => status,
            Err(_) => {
                // The call fails only if the child has exited meanwhile.
                let _ = self.process.start_kill();
                self.process.wait().await
            }
        };
        self.place.measure(None);
        let scratch = self.scratch.clone();
        // The task fails only while the runtime shuts down, and the worker then removes the parent folder.
        let _ = tokio::task::spawn_blocking(move || remove_folder(&scratch)).await;
        let last_words = self.log.await.ok().flatten();
        match status {
            Ok(status) if status.success() => None,
            Ok(status) => last_words.or_else(|| {
                Some(Death::Other(match status.signal() {
                    Some(9) => "a kill, perhaps because the machine ran out of memory".to_owned(),
                    _ => status.to_string(),
                }))
            }),
            Err(error) => Some(Death::Other(error.to_string())),
        }
    }
}

impl Death {
    /// One sentence about a `subject` such as "query".
    pub fn explain(&self, subject: &str, limits: &Limits) -> String {
        match self {
            Death::Memory => {
                format!("The {subject} needed more than its memory limit of {}.", size(limits.child_memory_bytes_max))
            }
            Death::Budget => format!(
                "The SQL worker passed its memory limit of {}, and ended this {subject} as the largest.",
                size(limits.memory_bytes_max)
            ),
            Death::Stack => format!("The {subject} is nested too deeply, and reached the limit of its stack."),
            Death::Other(cause) => format!("The process of the {subject} ended unexpectedly: {cause}."),
        }
    }
}

pub fn remove_folder(folder: &Path) {
    if let Err(error) = std::fs::remove_dir_all(folder)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(folder = %folder.display(), %error, "cannot remove spill files");
    }
}

/// The front's end does not block, and the child's end does.
fn socket_pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (own, other) = std::os::unix::net::UnixStream::pair()?;
    own.set_nonblocking(true)?;
    Ok((UnixStream::from_std(own)?, other.into()))
}

/// Copies a child's log into the front's log. Every abort has the same signal, so only these lines tell the cause.
async fn forward_log(log: ChildStderr) -> Option<Death> {
    const MEMORY_WORDS: [&str; 7] = [
        "memory allocation of",
        "failed to allocate",
        "failed to reallocate",
        "AllocError",
        "Cannot allocate memory",
        "failed to spawn thread",
        "spawn worker thread",
    ];
    let mut log = BufReader::new(log);
    let mut line = Vec::new();
    let mut death = None;
    while (&mut log).take(LOG_LINE_BYTES_MAX).read_until(b'\n', &mut line).await.is_ok_and(|count| count > 0) {
        let text = String::from_utf8_lossy(&line);
        if text.contains("has overflowed its stack") {
            death = Some(Death::Stack);
        } else if MEMORY_WORDS.iter().any(|words| text.contains(words)) {
            death = Some(Death::Memory);
        }
        // A worker without a log goes on.
        let _ = io::stderr().write_all(&line);
        line.clear();
    }
    death
}
