// SPDX-License-Identifier: Apache-2.0
//! One run of one part: its directory, its store and its figures, with helpers for waiting and for threads.
//!
//! Must not know: any protocol.

use super::store::Store;
use super::{Options, Outcome, TIMEOUT};
use crate::report::results::BoundFigure;
use checker::rng::Rng;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub const POLL: Duration = Duration::from_millis(20);

pub struct Trial {
    pub program: PathBuf,
    pub folder: PathBuf,
    pub store: Store,
    pub rng: Rng,
    minio: PathBuf,
    percent: u64,
    group: String,
    figures: Vec<BoundFigure>,
}

impl Trial {
    /// Empties `folder`, and starts a store there.
    pub fn begin(options: &Options, program: &Path, minio: &Path, folder: &Path) -> Outcome<Trial> {
        if folder.exists() {
            std::fs::remove_dir_all(folder)?;
        }
        Ok(Trial {
            program: program.to_owned(),
            folder: folder.to_owned(),
            store: Store::start(minio, &folder.join("store"))?,
            rng: Rng::new(options.seed),
            minio: minio.to_owned(),
            percent: options.percent,
            group: String::new(),
            figures: Vec::new(),
        })
    }

    /// Starts further servers, each with its own process and folder. Returns the value of `bucket.log_url` too.
    pub fn log_stores(&self, prefix: &str, count: usize) -> Outcome<(Vec<Store>, String)> {
        let start = |number| Store::start(&self.minio, &self.folder.join(format!("{prefix}-log-{number}")));
        let stores = (1..=count).map(start).collect::<Outcome<Vec<_>>>()?;
        let urls: Vec<String> = stores.iter().map(|store| store.log_url(prefix)).collect();
        Ok((stores, urls.join(",")))
    }

    /// Scales a count down to the run's percentage. The result is at least 1.
    pub fn scaled(&self, full: u64) -> u64 {
        (full * self.percent).div_ceil(100)
    }

    pub fn scaled_seconds(&self, full: u64) -> Duration {
        Duration::from_secs(self.scaled(full))
    }

    /// Starts a new table.
    pub fn table(&mut self, title: impl Into<String>) {
        self.group = title.into();
        println!("{}", self.group);
    }

    /// Adds a row to the current table. `max` is the goal.
    pub fn row(&mut self, what: impl Into<String>, value: f64, unit: &str, max: Option<f64>) {
        let figure = BoundFigure { group: self.group.clone(), what: what.into(), value, unit: unit.to_owned(), max };
        let verdict = if figure.kept() == Some(false) { " (misses the goal)" } else { "" };
        println!("  {}: {}{verdict}", figure.what, figure.shown());
        self.figures.push(figure);
    }

    /// Adds the median and the maximum of times in seconds. Below 100 samples the maximum is also the p99.
    pub fn spread(&mut self, what: &str, mut seconds: Vec<f64>, max: f64) {
        seconds.sort_by(f64::total_cmp);
        let count = seconds.len();
        self.row(format!("{what}, median"), seconds[count / 2], "s", None);
        self.row(format!("{what}, longest of {count}"), seconds[count - 1], "s", Some(max));
    }

    /// Stops the store and removes the directory. A failed trial keeps its directory.
    pub fn end(self) -> Outcome<Vec<BoundFigure>> {
        drop(self.store);
        std::fs::remove_dir_all(&self.folder)?;
        Ok(self.figures)
    }
}

/// Repeats `attempt` until the first success.
///
/// # Errors
/// The last attempt's error, after [`TIMEOUT`].
pub fn eventually<T>(mut attempt: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < TIMEOUT => std::thread::sleep(POLL),
            outcome => return outcome,
        }
    }
}

/// Runs `work` on every item, each on its own thread.
pub fn in_parallel<I: Send>(items: &mut [I], work: impl Fn(&mut I) -> Outcome + Sync) -> Outcome {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter_mut().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a client panicked")?)
    })
}

/// Repeats `step` on every item while `main` runs. Steps of one item begin at least `pace` apart.
pub fn beside<I: Send, T>(
    items: &mut [I],
    pace: Duration,
    step: impl Fn(&mut I) -> Outcome + Sync,
    main: impl FnOnce() -> Outcome<T>,
) -> Outcome<T> {
    let is_over = AtomicBool::new(false);
    let repeat = |item: &mut I| {
        while !is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            step(item)?;
            std::thread::sleep(pace.saturating_sub(began.elapsed()));
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let load = scope.spawn(|| in_parallel(items, repeat));
        let outcome = main();
        is_over.store(true, Ordering::Relaxed);
        // A client's error explains a failure of `main` better than the reverse.
        load.join().map_err(|_| "a client panicked")?.and(outcome)
    })
}

/// The `main` of [`beside`] for a load of fixed duration.
pub fn lasting(duration: Duration) -> impl FnOnce() -> Outcome {
    move || {
        std::thread::sleep(duration);
        Ok(())
    }
}
