// SPDX-License-Identifier: Apache-2.0
//! A worker's start, its limits, and the tokens with which its children act as users.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// A password or a token, which `Debug` hides.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// The first line on the standard input of `polylog-sql supervised`. The worker ends when that input ends.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Launch {
    /// The worker's name in the list of jobs, unique in the cluster.
    pub name: String,
    pub broker: Addresses,
    /// Admits logins and heartbeats, and nothing else.
    pub token: Secret,
    /// The name of the abstract Unix socket on which the worker takes the broker's queries.
    pub socket: String,
    /// `None` opens no port.
    pub postgres: Option<Postgres>,
    pub limits: Limits,
    /// The folder for spill files. The worker empties the folder at its start.
    pub scratch: PathBuf,
}

/// The way to a broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Addresses {
    /// Such as `http://127.0.0.1:7070`.
    pub api_url: String,
    /// `host:port` of a Kafka listener.
    pub kafka: String,
    pub kafka_uses_tls: bool,
    /// Sends every Kafka request to `kafka`, whichever node leads the partition.
    pub kafka_ignores_leaders: bool,
    /// The authorities to trust, in place of the system's.
    pub ca_file: Option<PathBuf>,
}

/// The listener for PostgreSQL's protocol.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Postgres {
    pub bind: SocketAddr,
    /// PEM files. With both, the listener refuses plaintext from other machines.
    pub tls_certificate: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
}

/// The bounds of one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// The memory of all children. Beyond this size the worker ends its largest session, and starts nothing new.
    pub memory_bytes_max: u64,
    /// The memory of one session or job. Sorts and joins spill at half of this size; a child ends at this size.
    pub child_memory_bytes_max: u64,
    /// The spill files of one session. A query fails beyond this size.
    pub spill_bytes_max: u64,
    /// A query is cancelled after this time.
    pub query_ms_max: u64,
    /// Further sessions are refused.
    pub sessions_max: u32,
    /// Further jobs wait for another worker.
    pub jobs_max: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            memory_bytes_max: 4 << 30,
            child_memory_bytes_max: 1 << 30,
            spill_bytes_max: 10 << 30,
            query_ms_max: 300_000,
            sessions_max: 16,
            jobs_max: 80,
        }
    }
}

/// A longer statement is refused.
pub const STATEMENT_BYTES_MAX: usize = 64 * 1024;

/// A PostgreSQL client's credentials, which a worker exchanges for a token.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlLogin")]
pub struct Login {
    /// The user's name.
    pub user: String,
    /// A password, an access key or a token.
    pub password: Secret,
    /// The database that the client named. Without a name, the user's own namespace applies.
    pub namespace: Option<String>,
    /// The client's address, to which rules and the limit on failed logins apply.
    pub address: IpAddr,
}

/// The right to act as one user in one namespace, for a short time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SqlGrant")]
pub struct Grant {
    /// The user's name.
    pub user: String,
    /// The only namespace that the token opens.
    pub namespace: String,
    /// Works as `Bearer` for HTTP, and through OAUTHBEARER for Kafka.
    pub token: Secret,
    /// The time from now until the token expires. A holder renews the token after a third of this time.
    pub lifetime_ms: u64,
    /// The folder of the namespace's tables, `file:///…` or `s3://…`. The holder's sandbox opens no other tables.
    pub tables_url: Option<String>,
}
