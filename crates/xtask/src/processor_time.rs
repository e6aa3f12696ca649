// SPDX-License-Identifier: Apache-2.0
//! Adds up the processor time of the programs that a run starts.
//!
//! The lanes of a test run share the cores, so the duration of a step says little about its cost. A step that waits for
//! a build takes long and costs nothing. The processor time shows which program is worth making faster.
//!
//! Source: `proc_pid_stat(5)`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::Child;
use std::sync::{Mutex, PoisonError};

/// Linux reports processor time in this unit on every architecture that the broker supports.
const TICKS_PER_SECOND: u64 = 100;

/// By the name of the program's log.
static TICKS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// Counts a program that has closed its output, with all descendants that it has waited for. Call this before
/// `Child::wait`, which removes the process from `/proc`.
pub fn add(name: &str, child: &Child) {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id()));
    if let Some(ticks) = stat.ok().as_deref().and_then(ticks_in) {
        *TICKS.lock().unwrap_or_else(PoisonError::into_inner).entry(name.to_owned()).or_default() += ticks;
    }
}

/// One line for the sum, and then one for each program, the costliest first.
pub fn table() -> String {
    let ticks = TICKS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut rows = Vec::from_iter(ticks.iter());
    rows.sort_by_key(|(_, ticks)| std::cmp::Reverse(**ticks));
    let mut text = format!("{:6} s  all {} programs\n", ticks.values().sum::<u64>() / TICKS_PER_SECOND, rows.len());
    for (name, ticks) in rows {
        let _ = writeln!(text, "{:6} s  {name}", ticks / TICKS_PER_SECOND);
    }
    text
}

/// The sum of the fields 14 to 17: user and system time, of the process and of its children. Field 2 is the program's
/// name in parentheses, and may itself contain spaces and parentheses.
fn ticks_in(stat: &str) -> Option<u64> {
    let (_, from_third) = stat.rsplit_once(") ")?;
    from_third.split(' ').skip(11).take(4).map(|field| field.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_counts_with_its_children_whatever_its_name() {
        assert_eq!(ticks_in("7 (a) b) Z 1 7 7 0 -1 4227084 90 80 0 0 1 20 300 4000 20 0 1"), Some(4_321));
        assert_eq!(ticks_in("nonsense"), None);
    }
}
