// SPDX-License-Identifier: Apache-2.0
//! Runs the broker on the FUSE file system. Each round injects one fault, then kills the process or cuts the power. No
//! acknowledged data may be lost.
//!
//! Owns: the kinds of fault, their detection, the required broker behaviour.
//! Must not know: fault injection (`fuse/`).
//!
//! The rig waits for events: the file system reports each hit, and a failed broker exits. Cutting the power during a
//! stalled fsync exposes early acknowledgements.

use super::DiskPlan;
use crate::fuse::files::{Call, Errno, FileRole};
use crate::fuse::{Disk, Fault, Mounted, Rule};
use crate::kill::load;
use crate::kill::reader;
use crate::kill::shared::{PARTITIONS, Shared, TOPIC};
use crate::kill::verdict::{Findings, tell};
use bytes::Bytes;
use checker::Report;
use checker::history::{Event, History};
use checker::rng::Rng;
use model::batch::{self, NewRecord, Numbering};
use rig::broker::{Broker, BrokerPlan, SMALL_SETTINGS};
use rig::kafka::{Code, Connection, EARLIEST, FetchBounds, WireError};
use rig::now_ms;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Exit code of a broker that could not write its log.
const LOG_FAILED: i32 = 70;
/// The load before a fault.
const LOAD_MS: std::ops::Range<u64> = 200..1_200;
/// Attempts to hit a WAL flush. A fault may instead hit slot preparation, which the broker retries.
const TRIES_MAX: u32 = 20;
const CONTROLS: u64 = 10;
/// Control runs that must lose data.
const CONTROLS_LOST_MIN: u64 = 9;
/// Load duration of one control run.
const CONTROL_LOAD: Duration = Duration::from_millis(600);

/// The fault of one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultCase {
    /// `kill -9` on a healthy disk.
    Kill,
    /// A power loss.
    Cut,
    /// A sync of the log fails once.
    LogSyncFails,
    /// A write to the log fails once: nothing, or a part, was written.
    LogWriteFails(Fault),
    /// Writes return short counts.
    ShortWrites,
    /// Segments or checkpoints cannot be written for a while.
    BlobsFail(FileRole, Call, Errno),
    /// Segments cannot be read for a while.
    ReadsFail,
    /// The power fails during a stalled WAL fsync.
    StallThenCut,
    /// A WAL fsync stalls for some seconds, then completes.
    StallThenGo,
}

/// One round of every kind.
pub const SCENES: [FaultCase; 14] = [
    FaultCase::Cut,
    FaultCase::LogSyncFails,
    FaultCase::StallThenCut,
    FaultCase::LogWriteFails(Fault::Fails(Errno::IO)),
    FaultCase::Kill,
    FaultCase::BlobsFail(FileRole::Segments, Call::Write, Errno::NOSPC),
    FaultCase::ShortWrites,
    FaultCase::LogWriteFails(Fault::Torn),
    FaultCase::BlobsFail(FileRole::Segments, Call::Sync, Errno::IO),
    FaultCase::StallThenGo,
    FaultCase::BlobsFail(FileRole::Checkpoints, Call::Sync, Errno::IO),
    FaultCase::ReadsFail,
    FaultCase::LogWriteFails(Fault::Fails(Errno::NOSPC)),
    FaultCase::BlobsFail(FileRole::Checkpoints, Call::Write, Errno::IO),
];

/// Rounds with faults, each stretch of them on a fresh disk.
pub fn run(plan: &DiskPlan, folder: &Path) -> Result<bool, String> {
    let mut rng = Rng::of(plan.seed, 1);
    let mut all = Figures::default();
    let mut left = plan.rounds;
    while left > 0 {
        let folder = folder.join(format!("faults-{left}"));
        let mut run = match FaultRun::new(&plan.program, &folder, rng.bits()) {
            Ok(run) => run,
            Err(why) => {
                println!("skipped: disk faults, because {why}");
                return Ok(true);
            }
        };
        let mut scenes = SCENES;
        rng.shuffle(&mut scenes);
        let count = left.min(SCENES.len() as u64);
        left -= count;
        let (report, findings) = run.stretch(&scenes[..count as usize])?;
        let what = format!("disk faults: {} of {} rounds", plan.rounds - left, plan.rounds);
        if !tell(&what, &report, &findings) {
            run.keep_evidence()?;
            return Ok(false);
        }
        all.add(run.figures);
    }
    println!(
        "disk faults: {} rounds, {} power cuts, {} injected faults, {} starts; the broker exited with a storage error \
         {} times",
        plan.rounds, all.cuts, all.hits, all.starts, all.gave_up
    );
    Ok(true)
}

/// Event counts of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    pub cuts: u64,
    pub starts: u64,
    pub hits: u64,
    pub gave_up: u64,
}

impl Figures {
    fn add(&mut self, more: Figures) {
        self.cuts += more.cuts;
        self.starts += more.starts;
        self.hits += more.hits;
        self.gave_up += more.gave_up;
    }
}

/// A FUSE disk, its broker, and the history of all ranges.
pub struct FaultRun {
    disk: Disk,
    mount: PathBuf,
    broker: BrokerPlan,
    folder: PathBuf,
    rng: Rng,
    begin: Instant,
    history: History,
    next_client: u32,
    pub figures: Figures,
}

fn words(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl FaultRun {
    /// # Errors
    /// The file system cannot be mounted.
    pub fn new(program: &Path, folder: &Path, seed: u64) -> Result<FaultRun, String> {
        let mount = folder.join("disk");
        fs::create_dir_all(&mount).map_err(|error| format!("{}: {error}", mount.display()))?;
        let disk = Disk::new();
        disk.mount(&mount).and_then(Mounted::unmount).map_err(|error| format!("FUSE cannot be mounted: {error}"))?;
        let mut broker = BrokerPlan::new(program, &mount.join("data"));
        // Keep the log file off the faulty disk.
        broker.log = folder.join("broker.log");
        broker.environment = SMALL_SETTINGS.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Ok(FaultRun {
            disk,
            mount,
            broker,
            folder: folder.to_owned(),
            rng: Rng::new(seed),
            begin: Instant::now(),
            history: History::default(),
            next_client: 1,
            figures: Figures::default(),
        })
    }

    pub fn keep_evidence(&self) -> Result<(), String> {
        fs::write(self.folder.join("history.txt"), self.history.to_text()).map_err(words)
    }

    /// Runs some rounds under one load, then reads and checks everything. The disk is unmounted before and after.
    pub fn stretch(&mut self, scenes: &[FaultCase]) -> Result<(Report, Findings), String> {
        let shared = Shared::new(std::mem::take(&mut self.history), self.begin);
        let first_client = self.next_client;
        self.next_client += load::CLIENTS;
        let seed = self.rng.bits();
        let outcome = std::thread::scope(|scope| {
            load::start(scope, &shared, seed, first_client);
            let outcome = self.rounds(scenes, &shared);
            if outcome.is_err() {
                shared.abandon();
            }
            outcome
        });
        let (history, findings) = shared.into_parts();
        self.history = history.clone();
        let (mounted, broker) = outcome.inspect_err(|_| drop(self.keep_evidence()))?;
        let drained = Shared::new(history, self.begin);
        drained.record(|push| push(Event::Drain));
        let mut connection = Connection::open(broker.address, TIMEOUT).map_err(words)?;
        load::read_everything(&mut connection, &drained, self.next_client)
            .map_err(|error| format!("the last full reading failed: {error}"))?;
        broker.kill().map_err(words)?;
        mounted.unmount().map_err(words)?;
        Ok((checker::check(&drained.into_parts().0), findings))
    }

    fn rounds(&mut self, scenes: &[FaultCase], shared: &Shared) -> Result<(Mounted, Broker), String> {
        for scene in scenes {
            let (mounted, broker) = self.start(shared)?;
            std::thread::sleep(Duration::from_millis(self.rng.within(LOAD_MS)));
            let before = mounted.hits();
            self.play(*scene, &mounted, broker, shared)
                .map_err(|why| format!("{scene:?}: {why}\n{}", rig::process::tail_of(&self.broker.log)))?;
            self.figures.hits += mounted.hits() - before;
            let cut = match scene {
                FaultCase::Kill => false,
                FaultCase::Cut | FaultCase::StallThenCut => true,
                _ => self.rng.once_in(2),
            };
            mounted.unmount().map_err(words)?;
            if cut {
                self.disk.lose_power(&mut self.rng);
                self.figures.cuts += 1;
            }
            shared.record(|push| push(Event::Restart { power_lost: cut }));
        }
        let (mounted, broker) = self.start(shared)?;
        shared.end();
        Ok((mounted, broker))
    }

    fn start(&mut self, shared: &Shared) -> Result<(Mounted, Broker), String> {
        let mounted = self.disk.mount(&self.mount).map_err(words)?;
        // Discard the log lines of earlier rounds.
        let _ = fs::remove_file(&self.broker.log);
        let broker = Broker::start(&self.broker, TIMEOUT).map_err(words)?;
        load::first_answer(&broker, TIMEOUT).map_err(|error| format!("no response after the start: {error}"))?;
        shared.serve_at(&broker);
        self.figures.starts += 1;
        Ok((mounted, broker))
    }

    /// Plays one round. The broker is dead afterwards.
    fn play(&mut self, scene: FaultCase, mounted: &Mounted, mut broker: Broker, shared: &Shared) -> Result<(), String> {
        let before = mounted.hits();
        let after = self.rng.below(20);
        let plant = |call, place, times, fault| mounted.plant(Rule { call, place, after, times, fault });
        match scene {
            FaultCase::Kill | FaultCase::Cut => {}
            FaultCase::LogSyncFails => {
                return self.gives_up(mounted, broker, shared, Call::Sync, Fault::Fails(Errno::IO));
            }
            FaultCase::LogWriteFails(fault) => return self.gives_up(mounted, broker, shared, Call::Write, fault),
            FaultCase::ShortWrites => {
                plant(Call::Write, FileRole::Log, 10, Fault::Short);
                plant(Call::Write, FileRole::Segments, 3, Fault::Short);
                met(mounted, before, 8)?;
                accepted(&broker)?;
            }
            FaultCase::BlobsFail(place, call, error) => {
                mounted.plant(Rule { call, place, after: 0, times: 3, fault: Fault::Fails(error) });
                met(mounted, before, 1)?;
                accepted(&broker)?;
            }
            FaultCase::ReadsFail => {
                let call = Call::Read;
                let place = FileRole::Segments;
                let fault = Fault::Fails(Errno::IO);
                mounted.plant(Rule { call, place, after: 0, times: u64::MAX, fault });
                let refused = read_while_failing(&broker)?;
                if refused == 0 && mounted.hits() > before {
                    return Err("disk reads failed, but no reader got an error".to_owned());
                }
                accepted(&broker)?;
                mounted.release();
                read_all(&broker, shared)?;
            }
            FaultCase::StallThenCut | FaultCase::StallThenGo => {
                plant(Call::Sync, FileRole::Log, 2, Fault::Stalls);
                met(mounted, before, 1)?;
                // Reads of durable data must not wait for the stalled fsync.
                read_all(&broker, shared)?;
                if scene == FaultCase::StallThenGo {
                    std::thread::sleep(Duration::from_millis(self.rng.within(1_000..4_000)));
                    mounted.release();
                    accepted(&broker)?;
                }
            }
        }
        if broker.has_ended() {
            return Err("the broker exited unexpectedly".to_owned());
        }
        shared.gone();
        // Kill first, so the process never sees the errors that the power cut causes.
        broker.signal_kill().map_err(words)?;
        mounted.power_off();
        broker.kill().map_err(words)
    }

    /// Fails the WAL. The broker must log the error, stop acknowledging and exit with its failure code.
    fn gives_up(
        &mut self,
        mounted: &Mounted,
        mut broker: Broker,
        shared: &Shared,
        call: Call,
        fault: Fault,
    ) -> Result<(), String> {
        for _ in 0..TRIES_MAX {
            let before = mounted.hits();
            mounted.plant(Rule { call, place: FileRole::Log, after: self.rng.below(20), times: 1, fault });
            met(mounted, before, 1)?;
            let Some(status) = broker.wait_end(Duration::from_secs(2)).map_err(words)? else { continue };
            shared.gone();
            let told = fs::read_to_string(&self.broker.log).map_err(words)?;
            if status.code() != Some(LOG_FAILED) {
                return Err(format!("the WAL failed and the broker exited with {status}"));
            }
            if !told.lines().any(|line| line.contains("fatal error") && line.contains("wal/")) {
                return Err("the WAL failed and the broker did not report it".to_owned());
            }
            self.figures.gave_up += 1;
            return Ok(());
        }
        Err(format!("the broker kept running after {TRIES_MAX} WAL failures"))
    }

    /// Runs the control. Returns the number of lost acknowledged records, or `None` if the broker refused to start.
    fn forgets(mut self) -> Result<Option<u64>, String> {
        let shared = Shared::new(History::default(), self.begin);
        let seed = self.rng.bits();
        let (mounted, mut broker) = self.start(&shared)?;
        let call = Call::Sync;
        let place = FileRole::Log;
        mounted.plant(Rule { call, place, after: 0, times: u64::MAX, fault: Fault::Forgotten });
        std::thread::scope(|scope| {
            load::start(scope, &shared, seed, 1);
            std::thread::sleep(CONTROL_LOAD);
            shared.gone();
            let killed = broker.signal_kill();
            mounted.power_off();
            shared.abandon();
            killed
        })
        .map_err(words)?;
        broker.kill().map_err(words)?;
        mounted.unmount().map_err(words)?;
        self.disk.lose_power(&mut self.rng);
        // Drop the senders' complaints about the missing broker.
        let drained = Shared::new(shared.into_parts().0, self.begin);
        drained.record(|push| {
            push(Event::Restart { power_lost: true });
            push(Event::Drain);
        });
        let mounted = self.disk.mount(&self.mount).map_err(words)?;
        let Ok(broker) = Broker::start(&self.broker, TIMEOUT) else {
            mounted.unmount().map_err(words)?;
            return Ok(None);
        };
        let mut connection = Connection::open(broker.address, TIMEOUT).map_err(words)?;
        let read = reader::drain(&mut connection, &drained, TOPIC, 0, PARTITIONS as i32);
        broker.kill().map_err(words)?;
        mounted.unmount().map_err(words)?;
        let report = checker::check(&drained.into_parts().0);
        match read {
            Ok(_) => Ok(Some(report.lost())),
            // Even the topic is gone.
            Err(WireError::Refused { .. }) => Ok(Some(report.acked)),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Ignores WAL fsyncs, then cuts the power. Acknowledged records must be missing, or the rig is blind.
pub fn control(plan: &DiskPlan, folder: &Path) -> Result<bool, String> {
    let mut rng = Rng::of(plan.seed, 2);
    let mut lost = 0;
    let mut refused = 0;
    let mut records = 0;
    for number in 0..CONTROLS {
        let folder = folder.join(format!("control-{number}"));
        let run = match FaultRun::new(&plan.program, &folder, rng.bits()) {
            Ok(run) => run,
            Err(why) => {
                println!("skipped: the control of disk faults, because {why}");
                return Ok(true);
            }
        };
        match run.forgets()? {
            None => refused += 1,
            Some(0) => {}
            Some(gone) => {
                lost += 1;
                records += gone;
            }
        }
    }
    let good = lost + refused >= CONTROLS_LOST_MIN;
    println!(
        "control, a disk that ignores WAL fsyncs: of {CONTROLS} power cuts, {lost} lost acknowledged records \
         ({records} in total) and {refused} were detected at startup{}",
        if good { "" } else { ": FAILED, the rig cannot detect data loss" }
    );
    Ok(good)
}

fn met(mounted: &Mounted, before: u64, count: u64) -> Result<(), String> {
    match mounted.wait_hits(before, count, TIMEOUT) {
        true => Ok(()),
        false => Err(format!("no request hit the fault within {} s", TIMEOUT.as_secs())),
    }
}

/// Checks that the broker accepts a record, in a topic outside the history.
pub fn accepted(broker: &Broker) -> Result<(), String> {
    const OWN: &str = "of-the-rig";
    let begin = Instant::now();
    let mut connection = Connection::open(broker.address, TIMEOUT).map_err(words)?;
    match connection.create_topic(OWN, 1, &[]) {
        Ok(()) | Err(WireError::Refused { code: Code::TOPIC_ALREADY_EXISTS, .. }) => {}
        Err(error) => return Err(error.to_string()),
    }
    let record =
        NewRecord { value: Some(Bytes::from_static(b"taken?")), timestamp_ms: now_ms(), ..NewRecord::default() };
    let batch = batch::build(&[record], Numbering::NONE);
    let mut produced = Vec::new();
    loop {
        connection.send_produce(OWN, -1, &[(0, batch.bytes())]).map_err(words)?;
        connection.receive_produce(&mut produced).map_err(words)?;
        match produced.first() {
            Some(answer) if answer.error == Code::NONE => return Ok(()),
            Some(answer) if answer.error.retriable() && begin.elapsed() < TIMEOUT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            answer => return Err(format!("unexpected response to a record: {answer:?}")),
        }
    }
}

fn read_all(broker: &Broker, shared: &Shared) -> Result<(), String> {
    let mut connection = Connection::open(broker.address, TIMEOUT).map_err(words)?;
    let read = reader::drain(&mut connection, shared, TOPIC, 0, PARTITIONS as i32);
    read.map(drop).map_err(|error| format!("reading: {error}"))
}

/// Reads every partition while disk reads fail, and counts the storage errors. Any other error is a failure.
fn read_while_failing(broker: &Broker) -> Result<u64, String> {
    let mut connection = Connection::open(broker.address, TIMEOUT).map_err(words)?;
    let mut refused = 0;
    for partition in 0..PARTITIONS as i32 {
        let (start, _) = connection.list_offset(TOPIC, partition, EARLIEST).map_err(words)?;
        let bounds = FetchBounds { wait_ms_max: 0, ..FetchBounds::default() };
        connection.send_fetch(TOPIC, &[(partition, start)], bounds).map_err(words)?;
        for part in connection.receive_fetch().map_err(words)? {
            match part.error {
                Code::NONE => {}
                Code::KAFKA_STORAGE_ERROR => refused += 1,
                other => return Err(format!("unexpected response from an unreadable disk: {other}")),
            }
        }
    }
    Ok(refused)
}
