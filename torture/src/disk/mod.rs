// SPDX-License-Identifier: Apache-2.0
//! Runs the real broker on faulty disks.
//!
//! Owns: the selection of parts, the verdict.
//! Must not know: the broker's internals.
//!
//! - `full.rs` repeatedly fills a 64 MB ext4 loop device.
//! - `backlog.rs` fills disks of several sizes with large messages, and acknowledges half of the messages.
//! - `faults.rs` injects seeded errors, torn writes, stalls and power losses through `fuse/`.
//! - The control, also in `faults.rs`, ignores WAL fsyncs. It *must* lose records, which proves that the rig detects
//!   loss.
//!
//! The checker decides correctness, as in the kill loop. Timings are only printed.

mod backlog;
mod faults;
mod full;

use crate::apart::{self, Isolation};
use std::fs;
use std::path::PathBuf;

/// Options of the disk rig.
pub struct DiskPlan {
    /// Rounds with faults. Each stretch has one round of every kind.
    pub rounds: u64,
    pub seed: u64,
    pub program: PathBuf,
    pub folder: PathBuf,
    /// Only the parts whose names contain this.
    pub only: Option<String>,
}

/// Runs the parts and returns whether all passed.
///
/// # Errors
/// The rig could not be set up.
pub fn run(plan: &DiskPlan) -> Result<bool, String> {
    match apart::run()? {
        Isolation::Inside => {}
        Isolation::Ran(good) => return Ok(good),
        Isolation::Impossible(why) => {
            println!("skipped: disk, because {why}");
            return Ok(true);
        }
    }
    println!("disk: seed {}", plan.seed);
    let folder = plan.folder.join(format!("disk-{}", plan.seed));
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let mut good = true;
    type Part = fn(&DiskPlan, &std::path::Path) -> Result<bool, String>;
    let parts: [(&str, Part); 4] =
        [("full", full::run), ("backlog", backlog::run), ("faults", faults::run), ("control", faults::control)];
    for (name, part) in parts {
        if plan.only.as_ref().is_none_or(|only| name.contains(only.as_str())) {
            // An aborted part fails, but the other parts still run.
            good &= part(plan, &folder).unwrap_or_else(|why| {
                println!("{name}: FAILED: {why}");
                false
            });
        }
    }
    if good {
        fs::remove_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    } else {
        println!("evidence: {}", folder.display());
    }
    Ok(good)
}
