// SPDX-License-Identifier: Apache-2.0
//! A temporary memory cgroup, version 1 or 2.
//!
//! Owns: the cgroup's files.
//! Must not know: its processes.
//!
//! A process joins the cgroup before `exec`, so the broker sees the limit at startup. Each run removes the empty
//! cgroups of aborted runs.

use std::fs;
use std::path::{Path, PathBuf};

/// A cgroup with a memory limit, removed on drop.
pub struct MemoryCap {
    group: PathBuf,
    version: u8,
}

const ROOT: &str = "/sys/fs/cgroup";

impl MemoryCap {
    /// # Errors
    /// The cgroup cannot be created.
    pub fn new(name: &str, bytes: u64) -> Result<MemoryCap, String> {
        let first = Path::new(ROOT).join("memory");
        let (parent, version) = if first.join("memory.limit_in_bytes").exists() {
            (first, 1)
        } else {
            let parent = PathBuf::from(ROOT);
            let controllers = fs::read_to_string(parent.join("cgroup.controllers"))
                .map_err(|error| format!("the machine has no memory cgroups: {ROOT}: {error}"))?;
            if !controllers.split_whitespace().any(|word| word == "memory") {
                return Err("the cgroup memory controller is unavailable".to_owned());
            }
            // The parent must enable the memory controller for its children.
            fs::write(parent.join("cgroup.subtree_control"), "+memory")
                .map_err(|error| format!("cannot enable memory cgroups: {error}"))?;
            (parent, 2)
        };
        sweep(&parent);
        let group = parent.join(name);
        fs::create_dir(&group).map_err(|error| format!("cannot create a memory cgroup: {error}"))?;
        let cap = MemoryCap { group, version };
        let limit = if version == 1 { "memory.limit_in_bytes" } else { "memory.max" };
        cap.write(limit, bytes)?;
        // Swap must not hide an overrun. These files exist only on systems with swap.
        let _ = if version == 1 { cap.write("memory.swappiness", 0) } else { cap.write("memory.swap.max", 0) };
        Ok(cap)
    }

    fn write(&self, file: &str, value: u64) -> Result<(), String> {
        let file = self.group.join(file);
        fs::write(&file, value.to_string()).map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Describes the cgroup.
    pub fn kind(&self) -> String {
        format!("a memory cgroup (version {})", self.version)
    }

    /// The file through which a process enters.
    pub fn door(&self) -> PathBuf {
        self.group.join("cgroup.procs")
    }

    /// Number of OOM kills in the cgroup.
    pub fn killed(&self) -> Result<u64, String> {
        let file = self.group.join(if self.version == 1 { "memory.oom_control" } else { "memory.events" });
        let text = fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        count_of(&text, "oom_kill").ok_or_else(|| format!("{} has no OOM kill count", file.display()))
    }
}

impl Drop for MemoryCap {
    fn drop(&mut self) {
        // Removal fails only after an aborted run, and the next run cleans up.
        let _ = fs::remove_dir(&self.group);
    }
}

/// Removes the empty cgroups of earlier runs.
fn sweep(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with("polylog-flood-") {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

fn count_of(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.split_whitespace().next() == Some(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kills_are_counted_in_both_versions_files() {
        assert_eq!(count_of("oom_kill_disable 0\nunder_oom 0\noom_kill 3\n", "oom_kill"), Some(3));
        assert_eq!(count_of("low 0\nmax 9\noom 1\noom_kill 2\noom_group_kill 0\n", "oom_kill"), Some(2));
        assert_eq!(count_of("oom_kill_disable 0\n", "oom_kill"), None);
    }
}
