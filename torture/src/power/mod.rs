// SPDX-License-Identifier: Apache-2.0
//! Power-cut test: runs the real broker in a virtual machine, cuts the power under load, and checks for lost data.
//!
//! Owns: the timing of the cuts and the verdict. The load and the rules come from `kill::load` and `checker`.
//! Must not know: how the broker achieves durability.
//!
//! One cycle:
//! 1. The machine boots, the file system replays its journal, and the broker starts.
//! 2. Clients that outlive all cuts load it through a forwarded port.
//! 3. One time in three the broker is killed and restarted. This tests data that it recovered from the page cache.
//! 4. QEMU is killed, which drops the guest's page cache. The drive loses or tears unflushed writes (`drive.rs`).
//!
//! Most cuts hit a flush with much pending data. In half of the boots flushes are slow, so that data accumulates. After
//! the last cut everything is read and checked.
//!
//! With a planted bug, every cut has its own disk and verdict. The rig must detect the loss in nine of ten.

mod drive;
mod guest;
mod image;

use crate::kill::load;
use crate::kill::shared::{PARTITIONS, Shared, TOPIC};
use crate::kill::verdict::{Findings, Tally, percentile, show, tell};
use checker::Report;
use checker::history::{Event, History};
use checker::rng::Rng;
use drive::{Aim, Cut, Pace};
use guest::{Guest, GuestPlan};
use rig::broker::SMALL_SETTINGS;
use rig::kafka::{Code, Connection, LATEST, WireError};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Generous, because a guest without KVM is slow on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Acknowledged batches before the cut. Counting batches gives slow and fast machines the same load.
const LOAD_BATCHES: std::ops::Range<u64> = 10..300;
/// Acknowledged changes of topics, settings and groups before the cut.
const LOAD_CHANGES: std::ops::Range<u64> = 1..40;
const MOMENT_US: std::ops::Range<u64> = 0..200_000;
/// Cut after this time regardless of progress.
const LOAD_TIME_MAX: Duration = Duration::from_secs(20);
/// Percentage of cuts that are aimed at a flush.
const CUTS_IN_FLUSH_PERCENT: u64 = 75;
/// Minimum unflushed sectors for the target flush. WAL flushes are mostly small, and spills are large.
const SECTORS_MIN: [u64; 4] = [1, 16, 128, 1_024];
/// Cut anyway if no such flush arrives within this time.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(3);
/// Delay between the flush and the cut, during which in-flight writes reach the drive's cache.
const LAST_GASP_US: std::ops::Range<u64> = 0..20_000;
/// Duration of a slow flush.
const FLUSH_US: std::ops::Range<u64> = 1_000..40_000;
/// Boot attempts for a guest whose kernel prints nothing. Some fail to boot on a busy host.
const BOOTS_MAX: u32 = 3;
/// The broker is killed and restarted before one cut in this many.
const KILL_ONE_IN: u64 = 3;
const DISK_BYTES: u64 = 4 << 30;

/// Options of the power-cut test.
pub struct PowerPlan {
    pub cuts: u64,
    pub seed: u64,
    pub program: PathBuf,
    /// A planted bug to enable. The rig must detect it.
    pub planted: Option<String>,
    /// Directory for disk images and failure evidence.
    pub folder: PathBuf,
}

/// The broker's environment variables.
type Settings = [(&'static str, &'static str)];

struct Machine {
    name: &'static str,
    settings: &'static Settings,
    shards: &'static str,
}

const MACHINES: [Machine; 5] = [
    Machine { name: "default settings", settings: &[], shards: "1" },
    Machine { name: "small tail", settings: SMALL_SETTINGS, shards: "1" },
    Machine { name: "two shards", settings: &[], shards: "2" },
    Machine { name: "two shards, small tail", settings: SMALL_SETTINGS, shards: "2" },
    Machine { name: "encrypted, small tail", settings: ENCRYPTED, shards: "1" },
];

/// `init.sh` writes the key file.
const ENCRYPTED: &Settings =
    &[SMALL_SETTINGS[0], SMALL_SETTINGS[1], SMALL_SETTINGS[2], ("POLYLOG_ENCRYPTION_KEY_FILE", "/test.key")];

/// Totals over all cuts.
#[derive(Default)]
struct PowerVerdict {
    cuts: u64,
    kills: u64,
    tally: Tally,
    flushes: u64,
    cut: Cut,
    in_flush: u64,
    answer_ms: Vec<f64>,
    boot_answer_ms: Vec<f64>,
}

/// Runs all cuts and prints the verdict. Returns true if the run was clean, or if the planted bug was detected.
///
/// # Errors
/// The rig could not run, or the broker did not restart.
pub fn run(plan: &PowerPlan) -> Result<bool, String> {
    let kernel = match image::provide(&plan.folder.join("power-kernel")) {
        Ok(kernel) => kernel,
        Err(why) => {
            println!("skipped: torture power, because {why}");
            return Ok(true);
        }
    };
    println!("power: {} cuts, seed {}", plan.cuts, plan.seed);
    let folder = plan.folder.join(format!("power-seed-{}", plan.seed));
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let initial = folder.join("initial.cpio");
    image::write_initial(&kernel, &plan.program, &initial)?;
    let machine = |settings: &Settings, shards: &str| {
        let mut settings: Vec<(String, String)> =
            settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        settings.push(("POLYLOG_SHARDS".to_owned(), shards.to_owned()));
        settings.extend(plan.planted.iter().map(|bug| ("POLYLOG_PLANTED".to_owned(), bug.clone())));
        GuestPlan {
            kernel: kernel.image.clone(),
            initial: initial.clone(),
            disk: folder.join("disk.img"),
            log: folder.join("guest.log"),
            // A socket path is limited to about a hundred bytes.
            socket: std::env::temp_dir().join(format!("polylog-power-{}", std::process::id())),
            settings,
        }
    };
    let good = match &plan.planted {
        None => honest(plan, &folder, machine)?,
        Some(bug) => control(plan, bug, &folder, machine)?,
    };
    if good {
        fs::remove_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    }
    Ok(good)
}

/// Tests the unmodified broker, dividing the cuts among the machine configurations.
fn honest(plan: &PowerPlan, folder: &Path, machine: impl Fn(&Settings, &str) -> GuestPlan) -> Result<bool, String> {
    let mut verdict = PowerVerdict::default();
    let count = MACHINES.len() as u64;
    for (index, Machine { name, settings, shards }) in (0..).zip(MACHINES) {
        let cuts = plan.cuts / count + u64::from(index < plan.cuts % count);
        if cuts == 0 {
            continue;
        }
        let guest = machine(settings, shards);
        image::write_disk(&guest.disk, DISK_BYTES)?;
        let (report, findings) =
            life_of(&guest, cuts, true, &mut Rng::of(plan.seed, index), &folder.join("history.txt"), &mut verdict)?;
        verdict.tally.add(&Tally::of(&report, &findings));
        if !tell(&format!("{name}: {cuts} cuts"), &report, &findings) {
            println!("evidence: {}: disk.img, history.txt, guest.log", folder.display());
            break;
        }
    }
    println!("{} flushes, {} cuts during a flush; totals: {}", verdict.flushes, verdict.in_flush, verdict.cut);
    println!(
        "boot to first answer p50/p99 {:.0}/{:.0} ms, restart in the guest to first answer p50/p99 {:.0}/{:.0} ms",
        percentile(&verdict.boot_answer_ms, 0.5),
        percentile(&verdict.boot_answer_ms, 0.99),
        percentile(&verdict.answer_ms, 0.5),
        percentile(&verdict.answer_ms, 0.99)
    );
    println!("{} cuts, {} of them after a kill -9 and a restart, {}", verdict.cuts, verdict.kills, verdict.tally);
    Ok(verdict.tally.clean())
}

/// Tests a broker with a planted bug, using a new disk for each cut.
fn control(
    plan: &PowerPlan,
    bug: &str,
    folder: &Path,
    machine: impl Fn(&Settings, &str) -> GuestPlan,
) -> Result<bool, String> {
    let guest = machine(&[], "1");
    let mut seen = 0;
    for cut in 0..plan.cuts {
        image::write_disk(&guest.disk, DISK_BYTES)?;
        let mut verdict = PowerVerdict::default();
        let mut rng = Rng::of(plan.seed, cut);
        // Do not aim at a flush, which would persist the data that the bug fails to sync. A refused start does not
        // count as a detected loss.
        let what = match life_of(&guest, 1, false, &mut rng, &folder.join("history.txt"), &mut verdict) {
            Ok((report, _)) => {
                seen += u64::from(report.lost() > 0);
                format!("{} acked, lost {}, commits back {}", report.acked, report.lost(), report.back())
            }
            Err(why) => why,
        };
        println!("{bug}, cut {}: {what}", cut + 1);
    }
    println!("{bug} planted: data loss detected in {seen} of {} cuts", plan.cuts);
    Ok(seen * 10 >= plan.cuts * 9)
}

/// Runs one machine from first boot to verdict. Writes `evidence` if there are violations.
fn life_of(
    plan: &GuestPlan,
    cuts: u64,
    aimed: bool,
    rng: &mut Rng,
    evidence: &Path,
    verdict: &mut PowerVerdict,
) -> Result<(Report, Findings), String> {
    let begin = Instant::now();
    let shared = Shared::new(History::default(), begin);
    let seed = rng.bits();
    let outcome = std::thread::scope(|scope| {
        load::start_with_keepers(scope, &shared, seed, 1);
        let outcome = cuts_of(plan, cuts, aimed, rng, &shared, verdict);
        if outcome.is_err() {
            // Release the threads that are waiting for a broker.
            shared.abandon();
        }
        outcome
    });
    let (history, findings) = shared.into_parts();
    let guest = match outcome {
        Ok(guest) => guest,
        Err(why) => {
            show(&Report::default(), &findings);
            let _ = fs::write(evidence, history.to_text());
            return Err(why);
        }
    };
    let drained = Shared::new(history, begin);
    drained.record(|push| push(Event::Drain));
    let read = Connection::open(guest.endpoints.kafka, TIMEOUT).map_err(WireError::Io);
    read.and_then(|mut connection| load::read_everything(&mut connection, &drained, load::CLIENTS_AND_KEEPERS + 1))
        .map_err(|error| format!("the last full reading failed: {error}"))?;
    drop(guest);
    let (history, _) = drained.into_parts();
    let report = checker::check(&history);
    if !report.clean() || !findings.clean() {
        fs::write(evidence, history.to_text()).map_err(|error| error.to_string())?;
    }
    Ok((report, findings))
}

/// Returns the running machine after the last cut, once all senders have finished. With `aimed`, cuts may wait for a
/// flush.
fn cuts_of(
    plan: &GuestPlan,
    cuts: u64,
    aimed: bool,
    rng: &mut Rng,
    shared: &Shared,
    verdict: &mut PowerVerdict,
) -> Result<Guest, String> {
    for number in 0..cuts {
        let pace = rng.once_in(2).then(|| Pace { rng: Rng::new(rng.bits()), flush_us: FLUSH_US });
        let mut guest = serve(plan, pace, shared, number > 0, verdict)?;
        load_for(&mut guest, shared, rng)?;
        if rng.once_in(KILL_ONE_IN) {
            shared.gone();
            guest.kill_broker(TIMEOUT)?;
            shared.record(|push| push(Event::Restart { power_lost: false }));
            guest.serve_again(TIMEOUT)?;
            verdict.answer_ms.push(first_answer(&guest)?);
            verdict.kills += 1;
            shared.serve_at(guest.endpoints);
            load_for(&mut guest, shared, rng)?;
        }
        let in_flush = aimed && rng.percent(CUTS_IN_FLUSH_PERCENT) && {
            let aim = Aim { sectors_min: rng.pick(&SECTORS_MIN), is_done: rng.once_in(5) };
            guest.fall_silent(aim, FLUSH_TIME_MAX)
        };
        if in_flush {
            std::thread::sleep(Duration::from_micros(rng.within(LAST_GASP_US)));
        }
        shared.gone();
        let (cut, flushes) = guest.cut(rng)?;
        shared.record(|push| push(Event::Restart { power_lost: true }));
        println!("  cut {}{}: {cut}", number + 1, if in_flush { " in a flush" } else { "" });
        verdict.cuts += 1;
        verdict.in_flush += u64::from(in_flush);
        verdict.flushes += flushes;
        verdict.cut.add(cut);
    }
    let guest = serve(plan, None, shared, cuts > 0, verdict)?;
    shared.end();
    Ok(guest)
}

fn serve(
    plan: &GuestPlan,
    pace: Option<Pace>,
    shared: &Shared,
    again: bool,
    verdict: &mut PowerVerdict,
) -> Result<Guest, String> {
    let mut boots = 1;
    let mut pace = pace;
    let guest = loop {
        match Guest::boot(plan, pace.take(), TIMEOUT) {
            // The kernel printed nothing, so the host is at fault and the disk is untouched.
            Err(why) if boots < BOOTS_MAX && fs::metadata(&plan.log).is_ok_and(|log| log.len() == 0) => {
                println!("  restarting a guest that did not boot: {}", why.lines().next().unwrap_or_default());
                boots += 1;
            }
            outcome => break outcome?,
        }
    };
    let answer_ms = first_answer(&guest)?;
    if again {
        verdict.boot_answer_ms.push(answer_ms);
    }
    shared.serve_at(guest.endpoints);
    Ok(guest)
}

fn load_for(guest: &mut Guest, shared: &Shared, rng: &mut Rng) -> Result<(), String> {
    let enough = shared.acked_batches() + rng.within(LOAD_BATCHES);
    let until = Instant::now() + LOAD_TIME_MAX;
    let enough_changes = shared.changes() + rng.within(LOAD_CHANGES);
    while (shared.acked_batches() < enough || shared.changes() < enough_changes) && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(10));
    }
    std::thread::sleep(Duration::from_micros(rng.within(MOMENT_US)));
    if guest.lives() { Ok(()) } else { Err("the guest or its broker exited unexpectedly".to_owned()) }
}

/// Milliseconds from the start to the first data response. Creates the topic if needed.
fn first_answer(guest: &Guest) -> Result<f64, String> {
    ask(guest.endpoints.kafka).map_err(|error| format!("no response after the start: {error}"))?;
    Ok(guest.started.elapsed().as_secs_f64() * 1e3)
}

fn ask(address: SocketAddr) -> Result<(), WireError> {
    let mut connection = Connection::open(address, TIMEOUT)?;
    match connection.list_offset(TOPIC, 0, LATEST) {
        Err(WireError::Refused { code: Code::UNKNOWN_TOPIC_OR_PARTITION, .. }) => {
            connection.create_topic(TOPIC, PARTITIONS as i32, &[])
        }
        answer => answer.map(drop),
    }
}
