// SPDX-License-Identifier: Apache-2.0
//! The contract between a protocol head and its drivers, the node and the simulator.
//!
//! A head implements these traits itself, so both drivers run the same code:
//! - [`Head`] describes the protocol, reads its settings and opens a session for each client.
//! - [`Session`] is the side of a client's state machine that faces the broker.
//! - [`Stream`] and [`Machine`] are the two layers that face the client: bytes, or decoded requests.
//! - [`service::Service`] is a session without a client.
//!
//! [`tasks`] lets a head write a request of several commands as one `async fn`.
//! `docs/internals/adding-a-protocol.md` walks through an example.
//!
//! Must not know: any head, and any socket, clock, thread or random source.

pub mod arguments;
pub mod cloud_event;
mod flow;
pub mod grpc;
mod head;
pub mod hosts;
pub mod inbound;
pub mod login;
pub mod memory;
pub mod numbers;
mod outage;
mod redirects;
pub mod redrives;
mod request_ids;
pub mod service;
mod session;
pub mod settings;
pub mod sns;
pub mod support;
pub mod tasks;
pub mod users;
pub mod view;

pub use flow::Flow;
pub use head::{Head, MachineHead, NodeInfo, Peer, Protocol, Volume};
pub use outage::{IN_DOUBT, is_outage, site_refusal};
pub use redirects::Redirects;
pub use request_ids::RequestIds;
pub use session::{Activity, CallId, Close, Event, Limits, Machine, Part, Served, Session, Stream, Submission};
