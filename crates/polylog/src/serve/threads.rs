// SPDX-License-Identifier: Apache-2.0
//! Starts and stops the blocking threads: log, spill, cold reads and batch inspection.

use super::stop::STOP_POLL;
use node::Node;
use node::shards::storage::{self, Storage};
use node::shards::{jobs, wal_thread};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

/// The dedicated threads outside the async runtime.
pub struct Threads {
    wal: Vec<JoinHandle<()>>,
    background: JoinHandle<()>,
    cold_reads: Vec<JoinHandle<()>>,
    scans: JoinHandle<()>,
}

impl Threads {
    pub fn start(
        node: &Arc<Node>,
        storage: &Storage,
        wals: Vec<storage::AnyWal>,
        cold_reads: usize,
    ) -> Result<Threads, String> {
        let spawn = |name: &str, body: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(body)
                .map_err(|error| format!("cannot start the thread {name}: {error}"))
        };
        let lanes = wal_thread::Lanes::shared(wals);
        let mut wal = Vec::new();
        // Only a disk can write and sync at once.
        for number in 0..if storage.has_local_log() { wal_thread::THREADS } else { 1 } {
            let node = node.clone();
            let lanes = lanes.clone();
            let disk = storage.disk();
            let body = move || guarded(&node, "log", |node| wal_thread::run(node, &lanes, number, disk));
            wal.push(spawn("polylog-wal", Box::new(body))?);
        }
        let for_background = node.clone();
        let mut blobs = storage.blobs_for_writing();
        let disk = storage.disk();
        let background = spawn(
            "polylog-spill",
            Box::new(move || {
                guarded(&for_background, "background", |node| jobs::run(node, &node.background, &mut *blobs, disk));
            }),
        )?;
        let mut readers = Vec::new();
        for number in 0..cold_reads {
            let node = node.clone();
            let mut blobs = storage.blobs_for_reading();
            readers.push(spawn(
                &format!("polylog-read-{number}"),
                Box::new(move || {
                    guarded(&node, "cold read", |node| jobs::run(node, &node.cold_reads, &mut *blobs, None));
                }),
            )?);
        }
        let for_scans = node.clone();
        let mut blobs = storage.blobs_for_reading();
        let scans = spawn(
            "polylog-scan",
            Box::new(move || {
                // Lower the priority, so expensive scans yield to other clients' work.
                let _ = rustix::process::setpriority_process(None, 5);
                guarded(&for_scans, "scan", |node| jobs::run(node, &node.scans, &mut *blobs, None));
            }),
        )?;
        Ok(Threads { wal, background, cold_reads: readers, scans })
    }

    /// Lets the threads finish, the WAL last because spills may still append. Abandons them at the deadline; the next
    /// start removes half-written files.
    pub fn stop(self, node: &Node, deadline: Instant) {
        node.background.stop();
        node.cold_reads.stop();
        node.scans.stop();
        let finished = |thread: &JoinHandle<()>| {
            while !thread.is_finished() && Instant::now() < deadline {
                std::thread::sleep(STOP_POLL);
            }
        };
        self.cold_reads.iter().chain([&self.background, &self.scans]).for_each(finished);
        node.wal.stop();
        self.wal.iter().for_each(finished);
    }
}

/// Makes a thread's panic fatal. Otherwise the node would keep running without responding.
fn guarded(node: &Arc<Node>, name: &'static str, body: impl FnOnce(&Arc<Node>)) {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| body(node)));
    if outcome.is_err() {
        node.failure.report(format!("a bug in the {name} thread: see the panic above"));
    }
}
