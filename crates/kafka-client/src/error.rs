// SPDX-License-Identifier: Apache-2.0
//! Client errors, and the names of Kafka's error codes.
//!
//! Owns: the name and retriability of each error code that a client may receive.

use head_kafka::wire::error_names::name_of;
use head_kafka::wire::{ApiKey, Malformed};
use std::fmt;
use std::time::Duration;

/// The reason that a client call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientError {
    /// The connection failed or was closed.
    Unreachable { server: String, why: String },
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
    /// The resource does not exist. `nearest` suggests a similar name.
    NotFound { what: &'static str, name: String, nearest: Option<String> },
    /// A batch has a bad checksum or cannot be decoded.
    Damaged { topic: String, partition: i32, offset: i64, why: String },
    /// The user pressed Ctrl-C during a wait.
    Interrupted,
}

impl ClientError {
    pub fn refused(what: impl Into<String>, error_code: i16) -> ClientError {
        ClientError::Refused { what: what.into(), error_code, message: None }
    }

    pub fn malformed(server: &str, what: ApiKey, why: Malformed) -> ClientError {
        ClientError::Malformed { server: server.to_owned(), what, why: why.to_string() }
    }

    /// Whether the caller must reconnect.
    pub fn is_lost_connection(&self) -> bool {
        matches!(self, ClientError::Unreachable { .. } | ClientError::Silent { .. } | ClientError::NoLeader { .. })
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientError::Unreachable { server, why } => {
                write!(f, "cannot reach a broker at {server}: {why}. Start a broker with `polylog serve`, ")?;
                f.write_str("or set the address with --server or POLYLOG_SERVER. A secured broker also needs --login")
            }
            ClientError::Silent { server, what, waited } => {
                write!(f, "the broker at {server} did not answer {what:?} within {} s", waited.as_secs_f64())
            }
            ClientError::Unsupported { server, what } => {
                write!(f, "the broker at {server} does not support {what:?}, which this command needs")
            }
            ClientError::Malformed { server, what, why } => {
                write!(f, "invalid {what:?} response from {server}: {why}. Is that a Kafka listener?")
            }
            ClientError::NoLeader { what } => write!(f, "{what} has no leader now; try again later"),
            ClientError::Refused { what, error_code, message } => {
                write!(f, "{what}: {}", name_of(*error_code))?;
                match message {
                    Some(message) => write!(f, ": {message}"),
                    None => Ok(()),
                }
            }
            ClientError::NotFound { what, name, nearest } => {
                write!(f, "there is no {what} {name:?}")?;
                match nearest {
                    Some(nearest) => write!(f, "; did you mean {nearest:?}?"),
                    None => write!(f, "; see `polylog {what} list`"),
                }
            }
            ClientError::Damaged { topic, partition, offset, why } => {
                write!(f, "the batch at offset {offset} of {topic}-{partition} cannot be read: {why}")
            }
            ClientError::Interrupted => f.write_str("interrupted"),
        }
    }
}

impl std::error::Error for ClientError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_not_found_error_suggests_an_alternative() {
        let error = |nearest| ClientError::NotFound { what: "topic", name: "ordrs".into(), nearest }.to_string();
        assert_eq!(error(Some("orders".into())), "there is no topic \"ordrs\"; did you mean \"orders\"?");
        assert_eq!(error(None), "there is no topic \"ordrs\"; see `polylog topic list`");
    }
}
