// SPDX-License-Identifier: Apache-2.0
//! A request to an inbound webhook, whose signature takes the place of a login.
//!
//! The driver verifies the signature, and lends the rights of the webhook's owner for one publish.
//! Must not know: any provider's signature.

use bytes::Bytes;
use kernel::Ctx;
use std::fmt;
use std::sync::Arc;

/// An HTTP request from a client that is not authenticated yet. `Debug` shows only the name.
#[derive(Clone, PartialEq, Eq)]
pub struct SignedRequest {
    /// `None` lets the node choose, by listener.
    pub namespace: Option<Arc<str>>,
    pub name: Arc<str>,
    /// The names are lowercase.
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

/// The right to store one request's body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedRequest {
    /// The webhook's owner. The head uses this context for nothing but that publish.
    pub ctx: Arc<Ctx>,
    pub topic: String,
    /// The id that all of the provider's attempts to deliver this event share.
    pub delivery_id: Option<String>,
    /// The headers for the record.
    pub headers: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InboundError {
    /// The namespace or the webhook does not exist, or the signature is wrong. The client must not learn which.
    Unverified,
    /// The same request may pass later. The sentence is for the client.
    Unavailable(&'static str),
}

pub type Verdict = Result<Box<VerifiedRequest>, InboundError>;

impl fmt::Debug for SignedRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "SignedRequest to {}", self.name)
    }
}
