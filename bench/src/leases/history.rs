// SPDX-License-Identifier: Apache-2.0
//! Judges the consumers' own notes about their tasks.
//!
//! Owns: the guarantee. Must not know: the protocol, or the broker.
//!
//! A client cannot see the moment at which the broker starts a lease. That moment lies between request and response.

use std::time::Duration;

/// The broker rounds deadlines to milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// One delivery of a task. Times count from the start of the run.
#[derive(Clone, Copy, Debug)]
pub struct Hold {
    pub task: u64,
    pub received: Duration,
    /// The sending of the last successful receive or renewal. The last lease cannot have begun earlier.
    pub asked: Duration,
    pub renewal_count: u64,
    /// The broker confirmed the deletion. Otherwise the consumer died.
    pub is_done: bool,
}

#[derive(Debug, Default, PartialEq)]
pub struct LeaseVerdict {
    /// Tasks that nobody finished.
    pub lost_count: u64,
    /// Deliveries during another consumer's lease, after the task's end, or of a task that nobody sent.
    pub doubled_count: u64,
    /// The times from the end of a dead consumer's lease to the next delivery, ascending.
    pub lateness: Vec<Duration>,
}

/// Judges all deliveries of the tasks `0..task_count`.
pub fn judge(holds: &mut [Hold], task_count: u64, lease: Duration) -> LeaseVerdict {
    holds.sort_by_key(|hold| (hold.task, hold.received));
    let mut verdict = LeaseVerdict { lost_count: task_count, ..LeaseVerdict::default() };
    for holds in holds.chunk_by(|a, b| a.task == b.task) {
        if holds[0].task >= task_count {
            verdict.doubled_count += 1;
            continue;
        }
        verdict.lost_count -= u64::from(holds.iter().any(|hold| hold.is_done));
        for (before, next) in holds.iter().zip(&holds[1..]) {
            if before.is_done || next.received + ROUNDING < before.asked + lease {
                verdict.doubled_count += 1;
            } else {
                // A receive may wait for long, so the first lease counts from the task's arrival.
                verdict.lateness.push(next.received.saturating_sub(before.asked.max(before.received) + lease));
            }
        }
    }
    verdict.lateness.sort();
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_doubled_and_late_tasks_are_found() {
        let seconds = Duration::from_secs;
        let check = |notes: &[(u64, u64, u64, bool)]| {
            let hold = |&(task, received, asked, is_done): &(u64, u64, u64, bool)| Hold {
                task,
                received: seconds(received),
                asked: seconds(asked),
                renewal_count: 0,
                is_done,
            };
            let verdict = judge(&mut notes.iter().map(hold).collect::<Vec<_>>(), 1, seconds(30));
            (verdict.lost_count, verdict.doubled_count, verdict.lateness.last().map(Duration::as_secs))
        };
        assert_eq!(check(&[(0, 1, 90, true)]), (0, 0, None));
        assert_eq!(check(&[]), (1, 0, None), "never delivered");
        assert_eq!(check(&[(0, 1, 20, false)]), (1, 0, None), "never delivered again");
        assert_eq!(check(&[(0, 53, 60, true), (0, 1, 20, false)]), (0, 0, Some(3)), "late");
        assert_eq!(check(&[(0, 15, 0, false), (0, 45, 40, true)]), (0, 0, Some(0)), "after a long poll");
        assert_eq!(check(&[(0, 1, 20, false), (0, 49, 60, true)]), (0, 1, None), "within a renewed lease");
        assert_eq!(check(&[(0, 1, 20, true), (0, 70, 80, true)]), (0, 1, None), "done twice");
        assert_eq!(check(&[(0, 1, 20, true), (7, 1, 20, true)]), (0, 1, None), "never sent");
    }
}
