// SPDX-License-Identifier: Apache-2.0
//! Plays an operator who backs up the cluster again and again, and carries the questions between the nodes' agents.
//!
//! Must not know: the workload.
//! Invariants:
//! - A cut is one instant: its last frame landed before any shard learned of a frame beyond the cut.
//! - While the order lives, an owner keeps the blobs of its image.
//! - A restored cut opens, and gives every shard the state that its owner had at that frame.

use super::node::Node;
use super::{Fleet, Layout, Slot, Surroundings};
use crate::broker::Seat;
use crate::bucket::{Port, SimBucket};
use crate::clock::Clock;
use crate::disk::{Knobs, SimDisk};
use crate::process::{CLUSTER_ID, Process, Settings};
use crate::rng::Rng;
use crate::world::Violation;
use bytes::Bytes;
use cluster::backup::objects::{self, Cut, Order, Running};
use cluster::backup::{Agent, Restraint, Shards};
use kernel::segments::segment_index;
use model::storage::ShardImage;
use model::{Lsn, NodeId, ShardEpoch, ShardId};
use std::collections::BTreeMap;
use storage::bucket::names;
use storage::bucket::store::{Answer, Request, Span, StoreClient};
use storage::tiered::formats::Claim;
use storage::tiered::restore::{Backup, Restore, RestoreOptions};
use storage::tiered::stub::WithStubs;

const TICK_US: u64 = 250_000;
/// The operator ends each order after this time, which is too short for a pin to end by itself.
const ORDER_US_MAX: u64 = 15_000_000;
/// The time limit of a question between real nodes.
const ANSWER_US_MAX: u64 = 2_000_000;
/// Bounds the cost of a run.
const ORDERS_MAX: u64 = 12;
const RESTORES_MAX: u64 = 1;

/// The part that the hosted shards see.
#[derive(Default)]
pub struct Records {
    pub restraints: BTreeMap<usize, Restraint>,
    /// Orders the events within one microsecond too.
    event_count: u64,
    /// For each shard, the events at which an epoch's log reached a frame.
    landed: BTreeMap<ShardId, Vec<(u64, ShardEpoch, Lsn)>>,
    /// For each shard, the events at which a kernel learned of a higher durable frame.
    shown: BTreeMap<ShardId, Vec<(u64, Lsn)>>,
}

pub struct Backups {
    rng: Rng,
    agents: BTreeMap<usize, Hosted>,
    /// Questions on their way, by arrival and serial number: the requester, its round, the asked process, the bytes.
    requests: BTreeMap<(u64, u64), (usize, u64, Seat, Bytes)>,
    serial: u64,
    /// `None` once the operator has stopped.
    tick_us: Option<u64>,
    order: Option<Ordered>,
    order_count: u64,
    restore_count: u64,
}

struct Hosted {
    seat: Seat,
    agent: Agent,
    port: Port,
    round: Option<BackupRound>,
}

/// One question to all owners.
struct BackupRound {
    number: u64,
    deadline_us: u64,
    /// Each answer with its arrival.
    answers: BTreeMap<usize, Option<(u64, Bytes)>>,
}

struct Ordered {
    id: u64,
    end_us: u64,
    /// The copy ends at `end_us`.
    found: Option<Vec<(ShardEpoch, ShardImage)>>,
}

impl Records {
    pub fn restraint(&self, node: usize) -> Restraint {
        self.restraints.get(&node).cloned().unwrap_or_default()
    }

    pub fn landed(&mut self, shard: ShardId, epoch: ShardEpoch, through: Lsn) {
        self.event_count += 1;
        self.landed.entry(shard).or_default().push((self.event_count, epoch, through));
    }

    pub fn shown(&mut self, shard: ShardId, through: Lsn) {
        let shown = self.shown.entry(shard).or_default();
        if shown.last().is_none_or(|(_, before)| *before < through) {
            self.event_count += 1;
            shown.push((self.event_count, through));
        }
    }

    fn judge(&self, found: &[(ShardEpoch, ShardImage)]) -> Result<(), Violation> {
        let mut latest = (0, ShardId(0));
        let mut earliest = (u64::MAX, ShardId(0));
        for (shard, (epoch, image)) in (0..).map(ShardId).zip(found) {
            let last = last_frame(image);
            let landed = self.landed.get(&shard).into_iter().flatten().find(|it| it.1 == *epoch && it.2 >= last);
            let landed =
                landed.ok_or_else(|| format!("a backup has frame {last} of shard {shard}, which never landed"))?;
            let beyond = self.shown.get(&shard).into_iter().flatten().find(|(_, through)| *through > last);
            latest = latest.max((landed.0, shard));
            earliest = earliest.min((beyond.map_or(u64::MAX, |(event, _)| *event), shard));
        }
        if latest.0 < earliest.0 {
            return Ok(());
        }
        Err(format!("a backup is no instant: shard {} had gone on before shard {} got there", earliest.1, latest.1))
    }
}

impl BackupRound {
    fn end_us(&self) -> u64 {
        let arrivals = self.answers.values().map(|answer| answer.as_ref().map_or(u64::MAX, |(at_us, _)| *at_us));
        arrivals.max().unwrap_or(0).min(self.deadline_us)
    }
}

impl Backups {
    /// Every second cluster gets backups.
    pub fn draw(seed: u64, layout: Layout) -> Option<Backups> {
        let mut rng = Rng::of(seed, 131);
        let tick_us = Some(TICK_US);
        (layout == Layout::Cluster && rng.percent(50)).then_some(Backups {
            rng,
            agents: Default::default(),
            requests: Default::default(),
            serial: Default::default(),
            tick_us,
            order: Default::default(),
            order_count: Default::default(),
            restore_count: Default::default(),
        })
    }

    pub(super) fn next_due_us(&self, slots: &[Slot]) -> u64 {
        let of_agent = |(index, hosted): (&usize, &Hosted)| {
            let node = slots[*index].node.as_ref().filter(|node| node.seat == hosted.seat)?;
            let timer = node.time.earliest([hosted.agent.poll_timeout()]);
            let dues = [timer, hosted.port.next_due_us(), hosted.round.as_ref().map(BackupRound::end_us)];
            Some(dues.into_iter().flatten().min()?.max(node.paused_until_us))
        };
        let arrival_us = self.requests.keys().next().map(|(at_us, _)| *at_us);
        self.agents.iter().filter_map(of_agent).chain(arrival_us).chain(self.tick_us).min().unwrap_or(u64::MAX)
    }

    fn pump(&mut self, slots: &mut [Slot], around: &mut Surroundings) {
        let now_us = around.clock.us();
        for (index, slot) in slots.iter().enumerate() {
            let seat = slot.node.as_ref().map(|node| node.seat);
            if seat != self.agents.get(&index).map(|hosted| hosted.seat) {
                self.agents.remove(&index);
                around.backups.restraints.remove(&index);
                let agent = Agent::new(self.rng.bits()).with_cipher(&around.settings.cipher);
                let port = around.bucket.port(index);
                self.agents.extend(seat.map(|seat| (index, Hosted { seat, agent, port, round: None })));
            }
        }
        while let Some(first) = self.requests.first_entry().filter(|first| first.key().0 <= now_us) {
            let ((_, serial), request) = first.remove_entry();
            self.deliver(slots, around, serial, request);
        }
        (0..slots.len()).for_each(|index| self.pump_agent(index, slots, around));
        if self.tick_us.is_some_and(|tick_us| tick_us <= now_us) {
            self.tick_us = Some(now_us + TICK_US);
            self.operate(around).unwrap_or_else(|violation| around.fail(violation));
        }
    }

    fn deliver(&mut self, slots: &[Slot], around: &Surroundings, serial: u64, request: (usize, u64, Seat, Bytes)) {
        let (requester, number, seat, bytes) = &request;
        let Some(node) = slots[seat.node].node.as_ref().filter(|node| node.seat == *seat) else { return };
        if around.clock.us() < node.paused_until_us {
            self.requests.insert((node.paused_until_us, serial), request);
            return;
        }
        let at_us = around.clock.us() + self.travel_us(around);
        let Some(hosted) = self.agents.get_mut(&seat.node) else { return };
        let answer = hosted.agent.answer(node.time.now().mono_us, bytes, node);
        let round = self.agents.get_mut(requester).and_then(|requester| requester.round.as_mut());
        if let Some(round) = round.filter(|round| round.number == *number) {
            round.answers.insert(seat.node, Some((at_us, answer)));
        }
    }

    fn pump_agent(&mut self, index: usize, slots: &mut [Slot], around: &mut Surroundings) {
        let now_us = around.clock.us();
        let seats: Vec<Seat> = slots.iter().filter_map(|slot| Some(slot.node.as_ref()?.seat)).collect();
        let node = slots[index].node.as_mut().filter(|node| node.paused_until_us <= now_us);
        let Some((node, hosted)) = node.zip(self.agents.get_mut(&index)) else { return };
        if let Some(round) = hosted.round.take_if(|round| round.end_us() <= now_us) {
            let in_time = |answer: Option<(u64, Bytes)>| answer.filter(|(at_us, _)| *at_us <= now_us).map(|it| it.1);
            let answers = round.answers.into_iter().map(|(node, answer)| (NodeId(node as u32), in_time(answer)));
            hosted.agent.handle_answers(node.time.now(), &answers.collect::<Vec<_>>());
        }
        hosted.agent.is_leader =
            node.hosted_shards.get(&ShardId::META).is_some_and(|hosted_shard| hosted_shard.shard().is_some());
        hosted.port.pump(node.time.now().mono_us, &mut hosted.agent);
        let restraint = hosted.agent.restraint();
        if around.backups.restraint(index) != restraint {
            around.backups.restraints.insert(index, restraint);
            node.wake();
        }
        let Some(request) = hosted.agent.poll_driver_request().map(Bytes::from) else { return };
        let number = self.rng.bits();
        let answers = seats.iter().map(|seat| (seat.node, None)).collect();
        hosted.round = Some(BackupRound { number, deadline_us: now_us + ANSWER_US_MAX, answers });
        for seat in seats {
            self.serial += 1;
            let at_us = now_us + self.travel_us(around);
            self.requests.insert((at_us, self.serial), (index, number, seat, request.clone()));
        }
    }

    /// Several puts fit into most journeys, and some journeys outlast a hold or the requester's patience.
    fn travel_us(&mut self, around: &Surroundings) -> u64 {
        let is_late = self.rng.once_in(20);
        1 + self.rng.below(if is_late { 2_500_000 } else { 12 * around.options.store.latency_us })
    }

    fn operate(&mut self, around: &mut Surroundings) -> Result<(), Violation> {
        let now_us = around.clock.us();
        let bucket = around.bucket.clone();
        if let Some(order) = self.order.as_mut().filter(|order| order.found.is_none()) {
            order.found = read_cut(&bucket, order.id);
            if let Some(found) = &order.found {
                around.sightings.saw("cluster backed up");
                around.backups.judge(found)?;
                order.end_us = order.end_us.min(now_us + self.rng.pick(&[0, 0, 1_000_000, 4_000_000]));
            }
        }
        if let Some(Ordered { found: Some(found), .. }) = self.order.take_if(|order| order.end_us <= now_us)
            && has_blobs(&bucket, &found)?
            && self.restore_count < RESTORES_MAX
            && self.rng.percent(40)
        {
            self.restore_count += 1;
            restore(around, found)?;
        }
        if self.order.is_none() && self.order_count < ORDERS_MAX {
            self.order_count += 1;
            self.order = Some(Ordered { id: self.order_count, end_us: now_us + ORDER_US_MAX, found: None });
        }
        let running = self.order.as_ref().map(|order| Running { id: order.id, beat: now_us, ..Running::default() });
        self.tick_us = self.tick_us.filter(|_| running.is_some());
        let parts = vec![objects::encode(&Order { running, last: None })];
        bucket.apply(Request::Overwrite { key: objects::ORDER.to_owned(), parts });
        Ok(())
    }
}

impl Fleet {
    pub(super) fn pump_backups(&mut self) {
        if let Some(backups) = &mut self.backups {
            backups.pump(&mut self.slots, &mut self.around);
        }
    }
}

impl Shards for Node {
    fn count(&self) -> u32 {
        self.shard_count()
    }

    fn epochs(&self) -> Vec<(ShardId, ShardEpoch)> {
        self.hosted_shards.iter().filter_map(|(id, hosted_shard)| Some((*id, hosted_shard.shard()?.epoch()))).collect()
    }

    fn image(&self, shard: ShardId, epoch: ShardEpoch) -> Option<ShardImage> {
        Some(self.hosted_shards.get(&shard)?.shard().filter(|shard| shard.epoch() == epoch)?.image())
    }
}

fn last_frame(image: &ShardImage) -> Lsn {
    Lsn(image.from.0 + image.frames.len() as u64 - 1)
}

fn get(bucket: &SimBucket, key: String) -> Option<Bytes> {
    match bucket.apply(Request::Get { key, span: Span::Whole }) {
        Answer::Object { bytes, .. } => Some(bytes),
        _ => None,
    }
}

fn read_cut(bucket: &SimBucket, order: u64) -> Option<Vec<(ShardEpoch, ShardImage)>> {
    let cut: Cut = objects::decode(&get(bucket, objects::cut_key(order))?)?;
    let read = |(shard, epoch)| {
        Some((epoch, objects::decode_image(shard, get(bucket, objects::image_key(order, cut.attempt, shard, epoch))?)?))
    };
    (0..).map(ShardId).zip(cut.epochs.iter().copied().map(ShardEpoch)).map(read).collect()
}

/// Only a later owner may have deleted a blob of the cut.
fn has_blobs(bucket: &SimBucket, found: &[(ShardEpoch, ShardImage)]) -> Result<bool, Violation> {
    let mut has_all = true;
    for (epoch, name) in found.iter().flat_map(|(epoch, image)| image.blobs.iter().map(move |name| (epoch, *name))) {
        if get(bucket, names::blob(name)).is_none() {
            get(bucket, names::claim(name.shard, ShardEpoch(epoch.0 + 1)))
                .ok_or_else(|| format!("an owner has deleted {name}, which a running backup needs"))?;
            has_all = false;
        }
    }
    Ok(has_all)
}

/// Uses a snapshot of the bucket, a new disk and its own clock, so the run goes on undisturbed.
fn restore(around: &mut Surroundings, found: Vec<(ShardEpoch, ShardImage)>) -> Result<(), Violation> {
    let clock = Clock::default();
    let (epochs, images): (Vec<_>, Vec<_>) = found.into_iter().unzip();
    let disk = SimDisk::new(clock.clone(), Rng::new(0), Knobs::calm());
    let frames = Vec::from_iter(images.iter().map(last_frame));
    let claim = Claim { cluster_id: CLUSTER_ID, number: 1, nonce: 0, backup: None, epochs: epochs.clone() };
    let cipher = around.settings.cipher.clone();
    let options = RestoreOptions { is_detached: true, find_index: segment_index::start_of_index, cipher, seed: 0 };
    let backup = Backup { claim, complete_ms: None, images };
    let mut machine = Restore::of(Box::new(WithStubs::new(disk.handle())), options, Some(backup));
    let mut port = around.bucket.snapshot().port(0);
    while port.pump(0, &mut machine) {}
    machine.poll_done().ok_or("a restore is stuck")?.map_err(|error| format!("a restore fails: {error}"))?;
    let settings = Settings { shard_count: frames.len() as u32, ..around.settings.clone() };
    let started = Process::start(&settings, &disk, &clock, Rng::new(0));
    let (_, opened) = started.map_err(|error| format!("a restored cluster does not start: {error:?}"))?;
    for (shard, opened) in opened.iter().enumerate() {
        let live = around.audits[shard].hash_at(epochs[shard], frames[shard]);
        if opened.has_damage || opened.recovered != frames[shard] || live.is_some_and(|it| it != opened.state_hash) {
            return Err(format!("shard {shard}: the restored state was never live at frame {}", frames[shard]));
        }
    }
    around.sightings.saw("cluster restored");
    Ok(())
}
