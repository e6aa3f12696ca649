// SPDX-License-Identifier: Apache-2.0
//! Runs the reads of a start concurrently. A disk handle blocks its caller, so each read in flight needs a thread.
//!
//! Owns: the reader threads, which start on demand and end with the pool. Must not know: what the start reads.
//! Bound: `READS_MAX` threads. At the bound, or if the system refuses a thread, the caller performs the read.
//! The caller also reads while the page cache answers, because waking a thread then costs more than the read.

use crate::shards::read_budget::DiskMeter;
use kernel::segments::read_blob::READS_MAX;
use model::storage::{BlobDone, BlobOp, BlobTag, Blobs};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// A read that ends within this time has not waited for a disk.
const QUICK: Duration = Duration::from_micros(50);
/// A read of this length has waited, even on a file system that counts no bytes. In between, the count decides, because
/// 64 threads slow each other down.
const SLOW: Duration = Duration::from_millis(1);
/// After this many quick reads in a row, the caller reads until a read has waited.
const QUICK_STREAK: usize = 16;

struct Answer {
    /// The reader that has become idle.
    reader: Option<usize>,
    has_waited: bool,
    done: (BlobTag, BlobDone),
}

/// One thread's handle, with that thread's count of bytes from the disk.
struct Reader {
    blobs: Box<dyn Blobs + Send>,
    meter: DiskMeter,
    disk_bytes: Option<u64>,
}

/// Spreads operations over threads that each own a handle from `open`.
pub struct ReadPool<F> {
    open: F,
    readers: Vec<Sender<(BlobTag, BlobOp)>>,
    idle: Vec<usize>,
    /// The caller's own handle.
    own: Option<Reader>,
    quick_count: usize,
    answer: Sender<Answer>,
    answers: Receiver<Answer>,
}

impl<F: Fn() -> Box<dyn Blobs + Send>> ReadPool<F> {
    pub fn new(open: F) -> ReadPool<F> {
        let (answer, answers) = channel();
        ReadPool { open, readers: Vec::new(), idle: Vec::new(), own: None, quick_count: 0, answer, answers }
    }

    fn start_reader(&mut self) -> Option<usize> {
        let reader = self.readers.len();
        if reader == READS_MAX {
            return None;
        }
        let (sender, ops) = channel();
        let blobs = (self.open)();
        let answer = self.answer.clone();
        let serve = move || {
            let mut own = Reader::new(blobs);
            for (tag, op) in ops {
                if answer.send(own.perform(Some(reader), tag, op)).is_err() {
                    return;
                }
            }
        };
        std::thread::Builder::new().name("start-read".into()).spawn(serve).ok()?;
        self.readers.push(sender);
        Some(reader)
    }

    fn track(&mut self, has_waited: bool) {
        self.quick_count = if has_waited { 0 } else { self.quick_count + 1 };
    }

    fn take(&mut self, Answer { reader, has_waited, done }: Answer) -> (BlobTag, BlobDone) {
        if let Some(reader) = reader {
            self.idle.push(reader);
            self.track(has_waited);
        }
        done
    }
}

impl Reader {
    /// Call on the thread that reads.
    fn new(blobs: Box<dyn Blobs + Send>) -> Reader {
        let meter = DiskMeter::of_this_thread();
        Reader { blobs, disk_bytes: meter.bytes(), meter }
    }

    fn perform(&mut self, reader: Option<usize>, tag: BlobTag, op: BlobOp) -> Answer {
        let began = Instant::now();
        self.blobs.submit(tag, op);
        let done = self.blobs.wait_done();
        let took = began.elapsed();
        Answer { reader, has_waited: took > QUICK && (self.may_have_read_disk() || took > SLOW), done }
    }

    fn may_have_read_disk(&mut self) -> bool {
        let before = std::mem::replace(&mut self.disk_bytes, self.meter.bytes());
        before.is_none() || before != self.disk_bytes
    }
}

impl<F: Fn() -> Box<dyn Blobs + Send>> Blobs for ReadPool<F> {
    fn submit(&mut self, tag: BlobTag, op: BlobOp) {
        if self.quick_count < QUICK_STREAK
            && let Some(reader) = self.idle.pop().or_else(|| self.start_reader())
        {
            return self.readers[reader].send((tag, op)).expect("a reader lives as long as the pool");
        }
        let answer = self.own.get_or_insert_with(|| Reader::new((self.open)())).perform(None, tag, op);
        self.track(answer.has_waited);
        self.answer.send(answer).expect("the pool holds the receiver");
    }

    fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
        let answer = self.answers.try_recv().ok()?;
        Some(self.take(answer))
    }

    fn wait_done(&mut self) -> (BlobTag, BlobDone) {
        let answer = self.answers.recv().expect("the pool holds a sender");
        self.take(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::ShardId;
    use model::storage::BlobKind;
    use std::sync::{Arc, Condvar, Mutex};
    use std::time::Duration;

    /// Blocks in `submit`, as a disk does, until `READS_MAX` operations have arrived.
    struct Gate {
        arrived: Arc<(Mutex<usize>, Condvar)>,
        passed: Option<BlobTag>,
    }

    impl Blobs for Gate {
        fn submit(&mut self, tag: BlobTag, _: BlobOp) {
            let (count, changed) = &*self.arrived;
            let mut count = count.lock().unwrap();
            *count += 1;
            changed.notify_all();
            let (mut count, wait) =
                changed.wait_timeout_while(count, Duration::from_secs(60), |count| *count < READS_MAX).unwrap();
            *count = READS_MAX;
            self.passed = Some(if wait.timed_out() { BlobTag(u64::MAX) } else { tag });
        }

        fn poll_done(&mut self) -> Option<(BlobTag, BlobDone)> {
            Some((self.passed.take()?, BlobDone::Listed(Ok(Vec::new()))))
        }

        fn wait_done(&mut self) -> (BlobTag, BlobDone) {
            self.poll_done().unwrap()
        }
    }

    #[test]
    fn the_pool_runs_64_blocking_reads_at_once_and_starts_no_more_threads() {
        let arrived = Arc::default();
        let mut pool = ReadPool::new(|| Box::new(Gate { arrived: Arc::clone(&arrived), passed: None }));
        let tags: Vec<BlobTag> = (0..70).map(BlobTag).collect();
        for tag in &tags {
            pool.submit(*tag, BlobOp::List { shard: ShardId(0), kind: BlobKind::Segment });
        }
        let mut answered: Vec<BlobTag> = tags.iter().map(|_| pool.wait_done().0).collect();
        answered.sort();
        assert_eq!((answered, pool.readers.len(), pool.idle.len()), (tags, 64, 64));
    }

    #[test]
    fn the_caller_reads_only_while_reads_are_quick() {
        let arrived = Arc::new((Mutex::new(READS_MAX), Condvar::new()));
        let mut pool = ReadPool::new(|| Box::new(Gate { arrived: Arc::clone(&arrived), passed: None }));
        let mut readers_after = |waits: &[bool]| {
            waits.iter().for_each(|has_waited| pool.track(*has_waited));
            pool.submit(BlobTag(0), BlobOp::List { shard: ShardId(0), kind: BlobKind::Segment });
            pool.readers.len()
        };
        assert_eq!(readers_after(&[false; QUICK_STREAK]), 0);
        assert_eq!(readers_after(&[true, false]), 1);
    }
}
