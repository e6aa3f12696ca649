// SPDX-License-Identifier: Apache-2.0
//! Authentication for all protocols, and the connection limits of users and vhosts.
//!
//! Must not know: the wire format of a login.

pub mod connection_limits;
pub mod gate;
pub mod login_queue;
pub mod logins;
pub mod passwords;
mod sasl;
