// SPDX-License-Identifier: Apache-2.0
//! The nodes that a route names, and the role of each node.
//!
//! Every node serves every queue, so a queue id means the same partition under every broker name. Producers see the
//! writable queues of a route and consumers see the readable ones, which gives each side its own way to several nodes:
//! ```text
//! broker-a          queues 0..n, readable and writable   id 0: the first node; id N + 1: node N, for pulls
//! broker-a-node-N   queues 0..n, only writable           id 0: node N, a *deputy*
//! ```
//! A producer retries a failed send under another broker name. A consumer pulls from the id that its last pull named.
//!
//! Invariants:
//! 1. Only `broker-a` has readable queues, so no offset, lock or receipt depends on the nodes.
//! 2. All names have equally many queues. A selector that takes a key modulo the number of queues thus reaches the same
//!    partition, however many nodes live.
//! 3. The addresses of a name do not depend on the topic, because a client keeps one table for all topics.
//!
//! Must not know: the layout of any response.

use crate::settings::{PROTOCOL_NAME, Settings};
use crate::topics::{DEAD_LETTER_PREFIX, RETRY_PREFIX, Topic};
use core::net::SocketAddr;
use kernel::Catalog;
use model::format::Format;
use model::nodes::{Advertised, NodeEntry, NodeTable};
use model::{NamespaceId, NodeId, ShardId};

/// The id of a broker's master.
pub(super) const MASTER_ID: u64 = 0;

/// The routes of one namespace, for the clients of one listener.
#[derive(Clone, Copy)]
pub(super) struct Routes<'a> {
    settings: &'a Settings,
    table: &'a NodeTable,
    /// `None` outside a cluster, and if no node stays.
    first: Option<Entrance<'a>>,
    /// The number of further nodes that a route may name.
    others_max: usize,
}

/// A node that a route may name.
#[derive(Clone, Copy)]
pub(super) struct Entrance<'a> {
    node: &'a NodeEntry,
    at: &'a Advertised,
}

/// The address in a namespace's offset ids. Every node names the first node, so a producer and a consumer see one id.
///
/// An id has no room for a host name. If the first node advertises a name, each node therefore gives its own address.
pub(super) fn store_host(settings: &Settings, catalog: &Catalog, namespace: NamespaceId) -> SocketAddr {
    let routes = catalog.nodes().is_cluster().then(|| Routes::new(settings, catalog, catalog.home_shard(namespace)));
    let first = routes.filter(|routes| routes.others_max > 0).and_then(|routes| routes.first);
    let literal = first.and_then(|Entrance { at, .. }| Some(SocketAddr::new(at.host.parse().ok()?, at.port)));
    literal.unwrap_or(settings.store_host)
}

impl<'a> Routes<'a> {
    /// The home shard's owner comes first, which saves the most hops.
    pub fn new(settings: &'a Settings, catalog: &'a Catalog, home_shard: ShardId) -> Routes<'a> {
        let table = &**catalog.nodes();
        let entrance = |node| Entrance::of(node, settings);
        let first =
            table.owner(home_shard).into_iter().chain(table.node(table.local)).chain(&table.nodes).find_map(entrance);
        // An address that several nodes share is a load balancer, which spreads the clients by itself.
        let is_balanced =
            |first: Entrance<'_>| table.nodes.iter().filter_map(entrance).any(|other| other.shares_address(first));
        // A node of an earlier format would repeat the first node's answers to searches.
        let spreads = first.is_some_and(|first| !is_balanced(first)) && catalog.format().allows(Format::V4);
        let others_max = if spreads { settings.declared.route_nodes_max as usize - 1 } else { 0 };
        Routes { settings, table, first, others_max }
    }

    /// The `host:port` of the master of `broker-a`.
    pub fn first_address(self) -> String {
        self.first.map_or_else(|| self.settings.address.clone(), |first| self.address(first))
    }

    pub fn address(self, Entrance { node, at }: Entrance<'_>) -> String {
        match node.id == self.table.local {
            true => self.settings.address.clone(),
            false if at.host.contains(':') => format!("[{}]:{}", at.host, at.port),
            false => format!("{}:{}", at.host, at.port),
        }
    }

    pub fn name(self, deputy: Entrance<'_>) -> String {
        format!("{}-node-{}", self.settings.broker_name, deputy.node.id.0)
    }

    /// The staying nodes besides the first. The list starts behind the first node, so namespaces use different nodes.
    pub fn others(self) -> impl Iterator<Item = Entrance<'a>> {
        let first = self.first.filter(|_| self.others_max > 0);
        let at = first.and_then(|first| self.table.nodes.iter().position(|node| node.id == first.node.id));
        let (behind, before) = at.map(|at| (&self.table.nodes[at + 1..], &self.table.nodes[..at])).unwrap_or_default();
        behind.iter().chain(before).filter_map(move |node| Entrance::of(node, self.settings))
    }

    /// The further addresses of `broker-a`, from which consumers pull.
    pub fn replicas(self) -> impl Iterator<Item = Entrance<'a>> {
        self.others().take(self.others_max)
    }

    /// The id under which a consumer reaches the owner of `shard`, or else the master's id.
    pub fn puller_id(self, shard: ShardId) -> u64 {
        let owner = self.table.owner(shard).map(|owner| owner.id);
        self.replicas().find(|replica| Some(replica.node.id) == owner).map_or(MASTER_ID, Entrance::replica_id)
    }

    /// The nodes that take a topic's sends under names of their own. `None` stands for a topic that is not stored.
    ///
    /// An ordered topic keeps one list of queues, whichever selector its producers use. Tools add up the stats of
    /// all brokers in the route of a group's topic.
    pub fn deputies(self, topic: Option<&Topic>) -> impl Iterator<Item = Entrance<'a>> + use<'a> {
        let has_one_name = topic.is_some_and(|topic| {
            let is_of_group = [RETRY_PREFIX, DEAD_LETTER_PREFIX].iter().any(|prefix| topic.name().starts_with(prefix));
            is_of_group || topic.shape.is_ordered || topic.message_type() == "FIFO"
        });
        let pool = self.pool_of(topic);
        self.others().filter(move |other| other.pool() == pool).take(if has_one_name { 0 } else { self.others_max })
    }

    /// False if the topic has machines of its own, and deputies there take all sends.
    pub fn first_takes_sends(self, topic: Option<&Topic>) -> bool {
        self.first.is_none_or(|first| first.pool() == self.pool_of(topic)) || self.deputies(topic).next().is_none()
    }

    /// True if this node must leave a search or a rate to the first node. Tools ask all brokers and join the answers.
    pub fn is_deputy(self, topic: &Topic) -> bool {
        self.deputies(Some(topic)).any(|deputy| deputy.node.id == self.table.local)
    }

    /// The pool of the nodes that serve the topic.
    fn pool_of(self, topic: Option<&Topic>) -> Option<&'a str> {
        let owner = topic.and_then(|topic| topic.stored.find_map(|at| self.table.owner(at.shard)));
        owner.or(self.first.map(|first| first.node))?.pool.as_deref()
    }
}

impl<'a> Entrance<'a> {
    /// A client keeps a route for 30 s, so a leaving node is no entrance.
    fn of(node: &'a NodeEntry, settings: &Settings) -> Option<Entrance<'a>> {
        let at = node.address(PROTOCOL_NAME, &settings.listener).filter(|_| !node.is_leaving)?;
        Some(Entrance { node, at })
    }

    /// The node's id among the addresses of `broker-a`.
    pub fn replica_id(self) -> u64 {
        let NodeId(id) = self.node.id;
        u64::from(id) + 1
    }

    fn pool(self) -> Option<&'a str> {
        self.node.pool.as_deref()
    }

    fn shares_address(self, other: Entrance<'_>) -> bool {
        self.node.id != other.node.id && (&self.at.host, self.at.port) == (&other.at.host, other.at.port)
    }
}
