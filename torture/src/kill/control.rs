// SPDX-License-Identifier: Apache-2.0
//! The control: the kill loop must detect a deliberately broken broker. `all` tries each of [`BUGS`].
//!
//! Owns: the definition of detection.
//! Must not know: how a bug shows.
//!
//! Any violation, unexpected rejection or failed restart counts. A failed start on an empty directory does not count,
//! because the build may lack the bug.

use super::{GROUPS, KillPlan, KillVerdict, TIMEOUT, run_group};
use rig::broker::{Broker, BrokerPlan};
use std::fs;

/// Bugs that a process kill exposes. Other rigs and the simulator cover power loss, disk damage and rebalances.
const BUGS: [&str; 7] = [
    "lost-sync",
    "ack-before-durable",
    "offset-reuse",
    "duplicate-after-restart",
    "start-forgotten",
    "offsets-left-out-of-checkpoint",
    "compaction-loses-last",
];

/// Runs until each bug is detected, for at most `plan.rounds` rounds per group. Returns whether all bugs were detected.
///
/// # Errors
/// The loop could not run.
pub fn run(plan: &KillPlan, bug: &str) -> Result<bool, String> {
    let bugs: Vec<&str> = if bug == "all" { BUGS.to_vec() } else { vec![bug] };
    let mut unseen = Vec::new();
    for bug in &bugs {
        match seen(plan, bug)? {
            Some(how) => println!("{bug} planted: seen: {how}"),
            None => {
                println!("{bug} planted: NOT seen");
                unseen.push(*bug);
            }
        }
    }
    println!("{} of {} planted bugs seen", bugs.len() - unseen.len(), bugs.len());
    Ok(unseen.is_empty())
}

/// Describes the detection, if any. Tries the most write-heavy settings first.
fn seen(plan: &KillPlan, bug: &str) -> Result<Option<String>, String> {
    let program = plan.program.clone();
    let folder = plan.folder.join(format!("planted-{bug}"));
    let plan = KillPlan { planted: Some(bug.to_owned()), program, folder, ..*plan };
    knows(&plan, bug)?;
    let mut verdict = KillVerdict::default();
    for (index, group) in GROUPS.iter().enumerate().rev() {
        match run_group(&plan, index as u64, group, plan.rounds, &mut verdict) {
            Ok(()) if verdict.tally.clean() => {}
            Ok(()) => return Ok(Some(format!("{} kills, {}", verdict.kills, verdict.tally))),
            Err(why) => {
                let first = why.lines().next().unwrap_or_default();
                return Ok(Some(format!("after {} kills: {first}", verdict.kills)));
            }
        }
    }
    Ok(None)
}

/// Checks that the broker has the bug and reports it as active.
fn knows(plan: &KillPlan, bug: &str) -> Result<(), String> {
    let _ = fs::remove_dir_all(&plan.folder);
    let mut broker = BrokerPlan::new(&plan.program, &plan.folder.join("empty"));
    broker.environment.push(("POLYLOG_PLANTED".to_owned(), bug.to_owned()));
    let started = Broker::start(&broker, TIMEOUT).map_err(|error| format!("{bug} cannot be planted: {error}"))?;
    started.kill().map_err(|error| error.to_string())?;
    let said = fs::read_to_string(&broker.log).map_err(|error| error.to_string())?;
    if said.contains(&format!("planted bug {bug} is active")) {
        Ok(())
    } else {
        Err(format!("{bug} cannot be planted: the broker did not confirm it"))
    }
}
