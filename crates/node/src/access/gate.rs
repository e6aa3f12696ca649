// SPDX-License-Identifier: Apache-2.0
//! Answers the login questions of one client, whatever its protocol. `contract::login` defines the dialogue.
//!
//! Owns: the client's proven identity, its slot under the connection limits, and the rule that `guest` stays local.
//! Must not know: any wire format.
//! Invariant: only a verified proof sets the user, and a connection's user never changes.

use super::connection_limits::{self, ConnectionPermit, LimitReached};
use super::logins::GUEST;
use super::sasl::{self, ClientFirst, Scram, Verifier};
use crate::node::Node;
use crate::process::random;
use contract::login::{self, Mechanism, Proof, Question, Refusal, Revocation, Secret, Verdict};
use kernel::Ctx;
use kernel::auth::Access;
use kernel::auth::registry::DEFAULT_NAMESPACE;
use model::{HolderId, base64};
use std::sync::Arc;

const REFUSED: Verdict = Verdict::Refused(Refusal::Credentials);

pub struct Gate {
    holder: HolderId,
    admits_guest: bool,
    /// The common name of the verified client certificate.
    pub certificate: Option<Arc<str>>,
    user: Option<Arc<str>>,
    scram: Option<Box<Scram>>,
    /// The user whose password is being checked, and the purpose of the check.
    checking: Option<(Arc<str>, Purpose)>,
    entered: Option<Entered>,
}

/// The outcome of [`Gate::ask`].
pub enum Step {
    Done(Verdict),
    /// Hashing is slow. The caller checks the password on another thread and then calls [`Gate::checked`].
    Check {
        user: Arc<str>,
        password: Secret,
    },
}

enum Purpose {
    Login,
    Request { namespace: Option<Arc<str>> },
}

struct Entered {
    ctx: Arc<Ctx>,
    /// The users and grants that the session last heard of.
    access: Arc<Access>,
    _slot: ConnectionPermit,
}

impl Gate {
    pub fn new(holder: HolderId, admits_guest: bool) -> Gate {
        Gate { holder, admits_guest, certificate: None, user: None, scram: None, checking: None, entered: None }
    }

    pub fn user(&self) -> Option<&Arc<str>> {
        self.user.as_ref()
    }

    /// True while a password check runs. The next question must wait, so that verdicts keep their order.
    pub fn is_busy(&self) -> bool {
        self.checking.is_some()
    }

    pub fn ask(&mut self, node: &Node, access: &Arc<Access>, question: Question) -> Step {
        let step = match question {
            Question::Login(proof) => {
                self.scram = None;
                self.prove(node, access, proof, Purpose::Login)
            }
            Question::Request { proof, namespace } => self.prove(node, access, proof, Purpose::Request { namespace }),
            Question::Respond(message) => self.finish_scram(node, access, &message).map(Step::Done),
            Question::Enter { namespace } => Some(Step::Done(verdict(self.enter(node, access, namespace.as_deref())))),
        };
        step.unwrap_or(Step::Done(REFUSED))
    }

    /// Takes the result of [`Step::Check`].
    pub fn checked(&mut self, access: &Access, is_right: bool) -> Verdict {
        match self.checking.take() {
            Some((user, purpose)) if is_right => self.accept(access, user, purpose, Secret::default()),
            _ => REFUSED,
        }
    }

    /// Returns the connection's new context if users, grants or namespaces changed since the last call.
    pub fn renew(&mut self, access: &Arc<Access>) -> Option<Result<Arc<Ctx>, Revocation>> {
        let entered = self.entered.as_mut().filter(|entered| !Arc::ptr_eq(&entered.access, access))?;
        entered.access = access.clone();
        Some(login::renew(&entered.ctx, access))
    }

    /// `None` means that the proof is malformed or unacceptable.
    fn prove(&mut self, node: &Node, access: &Access, proof: Proof, purpose: Purpose) -> Option<Step> {
        let (user, password) = match proof {
            Proof::Password { user, password } => (user, password),
            Proof::Sasl { mechanism: Mechanism::Plain, message } => sasl::plain(&message)?,
            Proof::Sasl { mechanism: mechanism @ (Mechanism::ScramSha256 | Mechanism::ScramSha512), message } => {
                // A single request cannot answer a challenge.
                let Purpose::Login = purpose else { return None };
                let first = ClientFirst::parse(&message.0)?;
                let verifier = verifier(node, access, &first.user, mechanism);
                let (scram, challenge) =
                    Scram::start(mechanism, &first, &verifier, &base64::write(&random::bytes::<18>()));
                self.scram = Some(Box::new(scram));
                return Some(Step::Done(Verdict::Challenge(challenge)));
            }
            Proof::Certificate => {
                return Some(Step::Done(self.accept(access, self.certificate.clone()?, purpose, Secret::default())));
            }
        };
        if !self.admits(&user) {
            return None;
        }
        self.checking = Some((user.clone(), purpose));
        Some(Step::Check { user, password })
    }

    fn finish_scram(&mut self, node: &Node, access: &Access, message: &Secret) -> Option<Verdict> {
        let scram = self.scram.take()?;
        // The second lookup makes a password change between the two steps fail the login.
        let signature = scram.finish(&message.0, &verifier(node, access, &scram.user, scram.mechanism))?;
        Some(self.accept(access, scram.user, Purpose::Login, signature))
    }

    /// Every verified proof ends here.
    fn accept(&mut self, access: &Access, user: Arc<str>, purpose: Purpose, message: Secret) -> Verdict {
        if !self.admits(&user) || access.user(&user).is_none() {
            return REFUSED;
        }
        match purpose {
            Purpose::Login if *self.user.get_or_insert(user.clone()) == user => Verdict::LoggedIn { message },
            Purpose::Login => REFUSED,
            Purpose::Request { namespace } => {
                verdict(self.context(access, &user, namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE)))
            }
        }
    }

    fn admits(&self, user: &str) -> bool {
        let admits = self.admits_guest || user != GUEST;
        if !admits {
            tracing::info!("{GUEST} may log in from this machine only: create a user for remote clients");
        }
        admits
    }

    fn context(&self, access: &Access, user: &str, namespace: &str) -> Result<Arc<Ctx>, Refusal> {
        let namespace = access.namespace(namespace).ok_or(Refusal::NoSuchNamespace)?.id;
        let principal = access.principal(namespace, user).ok_or(Refusal::NoAccess)?;
        Ok(Arc::new(Ctx { principal, namespace, holder: self.holder }))
    }

    fn enter(&mut self, node: &Node, access: &Arc<Access>, namespace: Option<&str>) -> Result<Arc<Ctx>, Refusal> {
        let user = self.user.as_ref().ok_or(Refusal::Credentials)?;
        let namespace = namespace.unwrap_or(DEFAULT_NAMESPACE);
        let ctx = self.context(access, user, namespace)?;
        if let Some(entered) = &self.entered {
            // A repeated login keeps its namespace and its slot.
            return if entered.ctx.namespace == ctx.namespace { Ok(ctx) } else { Err(Refusal::NoAccess) };
        }
        let namespace_limit = access.namespace(namespace).and_then(|found| connection_limits::limit(&found.settings));
        let user_limit = access.user(user).and_then(|account| connection_limits::limit(&account.settings));
        let slot = node.connection_limits.enter((namespace, namespace_limit), (user, user_limit));
        let slot = slot.map_err(|full| match full {
            LimitReached::Vhost { limit } => Refusal::NamespaceFull { limit },
            LimitReached::User { limit } => Refusal::UserFull { limit },
        })?;
        self.entered = Some(Entered { ctx: ctx.clone(), access: access.clone(), _slot: slot });
        Ok(ctx)
    }
}

fn verdict(ctx: Result<Arc<Ctx>, Refusal>) -> Verdict {
    ctx.map_or_else(Verdict::Refused, Verdict::Granted)
}

fn verifier(node: &Node, access: &Access, user: &str, mechanism: Mechanism) -> Verifier {
    let decoy = Verifier::decoy(node.logins.decoy_salt(user, mechanism.name()));
    access.user(user).and_then(|account| Verifier::find(&account.credentials, mechanism)).unwrap_or(decoy)
}
