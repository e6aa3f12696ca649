// SPDX-License-Identifier: Apache-2.0
//! Packs a trigger's copies into as few batches as their routes allow.
//!
//! Owns: the partition of a copy, the size limit of a topic, and the history of a dead letter.
//! Must not know: what becomes of a batch.
//!
//! Invariant: the batches of one target keep the order of the copies.

use super::copies::{EventCopy, Failure, Rule};
use crate::definitions::{Destination, Kind, ORIGIN};
use crate::round::RoutedBatch;
use bytes::Bytes;
use kernel::api::queue::{DeadLetterRoute, Death};
use kernel::api::record_meta::RecordMeta;
use kernel::ledger::queue::SettleReason;
use kernel::{Catalog, Ctx};
use model::batch::{Batch, Builder, HEADER_BYTES};
use model::partitioner::place_of;
use model::planted::{Bug, planted};

/// A batch ends at this size, so that a reader of one record fetches little else.
const BATCH_BYTES: usize = 64 * 1024;

/// The inputs for choosing the partition of a copy in a target topic.
#[derive(Clone, Copy)]
pub(super) struct RoundContext<'a> {
    pub catalog: &'a Catalog,
    pub ctx: &'a Ctx,
    /// The partition from which the events come.
    pub partition: u32,
}

/// The batches, and for each batch the indexes of its copies.
#[derive(Default)]
pub(super) struct Packed {
    pub batches: Vec<RoutedBatch>,
    pub members: Vec<Vec<usize>>,
}

/// The route of a copy. Only copies with the same route can share a batch.
#[derive(PartialEq)]
enum Way {
    Target { index: u8, key: Bytes, partition: Option<u32> },
    Dead(SettleReason),
}

struct OpenBatch {
    way: Way,
    records: Builder,
    members: Vec<usize>,
    made_ms: u64,
}

/// The properties of one target that decide how its copies are batched.
struct Shape {
    fixed_key: Option<Bytes>,
    /// 0 for a target that is no topic.
    partition_count: usize,
    batch_bytes_max: usize,
}

impl Shape {
    fn of(to: &Destination, place: RoundContext<'_>) -> Shape {
        let plain = Shape { fixed_key: None, partition_count: 0, batch_bytes_max: usize::MAX };
        match to {
            // The copies for a missing topic go to partition 0. The shard refuses them, and they become dead letters.
            Destination::Topic(name) => match place.catalog.by_name(place.ctx, name) {
                Some(topic) => {
                    let batch_bytes_max = topic.settings.batch_bytes_max as usize;
                    Shape { partition_count: topic.partitions.len(), batch_bytes_max, ..plain }
                }
                None => Shape { partition_count: 1, ..plain },
            },
            Destination::Exchange { key, .. } => Shape { fixed_key: key.clone().map(Bytes::from), ..plain },
            Destination::Queue(_) | Destination::GroupedQueue { .. } | Destination::Webhook(_) => plain,
        }
    }

    /// A copy with a key goes to the partition of that key's hash. All keyless copies of one source partition go to
    /// the same target partition, so they keep their order.
    fn partition(&self, copy: &EventCopy, place: RoundContext<'_>) -> Option<u32> {
        let following = (place.partition as usize).checked_rem(self.partition_count)?;
        Some(copy.content().key.as_ref().map_or(following, |key| place_of(key, self.partition_count)) as u32)
    }
}

/// Packs `copies`. A copy beyond its topic's size limit becomes a dead letter.
pub(super) fn pack(rule: &Rule, copies: &mut [EventCopy], place: RoundContext<'_>) -> Packed {
    let shapes: Vec<Shape> = rule.targets.iter().map(|(to, _)| Shape::of(to, place)).collect();
    // One open batch for each target, and the last one for the dead letters.
    let mut open: Vec<Option<OpenBatch>> = (0..=shapes.len()).map(|_| None).collect();
    let mut packed = Packed::default();
    let mut headers = Vec::new();
    for (member, copy) in copies.iter_mut().enumerate() {
        check_size(rule, copy, &shapes, &mut headers);
        let mut routing_key = copy.content().routing_key.clone();
        let (slot, way, bytes_max) = match (copy.target, &copy.failure) {
            (Some(index), None) => {
                let to = &rule.targets[usize::from(index)].0;
                let shape = &shapes[usize::from(index)];
                routing_key = shape.fixed_key.clone().unwrap_or(routing_key);
                let (key, bytes_max) = match to {
                    Destination::Topic(_) => (routing_key.clone(), shape.batch_bytes_max.min(BATCH_BYTES)),
                    // An exchange may route by headers, which differ from event to event.
                    Destination::Exchange { .. } => (routing_key.clone(), 0),
                    Destination::Queue(_) | Destination::GroupedQueue { .. } | Destination::Webhook(_) => {
                        (Bytes::new(), BATCH_BYTES)
                    }
                };
                (usize::from(index), Way::Target { index, key, partition: shape.partition(copy, place) }, bytes_max)
            }
            (_, failure) => {
                (shapes.len(), Way::Dead(failure.as_ref().map_or(SettleReason::Rejected, |it| it.why)), BATCH_BYTES)
            }
        };
        let is_over = |it: &mut OpenBatch| it.way != way || it.records.bytes() + copy.record_bytes() > bytes_max;
        if let Some(batch) = open[slot].take_if(is_over) {
            packed.close(rule, batch);
        }
        let made_ms = copy.made_ms;
        let batch = open[slot].get_or_insert_with(|| {
            let records = Builder::with_spare_capacity(HEADER_BYTES + copy.record_bytes());
            OpenBatch { way, records, members: Vec::new(), made_ms }
        });
        copy.write(rule, &routing_key, &mut headers, &mut batch.records);
        batch.members.push(member);
    }
    open.into_iter().flatten().for_each(|batch| packed.close(rule, batch));
    packed
}

/// Makes a dead letter of a copy that exceeds its topic's size limit. The shard checks that limit only when a producer
/// appends directly, and not for the routed batches of a round.
fn check_size(rule: &Rule, copy: &mut EventCopy, shapes: &[Shape], headers: &mut Vec<u8>) {
    let Some(index) = copy.target.filter(|_| copy.failure.is_none()).map(usize::from) else { return };
    let bytes_max = shapes[index].batch_bytes_max;
    if HEADER_BYTES + copy.record_bytes() <= bytes_max {
        return;
    }
    let mut alone = Builder::default();
    copy.write(rule, &copy.content().routing_key, headers, &mut alone);
    if alone.bytes() > bytes_max {
        let to = &rule.targets[index].0;
        let bytes = alone.bytes();
        copy.failure =
            Some(Failure::rejected(format_args!("the {to} takes {bytes_max} bytes, and the event has {bytes}")));
    }
}

impl Packed {
    fn close(&mut self, rule: &Rule, OpenBatch { way, records, members, made_ms }: OpenBatch) {
        let batch = records.finish(ORIGIN.numbering());
        if planted(Bug::RefusedCopyDropped) && way == Way::Dead(SettleReason::Dropped) {
            return;
        }
        self.batches.push(match way {
            Way::Target { index, key, partition } => RoutedBatch { target: Some(index), key, partition, batch },
            Way::Dead(why) => RoutedBatch {
                target: None,
                key: Bytes::new(),
                partition: None,
                batch: with_history(rule, batch, why, made_ms),
            },
        });
        self.members.push(members);
    }
}

/// Marks the dead letters as coming from the queue `trigger.NAME`, although they never were in that queue. A redrive
/// returns each dead letter to the queue that its history names, and `redrive.rs` consumes that queue.
fn with_history(rule: &Rule, batch: Batch, why: SettleReason, first_ms: u64) -> Batch {
    let death = Death { queue: Kind::Trigger.queue(&rule.name).into(), why, count: 1, first_ms, sent: None };
    let sent = DeadLetterRoute { topic: "".into(), keys: vec![Kind::Trigger.dead_queue(&rule.name).into()] };
    RecordMeta::default().dead_lettered(death, sent).attach_to(&batch).expect("the builder's records are sound")
}
