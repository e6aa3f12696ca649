// SPDX-License-Identifier: Apache-2.0
//! The reports in which the nodes tell each other their use of the quotas, and the last report of each other node.
//!
//! Owns: the encoding, which is JSON, and its bound. Must not know: what a node concludes from a report.

use cluster::shares::Demand;
use kernel::auth::quotas::{Amount, Measure, Party, Subject};
use model::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};

/// A report takes at most about 6 MiB. Beyond this count, client ids and addresses count on each node separately.
const ENTRIES_MAX: usize = 10_000;

/// Names an account in the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Name {
    #[serde(rename = "holder")]
    applies_to: Vec<(u8, String)>,
    measure: u8,
    amount_bits: u64,
}

/// The use of one account. The fields are those of a [`Demand`], with the open connections or channels.
#[derive(Clone, Serialize, Deserialize)]
pub struct Entry {
    name: Name,
    rate: f64,
    charged_s: f64,
    debt_s: f64,
    is_throttled: bool,
    open_count: u64,
}

/// One round of one node. An idle account is absent.
#[derive(Serialize, Deserialize)]
pub struct Report {
    is_parking: bool,
    entries: Vec<Entry>,
}

#[derive(Clone, Default)]
pub struct Reports(BTreeMap<NodeId, Received>);

#[derive(Clone)]
struct Received {
    is_parking: bool,
    entries: HashMap<Name, Entry>,
}

impl Name {
    pub fn new(applies_to: &Subject, measure: Measure, amount: Amount) -> Name {
        let parts =
            applies_to.parts().iter().map(|(party, name)| (*party as u8, name.as_deref().unwrap_or("").to_owned()));
        Name { applies_to: parts.collect(), measure: measure as u8, amount_bits: amount.get().to_bits() }
    }

    /// Clients choose their ids and addresses, so clients can invent any number of such accounts.
    fn is_invented(&self) -> bool {
        self.applies_to.iter().any(|(party, _)| [Party::ClientId as u8, Party::Address as u8].contains(party))
    }
}

impl Entry {
    pub fn new(name: Name, Demand { rate, charged_s, debt_s, is_throttled }: Demand, open_count: u64) -> Entry {
        Entry { name, rate, charged_s, debt_s, is_throttled, open_count }
    }
}

impl Report {
    pub fn new(is_parking: bool, mut entries: Vec<Entry>) -> Report {
        if entries.len() > ENTRIES_MAX {
            entries.sort_by_key(|entry| (entry.name.is_invented(), !entry.is_throttled));
            entries.truncate(ENTRIES_MAX);
        }
        Report { is_parking, entries }
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a report has no map, and a vector takes every write")
    }
}

impl Reports {
    pub fn hear(&mut self, from: NodeId, Report { is_parking, entries }: Report) {
        let earlier = self.0.remove(&from).map(|received| received.entries).unwrap_or_default();
        let entries = entries.into_iter().take(ENTRIES_MAX).map(|mut entry| {
            // Two reports can arrive within one round of this node.
            entry.charged_s += earlier.get(&entry.name).map_or(0.0, |earlier| earlier.charged_s);
            (entry.name.clone(), entry)
        });
        self.0.insert(from, Received { is_parking, entries: entries.collect() });
    }

    /// Returns the reports of the nodes that still count. Charged work and parking count in one round only.
    pub fn take(&mut self, counts: impl Fn(NodeId) -> bool) -> Reports {
        self.0.retain(|node, _| counts(*node));
        let taken = self.clone();
        for received in self.0.values_mut() {
            received.is_parking = false;
            received.entries.values_mut().for_each(|entry| entry.charged_s = 0.0);
        }
        taken
    }

    pub fn is_parking(&self) -> bool {
        self.0.values().any(|received| received.is_parking)
    }

    /// One demand for each other node.
    pub fn demands(&self, name: &Name) -> Vec<Demand> {
        let demand = |&Entry { rate, charged_s, debt_s, is_throttled, .. }: &Entry| Demand {
            rate,
            charged_s,
            debt_s,
            is_throttled,
        };
        self.0.values().map(|received| received.entries.get(name).map(demand).unwrap_or_default()).collect()
    }

    /// The connections or channels on the other nodes.
    pub fn open_count(&self, name: &Name) -> u64 {
        self.0.values().filter_map(|received| received.entries.get(name)).map(|entry| entry.open_count).sum()
    }
}
