// SPDX-License-Identifier: Apache-2.0
//! The part of a process that decides which shards the process takes.
//!
//! ```text
//! probing -> joining -> member          probing -> rival
//! ```
//! Must not know: how a shard opens or closes.

use super::Surroundings;
use super::options::Layout;
use cluster::members::{Action, Closed, Config, Incarnation, Joining, Listener, Members, Profile};
use model::{NodeId, ShardEpoch, ShardId};
use std::collections::BTreeMap;
use storage::bucket::probe::Probe;
use storage::bucket::retry::FOREVER;
use storage::bucket::store::StoreClient;

/// In the scenario `balance`, the last node is the pool's only node, and the last shard is the pool's only shard.
pub(super) const POOL_NODE: usize = 3;
pub(super) const POOL: &str = "own";
pub(super) const WINDOW_US: u64 = 2_000_000;

pub enum Role {
    Probing(Box<Probe>),
    Joining(Box<Joining>),
    Member(Box<Members>),
    /// Holds the time of each planned claim, and the epoch that the rival believes current.
    Rival(BTreeMap<ShardId, (u64, ShardEpoch)>),
}

/// The process ends by its own decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    StoreRefused,
    /// The late puts of a dead process look like a second process with the same id.
    IdInUse,
    Stopped,
}

/// The balancer's waits are shorter than in production, so that balancing meets the faults of a short run.
const BALANCE_DELAY_US: u64 = 300_000;
const PIN_US: u64 = 2_000_000;
const PROBE_WRITERS: u8 = 3;

impl Role {
    pub fn probing(around: &mut Surroundings) -> Role {
        Role::Probing(Box::new(Probe::new(around.rng.bits(), FOREVER).with_writers(PROBE_WRITERS)))
    }

    pub fn after_probe(around: &mut Surroundings, node: usize) -> Role {
        if around.options.layout != Layout::Cluster {
            return Role::Rival(BTreeMap::new());
        }
        let home = format!("node-{node}");
        let listener = |protocol: &str| Listener {
            protocol: protocol.into(),
            name: "default".into(),
            host: home.clone(),
            port: 1,
        };
        let profile = Profile {
            incarnation: Incarnation { started_ms: around.clock.now().wall_ms, nonce: around.rng.bits() },
            listeners: ["kafka", "rocketmq"].map(listener).into(),
            // A process without its predecessor's lock must wait until the id is vacant.
            lock: if around.rng.percent(90) { home.clone() } else { String::new() },
            pool: if around.options.tests_balance && node == POOL_NODE { POOL.into() } else { String::new() },
            zone: if around.options.zone_cache_bytes > 0 { home.clone() } else { String::new() },
            home,
            ..Profile::default()
        };
        let defaults = Config::new(around.settings.shard_count);
        let balance_window_us = if around.options.tests_balance { WINDOW_US } else { defaults.balance_window_us };
        let config = Config { balance_delay_us: BALANCE_DELAY_US, pin_us: PIN_US, balance_window_us, ..defaults };
        Role::Joining(Box::new(Joining::new(profile, Some(NodeId(node as u32)), config)))
    }

    pub fn machine(&mut self) -> Option<&mut dyn StoreClient> {
        match self {
            Role::Probing(probe) => Some(&mut **probe),
            Role::Joining(joining) => Some(&mut **joining),
            Role::Member(members) => Some(&mut **members),
            Role::Rival(_) => None,
        }
    }

    /// Returns the next role once this role has done its work.
    pub fn poll_next(&mut self, now_us: u64, around: &mut Surroundings, node: usize) -> Option<Result<Role, Exit>> {
        match self {
            Role::Probing(probe) => {
                let verdict = probe.poll_done()?;
                if verdict.is_ok() == around.options.store.ignores_conditions {
                    around.fail(format!("the probe has misjudged the store: {verdict:?}"));
                }
                Some(verdict.map(|()| Role::after_probe(around, node)).or(Err(Exit::StoreRefused)))
            }
            Role::Joining(joining) => {
                Some(joining.poll_joined(now_us)?.map(Box::new).map(Role::Member).or(Err(Exit::IdInUse)))
            }
            Role::Member(members) => members.has_left().then_some(Err(Exit::Stopped)),
            Role::Rival(_) => None,
        }
    }

    pub fn poll_action(&mut self, now_us: u64) -> Option<Action> {
        match self {
            Role::Member(members) => members.poll_action(),
            Role::Rival(claims) => {
                let (&shard, &(_, after)) = claims.iter().find(|(_, (due_us, _))| *due_us <= now_us)?;
                claims.remove(&shard);
                Some(Action::Take { shard, after })
            }
            Role::Probing(_) | Role::Joining(_) => None,
        }
    }

    pub fn handle_closed(&mut self, now_us: u64, shard: ShardId, closed: Closed) {
        match (self, closed) {
            (Role::Member(members), _) => members.handle_closed(now_us, shard, closed),
            // A rival insists until one of its claims has landed.
            (Role::Rival(claims), Closed::Overtaken { epoch, .. }) => drop(claims.insert(shard, (now_us, epoch))),
            _ => {}
        }
    }

    pub fn poll_timeout(&mut self) -> Option<u64> {
        match self {
            Role::Rival(claims) => claims.values().map(|(due_us, _)| *due_us).min(),
            _ => self.machine()?.poll_timeout(),
        }
    }
}
