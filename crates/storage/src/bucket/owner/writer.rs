// SPDX-License-Identifier: Apache-2.0
//! Writes one epoch of the log: the open object, the frames, and the release.
//!
//! Owns: when a put starts, the durable mark, and which objects a trim makes obsolete.
//! Must not know: leases, claims, or what a frame holds.
//!
//! Invariants:
//! - The log opens only after the open object has landed (R3).
//! - The durable mark passes only an unbroken row of landed objects (R4), so a fence stops the mark for ever.
//! - A trim spares the object with the checkpoint's last frame (R6), and all markers (R7).
//!
//! Bound: the staged frames share their bytes with the kernel's memory tail, whose limit slows publishers.

use super::requests::{Found, Job, Place, Reply, Requests};
use super::take_over::Inherited;
use super::terms::{End, Event, OwnerConfig};
use crate::bucket::objects::{Head, Kind};
use crate::bucket::store::StoreError;
use bytes::Bytes;
use model::Lsn;
use model::planted::{Bug, planted};
use model::storage::{StorageError, WalDone, WalOpened};
use std::collections::VecDeque;

/// A put that has waited for its turn waits this much longer for the kernel's open frame.
const GATHER_US: u64 = 1_000;
/// The pace forgives this much lateness, so that gathering and coarse timers do not lower the rate.
const PACE_SLACK_US: u64 = 4_000;
/// A put gets a second attempt after four typical put times, but no sooner than this.
const HEDGE_US_MIN: u64 = 100_000;
/// A large put gets extra time for its bytes, at 20 MB/s.
const HEDGE_BYTES_PER_US: u64 = 20;

/// An object that the durable mark has not passed.
struct Put {
    head: Head,
    frames: Vec<Bytes>,
    has_landed: bool,
}

pub(super) struct Writer {
    config: OwnerConfig,
    /// The recovered log, until the open object has landed.
    opening: Option<WalOpened>,
    seq_next: u64,
    lsn_next: Lsn,
    staged: VecDeque<Bytes>,
    puts: VecDeque<Put>,
    /// Each durable object with frames, and the lowest trim that makes the object obsolete.
    stored: VecDeque<(Place, Lsn)>,
    /// The head of the newest durable object.
    pub newest: Option<Head>,
    is_spill_wanted: bool,
    /// The kernel has got `Free` since the last put.
    is_offered: bool,
    gather_until_us: u64,
    paced_until_us: u64,
    last_put_us: u64,
    /// A moving average of the time that a put takes.
    typical_us: u64,
    failure: Option<StorageError>,
    events: VecDeque<Event>,
}

impl Writer {
    pub fn open(now_us: u64, config: OwnerConfig, log: Inherited, typical_us: u64, requests: &mut Requests) -> Writer {
        let Inherited { frames, next, objects, .. } = log;
        let mut writer = Writer {
            config,
            opening: Some(WalOpened { epoch: config.epoch(), frames, next, copied_forward: 0, torn_at: None }),
            seq_next: 1,
            lsn_next: next,
            staged: VecDeque::new(),
            puts: VecDeque::new(),
            stored: objects.into_iter().map(|place| (place, next)).collect(),
            newest: None,
            is_spill_wanted: false,
            is_offered: true,
            gather_until_us: 0,
            paced_until_us: 0,
            last_put_us: now_us,
            typical_us,
            failure: None,
            events: VecDeque::new(),
        };
        writer.put(now_us, Kind::Open, requests);
        if planted(Bug::ServedBeforeOpen) {
            writer.puts.clear();
            writer.events.extend(writer.opening.take().map(Event::Opened));
        }
        writer
    }

    pub fn is_open(&self) -> bool {
        self.opening.is_none()
    }

    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub fn append(&mut self, lsn: Lsn, body: Bytes) {
        if lsn != self.lsn_next {
            let why = format!("frame {lsn} was appended where frame {} was due", self.lsn_next);
            self.failure
                .get_or_insert(StorageError::Io { name: format!("the log of shard {}", self.config.shard), why });
        }
        if let Some(error) = &self.failure {
            return self.events.push_back(Event::Wal(WalDone::Failed(error.clone())));
        }
        self.staged.push_back(body);
        (self.lsn_next, self.gather_until_us) = (lsn.next(), 0);
    }

    /// Returns the objects that a durable checkpoint of the frames before `below` makes obsolete.
    pub fn trim(&mut self, below: Lsn) -> Vec<Place> {
        let below = if planted(Bug::LastLogObjectCollected) { below.next() } else { below };
        let count = self.stored.partition_point(|(_, obsolete_at)| *obsolete_at <= below);
        self.is_spill_wanted = false;
        self.stored.drain(..count).map(|(place, _)| place).collect()
    }

    /// Puts the release if every frame is durable. The release itself then keeps a second release from starting.
    pub fn try_release(&mut self, now_us: u64, requests: &mut Requests) {
        if planted(Bug::ReleasedWithPutsUnderWay) {
            self.staged.clear();
            self.puts.retain(|put| put.head.kind != Kind::Frames);
        }
        if self.is_flushed() {
            self.put(now_us, Kind::Release, requests);
        }
    }

    /// The durable objects with frames that no trim has made obsolete.
    pub fn stored(&self) -> impl Iterator<Item = Place> {
        self.stored.iter().map(|(place, _)| *place)
    }

    /// Makes sure that an object follows all stored objects. A take-over after the next checkpoint starts there.
    pub fn put_anchor(&mut self, now_us: u64, requests: &mut Requests) {
        if self.staged.is_empty() && self.puts.len() < u8::MAX.into() {
            self.put(now_us, Kind::Open, requests);
        }
    }

    pub fn is_flushed(&self) -> bool {
        self.staged.is_empty() && self.puts.is_empty()
    }

    /// The time of the next offer or put.
    pub fn due_us(&self) -> Option<u64> {
        let puts_max = self.config.tuning.puts_max.clamp(1, u8::MAX.into());
        if self.puts.len() >= puts_max || (self.is_offered && self.staged.is_empty()) {
            return None;
        }
        // Without spacing, a burst would take all turns at once, and later frames would wait for a whole put.
        let spaced_us = if self.puts.len() < 2 { 0 } else { self.last_put_us + self.typical_us / puts_max as u64 };
        Some(spaced_us.max(self.paced_until_us).max(self.gather_until_us))
    }

    pub fn step(&mut self, now_us: u64, requests: &mut Requests) {
        while self.due_us().is_some_and(|due_us| due_us <= now_us) {
            if self.is_offered {
                self.put(now_us, Kind::Frames, requests);
                if let Some(interval_us) = 1_000_000_u64.checked_div(self.config.tuning.put_rate_max.into()) {
                    self.paced_until_us = self.paced_until_us.max(now_us.saturating_sub(PACE_SLACK_US)) + interval_us;
                }
            } else {
                self.events.push_back(Event::Wal(WalDone::Free));
                self.gather_until_us = now_us + GATHER_US;
            }
            self.is_offered = !self.is_offered;
        }
    }

    /// Starts the next object, with as many staged frames as fit.
    fn put(&mut self, now_us: u64, kind: Kind, requests: &mut Requests) {
        let OwnerConfig { cluster_id, shard, tuning, .. } = self.config;
        let first = Lsn(self.lsn_next.0 - self.staged.len() as u64);
        let mut head = Head::marker(kind, cluster_id, shard, self.config.epoch(), self.seq_next, first);
        head.in_flight = self.puts.len() as u8;
        let (mut frames, mut bytes) = (Vec::new(), 0);
        while let Some(body) = self.staged.pop_front_if(|_| bytes < tuning.object_bytes_max.max(1)) {
            bytes += body.len();
            frames.push(body);
        }
        let hedge_us = now_us + HEDGE_US_MIN.max(4 * self.typical_us) + bytes as u64 / HEDGE_BYTES_PER_US;
        requests.put((head.epoch, head.seq), head.enclose(&frames), Some(hedge_us));
        self.puts.push_back(Put { head, frames, has_landed: false });
        (self.seq_next, self.last_put_us) = (self.seq_next + 1, now_us);
    }

    pub fn handle(&mut self, now_us: u64, reply: Reply, requests: &mut Requests) -> Result<(), End> {
        let (Job::Put(place) | Job::ReadHead(place)) = reply.job else { return Ok(()) };
        let Some(put) = self.puts.iter_mut().find(|put| put.head.seq == place.1) else { return Ok(()) };
        match reply.found {
            Found::Done => {
                put.has_landed = true;
                // One stall must not slow the puts after the stall.
                let took_us = now_us.saturating_sub(reply.sent_us).min(2 * self.typical_us + GATHER_US);
                self.typical_us = (7 * self.typical_us + took_us) / 8;
            }
            Found::Taken if planted(Bug::OwnPutTakenForFence) => return Err(End::Lost),
            Found::Taken => requests.read_head(place),
            Found::Object(head, _) if head.kind == Kind::Fence => return Err(End::Lost),
            Found::Object(head, _) if head == put.head || planted(Bug::OtherBytesOnRetry) => put.has_landed = true,
            // Fences stay for ever, so no fence was there.
            Found::Missing => requests.put(place, put.head.enclose(&put.frames), None),
            Found::Unknown(StoreError::Conflict) if planted(Bug::ConflictTakenForTaken) => {
                put.has_landed = true;
                requests.forget(reply.job);
            }
            Found::Unknown(_) => self.restage_if_planted(place, requests),
            Found::Damaged(why) => return Err(End::Damaged(why)),
            Found::Object(..) | Found::Claim(_) | Found::Listed(_) => {
                return Err(End::Damaged(format!("another writer has created {}", requests.key(place))));
            }
        }
        self.confirm()
    }

    /// Moves the durable mark over the landed objects at the front.
    fn confirm(&mut self) -> Result<(), End> {
        let mut durable = None;
        if planted(Bug::AckedAcrossGap) && self.puts.back().is_some_and(|put| put.has_landed) {
            self.puts.iter_mut().for_each(|put| put.has_landed = true);
        }
        while let Some(Put { head, .. }) = self.puts.pop_front_if(|put| put.has_landed) {
            self.newest = Some(head);
            match head.kind {
                Kind::Open => self.events.extend(self.opening.take().map(Event::Opened)),
                Kind::Frames => {
                    durable = Some(WalDone::Durable { through: Lsn(head.next().0 - 1) });
                    // The object stays until a checkpoint holds the first frame of the next object.
                    self.stored.push_back(((head.epoch, head.seq), head.next().next()));
                }
                Kind::Release | Kind::Fence => return Err(End::Released),
            }
        }
        if let Some(durable) = durable {
            self.events.push_back(Event::Wal(durable));
            if self.stored.len() >= self.config.tuning.spill_objects && !self.is_spill_wanted {
                self.is_spill_wanted = true;
                self.events.push_back(Event::Wal(WalDone::SpillWanted));
            }
        }
        Ok(())
    }

    fn restage_if_planted(&mut self, place: Place, requests: &mut Requests) {
        if (planted(Bug::OtherBytesOnRetry) || planted(Bug::TimeoutTakenForFailure))
            && let Some(put) = self.puts.pop_back_if(|put| put.head.seq == place.1 && put.head.kind == Kind::Frames)
        {
            requests.forget(Job::Put(place));
            put.frames.into_iter().rev().for_each(|body| self.staged.push_front(body));
            self.seq_next -= u64::from(planted(Bug::OtherBytesOnRetry));
            self.is_offered = false;
        }
    }
}
