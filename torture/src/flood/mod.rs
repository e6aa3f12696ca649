// SPDX-License-Identifier: Apache-2.0
//! Floods the real broker, capped at 512 MiB, with hostile clients while well-behaved clients keep working.
//!
//! Owns: the order of the waves, their measurements, the verdict.
//! Must not know: the broker's defences.
//!
//! - `cap.rs`: the broker's memory cgroup and its OOM kill count.
//! - `client.rs`: a steady producer, a reader and two committers.
//! - `bystanders.rs`: a client in each protocol that publishes, reconnects and consumes.
//! - `raw.rs`: connections that send arbitrary bytes from their own addresses.
//! - `waves.rs` and the other files: the attacks, each bounded in time and count.
//! - `solo.rs` has the waves that need their own broker, and `table.rs` crosses every verb with four manners. Both use
//!   `arena.rs` for the broker and `mob.rs` for the attackers.
//! - The control raises the broker's memory limits beyond the cap. The system *must* kill that broker, or the rig is
//!   blind.
//!
//! The broker must survive without an OOM kill. Well-behaved clients must keep their connections and see only retriable
//! errors (`Code::retriable`). Their acknowledged data must survive a `kill -9` and a restart under the same cap.
//! Timings and memory are only printed.
//!
//! Attackers use their own users and loopback addresses, so the limits of a user or an address affect only them.

mod amqp;
mod arena;
mod bombs;
mod bystanders;
mod cap;
mod client;
mod declarations;
mod lies;
mod mob;
mod raw;
mod sessions;
mod solo;
mod swarms;
mod table;
mod waves;

use crate::apart::{self, Isolation};
use crate::kill::load;
use crate::kill::shared::Shared;
use crate::kill::verdict::{percentile, tell};
use bystanders::{Board, Bystanders};
use cap::MemoryCap;
use checker::history::{Event, History};
use checker::rng::Rng;
use client::Pace;
use raw::WaveContext;
use rig::broker::{Broker, BrokerPlan};
use rig::kafka::Connection;
use rig::process;
use rig::samples::Listeners;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const CAP_BYTES: u64 = 512 * 1024 * 1024;
const TIMEOUT: Duration = Duration::from_secs(60);
const SAMPLE_PAUSE: Duration = Duration::from_millis(50);
/// Extra open files tolerated after the attackers disconnect.
const FILES_MORE_MAX: u64 = 64;
/// After the waves, wait until memory is within this margin of idle, or until the timeout.
const RESIDENT_MORE_BYTES: u64 = 64 << 20;
const SETTLING_TIME_MAX: Duration = Duration::from_secs(20);
/// Extra threads tolerated over the idle count.
const THREADS_MORE_MAX: u64 = 8;
/// Limits that the control disables by raising them.
const RAISED: &[(&str, &str)] = &[
    ("POLYLOG_MEMORY_REQUEST_BYTES_MAX", "1TiB"),
    ("POLYLOG_MEMORY_FETCH_BYTES_MAX", "1TiB"),
    ("POLYLOG_KAFKA_INFLIGHT_BYTES_MAX", "1GiB"),
    ("POLYLOG_KAFKA_OUTPUT_BYTES_MAX", "1GiB"),
];

/// Options of the flood rig.
pub struct FloodPlan {
    /// How long each wave lasts.
    pub seconds: u64,
    /// The longest time that a bystander may wait for an acknowledgement, or need for a visit.
    pub patience: Duration,
    pub seed: u64,
    pub program: PathBuf,
    pub folder: PathBuf,
    /// Only the waves whose names contain one of these comma-separated texts; `control` is one of them.
    pub only: Option<String>,
}

impl FloodPlan {
    fn wants(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.split(',').any(|part| name.contains(part)))
    }
}

fn words(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Runs the waves and the control, and returns whether all passed.
///
/// # Errors
/// The rig could not be set up.
pub fn run(plan: &FloodPlan) -> Result<bool, String> {
    under_cap(plan, |cap, folder| {
        let mut good = true;
        if waves::WAVES.iter().any(|wave| plan.wants(wave.name)) {
            good &= flood(plan, cap, &folder.join("waves")).unwrap_or_else(|why| {
                println!("flood: FAILED: {why}");
                false
            });
        }
        good &= solo::run(plan, cap, folder)?;
        if plan.wants("control") {
            good &= control(plan, cap, &folder.join("control"))?;
        }
        Ok(good)
    })
}

/// Runs the table of verbs and manners, and returns whether all cells passed.
///
/// # Errors
/// The rig could not be set up.
pub fn run_table(plan: &FloodPlan, is_short: bool) -> Result<bool, String> {
    under_cap(plan, |cap, folder| table::run(plan, is_short, cap, folder))
}

/// Gives `attack` private namespaces, the memory cap, and a folder that stays after a failure.
fn under_cap(plan: &FloodPlan, attack: impl FnOnce(&MemoryCap, &Path) -> Result<bool, String>) -> Result<bool, String> {
    match apart::run()? {
        Isolation::Inside => {}
        Isolation::Ran(good) => return Ok(good),
        Isolation::Impossible(why) => {
            println!("skipped: flood, because {why}");
            return Ok(true);
        }
    }
    let cap = match MemoryCap::new(&format!("polylog-flood-{}", plan.seed), CAP_BYTES) {
        Ok(cap) => cap,
        Err(why) => {
            println!("skipped: flood, because {why}");
            return Ok(true);
        }
    };
    println!("flood: seed {}, {} MiB by {}", plan.seed, CAP_BYTES >> 20, cap.kind());
    let folder = plan.folder.join(format!("flood-{}", plan.seed));
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    rig::amqp::connection::allow_many().map_err(words)?;
    let good = attack(&cap, &folder)?;
    if good {
        fs::remove_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    } else {
        println!("evidence: {}", folder.display());
    }
    Ok(good)
}

fn broker_plan(plan: &FloodPlan, cap: &MemoryCap, folder: &Path, more: &[(&str, &str)]) -> BrokerPlan {
    let mut broker = BrokerPlan::new(&plan.program, &folder.join("data"))
        .with_amqp()
        .with_listener("rocketmq")
        .with_listener("mqtt")
        .with_listener("web");
    // The shell joins the cgroup before `exec`, so the broker sees its limit.
    broker.launcher = vec!["sh".into(), "-c".into(), r#"echo 0 > "$0" && exec "$@""#.into(), cap.door().into()];
    // Per-address limits keep their defaults. The attackers use several addresses.
    broker.environment = more.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    broker
}

fn listeners_of(broker: &Broker) -> Result<Listeners, String> {
    let listeners = || {
        let rocketmq = broker.listener("rocketmq")?;
        let mqtt = broker.listener("mqtt")?;
        let web = broker.listener("web")?;
        Some(Listeners { kafka: broker.address, amqp: broker.amqp?, rocketmq, mqtt, web, http: broker.http? })
    };
    listeners().ok_or_else(|| "the broker lacks a listener".to_owned())
}

/// The broker's peak resource use during a wave.
#[derive(Clone, Copy, Default)]
struct Peak {
    resident_bytes: u64,
    files: u64,
    threads: u64,
}

impl Peak {
    /// Samples until `done` or until the process exits.
    fn watch(pid: u32, done: &AtomicBool) -> Peak {
        let mut peak = Peak::default();
        while !done.load(Ordering::Relaxed) {
            let Ok(now) = Peak::now(pid) else { break };
            peak.resident_bytes = peak.resident_bytes.max(now.resident_bytes);
            peak.files = peak.files.max(now.files);
            peak.threads = peak.threads.max(now.threads);
            std::thread::sleep(SAMPLE_PAUSE);
        }
        peak
    }

    fn now(pid: u32) -> std::io::Result<Peak> {
        Ok(Peak {
            resident_bytes: process::resident_bytes(pid)?,
            files: process::entries(pid, "fd")?,
            threads: process::entries(pid, "task")?,
        })
    }
}

fn flood(plan: &FloodPlan, cap: &MemoryCap, folder: &Path) -> Result<bool, String> {
    let broker_plan = broker_plan(plan, cap, folder, &[]).erasing_at_once();
    let begin = Instant::now();
    let shared = Shared::new(History::default(), begin);
    let pace = Pace::default();
    let mut wrong = Vec::new();
    let outcome = std::thread::scope(|scope| {
        let outcome = (|| {
            let mut broker = Broker::start(&broker_plan, TIMEOUT).map_err(words)?;
            load::first_answer(&broker, TIMEOUT).map_err(words)?;
            shared.serve_at(&broker);
            waves::prepare(broker.address)?;
            raw::add_attacker((&broker).into())?;
            let listeners = listeners_of(&broker)?;
            Bystanders::prepare(&listeners).map_err(words)?;
            let bystanders = Bystanders::start(listeners, plan.patience).map_err(words)?;
            client::start(scope, &shared, &pace, plan.seed);
            all_waves(plan, &mut broker, &shared, (&pace, &bystanders.board), &mut wrong)?;
            Ok(broker)
        })();
        if outcome.is_ok() {
            shared.end()
        } else {
            shared.abandon()
        }
        outcome
    });
    let connections = shared.connections();
    let (history, findings) = shared.into_parts();
    let broker = outcome
        .inspect_err(|_| drop(fs::write(folder.join("history.txt"), history.to_text())))
        .map_err(|why: String| format!("{why}\n{}", process::tail_of(&broker_plan.log)))?;
    if connections != client::CLIENTS {
        wrong.push(format!("{} connections of well-behaved clients broke", connections.abs_diff(client::CLIENTS)));
    }
    // Recovery after the flood must also fit under the cap.
    broker.kill().map_err(words)?;
    let drained = Shared::new(history, begin);
    drained.record(|push| push(Event::Restart { power_lost: false }));
    let broker = Broker::start(&broker_plan, TIMEOUT).map_err(words)?;
    let took = load::first_answer(&broker, TIMEOUT).map_err(words)?;
    let resident = process::resident_bytes(broker.pid()).map_err(words)?;
    println!("  after kill -9 and a start: first answer {:.0} ms, {} MiB", took.as_secs_f64() * 1e3, resident >> 20);
    drained.record(|push| push(Event::Drain));
    let mut connection = Connection::open(broker.address, TIMEOUT).map_err(words)?;
    load::read_everything(&mut connection, &drained, client::CLIENTS as u32 + 1).map_err(words)?;
    if !broker.stop(TIMEOUT).map_err(words)? {
        wrong.push("the broker did not stop cleanly".to_owned());
    }
    if plan.wants(declarations::WAVE) {
        // The first restart replayed the log. This start loads the objects from the checkpoint of the clean stop.
        let broker = Broker::start(&broker_plan, TIMEOUT).map_err(words)?;
        let resident = process::resident_bytes(broker.pid()).map_err(words)?;
        let did = declarations::delete_and_refill((&broker).into())?;
        println!("  after a clean stop and a start: {} MiB; {did}", resident >> 20);
        broker.kill().map_err(words)?;
    }
    if cap.killed()? > 0 {
        wrong.push("the OOM killer ran".to_owned());
    }
    let history = drained.into_parts().0;
    let report = checker::check(&history);
    let good = tell("flood", &report, &findings) && wrong.is_empty();
    wrong.iter().for_each(|why| println!("  FAILED: {why}"));
    if !good {
        fs::write(folder.join("history.txt"), history.to_text()).map_err(words)?;
    }
    Ok(good)
}

/// Runs the waves in order against the same broker and well-behaved clients.
fn all_waves(
    plan: &FloodPlan,
    broker: &mut Broker,
    shared: &Shared,
    (pace, board): (&Pace, &Board),
    wrong: &mut Vec<String>,
) -> Result<(), String> {
    let at_rest = Peak::now(broker.pid()).map_err(words)?;
    let mut said = format!(
        "  {:<16} {:>7} {:>7} {:>7} {:>6} {:>6} {:>6} {:>6} {:>6}  what it did\n",
        "wave", "answers", "p50 ms", "p99 ms", "later", "CPU s", "MiB", "files", "thr."
    );
    for (number, wave) in (0..).zip(waves::WAVES).filter(|(_, wave)| wave.name == "idle" || plan.wants(wave.name)) {
        let lasts = Duration::from_secs(plan.seconds);
        let rng = Rng::of(plan.seed, 100 + number);
        let field = WaveContext::new((&*broker).into(), lasts, rng, Some(board.clone()));
        pace.take();
        let done = AtomicBool::new(false);
        let pid = broker.pid();
        let cpu_s = process::cpu_seconds(pid).map_err(words)?;
        let (did, peak) = std::thread::scope(|scope| {
            let watching = scope.spawn(|| Peak::watch(pid, &done));
            let did = (wave.run)(&field);
            done.store(true, Ordering::Relaxed);
            (did, watching.join().unwrap_or_default())
        });
        if broker.has_ended() {
            return Err(format!("the broker died in the wave {:?}", wave.name));
        }
        let answers = pace.take();
        said += &format!(
            "  {:<16} {:>7} {:>7.1} {:>7.1} {:>6} {:>6.1} {:>6} {:>6} {:>6}  {}\n",
            wave.name,
            answers.took_ms.len(),
            percentile(&answers.took_ms, 0.5),
            percentile(&answers.took_ms, 0.99),
            answers.put_off,
            process::cpu_seconds(pid).map_err(words)? - cpu_s,
            peak.resident_bytes >> 20,
            peak.files,
            peak.threads,
            did?
        );
        print!("{said}");
        said.clear();
        wrong.extend(board.take().harm().map(|harm| format!("in the wave {:?}, {harm}", wave.name)));
        if answers.took_ms.is_empty() {
            wrong.push(format!("the steady sender got no response during the wave {:?}", wave.name));
        }
        if peak.threads > at_rest.threads + THREADS_MORE_MAX {
            wrong.push(format!("{} threads in the wave {:?}, {} at rest", peak.threads, wave.name, at_rest.threads));
        }
    }
    if shared.ending() {
        return Err("the load stopped unexpectedly".to_owned());
    }
    let begin = Instant::now();
    waves::clear_up(broker.address)?;
    let mut now = Peak::now(broker.pid()).map_err(words)?;
    while now.files > at_rest.files + FILES_MORE_MAX && begin.elapsed() < TIMEOUT {
        std::thread::sleep(SAMPLE_PAUSE);
        now = Peak::now(broker.pid()).map_err(words)?;
    }
    if now.files > at_rest.files + FILES_MORE_MAX {
        wrong.push(format!("{} files are open after the waves, {} before", now.files, at_rest.files));
    }
    // Abandoned group members stay until their sessions expire.
    while now.resident_bytes > at_rest.resident_bytes + RESIDENT_MORE_BYTES && begin.elapsed() < SETTLING_TIME_MAX {
        std::thread::sleep(SAMPLE_PAUSE);
        now = Peak::now(broker.pid()).map_err(words)?;
    }
    println!(
        "  after the waves: {} MiB ({} before), {} files ({}), {} threads ({}), {:.0} s later",
        now.resident_bytes >> 20,
        at_rest.resident_bytes >> 20,
        now.files,
        at_rest.files,
        now.threads,
        at_rest.threads,
        begin.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Floods a broker without memory limits. The system must kill that broker.
fn control(plan: &FloodPlan, cap: &MemoryCap, folder: &Path) -> Result<bool, String> {
    let broker_plan = broker_plan(plan, cap, folder, RAISED);
    let before = cap.killed()?;
    let mut broker = Broker::start(&broker_plan, TIMEOUT).map_err(words)?;
    load::first_answer(&broker, TIMEOUT).map_err(words)?;
    raw::add_attacker((&broker).into())?;
    let lasts = Duration::from_secs(plan.seconds.max(20));
    let field = WaveContext::new((&broker).into(), lasts, Rng::of(plan.seed, 99), None);
    // The attackers' errors are expected once the broker is dead.
    let _ = waves::half_sent(&field);
    let died = broker.wait_end(Duration::from_secs(5)).map_err(words)?.is_some();
    let killed = cap.killed()? - before;
    if died && killed > 0 {
        println!("flood control: a broker with limits above the cap was OOM-killed, as expected");
        return Ok(true);
    }
    println!("flood control: FAILED, a broker without limits survived ({killed} kills), so the rig proves nothing");
    Ok(false)
}
