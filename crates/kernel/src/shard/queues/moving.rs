// SPDX-License-Identifier: Apache-2.0
//! The queues' part of a shard's live state: consumers, leases, volatile queues and volatile routes.
//!
//! Owns: which of the queues' fields a planned move carries. Must not know: how the state travels.

use crate::api::command::Origin;
use crate::api::live_state::Arrival;
use crate::api::queue::{Exchange, Queue};
use crate::ledger::live_queue::LiveQueue;
use crate::ledger::queue::Ledger;
use crate::limits::footprint::Footprint;
use crate::routing::Binding;
use crate::shard::queues::clock::Clock;
use crate::shard::queues::deliver::consume::Taker;
use crate::shard::queues::deliver::consumer_table::{ConsumerTable, MovedConsumers};
use crate::shard::queues::deliver::dead_letters::DeadLetterBacklog;
use crate::shard::queues::store::records::{MovedRecords, VolatileRecords};
use crate::shard::queues::{QueueOps, Queues, VolatileQueue};
use crate::state::routes::RouteChange;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::batch::Batch;
use model::planted::{Bug, planted};
use model::{NamespaceId, Now, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(BorshSerialize, BorshDeserialize)]
pub(in crate::shard) struct MovedQueues {
    queue_ms: u64,
    /// Each batch of the volatile queues, once.
    batches: Vec<Bytes>,
    volatile: Vec<(NamespaceId, Queue, MovedRecords)>,
    volatile_next: u64,
    ledgers: Vec<MovedLedger>,
    exchanges: Vec<(NamespaceId, Arc<Exchange>)>,
    bindings: Vec<Arc<Binding>>,
    consumers: MovedConsumers,
    leaving: DeadLetterBacklog,
    refused: Vec<(PartitionId, Batch, Origin)>,
}

#[derive(BorshSerialize, BorshDeserialize)]
struct MovedLedger {
    queue: PartitionId,
    ledger: Ledger,
    expires: bool,
    used_us: u64,
}

impl MovedLedger {
    fn of(live: &LiveQueue) -> MovedLedger {
        let LiveQueue {
            ref queue,
            ref ledger,
            expires,
            used_us,
            namespace: _,
            // Everything is logged and durable by now.
            decided: _,
            deliver_after: _,
            // The first turn at the next owner sets these fields again.
            timer_us: _,
            has_turn: _,
            is_postponed: _,
            counted: _,
            // Counters start again with each owner.
            flow: _,
        } = *live;
        MovedLedger { queue: queue.id, ledger: ledger.clone(), expires, used_us }
    }
}

impl QueueOps<'_> {
    /// Logs the outcomes of the scheduled queues, but begins no delivery.
    pub(in crate::shard) fn log_turns(&mut self) {
        for id in self.queues.turns.clone() {
            self.log_decided(id);
        }
        self.journal.send_deliveries();
    }

    /// Returns the state, and the takes that wait for a read.
    pub(in crate::shard) fn capture(&self, now: Now) -> (MovedQueues, Vec<Taker>) {
        let Queues {
            volatile,
            volatile_next,
            consumer_table,
            takers,
            leaving,
            refused,
            unvalidated,
            clock,
            // The next owner derives these fields from the fields above, or from the log.
            volatile_names: _,
            refusing: _,
            volatile_bytes: _,
            volatile_part: _,
            owner_bytes: _,
            payloads: _,
            scratch: _,
            pending_feed: _,
            intervals: _,
            totals: _,
            // Every carried queue gets a turn, which asks for its reads, memory and validation results again.
            turns: _,
            postponed: _,
            reading: _,
            unread: _,
            reservations: _,
            awaiting_validation: _,
            // Each owner gives an unused queue its whole time again.
            serving_since_us: _,
            // Caches, and work that has ended by now.
            short_delays: _,
            chunks: _,
            full: _,
            ttl_extension_ms: _,
            moving: _,
            granted: _,
            destinations: _,
            fanouts: _,
        } = &*self.queues;
        let mut batches = Vec::new();
        let mut indexes = BTreeMap::new();
        let mut index_of = |batch: &Bytes| {
            *indexes.entry((batch.as_ptr().addr(), batch.len())).or_insert_with(|| {
                batches.push(batch.clone());
                batches.len() - 1
            })
        };
        let mut volatile: Vec<&VolatileQueue> = volatile.values().map(Box::as_ref).collect();
        volatile.sort_by_key(|queue| queue.live.queue.id);
        let moved = volatile.iter().map(|VolatileQueue { live, held }| {
            (live.namespace, Queue::clone(&live.queue), held.hand_over(&mut index_of))
        });
        let moved = moved.collect();
        let state = self.journal.state();
        let durable = state.partitions.ids_from(PartitionId(0)).filter_map(|id| self.queue(id));
        let durable = durable.filter(|live| live.ledger.has_live_state() && !planted(Bug::MoveForgetsLeases));
        let (exchanges, bindings) = state.routes.volatile();
        let queues = MovedQueues {
            queue_ms: clock.at(now).wall_ms,
            batches,
            volatile: moved,
            volatile_next: *volatile_next,
            ledgers: durable.chain(volatile.iter().map(|queue| &queue.live)).map(MovedLedger::of).collect(),
            exchanges,
            bindings,
            consumers: consumer_table.hand_over(),
            leaving: leaving.clone(),
            refused: unvalidated.iter().chain(refused).cloned().collect(),
        };
        (queues, takers.iter().copied().collect())
    }

    /// Returns the numbers of the scratch blobs that the volatile queues need.
    pub(in crate::shard) fn take_over(&mut self, arrival: Arrival, moved: MovedQueues) -> BTreeSet<u64> {
        let MovedQueues {
            queue_ms,
            batches,
            volatile,
            volatile_next,
            ledgers,
            exchanges,
            bindings,
            consumers,
            leaving,
            refused,
        } = moved;
        self.queues.clock = Clock::from(self.queues.clock.at(arrival.now), queue_ms);
        self.queues.consumer_table = ConsumerTable::take_over(consumers);
        (self.queues.volatile_next, self.queues.leaving, self.queues.refused) =
            (volatile_next, leaving, refused.into());
        let mut scratch_numbers = BTreeSet::new();
        for (namespace, queue, records) in volatile {
            let held = VolatileRecords::take_over(records, &batches);
            let files = held.scratch_files();
            self.count_scratch(queue.id, &files, held.bytes);
            scratch_numbers.extend(files.iter().map(|file| file.number));
            self.add_volatile(namespace, queue, held);
        }
        for MovedLedger { queue, mut ledger, expires, used_us } in ledgers {
            let Some(live) = self.queue_with_turn(queue) else { continue };
            ledger.arrive(arrival, live.queue.settings.ledger.clone());
            (live.ledger, live.used_us) = (ledger, arrival.mono_us(used_us));
            live.expires |= expires;
            self.count(queue);
        }
        let exchanges = exchanges.into_iter().map(|(namespace, topic)| RouteChange::Put(namespace, topic));
        for change in exchanges.chain(bindings.into_iter().map(RouteChange::Bind)) {
            self.journal.change_routes(vec![change]);
        }
        // The moved ledgers have no extension yet.
        self.queues.ttl_extension_ms = 0;
        self.follow_clock(arrival.now);
        scratch_numbers
    }

    fn add_volatile(&mut self, namespace: NamespaceId, queue: Queue, held: VolatileRecords) {
        let queue = Arc::new(Queue { settings: self.journal.intern_settings(queue.settings), ..queue });
        let footprint = Footprint::of_queue(&queue.name, &queue.settings);
        self.journal.queue_tally().add(namespace, queue.owner.as_ref(), footprint);
        let queues = &mut *self.queues;
        queues.volatile_bytes += held.row_bytes();
        held.in_memory().for_each(|batch| queues.payloads.hold(batch));
        queues.volatile_names.entry(namespace).or_default().insert(queue.name.clone(), queue.id);
        queues.refusing.put(&queue);
        queues.volatile.insert(queue.id, Box::new(VolatileQueue { live: LiveQueue::new(namespace, queue), held }));
    }
}
