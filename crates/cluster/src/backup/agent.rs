// SPDX-License-Identifier: Apache-2.0
//! One node's part in backups: follows the order, holds the shards, uploads their images, and pins their blobs.
//!
//! Owns: the restraint on the node's shards, and its ends. Must not know: how a request reaches another node.
//! Invariants:
//! - A hold ends by itself after [`HOLD_US_MAX`], and no image counts after that end.
//! - A pin ends by itself when its order has stood still for [`ORDER_LIFE_US`]. The command then finds a blob missing,
//!   and asks for another cut.
//!
//! Bound: the images of one cut. Their frames share the bytes of the memory tail, and may outlast a spill.

use super::leader::{self, Leader};
use super::objects::{self, Finished, Order, Running};
use super::requests::{BackupRequest, Report, Step};
use super::restraint::Restraint;
use bytes::Bytes;
use model::planted::{Bug, planted};
use model::random::Random;
use model::storage::{BlobName, ShardImage};
use model::{NodeId, Now, ShardEpoch, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use storage::bucket::retry::{Retrier, Settled};
use storage::bucket::store::{Answer, Outcome, Request, Span, StoreClient, StoreRequestId};
use storage::encrypted::Cipher;

/// The longest pause that a cut causes. A sound cut takes two round trips between the nodes.
pub const HOLD_US_MAX: u64 = 1_000_000;
/// An order counts for this long after the node last saw the order change.
pub const ORDER_LIFE_US: u64 = 30_000_000;
/// One get in 2 s costs $0.52 a month on S3.
const IDLE_READ_US: u64 = 2_000_000;
const BUSY_READ_US: u64 = 500_000;
/// Images share their lane with the spills, which have eight connections.
const UPLOADS_MAX: usize = 4;

/// The open shards of the node.
pub trait Shards {
    /// The number of shards in the cluster.
    fn count(&self) -> u32;
    fn epochs(&self) -> Vec<(ShardId, ShardEpoch)>;
    /// `None` unless the shard is open in this epoch.
    fn image(&self, shard: ShardId, epoch: ShardEpoch) -> Option<ShardImage>;
}

/// After any input, the driver drains the requests, sends the request, and passes the restraint to the shards.
pub struct Agent {
    /// The node serves shard 0. The driver keeps the value current.
    pub is_leader: bool,
    requests: Retrier<Job>,
    random: Random,
    /// `None` while a read is open.
    read_due_us: Option<u64>,
    /// `None` before the first read.
    order: Option<Order>,
    /// The order's `running` counts until this time.
    running_until_us: Option<u64>,
    hold: Option<Hold>,
    /// By order.
    pins: BTreeMap<u64, Pin>,
    pinned: Arc<BTreeSet<BlobName>>,
    uploads: VecDeque<(String, ShardId, ShardImage)>,
    cipher: Cipher,
    leader: Leader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    ReadOrder,
    PutImage,
    Lead(leader::Job),
}

struct Hold {
    attempt: u64,
    until_us: u64,
    /// A shard that opens later may have frames that were written after the cut's instant.
    epochs: Vec<(ShardId, ShardEpoch)>,
}

struct Pin {
    until_us: u64,
    blobs: Vec<BlobName>,
}

impl Agent {
    /// Each process needs another `seed`.
    pub fn new(seed: u64) -> Agent {
        let requests = Retrier::new(seed, ORDER_LIFE_US);
        let random = Random::new(!seed);
        let read_due_us = Some(0);
        let is_leader = false;
        let cipher = Cipher::default();
        Agent {
            is_leader,
            requests,
            random,
            read_due_us,
            order: Default::default(),
            running_until_us: Default::default(),
            hold: Default::default(),
            pins: Default::default(),
            pinned: Default::default(),
            uploads: Default::default(),
            cipher,
            leader: Default::default(),
        }
    }

    /// Makes the agent encrypt the frames of its images.
    pub fn with_cipher(self, cipher: &Cipher) -> Agent {
        Agent { cipher: cipher.clone(), ..self }
    }

    pub fn restraint(&self) -> Restraint {
        Restraint { is_holding: self.hold.is_some(), pinned: self.pinned.clone() }
    }

    /// The backup that a living command is making.
    pub fn running(&self) -> Option<&Running> {
        self.running_until_us.and(self.order.as_ref()?.running.as_ref())
    }

    pub fn last(&self) -> Option<&Finished> {
        self.order.as_ref()?.last.as_ref()
    }

    /// A request for this node and every node that holds a shard. [`Agent::handle_answers`] must follow once.
    pub fn poll_driver_request(&mut self) -> Option<Vec<u8>> {
        self.leader.request.take().map(|request| request.encode())
    }

    /// Takes each asked node's answer, or `None` for a node that did not answer in time.
    pub fn handle_answers(&mut self, now: Now, answers: &[(NodeId, Option<Bytes>)]) {
        self.leader.handle_answers(now, answers);
    }

    /// Answers a leader. The shards must have the new restraint before the answer leaves, but not before this call
    /// returns. A request of a newer version gets an empty answer.
    pub fn answer(&mut self, now_us: u64, request: &[u8], shards: &impl Shards) -> Bytes {
        let Some(BackupRequest { order, attempt, step }) = BackupRequest::decode(request) else { return Bytes::new() };
        let ended = self.hold.take_if(|hold| hold.attempt == attempt && matches!(step, Step::Take | Step::Cancel));
        let epochs = match (step, ended) {
            (Step::Probe, _) => shards.epochs(),
            // A second leader must not prolong the pause.
            (Step::Hold, _) if self.hold.is_none() => {
                let hold = Hold { attempt, until_us: now_us + HOLD_US_MAX, epochs: shards.epochs() };
                self.hold.insert(hold).epochs.clone()
            }
            (Step::Take, Some(hold)) => self.take(now_us, order, attempt, hold.epochs, shards),
            (Step::Take, None) if planted(Bug::LapsedHoldCounted) => {
                self.take(now_us, order, attempt, shards.epochs(), shards)
            }
            (Step::Hold | Step::Take | Step::Cancel, _) => Vec::new(),
        };
        let epochs = epochs.into_iter().map(|(shard, epoch)| (shard.0, epoch.0)).collect();
        objects::encode(&Report { shard_count: shards.count(), epochs })
    }

    /// Returns the shards that have an image.
    fn take(
        &mut self,
        now_us: u64,
        order: u64,
        attempt: u64,
        mut epochs: Vec<(ShardId, ShardEpoch)>,
        shards: &impl Shards,
    ) -> Vec<(ShardId, ShardEpoch)> {
        self.uploads.clear();
        self.requests.retain(|job| *job != Job::PutImage);
        let pin = self.pins.entry(order).or_insert(Pin { until_us: 0, blobs: Vec::new() });
        pin.until_us = now_us + ORDER_LIFE_US;
        epochs.retain(|&(shard, epoch)| {
            let Some(image) = shards.image(shard, epoch) else { return false };
            pin.blobs.extend(&image.blobs);
            self.uploads.push_back((objects::image_key(order, attempt, shard, epoch), shard, image));
            true
        });
        pin.blobs.sort();
        pin.blobs.dedup();
        self.join_pins();
        epochs
    }

    fn join_pins(&mut self) {
        self.pinned = Arc::new(self.pins.values().flat_map(|pin| pin.blobs.iter().copied()).collect());
    }

    fn follow(&mut self, now_us: u64, order: Order) {
        let before = self.order.replace(order.clone());
        let id_of = |order: &Order| order.running.as_ref().map(|running| running.id);
        // Only the read that showed an order can prove its end. A pin may be younger than this read.
        let ended = before.as_ref().and_then(id_of).filter(|id| Some(*id) != id_of(&order));
        if ended.and_then(|id| self.pins.remove(&id)).is_some() {
            self.join_pins();
        }
        let Some(id) = id_of(&order) else { return self.running_until_us = None };
        if before.is_some_and(|before| before != order) {
            self.running_until_us = Some(now_us + ORDER_LIFE_US);
            self.pins.entry(id).and_modify(|pin| pin.until_us = now_us + ORDER_LIFE_US);
        }
        if self.is_leader && self.running_until_us.is_some() {
            self.leader.begin(now_us, id, self.random.u64());
        }
    }

    fn step(&mut self, now_us: u64) {
        self.hold.take_if(|hold| hold.until_us <= now_us);
        self.running_until_us.take_if(|until_us| *until_us <= now_us);
        if self.pins.extract_if(.., |_, pin| pin.until_us <= now_us).count() > 0 {
            self.join_pins();
        }
        if self.read_due_us.take_if(|due_us| *due_us <= now_us).is_some() {
            // An unauthenticated client's object may have any size.
            let span = Span::Range { at: 0, len: 64 << 10 };
            self.requests.send(Job::ReadOrder, Request::Get { key: objects::ORDER.to_owned(), span });
        }
        while self.requests.tags().filter(|job| **job == Job::PutImage).count() < UPLOADS_MAX
            && let Some((key, shard, image)) = self.uploads.pop_front()
        {
            let parts = objects::encode_image(&self.cipher.seal_image(shard, image));
            self.requests.send(Job::PutImage, Request::Overwrite { key, parts });
        }
        for (job, request) in std::mem::take(&mut self.leader.requests) {
            if job == leader::Job::PutObstacle {
                self.requests.retain(|open| *open != Job::Lead(job));
            }
            self.requests.send(Job::Lead(job), request);
        }
    }
}

impl StoreClient for Agent {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.step(now_us);
        self.requests.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        let Some(Settled { tag, outcome, .. }) = self.requests.handle_outcome(now_us, id, outcome) else { return };
        match tag {
            Job::ReadOrder => {
                let order = match outcome {
                    Ok(Answer::Missing) => Some(Order::default()),
                    Ok(Answer::Object { bytes, .. }) => objects::decode(&bytes),
                    _ => None,
                };
                if let Some(order) = order {
                    self.follow(now_us, order);
                }
                self.read_due_us = Some(now_us + self.running_until_us.map_or(IDLE_READ_US, |_| BUSY_READ_US));
            }
            // The command misses an image that never lands, and asks for another cut.
            Job::PutImage => {}
            Job::Lead(job) => self.leader.handle(now_us, job, outcome),
        }
    }

    /// Pins and orders end at the step of the next read.
    fn poll_timeout(&self) -> Option<u64> {
        let hold_us = self.hold.as_ref().map(|hold| hold.until_us);
        [self.read_due_us, hold_us, self.requests.poll_timeout()].into_iter().flatten().min()
    }
}
