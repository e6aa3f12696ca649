// SPDX-License-Identifier: Apache-2.0
//! Gives producers the disk before cold readers.
//!
//! Owns: when the disk counts as contended, the readers' credit, and the answers that wait for credit.
//! Must not know: what an answer holds, or clocks.
//! Bound: the kernel's limit on cold reads in flight, which counts the waiting answers.
//!
//! Only a finished read shows whether the page cache had its bytes. A read therefore runs at once and pays afterwards:
//! its answer waits, and so does its reader's next request. A hit costs nothing, and no thread sleeps for credit.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The disk is contended while the WAL had a backlog for half of the last window. Lighter producers leave room enough.
const WINDOW_US: u64 = 50_000;
/// Each kind of reader earns one byte for this many bytes of the WAL.
const WAL_BYTES_PER_CREDIT: u64 = 4;
/// Each kind of reader also earns 16 MB a second, so reads go on even while the WAL stalls.
const FLOOR_BYTES_PER_US: u64 = 16;
/// Credit beyond this amount expires.
const CREDIT_BYTES_MAX: i64 = 4 * 1024 * 1024;

/// Each kind has its own credit, so a scan of a topic does not delay the deliveries of a queue.
#[derive(Clone, Copy, Debug)]
pub enum ReaderKind {
    Stream,
    Queue,
}

/// Paces the answers `T` of reads that reached the disk.
pub struct ReadBudget<T> {
    /// Indexed by [`ReaderKind`].
    accounts: [ReadAccount<T>; 2],
    /// The time and the WAL's byte count up to which the accounts are paid.
    paid_us: u64,
    paid_wal_bytes: u64,
    has_backlog: bool,
    /// `backlog_us` is the time with a backlog between `window_start_us` and `counted_us`.
    window_start_us: u64,
    counted_us: u64,
    backlog_us: u64,
    is_contended: bool,
}

struct ReadAccount<T> {
    /// An answer leaves while this is not negative, so no read is too large to leave.
    credit_bytes: i64,
    waiting: VecDeque<(T, u64)>,
}

impl<T> Default for ReadBudget<T> {
    fn default() -> ReadBudget<T> {
        ReadBudget {
            accounts: [(); 2].map(|()| ReadAccount { credit_bytes: 0, waiting: VecDeque::new() }),
            paid_us: 0,
            paid_wal_bytes: 0,
            has_backlog: false,
            window_start_us: 0,
            counted_us: 0,
            backlog_us: 0,
            is_contended: false,
        }
    }
}

impl<T> ReadBudget<T> {
    /// Notes whether many bytes wait for the WAL from now on.
    pub fn track_backlog(&mut self, now_us: u64, has_backlog: bool) {
        self.count_until(now_us);
        self.has_backlog = has_backlog;
    }

    /// True if reads must pay for their bytes.
    pub fn is_contended(&mut self, now_us: u64) -> bool {
        self.count_until(now_us);
        self.is_contended
    }

    fn count_until(&mut self, now_us: u64) {
        let passed_us = now_us.saturating_sub(self.counted_us);
        self.counted_us += passed_us;
        if self.has_backlog {
            self.backlog_us += passed_us;
        }
        let window_us = self.counted_us - self.window_start_us;
        if window_us >= WINDOW_US {
            self.is_contended = 2 * self.backlog_us >= window_us;
            (self.window_start_us, self.backlog_us) = (self.counted_us, 0);
        }
    }

    /// Queues the answer of a read that took `disk_bytes` from the disk.
    pub fn hold(&mut self, kind: ReaderKind, answer: T, disk_bytes: u64) {
        self.accounts[kind as usize].waiting.push_back((answer, disk_bytes));
    }

    /// Returns the answers that may leave. `wal_bytes` counts all bytes that the WAL has been given.
    pub fn release(&mut self, now_us: u64, wal_bytes: u64) -> Vec<T> {
        let is_contended = self.is_contended(now_us);
        let earned = wal_bytes.saturating_sub(self.paid_wal_bytes) / WAL_BYTES_PER_CREDIT
            + now_us.saturating_sub(self.paid_us) * FLOOR_BYTES_PER_US;
        (self.paid_us, self.paid_wal_bytes) = (self.paid_us.max(now_us), self.paid_wal_bytes.max(wal_bytes));
        let mut released = Vec::new();
        for ReadAccount { credit_bytes, waiting } in &mut self.accounts {
            *credit_bytes = credit_bytes.saturating_add_unsigned(earned).min(CREDIT_BYTES_MAX);
            while let Some((answer, disk_bytes)) = waiting.pop_front_if(|_| *credit_bytes >= 0 || !is_contended) {
                *credit_bytes = if is_contended { credit_bytes.saturating_sub_unsigned(disk_bytes) } else { 0 };
                released.push(answer);
            }
        }
        released
    }

    pub fn is_holding(&self) -> bool {
        self.accounts.iter().any(|account| !account.waiting.is_empty())
    }
}

/// Linux's count of the bytes that one thread has fetched from disks, read-ahead included.
pub struct DiskMeter(Option<File>);

impl DiskMeter {
    pub fn of_this_thread() -> DiskMeter {
        DiskMeter(File::open("/proc/thread-self/io").ok())
    }

    /// `None` on a system without that count, where reads are not paced.
    pub fn bytes(&self) -> Option<u64> {
        let mut text = [0; 256];
        let length = self.0.as_ref()?.read_at(&mut text, 0).ok()?;
        read_bytes(std::str::from_utf8(&text[..length]).ok()?)
    }
}

fn read_bytes(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// The megabytes that a reader with one request in flight gets in one second beside this WAL.
    fn megabytes_read(backlog_ms_in_ten: u64, wal_bytes_per_ms: u64) -> u64 {
        let mut budget = ReadBudget::default();
        let mut count = 0;
        for ms in 0..1_100 {
            budget.track_backlog(ms * 1000, ms % 10 < backlog_ms_in_ten);
            if !budget.is_holding() {
                budget.hold(ReaderKind::Stream, u64::from(ms >= 100), MB);
            }
            count += budget.release(ms * 1000, ms * wal_bytes_per_ms).iter().sum::<u64>();
        }
        count
    }

    #[test]
    fn a_reader_gets_a_quarter_of_a_busy_wals_bytes_and_a_floor() {
        assert!((114..=117).contains(&megabytes_read(10, 400_000)));
        assert!((14..=17).contains(&megabytes_read(10, 0)));
    }

    #[test]
    fn light_producers_do_not_slow_a_reader() {
        assert_eq!(megabytes_read(4, 10_000), 1_000);
    }

    #[test]
    fn a_queue_passes_a_stream_in_debt_and_the_debt_ends_with_the_backlog() {
        let mut budget = ReadBudget::default();
        budget.track_backlog(0, true);
        budget.hold(ReaderKind::Stream, "large", 100 * MB);
        budget.hold(ReaderKind::Stream, "next", MB);
        assert_eq!(budget.release(WINDOW_US, 0), ["large"]);
        budget.hold(ReaderKind::Queue, "delivery", MB);
        assert_eq!(budget.release(WINDOW_US, 0), ["delivery"]);
        budget.track_backlog(WINDOW_US, false);
        assert_eq!(budget.release(2 * WINDOW_US, 0), ["next"]);
    }

    #[test]
    fn the_meter_counts_bytes_from_the_disk_and_not_from_the_page_cache() {
        assert_eq!(read_bytes("rchar: 9000\nsyscr: 2\nread_bytes: 4096\nwrite_bytes: 1\n"), Some(4096));
    }
}
