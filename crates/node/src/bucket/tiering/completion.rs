// SPDX-License-Identifier: Apache-2.0
//! An empty file which says that the bucket has everything in the data directory.
//!
//! The bucket cannot say so itself: a run that never reached the bucket leaves the previous run's release standing.
//! Invariant: the file is durably gone before the node acknowledges anything.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const FILE: &str = "tier.complete";

#[derive(Clone)]
pub struct Completion {
    dir: PathBuf,
}

impl Completion {
    pub fn of(dir: &Path) -> Completion {
        Completion { dir: dir.to_owned() }
    }

    pub fn is_recorded(&self) -> bool {
        self.dir.join(FILE).exists()
    }

    /// A lost record costs only another tiered run, so a failure is no error.
    pub(super) fn record(&self) {
        if let Err(error) = File::create(self.dir.join(FILE)) {
            tracing::warn!(%error, "cannot create {FILE}, so a cluster node needs another data directory");
        }
    }

    pub(super) fn revoke(&self) -> Result<(), String> {
        let failed = |error: io::Error| format!("cannot remove {FILE} from {}: {error}", self.dir.display());
        match fs::remove_file(self.dir.join(FILE)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(error)),
            _ => File::open(&self.dir).and_then(|dir| dir.sync_all()).map_err(failed),
        }
    }
}
