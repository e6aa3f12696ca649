// SPDX-License-Identifier: Apache-2.0
//! The route cache, and interned sets of destination queues.
//!
//! Owns: set ids and cached routes.
//! Must not know: how a route is computed.
//!
//! Routes that depend only on the key are cached until the routing version changes. Sets survive version changes,
//! because most changes leave most sets intact. Set ids are volatile and never reused.
//!
//! The latest `WIDE_MAX` wide routes outlive their version and are patched (`patch.rs`), because subscribers come and
//! go between any two messages of a large fleet.
//!
//! Bounds: the routes are cleared at `ROUTES_MAX` routes or `ROUTES_BYTES_MAX` of keys. Routes and sets are cleared at
//! `SETS_MAX` sets or `SETS_BYTES_MAX`.

use crate::routing::{Message, RouteError, Router};
use foldhash::fast::FixedState;
use hashbrown::{Equivalent, HashMap};
use model::{PartitionId, TopicId};
use std::collections::VecDeque;
use std::sync::Arc;

const ROUTES_MAX: usize = 16_384;
const ROUTES_BYTES_MAX: usize = 4 * 1024 * 1024;
const SETS_MAX: usize = 65_536;
const SETS_BYTES_MAX: usize = 16 * 1024 * 1024;
const WIDE_MAX: usize = 8;
const WIDE_QUEUES_MIN: usize = 1_024;

/// A route to many queues, as of one routing version.
#[derive(Debug)]
struct WideRoute {
    key: Box<[u8]>,
    /// The visited topics, starting with the topic of the publish.
    topics: Vec<TopicId>,
    version: u64,
    set: Arc<Set>,
}

/// The destination queues of a message.
#[derive(Debug, PartialEq, Eq)]
pub struct Set {
    pub id: u64,
    /// Sorted and unique. Empty for an unroutable message.
    pub queues: Box<[PartitionId]>,
}

#[derive(Hash)]
struct RouteKey<'a>(TopicId, &'a [u8]);

impl Equivalent<(TopicId, Box<[u8]>)> for RouteKey<'_> {
    fn equivalent(&self, key: &(TopicId, Box<[u8]>)) -> bool {
        self.0 == key.0 && *self.1 == *key.1
    }
}

/// Caches routes and interns their destination sets.
#[derive(Debug)]
pub struct Destinations {
    version: u64,
    routes: HashMap<(TopicId, Box<[u8]>), Arc<Set>, FixedState>,
    routes_bytes: usize,
    sets: HashMap<Box<[PartitionId]>, Arc<Set>, FixedState>,
    sets_bytes: usize,
    wide: VecDeque<WideRoute>,
    id_next: u64,
}

impl Default for Destinations {
    fn default() -> Destinations {
        Destinations {
            version: 0,
            routes: HashMap::with_hasher(FixedState::with_seed(0)),
            routes_bytes: 0,
            sets: HashMap::with_hasher(FixedState::with_seed(0)),
            sets_bytes: 0,
            wide: VecDeque::new(),
            id_next: 0,
        }
    }
}

impl Destinations {
    /// A cached [`Router::route`].
    pub fn route(&mut self, router: &Router, topic: TopicId, message: &Message<'_>) -> Result<Arc<Set>, RouteError> {
        if self.version != router.version() {
            self.forget_routes();
            self.version = router.version();
        }
        let [key] = message.keys else {
            let routed = router.route(topic, message)?;
            return Ok(self.set(&routed.queues));
        };
        if let Some(set) = self.routes.get(&RouteKey(topic, key)) {
            return Ok(set.clone());
        }
        if let Some(set) = self.patched(router, topic, message) {
            return Ok(set);
        }
        let routed = router.route(topic, message)?;
        let set = self.set(&routed.queues);
        if routed.by_key_alone {
            if set.queues.len() >= WIDE_QUEUES_MIN {
                let key = (*key).into();
                let version = self.version;
                self.wide.truncate(WIDE_MAX - 1);
                self.wide.push_front(WideRoute { key, topics: routed.topics, version, set: set.clone() });
            }
            if self.routes.len() >= ROUTES_MAX || self.routes_bytes + key.len() > ROUTES_BYTES_MAX {
                self.forget_routes();
            }
            if key.len() <= ROUTES_BYTES_MAX {
                self.routes_bytes += key.len();
                self.routes.insert((topic, (*key).into()), set.clone());
            }
        }
        Ok(set)
    }

    /// Updates the wide route of this key. Forgets a route that cannot be patched.
    fn patched(&mut self, router: &Router, topic: TopicId, message: &Message<'_>) -> Option<Arc<Set>> {
        let at =
            self.wide.iter().position(|wide| wide.topics.first() == Some(&topic) && message.keys == [&*wide.key])?;
        let mut wide = self.wide.remove(at)?;
        if wide.version != self.version {
            let queues = router.patch(wide.version, &wide.topics, &wide.set.queues, message)?;
            self.id_next += 1;
            (wide.version, wide.set) = (self.version, Arc::new(Set { id: self.id_next, queues: queues.into() }));
        }
        let set = wide.set.clone();
        self.wide.push_front(wide);
        Some(set)
    }

    fn forget_routes(&mut self) {
        self.routes.clear();
        self.routes_bytes = 0;
    }

    /// Interns a set of queues, which must be sorted and unique.
    pub fn set(&mut self, queues: &[PartitionId]) -> Arc<Set> {
        if let Some(set) = self.sets.get(queues) {
            return set.clone();
        }
        if self.sets.len() >= SETS_MAX || self.sets_bytes >= SETS_BYTES_MAX {
            self.forget_routes();
            self.sets.clear();
            self.sets_bytes = 0;
        }
        // The table holds the queues in its key and in its value.
        self.sets_bytes += 2 * size_of_val(queues);
        self.id_next += 1;
        let set = Arc::new(Set { id: self.id_next, queues: queues.into() });
        self.sets.insert(queues.into(), set.clone());
        set
    }
}
