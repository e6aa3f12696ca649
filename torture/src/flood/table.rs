// SPDX-License-Identifier: Apache-2.0
//! Crosses every sample request of `rig::samples` with four manners of sending that request.
//!
//! Owns: the manners, and the names of the cells: `SECTION/SAMPLE/MANNER`.
//! Must not know: any verb.
//!
//! Each sample gets a new broker, because a full quota would hide the next sample's effect. The short form sends the
//! samples of a section together. Its failures name `SECTION/MANNER`, which the long form then tries sample by sample.

use super::FloodPlan;
use super::arena::Arena;
use super::cap::MemoryCap;
use super::mob::{Attack, Identity, Pace};
use rig::samples::{self, Sample, Section, Size};
use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Manner {
    /// Many small requests for the largest objects, whose answers nobody reads.
    Unread,
    /// One such request on each of many connections.
    Crowd,
    /// The largest form never ends. Half of the connections have no login.
    Slow,
    /// The largest form, again and again. Half of the connections read.
    Largest,
}

impl Manner {
    /// The last manner fills the user's quotas.
    const ALL: [Manner; 4] = [Manner::Unread, Manner::Crowd, Manner::Slow, Manner::Largest];

    fn name(self) -> &'static str {
        match self {
            Manner::Unread => "unread",
            Manner::Crowd => "crowd",
            Manner::Slow => "slow",
            Manner::Largest => "largest",
        }
    }

    /// The attacks of one among `sample_count` samples. With objects of 4 MiB, one sample alone can fill the cap.
    fn attacks(self, arena: &Arena<'_>, sample: &Sample, sample_count: usize) -> Vec<Attack> {
        let identity = if sample.is_login { Identity::Arriving } else { Identity::User };
        let sharing = |total: usize, least: usize| Attack {
            identity,
            ..arena.attack(sample.wire, sample.text, (total / sample_count).max(least))
        };
        match self {
            Manner::Unread => vec![Attack { size: Size::Smallest, request_count: 16, ..sharing(128, 12) }],
            Manner::Crowd => vec![Attack { size: Size::Smallest, ..sharing(1000, 1) }],
            Manner::Slow => {
                // A gRPC client must read the updates of its window.
                let pace = Pace::Slow { first_percent: 90, bytes_per_s: 8000 };
                let user = Attack { pace, reads: true, ..sharing(64, 4) };
                vec![Attack { identity: Identity::Unauthenticated, ..user.clone() }, user]
            }
            Manner::Largest => {
                let deaf = sharing(16, 2);
                // Only new names add to the broker's state.
                let request_count = if deaf.template.is_numbered() { 32 } else { 2 };
                vec![Attack { request_count, reads: true, ..deaf.clone() }, Attack { request_count, ..deaf }]
            }
        }
    }
}

/// Whether one of the comma-separated filters names the cell. Each part of a filter names one part of the cell.
fn is_selected(only: Option<&str>, section: &Section, sample: &Sample, manner: Manner) -> bool {
    let names = |part| section.name.starts_with(part) || [sample.name, sample.verb(), manner.name()].contains(&part);
    only.is_none_or(|only| only.split(',').any(|filter| filter.split('/').all(names)))
}

struct Table<'a> {
    plan: &'a FloodPlan,
    cap: &'a MemoryCap,
    folder: &'a Path,
    cell_count: usize,
    failures: Vec<String>,
}

/// Runs the selected cells, and returns whether all passed.
pub fn run(plan: &FloodPlan, is_short: bool, cap: &MemoryCap, folder: &Path) -> Result<bool, String> {
    let mut table = Table { plan, cap, folder, cell_count: 0, failures: Vec::new() };
    for section in samples::sections() {
        for samples in section.samples.chunks(if is_short { section.samples.len() } else { 1 }) {
            table.cross(&section, samples)?;
        }
    }
    for cell in &table.failures {
        println!("repeat: cargo xtask torture flood-table --only {cell}");
    }
    println!("flood-table: {} cells, {} failures", table.cell_count, table.failures.len());
    if table.cell_count == 0 { Err("--only names no cell".to_owned()) } else { Ok(table.failures.is_empty()) }
}

impl Table<'_> {
    /// Sends the samples together, in each manner. After a failure, the broker's log stays and a new broker starts.
    fn cross(&mut self, section: &Section, samples: &[Sample]) -> Result<(), String> {
        let folder = self.folder.join("cell");
        let mut survivor = None;
        for manner in Manner::ALL {
            let mut samples = samples.to_vec();
            samples.retain(|sample| is_selected(self.plan.only.as_deref(), section, sample, manner));
            self.cell_count += samples.len();
            let cell = match samples[..] {
                [] => continue,
                [sample] => [section.name, sample.name, manner.name()].join("/"),
                _ => [section.name, manner.name()].join("/"),
            };
            let open = || Arena::open(self.plan, self.cap, &folder, section.given);
            let mut arena = survivor.take().map_or_else(open, Ok)?;
            let attacks: Vec<_> = samples.iter().flat_map(|one| manner.attacks(&arena, one, samples.len())).collect();
            if let Err(why) = arena.endure(attacks) {
                println!("  {cell:<60} FAILED: {why}");
                let log = self.folder.join(cell.replace('/', ".") + ".log");
                std::fs::rename(folder.join("data.log"), &log)
                    .map_err(|error| format!("{}: {error}", log.display()))?;
                self.failures.push(cell);
            } else {
                println!("  {cell:<60} {}", arena.summary);
                survivor = Some(arena);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_cell_selects_that_cell() {
        let sections = samples::sections();
        let selected = |only| {
            let cells = sections.iter().flat_map(|section| section.samples.iter().map(move |sample| (section, sample)));
            let cells = cells.flat_map(|(section, sample)| Manner::ALL.map(|manner| (section, sample, manner)));
            cells.filter(|(section, sample, manner)| is_selected(Some(only), section, sample, *manner)).count()
        };
        assert_eq!(selected("remoting-reads/QUERY_MESSAGE/unread"), 1);
        assert_eq!(selected("QUERY_MESSAGE,kafka/Heartbeat/slow"), 5);
        assert_eq!(selected("kafka/QUERY_MESSAGE"), 0);
    }
}
