// SPDX-License-Identifier: Apache-2.0
//! One epoch of one shard on one node, driven in the same order as by the node's `bucket/shard_task.rs`.
//!
//! ```text
//! claim -> load -> serve <-> stand still
//!                    '-> checkpoint -> quiesce -> vacate -> release
//! ```
//! Must not know: the reason for a claim or a release.

use super::Surroundings;
use super::jobs::Jobs;
use super::log_stores::Ports;
use super::node::Timepiece;
use crate::clock::Clock;
use crate::process::{CLUSTER_ID, brief};
use cluster::backup::Withheld;
use cluster::forward::{Input, Router, first_epochs};
use kernel::Effect;
use kernel::api::queue::Delivery;
use kernel::log::read::VerifiedBlocks;
use kernel::segments::WorkDone;
use kernel::shard::{Loaded, Loader, Shard, ShardConfig};
use model::storage::{BlobDone, BlobTag, WalDone, WalOpened};
use model::{Lsn, Now, ShardEpoch, ShardId};
use std::collections::VecDeque;
use std::fmt;
use storage::bucket::owner::{End, Event, Owner, OwnerConfig};
use storage::bucket::store::StoreClient;

/// An input that waits until the owner may answer.
pub enum Mail {
    Routed(Input),
    Wal(WalDone),
    Blob(BlobTag, BlobDone),
    Blocks(BlobTag, VerifiedBlocks),
    Work(WorkDone),
    Layout(std::sync::Arc<model::layout::Layout>),
    Checkpoint,
    Quiesce,
    PrepareMove,
    QuiesceForMove(kernel::api::live_state::ConnectionNodes),
    /// Only makes the shard emit its first effects.
    Start,
}

pub struct HostedShard {
    pub mailbox: VecDeque<Mail>,
    /// The shard has opened, and placement has not heard of that yet.
    pub has_opened: bool,
    pub config: ShardConfig,
    owner: Owner,
    port: Ports,
    jobs: Jobs,
    node: usize,
    withheld: Withheld,
    stage: Stage,
    /// The hand-over leaves the live state for a successor.
    keeps_state: bool,
    /// The current step of a hand-over, and the step's deadline.
    hand_over: Option<(HandOver, u64)>,
}

enum Stage {
    Empty,
    Loading(Box<Loader>),
    Loaded(Box<Loaded>),
    Open(Box<Shard>),
    Vacated,
}

#[derive(Clone, Copy)]
enum HandOver {
    Checkpoint { count_before: u64 },
    Pause,
    Quiesce,
}

/// The deadlines of the two steps of a hand-over.
const CHECKPOINT_US_MAX: u64 = 2_000_000;
const PAUSE_US_MAX: u64 = 500_000;
pub const QUIESCE_US_MAX: u64 = 10_000_000;

impl HostedShard {
    pub fn claim(around: &mut Surroundings, node: usize, shard: ShardId, after: ShardEpoch) -> HostedShard {
        let nonce = around.rng.bits();
        let tuning = around.options.tuning;
        HostedShard {
            mailbox: VecDeque::new(),
            has_opened: false,
            config: ShardConfig { is_in_bucket: true, ..around.settings.shard_config(shard) },
            owner: Owner::claim(OwnerConfig {
                shard,
                cluster_id: CLUSTER_ID,
                node: node as u32,
                nonce,
                after,
                log_store_count: around.log_stores.len(),
                tuning,
            })
            .with_cipher(&around.settings.cipher),
            port: Ports::new(around, node),
            jobs: Jobs::new(around.bucket.port(node), nonce, &around.settings.cipher),
            node,
            withheld: Withheld::default(),
            stage: Stage::Empty,
            keeps_state: false,
            hand_over: None,
        }
    }

    pub fn epoch(&self) -> ShardEpoch {
        self.owner.epoch()
    }

    /// The kernel's shard, from the open until the release.
    pub fn shard(&self) -> Option<&Shard> {
        if let Stage::Open(shard) = &self.stage { Some(shard) } else { None }
    }

    /// Whether the shard answers, and no hand-over has begun.
    pub fn is_serving(&self, now_us: u64) -> bool {
        self.hand_over.is_none() && self.owner.answer_window().contains(&now_us)
    }

    /// Begins a hand-over. A shard whose lease has expired skips the checkpoint.
    pub fn release(&mut self, now: Now, router: &mut Router) {
        match self.shard().map(|shard| shard.stats().checkpoints) {
            _ if self.hand_over.is_some() => {}
            Some(count_before) if now.mono_us < self.owner.answer_window().end => {
                self.hand_over = Some((HandOver::Checkpoint { count_before }, now.mono_us + CHECKPOINT_US_MAX));
                self.owner.bypass_log_stores(true);
                self.mailbox.push_back(Mail::Checkpoint);
            }
            Some(_) => self.quiesce(now, router),
            None => self.vacate(now, router),
        }
    }

    /// Like [`HostedShard::release`], but the sessions go on at the successor.
    pub fn hand_over(&mut self, now: Now, router: &mut Router) {
        let has_begun = self.hand_over.is_some();
        self.release(now, router);
        let may_keep = self.config.format.allows(model::format::Format::V4);
        if !has_begun && may_keep && matches!(self.hand_over, Some((HandOver::Checkpoint { .. }, _))) {
            self.keeps_state = true;
            self.mailbox.push_back(Mail::PrepareMove);
        }
    }

    /// Does the due work, and returns whether there was any.
    pub fn pump(&mut self, now: Now, around: &mut Surroundings, router: &mut Router) -> Result<bool, End> {
        let mut busy = self.continue_hand_over(now, router);
        let restraint = around.backups.restraint(self.node);
        self.mailbox.extend(self.withheld.free_wal(&restraint).map(Mail::Wal));
        self.withheld.free_deletes(&restraint).into_iter().for_each(|(tag, op)| self.owner.submit_blob(tag, op));
        busy |= self.port.pump(now.mono_us, &mut self.owner) | self.jobs.pump(now.mono_us, &mut self.mailbox);
        while let Some(event) = self.owner.poll_event() {
            self.handle_event(now, around, router, event)?;
            self.continue_loading();
            busy = true;
        }
        Ok(busy | self.run(now, around, router))
    }

    /// The true time of the next event.
    pub fn next_due_us(&self, time: &Timepiece) -> Option<u64> {
        let window = self.owner.answer_window();
        let now_us = time.now().mono_us;
        let timers = [
            self.shard().filter(|_| window.contains(&now_us)).and_then(Shard::poll_timeout),
            (now_us < window.start).then_some(window.start),
            self.hand_over.map(|(_, deadline_us)| deadline_us),
            self.owner.poll_timeout(),
            self.jobs.poll_timeout(),
        ];
        [time.earliest(timers), self.port.next_due_us(), self.jobs.port.next_due_us()].into_iter().flatten().min()
    }

    fn handle_event(
        &mut self,
        now: Now,
        around: &mut Surroundings,
        router: &mut Router,
        event: Event,
    ) -> Result<(), End> {
        match (event, &mut self.stage) {
            (Event::Ended(end), _) => return Err(end),
            (_, Stage::Vacated) => {}
            (Event::Claimed, _) => self.stage = Stage::Loading(Box::new(Loader::new(&self.config))),
            (Event::Blob(tag, done), Stage::Loading(loader)) => loader.handle(tag, done),
            (Event::Blob(tag, _), _) if Withheld::is_own(tag) => {}
            (Event::Blob(tag, done), _) => self.mailbox.push_back(Mail::Blob(tag, done)),
            (Event::Opened(log), _) => {
                self.open(now, around, log)?;
                router.shard_opened(now, self.config.shard, self.epoch());
                if let Stage::Open(shard) = &mut self.stage
                    && let Some(Ok(connections)) = shard.take_inherited()
                {
                    router.shard_inherited(self.config.shard, connections);
                }
            }
            (Event::Wal(done), _) => {
                if let WalDone::Durable { through } = done {
                    around.audit(self.config.shard, |audit| audit.durable(self.epoch(), through));
                    around.backups.landed(self.config.shard, self.epoch(), through);
                }
                self.mailbox.extend(self.withheld.pass_wal(&around.backups.restraint(self.node), done).map(Mail::Wal));
            }
        }
        Ok(())
    }

    fn continue_loading(&mut self) {
        let Stage::Loading(loader) = &mut self.stage else { return };
        while let Some((tag, op)) = loader.poll_op() {
            self.owner.submit_blob(tag, op);
        }
        if let Some(loaded) = loader.poll_loaded() {
            let resume = loaded.as_ref().map(|loaded| (loaded.epoch(), loaded.wal_from()));
            self.owner.loaded(resume.map_err(|error| format!("{error:?}")));
            self.stage = loaded.map_or(Stage::Empty, |loaded| Stage::Loaded(Box::new(loaded)));
        }
    }

    fn open(&mut self, now: Now, around: &mut Surroundings, log: WalOpened) -> Result<(), End> {
        let Stage::Loaded(loaded) = std::mem::replace(&mut self.stage, Stage::Empty) else {
            unreachable!("a log opens after its checkpoint has loaded")
        };
        let id = self.config.shard;
        let epoch = log.epoch;
        let recovered = Lsn(log.next.0 - 1);
        around.sightings.saw_if(loaded.wal_from() > Lsn(1), "take-over from a checkpoint");
        let text = format_args!("shard {id} opens epoch {epoch} at frame {recovered}");
        around.clock.record(70, [id.0.into(), epoch.0.into(), recovered.0], text);
        let history = around.settings.history(model::partitioner::stable_hash(&now.mono_us.to_le_bytes()));
        let config = ShardConfig { history, ..self.config.clone() };
        let mut shard = Shard::open(config, *loaded, log, around.settings.all_coordinators(), now)
            .map_err(|error| End::Damaged(format!("{error:?}")))?;
        if let Some(corrupt) = shard.damage().next() {
            return Err(End::Damaged(corrupt.to_string()));
        }
        around.backups.landed(id, epoch, recovered);
        around.audit(id, |audit| audit.opened(epoch, recovered, shard.state_hash()));
        shard.hello(now, first_epochs(self.config.shard_count, id, epoch));
        (self.stage, self.has_opened) = (Stage::Open(Box::new(shard)), true);
        self.mailbox.push_back(Mail::Start);
        Ok(())
    }

    /// Runs the shard on its mail and timers, unless the shard must stand still.
    fn run(&mut self, now: Now, around: &mut Surroundings, router: &mut Router) -> bool {
        let Stage::Open(shard) = &mut self.stage else { return false };
        let id = self.config.shard;
        let window = self.owner.answer_window();
        let is_due = shard.poll_timeout().is_some_and(|due_us| due_us <= now.mono_us);
        if !window.contains(&now.mono_us) || (self.mailbox.is_empty() && !is_due) {
            return false;
        }
        self.mailbox.drain(..).for_each(|mail| mail.hand_to(shard, now));
        if is_due {
            shard.handle_timeout(now);
        }
        shard.finish(now);
        around.inspect(id, shard);
        while let Some(effect) = shard.poll_effect() {
            trace(&around.clock, id, &effect);
            match router.handle_effect(now, id, effect) {
                Some(Effect::Blob(tag, op)) if self.withheld.takes(&around.backups.restraint(self.node), &op) => {
                    self.mailbox.push_back(Mail::Blob(tag, BlobDone::Deleted(Ok(()))));
                }
                Some(effect) => self.jobs.start(now.mono_us, around, &mut self.owner, effect),
                None => {}
            }
        }
        true
    }

    fn continue_hand_over(&mut self, now: Now, router: &mut Router) -> bool {
        let (Some((step, deadline_us)), Some(shard)) = (self.hand_over, self.shard()) else { return false };
        let is_done = match step {
            _ if !self.mailbox.is_empty() => false,
            HandOver::Checkpoint { count_before } => {
                (shard.idle() || shard.stats().checkpoints > count_before)
                    && !self.owner.is_trimming()
                    && shard.is_prepared()
            }
            HandOver::Pause => router.is_paused(self.config.shard),
            HandOver::Quiesce => shard.is_quiet(),
        };
        match step {
            _ if !is_done && now.mono_us < deadline_us => return false,
            HandOver::Checkpoint { .. } => {
                self.keeps_state = self.keeps_state && router.shard_moving(now, self.config.shard);
                match self.keeps_state {
                    true => self.hand_over = Some((HandOver::Pause, now.mono_us + PAUSE_US_MAX)),
                    false => self.quiesce(now, router),
                }
            }
            HandOver::Pause => self.quiesce(now, router),
            HandOver::Quiesce => self.vacate(now, router),
        }
        true
    }

    fn quiesce(&mut self, now: Now, router: &mut Router) {
        let connections = router.connections(self.config.shard);
        router.shard_releasing(now, self.config.shard);
        self.hand_over = Some((HandOver::Quiesce, now.mono_us + QUIESCE_US_MAX));
        self.mailbox.push_back(if self.keeps_state { Mail::QuiesceForMove(connections) } else { Mail::Quiesce });
    }

    fn vacate(&mut self, now: Now, router: &mut Router) {
        if self.shard().is_some_and(|shard| shard.left_state().is_ok()) {
            router.shard_moved(now, self.config.shard);
        }
        (self.stage, self.hand_over) = (Stage::Vacated, None);
        router.shard_closed(now, self.config.shard);
        self.owner.release();
    }
}

fn trace(clock: &Clock, shard: ShardId, effect: &Effect) {
    match effect {
        Effect::Reply { connection, request_id, reply } => {
            let reply = fmt::from_fn(|f| f.write_str(&brief(reply)));
            clock.record(
                71,
                [connection.0, request_id.0, 0],
                format_args!("shard {shard} replies to {connection}: {reply}"),
            );
        }
        Effect::Deliver { connection, deliveries } => {
            for Delivery { lease, .. } in deliveries {
                let text = format_args!("shard {shard} delivers to {connection}: {lease:?}");
                clock.record(78, [connection.0, lease.queue.0, lease.handle.key], text);
            }
        }
        _ => {}
    }
}

impl Mail {
    fn hand_to(self, shard: &mut Shard, now: Now) {
        match self {
            Mail::Routed(Input::Command { ctx, request_id, command }) => shard.submit(now, &ctx, request_id, command),
            Mail::Routed(Input::Message { from, message }) => shard.handle_message(now, from, message),
            Mail::Routed(Input::Access(access)) => shard.set_access(access),
            Mail::Wal(done) => shard.handle_wal(now, done),
            Mail::Blob(tag, done) => shard.handle_blob(now, tag, done),
            Mail::Blocks(tag, blocks) => shard.handle_blocks(now, tag, blocks),
            Mail::Work(done) => shard.handle_work(now, done),
            Mail::Layout(layout) => shard.set_layout(now, layout),
            Mail::Checkpoint => shard.request_checkpoint(now),
            Mail::Quiesce => shard.quiesce(),
            Mail::PrepareMove => shard.prepare_move(),
            Mail::QuiesceForMove(connections) => shard.quiesce_for_move(now, connections),
            Mail::Start => {}
        }
    }
}
