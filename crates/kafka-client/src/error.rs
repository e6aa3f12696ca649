// SPDX-License-Identifier: Apache-2.0
//! The errors of a client. Their texts state facts, and leave advice to the caller.

use kafka_wire::error_names::name_of;
use kafka_wire::{ApiKey, ErrorCode};
use std::fmt;
use std::time::Duration;

/// The reason that a client call failed.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientError {
    /// No connection came about.
    Unreachable { server: String, why: String },
    /// An open connection failed or was closed.
    Lost { server: String, why: String },
    /// One side refused the other side's certificate or TLS messages.
    Tls { server: String, why: rustls::Error },
    /// The client sent plaintext to a listener for TLS.
    NeedsTls { server: String },
    /// The client ended a SASL exchange. A wrong password is [`ClientError::Refused`] instead.
    Login { why: String },
    /// The request timed out.
    Silent { server: String, what: ApiKey, waited: Duration },
    /// Broker and client have no common version of this API.
    Unsupported { server: String, what: ApiKey },
    /// The response is malformed or too large.
    Malformed { server: String, what: ApiKey, why: String },
    /// The partition has no leader at the moment.
    NoLeader { what: String },
    /// The broker returned an error code.
    Refused { what: String, error_code: i16, message: Option<String> },
    /// The topic does not exist.
    NoTopic { name: String },
    /// A batch has a bad checksum or cannot be decoded.
    Damaged { topic: String, partition: i32, offset: i64, why: String },
    /// The caller's flag ended a wait.
    Cancelled,
}

impl ClientError {
    pub(crate) fn refused(what: impl Into<String>, error_code: i16) -> ClientError {
        ClientError::Refused { what: what.into(), error_code, message: None }
    }

    pub(crate) fn malformed(server: &str, what: ApiKey, why: impl fmt::Display) -> ClientError {
        ClientError::Malformed { server: server.to_owned(), what, why: why.to_string() }
    }

    /// Whether the caller must reconnect.
    pub fn is_lost_connection(&self) -> bool {
        use ClientError::{Lost, NoLeader, Silent, Unreachable};
        matches!(self, Unreachable { .. } | Lost { .. } | Silent { .. } | NoLeader { .. })
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientError::Unreachable { server, why } => write!(f, "cannot reach a broker at {server}: {why}"),
            ClientError::Lost { server, why } => write!(f, "lost the connection to {server}: {why}"),
            ClientError::Tls { server, why } => write!(f, "TLS with {server} failed: {why}"),
            ClientError::NeedsTls { server } => write!(f, "the listener at {server} needs TLS"),
            ClientError::Login { why } => write!(f, "login: {why}"),
            ClientError::Silent { server, what, waited } => {
                write!(f, "the broker at {server} did not answer {what:?} within {} s", waited.as_secs_f64())
            }
            ClientError::Unsupported { server, what } => {
                write!(f, "the broker at {server} does not support {what:?}")
            }
            ClientError::Malformed { server, what, why } => {
                write!(f, "invalid {what:?} response from {server}: {why}")
            }
            ClientError::NoLeader { what } => write!(f, "{what} has no leader now; try again later"),
            ClientError::Refused { what, error_code, message } => {
                write!(f, "{what}: {}", name_of(*error_code))?;
                match message {
                    Some(message) => write!(f, ": {message}"),
                    None => Ok(()),
                }
            }
            ClientError::NoTopic { name } => write!(f, "there is no topic {name:?}"),
            ClientError::Damaged { topic, partition, offset, why } => {
                write!(f, "the batch at offset {offset} of {topic}-{partition} cannot be read: {why}")
            }
            ClientError::Cancelled => f.write_str("cancelled"),
        }
    }
}

impl std::error::Error for ClientError {}

/// Whether an error code means success.
pub(crate) fn is_ok(error_code: i16) -> bool {
    error_code == ErrorCode::None.number()
}
