// SPDX-License-Identifier: Apache-2.0
//! AMQP's clients: where they come in, who they are, and their sessions.
//!
//! Owns: the answers to what a connection asks of its driver: whose password this is, which namespace a vhost is, what the user may do there, and that `guest` is let in
//! from this machine only. Must not know: frames, what a method means.
//!
//! What a user may do is looked up when its vhost is opened, and again whenever anything about users or vhosts has changed: the next command goes by it, and by the
//! vhost's policies (`amqp/policies.rs`).

use super::{Door, Guest, Over, Session};
use crate::access::connection_limits::{self, Full, Place};
use crate::access::logins::{self, GUEST};
use crate::net::accept;
use crate::net::outbox::{Delivery, Outbox};
use crate::net::tls;
use crate::node::Node;
use crate::process::random;
use crate::settings::{Listener, Settings};
use bytes::{Bytes, BytesMut};
use contract::view::ConnectionView;
use head_amqp::connection::{Connection, OpenError, Question};
use kernel::auth::{Access, Principal};
use kernel::{Catalog, Command, Ctx};
use model::{Now, ShardId, Ticket};
use ops::Metrics;
use ops::api::shapes::ListenerShape;
use ops::metrics::Protocol;
use rustls::ServerConfig;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpListener;

/// Longest name that AMQP can say.
const NAME_BYTES_MAX: usize = 255;
/// What a client is told when the node stops, as by RabbitMQ.
const STOPPING: &str = "broker forced connection closure with reason 'shutdown'";

/// A socket that listens.
pub struct AmqpListener {
    socket: TcpListener,
    pub name: String,
    pub address: SocketAddr,
    pub tls: Option<Arc<ServerConfig>>,
    settings: head_amqp::Settings,
    guest_from_anywhere: bool,
}

impl AmqpListener {
    /// Starts to listen.
    ///
    /// # Errors
    /// The address, and why it cannot be listened on.
    pub fn listen(listener: &Listener, settings: &Settings, cluster_id: &str) -> Result<AmqpListener, String> {
        let wrong = |error: io::Error| match error.kind() {
            io::ErrorKind::AddrInUse => format!("{} is taken, perhaps by another AMQP broker", listener.bind),
            _ => format!("cannot listen on {} for AMQP clients: {error}", listener.bind),
        };
        let socket = accept::listen(listener.bind).map_err(wrong)?;
        let address = socket.local_addr().map_err(wrong)?;
        let head = head_amqp::Settings {
            cluster_name: Arc::from(format!("polylog@{cluster_id}")),
            heartbeat_s: settings.amqp_heartbeat_ms.div_ceil(1000) as u16,
            ..head_amqp::Settings::default()
        };
        Ok(AmqpListener {
            socket,
            name: listener.name.clone(),
            address,
            tls: listener.tls.as_ref().map(tls::config).transpose()?,
            settings: head,
            guest_from_anywhere: settings.insecure_allow_anonymous,
        })
    }

    /// For the page about the node.
    pub fn shape(&self) -> ListenerShape {
        ListenerShape {
            name: self.name.clone(),
            protocol: "amqp".to_owned(),
            address: self.address.to_string(),
            advertised: self.address.to_string(),
        }
    }

    /// The socket, and what to do with who comes.
    pub fn into_door(self, node: &Arc<Node>) -> (TcpListener, AmqpDoor) {
        let (settings, guest_from_anywhere) = (Arc::new(self.settings), self.guest_from_anywhere);
        (
            self.socket,
            AmqpDoor {
                listener: (self.name.into(), self.tls.is_some()),
                node: node.clone(),
                settings,
                guest_from_anywhere,
            },
        )
    }
}

/// What is the same for all who come in at one listener.
pub struct AmqpDoor {
    node: Arc<Node>,
    listener: (Arc<str>, bool),
    settings: Arc<head_amqp::Settings>,
    guest_from_anywhere: bool,
}

impl Door for AmqpDoor {
    type Session = AmqpSession;

    fn open(&mut self, guest: &Guest<'_>) -> AmqpSession {
        AmqpSession {
            connection: Connection::new(self.settings.clone(), guest.holder, random::seed(), guest.now),
            node: self.node.clone(),
            listener: self.listener.clone(),
            outbox: guest.outbox.clone(),
            may_be_guest: self.guest_from_anywhere || guest.peer.to_canonical().is_loopback(),
            asked: None,
            access: Arc::default(),
            is_open: false,
            peer: guest.stream.peer_addr().unwrap_or(NOWHERE),
            address: guest.stream.local_addr().unwrap_or(NOWHERE),
            since_ms: guest.now.wall_ms,
            place: None,
            channels_told: 0,
        }
    }
}

/// Stands for the end of a socket that is closed already.
const NOWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// See [`head_amqp::connection`].
pub struct AmqpSession {
    connection: Connection,
    node: Arc<Node>,
    listener: (Arc<str>, bool),
    outbox: Arc<Outbox>,
    may_be_guest: bool,
    /// Whose password is being checked.
    asked: Option<String>,
    /// By which the user's rights were last looked up.
    access: Arc<Access>,
    /// The client is in its vhost.
    is_open: bool,
    peer: SocketAddr,
    address: SocketAddr,
    since_ms: u64,
    /// Among those of its vhost and user.
    place: Option<Place>,
    /// As counted in the node's figures.
    channels_told: u64,
}

impl Drop for AmqpSession {
    fn drop(&mut self) {
        self.node.metrics.amqp_channels.sub(self.channels_told);
    }
}

impl AmqpSession {
    fn look(&self) -> ConnectionView {
        let ctx = self.connection.ctx();
        ConnectionView {
            holder: ctx.holder,
            protocol: "amqp",
            listener: self.listener.0.clone(),
            peer: self.peer,
            local: self.address,
            is_tls: self.listener.1,
            since_ms: self.since_ms,
            user: Some(self.connection.session().user().to_string().into()),
            namespace: ctx.namespace,
            client: self.connection.view(),
        }
    }

    fn answer_questions(&mut self, now: Now, catalog: &Catalog) {
        while let Some(question) = self.connection.poll_question() {
            match question {
                Question::Login(credentials) => {
                    let user = credentials.user.to_string();
                    if user == GUEST && !self.may_be_guest {
                        tracing::info!("{GUEST} is let in from this machine only: make a user for others");
                        self.connection.handle_login(now, None);
                        continue;
                    }
                    match credentials.password {
                        Some(password) => self.check(user, password.0),
                        None => {
                            let is_known = catalog.access.user(&user).is_some();
                            self.asked = Some(user);
                            self.handle_checked(now, is_known);
                        }
                    }
                }
                Question::Open { user, virtual_host } => {
                    let opened = self.open(catalog, &user.to_string(), &virtual_host.to_string());
                    self.is_open = opened.is_ok();
                    self.connection.handle_open(now, catalog, opened);
                }
            }
        }
    }

    fn open(&mut self, catalog: &Catalog, user: &str, vhost: &str) -> Result<model::NamespaceId, OpenError> {
        let access = &catalog.access;
        let namespace = access.namespace(vhost).ok_or(OpenError::NoSuchVhost)?;
        let principal = access.principal(namespace.id, user).ok_or(OpenError::NoAccess)?;
        let limit_of_user = access.user(user).and_then(|account| connection_limits::limit(&account.settings));
        let place = self
            .node
            .connection_limits
            .enter((vhost, connection_limits::limit(&namespace.settings)), (user, limit_of_user));
        self.place = Some(place.map_err(|full| match full {
            Full::Vhost { limit } => OpenError::VhostFull { limit },
            Full::User { limit } => OpenError::UserFull { limit },
        })?);
        self.connection.set_principal(principal);
        self.connection.set_policies(self.node.policies.of(namespace));
        self.access = access.clone();
        Ok(namespace.id)
    }

    /// Lets a password be checked elsewhere; the answer comes as [`Delivery::Checked`].
    fn check(&mut self, user: String, password: Bytes) {
        self.asked = Some(user.clone());
        let (node, outbox) = (self.node.clone(), self.outbox.clone());
        self.node.runtime.spawn(async move {
            let is_right = logins::check(&node, &user, &password).await;
            outbox.tell(Delivery::Checked(is_right));
        });
    }

    fn handle_checked(&mut self, now: Now, is_right: bool) {
        let Some(user) = self.asked.take() else { return };
        // What it may do is known with its vhost.
        let nothing_yet =
            Principal::User(Arc::new(kernel::auth::User { name: Arc::from(user), rights: Arc::default() }));
        self.connection.handle_login(now, is_right.then_some(nothing_yet));
    }

    /// Something about users has changed: this one's rights may have.
    fn look_at_access(&mut self, now: Now, catalog: &Catalog) {
        if !self.is_open || Arc::ptr_eq(&self.access, &catalog.access) {
            return;
        }
        self.access = catalog.access.clone();
        let Ctx { principal: Principal::User(user), namespace, .. } = self.connection.ctx() else { return };
        let (name, namespace) = (user.name.clone(), *namespace);
        if let Some(vhost) = self.access.namespace(&self.connection.session().virtual_host().to_string()) {
            self.connection.set_policies(self.node.policies.of(vhost));
        }
        match self.access.principal(namespace, &name) {
            Some(principal) => self.connection.set_principal(principal),
            None if self.access.user(&name).is_none() => {
                self.connection.handle_forced_close(now, &format!("user '{name}' is deleted"));
            }
            None => self.connection.handle_forced_close(now, "access to the vhost was withdrawn"),
        }
    }
}

impl Session for AmqpSession {
    const PROTOCOL: Protocol = Protocol::Amqp;
    const OUTPUT_AHEAD_BYTES_MAX: usize = 256 * 1024;

    fn ctx(&self) -> &Ctx {
        self.connection.ctx()
    }

    fn handle_vouched(&mut self, name: &str) {
        if name.len() <= NAME_BYTES_MAX {
            self.connection.handle_vouched(name.into());
        }
    }

    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        self.look_at_access(now, catalog);
        self.connection.handle_input(now, catalog, input);
        self.answer_questions(now, catalog);
    }

    fn handle_delivery(&mut self, now: Now, catalog: &Catalog, delivery: Delivery) {
        self.look_at_access(now, catalog);
        match delivery {
            Delivery::Access => {}
            Delivery::Reply(ticket, reply) => self.connection.handle_reply(now, catalog, ticket, reply),
            Delivery::Records(records) => self.connection.handle_deliveries(now, records),
            Delivery::Notice(notice) => self.connection.handle_notice(now, notice),
            Delivery::Checked(is_right) => self.handle_checked(now, is_right),
            // Who asked may have given up.
            Delivery::Look(sender) if self.is_open => drop(sender.send(self.look())),
            Delivery::Look(_) => {}
            Delivery::Close(reason) => self.connection.handle_forced_close(now, &reason),
            Delivery::Wake(watch) => self.connection.handle_wake(now, watch),
        }
        self.answer_questions(now, catalog);
    }

    fn handle_timeout(&mut self, now: Now, _catalog: &Catalog) {
        self.connection.handle_timeout(now);
    }

    fn handle_stop(&mut self, now: Now) -> bool {
        self.connection.handle_forced_close(now, STOPPING);
        true
    }

    fn poll_command(&mut self) -> Option<(ShardId, Ticket, Command)> {
        self.connection.poll_command()
    }

    fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        self.connection.poll_output(now)
    }

    fn poll_over(&self) -> Option<Over> {
        self.connection.poll_close().map(|close| match close.reason.as_str() {
            "closed" => Over::Done,
            reason => Over::Fault(reason.to_owned()),
        })
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.connection.poll_timeout()
    }

    fn wants_input(&self) -> bool {
        self.connection.wants_input()
    }

    fn count_served(&mut self, metrics: &Metrics) -> bool {
        let channels = self.connection.session().channel_count() as u64;
        if channels != self.channels_told {
            metrics.amqp_channels.change(std::mem::replace(&mut self.channels_told, channels), channels);
        }
        self.is_open
    }

    fn arriving_bytes(&self) -> usize {
        self.connection.session().arriving_bytes()
    }

    fn held_bytes(&self) -> usize {
        self.connection.held_bytes()
    }
}
