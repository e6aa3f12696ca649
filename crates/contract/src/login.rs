// SPDX-License-Identifier: Apache-2.0
//! Login as questions from a session and verdicts from its driver.
//!
//! A head only unwraps credentials from its frames. The node checks them, in one place for all protocols.
//!
//! ```text
//! Login(proof)      -> Challenge -> Respond(bytes) -> Challenge -> ... -> LoggedIn | Refused
//! Enter(namespace)  -> Granted(context of the connection) | Refused
//! Request { proof } -> Granted(context of one request)    | Refused
//! ```
//! Invariants:
//! - A live connection may repeat `Login`, but only as the same user.
//! - A refusal changes nothing: the connection keeps its earlier identity, and the head decides whether to close.
//! - `Debug` output contains no secret.

use bytes::Bytes;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::auth::{Access, Principal};
use kernel::{Catalog, Ctx};
use model::NamespaceId;
use std::fmt;
use std::sync::Arc;

/// A question from a session to its driver. A namespace of `None` lets the node choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Starts a login and abandons any unfinished one.
    Login(Proof),
    /// Continues a login with the client's response to [`Verdict::Challenge`].
    Respond(Secret),
    /// Admits the logged-in user to a namespace, within the connection limits of both.
    Enter { namespace: Option<Arc<str>> },
    /// Authenticates one request in a single step. The connection's own identity stays unchanged.
    Request { proof: Proof, namespace: Option<Arc<str>> },
}

/// The evidence that a client offers for its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    Password {
        user: Arc<str>,
        password: Secret,
    },
    /// The client certificate that the driver verified during the TLS handshake.
    Certificate,
    /// The client's first message of a SASL mechanism (RFC 4422).
    Sasl {
        mechanism: Mechanism,
        message: Secret,
    },
}

/// The SASL mechanisms that the node implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    ScramSha256,
    ScramSha512,
}

impl Mechanism {
    pub const ALL: [Mechanism; 3] = [Mechanism::Plain, Mechanism::ScramSha256, Mechanism::ScramSha512];

    /// The name in the IANA registry.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::ScramSha256 => "SCRAM-SHA-256",
            Mechanism::ScramSha512 => "SCRAM-SHA-512",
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

/// The driver's answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The login needs another step: the head sends these bytes to the client.
    Challenge(Secret),
    /// The login succeeded. `message` is the mechanism's last message to the client, and may be empty.
    LoggedIn {
        message: Secret,
    },
    /// The session may submit commands with this context.
    Granted(Arc<Ctx>),
    Refused(Refusal),
}

/// The reason why the driver refused a [`Question`].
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
}

/// The reason why a granted context is no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revocation {
    UserDeleted,
    /// The grant or the namespace was deleted.
    AccessWithdrawn,
}

/// Returns `ctx` with the rights that its user has now.
///
/// The driver renews the context of a connection. A head renews the context of a long-running signed request.
///
/// # Errors
/// The user may no longer act in the namespace.
pub fn renew(ctx: &Arc<Ctx>, access: &Access) -> Result<Arc<Ctx>, Revocation> {
    let Principal::User(user) = &ctx.principal else { return Ok(ctx.clone()) };
    access.user(&user.name).ok_or(Revocation::UserDeleted)?;
    let principal = access.renewed(ctx.namespace, &ctx.principal).ok_or(Revocation::AccessWithdrawn)?;
    Ok(Arc::new(Ctx { principal, ..**ctx }))
}

/// Accepts every proof, and grants the principal of `ctx` any namespace that exists.
///
/// Only for drivers without untrusted clients: tests, the simulator, and sessions that the node opens for itself.
pub fn trust(question: &Question, ctx: &Ctx, catalog: &Catalog) -> Verdict {
    let (Question::Enter { namespace } | Question::Request { namespace, .. }) = question else {
        return Verdict::LoggedIn { message: Secret::default() };
    };
    let name = namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let namespace = match catalog.access.namespace(name) {
        Some(namespace) => namespace.id,
        None if name == DEFAULT_NAMESPACE => NamespaceId::DEFAULT,
        None => return Verdict::Refused(Refusal::NoSuchNamespace),
    };
    Verdict::Granted(Arc::new(Ctx { namespace, ..ctx.clone() }))
}
