// SPDX-License-Identifier: Apache-2.0
//! Finds the user and the vhost of each request. The driver checks the proofs, and remembers right passwords.
//!
//! The first accepted request also logs the connection in, so that its user pays for the connection's memory.
//! Invariant: a request never inherits the rights of an earlier request on its connection.

use crate::api;
use crate::errors::{Kind, Refusal};
use crate::message::Request;
use crate::sigv4::{self, SignatureError};
use crate::{Call, origins};
use contract::login::{self, DriverReply, DriverRequest, Mechanism, Proof, Secret};
use contract::users::{ANONYMOUS, GUEST};
use kernel::Ctx;
use model::base64;
use std::sync::Arc;

/// The parameter that picks the vhost.
pub const VHOST: &str = "vhost";
/// The parameter with a bearer token (RFC 6750, section 2.3). `EventSource` cannot set a header.
pub const ACCESS_TOKEN: &str = "access_token";

/// The claims of one request.
#[derive(Clone, Debug)]
pub struct Credentials {
    proof: Proof,
    vhost: Option<Arc<str>>,
    /// See [`origins::is_direct`].
    is_direct: bool,
}

/// The reason why a request's credentials cannot be checked.
pub enum CredentialsError {
    Malformed,
    Signature(SignatureError),
}

impl Credentials {
    /// # Errors
    /// The header `Authorization` is malformed, or holds a signature that no key can make valid.
    pub fn of(call: &Call, request: &Request) -> Result<Credentials, CredentialsError> {
        let proof = match request.header("authorization") {
            Some(value) if value.starts_with(sigv4::ALGORITHM) => {
                Some(sigv4::proof(request, call.now()).map_err(CredentialsError::Signature)?)
            }
            Some(value) => proof(value),
            None => match request.parameter(ACCESS_TOKEN).filter(|_| api::is_stream(request)) {
                Some(token) => bearer(&token),
                None => Some(Proof::Absent),
            },
        };
        let proof = proof.ok_or(CredentialsError::Malformed)?;
        let vhost = request.parameter(VHOST).map(Arc::from);
        let is_direct = origins::is_direct(request, &call.settings);
        Ok(Credentials { proof, vhost, is_direct })
    }

    /// Returns the request's identity. `call` has the identity of the connection.
    ///
    /// # Errors
    /// The driver refuses the proof, or the request may come from a foreign page.
    pub async fn check(&self, call: &Call) -> Result<Arc<Ctx>, Refusal> {
        let proof = self.proof.clone();
        let namespace = self.vhost.clone();
        let verdict = if login::is_nobody(&call.ctx) {
            match call.ask_driver(DriverRequest::Login(proof)).await {
                DriverReply::LoggedIn { .. } => call.ask_driver(DriverRequest::Enter { namespace }).await,
                refused => refused,
            }
        } else {
            call.ask_driver(DriverRequest::Request { proof, namespace }).await
        };
        match verdict {
            DriverReply::Granted(ctx) if !self.is_direct && is_known_to_all(&ctx) => {
                call.memory.refused("a request", "web.origins", "refused: guest came by a public name or a proxy");
                Err(Kind::ForeignPage.because("a request through a proxy or a public name needs a user of its own"))
            }
            DriverReply::Granted(ctx) => Ok(ctx),
            DriverReply::Refused(why) => Err(why.into()),
            _ => Err(Refusal::unexpected()),
        }
    }

    /// True for a password or a token, which may have changed or expired while a stream runs.
    pub fn can_be_revoked(&self) -> bool {
        matches!(self.proof, Proof::Password { .. } | Proof::Sasl { .. })
    }
}

/// The name of the request's login mechanism, for operators.
pub fn mechanism(request: &Request) -> &'static str {
    match request.header("authorization").and_then(|value| value.split(' ').next()) {
        Some(scheme) if scheme.eq_ignore_ascii_case("basic") => "Basic",
        Some(scheme) if scheme.eq_ignore_ascii_case("bearer") => "Bearer",
        Some(_) => "SigV4",
        None if request.query.contains(ACCESS_TOKEN) => "Bearer",
        None => "",
    }
}

fn is_known_to_all(ctx: &Ctx) -> bool {
    ctx.user().is_none_or(|user| [GUEST, ANONYMOUS].contains(&&**user))
}

fn proof(authorization: &str) -> Option<Proof> {
    let (scheme, rest) = authorization.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return bearer(rest.trim());
    }
    let pair = base64::read(rest.trim()).filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    let user = str::from_utf8(&pair[..colon]).ok()?.into();
    Some(Proof::Password { user, password: Secret(bytes::Bytes::from(pair).slice(colon + 1..)) })
}

/// The driver takes a token as the first message of OAUTHBEARER (RFC 7628).
fn bearer(token: &str) -> Option<Proof> {
    let message = Secret(format!("n,,\x01auth=Bearer {token}\x01\x01").into());
    token
        .bytes()
        .all(|byte| byte.is_ascii_graphic())
        .then_some(Proof::Sasl { mechanism: Mechanism::OauthBearer, message })
}
