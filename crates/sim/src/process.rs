// SPDX-License-Identifier: Apache-2.0
//! One simulated broker process: every shard with its WAL and blobs on the simulated disk.
//!
//! Owns: the same driver steps as the node: completions and messages in, `finish`, effects out.
//! Must not know: clients, the meaning of commands, the crash schedule.

use crate::clock::Clock;
use crate::disk::{DiskHandle, SimDisk};
use crate::rng::Rng;
use crate::tiered::{DrivenTier, Tiering};
use head_kafka::coordinator::{GroupSettings, machines};
use kernel::api::command::Command;
use kernel::api::coordinator::Coordinator;
use kernel::api::queue::{Delivery, Demand, Notice};
use kernel::auth::Principal;
use kernel::log::read::BlockRead;
use kernel::mirror::ancestry::HistoryId;
use kernel::segments::Work;
use kernel::shard::{Loaded, OpenError, Shard, ShardConfig, ShardMessage, ShardStats};
use kernel::{Catalog, Ctx, Effect, Reply};
use model::planted::{Bug, planted};
use model::storage::{BlobDone, BlobOp, BlobTag, Blobs, ShardImage, StorageError, Wal, WalDone, WalOpened};
use model::{ConnectionId, Lsn, NamespaceId, Now, RequestId, ShardEpoch, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use storage::encrypted::{Cipher, Decrypted, EncryptedBlobs, EncryptedWal};
use storage::identity::{self, IdentityError};
use storage::local::blobs::LocalBlobs;
use storage::local::wal::{LocalWal, WalOpenError, WalOptions};
use storage::tiered::{Event, Tier, TierConfig, stub::WithStubs};

/// The request id of every reservation. The process takes the replies itself.
const RESERVATION: RequestId = RequestId(u64::MAX);
/// Longest wait for fetch memory.
const RESERVATION_US_MAX: u64 = 2_000;

/// Settings that stay fixed across the restarts of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    pub shard_count: u32,
    pub tail_bytes_max: u64,
    pub lent_batch_bytes_min: u64,
    pub shared_bytes_min: u64,
    pub whole_queues_max: usize,
    pub slot_bytes: u64,
    pub slot_count: u32,
    pub slot_count_max: u32,
    pub retention_check_ms: u64,
    pub producers_max: u32,
    /// Differs between the sites of a run.
    pub producer_prefix: u16,
    /// Memory limit for volatile queues. The overflow may use 64 times as much disk.
    pub volatile_bytes_max: u64,
    /// The fetch memory that a shard may use in one drain without a reservation.
    pub spare_bytes: u64,
    pub block_cache_bytes_max: u64,
    pub groups: GroupSettings,
    /// Makes the coordinators of the scenario's own head. They run beside the group coordinator.
    pub coordinators: fn() -> Vec<Box<dyn Coordinator>>,
    /// Longest duration of background work.
    pub work_us: u64,
    /// Longest delay of a message between shards.
    pub message_us: u64,
    /// The world sets this field for each process with tiered storage.
    pub tiering: Option<Tiering>,
    /// The world sets this field for a run with encryption.
    pub cipher: Cipher,
}

impl Settings {
    /// Only links read histories, and only the sites of a link have a producer prefix.
    pub fn history(&self, random: u64) -> HistoryId {
        if self.producer_prefix == 0 { HistoryId::UNKNOWN } else { HistoryId(random) }
    }

    pub fn shard_config(&self, shard: ShardId) -> ShardConfig {
        ShardConfig {
            shard,
            shard_count: self.shard_count,
            tail_bytes_max: self.tail_bytes_max,
            lent_batch_bytes_min: self.lent_batch_bytes_min,
            shared_bytes_min: self.shared_bytes_min,
            whole_queues_max: self.whole_queues_max,
            retention_check_ms: self.retention_check_ms,
            producers_max: self.producers_max,
            producer_prefix: self.producer_prefix,
            volatile_bytes_max: self.volatile_bytes_max,
            scratch_bytes_max: 64 * self.volatile_bytes_max,
            block_cache_bytes_max: self.block_cache_bytes_max,
            is_tiered: self.tiering.is_some(),
            ..ShardConfig::default()
        }
    }

    pub fn all_coordinators(&self) -> Vec<Box<dyn Coordinator>> {
        machines(&self.groups).into_iter().chain((self.coordinators)()).collect()
    }
}

/// An effect addressed to a client. `Lost` tells that a shard has changed its owner, or that its link has broken.
#[derive(Debug)]
pub enum Output {
    Reply { connection: ConnectionId, request_id: RequestId, reply: Reply },
    Wake { connection: ConnectionId, watch: u64 },
    Deliver { connection: ConnectionId, deliveries: Vec<Delivery> },
    Notice { connection: ConnectionId, notice: Notice },
    Lost { connection: ConnectionId, shard: ShardId },
}

impl Output {
    pub fn connection(&self) -> ConnectionId {
        let (Output::Reply { connection, .. }
        | Output::Wake { connection, .. }
        | Output::Deliver { connection, .. }
        | Output::Notice { connection, .. }
        | Output::Lost { connection, .. }) = self;
        *connection
    }
}

/// Why a start failed.
#[derive(Debug)]
pub enum StartError {
    /// Another process holds the directory lock.
    Held,
    Identity(IdentityError),
    Wal(WalOpenError),
    Open(OpenError),
}

struct DrivenShard {
    id: ShardId,
    shard: Shard,
    wal: EncryptedWal<LocalWal<DiskHandle>>,
    blobs: EncryptedBlobs<LocalBlobs<DiskHandle>>,
    /// Blocks being read, by the tag of the operation.
    reads: BTreeMap<u64, BlockRead>,
    /// Open demands for fetch memory, each with the time of its reservation.
    demands: Vec<(u64, ConnectionId, Demand)>,
    touched: bool,
    /// The last frame that the WAL reported durable in this process.
    durable: Lsn,
    puts_under_way: u32,
    /// Slot preparation backs off until this time after a failure.
    prepare_us: u64,
}

impl DrivenShard {
    fn open(
        settings: &Settings,
        disk: &SimDisk,
        clock: &Clock,
        rng: &mut Rng,
        shard: u32,
        may_create: bool,
    ) -> Result<(DrivenShard, Recovery), StartError> {
        let config = settings.shard_config(ShardId(shard));
        let mut blobs = LocalBlobs::new(disk.handle());
        blobs.clean_tmp(ShardId(shard)).map_err(|error| StartError::Open(OpenError::Storage(error)))?;
        let cipher = &settings.cipher;
        let id = config.shard;
        let mut blobs = EncryptedBlobs::new(blobs, cipher);
        let loaded = match config.is_tiered {
            true => Loaded::load(&config, &mut LocalBlobs::new(WithStubs::new(Decrypted::new(disk.handle(), cipher)))),
            false => Loaded::load(&config, &mut blobs),
        };
        let loaded = loaded.map_err(StartError::Open)?;
        let from = loaded.wal_from();
        let mut options = WalOptions::new(ShardId(shard), CLUSTER_ID, settings.tail_bytes_max);
        options.slot_bytes = settings.slot_bytes;
        options.slot_count = settings.slot_count;
        options.slot_count_max = settings.slot_count_max;
        options.epoch_min = loaded.epoch();
        options.lent = loaded.lent_slots();
        options.may_create = may_create;
        options.nonce = rng.bits();
        let config = ShardConfig { history: settings.history(options.nonce), ..config };
        let (wal, opened) = LocalWal::open(disk.handle(), options, from).map_err(StartError::Wal)?;
        let frames =
            cipher.open_frames(id, opened.frames).map_err(|error| StartError::Open(OpenError::Storage(error)))?;
        let wal = EncryptedWal::new(wal, cipher, id);
        let opened = WalOpened { frames, ..opened };
        let WalOpened { copied_forward, next, .. } = opened;
        let torn = opened.torn_at.is_some();
        let coordinators = settings.all_coordinators();
        let shard = Shard::open(config, loaded, opened, coordinators, clock.now()).map_err(StartError::Open)?;
        let recovered = Lsn(next.0 - 1);
        let lent_slots = shard.stats().lent_slots;
        let has_damage = shard.damage().next().is_some();
        let recovery =
            Recovery { copied_forward, lent_slots, has_damage, torn, recovered, state_hash: shard.state_hash(), from };
        let unit = DrivenShard {
            id,
            shard,
            wal,
            blobs,
            reads: BTreeMap::new(),
            demands: Vec::new(),
            touched: true,
            durable: recovered,
            puts_under_way: 0,
            prepare_us: 0,
        };
        Ok((unit, recovery))
    }

    fn submit_blob(&mut self, tier: Option<&mut DrivenTier>, tag: BlobTag, op: BlobOp) {
        let local = match tier {
            Some(tier) => tier.submit(self.id, tag, op),
            None => Some(op),
        };
        local.into_iter().for_each(|op| self.blobs.submit(tag, op));
    }

    /// Passes a result to the shard, or continues the block read that waits for the result.
    fn blob_done(&mut self, now: Now, mut tier: Option<&mut DrivenTier>, tag: BlobTag, done: BlobDone) {
        if matches!(done, BlobDone::Put(_) | BlobDone::PutChunk(_)) {
            self.puts_under_way -= 1;
        }
        self.touched = true;
        let Some(mut read) = self.reads.remove(&tag.0) else { return self.shard.handle_blob(now, tag, done) };
        read.take(done);
        tier.iter_mut().for_each(|tier| tier.retry_damaged(&mut read));
        match read.next_op() {
            Some(op) => {
                self.submit_blob(tier, tag, op);
                self.reads.insert(tag.0, read);
            }
            None => self.shard.handle_blocks(now, tag, read.finish()),
        }
    }
}

/// The result of one shard's recovery.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    pub copied_forward: u64,
    pub lent_slots: u64,
    /// A missing or damaged segment has closed records.
    pub has_damage: bool,
    pub torn: bool,
    /// The last frame recovered, before anything new was written.
    pub recovered: Lsn,
    pub state_hash: u64,
    pub from: Lsn,
}

/// A running broker process.
pub struct Process {
    units: Vec<DrivenShard>,
    tier: Option<DrivenTier>,
    work: Vec<(u64, usize, Work)>,
    messages: VecDeque<(u64, ShardId, ShardId, ShardMessage)>,
    catalog: Catalog,
    outputs: Vec<Output>,
    fatal: Option<StorageError>,
    clock: Clock,
    rng: Rng,
    settings: Settings,
}

/// A state hash at a frame, recorded live and compared after a restart.
pub type HashAt = (ShardId, Lsn, u64);

impl Process {
    /// Locks the directory, recovers every shard and calls `hello`.
    ///
    /// # Errors
    /// [`StartError`], also if the disk's fuse expires during the start.
    pub fn start(
        settings: &Settings,
        disk: &SimDisk,
        clock: &Clock,
        mut rng: Rng,
    ) -> Result<(Process, Vec<Recovery>), StartError> {
        if !disk.take_lock() && !planted(Bug::LockLeftOut) {
            return Err(StartError::Held);
        }
        let mut root = disk.handle();
        let identity = identity::open(&mut root, CLUSTER_ID, settings.shard_count).map_err(StartError::Identity)?;
        let mut units = Vec::new();
        let mut found = Vec::new();
        for shard in 0..settings.shard_count {
            let (unit, recovery) = DrivenShard::open(settings, disk, clock, &mut rng, shard, !identity.made)?;
            units.push(unit);
            found.push(recovery);
        }
        identity::finish(&mut root, identity).map_err(StartError::Identity)?;
        let epochs: Arc<[ShardEpoch]> = units.iter().map(|unit| unit.shard.epoch()).collect();
        for unit in &mut units {
            unit.shard.hello(clock.now(), epochs.clone());
        }
        let tier = settings.tiering.as_ref().map(|tiering| {
            let config =
                TierConfig { cipher: settings.cipher.clone(), ..tiering.options.config(epochs.to_vec(), rng.bits()) };
            let tier = Tier::open(Box::new(disk.handle()), config)?;
            Ok(tiering.drive(tier, rng.bits(), &settings.cipher))
        });
        let process = Process {
            tier: tier.transpose().map_err(|error| StartError::Open(OpenError::Storage(error)))?,
            units,
            work: Vec::new(),
            messages: VecDeque::new(),
            catalog: Catalog::new(epochs),
            outputs: Vec::new(),
            fatal: None,
            clock: clock.clone(),
            rng,
            settings: settings.clone(),
        };
        Ok((process, found))
    }

    /// Restarts one shard, which loses its memory and the messages addressed to the shard. The other shards run on.
    ///
    /// # Errors
    /// [`StartError`]. The process then lacks the shard, so the caller must end the process.
    pub fn restart_shard(&mut self, disk: &SimDisk, shard: ShardId) -> Result<Recovery, StartError> {
        let index = shard.0 as usize;
        self.units.remove(index);
        self.work.retain(|(_, of, _)| *of != index);
        self.messages.retain(|(_, _, to, _)| *to != shard);
        let (unit, recovery) = DrivenShard::open(&self.settings, disk, &self.clock, &mut self.rng, shard.0, false)?;
        self.units.insert(index, unit);
        let epochs = self.units.iter().map(|unit| unit.shard.epoch()).collect();
        self.units[index].shard.hello(self.clock.now(), epochs);
        self.units[index].shard.set_access(self.catalog.access.clone());
        Ok(recovery)
    }

    /// Submits a command to a shard. Its effects appear at the next `pump`.
    pub fn submit(&mut self, shard: ShardId, ctx: &Ctx, request_id: RequestId, command: Command) {
        let Some(unit) = self.units.get_mut(shard.0 as usize) else { return };
        unit.shard.submit(self.clock.now(), ctx, request_id, command);
        unit.touched = true;
    }

    /// Asks every shard to write a checkpoint.
    pub fn request_checkpoint(&mut self) {
        for unit in &mut self.units {
            unit.shard.request_checkpoint(self.clock.now());
            unit.touched = true;
        }
    }

    /// Runs all work that is due. If the disk dies meanwhile, returns early and the caller discards the outputs.
    /// Without `hashes`, also skips the internal invariants.
    pub fn pump(&mut self, disk: &SimDisk, mut hashes: Option<&mut Vec<HashAt>>) {
        for turn in 0.. {
            assert!(turn < TURNS_MAX, "livelock: a shard keeps requesting an immediate timeout");
            let mut busy = false;
            for index in 0..self.units.len() {
                busy |= self.pump_unit(index);
                if disk.dead() {
                    return;
                }
                busy |= self.finish(index, hashes.as_deref_mut());
                if disk.dead() {
                    return;
                }
            }
            busy |= self.pump_tier(disk);
            if !busy || disk.dead() {
                return;
            }
        }
    }

    fn pump_tier(&mut self, disk: &SimDisk) -> bool {
        let now = self.clock.now();
        let mut busy = false;
        let Some(mut tier) = self.tier.take() else { return false };
        while let Some(event) = tier.poll_event(now.mono_us).filter(|_| !disk.dead()) {
            busy = true;
            match event {
                Event::Run { shard, tag, op } => self.units[shard.0 as usize].blobs.submit(tag, op),
                Event::Done { shard, tag, done } => {
                    self.units[shard.0 as usize].blob_done(now, Some(&mut tier), tag, done)
                }
                Event::Evicted(name) => self.units[name.shard.0 as usize].shard.mark_evicted(name.number),
                Event::ImagesWanted => tier.handle_images(now.wall_ms, self.images(), self.durable()),
                Event::CheckpointWanted => self.request_checkpoint(),
                Event::Refused(refusal) => panic!("the only data directory is refused: {refusal}"),
                Event::Claimed | Event::Finished | Event::Mended(_) | Event::Warning(_) => {
                    self.clock.record(22, [0; 3], format_args!("tier: {event:?}"))
                }
            }
        }
        self.tier = Some(tier);
        busy
    }

    pub fn images(&self) -> Vec<ShardImage> {
        self.units.iter().map(|unit| unit.shard.image()).collect()
    }

    pub fn epochs(&self) -> impl Iterator<Item = ShardEpoch> {
        self.units.iter().map(|unit| unit.shard.epoch())
    }

    /// Starts the last backup of a clean stop.
    pub fn finish_tiering(&mut self) {
        self.tier.iter_mut().for_each(|driven| driven.tier.finish());
    }

    fn pump_unit(&mut self, index: usize) -> bool {
        let now = self.clock.now();
        let mut busy = false;
        let unit = &mut self.units[index];
        while let Some(done) = unit.wal.poll_done() {
            if let WalDone::Durable { through } = &done {
                assert!(*through >= unit.durable, "durable went back from {} to {through}", unit.durable);
                unit.durable = *through;
            }
            self.clock.record(10, [index as u64, unit.durable.0, 0], format_args!("shard {index} wal {done:?}"));
            unit.shard.handle_wal(now, done);
            unit.touched = true;
            busy = true;
        }
        if unit.prepare_us <= now.mono_us {
            unit.wal.inner.prepare_step();
            if unit.wal.inner.stats().preparing_failed.is_some() {
                unit.prepare_us = now.mono_us + PREPARE_AGAIN_US;
            }
        }
        while let Some((tag, done)) = unit.blobs.poll_done() {
            self.clock.record(11, [index as u64, tag.0, 0], format_args!("shard {index} blob {} done", tag.0));
            busy = true;
            let for_shard = match &mut self.tier {
                Some(tier) => tier.handle_local(unit.id, tag, done, unit.reads.contains_key(&tag.0)),
                None => Some(done),
            };
            for_shard.into_iter().for_each(|done| unit.blob_done(now, self.tier.as_mut(), tag, done));
        }
        while let Some(at) = self.work.iter().position(|(due, of, _)| *of == index && *due <= now.mono_us) {
            let (_, _, work) = self.work.remove(at);
            self.clock.record(12, [index as u64, 0, 0], format_args!("shard {index} work done"));
            unit.shard.handle_work(now, work.run());
            unit.touched = true;
            busy = true;
        }
        while let Some(at) = self.due_message(index, now.mono_us) {
            let Some((_, from, _, message)) = self.messages.remove(at) else { break };
            self.clock.record(
                13,
                [index as u64, u64::from(from.0), 0],
                format_args!("shard {index} from {from}: {}", name_of(&message)),
            );
            let unit = &mut self.units[index];
            unit.shard.handle_message(now, from, message);
            unit.touched = true;
            busy = true;
        }
        let unit = &mut self.units[index];
        for (_, connection, Demand { number, bytes, .. }) in
            unit.demands.extract_if(.., |(due, ..)| *due <= now.mono_us)
        {
            self.clock.record(
                23,
                [connection.0, number, bytes],
                format_args!("reserve {bytes} bytes for {connection}"),
            );
            let ctx = Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, connection };
            unit.shard.submit(now, &ctx, RESERVATION, Command::Reserved { demand: number, bytes });
            unit.touched = true;
            busy = true;
        }
        if unit.shard.poll_timeout().is_some_and(|due| due <= now.mono_us) {
            self.clock.record(14, [index as u64, 0, 0], format_args!("shard {index} timeout"));
            unit.shard.handle_timeout(now);
            unit.touched = true;
            busy = true;
        }
        busy
    }

    /// Finds the oldest message to a shard, if that message is due.
    fn due_message(&self, to: usize, mono_us: u64) -> Option<usize> {
        let at = self.messages.iter().position(|(_, _, shard, _)| shard.0 as usize == to)?;
        (self.messages[at].0 <= mono_us).then_some(at)
    }

    fn finish(&mut self, index: usize, hashes: Option<&mut Vec<HashAt>>) -> bool {
        let now = self.clock.now();
        let unit = &mut self.units[index];
        if !std::mem::take(&mut unit.touched) {
            return false;
        }
        let before = unit.shard.stats().applied;
        let had_open_frame = unit.shard.has_open_frame();
        unit.shard.finish(now);
        unit.shard.set_spare_bytes(self.settings.spare_bytes);
        if let Some(hashes) = hashes {
            let stats = unit.shard.stats();
            assert!(
                stats.durable <= unit.durable,
                "shard {index} treats frames as durable before the WAL reports them"
            );
            if let Err(why) = kernel::invariants::shard(&unit.shard) {
                panic!("shard {index}: {why}");
            }
            // Record a hash only for closed frames, because an open frame can still change.
            if !unit.shard.has_open_frame() && (stats.applied != before || had_open_frame) {
                hashes.push((ShardId(index as u32), stats.applied, unit.shard.state_hash()));
            }
        }
        let mut new_access = None;
        while let Some(effect) = unit.shard.poll_effect() {
            match effect {
                Effect::Reply { request_id: RESERVATION, reply: Reply::Done(_), .. } => {}
                Effect::Notice { connection, notice: Notice::Demand(demand) } => {
                    unit.demands.push((now.mono_us + self.rng.below(RESERVATION_US_MAX), connection, demand));
                }
                Effect::Reply { connection, request_id, reply } => {
                    self.clock.record(
                        15,
                        [connection.0, request_id.0, 0],
                        format_args!("reply {connection}/{request_id} {}", brief(&reply)),
                    );
                    self.outputs.push(Output::Reply { connection, request_id, reply });
                }
                Effect::Wake { connection, watch } => {
                    self.clock.record(16, [connection.0, watch, 0], format_args!("wake {connection}/{watch}"));
                    self.outputs.push(Output::Wake { connection, watch });
                }
                Effect::Deliver { connection, deliveries } => {
                    for delivery in &deliveries {
                        let handle = delivery.lease.handle;
                        self.clock.record(
                            19,
                            [connection.0, delivery.lease.queue.0, handle.key],
                            format_args!("deliver {connection} {:?} {:?}", delivery.consumer, delivery.lease),
                        );
                    }
                    self.outputs.push(Output::Deliver { connection, deliveries });
                }
                Effect::Notice { connection, notice } => {
                    self.clock.record(20, [connection.0, 0, 0], format_args!("notice {connection} {notice:?}"));
                    self.outputs.push(Output::Notice { connection, notice });
                }
                Effect::Catalog(catalog) => {
                    let merged = self.catalog.merged(&catalog);
                    if unit.id == ShardId::META && !Arc::ptr_eq(&merged.access, &self.catalog.access) {
                        new_access = Some(catalog.access.clone());
                    }
                    self.catalog = merged;
                }
                Effect::Wal(op) => unit.wal.submit(op),
                Effect::Blob(tag, op) => {
                    if let BlobOp::Put { name, .. } | BlobOp::PutChunk { name, .. } = &op {
                        self.clock.record(17, [name.number, tag.0, 0], format_args!("shard {index} puts {name}"));
                        unit.puts_under_way += 1;
                    }
                    unit.submit_blob(self.tier.as_mut(), tag, op);
                }
                Effect::Blocks(tag, read) => {
                    unit.submit_blob(self.tier.as_mut(), tag, read.next_op().expect("a read has blocks"));
                    unit.reads.insert(tag.0, read);
                }
                Effect::Work(work) => {
                    let due = now.mono_us + self.rng.below(self.settings.work_us + 1);
                    self.work.push((due, index, work));
                }
                Effect::Send { shard, message } => {
                    // Messages to one shard must arrive in order.
                    let before = self.messages.iter().rev().find(|(_, _, to, _)| *to == shard);
                    let due = now.mono_us + self.rng.below(self.settings.message_us + 1);
                    let due = due.max(before.map_or(0, |(due, ..)| *due));
                    self.messages.push_back((due, ShardId(index as u32), shard, message));
                }
                Effect::Validate(_) => unreachable!("the shards have no validator"),
                Effect::Fatal(error) => {
                    self.clock.record(18, [index as u64, 0, 0], format_args!("shard {index} fatal: {error}"));
                    self.fatal = Some(error);
                }
            }
        }
        if let Some(access) = new_access {
            for unit in &mut self.units {
                unit.shard.set_access(access.clone());
                unit.touched = true;
            }
        }
        true
    }

    /// Takes the outputs since the last call.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Time of the next event, excluding disk completions.
    pub fn next_due_us(&self) -> Option<u64> {
        let timers = self.units.iter().filter_map(|unit| unit.shard.poll_timeout());
        let work = self.work.iter().map(|(due, _, _)| *due);
        let messages = self.messages.iter().map(|(due, _, _, _)| *due);
        let now_us = self.clock.us();
        let prepare = self.units.iter().map(|unit| unit.prepare_us).filter(move |due| *due > now_us);
        timers
            .chain(prepare)
            .chain(work)
            .chain(self.units.iter().flat_map(|unit| &unit.demands).map(|(due, ..)| *due))
            .chain(messages)
            .chain(self.tier.as_ref().and_then(DrivenTier::next_due_us))
            .min()
    }

    /// Whether only timers are pending.
    pub fn idle(&self) -> bool {
        self.work.is_empty()
            && self.messages.is_empty()
            && self.units.iter().all(|unit| unit.shard.idle() && unit.wal.inner.idle() && unit.demands.is_empty())
    }

    /// The WAL error, if any, that forces the process to exit.
    pub fn fatal(&self) -> Option<&StorageError> {
        self.fatal.as_ref()
    }

    /// The catalog that heads see.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub fn shard_count(&self) -> u32 {
        self.settings.shard_count
    }

    /// Returns a shard by id.
    pub fn shard(&self, shard: ShardId) -> &Shard {
        &self.units[shard.0 as usize].shard
    }

    /// Each shard's last frame reported durable.
    pub fn durable(&self) -> Vec<Lsn> {
        self.units.iter().map(|unit| unit.durable).collect()
    }

    /// Statistics of all shards.
    pub fn stats(&self) -> impl Iterator<Item = ShardStats> {
        self.units.iter().map(|unit| unit.shard.stats())
    }

    /// Whether a segment or checkpoint is being written.
    pub fn spilling(&self) -> bool {
        self.units.iter().any(|unit| unit.puts_under_way > 0)
    }

    /// Whether any applied frame is not durable yet.
    pub fn frames_under_way(&self) -> bool {
        self.units.iter().any(|unit| unit.shard.stats().applied > unit.durable)
    }
}

/// Backoff after a failed slot preparation.
const PREPARE_AGAIN_US: u64 = 50_000;
/// More turns at one virtual instant indicate a livelock.
pub(crate) const TURNS_MAX: u32 = 100_000;

/// Any 16 bytes.
pub(crate) const CLUSTER_ID: [u8; 16] = *b"simulated system";

fn name_of(message: &ShardMessage) -> &'static str {
    match message {
        ShardMessage::Reconcile { .. } => "reconcile",
        ShardMessage::Place { .. } => "place",
        ShardMessage::Unplace { .. } => "unplace",
        ShardMessage::Placed { .. } => "placed",
        ShardMessage::Epoch { .. } => "epoch",
        ShardMessage::Resync { .. } => "resync",
        ShardMessage::HomeShards { .. } => "cells",
        ShardMessage::Transfer { .. } => "transfer",
        ShardMessage::Confirm { .. } => "confirm",
        ShardMessage::Stored { .. } => "stored",
        ShardMessage::Declared { .. } => "declared",
        ShardMessage::Join { .. } => "join",
        ShardMessage::JoinRefused { .. } => "join refused",
        ShardMessage::Obey { .. } => "obey",
        ShardMessage::Obeyed { .. } => "obeyed",
        ShardMessage::QueueFull { .. } => "queue full",
        ShardMessage::AbortTransaction { .. } => "abort transaction",
        ShardMessage::RemoteRead(_) => "remote read",
        ShardMessage::RemoteRecords(..) => "remote records",
        ShardMessage::Expired(_) => "expired",
        ShardMessage::Unread(_) => "unread",
    }
}

pub(crate) fn brief(reply: &Reply) -> String {
    match reply {
        Reply::Read(Ok(read)) => {
            format!("Read {} bytes, start {} high {}", read.bytes, read.start, read.high)
        }
        other => format!("{other:?}"),
    }
}
