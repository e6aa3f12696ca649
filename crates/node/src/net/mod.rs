// SPDX-License-Identifier: Apache-2.0
//! Sockets: listeners, connections, TLS and the memory that connections may hold.
//!
//! Must not know: the meaning of requests.

pub mod accept;
pub mod admission;
pub mod busy_poll;
pub mod certificate;
pub mod client_hello;
pub mod connection;
mod deadlines;
pub mod dial;
pub mod driver;
pub mod fanout;
pub mod fetch_memory;
pub mod fetches;
pub mod grpc;
pub mod input;
pub mod linger;
pub mod listener;
pub mod long_steps;
pub mod loops;
pub mod mailbox;
pub mod mailboxes;
mod message_counts;
pub mod proxy;
mod proxy_header;
pub mod published_ports;
mod rates;
pub mod renewal;
pub mod request_memory;
pub mod round;
pub mod tls;
pub mod tls_stream;
pub mod unsent;
pub mod views;
pub mod visitors;
pub mod websocket;
