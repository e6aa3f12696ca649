// SPDX-License-Identifier: Apache-2.0
//! Kafka's clients: where they come in, what they are told of that place, and their sessions.
//!
//! Owns: advertised addresses. Must not know: requests.

use super::{Door, Guest, Over, Session};
use crate::net::accept;
use crate::net::outbox::Delivery;
use crate::net::tls;
use crate::process::random;
use crate::settings::Listener;
use bytes::{Bytes, BytesMut};
use head_kafka::session::{self, Close};
use kernel::auth::Principal;
use kernel::{Catalog, Command, Ctx};
use model::{NamespaceId, Now, ShardId, Ticket};
use ops::Metrics;
use ops::api::shapes::ListenerShape;
use ops::metrics::Protocol;
use rustls::ServerConfig;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpListener;

/// Local addresses for which what clients are told is kept.
const LOCAL_ADDRESSES_MAX: usize = 64;

/// A socket that listens, and what its clients are told.
pub struct KafkaListener {
    pub socket: TcpListener,
    pub name: String,
    pub address: SocketAddr,
    pub tls: Option<Arc<ServerConfig>>,
    settings: head_kafka::Settings,
    /// Clients are told the address that they came to.
    as_reached: bool,
}

impl KafkaListener {
    /// Starts to listen. `template` holds what is the same for all listeners.
    ///
    /// # Errors
    /// The address, and why it cannot be listened on.
    pub fn listen(listener: &Listener, template: &head_kafka::Settings) -> Result<KafkaListener, String> {
        let wrong = |error: io::Error| format!("cannot listen on {} for Kafka clients: {error}", listener.bind);
        let socket = accept::listen(listener.bind).map_err(wrong)?;
        let address = socket.local_addr().map_err(wrong)?;
        let mut settings = template.clone();
        settings.advertised_host = Arc::from(address.ip().to_string());
        settings.advertised_port = address.port();
        if let Some((host, port)) = &listener.advertise {
            settings.advertised_host = Arc::from(host.as_str());
            settings.advertised_port = port.unwrap_or(address.port());
        }
        let as_reached = listener.advertise.is_none() && address.ip().is_unspecified();
        let tls = listener.tls.as_ref().map(tls::config).transpose()?;
        Ok(KafkaListener { socket, name: listener.name.clone(), address, tls, settings, as_reached })
    }

    /// What clients are told, for people.
    pub fn advertised(&self) -> String {
        let host = &self.settings.advertised_host;
        if self.as_reached {
            format!("the address that a client comes to, port {}", self.settings.advertised_port)
        } else if host.contains(':') {
            format!("[{host}]:{}", self.settings.advertised_port)
        } else {
            format!("{host}:{}", self.settings.advertised_port)
        }
    }

    /// For the page about the node.
    pub fn shape(&self) -> ListenerShape {
        ListenerShape {
            name: self.name.clone(),
            protocol: "kafka".to_owned(),
            address: self.address.to_string(),
            advertised: self.advertised(),
        }
    }

    /// The socket, and what to do with who comes.
    pub fn into_door(self) -> (TcpListener, KafkaDoor) {
        let KafkaListener { socket, settings, as_reached, .. } = self;
        (socket, KafkaDoor { settings: Arc::new(settings), as_reached, by_address: HashMap::new() })
    }
}

/// What clients of one listener are told.
pub struct KafkaDoor {
    settings: Arc<head_kafka::Settings>,
    as_reached: bool,
    /// By local address of this machine. A machine may own a whole network (IPv6 prefixes are routed to single hosts): beyond
    /// `LOCAL_ADDRESSES_MAX` they are made anew for each connection.
    by_address: HashMap<IpAddr, Arc<head_kafka::Settings>>,
}

impl KafkaDoor {
    fn told_at(&mut self, reached: IpAddr) -> Arc<head_kafka::Settings> {
        if let Some(told) = self.by_address.get(&reached) {
            return told.clone();
        }
        let mut settings = (*self.settings).clone();
        settings.advertised_host = Arc::from(reached.to_canonical().to_string());
        let told = Arc::new(settings);
        if self.by_address.len() < LOCAL_ADDRESSES_MAX {
            self.by_address.insert(reached, told.clone());
        }
        told
    }
}

impl Door for KafkaDoor {
    type Session = KafkaSession;

    fn open(&mut self, guest: &Guest<'_>) -> KafkaSession {
        let reached = if self.as_reached { guest.stream.local_addr().ok() } else { None };
        let told = match reached {
            None => self.settings.clone(),
            Some(reached) => self.told_at(reached.ip()),
        };
        let ctx = Ctx { principal: Principal::Anonymous, namespace: NamespaceId::DEFAULT, holder: guest.holder };
        let session = session::Session::new(told, ctx, client_host(guest.peer), random::seed(), guest.now);
        KafkaSession { session, close: None }
    }
}

/// An address as Apache Kafka writes it: `/127.0.0.1`, and for version 6 all eight groups without zeros left out.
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

/// See [`head_kafka::session`].
pub struct KafkaSession {
    session: session::Session,
    close: Option<Close>,
}

impl KafkaSession {
    fn note(&mut self, outcome: Result<(), Close>) {
        if let Err(close) = outcome {
            self.close.get_or_insert(close);
        }
    }
}

impl Session for KafkaSession {
    const PROTOCOL: Protocol = Protocol::Kafka;
    // Its answers were asked for.
    const OUTPUT_AHEAD_BYTES_MAX: usize = usize::MAX;

    fn ctx(&self) -> &Ctx {
        self.session.ctx()
    }

    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        let outcome = self.session.handle_input(now, catalog, input);
        self.note(outcome);
    }

    fn handle_delivery(&mut self, now: Now, catalog: &Catalog, delivery: Delivery) {
        match delivery {
            Delivery::Reply(ticket, reply) => self.session.handle_reply(now, catalog, ticket, reply),
            Delivery::Wake(watch) => self.session.handle_wake(now, catalog, watch),
            // It consumes from no queue, and is asked for no password.
            Delivery::Records(_)
            | Delivery::Notice(_)
            | Delivery::Checked(_)
            | Delivery::Access
            | Delivery::Look(_)
            | Delivery::Close(_) => {}
        }
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        let outcome = self.session.handle_timeout(now, catalog);
        self.note(outcome);
    }

    fn handle_stop(&mut self, _now: Now) -> bool {
        false
    }

    fn poll_command(&mut self) -> Option<(ShardId, Ticket, Command)> {
        self.session.poll_command()
    }

    fn poll_output(&mut self, _now: Now) -> Option<Bytes> {
        self.session.poll_output()
    }

    fn poll_over(&self) -> Option<Over> {
        self.close.as_ref().map(|close| Over::Fault(close.reason.clone()))
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.session.poll_timeout()
    }

    fn wants_input(&self) -> bool {
        self.session.wants_input()
    }

    fn count_served(&mut self, metrics: &Metrics) -> bool {
        let mut any = false;
        while let Some(served) = self.session.poll_served() {
            any = true;
            metrics.served(served.api_key, session::api_name(served.api_key), served.error_code, served.took_us);
        }
        any
    }

    fn held_bytes(&self) -> usize {
        self.session.fetched_bytes()
    }

    fn waits_for_others(&self) -> bool {
        self.session.waits_for_others()
    }

    fn hurry(&mut self, now: Now, catalog: &Catalog) {
        self.session.answer_fetch_early(now, catalog);
    }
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

    #[test]
    fn clients_are_told_the_address_they_came_to_and_what_is_kept_of_that_is_bounded() {
        let settings = Arc::new(head_kafka::Settings::default());
        let mut door = KafkaDoor { settings, as_reached: true, by_address: HashMap::new() };
        for number in 0..1000_u16 {
            let reached = IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, number]);
            assert_eq!(*door.told_at(reached).advertised_host, reached.to_string());
        }
        assert_eq!(door.by_address.len(), LOCAL_ADDRESSES_MAX);
        let mapped = IpAddr::from([0, 0, 0, 0, 0, 0xffff, 0xc000, 0x0201]);
        assert_eq!(*door.told_at(mapped).advertised_host, *"192.0.2.1");
    }
}
