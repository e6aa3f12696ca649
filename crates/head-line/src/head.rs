// SPDX-License-Identifier: Apache-2.0
//! Plugs the example into a node.

use crate::{Client, Settings};
use contract::settings::Values;
use contract::{Head, MachineHead, NodeInfo, Peer, Protocol};

#[derive(Clone, Debug)]
pub struct Line(pub Settings);

impl Head for Line {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: "line",
        title: "Line",
        origin: kernel::api::origin::Origin::of_head(255),
        settings: Settings::LIST,
        is_example: true,
        start_remark: "an example protocol",
        try_it: &["echo 'AS guest guest NEW demo' | socat - TCP:{address}"],
    };
    type Stream = Client;

    fn new(values: &Values, _node: &NodeInfo) -> Line {
        Line(Settings::from_values(values))
    }

    fn open(&self, peer: &Peer) -> Client {
        Client::new(peer, self.0.calls_max as usize)
    }
}

impl MachineHead for Line {
    type Machine = Client;

    fn open_machine(&self, peer: &Peer) -> Client {
        self.open(peer)
    }
}
