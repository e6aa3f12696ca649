// SPDX-License-Identifier: Apache-2.0
//! The thread that drives the tiering machine. The machine's file reads block, so a task would not do.
//!
//! Owns: the routing of the machine's events, and its metrics. Must not know: the reasons for those events.

use super::plan::Plan;
use crate::node::Node;
use crate::shards::damage;
use crate::shards::jobs::{Job, answer};
use crate::shards::mailbox::{Mail, ShardMailbox};
use model::ShardId;
use model::storage::{BlobDone, BlobOp, BlobTag};
use s3::Driver;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use storage::bucket::store::StoreError;
use storage::tiered::{Event, Refusal, Tier};
use tokio::sync::{mpsc::UnboundedReceiver, watch};
use tokio::time::MissedTickBehavior;

const METRICS_INTERVAL: Duration = Duration::from_millis(500);

pub enum Input {
    Op(ShardId, BlobTag, BlobOp),
    Local(ShardId, BlobTag, BlobDone),
    Finish,
}

#[derive(Default)]
pub struct Status {
    pub is_claimed: bool,
    pub is_finished: bool,
    /// The claim waits, or has waited, for the end of another directory's pulse.
    pub has_watched: bool,
    pub outage: Option<(u64, StoreError)>,
}

struct Running<'a> {
    node: &'a Arc<Node>,
    tier: Tier,
    status: &'a watch::Sender<Status>,
    started_ms: u64,
    age_ms_max: u64,
    is_behind: bool,
}

pub fn spawn(
    node: &Arc<Node>,
    plan: Plan,
    inbox: UnboundedReceiver<Input>,
    status: watch::Sender<Status>,
) -> Result<(), String> {
    // The thread has its own timers, because the node's runtime ends before the process does.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let node = node.clone();
    let spawned = runtime.and_then(|runtime| {
        std::thread::Builder::new().name("polylog-tier".to_owned()).spawn(move || {
            let why = catch_unwind(AssertUnwindSafe(|| runtime.block_on(run(&node, plan, inbox, &status))));
            node.failure.report(why.unwrap_or_else(|_| "a bug in the tiering thread: see the panic above".to_owned()));
        })
    });
    spawned.map(drop).map_err(|error| format!("cannot start the thread polylog-tier: {error}"))
}

/// Returns only the reason why the node must stop.
async fn run(
    node: &Arc<Node>,
    plan: Plan,
    mut inbox: UnboundedReceiver<Input>,
    status: &watch::Sender<Status>,
) -> String {
    let started_ms = node.clock.now().wall_ms;
    let age_ms_max = plan.config.copy_age_us_max / 1_000;
    let mut running = match Tier::open(Box::new(plan.disk), plan.config) {
        Ok(tier) => Running { node, tier, status, started_ms, age_ms_max, is_behind: false },
        Err(error) => return format!("cannot start tiering: {error}"),
    };
    let mut driver = Driver::new(&plan.store);
    let mut ticks = tokio::time::interval(METRICS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = driver.turn(&mut running.tier) => {}
            _ = ticks.tick() => running.measure(),
            Some(input) = inbox.recv() => match input {
                Input::Op(shard, tag, op) => running.tier.submit(shard, tag, op),
                Input::Local(shard, tag, done) => running.tier.handle_local(shard, tag, done),
                Input::Finish => running.tier.finish(),
            },
        }
        driver.pump(&mut running.tier);
        if let Err(refusal) = running.route_events() {
            return format!("cannot use {}: {refusal}", plan.store);
        }
        let outage = running.tier.outage();
        let has_watched = running.tier.has_watched();
        status.send_modify(|status| (status.outage, status.has_watched) = (outage, has_watched));
    }
}

impl Running<'_> {
    fn route_events(&mut self) -> Result<(), Refusal> {
        let node = self.node;
        while let Some(event) = self.tier.poll_event() {
            match event {
                Event::Run { shard, tag, op } => node.background.put(Job::Blob { shard, tag, op }),
                Event::Done { shard, tag, done } => answer(node, shard, Mail::Blob(tag, done)),
                // A shard needs this fact only for its next input, and that input drains the mailbox.
                Event::Evicted(name) => node.shards[name.shard.0 as usize].put(Mail::Evicted(name.number)),
                Event::ImagesWanted => self.tier.handle_images(node.clock.now().wall_ms, ShardMailbox::images(node)),
                Event::CheckpointWanted => node.shards.iter().for_each(|mailbox| mailbox.send(node, Mail::Checkpoint)),
                Event::Claimed => self.status.send_modify(|status| status.is_claimed = true),
                Event::Finished => self.status.send_modify(|status| status.is_finished = true),
                Event::Mended(key) => damage::mended(&node.metrics, key),
                Event::Warning(text) => tracing::warn!("{text}"),
                Event::Refused(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }

    fn measure(&mut self) {
        let stats = self.tier.stats();
        let metrics = &self.node.metrics.tier;
        let now_ms = self.node.clock.now().wall_ms;
        let backup_ms = stats.backup_ms.unwrap_or(self.started_ms);
        metrics.local_bytes.set(stats.local_bytes);
        metrics.evicted_bytes.set(stats.evicted_bytes);
        metrics.backlog_bytes.set(stats.backlog_bytes);
        metrics.lost_segments.set(stats.lost_count);
        metrics.waited_us.set(stats.waited_us);
        metrics.key_version.set(stats.key_version.into());
        metrics.backup_age_s.set(now_ms.saturating_sub(backup_ms) / 1_000);
        let is_behind = now_ms > backup_ms.max(self.started_ms) + self.age_ms_max;
        match (std::mem::replace(&mut self.is_behind, is_behind), is_behind) {
            (false, true) => {
                tracing::warn!(backlog_bytes = stats.backlog_bytes, "the backup is older than tier.copy_age_max")
            }
            (true, false) => tracing::info!("the backup has caught up"),
            _ => {}
        }
    }
}
