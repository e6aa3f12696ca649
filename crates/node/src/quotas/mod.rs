// SPDX-License-Identifier: Apache-2.0
//! Enforces quotas and fair shares for the clients of every protocol.
//!
//! ```text
//! driver -> meter (one connection) -> accounts (one quota, shared by its clients) -> rate
//!                                  -> fairness (one user, limited only under overload) -> rate
//! HTTP   -> request quota (one request)     -> accounts
//! timer  -> rounds (shares by demand, bursts by headroom) -> accounts <- reports of the other nodes
//! ```
//! A request waits for earlier debts, and never for its own cost (`cost.rs`). That cost becomes the debt for which the
//! next request waits, on whichever connection.
//!
//! Must not know: any protocol, sockets, or how operators set quotas.

mod accounts;
pub mod adaptive;
mod cost;
pub mod fairness;
pub mod meter;
pub(crate) mod rate;
mod rate_control;
mod reports;
pub mod request_quota;
pub mod rounds;

use kernel::auth::quotas::Party;

/// The state that the meters of all connections share.
#[derive(Default)]
pub struct Usage {
    accounts: accounts::Accounts,
    pub fairness: fairness::Fairness,
}

impl Usage {
    /// The part of a user's or a namespace's `connections_max` that the other nodes leave to this node.
    pub fn connections_left(&self, party: Party, name: &str, limit: u64) -> u64 {
        limit.saturating_sub(self.accounts.connections_elsewhere(party, name, limit))
    }
}
