// SPDX-License-Identifier: Apache-2.0
//! Shows what a long run is doing, in plain lines that suit both a terminal and a CI log.
//!
//! Owns: the run's clock, and the list of running programs with the latest status of each.
//! Must not know: steps and results.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const SILENCE_MAX: Duration = Duration::from_secs(20);
const LINE_CHARS_MAX: usize = 110;

static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
static RUNNING: Mutex<BTreeMap<u64, Entry>> = Mutex::new(BTreeMap::new());

struct Entry {
    title: String,
    began: Instant,
    status: String,
}

/// A running program. The regular reports name the program until this value is dropped.
pub struct Activity(u64);

impl Activity {
    pub fn begin(title: &str) -> Activity {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        running().insert(number, Entry { title: title.to_owned(), began: Instant::now(), status: String::new() });
        Activity(number)
    }

    /// Records how far the program has come.
    pub fn set_status(&self, status: &str) {
        if let Some(entry) = running().get_mut(&self.0) {
            entry.status = status.split_whitespace().collect::<Vec<_>>().join(" ");
        }
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        running().remove(&self.0);
    }
}

/// Prints a line with the time since the run began.
pub fn say(text: &str) {
    println!("[{:>5}] {text}", minutes(BEGAN.elapsed()));
}

/// Runs `work`, and meanwhile lists the running programs every [`SILENCE_MAX`].
pub fn shown<T>(work: impl FnOnce() -> T) -> T {
    LazyLock::force(&BEGAN);
    std::thread::scope(|scope| {
        let (_working, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(SILENCE_MAX) == Err(RecvTimeoutError::Timeout) {
                lines().iter().for_each(|line| say(line));
            }
        });
        work()
    })
}

/// Formats a duration as `M:SS`.
pub fn minutes(duration: Duration) -> String {
    format!("{}:{:02}", duration.as_secs() / 60, duration.as_secs() % 60)
}

fn lines() -> Vec<String> {
    let line = |entry: &Entry| {
        let line = format!("  .. {} ({}) {}", entry.title, minutes(entry.began.elapsed()), entry.status);
        line.trim_end().chars().take(LINE_CHARS_MAX).collect()
    };
    let lines: Vec<String> = running().values().map(line).collect();
    if lines.is_empty() { vec!["  .. working".to_owned()] } else { lines }
}

fn running() -> MutexGuard<'static, BTreeMap<u64, Entry>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_listed_with_its_status_until_it_ends() {
        let listed = || lines().into_iter().find(|line| line.contains("a made-up program"));
        let activity = shown(|| Activity::begin("a made-up program"));
        activity.set_status("  3/7   kernel\n");
        assert!(listed().is_some_and(|line| line.ends_with(") 3/7 kernel")));
        drop(activity);
        assert_eq!(listed(), None);
        assert_eq!(minutes(Duration::from_secs(605)), "10:05");
    }
}
