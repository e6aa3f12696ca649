// SPDX-License-Identifier: Apache-2.0
//! Plugs HTTP into a node.

use crate::sqs::Sequencer;
use crate::{Session, Settings};
use contract::settings::Values;
use contract::{Head, NodeInfo, Peer, Protocol};
use kernel::api::coordinator::Coordinator;
use std::sync::Arc;

/// The configured HTTP head.
#[derive(Clone, Debug, Default)]
pub struct Web {
    pub settings: Arc<Settings>,
    pub node: Arc<NodeInfo>,
}

impl Head for Web {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: crate::NAME,
        title: "Web",
        origin: crate::ORIGIN,
        settings: Settings::LIST,
        is_example: false,
        start_remark: "messages over HTTP, CloudEvents and SQS",
        try_it: &[
            "curl -d 'it works' http://{address}/topics/greetings",
            "curl -X POST 'http://{address}/topics/greetings/groups/demo/receive?count=10'",
        ],
    };
    type Stream = Session;

    fn new(values: &Values, node: &NodeInfo) -> Web {
        Web { settings: Arc::new(Settings::from_values(values)), node: Arc::new(node.clone()) }
    }

    fn coordinators(_values: &Values) -> Vec<Box<dyn Coordinator>> {
        vec![Box::<Sequencer>::default()]
    }

    fn open(&self, peer: &Peer) -> Session {
        Session::new(self.settings.clone(), self.node.clone(), peer)
    }
}
