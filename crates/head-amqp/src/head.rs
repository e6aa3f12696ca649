// SPDX-License-Identifier: Apache-2.0
//! Plugs AMQP into a node: the `amqp.*` settings and the start lines.

use crate::Settings;
use crate::connection::Connection;
use contract::settings::{Kind, SECOND, Values};
use contract::{Head, NodeInfo, Peer, Protocol};
use core::net::SocketAddr;
use std::sync::Arc;

contract::declare_settings! {
    struct Declared;

    bind: Option<SocketAddr> = "amqp.bind", Kind::AddressOrOff, "127.0.0.1:5672", Some(("amqp", "ADDR")),
        "Address of the first AMQP 0-9-1 listener, or off. If unset and the default port is taken, the node starts \
         without AMQP.";
    heartbeat_ms: u64 = "amqp.heartbeat_ms", Kind::Time { min_ms: 0, max_ms: 65_535 * SECOND }, "1m", None,
        "Heartbeat interval offered to AMQP clients, in whole seconds. The client's choice wins. 0 = none.";
}

/// The configured AMQP head.
#[derive(Clone, Debug, Default)]
pub struct Amqp(Arc<Settings>);

impl Head for Amqp {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: "amqp",
        title: "AMQP",
        origin: crate::ORIGIN,
        settings: Declared::LIST,
        is_example: false,
        start_note: "AMQP 0-9-1; by default user guest, password guest, from this machine",
        try_it: &[
            "amqp-declare-queue -u amqp://{address} -d -q hello",
            "amqp-publish -u amqp://{address} -p -r hello -b 'it works'",
            "amqp-get -u amqp://{address} -q hello",
        ],
    };
    type Stream = Connection;

    fn new(values: &Values, node: &NodeInfo) -> Amqp {
        Amqp(Arc::new(Settings {
            cluster_name: format!("polylog@{}", node.cluster_id).into(),
            heartbeat_s: Declared::from_values(values).heartbeat_ms.div_ceil(1000) as u16,
            memory: node.memory.clone(),
            ..Settings::default()
        }))
    }

    fn open(&self, peer: &Peer) -> Connection {
        Connection::new(self.0.clone(), peer.holder, peer.seed, peer.now)
    }
}
