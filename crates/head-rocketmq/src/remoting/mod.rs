// SPDX-License-Identifier: Apache-2.0
//! The Remoting protocol, which 4.x clients, `rocketmq-client` 5.x, mqadmin and the dashboard speak.
//!
//! `wire/` is the codec, `session.rs` the connection's state, and `verbs/` has one function for each request code.
//! Plain sends bypass the verbs: `appends.rs` gathers those sends into batches.

mod appends;
mod login;
mod output;
mod pushes;
mod readers;
mod refusal;
mod routes;
mod session;
mod verbs;
pub mod wire;

pub use session::Session;
pub use verbs::served;

#[cfg(test)]
mod tests;
