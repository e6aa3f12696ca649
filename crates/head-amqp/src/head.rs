// SPDX-License-Identifier: Apache-2.0
//! Plugs AMQP into a node: the connections and the start lines.

use crate::connection::Connection;
use crate::map::guests::GuestArguments;
use crate::settings::{Declared, Settings};
use crate::traces::Traces;
use contract::arguments::QueueArguments;
use contract::settings::Values;
use contract::{Head, NodeInfo, Peer, Protocol};
use kernel::api::coordinator::Coordinator;
use std::sync::Arc;

/// The configured AMQP head.
#[derive(Clone, Debug, Default)]
pub struct Amqp(Arc<Settings>);

impl Amqp {
    /// The name with which every node of the cluster greets a client.
    pub fn cluster_name(node: &NodeInfo) -> String {
        format!("polylog@{}", node.cluster_id)
    }
}

impl Head for Amqp {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: "amqp",
        title: "AMQP",
        origin: crate::ORIGIN,
        settings: Declared::LIST,
        is_example: false,
        start_remark: "AMQP 0-9-1",
        try_it: &[
            "amqp-declare-queue -u amqp://{address} -d -q hello",
            "amqp-publish -u amqp://{address} -p -r hello -b 'it works'",
            "amqp-get -u amqp://{address} -q hello",
        ],
    };
    type Stream = Connection;

    fn new(values: &Values, node: &NodeInfo) -> Amqp {
        Amqp(Arc::new(Settings {
            cluster_name: Amqp::cluster_name(node).into(),
            heartbeat_s: Declared::from_values(values).heartbeat_ms.div_ceil(1000) as u16,
            ..Settings::default()
        }))
    }

    fn reconfigure(&mut self, values: &Values, node: &NodeInfo) {
        let old = std::mem::replace(self, Amqp::new(values, node));
        Arc::make_mut(&mut self.0).policy_cache = old.0.policy_cache.clone();
    }

    fn coordinators(_values: &Values) -> Vec<Box<dyn Coordinator>> {
        vec![Box::new(Traces)]
    }

    fn queue_arguments() -> Option<Arc<dyn QueueArguments>> {
        Some(Arc::new(GuestArguments::default()))
    }

    fn open(&self, peer: &Peer) -> Connection {
        Connection::new(self.0.clone(), peer.connection, &peer.memory, peer.seed, peer.now)
    }
}
