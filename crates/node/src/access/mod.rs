// SPDX-License-Identifier: Apache-2.0
//! Authentication for all protocols, and the connection limits of users and vhosts.
//!
//! Must not know: the wire format of a login.

pub mod attempt;
pub mod authentication;
pub mod backend;
mod cache;
pub mod certificates;
pub mod changes;
pub mod connection_limits;
mod edits;
pub mod failures;
pub mod first_users;
pub mod gate;
pub mod grants;
mod inbound;
pub mod leases;
pub mod login_queue;
pub mod logins;
pub mod mapping_rules;
pub mod oidc;
mod password_check;
mod redrives;
mod replays;
mod sasl;
pub mod sessions;
mod sns;
