// SPDX-License-Identifier: Apache-2.0
//! What the allocator keeps of freed memory, and when it gives that back to the system.
//!
//! Owns: the bound of what is kept, and the look after a flood. Must not know: what the memory was used for.
//!
//! glibc maps a large block afresh, and pays for each of its pages, until it has seen one of that size come back: from then on it
//! keeps blocks of that size, up to 32 MiB. So the size is fixed: buffers up to `BUFFER_BYTES_KEPT` are used again, whatever is larger
//! leaves when it is freed. (Under the flood rig's waves, with half-sent messages of 15 MiB: 265 MiB at most instead of 426.)
//!
//! Of small blocks it gives back what is free at the end of its heaps and keeps what is free between two pieces in use: 222 MiB after a million
//! idempotent producers came and went. `malloc_trim` gives back every whole free page, and for some milliseconds holds up whoever allocates meanwhile.
//! So it is called when little comes and goes, and only when the process has grown since the last time.

use crate::node::Node;
use crate::process::machine;
use std::sync::Arc;
use std::time::Duration;

/// Bodies of frames, pieces of segments, what is read of blobs.
const BUFFER_BYTES_KEPT: i32 = 4 * 1024 * 1024;

/// How often it is looked at.
const LOOK_PAUSE: Duration = Duration::from_secs(10);
/// Little has come and gone since the last look.
const QUIET_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The process has grown.
const GROWN_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// Sets what is kept. Before the first thread starts: each of them reads it when it allocates.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
pub fn set_bounds() {
    // SAFETY: it takes numbers and sets two of the allocator's own. No library wraps it. A refusal leaves the size moving: more is kept.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, BUFFER_BYTES_KEPT);
        // What is kept free at the end of a heap: it does not move with the size any more, and would stay at 128 KiB.
        libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * BUFFER_BYTES_KEPT);
    }
}

/// Other allocators have their own ways.
#[cfg(not(target_env = "gnu"))]
pub fn set_bounds() {}

/// Starts the task; it ends with the runtime.
pub fn start(node: &Arc<Node>) {
    let for_task = node.clone();
    node.runtime.spawn(async move {
        let mut looks = Looks::default();
        loop {
            tokio::time::sleep(LOOK_PAUSE).await;
            let resident_bytes = machine::resident_bytes().unwrap_or(0);
            if looks.is_due(for_task.metrics.moved_bytes(), resident_bytes) {
                // On a thread for which nobody waits.
                let _ = tokio::task::spawn_blocking(give_back).await;
                looks.left_bytes = machine::resident_bytes().unwrap_or(0);
                tracing::debug!(resident_bytes, left_bytes = looks.left_bytes, "gave spare memory back");
            }
        }
    });
}

#[derive(Default)]
struct Looks {
    /// All that had come and gone at the last look.
    moved_bytes: u64,
    /// What the process had when it last gave something back, or the least it had since.
    left_bytes: u64,
}

impl Looks {
    fn is_due(&mut self, moved_bytes: u64, resident_bytes: u64) -> bool {
        let is_quiet = moved_bytes - self.moved_bytes <= QUIET_BYTES_MAX;
        self.moved_bytes = moved_bytes;
        self.left_bytes = self.left_bytes.min(resident_bytes);
        is_quiet && resident_bytes >= self.left_bytes + GROWN_BYTES_MIN
    }
}

#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
fn give_back() {
    // SAFETY: it takes a number and touches nothing but free memory, under the allocator's own locks. No library wraps it.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Other allocators have their own ways.
#[cfg(not(target_env = "gnu"))]
fn give_back() {}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn memory_is_given_back_when_the_node_has_grown_and_is_quiet() {
        let mut looks = Looks::default();
        assert!(looks.is_due(0, 40 * MIB), "what the start has left over");
        looks.left_bytes = 30 * MIB;
        assert!(!looks.is_due(MIB, 50 * MIB), "it has hardly grown");
        assert!(!looks.is_due(500 * MIB, 400 * MIB), "much comes and goes");
        assert!(looks.is_due(510 * MIB, 400 * MIB));
        looks.left_bytes = 200 * MIB;
        assert!(!looks.is_due(511 * MIB, 200 * MIB), "all that can be had was had");
        assert!(!looks.is_due(512 * MIB, 100 * MIB));
        assert!(looks.is_due(513 * MIB, 140 * MIB), "counted from the least");
    }

    #[test]
    #[cfg(target_env = "gnu")]
    fn what_is_freed_goes_back_to_the_system() {
        // One test, because all threads of a process have their memory in one count.
        set_bounds();
        drop(vec![1u8; 24 << 20]);
        let before = machine::resident_bytes().unwrap();
        let pairs: Vec<[Vec<u8>; 2]> = (0..16).map(|_| [vec![1; 16 << 20], vec![1; 100_000]]).collect();
        let small: Vec<Vec<u8>> = pairs.into_iter().map(|[_, small]| small).collect();
        let left = machine::resident_bytes().unwrap();
        assert!(left < before + 128 * MIB, "{before} before, {left} after, {} pieces in use", small.len());

        let mut pieces: Vec<Vec<u8>> = (0..256 * 1024).map(|_| vec![1; 1000]).collect();
        let mut number = 0;
        pieces.retain(|_| {
            number += 1;
            number % 1024 == 0
        });
        let kept = machine::resident_bytes().unwrap();
        give_back();
        let left = machine::resident_bytes().unwrap();
        assert!(left + 128 * MIB < kept, "{kept} before, {left} after, {} pieces in use", pieces.len());
    }
}
