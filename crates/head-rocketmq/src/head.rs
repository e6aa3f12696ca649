// SPDX-License-Identifier: Apache-2.0
//! Plugs RocketMQ into a node.

use crate::coordinator::{NUMBER, Registry, Verb};
use crate::grpc;
use crate::remoting::Session;
use crate::settings::{Declared, PROTOCOL_NAME, Settings};
use contract::settings::Values;
use contract::{Head, MachineHead, NodeInfo, Peer, Protocol};
use kernel::Command;
use kernel::api::coordinator::Coordinator;
use std::sync::Arc;

/// The RocketMQ head, configured for one listener.
#[derive(Clone, Debug, Default)]
pub struct RocketMq(pub Arc<Settings>);

impl Head for RocketMq {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: PROTOCOL_NAME,
        title: "RocketMQ",
        origin: crate::ORIGIN,
        settings: Declared::LIST,
        is_example: false,
        start_remark: "name server, broker and gRPC proxy",
        try_it: &[],
    };
    type Stream = Session;

    fn new(values: &Values, node: &NodeInfo) -> RocketMq {
        RocketMq(Arc::new(Settings::new(Declared::from_values(values), node.clone())))
    }

    fn reconfigure(&mut self, values: &Values, _node: &NodeInfo) {
        Arc::make_mut(&mut self.0).declared = Declared::from_values(values);
    }

    fn coordinators(values: &Values) -> Vec<Box<dyn Coordinator>> {
        vec![Box::new(Registry::new(Declared::from_values(values)))]
    }

    fn purge() -> Option<Command> {
        Some(Command::Coordinator { which: NUMBER, input: Verb::Purge.encode(&[]) })
    }

    fn advertise(&mut self, listener: &str, host: &str, port: u16) {
        Arc::make_mut(&mut self.0).advertise(listener, host, port);
    }

    fn open(&self, peer: &Peer) -> Session {
        Session::new(self.0.clone(), peer)
    }
}

impl MachineHead for RocketMq {
    type Machine = grpc::Session;

    fn open_machine(&self, peer: &Peer) -> grpc::Session {
        grpc::Session::new(self.0.clone(), peer)
    }
}
