// SPDX-License-Identifier: Apache-2.0
//! A protocol as the node sees it before any client connects: name, settings, listeners and coordinators.
//!
//! Must not know: how the node binds sockets, loads certificates or prints its start lines.

use crate::arguments::QueueArguments;
use crate::memory::ClientMemory;
use crate::session::{Machine, Stream};
use crate::settings::{Conflict, Declaration, Values};
use core::net::{IpAddr, Ipv4Addr};
use kernel::api::coordinator::Coordinator;
use kernel::api::origin::Origin;
use kernel::{Command, Ctx};
use model::{ConnectionId, Now};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

/// The static description of a protocol.
#[derive(Debug)]
pub struct Protocol {
    /// Lowercase name: the section of its settings, the label of its metrics and its key in the ready line.
    pub name: &'static str,
    /// The name in sentences.
    pub title: &'static str,
    /// Marks the records that the head writes. A test of the node checks that no two protocols share an origin.
    pub origin: Origin,
    /// The head's settings, each named `<name>.<key>`. The node itself reads five keys:
    /// - `bind` (required) is the default listener. If its kind allows `off`, a taken default port only causes a
    ///   warning.
    /// - `advertise` (optional) is the address for [`Head::advertise`].
    /// - `grpc_bind` (optional) is a second default listener. With this key, every listener of the protocol offers TLS
    ///   for HTTP/2, if need be with a self-signed certificate.
    /// - `admit_unknown_users` (optional) lets an unknown user name count as no credentials.
    /// - `stop_delay_ms` (optional) is the time that clients need to learn that a node of a cluster is leaving.
    ///
    /// Every protocol gets further listeners and TLS through `[[<name>.listener]]` in the settings file.
    pub settings: &'static [Declaration],
    /// True keeps the protocol out of `polylog settings` and `deploy/`.
    pub is_example: bool,
    /// Printed at start after each listener's address. The node fills in `{advertised}`.
    pub start_remark: &'static str,
    /// Shell commands printed at start under "Try it". The node fills in `{address}`.
    pub try_it: &'static [&'static str],
}

impl Protocol {
    /// Finds the declaration of `<name>.<key>`.
    pub fn setting(&self, key: &str) -> Option<&'static Declaration> {
        self.settings.iter().find(|setting| setting.name.split_once('.') == Some((self.name, key)))
    }
}

/// A configured protocol. The node makes one head and clones it for each listener.
pub trait Head: Clone + Send + Sync + 'static {
    const PROTOCOL: &'static Protocol;
    type Stream: Stream;

    /// `values` holds the node's settings and those of [`Protocol::settings`], already validated.
    fn new(values: &Values, node: &NodeInfo) -> Self;

    /// Takes a new revision of the live settings, for the sessions that open from now on. [`Head::advertise`] follows.
    ///
    /// A head whose sessions share state must override this method and keep that state.
    fn reconfigure(&mut self, values: &Values, node: &NodeInfo) {
        *self = Self::new(values, node);
    }

    /// The rules between two of the head's settings that `values` break. The node refuses such central values.
    fn conflicts(_values: &Values) -> Vec<Conflict> {
        Vec::new()
    }

    /// Makes the head's cross-connection state machines for one shard. [`crate::numbers`] assigns their numbers.
    ///
    /// The node calls this even if the protocol has no listener, because the log may hold their key-value pairs.
    fn coordinators(_values: &Values) -> Vec<Box<dyn Coordinator>> {
        Vec::new()
    }

    /// The command that makes the head's coordinators forget a namespace. The node sends it to delete the namespace.
    fn purge() -> Option<Command> {
        None
    }

    /// The head that defines the arguments of queues lends them to the others: see [`NodeInfo::queue_arguments`].
    fn queue_arguments() -> Option<Arc<dyn QueueArguments>> {
        None
    }

    /// Sets the name of this clone's listener, and the address that its sessions tell their clients to connect to.
    fn advertise(&mut self, _listener: &str, _host: &str, _port: u16) {}

    /// The driver stops reading from a client while more than this many bytes wait for its socket.
    ///
    /// The default suits a stream that bounds its output through [`Stream::OUTPUT_AHEAD_BYTES_MAX`].
    fn unsent_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Opens the session of a new connection.
    fn open(&self, peer: &Peer) -> Self::Stream;
}

/// A head that also takes requests which a transport has already decoded.
pub trait MachineHead: Head {
    type Machine: Machine;

    /// Opens the session of a new client.
    fn open_machine(&self, peer: &Peer) -> Self::Machine;
}

/// A client that has just arrived.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The kernel's id for this client.
    pub connection: ConnectionId,
    pub address: IpAddr,
    /// The client's own port, or 0.
    pub port: u16,
    /// The port of the listener that the client has reached.
    pub local_port: u16,
    /// True if the listener serves only TLS.
    pub is_encrypted: bool,
    /// True if the node refuses `Proof::Absent` from this client, unless the client shows a certificate.
    pub requires_credentials: bool,
    /// Seeds every random name and id of the session.
    pub seed: u64,
    pub now: Now,
    /// Pays for all state that the client can make its session grow, and counts the work of its turn.
    pub memory: ClientMemory,
}

impl Peer {
    /// A client on the broker's own machine, without limits on memory and work.
    pub fn local(connection: ConnectionId, seed: u64, now: Now) -> Peer {
        let memory = ClientMemory::default();
        Peer {
            connection,
            address: Ipv4Addr::LOCALHOST.into(),
            port: 0,
            local_port: 0,
            is_encrypted: false,
            requires_credentials: false,
            seed,
            now,
            memory,
        }
    }

    /// The context before any login: without any right.
    pub fn anonymous(&self) -> Ctx {
        crate::login::nobody(self.connection)
    }
}

/// Facts about the node that protocols report to their clients.
#[derive(Clone, Debug, Default)]
pub struct NodeInfo {
    pub cluster_id: Arc<str>,
    pub node_id: i32,
    /// The absolute data directory, or the storage mode if the node keeps no files.
    pub location: Arc<str>,
    pub volume: Arc<Volume>,
    /// Old records move to an object store, or all records live there.
    pub has_bucket: bool,
    /// The start of the process, in milliseconds since 1970.
    pub started_ms: u64,
    /// The storage is encrypted at rest.
    pub is_encrypted_at_rest: bool,
    /// The value in effect of `memory.fetch_bytes_max`. `None` if the driver has no such budget.
    pub fetch_memory_bytes_max: Option<u64>,
    /// `None` if no head of the node defines the arguments of queues.
    pub queue_arguments: Option<Arc<dyn QueueArguments>>,
}

/// The size of the data volume, which the driver updates. Negative means unknown.
#[derive(Debug)]
pub struct Volume {
    pub total_bytes: AtomicI64,
    pub usable_bytes: AtomicI64,
    /// Blocks that the file system reserves are neither used nor usable.
    pub used_bytes: AtomicI64,
}

impl Default for Volume {
    fn default() -> Volume {
        Volume { total_bytes: AtomicI64::new(-1), usable_bytes: AtomicI64::new(-1), used_bytes: AtomicI64::new(-1) }
    }
}
