// SPDX-License-Identifier: Apache-2.0
//! The command's side of `cluster::backup`: gives the order, renews the order, and waits for the cut and its images.
//!
//! Invariant: the order is no lock. Two commands that fight over the order lose time, but make no wrong backup.

use super::place::BackupStore;
use super::transfer::{Cut, Progress};
use crate::CannotRun;
use cluster::backup::objects::{self, Finished, ORDER, Order, Running};
use model::{ShardEpoch, ShardId};
use secrets::random;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

const RENEWAL: Duration = Duration::from_secs(1);
/// The order of a living command changes within this time.
const WATCH: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(200);
/// An image that takes longer has probably died with its node.
const IMAGE_WAIT_MAX: Duration = Duration::from_secs(30);

pub(super) struct Nodes<'a> {
    bucket: &'a BackupStore,
    progress: &'a Progress,
    /// The lock also keeps the puts in order.
    order: Mutex<Order>,
    target: String,
}

impl<'a> Nodes<'a> {
    /// Runs `work` while a thread renews the order, and ends the order afterwards. `record` names a finished backup.
    pub fn order<T>(
        bucket: &'a BackupStore,
        progress: &'a Progress,
        target: String,
        work: impl FnOnce(&Nodes) -> Result<T, CannotRun>,
        record: impl FnOnce(&T) -> Option<Finished>,
    ) -> Result<T, CannotRun> {
        let order = Mutex::new(Order { running: None, last: wait_for_turn(bucket)?.last });
        let nodes = &Nodes { bucket, progress, order, target };
        let (alive, has_ended) = mpsc::channel::<()>();
        let result = std::thread::scope(|scope| {
            scope.spawn(move || {
                while has_ended.recv_timeout(RENEWAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                    // Without renewals the pins end, and the transfer takes another round.
                    let _ = nodes.update(|_| {});
                }
            });
            let _alive = alive;
            work(nodes)
        });
        let finished = result.as_ref().ok().and_then(record);
        let ended = nodes.update(|order| *order = Order { running: None, last: finished.or(order.last.take()) });
        // The result stands without this step: an order ends by itself, and the next backup removes the answers.
        let _ = ended.and_then(|()| bucket.delete(bucket.list(objects::CUTS)?.into_keys()));
        result
    }

    /// Asks for a new cut, and returns the order's id.
    pub fn ask(&self) -> Result<u64, CannotRun> {
        let running = Running { id: random::seed(), target: self.target.clone(), ..Running::default() };
        let id = running.id;
        self.update(|order| order.running = Some(running)).map(|()| id)
    }

    pub fn wait_for_cut(&self, id: u64, time_max: Duration) -> Result<Option<Cut<'a>>, CannotRun> {
        let bucket = self.bucket;
        let key = objects::cut_key(id);
        let found = poll(time_max, || Ok(bucket.fetch(&key, |bytes| objects::decode(&bytes))?.intact()))?;
        let Some(objects::Cut { attempt, taken_ms, epochs }) = found else { return Ok(None) };
        let epochs: Vec<ShardEpoch> = epochs.into_iter().map(ShardEpoch).collect();
        let keys: Vec<String> =
            (0..).zip(&epochs).map(|(shard, epoch)| objects::image_key(id, attempt, ShardId(shard), *epoch)).collect();
        let images = move |shard: ShardId| {
            let decode = |bytes| objects::decode_image(shard, bytes);
            poll(IMAGE_WAIT_MAX, || Ok(bucket.fetch(&keys[shard.0 as usize], decode)?.intact()))
        };
        Ok(Some(Cut { taken_ms, epochs, images: Box::new(images) }))
    }

    /// The reason why the order has no cut.
    pub fn obstacle(&self, id: u64) -> Result<String, CannotRun> {
        let stored = self.bucket.fetch(&objects::obstacle_key(id), |bytes| objects::decode(&bytes))?;
        Ok(stored.intact().unwrap_or_else(|| "no node answers, perhaps because of an older version".to_owned()))
    }

    fn update(&self, change: impl FnOnce(&mut Order)) -> Result<(), CannotRun> {
        let mut order = self.order.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut order);
        if let Some(running) = &mut order.running {
            running.beat += 1;
            (running.copied_bytes, running.total_bytes) = self.progress.bytes();
        }
        self.bucket.put(ORDER.to_owned(), vec![objects::encode(&*order)])
    }
}

/// Returns the bucket's order, unless a living command renews that order.
fn wait_for_turn(bucket: &BackupStore) -> Result<Order, CannotRun> {
    let read = || -> Result<Order, CannotRun> {
        Ok(bucket.fetch(ORDER, |bytes| objects::decode(&bytes))?.intact().unwrap_or_default())
    };
    let first = read()?;
    if first.running.is_none() {
        return Ok(first);
    }
    let newer = poll(WATCH, || Ok(Some(read()?).filter(|order| *order != first)))?;
    match newer {
        Some(Order { running: Some(Running { target, .. }), .. }) => {
            Err(CannotRun(format!("another command is copying {bucket} to {target:?}. Wait until that command ends")))
        }
        newer => Ok(newer.unwrap_or(first)),
    }
}

fn poll<T>(time_max: Duration, look: impl Fn() -> Result<Option<T>, CannotRun>) -> Result<Option<T>, CannotRun> {
    let began = Instant::now();
    loop {
        let found = look()?;
        if found.is_some() || began.elapsed() >= time_max {
            return Ok(found);
        }
        std::thread::sleep(POLL);
    }
}
