// SPDX-License-Identifier: Apache-2.0
//! The surroundings that all clients of the scenario share: the broker, the topics, the history and delayed requests.
//!
//! Must not know: any client's goals.

use super::direct::{Direct, Submission};
use super::plan::Arrival;
use crate::broker::Seat;
use crate::checker::transactions::{Event, Partition, Source, Transaction, Value, Write};
use crate::rng::Rng;
use crate::service::Service;
use crate::value;
use crate::world::World;
use bytes::Bytes;
use head_kafka::Kafka;
use kernel::api::find::ID_HEADER;
use kernel::catalog::Placement;
use model::batch::NewRecord;
use model::{ConnectionId, TopicId};
use std::ops::Range;

/// Each topic has the same number of partitions. The history numbers the partitions of all topics in one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Keeps every record. Every protocol reads this topic, and writers consume from this topic.
    Orders,
    /// Compacted.
    Table,
    /// Loses records to retention and trims.
    Brief,
}

impl Topic {
    pub const ALL: [Topic; 3] = [Topic::Orders, Topic::Table, Topic::Brief];

    pub fn name(self) -> &'static str {
        ["orders", "table", "brief"][self as usize]
    }

    pub fn id(self) -> TopicId {
        TopicId([1 + self as u8; 16])
    }
}

/// A record before it is sent.
#[derive(Clone, Debug)]
pub struct Draft {
    pub value: Value,
    pub record: NewRecord,
}

/// A request that its client has abandoned, and that the network still holds.
pub enum Stray {
    /// With `outlives_link`, a proxy carries the request to a new connection after a crash.
    Kafka {
        link: u64,
        bytes: Bytes,
        outlives_link: bool,
    },
    Direct {
        connection: ConnectionId,
        submissions: Vec<Submission>,
    },
}

struct Delayed {
    stray: Stray,
    name: usize,
    transaction: Transaction,
    arrival: Arrival,
}

pub struct Scene {
    pub world: World,
    pub kafka: Service<Kafka>,
    pub direct: Direct,
    pub history: Vec<Event>,
    /// By partition. Empty until the topics exist.
    pub places: Vec<Placement>,
    /// The number of partitions of each topic.
    pub width: u32,
    /// Picks versions and nodes.
    pub rng: Rng,
    /// A client has done something in this turn.
    pub is_busy: bool,
    pub is_healed: bool,
    /// The partitions on which writers ask for a plain append, and for a close watch.
    pub to_append: Vec<Partition>,
    pub to_watch: Vec<Partition>,
    delayed: Vec<Delayed>,
    /// The connections of arrived strays, each with the time of its end.
    spent: Vec<(u64, u64)>,
    last_number: u64,
}

/// Few keys supersede each other often, and many keys leave more last records to lose.
const KEYS: u64 = 10;
const DUE: Arrival = Arrival::AfterAnswers(0);
const STRAY_LINGERS_US: u64 = 1_000_000;

impl Scene {
    pub fn new(world: World, kafka: Service<Kafka>, width: u32, rng: Rng) -> Scene {
        let is_busy = false;
        let is_healed = false;
        let last_number = 0;
        Scene {
            world,
            kafka,
            direct: Default::default(),
            history: Default::default(),
            places: Default::default(),
            width,
            rng,
            is_busy,
            is_healed,
            to_append: Default::default(),
            to_watch: Default::default(),
            delayed: Default::default(),
            spent: Default::default(),
            last_number,
        }
    }

    pub fn now_us(&self) -> u64 {
        self.world.clock.us()
    }

    /// A new number for a record, a transaction or a process.
    pub fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn record(&mut self, event: Event) {
        self.world.clock.record(70, [self.history.len() as u64, 0, 0], format_args!("{event:?}"));
        self.history.push(event);
    }

    pub fn partitions(&self, topic: Topic) -> Range<Partition> {
        topic as u32 * self.width..(topic as u32 + 1) * self.width
    }

    /// The partition's topic, and its index there.
    pub fn locate(&self, partition: Partition) -> (Topic, i32) {
        (Topic::ALL[(partition / self.width) as usize], (partition % self.width) as i32)
    }

    /// A random process that accepts clients.
    pub fn any_seat(&mut self) -> Option<Seat> {
        let seats = self.world.seats();
        (!seats.is_empty()).then(|| self.rng.pick(&seats))
    }

    /// The process to which fresh metadata would send a client of this partition.
    pub fn leader(&mut self, partition: Partition) -> Option<Seat> {
        let shard = self.places[partition as usize].shard;
        let connections = self.world.fleet.as_ref().map(|fleet| fleet.owners(shard)).unwrap_or_default();
        connections.into_iter().find(|seat| self.world.seats().contains(seat)).or_else(|| self.any_seat())
    }

    /// Makes the records of one batch, and notes that they are about to be sent.
    pub fn draft(&mut self, rng: &mut Rng, source: Source, partition: Partition, count: u64) -> Vec<Draft> {
        let is_compacted = self.locate(partition).0 == Topic::Table;
        let one = |_| {
            let value = self.number();
            let key = rng.below(KEYS);
            let is_tombstone = is_compacted && rng.percent(15);
            self.record(Event::Write(Write {
                value,
                source,
                partition,
                key: is_compacted.then_some(key),
                is_tombstone,
            }));
            let record = NewRecord {
                timestamp_ms: self.world.clock.now().wall_ms as i64,
                key: Some(key.to_string().into()),
                value: (!is_tombstone).then(|| value::payload(value, rng.magnitude(11) as usize).into()),
                headers: vec![(ID_HEADER.into(), Some(value.to_string().into()))],
            };
            Draft { value, record }
        };
        (0..count).map(one).collect()
    }

    pub fn delay(&mut self, stray: Stray, name: usize, transaction: Transaction, arrival: Arrival) {
        self.delayed.push(Delayed { stray, name, transaction, arrival });
    }

    /// Brings the delayed requests of this name one answer closer to their arrival.
    pub fn count_answer(&mut self, name: usize) {
        for delayed in self.delayed.iter_mut().filter(|delayed| delayed.name == name) {
            if let Arrival::AfterAnswers(count) = &mut delayed.arrival {
                *count = count.saturating_sub(1);
            }
        }
    }

    /// Makes the requests due that have waited for this transaction's end. Returns whether there are any.
    pub fn announce_end(&mut self, name: usize, transaction: Transaction) -> bool {
        let mut has_any = false;
        for delayed in self.delayed.iter_mut().filter(|delayed| delayed.name == name) {
            if delayed.arrival == Arrival::BeforeLaterEnd && delayed.transaction < transaction {
                (delayed.arrival, has_any) = (DUE, true);
            }
        }
        has_any
    }

    /// Sends the delayed requests that are due, or all of them once the faults have ended.
    pub fn release_strays(&mut self) {
        let now_us = self.now_us();
        let is_healed = self.is_healed;
        while let Some(at) = self.delayed.iter().position(|delayed| delayed.arrival == DUE || is_healed) {
            self.is_busy = true;
            self.world.sightings.saw("delayed request arrived");
            match self.delayed.remove(at).stray {
                Stray::Kafka { mut link, bytes, outlives_link } => {
                    if outlives_link && !self.kafka.is_served(link) {
                        self.kafka.forget(&self.world, link, 0);
                        link = self.kafka.open(&self.world, 0);
                    }
                    self.kafka.send(&self.world, link, bytes);
                    self.spent.push((link, now_us + STRAY_LINGERS_US));
                }
                Stray::Direct { connection, submissions } => self.direct.send_last(connection, submissions),
            }
        }
        while let Some(at) = self.spent.iter().position(|(_, end_us)| *end_us <= now_us) {
            let (link, _) = self.spent.remove(at);
            self.hang_up(link);
        }
    }

    /// Closes a Kafka connection. Its last bytes may still arrive.
    pub fn hang_up(&mut self, link: u64) {
        self.kafka.cut(&mut self.world, link, false, true);
        self.kafka.forget(&self.world, link, 0);
    }
}
