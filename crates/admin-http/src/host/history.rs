// SPDX-License-Identifier: Apache-2.0
//! Gives `ops::history` its clock and its file.
//!
//! Owns: the schedules, and the file `history` in the data directory. Must not know: what a sample holds.
//!
//! The file is a convenience. A node without the file, or with a damaged file, starts a new history.

use node::Node;
use node::encryption::Encryption;
use ops::Metrics;
use ops::admin::host::Host;
use ops::history::{STEP_MS, Sampler, sample_lags, watch_births};
use parking_lot::Mutex;
use secrets::private_file;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

const FILE: &str = "history";
/// A sample waits this long after the end of its step, for the clocks of other nodes.
const SAMPLE_DELAY_MS: u64 = 500;
/// A crash loses at most this much history.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
/// Without traffic only a late commit, a reset or retention changes a lag, so a rare count is enough.
const IDLE_LAG_INTERVAL: Duration = Duration::from_secs(60);
/// Consumers commit for this many steps after their last read.
const LATE_COMMIT_STEPS: u32 = 3;
/// After a count of all lags, the next count waits this many times as long. Overload makes a count slow, so no
/// pause exceeds `IDLE_LAG_INTERVAL`.
const LAG_PAUSE_FACTOR: u32 = 50;

pub struct Keeper {
    host: Arc<dyn Host>,
    cluster_id: String,
    encryption: Arc<Encryption>,
    /// `None` for in-memory storage. Only the holder of the lock writes the file.
    path: Mutex<Option<PathBuf>>,
}

impl Keeper {
    /// Loads the saved history, and starts the tasks, which end with the runtime.
    pub fn start(host: Arc<dyn Host>, node: &Node, cluster_id: &str, data_dir: Option<&Path>) -> Arc<Keeper> {
        let runtime = &node.runtime;
        let metrics = node.metrics.clone();
        let encryption = node.encryption.clone();
        let path = Mutex::new(data_dir.map(|dir| dir.join(FILE)));
        let keeper = Arc::new(Keeper { host, cluster_id: cluster_id.to_owned(), encryption, path });
        keeper.load();
        watch_births(&keeper.host);
        let lag_is_due = Arc::new(Notify::new());
        runtime.spawn(keeper.clone().sample(metrics, lag_is_due.clone()));
        runtime.spawn(keeper.clone().count_lags(lag_is_due));
        runtime.spawn(keeper.clone().save_regularly());
        keeper
    }

    /// Writes the file, and blocks meanwhile. A failure costs only a warning.
    pub fn save(&self) {
        let Some(path) = &*self.path.lock() else { return };
        let saved = self.host.history().lock().save(&self.cluster_id);
        let saved = self.encryption.cipher.seal_file(FILE, saved.into());
        if let Err(error) = private_file::write(path, saved, true) {
            // On a full disk, the draft must not keep the last free bytes. The draft may not exist.
            let _ = std::fs::remove_file(path.with_extension("new"));
            tracing::warn!(%error, "cannot save {}: a restart loses the newest points of the charts", path.display());
        }
    }

    fn load(&self) {
        let Some(path) = &*self.path.lock() else { return };
        let loaded = match std::fs::read(path) {
            Ok(sealed) => match self.encryption.cipher.open_file(FILE, sealed.into()) {
                Ok(saved) => self.host.history().lock().load(&self.cluster_id, &saved).map_err(str::to_owned),
                Err(error) => Err(error.to_string()),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = loaded {
            tracing::warn!(error, "cannot use {}: the charts start empty", path.display());
        }
    }

    async fn sample(self: Arc<Keeper>, metrics: Arc<Metrics>, lag_is_due: Arc<Notify>) {
        let mut sampler = Sampler::default();
        let mut lag_steps_left = 1;
        loop {
            let late_ms = self.host.now().wall_ms.saturating_sub(SAMPLE_DELAY_MS) % STEP_MS;
            sleep(Duration::from_millis(STEP_MS - late_ms)).await;
            if sampler.sample(&self.host, &metrics).await {
                lag_steps_left = 1 + LATE_COMMIT_STEPS;
            }
            if lag_steps_left > 0 {
                lag_steps_left -= 1;
                lag_is_due.notify_one();
            }
        }
    }

    async fn count_lags(self: Arc<Keeper>, is_due: Arc<Notify>) {
        loop {
            // Both outcomes make a count due.
            let _ = timeout(IDLE_LAG_INTERVAL, is_due.notified()).await;
            let began = Instant::now();
            if let Err(error) = sample_lags(&self.host).await {
                tracing::debug!(%error, "cannot count the lag of all groups");
            }
            sleep(IDLE_LAG_INTERVAL.min(began.elapsed() * LAG_PAUSE_FACTOR)).await;
        }
    }

    async fn save_regularly(self: Arc<Keeper>) {
        loop {
            sleep(SAVE_INTERVAL).await;
            block_in_place(|| self.save());
        }
    }
}
