// SPDX-License-Identifier: Apache-2.0
//! Authentication for all protocols, and the connection limits of users and vhosts.
//!
//! Must not know: the wire format of a login.

pub mod connection_limits;
mod edits;
pub mod first_users;
pub mod gate;
pub mod jwks;
mod jwt;
pub mod keys;
pub mod login_queue;
pub mod logins;
pub mod operator_token;
pub mod passwords;
pub mod private_file;
mod sasl;
