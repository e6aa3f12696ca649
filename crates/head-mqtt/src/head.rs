// SPDX-License-Identifier: Apache-2.0
//! Plugs MQTT into a node.

use crate::coordinator::verb::Verb;
use crate::coordinator::{Sessions, WHICH};
use crate::{Connection, Settings};
use contract::settings::Values;
use contract::{Head, NodeInfo, Peer, Protocol};
use kernel::Command;
use kernel::api::coordinator::Coordinator;
use std::sync::Arc;

/// The configured MQTT head.
#[derive(Clone, Debug, Default)]
pub struct Mqtt {
    pub settings: Arc<Settings>,
    pub node_id: i32,
}

impl Mqtt {
    /// Makes the coordinator of one shard, for a driver that has no [`Values`].
    pub fn coordinator(&self) -> Box<dyn Coordinator> {
        Box::new(Sessions::new(&self.settings))
    }
}

impl Head for Mqtt {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: crate::NAME,
        title: "MQTT",
        origin: crate::ORIGIN,
        settings: Settings::LIST,
        is_example: false,
        start_remark: "MQTT 3.1, 3.1.1 and 5, also over WebSocket",
        try_it: &[
            "mosquitto_pub -L mqtt://{address}/hello -r -m 'it works'",
            "mosquitto_sub -L mqtt://{address}/hello -C 1",
        ],
    };
    type Stream = Connection;

    fn new(values: &Values, node: &NodeInfo) -> Mqtt {
        Mqtt { settings: Arc::new(Settings::from_values(values)), node_id: node.node_id }
    }

    fn coordinators(values: &Values) -> Vec<Box<dyn Coordinator>> {
        vec![Box::new(Sessions::new(&Settings::from_values(values)))]
    }

    fn purge() -> Option<Command> {
        Some(Command::Coordinator { which: WHICH, input: Verb::Purge.encode() })
    }

    fn open(&self, peer: &Peer) -> Connection {
        Connection::new(self.settings.clone(), self.node_id, peer)
    }
}
