// SPDX-License-Identifier: Apache-2.0
//! Leads a consumer to a broker of its own zone, where that saves bytes between zones.
//!
//! A forwarded record still crosses once, so a lone reader gains nothing and stays with the leader. Several readers of
//! one zone gain: their *gateway* gets each batch once for all of them. The leader therefore watches for two
//! connections from one zone that get the same offsets, and then names the gateway as their preferred read replica.
//!
//! Owns: a client's zone, and the evidence of shared reads. Must not know: how nodes save the bytes, or any layout.
//! Invariant: a client that returns to the leader gets its records there, so no unreachable gateway stops a consumer.
//! Source: KIP-392.

use crate::settings::Settings;
use kernel::Catalog;
use model::format::Format;
use model::{ConnectionId, Now, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

/// Two reads of the same offsets count as shared within this time.
const RECENT_MS: u64 = 10_000;
/// Clients return to the leader every five minutes, and not all at once. The evidence outlasts one such round.
const SHARED_MS: u64 = 600_000;
/// A connection is led away from a partition at most once in this time.
const LEAD_PAUSE_MS: u64 = 30_000;
/// About 6 MiB. At the bound, further partitions stay with their leader.
const READS_MAX: usize = 65_536;
/// A partition in [`ClientZone::led`].
const LED_BYTES: usize = 32;
/// A longer name is no zone.
const ZONE_BYTES_MAX: usize = 255;

/// The zones whose gateways a Metadata response lists as replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListedZones {
    None,
    One(Arc<str>),
    All,
}

/// One connection's zone.
#[derive(Debug, Default)]
pub struct ClientZone {
    /// From `zone=NAME` in the client id, which every broker sees.
    in_id: Option<Arc<str>>,
    /// From `client.rack`, which only a Fetch carries.
    rack: Option<Arc<str>>,
    /// The Java client obeys a preferred replica only if Metadata lists that replica.
    checks_replicas: bool,
    /// The partitions from which this connection was led away before `led_until_us`.
    led: BTreeSet<PartitionId>,
    led_until_us: u64,
}

/// The last read of each partition from each other zone. Clones share the table.
#[derive(Clone, Debug, Default)]
pub struct ZoneReads(Arc<Mutex<Reads>>);

#[derive(Debug, Default)]
struct Reads {
    /// By partition and gateway.
    last: BTreeMap<(PartitionId, i32), LastRead>,
    sweep_us: u64,
}

#[derive(Debug)]
struct LastRead {
    reader: ConnectionId,
    offsets: Range<u64>,
    recent_until_us: u64,
    shared_until_us: u64,
}

impl ClientZone {
    pub fn track_client_id(&mut self, client_id: &str) {
        let mut words = client_id.split(|letter: char| matches!(letter, ',' | ';') || letter.is_whitespace());
        self.in_id = words.find_map(|word| word.strip_prefix("zone=")).and_then(zone_name);
    }

    pub fn track_software(&mut self, name: &str) {
        self.checks_replicas = name == "apache-kafka-java";
    }

    pub fn track_rack(&mut self, rack: &str) {
        if self.rack.as_deref().unwrap_or_default() != rack {
            self.rack = zone_name(rack);
        }
    }

    /// `None` also if the broker leads nobody.
    pub fn name(&self, settings: &Settings, catalog: &Catalog) -> Option<&str> {
        self.in_id.as_deref().or(self.rack.as_deref()).filter(|_| is_on(settings, catalog))
    }

    /// A client must get the same list from every broker, so its rack cannot decide.
    ///
    /// The list is short by default, because replicas in all zones would defeat the clients' rack-aware assignors.
    pub fn listed(&self, settings: &Settings, catalog: &Catalog) -> ListedZones {
        match &self.in_id {
            _ if !is_on(settings, catalog) => ListedZones::None,
            _ if settings.zone_replicas => ListedZones::All,
            Some(zone) => ListedZones::One(zone.clone()),
            None => ListedZones::None,
        }
    }

    /// False if the client would ignore a gateway that is missing from its metadata.
    pub fn can_follow(&self, settings: &Settings) -> bool {
        !self.checks_replicas || self.in_id.is_some() || settings.zone_replicas
    }

    /// Returns false if the connection was led away from the partition lately.
    pub fn take_turn(&mut self, now: Now, partition: PartitionId) -> bool {
        if now.mono_us >= self.led_until_us {
            self.led.clear();
            self.led_until_us = now.mono_us_after_ms(LEAD_PAUSE_MS);
        }
        self.led.insert(partition)
    }

    pub fn held_bytes(&self) -> usize {
        self.led.len() * LED_BYTES
    }
}

impl ZoneReads {
    /// Notes that `reader` gets these offsets in the zone of `gateway`. Returns true if that zone shares the partition.
    pub fn track(
        &self,
        now: Now,
        partition: PartitionId,
        gateway: i32,
        reader: ConnectionId,
        offsets: Range<u64>,
    ) -> bool {
        let mut reads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (partition, gateway);
        if now.mono_us >= reads.sweep_us {
            reads.sweep_us = now.mono_us_after_ms(RECENT_MS);
            reads.last.retain(|_, last| now.mono_us < last.recent_until_us.max(last.shared_until_us));
        }
        let shared_until_us = match reads.last.get(&key) {
            Some(last) if last.is_repeated_by(now, reader, &offsets) => now.mono_us_after_ms(SHARED_MS),
            Some(last) => last.shared_until_us,
            None if reads.last.len() < READS_MAX => 0,
            None => return false,
        };
        let recent_until_us = now.mono_us_after_ms(RECENT_MS);
        reads.last.insert(key, LastRead { reader, offsets, recent_until_us, shared_until_us });
        now.mono_us < shared_until_us
    }
}

impl LastRead {
    fn is_repeated_by(&self, now: Now, reader: ConnectionId, offsets: &Range<u64>) -> bool {
        let overlaps = self.offsets.start < offsets.end && offsets.start < self.offsets.end;
        overlaps && self.reader != reader && now.mono_us < self.recent_until_us
    }
}

/// The nodes of an earlier format keep no batches, so a gateway would save nothing.
fn is_on(settings: &Settings, catalog: &Catalog) -> bool {
    settings.zone_reads_on && catalog.format().allows(Format::V4)
}

fn zone_name(text: &str) -> Option<Arc<str>> {
    (1..=ZONE_BYTES_MAX).contains(&text.len()).then(|| text.into())
}
