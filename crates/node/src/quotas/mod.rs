// SPDX-License-Identifier: Apache-2.0
//! Enforces quotas and fair shares for the clients of every protocol.
//!
//! ```text
//! driver -> meter (one connection) -> accounts (one quota, shared by its clients) -> rate
//!                                  -> fairness (one user, limited only under overload) -> rate
//! ```
//! The node serves a request first and charges its cost afterwards. A client in debt then waits until the debt is paid.
//! A rate therefore never refuses or loses anything.
//!
//! Must not know: any protocol, sockets, or how operators set quotas.

mod accounts;
pub mod fairness;
pub mod meter;
mod rate;

/// The state that the meters of all connections share.
#[derive(Default)]
pub struct Usage {
    accounts: accounts::Accounts,
    pub fairness: fairness::Fairness,
}
