// SPDX-License-Identifier: Apache-2.0
//! Damage at rest in one place of one file. The broker must refuse to start and name the location, or report corruption
//! on a read. Wrong data and silent loss are failures.
//!
//! Owns: the damage.
//!
//! The run first executes the kernel scenario without disk faults, until every frame is proved durable. Without that
//! proof, damage to the last frame is indistinguishable from a torn write.
//!
//! The damage mimics real disks: a flipped bit, a zeroed page, a lost write, a misdirected write or a truncated file.

use super::drive::{Checked, Drive, SETTLE_US_MAX, play};
use super::fault_steps::FaultStep;
use super::kernel::Run;
use super::kernel::plan::{self, Options, Planned, Step};
use super::run::{Outcome, Setup};
use crate::disk::{Knobs, PAGE};
use crate::history::Event;
use crate::rng::Rng;
use crate::world::{Death, Refused};
use std::collections::BTreeMap;
use storage::disk::FileName;

/// A WAL that is idle for this long has written its proof frame.
const PROVEN_US: u64 = 50_000;

/// Runs a seed.
pub fn run(setup: &Setup) -> Outcome {
    let (mut options, plan) = plan::draw(setup.seed, setup.shard_count);
    calm(&mut options);
    let plan = plan.into_iter().filter(|planned| !troubles(planned.step)).collect();
    let mut rng = Rng::of(setup.seed, 3);
    play(setup, &options, plan, Run::new(setup, &options), |run, plan| tell(run, plan, &mut rng))
}

fn calm(options: &mut Options) {
    options.knobs = Knobs { tear: options.knobs.tear, ..Knobs::calm() };
    options.storm_one_in = 0;
    // Small tails, so that there are segments and checkpoints to damage.
    options.settings.tail_bytes_max = options.settings.tail_bytes_max.min(40 << 10);
}

fn troubles(step: Step) -> bool {
    matches!(step, Step::Fault(FaultStep::Full { .. } | FaultStep::FailSync))
}

fn tell(run: &mut Run<'_>, plan: &[(usize, Planned)], rng: &mut Rng) -> Checked {
    run.start()?;
    let middle = rng.below(plan.len() as u64 + 1) as usize;
    run.carry_out(&plan[..middle])?;
    let earlier = run.world.disk.image();
    run.carry_out(&plan[middle..])?;
    // A pending crash would interrupt the checks.
    run.world.heal();
    run.settle()?;
    if rng.percent(60) {
        run.world.process().request_checkpoint();
        run.settle()?;
    }
    run.run_for(200_000)?;
    // Wait for the last frame's proof. Timers such as retention can still add frames.
    let mut durable = run.world.local().durable();
    run.wait(PROVEN_US, SETTLE_US_MAX, |run| {
        let before = std::mem::replace(&mut durable, run.world.local().durable());
        let is_at_rest = before == durable && run.world.idle();
        (!is_at_rest).then(|| format!("the WAL still grows, at {durable:?}"))
    })?;

    let running = rng.percent(25);
    if !running {
        run.world.die(Death::Kill);
        run.history.push(run.world.clock.us(), Event::Restart { power_lost: false });
    }
    let Some((file, what)) = damage(run, rng, &earlier, running) else { return Ok(()) };
    run.world.clock.record(50, [0, 0, 0], format_args!("{file}: {what}"));
    run.world.damage_done = true;
    run.history.push(run.world.clock.us(), Event::Damage);
    if !running {
        match run.world.start() {
            Ok(()) => {}
            Err(Refused::Damage(corrupt)) => {
                run.world.sightings.saw("damage refused at the start");
                if corrupt.name.is_empty() || corrupt.why.is_empty() {
                    return Err(format!("a refusal without file or reason: {corrupt:?}"));
                }
                return Ok(());
            }
            Err(Refused::Violation(wrong)) => return Err(format!("{file}: {what}: {wrong}")),
        }
    }
    run.settle().map_err(|wrong| format!("{file}: {what}: {wrong}"))?;
    run.drain_all().map_err(|wrong| format!("{wrong} (after damage to {file}: {what})"))?;
    if run.world.sightings.count("damage reported to a reader") == 0 {
        run.world.sightings.saw("damage without effect");
    }
    Ok(())
}

/// Damages one place. Returns the file and a description.
fn damage(
    run: &Run<'_>,
    rng: &mut Rng,
    earlier: &BTreeMap<FileName, Vec<u8>>,
    running: bool,
) -> Option<(FileName, String)> {
    let disk = &run.world.disk;
    let files: Vec<(FileName, usize)> = disk
        .list()
        .into_iter()
        .filter(|(file, bytes)| {
            let blob = matches!(file, FileName::Blob(name) if name.kind == model::storage::BlobKind::Segment);
            *bytes > 0 && (blob || !running)
        })
        .collect();
    if files.is_empty() {
        return None;
    }
    // Prefer written pages, because slots are mostly zeros.
    for _ in 0..50 {
        let (file, bytes) = rng.pick(&files);
        let at = rng.below(bytes as u64) as usize;
        let page = at / PAGE * PAGE;
        let end = (page + PAGE).min(bytes);
        let now = disk.bytes(file)?;
        if now[page..end].iter().all(|byte| *byte == 0) && rng.percent(95) {
            continue;
        }
        match rng.below(100) {
            0..50 => {
                let bit = rng.below(8) as u32;
                disk.flip(file, at, bit);
                return Some((file, format!("bit {bit} of byte {at} flipped")));
            }
            50..60 => {
                disk.overwrite(file, page, &vec![0; end - page]);
                return Some((file, format!("page at {page} zeroed")));
            }
            60..75 => {
                let Some(old) = earlier.get(&file).and_then(|old| old.get(page..end)) else { continue };
                if *old == now[page..end] {
                    continue;
                }
                disk.overwrite(file, page, old);
                return Some((file, format!("page at {page} reverted")));
            }
            75..90 => {
                let (from, from_bytes) = rng.pick(&files);
                let from_page = rng.below(from_bytes as u64) as usize / PAGE * PAGE;
                let from_end = (from_page + (end - page)).min(from_bytes);
                let moved = disk.bytes(from)?[from_page..from_end].to_vec();
                if moved == now[page..page + moved.len()] {
                    continue;
                }
                disk.overwrite(file, page, &moved);
                return Some((file, format!("page at {page} overwritten by the page at {from_page} of {from}")));
            }
            _ if !running => {
                disk.cut(file, at);
                return Some((file, format!("cut at {at} of {bytes}")));
            }
            _ => {}
        }
    }
    None
}
