// SPDX-License-Identifier: Apache-2.0
//! The broker's environment: one clock, and either a sequence of processes on one disk or a fleet on one bucket.
//!
//! Owns: starts and crashes (kill, power loss, WAL failure), including crashes during recovery.
//! Must not know: clients, scenarios.
//! Invariants: a frame reported durable survives every restart. The recovered state at a frame equals the live state at
//! that frame.

use crate::broker::{Broker, Seat};
use crate::clock::Clock;
use crate::disk::{DiskStats, Knobs, SimDisk};
use crate::fleet::{self, Fleet, Layout};
use crate::partition_moves::{Mover, OPERATOR};
use crate::process::{HashAt, Output, Process, Settings, StartError};
use crate::rng::Rng;
use crate::sometimes::Sightings;
use crate::tiered::audit::Audit;
use contract::Submission;
use kernel::api::partition_move::MoveStatus;
use kernel::shard::{OpenError, ShardStats};
use kernel::{Command, Ctx, Reply};
use model::storage::{BlobKind, StorageError};
use model::{ConnectionId, Corrupt, Lsn, RequestId, ShardId};
use std::collections::BTreeMap;
use storage::disk::FileName;
use storage::identity::IdentityError;
use storage::local::wal::WalOpenError;

/// How the process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    Kill,
    Power,
}

/// Describes a violation. The first violation ends the run.
pub type Violation = String;

/// The disk, the clock and the current process.
pub struct World {
    pub clock: Clock,
    pub disk: SimDisk,
    pub sightings: Sightings,
    process: Option<Process>,
    /// Set if the disk moves its segments to a bucket.
    pub audit: Option<Audit>,
    /// Replaces the disk and its process.
    pub fleet: Option<Fleet>,
    /// Set if partitions move during the run.
    pub mover: Option<Mover>,
    /// The fleet dies after this many more pumps.
    fleet_fuse: Option<u64>,
    settings: Settings,
    knobs: Knobs,
    rng: Rng,
    lives: u64,
    /// Each shard's live state hash at every frame.
    hashes: Vec<BTreeMap<Lsn, u64>>,
    durable: Vec<Lsn>,
    /// Frequency of crashes during recovery.
    pub storm_one_in: u64,
    /// The kind of crash when the fuse expires.
    pub fuse_death: Death,
    /// Syncs are forced to fail until the next start.
    failing_sync: bool,
    paused_until_us: u64,
    /// The highest wall-clock reading before the last jump.
    wall_ms_max: u64,
    /// The wall clock's offset from true time.
    wall_off_ms: i64,
    /// Damage was injected, so a refused start is acceptable.
    pub damage_done: bool,
    /// Start a rival process during each crash. `rival` holds the result.
    pub rival_at_death: bool,
    rival: Result<(), Violation>,
    /// Skip the checks of internal state.
    pub clients_alone: bool,
    /// The judge compares the broker's deadlines with the clients' clock, so all clocks must run true.
    pub judges_deadlines: bool,
}

/// The reason that a start failed: located damage or a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    Damage(Corrupt),
    Violation(Violation),
}

const STARTS_MAX: u32 = 60;
/// A start may read a segment's header, its end (the index) and an eighth of its size.
const SEGMENT_HEAD_BYTES: u64 = 4096;
const SEGMENT_END_BYTES: u64 = 64 * 1024;
/// A start may read other files three times: to scan, to load and to verify.
const OTHERS_READ_TIMES_MAX: u64 = 3;
/// The full range is one hour, because Kafka rejects timestamps further from its clock.
const WALL_OFF_MS_MAX: i64 = 1_800_000;

impl World {
    /// An empty disk and no process.
    pub fn new(seed: u64, settings: Settings, knobs: Knobs) -> World {
        World::on_clock(Clock::default(), seed, settings, knobs)
    }

    /// Like [`World::new`], for one of several sites.
    pub fn on_clock(clock: Clock, seed: u64, settings: Settings, knobs: Knobs) -> World {
        let disk = SimDisk::new(clock.clone(), Rng::of(seed, 100), knobs.clone());
        let shards = settings.shard_count as usize;
        World {
            clock,
            disk,
            sightings: Sightings::default(),
            process: None,
            audit: None,
            fleet: None,
            mover: None,
            fleet_fuse: None,
            settings,
            knobs,
            rng: Rng::of(seed, 101),
            lives: 0,
            hashes: vec![BTreeMap::new(); shards],
            durable: vec![Lsn(0); shards],
            storm_one_in: 0,
            fuse_death: Death::Kill,
            failing_sync: false,
            paused_until_us: 0,
            wall_ms_max: 0,
            wall_off_ms: 0,
            damage_done: false,
            rival_at_death: false,
            rival: Ok(()),
            clients_alone: false,
            judges_deadlines: false,
        }
    }

    /// Puts the log into a bucket, before the first start.
    pub fn move_to_bucket(&mut self, seed: u64, layout: Layout) -> &mut Fleet {
        let mut settings = self.settings.clone();
        if layout == Layout::Cluster {
            // A cluster's run lasts long, and frequent checks would use most of its processor time.
            settings.retention_check_ms = settings.retention_check_ms.max(2_000);
        }
        let mut options = fleet::Options::draw(&mut Rng::of(seed, 113), layout);
        if self.judges_deadlines {
            options.clock_percents.fill(100);
        }
        self.fleet.insert(Fleet::new(seed, options, self.clock.clone(), settings, self.clients_alone))
    }

    /// # Panics
    /// The log is on the disk.
    pub fn fleet(&self) -> &Fleet {
        self.fleet.as_ref().expect("the log is in a bucket")
    }

    pub fn layout(&self) -> Option<Layout> {
        self.fleet.as_ref().map(|fleet| fleet.options().layout)
    }

    /// Whether a shard can change its owner while a connection stays open.
    pub fn is_cluster(&self) -> bool {
        self.layout() == Some(Layout::Cluster)
    }

    /// The only process, or the process of a fleet's first node.
    ///
    /// # Panics
    /// That process is not running.
    pub fn process(&mut self) -> &mut dyn Broker {
        self.broker(self.first_seat()).expect("a process runs")
    }

    pub fn first_seat(&self) -> Seat {
        self.fleet.as_ref().map(Fleet::first_seat).unwrap_or_default()
    }

    /// Lets partitions move. Call after [`World::move_to_bucket`], and before the first start.
    pub fn move_partitions(&mut self, seed: u64) {
        self.fleet.iter_mut().for_each(Fleet::upgrade_at_once);
        self.mover = Some(Mover::new(seed));
    }

    /// Runs `work` if partitions move and the process runs.
    fn with_mover<T>(&mut self, seat: Seat, work: impl FnOnce(&mut Mover, &mut dyn Broker) -> T) -> Option<T> {
        let mut mover = self.mover.take()?;
        let result = self.broker(seat).map(|broker| work(&mut mover, broker));
        self.mover = Some(mover);
        result
    }

    /// Gives the operator who moves partitions a turn.
    pub fn move_after(&mut self, operation: usize) {
        if !self.paused() {
            self.with_mover(self.first_seat(), |mover, broker| mover.act_after(operation, broker));
        }
    }

    /// Names a move that has not ended, and asks again. A caller repeats this until it gets `None`.
    pub fn running_move(&mut self) -> Option<String> {
        match self.mover.as_ref()?.ended_moves() {
            Ok(moves) => {
                self.sightings.saw_if(moves.iter().any(|it| it.status == MoveStatus::Done), "partition moved");
                self.sightings
                    .saw_if(moves.iter().any(|it| it.status != MoveStatus::Done), "move of a partition failed");
                None
            }
            Err(running) => {
                self.with_mover(self.first_seat(), |mover, broker| mover.list(broker));
                Some(running)
            }
        }
    }

    /// Submits the command of a client that has no head to [`World::process`].
    pub fn submit(&mut self, shard: ShardId, ctx: &Ctx, request_id: RequestId, command: Command) {
        assert!(self.submit_at(self.first_seat(), shard, ctx, request_id, command), "a process runs");
    }

    /// Like [`World::submit`], for any process. Returns false if that process has ended.
    pub fn submit_at(
        &mut self,
        seat: Seat,
        shard: ShardId,
        ctx: &Ctx,
        request_id: RequestId,
        command: Command,
    ) -> bool {
        if self.mover.is_none() {
            return self.broker(seat).map(|broker| broker.submit(shard, ctx, request_id, command)).is_some();
        }
        let submission = Submission { shard, ctx: std::sync::Arc::new(ctx.clone()), request_id, command };
        self.with_mover(seat, |mover, broker| mover.submit(seat, broker, submission)).is_some()
    }

    /// The replies that belong to an `Output::Lost` of a client that has no head.
    pub fn take_loss(&mut self, seat: Seat, connection: ConnectionId, shard: ShardId) -> Vec<(RequestId, Reply)> {
        let mut replies = self.broker(seat).map(|broker| broker.take_loss(connection, shard)).unwrap_or_default();
        self.with_mover(seat, |mover, broker| mover.follow(broker, connection, std::mem::take(&mut replies)))
            .unwrap_or(replies)
    }

    /// Ends the connection of a client that has no head.
    pub fn leave(&mut self, seat: Seat, ctx: &Ctx) {
        self.mover.iter_mut().for_each(|mover| mover.forget(ctx.connection));
        self.broker(seat).into_iter().for_each(|broker| broker.leave(ctx));
    }

    /// The outputs that remain for the scenario after the operator's replies and the redirects.
    fn follow(&mut self, output: Output) -> Vec<Output> {
        let Some(mover) = &mut self.mover else { return vec![output] };
        match (mover.seat_of(output.connection()), output) {
            (_, Output::Lost { connection: OPERATOR, shard }) => {
                self.take_loss(self.first_seat(), OPERATOR, shard);
                Vec::new()
            }
            (_, output) if output.connection() == OPERATOR => {
                mover.hear(output);
                Vec::new()
            }
            (Some(seat), Output::Reply { connection, request_id, reply }) => {
                let seen =
                    self.with_mover(seat, |mover, broker| mover.follow(broker, connection, vec![(request_id, reply)]));
                seen.into_iter()
                    .flatten()
                    .map(|(request_id, reply)| Output::Reply { connection, request_id, reply })
                    .collect()
            }
            (_, output) => vec![output],
        }
    }

    /// The process on the disk.
    ///
    /// # Panics
    /// No such process is running.
    pub fn local(&mut self) -> &mut Process {
        self.process.as_mut().expect("a process runs on the disk")
    }

    /// The processes that accept clients.
    pub fn seats(&self) -> Vec<Seat> {
        self.fleet.as_ref().map_or_else(|| vec![Seat::default()], Fleet::seats)
    }

    /// A process, unless that process has ended.
    pub fn broker(&mut self, seat: Seat) -> Option<&mut dyn Broker> {
        match &mut self.fleet {
            Some(fleet) => fleet.broker(seat),
            None => Some(self.process.as_mut()?),
        }
    }

    /// Whether only timers are pending.
    pub fn idle(&self) -> bool {
        self.process.as_ref().is_some_and(Process::idle) || self.fleet.as_ref().is_some_and(Fleet::idle)
    }

    /// The statistics of all open shards, in order.
    pub fn stats(&self) -> impl Iterator<Item = ShardStats> {
        let owned = (0..self.settings.shard_count).filter_map(|shard| self.fleet.as_ref()?.shard(ShardId(shard)));
        self.process.iter().flat_map(Process::stats).chain(owned.map(|shard| shard.stats()))
    }

    /// Starts at 1, and grows whenever a shard loses its memory.
    pub fn lives(&self) -> u64 {
        self.fleet.as_ref().map_or(self.lives, Fleet::lives)
    }

    /// Plans a crash after this many operations on the disk, or turns of the fleet.
    pub fn light_fuse(&mut self, death: Death, operations: u64) {
        self.fuse_death = death;
        match self.fleet {
            Some(_) => self.fleet_fuse = Some(operations),
            None => self.disk.light_fuse(operations),
        }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Encrypts all storage. Call before the first start.
    pub fn encrypt(&mut self, cipher: storage::encrypted::Cipher) {
        self.settings.cipher = cipher;
    }

    /// The hash of a shard's state at a frame, if the run has recorded one.
    pub fn live_hash(&self, shard: ShardId, lsn: Lsn) -> Option<u64> {
        self.hashes[shard.0 as usize].get(&lsn).copied()
    }

    /// Starts the process, retrying after crashes during recovery.
    ///
    /// # Errors
    /// [`Refused`] if the process cannot start or recovers the wrong state.
    pub fn start(&mut self) -> Result<(), Refused> {
        if let Some(fleet) = &mut self.fleet {
            return fleet.start().map_err(Refused::Violation);
        }
        std::mem::replace(&mut self.rival, Ok(())).map_err(Refused::Violation)?;
        if std::mem::take(&mut self.failing_sync) {
            self.disk.set_knobs(self.knobs.clone());
        }
        let tiering = self.audit.as_ref().map(|audit| audit.tiering.clone());
        self.settings.tiering = tiering.filter(|tiering| self.lives >= tiering.options.local_lives);
        for attempt in 0..STARTS_MAX {
            let storm = self.storm_one_in != 0 && attempt < 8 && self.rng.once_in(self.storm_one_in);
            if storm {
                let fuse = 1 + self.rng.magnitude(7);
                self.disk.light_fuse(fuse);
                self.fuse_death = if self.rng.percent(50) { Death::Kill } else { Death::Power };
            }
            // Disk faults end eventually, so a later attempt must succeed.
            if attempt > 12 {
                self.disk.heal();
            }
            let rng = Rng::new(self.rng.bits());
            let before = self.disk.stats();
            let started = Process::start(&self.settings, &self.disk, &self.clock, rng);
            if self.disk.dead() {
                self.sightings.saw("death in recovery");
                drop_after(started, || self.end(self.fuse_death));
                continue;
            }
            match started {
                Ok((process, found)) => {
                    self.lives += 1;
                    self.check_reads(before)?;
                    for (shard, found) in found.iter().enumerate() {
                        self.sightings.saw_if(found.torn, "torn tail cut");
                        self.sightings.saw_if(found.copied_forward > 0, "frames copied forward");
                        self.sightings.saw_if(found.lent_slots > 0, "start with lent slots");
                        self.sightings.saw_if(found.from > Lsn(1), "checkpoint loaded");
                        self.clock.record(
                            20,
                            [shard as u64, found.recovered.0, found.state_hash],
                            format_args!("life {}: shard {shard} {found:?}", self.lives),
                        );
                        self.sightings.saw_if(found.has_damage, "start with closed records");
                        if found.has_damage && !self.damage_done {
                            return Err(Refused::Violation(format!(
                                "shard {shard} closes records though nothing was damaged"
                            )));
                        }
                        if self.clients_alone {
                            continue;
                        }
                        if found.recovered < self.durable[shard] {
                            return Err(Refused::Violation(format!(
                                "shard {shard}: frames up to {} were reported durable, recovered are {}",
                                self.durable[shard], found.recovered
                            )));
                        }
                        if let Some(live) = self.hashes[shard].get(&found.recovered)
                            && *live != found.state_hash
                        {
                            return Err(Refused::Violation(format!(
                                "shard {shard}: the state replayed to frame {} is not the state that was live at it",
                                found.recovered
                            )));
                        }
                        self.durable[shard] = found.recovered;
                        self.hashes[shard].split_off(&found.recovered.next());
                    }
                    self.process = Some(process);
                    return Ok(());
                }
                Err(StartError::Open(OpenError::Corrupt(corrupt)))
                | Err(StartError::Open(OpenError::Storage(StorageError::Corrupt(corrupt))))
                | Err(StartError::Identity(IdentityError::Corrupt(corrupt)))
                | Err(StartError::Wal(WalOpenError::Corrupt(corrupt))) => return Err(self.refused(corrupt)),
                Err(error) => {
                    // A disk error ends the process, and a supervisor restarts it.
                    self.clock.record(21, [u64::from(attempt), 0, 0], format_args!("start failed: {error:?}"));
                    self.sightings.saw("read error ended a start");
                    self.disk.kill();
                    self.clock.advance_to(self.clock.us() + 100_000);
                    if attempt + 1 == STARTS_MAX {
                        return Err(Refused::Violation(format!("every start fails: {error:?}")));
                    }
                }
            }
        }
        Err(Refused::Violation("every start fails".into()))
    }

    /// Restarts one shard alone. Returns false if a disk fault stops the start; the caller then crashes the process.
    pub fn restart_shard(&mut self, shard: ShardId) -> bool {
        // Tiered shards start only together.
        if self.audit.is_some() {
            return false;
        }
        let restarted = self.process.as_mut().and_then(|process| process.restart_shard(&self.disk, shard).ok());
        let Some(found) = restarted.filter(|_| !self.disk.dead()) else { return false };
        self.sightings.saw("one shard restarted alone");
        self.hashes[shard.0 as usize].split_off(&found.recovered.next());
        true
    }

    /// Checks that a start read only the WAL, checkpoints and segment indexes. Startup time must not grow with the
    /// stored data.
    fn check_reads(&self, before: DiskStats) -> Result<(), Refused> {
        if self.clients_alone {
            return Ok(());
        }
        let mut segments_max = 0;
        let mut others_max = 0;
        for (file, bytes) in self.disk.list() {
            match file {
                FileName::Blob(name) if name.kind == BlobKind::Segment => {
                    segments_max += SEGMENT_END_BYTES.min(bytes as u64) + SEGMENT_HEAD_BYTES + bytes as u64 / 8;
                }
                _ => others_max += OTHERS_READ_TIMES_MAX * bytes as u64,
            }
        }
        if self.settings.cipher.is_on() {
            // A read grows to whole chunks, and a stub's header takes a chunk of its own.
            (segments_max, others_max) = (2 * segments_max, 2 * others_max);
        }
        if self.damage_done {
            // A start reads a damaged index twice, to tell stored damage from damage in transit.
            segments_max *= 2;
        }
        let now = self.disk.stats();
        let segments = now.segment_read_bytes - before.segment_read_bytes;
        let others = now.other_read_bytes - before.other_read_bytes;
        if segments > segments_max || others > others_max {
            return Err(Refused::Violation(format!(
                "startup reads grow with stored data: it read {segments} bytes of segments and {others} other bytes; \
                 the limits are {segments_max} and {others_max}"
            )));
        }
        Ok(())
    }

    /// Starts a second process on the same directory while the first process still holds it.
    ///
    /// # Errors
    /// The second process started.
    pub fn start_rival(&mut self) -> Result<(), Violation> {
        let rng = Rng::new(self.rng.bits());
        match Process::start(&self.settings, &self.disk, &self.clock, rng) {
            Err(StartError::Held) => {
                self.sightings.saw("second process refused");
                self.sightings.saw_if(self.paused(), "second process refused while the first is paused");
                self.sightings.saw_if(self.disk.dead(), "second process refused while the first dies");
                Ok(())
            }
            Ok(_) => Err("two processes serve one data directory".into()),
            Err(error) => Err(format!("a second process accessed the locked directory: {error:?}")),
        }
    }

    fn refused(&self, corrupt: Corrupt) -> Refused {
        if self.damage_done {
            Refused::Damage(corrupt)
        } else {
            Refused::Violation(format!("the start is refused though nothing was damaged: {corrupt}"))
        }
    }

    fn end(&self, death: Death) {
        match death {
            Death::Kill => self.disk.kill(),
            Death::Power => self.disk.cut_power(),
        }
    }

    /// Makes syncs fail, at most until the next start.
    pub fn fail_next_sync(&mut self) {
        self.failing_sync = true;
        self.disk.fail_next_sync();
    }

    /// Ends all faults of the disk and the store, and crashes during recovery.
    pub fn heal(&mut self) {
        self.audit.iter().for_each(|audit| audit.tiering.bucket.heal());
        self.fleet.iter().flat_map(|fleet| fleet.stores()).for_each(|store| store.heal());
        if let Some(fleet) = &mut self.fleet {
            fleet.store_away_until_us = fleet.store_away_until_us.min(self.clock.us());
        }
        self.fleet_fuse = None;
        self.disk.heal();
        self.failing_sync = false;
        self.storm_one_in = 0;
    }

    /// Steps the wall clock, staying within [`WALL_OFF_MS_MAX`] of true time.
    pub fn jump_wall_ms(&mut self, by: i64) {
        self.wall_ms_max = self.latest_wall_ms();
        let off_ms = (self.wall_off_ms + by).clamp(-WALL_OFF_MS_MAX, WALL_OFF_MS_MAX);
        self.clock.jump_wall_ms(off_ms - self.wall_off_ms);
        self.wall_off_ms = off_ms;
    }

    /// The highest wall-clock reading so far.
    pub fn latest_wall_ms(&self) -> u64 {
        self.wall_ms_max.max(self.clock.now().wall_ms)
    }

    /// Freezes the process until `mono_us`. Disk, network and clients keep running.
    pub fn pause_until(&mut self, mono_us: u64) {
        self.sightings.saw("process paused");
        self.paused_until_us = self.paused_until_us.max(mono_us);
    }

    /// Whether the process is frozen.
    pub fn paused(&self) -> bool {
        self.clock.us() < self.paused_until_us
    }

    /// End of the current or last pause of any living process.
    pub fn paused_until_us(&self) -> u64 {
        self.fleet.as_ref().map_or(0, Fleet::paused_until_us).max(self.paused_until_us)
    }

    /// Crashes the process, or all processes of the fleet.
    pub fn die(&mut self, death: Death) {
        self.fleet.iter_mut().for_each(Fleet::kill_all);
        self.mover.iter_mut().for_each(Mover::forget_clients);
        self.paused_until_us = self.paused_until_us.min(self.clock.us());
        if let Some(process) = self.process.take() {
            for stats in process.stats() {
                self.sightings.saw_if(stats.outbox_bytes > 0, "death with unconfirmed transfers");
                self.sightings.saw_if(stats.spills > 0, "spill");
                self.sightings.saw_if(stats.scratch_bytes > 0, "records of a volatile queue in a file");
                self.sightings.saw_if(stats.spill_failures > 0, "spill failed");
                self.sightings.saw_if(stats.reserve_uses > 0, "reserve used");
                self.sightings.saw_if(stats.reserve_uses > 0 && !stats.reserve_in_use, "reserve used and restored");
                self.sightings.saw_if(stats.spilled_in_place_bytes > 0, "batches left in a slot of the log");
                self.sightings.saw_if(stats.lent_slots_freed > 0, "lent slot given back");
                self.sightings.saw_if(stats.parked_publishes > 0, "publish parked");
                self.sightings.saw_if(stats.early_acks > 0, "acknowledged before the sync");
                let at_risk = match death {
                    Death::Kill => "kill with unsynced acknowledgements",
                    Death::Power => "power cut with unsynced acknowledgements",
                };
                self.sightings.saw_if(stats.unsynced_bytes > 0, at_risk);
            }
            self.sightings.saw_if(process.spilling(), "death while a spill is under way");
            self.sightings.saw_if(process.frames_under_way(), "death with frames under way");
            self.end(death);
            drop(process);
        } else {
            self.end(death);
        }
        self.sightings.saw(match death {
            Death::Kill => "kill",
            Death::Power => "power cut",
        });
    }

    /// Counts the rare paths that only statistics reveal, and ends the process.
    pub fn track_stats(&mut self) {
        let disk = self.disk.stats();
        self.sightings.saw_if(disk.failed_writes > 0, "write error");
        self.sightings.saw_if(disk.removed_when_full > 0, "segment removed from a full disk");
        if self.process.is_some() {
            self.die(Death::Kill);
        }
    }

    /// Time of the next process or disk event.
    pub fn next_due_us(&self) -> Option<u64> {
        if self.paused() {
            return Some(self.paused_until_us);
        }
        if self.mover.as_ref().is_some_and(|mover| mover.needs_pump) {
            return Some(self.clock.us());
        }
        let process = self.process.as_ref().and_then(Process::next_due_us);
        [process, self.fleet.as_ref().map(Fleet::next_due_us), self.disk.next_due_us()].into_iter().flatten().min()
    }

    /// Runs the work that is due. Returns `None` if the process died, which loses its outputs.
    ///
    /// After a WAL failure the outputs are still returned, and the caller must restart the process.
    pub fn pump(&mut self) -> Option<Vec<Output>> {
        let Some(mover) = &mut self.mover else { return self.pump_brokers() };
        mover.needs_pump = false;
        Some(self.pump_brokers()?.into_iter().flat_map(|output| self.follow(output)).collect())
    }

    fn pump_brokers(&mut self) -> Option<Vec<Output>> {
        if let Some(outputs) = self.fleet.as_mut().map(Fleet::pump) {
            self.fleet_fuse = self.fleet_fuse.and_then(|left| left.checked_sub(1));
            if self.fleet_fuse != Some(0) {
                return Some(outputs);
            }
            self.die(self.fuse_death);
            return None;
        }
        let process = self.process.as_mut()?;
        let mut hashes: Vec<HashAt> = Vec::new();
        process.pump(&self.disk, (!self.clients_alone).then_some(&mut hashes));
        for (shard, lsn, hash) in hashes {
            self.hashes[shard.0 as usize].insert(lsn, hash);
        }
        if self.disk.dead() {
            let death = self.fuse_death;
            if self.rival_at_death {
                self.rival = self.start_rival();
            }
            self.die(death);
            return None;
        }
        let process = self.process.as_mut()?;
        self.durable = process.durable();
        Some(process.take_outputs())
    }

    /// Whether the process has stopped after a WAL failure.
    pub fn failed(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.fatal().is_some())
    }

    /// Whether a command may have waited for a moving partition at a shard whose WAL has failed. It gets `NotOwner`.
    pub fn may_have_failed_arrival(&self) -> bool {
        self.mover.is_some() && self.failed()
    }
}

/// Drops a half-started process only after the disk has seen the crash, so in-flight operations do not complete.
fn drop_after<T>(left: T, told: impl FnOnce()) {
    told();
    drop(left);
}
