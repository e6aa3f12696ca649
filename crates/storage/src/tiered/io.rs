// SPDX-License-Identifier: Apache-2.0
//! Runs `async` procedures as one deterministic state machine, without a runtime.
//!
//! Owns: the open requests of those procedures, and the retries of store requests.
//! Must not know: the purpose of a request.
//!
//! Copying or evicting a segment takes a dozen steps in a fixed order, which read best as one function. Each `await`
//! only checks a condition. [`Tasks::run`] polls all procedures in a fixed order until no procedure moves.

use crate::bucket::retry::{Retrier, backoff_us};
use crate::bucket::store::{Answer, Outcome, Request, Span, StoreClient, StoreError, StoreRequestId};
use crate::disk::{Disk, DiskDone, DiskError, DiskOp, FileName, unexpected};
use bytes::Bytes;
use model::random::Random;
use model::storage::StorageError;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Damage that outlasts this many downloads is in the stored object.
pub const DOWNLOADS_MAX: usize = 8;

/// The running procedures.
pub struct Tasks {
    pub io: Rc<Io>,
    running: Vec<Pin<Box<dyn Future<Output = ()>>>>,
}

/// The procedures' view of the time, the disk and the store.
pub struct Io {
    now_us: Cell<u64>,
    /// The earliest time that a procedure waits for.
    wake_us: Cell<Option<u64>>,
    has_moved: Cell<bool>,
    sequence_count: Cell<u64>,
    random: RefCell<Random>,
    disk: RefCell<Box<dyn Disk>>,
    disk_outcomes: RefCell<BTreeMap<u64, Result<DiskDone, DiskError>>>,
    attempts: RefCell<Retrier<u64>>,
    store_outcomes: RefCell<BTreeMap<u64, Outcome>>,
    /// The last error of each request that is being retried, by the time of its first error and its sequence number.
    failing: RefCell<BTreeMap<(u64, u64), StoreError>>,
}

/// The result of downloading and decoding a whole object.
pub enum Fetched<T> {
    Found(T),
    Missing,
    Damaged,
}

impl Tasks {
    pub fn new(disk: Box<dyn Disk>, seed: u64) -> Tasks {
        let io = Io {
            now_us: Cell::new(0),
            wake_us: Cell::new(None),
            has_moved: Cell::new(false),
            sequence_count: Cell::new(0),
            random: RefCell::new(Random::new(seed)),
            disk: RefCell::new(disk),
            disk_outcomes: RefCell::default(),
            attempts: RefCell::new(Retrier::new(seed, 0)),
            store_outcomes: RefCell::default(),
            failing: RefCell::default(),
        };
        Tasks { io: Rc::new(io), running: Vec::new() }
    }

    pub fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.running.push(Box::pin(task));
    }

    fn run(&mut self, now_us: u64) {
        let io = &self.io;
        let mut context = Context::from_waker(Waker::noop());
        io.now_us.set(now_us);
        io.has_moved.set(true);
        while io.has_moved.take() {
            io.wake_us.set(None);
            io.disk_outcomes.borrow_mut().extend(std::iter::from_fn(|| io.disk.borrow_mut().poll_done()));
            self.running.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
        }
    }
}

impl StoreClient for Tasks {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.run(now_us);
        self.io.attempts.borrow_mut().poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        let settled = self.io.attempts.borrow_mut().handle_outcome(now_us, id, outcome);
        self.io.store_outcomes.borrow_mut().extend(settled.map(|settled| (settled.tag, settled.outcome)));
        self.run(now_us);
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.io.wake_us.get()
    }
}

impl Io {
    pub fn now_us(&self) -> u64 {
        self.now_us.get()
    }

    pub fn random(&self) -> u64 {
        self.random.borrow_mut().u64()
    }

    /// Tells whether a time has come. If not, the procedures run again at that time.
    pub fn has_passed(&self, at_us: u64) -> bool {
        if at_us > self.now_us() {
            self.wake_us.set(Some(self.wake_us.get().map_or(at_us, |wake_us| wake_us.min(at_us))));
        }
        at_us <= self.now_us()
    }

    /// Waits until `look` returns a value.
    pub async fn wait_for<T>(&self, mut look: impl FnMut() -> Option<T>) -> T {
        // The steps before and after this wait may fulfil the conditions of other procedures.
        self.has_moved.set(true);
        let found = poll_fn(|_| look().map_or(Poll::Pending, Poll::Ready)).await;
        self.has_moved.set(true);
        found
    }

    pub async fn until(&self, mut is_met: impl FnMut() -> bool) {
        self.wait_for(|| is_met().then_some(())).await;
    }

    pub async fn sleep(&self, for_us: u64) {
        let until_us = self.now_us() + for_us;
        self.until(|| self.has_passed(until_us)).await;
    }

    fn sequence(&self) -> u64 {
        self.sequence_count.replace(self.sequence_count.get() + 1)
    }

    /// Repeats a request until the store gives a definite answer.
    pub async fn store(&self, request: Request) -> Answer {
        let sequence = self.sequence();
        let mut failures = 0u32;
        let mut since_us = None;
        loop {
            self.attempts.borrow_mut().send(sequence, request.clone());
            let outcome = self.wait_for(|| self.store_outcomes.borrow_mut().remove(&sequence)).await;
            let entry = (*since_us.get_or_insert(self.now_us()), sequence);
            self.failing.borrow_mut().remove(&entry);
            let error = match outcome {
                Ok(answer) => return answer,
                Err(error) => error,
            };
            failures = failures.saturating_add(1);
            let wait_us = backoff_us(failures, &error, &mut self.random.borrow_mut());
            self.failing.borrow_mut().insert(entry, error);
            self.sleep(wait_us).await;
        }
    }

    /// The start and the last error of the longest current series of failures.
    pub fn outage(&self) -> Option<(u64, StoreError)> {
        self.failing.borrow().first_key_value().map(|((since_us, _), error)| (*since_us, error.clone()))
    }

    /// Returns unverified bytes and the object's length, or `None` for a missing object.
    pub async fn get(&self, key: &str, span: Span) -> Option<(Bytes, u64)> {
        match self.store(Request::Get { key: key.to_owned(), span }).await {
            Answer::Object { bytes, object_len } => Some((bytes, object_len)),
            _ => None,
        }
    }

    pub async fn fetch<T>(&self, key: &str, decode: impl Fn(Bytes) -> Option<T>) -> Fetched<T> {
        for _ in 0..DOWNLOADS_MAX {
            let Some((bytes, _)) = self.get(key, Span::Whole).await else { return Fetched::Missing };
            if let Some(found) = decode(bytes) {
                return Fetched::Found(found);
            }
        }
        Fetched::Damaged
    }

    /// Put-if-absent. Returns false if the key was taken, possibly by an earlier attempt.
    pub async fn create(&self, key: &str, bytes: Bytes) -> bool {
        self.store(Request::Create { key: key.to_owned(), parts: vec![bytes] }).await == Answer::Done
    }

    pub async fn list(&self, prefix: &str) -> Vec<(String, u64)> {
        match self.store(Request::List { prefix: prefix.to_owned(), after: None }).await {
            Answer::Listed(listed) => listed,
            other => unreachable!("a driver answered a listing with {other:?}"),
        }
    }

    pub async fn disk(&self, op: DiskOp) -> Result<DiskDone, DiskError> {
        let sequence = self.sequence();
        self.disk.borrow_mut().submit(sequence, op);
        self.wait_for(|| self.disk_outcomes.borrow_mut().remove(&sequence)).await
    }

    /// Lends the disk to blocking code. No procedure may have a disk operation in flight.
    pub fn with_disk<T>(&self, work: impl FnOnce(&mut dyn Disk) -> T) -> T {
        work(&mut **self.disk.borrow_mut())
    }

    /// Reads exactly `len` bytes.
    pub async fn read(&self, file: FileName, at: u64, len: u64) -> Result<Bytes, StorageError> {
        let error = match self.disk(DiskOp::ReadAt { file, at, len: len as u32 }).await {
            Ok(DiskDone::Read(bytes)) if bytes.len() as u64 == len => return Ok(bytes),
            Ok(DiskDone::Read(_)) => DiskError::Io("the file has become shorter".into()),
            Ok(other) => unexpected(&other),
            Err(error) => error,
        };
        Err(error.on(file))
    }

    /// Removes a file that may be missing. The removal is not durable yet.
    pub async fn remove(&self, file: FileName) -> Result<(), StorageError> {
        match self.disk(DiskOp::Remove { file }).await {
            Ok(_) | Err(DiskError::Missing) => Ok(()),
            Err(error) => Err(error.on(file)),
        }
    }

    /// Runs operations in order, and blames `file` for the first error.
    pub async fn steps(&self, file: FileName, ops: impl IntoIterator<Item = DiskOp>) -> Result<(), StorageError> {
        for op in ops {
            self.disk(op).await.map_err(|error| error.on(file))?;
        }
        Ok(())
    }

    /// Replaces `file` atomically and durably.
    pub async fn write(&self, tmp: FileName, file: FileName, parts: Vec<Bytes>) -> Result<(), StorageError> {
        self.remove(tmp).await?;
        self.steps(file, [DiskOp::Create { file: tmp }, DiskOp::WriteAt { file: tmp, at: 0, parts }]).await?;
        self.commit(tmp, file).await
    }

    /// Durably gives a written file its final name.
    pub async fn commit(&self, from: FileName, to: FileName) -> Result<(), StorageError> {
        let ops = [DiskOp::Sync { file: from }, DiskOp::Rename { from, to }, DiskOp::SyncDir { dir: to.dir() }];
        self.steps(to, ops).await
    }
}

/// Runs up to `width` procedures at a time. The first error abandons the others.
pub async fn together<E>(
    width: usize,
    mut tasks: impl Iterator<Item = impl Future<Output = Result<(), E>>>,
) -> Result<(), E> {
    let mut running = Vec::new();
    poll_fn(|context| {
        let mut index = 0;
        loop {
            running.extend(tasks.by_ref().take(width - running.len()).map(Box::pin));
            match running.get_mut(index).map(|task| task.as_mut().poll(context)) {
                Some(Poll::Pending) => index += 1,
                Some(Poll::Ready(Ok(()))) => drop(running.remove(index)),
                Some(failed) => return failed,
                None if index == 0 => return Poll::Ready(Ok(())),
                None => return Poll::Pending,
            }
        }
    })
    .await
}

/// Cuts `length` bytes into positions and lengths.
pub fn chunks(length: u64, chunk_bytes: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..length).step_by(chunk_bytes as usize).map(move |at| (at, chunk_bytes.min(length - at)))
}
