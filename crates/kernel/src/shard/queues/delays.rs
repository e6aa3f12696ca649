// SPDX-License-Identifier: Apache-2.0
//! Records that are to be routed later: topics that delay keep them back until their time has come.
//!
//! Owns: where they wait. Must not know: where they go then (that is asked when it is so).
//!
//! They wait in queues of the kernel's own. In one of them, `held`, the ledger knows each record's time: that is for what is due in a moment. What is
//! due later goes to a *bucket*: the queue of all that is due in the same stretch of time. Of a bucket nothing is in memory but that it is there,
//! and when it is opened, a little before its stretch begins: its records expire there then, and go on.
//!
//! ```text
//! due in < 4 s       held
//!        < 2.8 h     a bucket of 2 s, opened 2 s before          -> held
//!        later       one of 2.3 h, opened half an hour before    -> one of 2 s
//! ```
//! A record is written once more for each step: so there are few widths, and up to some thousand buckets. Which way it goes is decided by its
//! delay alone, so that those of one delay do not overtake each other.
//!
//! What is due, or leaves a bucket, is given up by its ledger and goes the way of dead letters (`deaths.rs`). What is due goes to the topic and with
//! the keys that it was sent with, and without a death to tell of. So it is sent on and settled in one frame: never early, and never twice.
//!
//! Much can be overdue, after a start say. Then too it goes on by its time, to one narrow bucket, and that of one delay in the order in which it came:
//! - buckets are emptied one after another as their stretches begin, of two that begin together the wider first;
//! - a record joins those of its own stretch while a bucket is there that begins before it is due, however soon that is;
//! - of what is due in `held`, that goes first which came there first. (Strictly by their times, records would be read from all over the disk.)
//!
//! A bucket whose records cannot be read now keeps them, and holds up no other.
//!
//! Bound: `HELD_MAX` records in `held` of a namespace, about 100 bytes of memory each. Beyond, publishes that are due in a moment are refused,
//! buckets wait, and `held` waits for none. In buckets there are as many as there is room for on the disk.

use crate::live_queue::LiveQueue;
use crate::queue::{Queue, QueueError, QueueSettings, Route, Routed};
use crate::record_meta::{Later, RecordMeta};
use crate::shard::queues::QueueOps;
use crate::shard::queues::intake::Load;
use crate::subscription::Settings;
use model::batch::{self, Batch, Records};
use model::{Lsn, NamespaceId, Now, PartitionId};
use std::collections::BTreeSet;
use std::sync::Arc;

const HELD_MAX: u64 = 1_000_000;
/// How long the stretches of buckets are, in milliseconds.
const WIDTHS_MS: [u64; 2] = [2_000, 8_192_000];

/// Where the kernel's own queues of a namespace are: in one that nobody is connected to.
pub(super) fn behind(namespace: NamespaceId) -> NamespaceId {
    NamespaceId(!namespace.0)
}

/// Is it one of those?
fn is_behind(namespace: NamespaceId) -> bool {
    namespace.0 > !namespace.0
}

/// Of one of the kernel's own queues: is it a bucket?
pub(super) fn is_bucket(queue: &Queue) -> bool {
    queue.settings.auto_delete
}

/// A bucket that has been emptied is needed no more.
pub(super) fn is_spent(live: &LiveQueue) -> bool {
    is_behind(live.namespace) && is_bucket(&live.queue) && live.ledger.is_empty()
}

/// The buckets that are there and can be read, by where they are, their width, and when they begin.
#[derive(Debug, Default)]
pub(super) struct Buckets(BTreeSet<(NamespaceId, u64, u64, PartitionId)>);

impl Buckets {
    /// The first bucket of that width, and when it begins.
    fn first(&self, behind: NamespaceId, width_ms: u64) -> Option<(u64, PartitionId)> {
        let (namespace, width, begins_ms, id) = self.0.range((behind, width_ms, 0, PartitionId(0))..).next()?;
        ((*namespace, *width) == (behind, width_ms)).then_some((*begins_ms, *id))
    }

    /// Is there a bucket, at least so wide, that begins no later than this?
    fn is_before(&self, behind: NamespaceId, width_ms_min: u64, due_ms: u64) -> bool {
        let mut widths_ms = WIDTHS_MS.into_iter().filter(|width_ms| *width_ms >= width_ms_min);
        widths_ms.any(|width_ms| self.first(behind, width_ms).is_some_and(|(begins_ms, _)| begins_ms <= due_ms))
    }
}

const HELD: &str = "held";

/// Where records wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    pub queue: PartitionId,
    /// The ledger keeps them back until then. `None`: they are in a bucket.
    pub due_ms: Option<u64>,
}

/// All that is due in one stretch of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bucket {
    width_ms: u64,
    begins_ms: u64,
    opens_ms: u64,
}

impl Bucket {
    /// The widest that is still closed, wherever in its stretch the record is due. `None`: it is due in a moment.
    fn of(now_ms: u64, due_ms: u64) -> Option<Bucket> {
        let left_ms = due_ms.saturating_sub(now_ms);
        let width_ms =
            WIDTHS_MS.into_iter().rev().find(|width_ms| left_ms >= width_ms + Bucket::ahead_ms(*width_ms))?;
        Some(Bucket::at(width_ms, due_ms))
    }

    /// The one of that width in whose stretch the record is due.
    fn at(width_ms: u64, due_ms: u64) -> Bucket {
        let begins_ms = due_ms / width_ms * width_ms;
        Bucket { width_ms, begins_ms, opens_ms: begins_ms.saturating_sub(Bucket::ahead_ms(width_ms)) }
    }

    /// How long before its stretch a bucket is opened: so that its records have gone on when the first is due.
    fn ahead_ms(width_ms: u64) -> u64 {
        (width_ms / 4).max(WIDTHS_MS[0])
    }

    fn name(&self) -> String {
        format!("{HELD}-{}-{}", self.width_ms, self.begins_ms)
    }

    /// The bucket of that name.
    fn named(name: &str) -> Option<Bucket> {
        let (width_ms, begins_ms) = name.strip_prefix(HELD)?.strip_prefix('-')?.split_once('-')?;
        Some(Bucket::at(width_ms.parse().ok()?, begins_ms.parse().ok()?))
    }
}

impl QueueOps<'_> {
    /// Where a record waits that asks for a delay, and what it is then. `None`: its topic does not delay.
    pub(super) fn plan_later(
        &mut self,
        now: Now,
        namespace: NamespaceId,
        route: &Route,
    ) -> Result<Option<(Held, Batch)>, QueueError> {
        let Some(delay_ms) = route.delay_ms.filter(|delay_ms| *delay_ms > 0) else { return Ok(None) };
        let topic = self.journal.state().routes.named(namespace, &route.topic);
        let Some(topic) = topic.filter(|topic| topic.settings.delays) else { return Ok(None) };
        // The shard itself routes the record later, so this is the only chance to reject the client.
        if topic.settings.internal {
            return Err(QueueError::NotForThis);
        }
        let due_ms = now.wall_ms.saturating_add(delay_ms);
        let later = Later { due_ms, topic: route.topic.clone(), ttl_ms: route.ttl_ms };
        // By the clock that it waits by: its publisher's may be set otherwise.
        let (came_ms, keys) = (Some(now.wall_ms), route.keys.clone());
        let record_meta =
            RecordMeta { came_ms, keys, priority: route.priority, later: Some(later), ..RecordMeta::default() };
        self.put_later(now, behind(namespace), None, due_ms, &record_meta, &route.batch).map(Some)
    }

    /// Where records wait that are due then, and what they are there. `from` is the bucket that they leave.
    pub(super) fn put_later(
        &mut self,
        now: Now,
        behind: NamespaceId,
        from: Option<&Queue>,
        due_ms: u64,
        record_meta: &RecordMeta,
        batch: &Batch,
    ) -> Result<(Held, Batch), QueueError> {
        let [narrow_ms, _] = WIDTHS_MS;
        let leaves_narrow =
            from.and_then(|queue| Bucket::named(&queue.name)).is_some_and(|bucket| bucket.width_ms == narrow_ms);
        let is_behind_others = || self.queues.buckets.is_before(behind, narrow_ms, due_ms);
        let bucket = Bucket::of(now.wall_ms, due_ms)
            .or_else(|| is_behind_others().then(|| Bucket::at(narrow_ms, due_ms)))
            .filter(|_| !leaves_narrow);
        let queue = match &bucket {
            Some(bucket) => self.held_queue(now, behind, &bucket.name())?,
            None => self.held_queue(now, behind, HELD)?,
        };
        if bucket.is_none() && self.queue(queue).is_some_and(|live| live.ledger.depth().held >= HELD_MAX) {
            return Err(QueueError::Overloaded { retry_after_ms: None });
        }
        let record_meta = RecordMeta { expires_ms: bucket.map(|bucket| bucket.opens_ms), ..record_meta.clone() };
        let batch = record_meta.put_on(batch).ok_or(QueueError::NotForThis)?;
        Ok((Held { queue, due_ms: bucket.is_none().then_some(due_ms) }, batch))
    }

    /// One of the kernel's own queues, made if it is not there.
    fn held_queue(&mut self, now: Now, behind: NamespaceId, name: &str) -> Result<PartitionId, QueueError> {
        if let Some(queue) = self.queue_id(behind, name) {
            return Ok(queue);
        }
        let is_bucket = name != HELD;
        let ledger = Settings {
            // What is ready there has waited for its time, and has none left. In a bucket each record says when it is opened.
            ttl_ms: (!is_bucket).then_some(0),
            has_dead_letters: true,
            ..Settings::default()
        };
        let settings = QueueSettings { auto_delete: is_bucket, ledger: Arc::new(ledger), ..QueueSettings::default() };
        let (queue, _) = self.make_queue(now, behind, Arc::from(name), Arc::new(settings))?;
        // If nothing comes into it after all, it goes again.
        self.queue_with_turn(queue.id);
        self.bucket_there(queue.id);
        Ok(queue.id)
    }

    /// Where a queue is among the buckets, if it is one.
    fn place_of(&self, id: PartitionId) -> Option<(NamespaceId, Bucket)> {
        let live = self.queue(id).filter(|live| is_behind(live.namespace))?;
        Some((live.namespace, Bucket::named(&live.queue.name)?))
    }

    /// A queue is there: if it is a bucket, others wait for it from now on.
    pub(super) fn bucket_there(&mut self, id: PartitionId) {
        if let Some((behind, Bucket { width_ms, begins_ms, .. })) = self.place_of(id) {
            self.queues.buckets.0.insert((behind, width_ms, begins_ms, id));
        }
    }

    /// A queue goes, or cannot be read now: if it is a bucket, no other waits for it any more.
    pub(super) fn bucket_gone(&mut self, id: PartitionId) {
        let Some((behind, Bucket { width_ms, begins_ms, .. })) = self.place_of(id) else { return };
        self.queues.buckets.0.remove(&(behind, width_ms, begins_ms, id));
        for width_ms in WIDTHS_MS {
            if let Some((_, next)) = self.queues.buckets.first(behind, width_ms) {
                self.queue_with_turn(next);
            }
        }
    }

    /// Is it a bucket that others have to be emptied before? It has work when they have gone.
    pub(super) fn is_behind_buckets(&self, id: PartitionId) -> bool {
        // Asked at every turn of every queue.
        if self.queues.buckets.0.is_empty() {
            return false;
        }
        let Some((behind, Bucket { width_ms, begins_ms, .. })) = self.place_of(id) else { return false };
        let buckets = &self.queues.buckets;
        buckets.first(behind, width_ms).is_some_and(|(first_ms, _)| first_ms < begins_ms)
            || buckets.is_before(behind, width_ms + 1, begins_ms)
    }

    /// Appends records to `held`, which keeps them back until then. All in one frame, if there is room in it.
    pub(super) fn append_held(
        &mut self,
        now: Now,
        (held, due_ms): (PartitionId, u64),
        load: Load<'_>,
    ) -> (Routed, Lsn) {
        let first = self.journal.state().partitions.get(held).map_or(0, |partition| partition.next.0);
        let (routed, _) = self.append_to_each(now, &[held], load, false);
        let records =
            Records::of(&load.batch.bytes()[batch::HEADER_BYTES..], load.batch.header()).map_while(Result::ok);
        if let Some(live) = self.queue_with_turn(held) {
            for (key, record) in (first..).zip(records) {
                let bytes = record.value.map_or(0, <[u8]>::len) as u32;
                live.ledger.hold_back(0, key, bytes, due_ms, &mut live.decided);
            }
        }
        (routed, self.log_decided(held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_bucket_opens_in_time_and_none_is_chosen_that_is_open(now_ms in 0..1u64 << 42, delay_ms in 1..1u64 << 33) {
            let due_ms = now_ms + delay_ms;
            let mut now_ms = now_ms;
            let mut buckets = 0;
            // As a record goes from one to the next, each as soon as it is opened.
            while let Some(bucket) = Bucket::of(now_ms, due_ms) {
                prop_assert!(now_ms <= bucket.opens_ms && bucket.opens_ms + WIDTHS_MS[0] <= due_ms);
                prop_assert!(bucket.begins_ms <= due_ms && due_ms < bucket.begins_ms + bucket.width_ms);
                now_ms = bucket.opens_ms;
                buckets += 1;
            }
            prop_assert!(buckets <= WIDTHS_MS.len() && due_ms - now_ms < 2 * WIDTHS_MS[0]);
        }
    }
}
