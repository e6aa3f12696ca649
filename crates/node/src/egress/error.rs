// SPDX-License-Identifier: Apache-2.0
//! The reasons why a request to an address that a user chose gets no answer.
//!
//! Invariant: no error repeats the password, the path or the query of a URL, which may hold a token.

use contract::service::Failure;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EgressError {
    BadUrl,
    BadHeader,
    Private(IpAddr),
    Metadata(IpAddr),
    NoHost(IpAddr),
    OwnListener(SocketAddr),
    Timeout,
    Network(String),
}

impl EgressError {
    /// Describes the innermost cause, because the outer errors of the libraries say little.
    pub(super) fn network(mut error: &dyn std::error::Error) -> EgressError {
        while let Some(cause) = error.source() {
            error = cause;
        }
        EgressError::Network(error.to_string())
    }

    /// True if the node itself has refused the request, and false if the network or the receiver has failed.
    pub fn is_refusal(&self) -> bool {
        !matches!(self, EgressError::Timeout | EgressError::Network(_))
    }
}

impl From<EgressError> for Failure {
    fn from(error: EgressError) -> Failure {
        match error {
            EgressError::Timeout => Failure::Timeout,
            EgressError::Network(why) => Failure::Network(why),
            refusal => Failure::Refused(refusal.to_string()),
        }
    }
}

impl fmt::Display for EgressError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EgressError::BadUrl => f.write_str("the url must begin with http:// or https://, and name a host"),
            EgressError::BadHeader => f.write_str("the name or the value of a header is not valid in HTTP"),
            EgressError::Private(ip) => write!(f, "{ip} is not public: add the address to the setting egress.allow"),
            EgressError::Metadata(ip) => write!(f, "{ip} may be a metadata service, which no setting admits"),
            EgressError::NoHost(ip) => write!(f, "{ip} names no single host"),
            EgressError::OwnListener(at) => write!(f, "{at} is a listener of this cluster, which no setting admits"),
            EgressError::Timeout | EgressError::Network(_) => Failure::from(self.clone()).fmt(f),
        }
    }
}

impl std::error::Error for EgressError {}
