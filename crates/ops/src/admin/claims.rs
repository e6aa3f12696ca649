// SPDX-License-Identifier: Apache-2.0
//! The contents of a SQL grant. `grants.rs` issues grants, and the node signs and verifies them.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The protocol under which the log names the holder of a grant.
pub const PROTOCOL: &str = "sql";

/// The signed part of a grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub user: String,
    pub namespace: String,
    /// A later namespace of the same name has another id.
    pub namespace_id: u64,
    /// Rules with a source compare this address, in place of the worker's.
    pub address: IpAddr,
    /// In Unix milliseconds.
    pub expires_at_ms: u64,
    pub basis: Basis,
    /// The text of the login's entitlements. A job has none, and acts with its owner's leases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entitlements: Option<String>,
}

/// The user for whom a grant is issued.
#[derive(Clone, Debug)]
pub struct Grantee {
    pub user: std::sync::Arc<str>,
    pub entitlements: Option<kernel::auth::Entitlements>,
    pub basis: Basis,
}

/// The reason for a grant, which decides how the grant ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Basis {
    /// The holder renews the grant until the user's password changes.
    Password,
    /// An access key or a token. Any change of the user's keys ends the grant, and so does this Unix millisecond.
    Key { ends_at_ms: u64 },
    /// The holder cannot renew the grant. Only a heartbeat brings the next grant.
    Job,
}
