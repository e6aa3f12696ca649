// SPDX-License-Identifier: Apache-2.0
//! Reads the log that follows the newest checkpoint, and ends every earlier epoch (R2).
//!
//! Owns: where the log resumes, where each fence goes, and which gaps are damage.
//! Must not know: what a frame or a checkpoint holds.
//!
//! The listed objects are read while the driver loads the checkpoint. A walk then follows the log, object by object.
//! The walk starts in the checkpoint's epoch, because the owner of that epoch had ended all earlier epochs.
//!
//! Invariants:
//! - Only a fence or a release ends an epoch. The listing is a hint, because a deposed owner may still be writing.
//! - No fence takes the place of an object that provably existed, so restoring that object repairs the log.
//!
//! Bound: the objects in memory are the predecessor's memory tail, plus objects whose delete has not arrived yet.

use super::requests::{Found, Job, Place, Reply, Requests, deleted};
use super::terms::OwnerConfig;
use crate::bucket::names::{self, Name};
use crate::bucket::objects::{HEAD_BYTES, Head, Kind};
use crate::bucket::store::{Request, Span};
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::{Lsn, ShardEpoch};
use std::collections::{BTreeMap, BTreeSet};

/// The markers of this many recent epochs are read before the checkpoint says which epochs matter.
const EARLY_EPOCHS: u32 = 8;
/// The walk reads this many unlisted objects at once, which outruns a predecessor that still writes.
const READ_AHEAD: u64 = 32;

/// The newest checkpoint's epoch, or 0, and the first frame that the checkpoint lacks.
pub(super) type Resume = (ShardEpoch, Lsn);

/// The log as the earlier epochs left it.
#[derive(Default)]
pub(super) struct Inherited {
    pub frames: Vec<(Lsn, Bytes)>,
    pub next: Lsn,
    /// The objects that this epoch's first checkpoint makes obsolete, including objects behind fences.
    pub objects: BTreeSet<Place>,
    /// The last epoch that opened has no release, so its owner may still hold a lease.
    pub may_have_lease: bool,
}

pub(super) struct TakeOver {
    config: OwnerConfig,
    tiered_epoch: ShardEpoch,
    requests_open: usize,
    wanted: BTreeSet<Place>,
    /// Listed markers that are read only if the checkpoint is as old.
    old_markers: BTreeSet<Place>,
    /// Damage counts only if the walk reaches the damaged object.
    read: BTreeMap<Place, Result<(Head, Vec<Bytes>), String>>,
    /// The walk's position. `None` before the walk starts.
    at: Option<Place>,
    /// The place that was read again after the proof that its object existed.
    reread: Option<Place>,
    /// The mark proves that the log was unbroken up to this place.
    mark: Option<Place>,
    /// A heartbeat proves that the log was unbroken up to this frame.
    known_end: Lsn,
    log: Inherited,
}

impl TakeOver {
    pub fn begin(config: OwnerConfig, tiered_epoch: ShardEpoch, known_end: Lsn, requests: &mut Requests) -> TakeOver {
        requests.send(Job::ListLog, Request::List { prefix: names::wals(config.shard), after: None });
        requests.send(Job::ReadMark, Request::Get { key: names::mark(config.shard), span: Span::Whole });
        let (wanted, old_markers, read, at, reread, mark, log) = Default::default();
        TakeOver { config, tiered_epoch, requests_open: 2, wanted, old_markers, read, at, reread, mark, known_end, log }
    }

    pub fn handle(&mut self, reply: Reply) -> Result<(), String> {
        match (reply.job, reply.found) {
            (_, Found::Unknown(_)) => return Ok(()),
            (_, Found::Listed(keys)) => self.take_listing(&keys)?,
            (Job::ReadMark, Found::Object(head, _)) => {
                self.check_earlier(head.epoch)?;
                self.mark = Some((head.epoch, head.seq));
            }
            (Job::ReadMark, Found::Damaged(why)) => return Err(why),
            (Job::Read(place), Found::Object(head, frames)) => drop(self.read.insert(place, Ok((head, frames)))),
            (Job::Read(place), Found::Damaged(why)) => drop(self.read.insert(place, Err(why))),
            (Job::Put(place), Found::Done) => drop(self.read.insert(place, Ok((self.fence(place), Vec::new())))),
            (Job::Put(place), Found::Taken) => self.read_ahead(place),
            // The walk decides whether a missing object matters.
            _ => {}
        }
        self.requests_open -= 1;
        Ok(())
    }

    /// Sends the requests that are due. Returns the log once every earlier epoch has ended.
    ///
    /// # Errors
    /// Names an object that is missing or wrong. A successor's deletes cause the same errors.
    pub fn step(&mut self, resume: Option<Resume>, requests: &mut Requests) -> Result<Option<Inherited>, String> {
        loop {
            while self.requests_open < self.config.tuning.reads_max.max(1)
                && let Some(place) = self.wanted.pop_first()
            {
                self.requests_open += 1;
                requests.read(place);
            }
            let Some((epoch, from)) = resume.filter(|_| self.requests_open == 0) else { return Ok(None) };
            match self.at {
                None => self.start(epoch.max(self.tiered_epoch), from)?,
                Some((epoch, _)) if epoch == self.config.epoch() => return Ok(Some(std::mem::take(&mut self.log))),
                Some(place) => match self.read.remove(&place).transpose()? {
                    Some((head, frames)) => self.follow(head, frames, from)?,
                    None => self.close_gap(place, from, requests)?,
                },
            }
        }
    }

    fn take_listing(&mut self, keys: &[(String, u64)]) -> Result<(), String> {
        for (key, length) in keys {
            let Some(Name::Wal { epoch, seq, .. }) = names::parse(key) else { continue };
            self.check_earlier(epoch)?;
            let has_frames = *length > HEAD_BYTES as u64;
            if has_frames {
                self.log.objects.insert((epoch, seq));
            }
            match has_frames || self.config.epoch().0 - epoch.0 <= EARLY_EPOCHS {
                true => self.wanted.insert((epoch, seq)),
                false => self.old_markers.insert((epoch, seq)),
            };
        }
        Ok(())
    }

    /// Without a successor, an object of this epoch or a later epoch shows that claims were deleted.
    fn check_earlier(&self, epoch: ShardEpoch) -> Result<(), String> {
        if epoch < self.config.epoch() { Ok(()) } else { Err(deleted(&names::claim(self.config.shard, epoch))) }
    }

    /// Starts at the last object that begins no later than frame `from`. R6 keeps such an object.
    fn start(&mut self, epoch: ShardEpoch, from: Lsn) -> Result<(), String> {
        self.check_earlier(epoch)?;
        self.wanted.append(&mut self.old_markers.split_off(&(epoch, 0)));
        if epoch.0 == 0 {
            (self.at, self.log.next) = (Some((ShardEpoch(1), 1)), Lsn(1));
        } else {
            let anchor = self.heads(epoch).filter(|head| head.kind != Kind::Fence && head.first <= from).last();
            self.at = Some((epoch, anchor.map_or(1, |head| head.seq)));
        }
        Ok(())
    }

    fn heads(&self, epoch: ShardEpoch) -> impl Iterator<Item = &Head> {
        self.read.range((epoch, 0)..=(epoch, u64::MAX)).filter_map(|(_, read)| Some(&read.as_ref().ok()?.0))
    }

    /// Adds the object at the walk's position to the log.
    fn follow(&mut self, mut head: Head, frames: Vec<Bytes>, from: Lsn) -> Result<(), String> {
        if head.epoch == self.tiered_epoch && head.first == Lsn(0) {
            head.first = from;
        }
        let is_last = matches!(head.kind, Kind::Fence | Kind::Release);
        // Only the walk's first object may start at any frame that the checkpoint holds.
        let expected = if self.log.next == Lsn(0) { head.first.min(from) } else { self.log.next };
        let expected = if is_last { expected.max(from) } else { expected };
        if head.is_seal() {
            return Err("`polylog salvage` is repairing the shard. Run that command again if it has ended".to_owned());
        }
        if head.first != expected {
            let (key, first) = (names::wal(head.shard, head.epoch, head.seq), head.first);
            return Err(format!(
                "{key} starts at frame {first}, not {expected}: a checkpoint or log object is missing"
            ));
        }
        self.log.next = head.next();
        self.log.frames.extend((head.first.0..head.next().0).map(Lsn).zip(frames).filter(|(lsn, _)| *lsn >= from));
        if head.kind == Kind::Frames || (head.kind == Kind::Fence && planted(Bug::FenceCollected)) {
            self.log.objects.insert((head.epoch, head.seq));
        }
        if head.kind != Kind::Fence {
            self.log.may_have_lease = head.kind != Kind::Release;
        }
        self.at = Some(if is_last { (ShardEpoch(head.epoch.0 + 1), 1) } else { (head.epoch, head.seq + 1) });
        Ok(())
    }

    /// Puts a fence at an empty place, unless a checkpoint, heartbeat, mark or later object proves the place used.
    fn close_gap(&mut self, place: Place, from: Lsn, requests: &mut Requests) -> Result<(), String> {
        let (epoch, seq) = place;
        let has_witness = self.heads(epoch).any(|head| head.seq.saturating_sub(head.in_flight.into()) > seq);
        if self.log.next < from.max(self.known_end.next()) || has_witness || Some(place) <= self.mark {
            if self.reread.replace(place) == Some(place) {
                return Err(format!(
                    "{} (the log needs frame {})",
                    deleted(&requests.key(place)),
                    self.log.next.max(from)
                ));
            }
            self.read_ahead(place);
        } else if planted(Bug::OnlyLastEpochFenced) && epoch < self.config.after {
            self.at = Some((ShardEpoch(epoch.0 + 1), 1));
        } else {
            self.requests_open += 1;
            requests.put(place, vec![self.fence(place).encode()], None);
        }
        Ok(())
    }

    fn read_ahead(&mut self, (epoch, seq): Place) {
        let places =
            (seq..seq.saturating_add(READ_AHEAD)).map(|seq| (epoch, seq)).take(self.config.tuning.reads_max.max(1));
        self.wanted.extend(places.filter(|place| !self.read.contains_key(place)));
    }

    /// A fence does not name its writer, so all claimants send the same bytes.
    fn fence(&self, (epoch, seq): Place) -> Head {
        Head::marker(Kind::Fence, self.config.cluster_id, self.config.shard, epoch, seq, self.log.next)
    }
}
