// SPDX-License-Identifier: Apache-2.0
//! Keeps the node's own SQL worker, `polylog-sql`, running.
//!
//! Owns: the worker's process, its restarts, and the way of its lines into the log.
//! Must not know: SQL, or how the worker reaches the node.
//!
//! Invariant: only this process holds the writing end of the worker's standard input. The worker ends with that input,
//! and so also after a `kill -9` of the node.

use crate::settings::{ADMIN_PASSWORD, Settings};
use ops::Metrics;
use parking_lot::{Condvar, Mutex};
use secrets::random;
use sql_api::worker::{Launch, Limits};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const PROGRAM: &str = "polylog-sql";
/// The supervisor looks this often for a missing program, and for the end of a running one.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before a restart doubles between these bounds. A run longer than the longest pause resets the pause.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The supervisor kills a worker that outlives its input by this time.
const EXIT_WAIT_MAX: Duration = Duration::from_millis(500);
/// A longer line of the worker becomes several lines of the log.
const LINE_BYTES_MAX: u64 = 4096;
/// The log leaves out further lines of the same second.
const LINES_A_SECOND_MAX: u32 = 100;

/// The state of the node's own worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The setting `sql.enabled` is off.
    Disabled,
    /// The program does not exist.
    Missing,
    /// The worker waits for its next start.
    Down,
    /// The process runs, and takes queries on this abstract socket once its start is over.
    Running { socket: String, user_id: u32 },
}

pub struct Supervisor {
    /// `None` if SQL is disabled.
    program: Option<PathBuf>,
    /// Leads the worker to the bucket of `tables.url`.
    environment: Vec<(&'static str, String)>,
    metrics: Arc<Metrics>,
    socket: Mutex<Option<String>>,
    is_stopping: Mutex<bool>,
    stop_was_asked: Condvar,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The bounds of the node's own worker.
pub fn limits(settings: &Settings) -> Limits {
    Limits {
        memory_bytes_max: settings.sql_memory_bytes_max,
        child_memory_bytes_max: settings.sql_child_memory_bytes_max,
        // Spill files hold records in clear text.
        spill_bytes_max: if settings.wants_encryption() { 0 } else { settings.sql_spill_bytes_max },
        query_ms_max: settings.sql_query_ms_max,
        sessions_max: settings.sql_sessions_max as u32,
        jobs_max: settings.sql_jobs_max as u32,
    }
}

impl Supervisor {
    pub fn new(settings: &Settings, metrics: Arc<Metrics>) -> Supervisor {
        let program = match settings.sql_program.as_str() {
            "" => std::env::current_exe().unwrap_or_default().with_file_name(PROGRAM),
            path => PathBuf::from(path),
        };
        Supervisor {
            // A bare name would make the system search PATH.
            program: settings.sql_enabled.then(|| Path::new(".").join(program)),
            environment: settings.store_environment(),
            metrics,
            socket: Mutex::default(),
            is_stopping: Mutex::default(),
            stop_was_asked: Condvar::new(),
            thread: Mutex::default(),
        }
    }

    pub fn presence(&self) -> Presence {
        let socket = self.socket.lock().clone();
        match (&self.program, socket) {
            (None, _) => Presence::Disabled,
            (_, Some(socket)) => Presence::Running { socket, user_id: rustix::process::geteuid().as_raw() },
            (Some(program), None) if program.is_file() => Presence::Down,
            (Some(_), None) => Presence::Missing,
        }
    }

    /// Supervises on a thread until [`Supervisor::stop`]. `prepare` describes a start, given a fresh socket name.
    ///
    /// # Errors
    /// The thread cannot start.
    pub fn start(
        self: &Arc<Self>,
        mut prepare: impl FnMut(String) -> Result<Launch, String> + Send + 'static,
    ) -> Result<(), String> {
        let Some(program) = self.program.clone() else { return Ok(()) };
        let supervisor = self.clone();
        let thread = std::thread::Builder::new().name("polylog-keeper".to_owned());
        let thread = thread.spawn(move || supervisor.supervise(&program, &mut prepare));
        *self.thread.lock() = Some(thread.map_err(|error| format!("cannot start threads: {error}"))?);
        Ok(())
    }

    /// Ends the worker, and blocks for at most `EXIT_WAIT_MAX`.
    pub fn stop(&self) {
        *self.is_stopping.lock() = true;
        self.stop_was_asked.notify_all();
        let thread = self.thread.lock().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the supervisor of the SQL worker had panicked");
        }
    }

    /// Returns false as soon as the node stops.
    fn rest(&self, time: Duration) -> bool {
        let mut is_stopping = self.is_stopping.lock();
        self.stop_was_asked.wait_while_for(&mut is_stopping, |is_stopping| !*is_stopping, time);
        !*is_stopping
    }

    fn supervise(&self, program: &Path, prepare: &mut dyn FnMut(String) -> Result<Launch, String>) {
        let mut pause = PAUSE_MIN;
        loop {
            while !program.is_file() {
                if !self.rest(LOOK_INTERVAL) {
                    return;
                }
            }
            let began = Instant::now();
            let launch = prepare(format!("{PROGRAM}-{}", random::secret()));
            let Err(reason) = launch.and_then(|launch| self.run(program, &launch)) else { return };
            if began.elapsed() > PAUSE_MAX {
                pause = PAUSE_MIN;
            }
            tracing::warn!(reason, pause_ms = pause.as_millis() as u64, "the SQL worker ended, and starts again");
            if !self.rest(pause) {
                return;
            }
            self.metrics.sql.restarts.add(1);
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Runs the worker until the node stops. An error says why the worker ended earlier.
    fn run(&self, program: &Path, launch: &Launch) -> Result<(), String> {
        let mut command = Command::new(program);
        command.arg("supervised").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        command.env_remove(ADMIN_PASSWORD).env_remove("POLYLOG_LOGIN").env_remove("NOTIFY_SOCKET");
        command.envs(self.environment.iter().cloned());
        // In its own group, the worker gets no Ctrl-C from the node's terminal.
        let mut child = command.process_group(0).spawn().map_err(|error| format!("{}: {error}", program.display()))?;
        tracing::info!(pid = child.id(), "started the SQL worker");
        *self.socket.lock() = Some(launch.socket.clone());
        self.metrics.sql.worker_up.set(1);
        let outcome = self.watch(&mut child, launch).unwrap_or_else(|error| Err(error.to_string()));
        *self.socket.lock() = None;
        self.metrics.sql.worker_up.set(0);
        end(child);
        match std::fs::remove_dir_all(&launch.scratch) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "cannot remove the spill files of the SQL worker");
            }
            _ => {}
        }
        outcome
    }

    fn watch(&self, child: &mut Child, launch: &Launch) -> io::Result<Result<(), String>> {
        if let Some(lines) = child.stderr.take() {
            std::thread::Builder::new().name("polylog-relay".to_owned()).spawn(move || relay(lines))?;
        }
        if let Some(input) = &mut child.stdin {
            input.write_all(format!("{}\n", serde_json::to_string(launch)?).as_bytes())?;
        }
        while self.rest(LOOK_INTERVAL / 5) {
            if let Some(status) = child.try_wait()? {
                return Ok(Err(status.to_string()));
            }
        }
        Ok(Ok(()))
    }
}

fn end(mut child: Child) {
    drop(child.stdin.take());
    let deadline = Instant::now() + EXIT_WAIT_MAX;
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
    }
    if let Err(error) = child.kill().and_then(|()| child.wait()) {
        tracing::warn!(%error, "cannot end the SQL worker");
    }
}

/// Copies lines into the log until the worker and all its children have ended.
fn relay(lines: impl Read) {
    let mut lines = BufReader::new(lines);
    let mut line = Vec::new();
    let mut second = Instant::now();
    let mut count = 0_u32;
    while matches!(lines.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line), Ok(1..)) {
        if second.elapsed() >= Duration::from_secs(1) {
            (second, count) = (Instant::now(), 0);
        }
        count = count.saturating_add(1);
        let text = String::from_utf8_lossy(&line).trim_end().replace(char::is_control, " ");
        line.clear();
        if count == LINES_A_SECOND_MAX + 1 {
            tracing::warn!(target: "sql", "the log leaves out the worker's further lines of this second");
        }
        if count > LINES_A_SECOND_MAX || text.is_empty() {
            continue;
        }
        // The worker's own lines read `TIME LEVEL TEXT`. Any other line comes from a failure, such as a panic.
        match text.split_once(' ').and_then(|(_, rest)| rest.trim_start().split_once(' ')) {
            Some(("INFO", rest)) => tracing::info!(target: "sql", "{rest}"),
            Some(("WARN", rest)) => tracing::warn!(target: "sql", "{rest}"),
            Some(("ERROR", rest)) => tracing::error!(target: "sql", "{rest}"),
            _ => tracing::warn!(target: "sql", "{text}"),
        }
    }
}
