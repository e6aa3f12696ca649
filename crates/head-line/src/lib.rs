// SPDX-License-Identifier: Apache-2.0
//! An example head: publish and subscribe by lines. `docs/internals/adding-a-protocol.md` is its guide.

mod client;
pub mod wire;

pub use client::Client;

use contract::settings::{Kind, Values};
use contract::{Head, MachineHead, NodeInfo, Peer, Protocol};

contract::declare_settings! {
    pub struct Line;

    bind: Option<core::net::SocketAddr> = "line.bind", Kind::AddressOrOff, "off", None,
        "The address for clients of the example protocol.";
    calls_max: u64 = "line.calls_max", Kind::Count { min: 1, max: 1_000 }, "64", None,
        "Open calls of one client. The broker refuses further calls.";
}

impl Head for Line {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: "line",
        title: "Line",
        origin: kernel::origin::Origin::of_head(255),
        settings: Line::LIST,
        is_example: true,
        start_note: "an example protocol",
        try_it: &["echo 'AS guest guest NEW demo' | socat - TCP:{address}"],
    };
    type Stream = Client;

    fn new(values: &Values, _node: &NodeInfo) -> Line {
        Line::from_values(values)
    }

    fn open(&self, peer: &Peer) -> Client {
        Client::new(peer, self.calls_max as usize)
    }
}

impl MachineHead for Line {
    type Machine = Client;

    fn open_machine(&self, peer: &Peer) -> Client {
        self.open(peer)
    }
}
