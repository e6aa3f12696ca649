// SPDX-License-Identifier: Apache-2.0
//! A worker's children: admission, each user's share of the sessions and of the disk, and the memory budget.
//!
//! Owns: the table of children. Must not know: protocols, SQL.
//! Invariant: a child's process lives only while its [`ChildPermit`] lives.

use crate::link::size;
use model::shares::{Share, SharedLimit, Usage, largest_owner};
use sql_api::query::Failure;
use sql_api::worker::Limits;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// A child gains at most a few hundred MB in this time.
const MEASURE_EVERY: Duration = Duration::from_millis(100);

/// A client that reconnects at once can overtake the end of its old session, so a full worker waits this long.
const ADMISSION_WAIT: Duration = Duration::from_secs(1);

pub struct ChildPermits {
    limits: Limits,
    table: Mutex<Table>,
    freed: Notify,
}

#[derive(Default)]
struct Table {
    last_number: u32,
    entries: BTreeMap<u32, Entry>,
}

struct Entry {
    /// A session's user, or a job's owner.
    user: String,
    is_session: bool,
    secret: [u8; 4],
    process_id: Option<u32>,
    memory_bytes: u64,
    signals: mpsc::Sender<Signal>,
}

#[derive(Clone, Copy)]
pub enum Signal {
    /// The client has sent a `CancelRequest`.
    Cancel,
    /// The child must end, because the worker is over its memory budget.
    OverBudget,
    /// The child must end, because its user's spill files exceed that user's share of the disk.
    OverDiskShare,
}

/// The right to run one child. Dropping the place frees it.
pub struct ChildPermit {
    /// With `secret`, the key of a `CancelRequest`.
    pub number: u32,
    pub secret: [u8; 4],
    pub signals: mpsc::Receiver<Signal>,
    places: Arc<ChildPermits>,
}

impl ChildPermits {
    pub fn new(limits: Limits) -> ChildPermits {
        ChildPermits { limits, table: Mutex::default(), freed: Notify::new() }
    }

    /// Fails with SQLSTATE 53300 if the user gets no further session, and with 53200 if the worker has no memory.
    pub async fn admit_session(self: &Arc<Self>, user: &str) -> Result<ChildPermit, Failure> {
        let deadline = tokio::time::Instant::now() + ADMISSION_WAIT;
        loop {
            let freed = self.freed.notified();
            let Err(failure) = self.check_session(user) else { return Ok(self.enter(user, true)) };
            if tokio::time::timeout_at(deadline, freed).await.is_err() {
                return Err(failure);
            }
        }
    }

    /// The heartbeat bounds the number of jobs.
    pub fn admit_job(self: &Arc<Self>, owner: &str) -> ChildPermit {
        self.enter(owner, false)
    }

    /// A new child soon needs a part of its own limit, so the worker starts none in the last eighth of its budget.
    pub fn has_memory(&self) -> bool {
        self.table().memory_bytes() < self.limits.memory_bytes_max / 8 * 7
    }

    pub fn cancel(&self, number: u32, secret: [u8; 4]) {
        if let Some(entry) = self.table().entries.get(&number)
            && entry.is_session
            && entry.secret == secret
        {
            entry.signal(Signal::Cancel);
        }
    }

    /// Ends the largest session while the children exceed the budget. Without a session, ends the largest job.
    pub async fn hold_memory_budget(&self) -> Infallible {
        loop {
            tokio::time::sleep(MEASURE_EVERY).await;
            let mut table = self.table();
            for entry in table.entries.values_mut() {
                entry.memory_bytes = entry.process_id.and_then(private_memory_bytes).unwrap_or(0);
            }
            if table.memory_bytes() > self.limits.memory_bytes_max
                && let Some(largest) = table.entries.values().max_by_key(|entry| (entry.is_session, entry.memory_bytes))
            {
                largest.signal(Signal::OverBudget);
            }
        }
    }

    /// Ends a user's largest child while its spill files in `scratch` exceed its share of the disk. The engine
    /// limits only the files of one session, and knows nothing of the broker, which may need the same disk.
    pub async fn hold_disk_shares(self: &Arc<Self>, scratch: &Path) -> Infallible {
        loop {
            tokio::time::sleep(MEASURE_EVERY).await;
            let permits = self.clone();
            let scratch = scratch.to_owned();
            let measured = tokio::task::spawn_blocking(move || permits.child_over_disk_share(&scratch)).await;
            if let Ok(Some(number)) = measured
                && let Some(entry) = self.table().entries.get(&number)
            {
                entry.signal(Signal::OverDiskShare);
            }
        }
    }

    fn child_over_disk_share(&self, scratch: &Path) -> Option<u32> {
        let users: Vec<(u32, String)> =
            self.table().entries.iter().map(|(number, it)| (*number, it.user.clone())).collect();
        let measure =
            |(number, user): (u32, String)| (folder_bytes(&scratch.join(number.to_string()), 2), number, user);
        let children: Vec<_> = users.into_iter().map(measure).collect();
        let (largest, own) = largest_owner(children.iter().map(|(bytes, _, user)| (user, *bytes)))?;
        let total: u64 = children.iter().map(|(bytes, ..)| bytes).sum();
        // Nobody can spill into a folder that is gone.
        let limit = SharedLimit::new(total + tables::usable_bytes(scratch).ok()?);
        if limit.fits(Share::USER, Usage { total, own }, 0) {
            return None;
        }
        children.iter().filter(|(_, _, user)| user == largest).max().map(|(_, number, _)| *number)
    }

    fn check_session(&self, user: &str) -> Result<(), Failure> {
        if !self.has_memory() {
            let budget = size(self.limits.memory_bytes_max);
            let message = format!("The SQL worker has used up its memory of {budget}. Try again later.");
            return Err(Failure::new("53200", message));
        }
        let table = self.table();
        let usage = Usage::count(
            table.entries.values().filter(|entry| entry.is_session).map(|entry| entry.user.as_str()),
            user,
        );
        let all = u64::from(self.limits.sessions_max);
        let message = match usage {
            _ if SharedLimit::new(all).admits(usage) => return Ok(()),
            Usage { total, .. } if total >= all => {
                format!("The SQL worker runs its limit of {all} sessions. Try again later.")
            }
            Usage { own, .. } => {
                format!("This user holds {own} of the SQL worker's {all} sessions, which is its share. Close one.")
            }
        };
        Err(Failure::new("53300", message))
    }

    fn enter(self: &Arc<Self>, user: &str, is_session: bool) -> ChildPermit {
        let (sender, signals) = mpsc::channel(2);
        let secret = super::random();
        let mut table = self.table();
        // Drivers read the number as a positive 32-bit integer.
        let mut numbers = (table.last_number + 1..i32::MAX as u32).chain(1..);
        let number = numbers.find(|number| !table.entries.contains_key(number)).expect("few numbers are in use");
        table.last_number = number;
        let entry =
            Entry { user: user.to_owned(), is_session, secret, process_id: None, memory_bytes: 0, signals: sender };
        table.entries.insert(number, entry);
        ChildPermit { number, secret, signals, places: self.clone() }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().expect("no holder panics")
    }
}

impl Table {
    fn memory_bytes(&self) -> u64 {
        self.entries.values().map(|entry| entry.memory_bytes).sum()
    }
}

impl Entry {
    /// Drops the signal if the child's queue is full. The budget's signal comes again at the next measurement.
    fn signal(&self, signal: Signal) {
        let _ = self.signals.try_send(signal);
    }
}

impl ChildPermit {
    pub fn measure(&self, process_id: Option<u32>) {
        if let Some(entry) = self.places.table().entries.get_mut(&self.number) {
            entry.process_id = process_id;
        }
    }
}

impl Drop for ChildPermit {
    fn drop(&mut self) {
        self.places.table().entries.remove(&self.number);
        self.places.freed.notify_waiters();
    }
}

/// The size of the files in `folder`, and in `depth` levels of folders below. A file that vanishes meanwhile is empty.
fn folder_bytes(folder: &Path, depth: u8) -> u64 {
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(about) if about.is_file() => about.len(),
        Ok(about) if about.is_dir() && depth > 0 => folder_bytes(&entry.path(), depth - 1),
        _ => 0,
    };
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(bytes).sum()
}

/// The resident pages without those of files, which all children share.
fn private_memory_bytes(process_id: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{process_id}/statm")).ok()?;
    let mut pages = text.split(' ').skip(1).map(|field| field.parse::<u64>().ok());
    let resident = pages.next()??;
    let shared = pages.next()??;
    Some(resident.saturating_sub(shared) * rustix::param::page_size() as u64)
}
