// SPDX-License-Identifier: Apache-2.0
//! The log lines of failed logins, which are the same for every protocol and for HTTP.
//!
//! Must not know: any secret. A line may say more than the client learns, because only the operator reads the line.

use super::login_queue::Overloaded;
use contract::users::GUEST;
use kernel::telemetry::refusal::Requester;
use std::fmt;

#[derive(Clone, Debug)]
pub enum LoginFailure {
    /// The client sent no credentials, and the listener admits no such client from this address.
    Absent,
    /// The user is unknown, or the secret is wrong or malformed.
    Wrong,
    /// The signature is right, but an earlier request has used that signature.
    Replayed,
    /// The certificate is valid, but no user has its name.
    UnknownCertificate,
    UnmappedCertificate,
    /// The provider's token is invalid for this reason.
    Token(String),
    ProviderDown(String),
    BackendDenied,
    /// The HTTP back end has given no usable answer.
    BackendDown(String),
    SessionEnded,
    OldFormat,
    /// Too many password checks wait.
    Overloaded,
    NoSuchVhost,
    /// The credentials are right, but the user has no permission in the vhost.
    NoAccess,
}

impl LoginFailure {
    pub fn report(&self, who: Requester<'_>) {
        let is_remote = who.address.is_some_and(|address| !address.to_canonical().is_loopback());
        if matches!(self, LoginFailure::Wrong) && who.user == Some(GUEST) && is_remote {
            let outcome = "login failed: the password is wrong, or guest may log in only from loopback";
            return who.refused("login", "insecure_allow_remote_guest", outcome);
        }
        who.refused("login", self.setting_and_cause().0, format_args!("login failed: {self}"));
    }

    /// True if nobody has judged the secret, so that a later attempt may succeed.
    pub fn is_temporary(&self) -> bool {
        matches!(self, LoginFailure::Overloaded | LoginFailure::ProviderDown(_) | LoginFailure::BackendDown(_))
    }

    fn setting_and_cause(&self) -> (&'static str, &str) {
        match self {
            LoginFailure::Absent => ("insecure_allow_anonymous", "the client sent no credentials"),
            LoginFailure::Wrong => ("credentials", "the user is unknown or the secret is wrong"),
            LoginFailure::Replayed => ("signature", "the request repeats an earlier signed request"),
            LoginFailure::UnknownCertificate => ("admit_any_certificate", "no user has the certificate's name"),
            LoginFailure::UnmappedCertificate => ("principal_mapping_rules", "the certificate yields no usable name"),
            LoginFailure::Token(why) => ("token", why),
            LoginFailure::ProviderDown(_) => ("oauth.issuer", "the identity provider is unusable"),
            LoginFailure::BackendDenied => ("credentials", "the HTTP back end denies the login"),
            LoginFailure::BackendDown(_) => ("auth.http_url", "the HTTP back end is unusable"),
            LoginFailure::SessionEnded => ("token", "the single sign-on has ended; log in again"),
            LoginFailure::OldFormat => ("format", "external users need format 5; run `polylog upgrade finalize`"),
            LoginFailure::Overloaded => ("login_queue", "too many password checks wait"),
            LoginFailure::NoSuchVhost => ("vhost", "the vhost does not exist"),
            LoginFailure::NoAccess => ("permission", "the user has no permission in the vhost"),
        }
    }
}

impl fmt::Display for LoginFailure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, cause) = self.setting_and_cause();
        match self {
            LoginFailure::ProviderDown(why) | LoginFailure::BackendDown(why) => write!(out, "{cause}: {why}"),
            _ => out.write_str(cause),
        }
    }
}

impl From<Overloaded> for LoginFailure {
    fn from(_: Overloaded) -> LoginFailure {
        LoginFailure::Overloaded
    }
}
