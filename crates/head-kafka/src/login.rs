// SPDX-License-Identifier: Apache-2.0
//! The login state of one connection, and the requests that each state admits.
//!
//! ```text
//! New -- SaslHandshake --> Exchanging <-- SaslHandshake (KIP-368) --+
//!  |                           | SaslAuthenticate ...               |
//!  +-- other request --> Implicit --> LoggedIn ---------------------+
//! ```
//! Every listener offers SASL. A client that skips SASL gets the user of its certificate, or `guest` on loopback.
//! Must not know: how the driver verifies a proof, or the layout of a request (`verbs/sasl.rs`).

use crate::wire::ApiKey;
use contract::login::{DriverReply, DriverRequest, Mechanism, Proof, Refusal};
use model::Now;

pub struct Login {
    pub phase: Phase,
    /// The driver would refuse this client without credentials.
    pub is_unauthenticated: bool,
    /// The request that the driver has not taken yet.
    pub driver_request: Option<DriverRequest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    New,
    /// The first request waits while the driver decides on a client that skipped SASL.
    Implicit,
    Exchanging {
        mechanism: Mechanism,
        /// After SaslHandshake version 0, the mechanism's messages travel without request headers.
        is_bare: bool,
        has_started: bool,
    },
    LoggedIn {
        mechanism: Option<Mechanism>,
        /// From this monotonic time on, the connection admits only a new login.
        expires_us: u64,
    },
}

const WITHOUT_SASL: Phase = Phase::LoggedIn { mechanism: None, expires_us: u64::MAX };

impl Login {
    pub fn new(is_logged_in: bool) -> Login {
        Login {
            phase: if is_logged_in { WITHOUT_SASL } else { Phase::New },
            is_unauthenticated: false,
            driver_request: None,
        }
    }

    pub fn is_bare(&self) -> bool {
        matches!(self.phase, Phase::Exchanging { is_bare: true, .. })
    }

    /// Whether a request may start now. False means that the request waits for [`Login::implicit_verdict`].
    ///
    /// # Errors
    /// The reason to close the connection.
    pub fn admits(&mut self, key: ApiKey, now: Now) -> Result<bool, String> {
        match (self.phase, key) {
            (Phase::LoggedIn { expires_us, .. }, _) if now.mono_us < expires_us => Ok(true),
            (Phase::Implicit, _) => Ok(false),
            (_, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) | (Phase::New, ApiKey::ApiVersions) => Ok(true),
            (Phase::New, _) => {
                (self.phase, self.driver_request) = (Phase::Implicit, Some(DriverRequest::Login(Proof::Absent)));
                Ok(false)
            }
            (Phase::Exchanging { .. }, _) => Err(format!("{key:?} arrived during a SASL exchange")),
            (Phase::LoggedIn { .. }, _) => Err("the login has expired".to_owned()),
        }
    }

    /// Continues the login of a client that skipped SASL.
    ///
    /// # Errors
    /// The reason to close the connection.
    pub fn implicit_verdict(&mut self, verdict: &DriverReply) -> Result<(), String> {
        match verdict {
            DriverReply::LoggedIn { .. } => self.driver_request = Some(DriverRequest::Visit),
            DriverReply::Granted(_) => self.phase = WITHOUT_SASL,
            DriverReply::Refused(Refusal::Credentials)
            | DriverReply::Challenge(_)
            | DriverReply::Edited(_)
            | DriverReply::Redriven(_)
            | DriverReply::Verified(_)
            | DriverReply::Sns(_) => {
                return Err("the client must log in with SASL, or with the certificate of a user".to_owned());
            }
            DriverReply::Refused(refusal) => return Err(explain(*refusal)),
        }
        Ok(())
    }
}

/// The text for the client and the log.
pub fn explain(refusal: Refusal) -> String {
    let cause = match refusal {
        Refusal::Credentials => "invalid credentials".to_owned(),
        Refusal::NoSuchNamespace | Refusal::NoAccess => "the user has no permission and no ACL in the vhost".to_owned(),
        Refusal::NamespaceFull { limit } => format!("the vhost has reached its limit of {limit} connections"),
        Refusal::UserFull { limit } => format!("the user has reached its limit of {limit} connections"),
        Refusal::NodeFull => "the broker has no room for another connection".to_owned(),
    };
    format!("Authentication failed: {cause}")
}
