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
use contract::login::{Mechanism, Proof, Question, Refusal, Verdict};
use model::Now;

pub struct Login {
    pub phase: Phase,
    /// The driver would refuse this client without credentials.
    pub is_stranger: bool,
    /// The question that the driver has not taken yet.
    pub question: Option<Question>,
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
        Login { phase: if is_logged_in { WITHOUT_SASL } else { Phase::New }, is_stranger: false, question: None }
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
                (self.phase, self.question) = (Phase::Implicit, Some(Question::Login(Proof::Absent)));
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
    pub fn implicit_verdict(&mut self, verdict: &Verdict) -> Result<(), String> {
        match verdict {
            Verdict::LoggedIn { .. } => self.question = Some(Question::Visit),
            Verdict::Granted(_) => self.phase = WITHOUT_SASL,
            Verdict::Refused(Refusal::Credentials)
            | Verdict::Challenge(_)
            | Verdict::Edited(_)
            | Verdict::Redriven(_) => {
                return Err("the client must log in with SASL, or with the certificate of a user".to_owned());
            }
            Verdict::Refused(refusal) => return Err(explain(*refusal)),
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
