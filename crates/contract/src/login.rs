// SPDX-License-Identifier: Apache-2.0
//! Login as requests from a session and verdicts from its driver.
//!
//! A head only unwraps credentials from its frames. The node checks them, in one place for all protocols.
//!
//! ```text
//! Login(proof)      -> Challenge -> Respond(bytes) -> Challenge -> ... -> LoggedIn | Refused
//! Enter(namespace)  -> Granted(context of the connection) | Refused
//! Request { proof } -> Granted(context of one request)    | Refused
//! EditUser(request) -> Edited
//! Redrive(request)  -> Redriven
//! Verify(request)   -> Verified
//! Sns(request)      -> Sns
//! ```
//! Invariants:
//! - A session has no rights before `Granted` or `Verified`. The node closes a session that submits earlier.
//! - A live connection may repeat `Login`, but only as the same user.
//! - A refusal changes nothing: the connection keeps its earlier identity, and the head decides whether to close.
//! - `Debug` output contains no secret.

use crate::inbound::{InboundError, SignedRequest, Verdict};
use crate::redrives::{RedriveError, RedriveRequest, Redrives};
use crate::sns::{SnsFailure, SnsReply, SnsRequest};
use crate::users::{EditError, EditUser};
use bytes::Bytes;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::auth::{Access, Principal};
use kernel::{Catalog, Ctx};
use model::{ConnectionId, NamespaceId};
use std::fmt;
use std::sync::Arc;

pub const USER_TOKEN_PREFIX: &str = "plt.";
pub const SESSION_TOKEN_PREFIX: &str = "plo.";

/// A request from a session to its driver.
///
/// A namespace of `None` lets the node choose: by a login name `NAMESPACE:USER`, else by listener, else by user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DriverRequest {
    /// Starts a login and abandons any unfinished one.
    Login(Proof),
    /// Continues a login with the client's response to [`DriverReply::Challenge`].
    Respond(Secret),
    /// Admits the logged-in user to a namespace, within the connection limits of both.
    Enter { namespace: Option<Arc<str>> },
    /// Like `Enter` without a name, but the user needs no right in its default namespace. Each request then fails.
    Visit,
    /// Authenticates one request in a single step. The connection's own identity stays unchanged.
    Request { proof: Proof, namespace: Option<Arc<str>> },
    /// Creates, changes or deletes a user. The node hashes or encrypts the secrets.
    EditUser(EditUser),
    /// Starts, lists or cancels the redrive jobs of a queue.
    Redrive(RedriveRequest),
    /// Checks the signature of a request to an inbound webhook. The connection's own identity stays unchanged.
    Verify(Box<SignedRequest>),
    /// Creates an SNS topic, or manages subscriptions.
    Sns(Box<SnsRequest>),
}

/// The evidence that a client offers for its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The client sent no credentials. The client's certificate names the user; without one, a local client is `guest`.
    ///
    /// The verdict comes at once, and [`Refusal::Credentials`] means that the listener requires credentials.
    Absent,
    /// The user's password, the secret of one of the user's access keys, or a token. A token names its own user.
    Password { user: Arc<str>, password: Secret },
    /// An HMAC-SHA1 under the secret of one of the user's access keys. The check is cheap enough for every request.
    Signature {
        user: Arc<str>,
        /// The signature covers the concatenation of these parts.
        signed: Vec<Secret>,
        /// Other parts that the signature may cover instead, where clients disagree. Usually empty.
        or_signed: Vec<Secret>,
        /// The 20 raw bytes.
        signature: Secret,
        /// Counts as the password of an external user, who has no access key.
        session_token: Option<Secret>,
    },
    /// AWS's Signature Version 4 under the secret of one of the user's access keys.
    ///
    /// The user `guest` counts as [`Proof::Absent`], because no SDK sends a request without a key. The node refuses a
    /// replayed signature, so a head presents each such proof only once.
    SigV4(Box<SigV4>),
    /// The client certificate that the driver verified during the TLS handshake.
    Certificate,
    /// The client's first message of a SASL mechanism (RFC 4422).
    Sasl { mechanism: Mechanism, message: Secret },
}

/// The parts of a signed HTTP request. The head has checked the signature's time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SigV4 {
    /// The access key id.
    pub user: Arc<str>,
    /// `DATE/REGION/SERVICE/aws4_request`, from which the signing key derives.
    pub scope: String,
    /// The string to sign, which contains the hash of the canonical request.
    pub signed: String,
    /// The 32 raw bytes.
    pub signature: Secret,
    /// The SDK's unique name for this transmission. Equal requests of one second differ only here.
    pub attempt: Option<Vec<u8>>,
    /// Counts as the password of an external user, who has no access key.
    pub session_token: Option<Secret>,
}

/// The SASL mechanisms that the node implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    ScramSha256,
    ScramSha512,
    OauthBearer,
}

impl Mechanism {
    pub const ALL: [Mechanism; 4] =
        [Mechanism::Plain, Mechanism::ScramSha256, Mechanism::ScramSha512, Mechanism::OauthBearer];

    /// The name in the IANA registry.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::ScramSha256 => "SCRAM-SHA-256",
            Mechanism::ScramSha512 => "SCRAM-SHA-512",
            Mechanism::OauthBearer => "OAUTHBEARER",
        }
    }

    pub fn named(name: &str) -> Option<Mechanism> {
        Mechanism::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }
}

/// Bytes that must stay out of logs.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub Bytes);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// The driver's answer to a [`DriverRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DriverReply {
    /// The login needs another step: the head sends these bytes to the client.
    Challenge(Secret),
    /// The login succeeded. `message` is the mechanism's last message to the client, and may be empty.
    LoggedIn {
        message: Secret,
        /// The wall-clock time at which a bearer token expires. Without a new login, [`Revocation::Expired`] follows.
        expires_at_ms: Option<u64>,
    },
    /// The session may submit commands with this context.
    Granted(Arc<Ctx>),
    Refused(Refusal),
    /// The only answer to [`DriverRequest::EditUser`]. A successful edit is durable.
    Edited(Result<(), EditError>),
    /// The only answer to [`DriverRequest::Redrive`].
    Redriven(Redrives),
    /// The only answer to [`DriverRequest::Verify`].
    Verified(Verdict),
    /// The only answer to [`DriverRequest::Sns`].
    Sns(SnsReply),
}

/// The reason why the driver refused a [`DriverRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The proof is wrong, malformed or missing. Clients never learn whether the user exists.
    Credentials,
    NoSuchNamespace,
    /// The user has no grant in the namespace.
    NoAccess,
    /// The namespace has reached its connection limit.
    NamespaceFull {
        limit: u64,
    },
    /// The user has reached its connection limit.
    UserFull {
        limit: u64,
    },
    /// The node has no connection or no memory left for this user, address or protocol. The node logs the setting.
    NodeFull,
}

/// The reason why a granted context is no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revocation {
    UserDeleted,
    /// The grant or the namespace was deleted, or the external back end no longer confirms the login.
    AccessWithdrawn,
    /// The token of the login has expired.
    Expired,
}

/// True if the bytes have the form of a provider's token, of `polylog user token` or of `polylog login`.
pub fn is_token(secret: &[u8]) -> bool {
    is_jwt(secret) || [USER_TOKEN_PREFIX, SESSION_TOKEN_PREFIX].iter().any(|it| secret.starts_with(it.as_bytes()))
}

/// True if the bytes have the form of a signed JSON Web Token, whose header begins with `{"`.
pub fn is_jwt(secret: &[u8]) -> bool {
    secret.starts_with(b"eyJ") && secret.iter().filter(|byte| **byte == b'.').count() == 2
}

/// The context before any login: a nameless user without rights. The registry refuses that name.
pub fn nobody(connection: ConnectionId) -> Ctx {
    Ctx { principal: Principal::with_rules("", []), namespace: NamespaceId::DEFAULT, connection }
}

/// Whether [`nobody`] made `ctx`.
pub fn is_nobody(ctx: &Ctx) -> bool {
    matches!(&ctx.principal, Principal::User(user) if user.name.is_empty())
}

/// Returns `ctx` with the rights that its user has now.
///
/// The driver renews the context of a connection. A head renews the context of a long-running signed request.
///
/// # Errors
/// The user may no longer act in the namespace.
pub fn renew(ctx: &Arc<Ctx>, access: &Access) -> Result<Arc<Ctx>, Revocation> {
    let Principal::User(user) = &ctx.principal else { return Ok(ctx.clone()) };
    if !user.needs_no_account() && access.user(&user.name).is_none() {
        return Err(Revocation::UserDeleted);
    }
    let principal = access.renewed(ctx.namespace, &ctx.principal).ok_or(Revocation::AccessWithdrawn)?;
    Ok(Arc::new(Ctx { principal, ..**ctx }))
}

/// Accepts every proof, and grants the principal of `ctx` any namespace that exists. [`nobody`] gets all rights.
///
/// Only for drivers without untrusted clients: tests, the simulator, and sessions that the node opens for itself.
pub fn trust(driver_request: &DriverRequest, ctx: &Ctx, catalog: &Catalog) -> DriverReply {
    let namespace = match driver_request {
        DriverRequest::Enter { namespace } | DriverRequest::Request { namespace, .. } => namespace,
        DriverRequest::Visit => &None,
        DriverRequest::Login(_) | DriverRequest::Respond(_) => {
            return DriverReply::LoggedIn { message: Secret::default(), expires_at_ms: None };
        }
        DriverRequest::EditUser(_) => return DriverReply::Edited(Err(EditError::Unavailable)),
        DriverRequest::Verify(_) => return DriverReply::Verified(Err(InboundError::Unverified)),
        DriverRequest::Redrive(_) => {
            return DriverReply::Redriven(Err(RedriveError::Unavailable("this driver runs no jobs".to_owned())));
        }
        DriverRequest::Sns(_) => {
            return DriverReply::Sns(Err(SnsFailure::Unavailable("this driver has no administration".to_owned())));
        }
    };
    let name = namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let namespace = match catalog.access.namespace(name) {
        Some(namespace) => namespace.id,
        None if name == DEFAULT_NAMESPACE => NamespaceId::DEFAULT,
        None => return DriverReply::Refused(Refusal::NoSuchNamespace),
    };
    let principal = if is_nobody(ctx) { Principal::Anonymous } else { ctx.principal.clone() };
    DriverReply::Granted(Arc::new(Ctx { principal, namespace, ..*ctx }))
}
