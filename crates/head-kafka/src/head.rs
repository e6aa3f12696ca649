// SPDX-License-Identifier: Apache-2.0
//! Plugs Kafka into a node: the sessions, the coordinators and the start lines.

use crate::coordinator;
use crate::session::Session;
use crate::settings::{Declared, PROTOCOL_NAME, Settings, group_settings, session_settings};
use contract::settings::{Conflict, Values};
use contract::{Head, NodeInfo, Peer, Protocol};
use core::net::IpAddr;
use kernel::api::coordinator::Coordinator;
use kernel::api::origin::Origin;
use std::sync::Arc;

/// The Kafka head, configured for one listener.
#[derive(Clone, Debug)]
pub struct Kafka(pub Arc<Settings>);

impl Head for Kafka {
    const PROTOCOL: &'static Protocol = &Protocol {
        name: PROTOCOL_NAME,
        title: "Kafka",
        origin: Origin::VERBATIM,
        settings: Declared::LIST,
        is_example: false,
        start_remark: "clients are told: {advertised}",
        try_it: &[
            "seq 100000 | kcat -P -b {address} -t demo",
            "kcat -C -b {address} -t demo -o beginning -e -q | sha256sum",
            "seq 100000 | sha256sum",
        ],
    };
    type Stream = Session;

    fn new(values: &Values, node: &NodeInfo) -> Kafka {
        Kafka(Arc::new(session_settings(&Declared::from_values(values), values, node)))
    }

    fn reconfigure(&mut self, values: &Values, node: &NodeInfo) {
        self.0 = Arc::new(Settings {
            zone_reads: self.0.zone_reads.clone(),
            metadata_cache: self.0.metadata_cache.clone(),
            ..session_settings(&Declared::from_values(values), values, node)
        });
    }

    fn conflicts(values: &Values) -> Vec<Conflict> {
        let declared = Declared::from_values(values);
        let mut conflicts = Vec::new();
        if declared.group_session_timeout_ms_min > declared.group_session_timeout_ms_max {
            let names = ["kafka.group_session_timeout_ms_min", "kafka.group_session_timeout_ms_max"];
            conflicts.push(Conflict { names, rule: "must not exceed" });
        }
        if declared.consumer_heartbeat_ms >= declared.consumer_session_ms {
            let names = ["kafka.consumer_heartbeat_ms", "kafka.consumer_session_ms"];
            conflicts.push(Conflict { names, rule: "must be shorter than" });
        }
        conflicts
    }

    fn coordinators(values: &Values) -> Vec<Box<dyn Coordinator>> {
        coordinator::machines(&group_settings(&Declared::from_values(values)))
    }

    fn advertise(&mut self, listener: &str, host: &str, port: u16) {
        let settings = Arc::make_mut(&mut self.0);
        settings.listener = listener.into();
        (settings.advertised_host, settings.advertised_port) = (host.into(), port);
    }

    fn unsent_bytes_max(&self) -> usize {
        self.0.unsent_bytes_max
    }

    fn open(&self, peer: &Peer) -> Session {
        let mut session = Session::new(
            self.0.clone(),
            peer.anonymous(),
            client_host(peer.address),
            &peer.memory,
            peer.seed,
            peer.now,
        );
        session.login.is_unauthenticated = peer.requires_credentials;
        session
    }
}

/// Formats an address as Apache Kafka does: `/127.0.0.1`, or all eight groups for IPv6.
fn client_host(peer: IpAddr) -> Arc<str> {
    let host = match peer.to_canonical() {
        IpAddr::V4(address) => format!("/{address}"),
        IpAddr::V6(address) => {
            let groups = address.segments().map(|group| format!("{group:x}"));
            format!("/{}", groups.join(":"))
        }
    };
    Arc::from(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_named_as_apache_kafka_names_them() {
        let written = |address: &str| client_host(address.parse().unwrap());
        assert_eq!(&*written("127.0.0.1"), "/127.0.0.1");
        assert_eq!(&*written("::1"), "/0:0:0:0:0:0:0:1");
        assert_eq!(&*written("fe80::1ff:fe23"), "/fe80:0:0:0:0:0:1ff:fe23");
        assert_eq!(&*written("::ffff:10.1.2.3"), "/10.1.2.3");
    }
}
