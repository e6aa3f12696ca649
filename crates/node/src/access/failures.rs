// SPDX-License-Identifier: Apache-2.0
//! The log lines of failed logins, which are the same for every protocol and for HTTP.
//!
//! Must not know: any secret. A line may say more than the client learns, because only the operator reads the line.

use contract::users::GUEST;
use kernel::telemetry::refusal::Requester;

#[derive(Clone, Copy, Debug)]
pub enum LoginFailure {
    /// The client sent no credentials, and the listener admits no such client from this address.
    Absent,
    /// The user is unknown, or the secret is wrong or malformed.
    Wrong,
    /// The signature is right, but an earlier request has used that signature.
    Replayed,
    /// The certificate is valid, but no user has its common name.
    UnknownCertificate,
    /// Too many password checks wait.
    Overloaded,
    NoSuchVhost,
    /// The credentials are right, but the user has no permission in the vhost.
    NoAccess,
}

impl LoginFailure {
    pub fn report(self, who: Requester<'_>) {
        let is_remote = who.address.is_some_and(|address| !address.to_canonical().is_loopback());
        let (setting, cause) = match self {
            LoginFailure::Absent => ("insecure_allow_anonymous", "the client sent no credentials"),
            LoginFailure::Wrong if who.user == Some(GUEST) && is_remote => {
                ("insecure_allow_remote_guest", "the password is wrong, or guest may log in only from loopback")
            }
            LoginFailure::Wrong => ("credentials", "the user is unknown or the secret is wrong"),
            LoginFailure::Replayed => ("signature", "the request repeats an earlier signed request"),
            LoginFailure::UnknownCertificate => ("admit_any_certificate", "no user has the certificate's name"),
            LoginFailure::Overloaded => ("login_queue", "too many password checks wait"),
            LoginFailure::NoSuchVhost => ("vhost", "the vhost does not exist"),
            LoginFailure::NoAccess => ("permission", "the user has no permission in the vhost"),
        };
        who.refused("login", setting, format_args!("login failed: {cause}"));
    }
}
