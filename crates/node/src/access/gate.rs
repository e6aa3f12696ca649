// SPDX-License-Identifier: Apache-2.0
//! Answers the login requests of one client, whatever its protocol. `contract::login` defines the dialogue.
//!
//! Owns: the client's proven identity, the choice of its namespace, its slots under the connection limits, and
//! the owner of its memory.
//! Must not know: any wire format.
//! Invariants:
//! - Only a verified proof sets the user, and a connection's user never changes.
//! - An unknown user name never gets more than the same client would get without credentials.
//! - A connection counts once for each identity that the connection has used, even for a single request.
//! - Every wrong proof gets its refusal after the same delay.

use super::attempt::{Attempt, Validity, Verified};
use super::authentication;
use super::connection_limits::{CONNECTIONS_SETTING, ConnectionPermit, LimitReached, PER_ADDRESS_SETTING, Parties};
use super::failures::LoginFailure;
use super::sasl::{self, ClientFirst, Scram, Verifier};
use super::{certificates, edits, grants, inbound, redrives};
use crate::net::certificate::Subject;
use crate::net::listener::Endpoint;
use crate::net::mailbox::Checked;
use crate::node::Node;
use crate::settings::Grants;
use contract::login::{self, DriverReply, DriverRequest, Mechanism, Proof, Refusal, Revocation, Secret};
use contract::memory::{self, ClientMemory, Owner};
use contract::users::{GUEST, NAMESPACE_SETTING};
use kernel::Ctx;
use kernel::auth::entitlements::{OIDC_PREFIX, is_external};
use kernel::auth::quotas::{Measure, Party};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use kernel::auth::{Access, Admission, Entitlements, Principal};
use kernel::telemetry::refusal::Requester;
use model::ConnectionId;
use ops::admin::OPERATOR;
use secrets::random;
use std::borrow::Cow;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

const REFUSED: DriverReply = DriverReply::Refused(Refusal::Credentials);
/// A proxy may sign for many users on one connection. Beyond this many identities, the oldest further slot is freed.
const SLOTS_MAX: usize = 64;

pub struct Gate {
    connection: ConnectionId,
    peer: IpAddr,
    endpoint: Arc<Endpoint>,
    memory: ClientMemory,
    /// The subject of the verified client certificate.
    pub certificate: Option<Box<Subject>>,
    identity: Option<Identity>,
    scram: Option<Box<Scram>>,
    is_busy: bool,
    checking: Option<Box<Check>>,
    /// The login has changed since the last [`Gate::poll_expiry`].
    has_new_login: bool,
    has_granted: bool,
    entered: Option<Entered>,
    slots: Vec<ConnectionPermit>,
}

/// The outcome of [`Gate::ask`].
pub enum Step {
    Done(DriverReply),
    /// The caller runs this work as a task of its own, and then calls [`Gate::checked`].
    Later(Pin<Box<dyn Future<Output = Checked> + Send>>),
}

/// The meaning of a login name.
struct Identity {
    user: Arc<str>,
    /// The namespace that the name `NAMESPACE:USER` picks.
    namespace: Option<Arc<str>>,
    entitlements: Option<Entitlements>,
    expiring: Option<Box<Expiring>>,
    /// The name comes from a certificate that the listener admits although no such user exists.
    lacks_account: bool,
    /// The proof is a SQL grant, which names this address of the worker's client.
    granted_address: Option<IpAddr>,
}

/// A login that ends, unless the client or the node renews it.
#[derive(Clone)]
struct Expiring {
    validity: Validity,
    /// Only for [`Validity::Renewable`].
    attempt: Option<Attempt>,
}

/// A secret on its way through `authentication.rs`.
struct Check {
    attempt: Attempt,
    /// The namespace that the login name picks.
    namespace: Option<Arc<str>>,
    /// The user that the authorization id of OAUTHBEARER names.
    acts_as: Option<Arc<str>>,
    purpose: Purpose,
}

/// Ends with the connection's next login, or with the reason why the connection must close.
pub type Expiry = Pin<Box<dyn Future<Output = Result<Verified, Revocation>> + Send>>;

enum Purpose {
    Login,
    Request { namespace: Option<Arc<str>> },
}

struct Entered {
    ctx: Arc<Ctx>,
    /// The users and grants that the session last heard of.
    access: Arc<Access>,
}

impl Identity {
    fn of(user: Arc<str>) -> Identity {
        Identity {
            user,
            namespace: None,
            entitlements: None,
            expiring: None,
            lacks_account: false,
            granted_address: None,
        }
    }

    /// A SQL grant fixes the user and the namespace.
    fn of_grant(claim: ops::admin::claims::Claim) -> Identity {
        let validity = Validity::Token { expires_at_ms: claim.expires_at_ms };
        Identity {
            namespace: Some(claim.namespace.into()),
            entitlements: claim.entitlements.as_deref().map(Entitlements::read),
            expiring: Some(Box::new(Expiring { validity, attempt: None })),
            granted_address: Some(claim.address),
            ..Identity::of(claim.user.into())
        }
    }

    fn expires_at_ms(&self) -> Option<u64> {
        self.expiring.as_ref()?.validity.expires_at_ms()
    }

    /// A user whose own name contains a colon takes precedence over `NAMESPACE:USER`.
    fn parse(access: &Access, name: Arc<str>) -> Identity {
        match name.split_once(':').filter(|_| access.user(&name).is_none()) {
            Some((namespace, user)) => Identity { namespace: Some(namespace.into()), ..Identity::of(user.into()) },
            None => Identity::of(name),
        }
    }
}

impl Gate {
    pub fn new(connection: ConnectionId, peer: IpAddr, endpoint: Arc<Endpoint>, memory: ClientMemory) -> Gate {
        Gate {
            connection,
            peer,
            endpoint,
            memory,
            certificate: None,
            identity: None,
            scram: None,
            is_busy: false,
            checking: None,
            has_new_login: false,
            has_granted: false,
            entered: None,
            slots: Vec::new(),
        }
    }

    /// Treats a local client like a remote client, so that `guest` cannot log in.
    pub fn forget_loopback(&mut self) {
        if self.peer.to_canonical().is_loopback() {
            self.peer = IpAddr::from([0, 0, 0, 0]);
        }
    }

    pub fn user(&self) -> Option<&Arc<str>> {
        self.identity.as_ref().map(|identity| &identity.user)
    }

    /// True during a [`Step::Later`]. The next request must wait, so that verdicts keep their order.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Whether the session ever received a context.
    pub fn has_granted(&self) -> bool {
        self.has_granted
    }

    pub fn ask(&mut self, node: &Arc<Node>, access: &Arc<Access>, query: DriverRequest, client_id: &str) -> Step {
        let refusal_time = node.logins.refusal_time();
        let claimed = self.claimed_user(&query);
        let step = match query {
            DriverRequest::Login(proof) => {
                self.scram = None;
                self.prove(node, access, proof, client_id, Purpose::Login)
            }
            DriverRequest::Request { proof, namespace } => {
                self.prove(node, access, proof, client_id, Purpose::Request { namespace })
            }
            DriverRequest::Respond(message) => self.finish_scram(node, access, &message).map(Step::Done),
            DriverRequest::Enter { namespace } => {
                let ctx = self.enter(node, access, namespace.as_deref(), Admission::Member);
                Some(Step::Done(self.verdict(ctx)))
            }
            DriverRequest::Visit => {
                // An unauthenticated client must not take the connection slots of any namespace that the
                // unauthenticated client can name.
                let has_picked = self.identity.as_ref().is_some_and(|identity| identity.namespace.is_some());
                let ctx =
                    self.enter(node, access, None, if has_picked { Admission::Member } else { Admission::Visitor });
                Some(Step::Done(self.verdict(ctx)))
            }
            DriverRequest::EditUser(request) => {
                let node = node.clone();
                Some(Step::Later(Box::pin(async move { Checked::Edited(edits::run(&node, request).await) })))
            }
            DriverRequest::Redrive(request) => {
                let node = node.clone();
                let peer = self.peer;
                Some(Step::Later(Box::pin(async move { Checked::Redriven(redrives::run(&node, peer, request).await) })))
            }
            DriverRequest::Verify(mut request) => {
                request.namespace =
                    request.namespace.or_else(|| self.endpoint.login.namespace.as_deref().map(Arc::from));
                let node = node.clone();
                let connection = self.connection;
                let protocol = Some(self.endpoint.protocol.name);
                let who = Requester { address: Some(self.peer), protocol, ..Requester::default() };
                Some(Step::Later(Box::pin(async move {
                    Checked::Verified(inbound::run(&node, connection, who, &request).await)
                })))
            }
            DriverRequest::Sns(request) => {
                let node = node.clone();
                let peer = self.peer;
                Some(Step::Later(Box::pin(async move { Checked::Sns(super::sns::run(&node, peer, *request).await) })))
            }
        };
        let step = step.unwrap_or_else(|| {
            self.report(LoginFailure::Wrong, claimed.as_deref(), None);
            Step::Later(Box::pin(refuse_at(refusal_time)))
        });
        self.is_busy = matches!(step, Step::Later(_));
        step
    }

    /// Admits `user` without a proof, for a session that the node opens by itself. `None` stands for the operator.
    ///
    /// # Errors
    /// As for [`DriverRequest::Enter`]. [`Refusal::Credentials`] means that the user does not exist.
    pub fn vouch(&mut self, node: &Node, user: Option<&str>, namespace: &str) -> Result<Arc<Ctx>, Refusal> {
        let access = node.catalog.load().access.clone();
        let ctx = if let Some(user) = user {
            if access.user(user).is_none() && !is_external(user) {
                return Err(Refusal::Credentials);
            }
            self.identity = Some(Identity::of(user.into()));
            self.enter(node, &access, Some(namespace), Admission::Member)?
        } else {
            let id = access.namespace(namespace).ok_or(Refusal::NoSuchNamespace)?.id;
            self.memory.try_assign(Owner::Administrator(OPERATOR.into())).map_err(|_| Refusal::NodeFull)?;
            // Unchecked: the operator, who has every right, has ordered this session.
            let principal = Principal::trusted(OPERATOR).with_labels(self.endpoint.protocol.name, namespace);
            Arc::new(Ctx { principal: principal.owning_nothing(), namespace: id, connection: self.connection })
        };
        self.has_granted = true;
        Ok(ctx)
    }

    /// Takes the result of [`Step::Later`].
    pub fn checked(&mut self, node: &Node, access: &Access, checked: Checked) -> DriverReply {
        self.is_busy = false;
        match (checked, self.checking.take().map(|check| *check)) {
            (Checked::Right(login), Some(check)) => self.accept_secret(node, access, check, *login).unwrap_or(REFUSED),
            (Checked::Edited(result), _) => DriverReply::Edited(result),
            (Checked::Redriven(result), _) => DriverReply::Redriven(result),
            (Checked::Verified(verdict), _) => {
                self.has_granted |= verdict.is_ok();
                DriverReply::Verified(verdict)
            }
            (Checked::Sns(result), _) => DriverReply::Sns(result),
            (Checked::Right(_) | Checked::Refused, _) => REFUSED,
        }
    }

    /// Returns the connection's new context if users, grants or namespaces changed since the last call.
    pub fn renew(&mut self, access: &Arc<Access>) -> Option<Result<Arc<Ctx>, Revocation>> {
        let entered = self.entered.as_mut().filter(|entered| !Arc::ptr_eq(&entered.access, access))?;
        entered.access = access.clone();
        Some(login::renew(&entered.ctx, access))
    }

    /// Returns the work that follows a new login to its end. That work replaces the work for any earlier login.
    pub fn poll_expiry(&mut self, node: &Arc<Node>) -> Option<Expiry> {
        let identity = self.identity.as_ref().filter(|_| std::mem::take(&mut self.has_new_login))?;
        let Expiring { validity, attempt } = *identity.expiring.clone()?;
        let user = identity.user.clone();
        let node = node.clone();
        Some(Box::pin(async move { authentication::follow(&node, &user, validity, attempt).await }))
    }

    /// Takes the result of an [`Expiry`]. Returns the reason why the connection must close.
    pub fn expired(&mut self, now_ms: u64, outcome: Result<Verified, Revocation>) -> Option<Revocation> {
        let identity = self.identity.as_mut()?;
        // The client may have logged in again while the result was on its way.
        match (outcome, identity.expiring.as_deref_mut()?) {
            (Err(Revocation::Expired), login) if login.validity.expires_at_ms() > Some(now_ms) => {}
            (Err(revocation), _) => return Some(revocation),
            (Ok(_), Expiring { attempt: None, .. }) => {}
            (Ok(renewed), login) => {
                login.validity = renewed.validity;
                identity.entitlements = renewed.entitlements;
                self.adopt_login();
            }
        }
        None
    }

    /// Makes [`Gate::poll_expiry`] and [`Gate::renew`] follow the present login.
    fn adopt_login(&mut self) {
        self.has_new_login = true;
        if let (Some(identity), Some(entered)) = (&self.identity, &mut self.entered)
            && entered.ctx.principal.entitlements() != identity.entitlements.as_ref()
        {
            let principal = entered.ctx.principal.clone().with_entitlements(identity.entitlements.clone());
            *entered = Entered { ctx: Arc::new(Ctx { principal, ..*entered.ctx }), access: Arc::default() };
        }
    }

    /// The name that a proof claims, for the log. A token claims no name before its check.
    fn claimed_user(&self, request: &DriverRequest) -> Option<Arc<str>> {
        let proof = match request {
            DriverRequest::Login(proof) | DriverRequest::Request { proof, .. } => proof,
            DriverRequest::Respond(_) => return Some(self.scram.as_ref()?.user.clone()),
            DriverRequest::Enter { .. }
            | DriverRequest::Visit
            | DriverRequest::EditUser(_)
            | DriverRequest::Redrive(_)
            | DriverRequest::Verify(_)
            | DriverRequest::Sns(_) => return None,
        };
        match proof {
            Proof::Absent | Proof::Certificate => Some(self.certificate.as_ref()?.short_name().into()),
            Proof::Password { .. } | Proof::Signature { .. } | Proof::SigV4(_) | Proof::Sasl { .. } => {
                named_user(proof).filter(|name| !login::is_token(name.as_bytes()))
            }
        }
    }

    fn report(&self, failure: LoginFailure, user: Option<&str>, vhost: Option<&str>) {
        failure.report(Requester {
            user,
            vhost,
            address: Some(self.peer),
            protocol: Some(self.endpoint.protocol.name),
        });
    }

    /// `None` means that the proof is malformed or wrong.
    fn prove(
        &mut self,
        node: &Arc<Node>,
        access: &Access,
        proof: Proof,
        client_id: &str,
        purpose: Purpose,
    ) -> Option<Step> {
        let proof = unsigned_secret(node, access, &proof).unwrap_or(proof);
        let proof = if self.ignores(node, access, &proof) { Proof::Absent } else { proof };
        let identity = match proof {
            Proof::Absent if self.certificate.is_none() => {
                let user = node.logins.implicit_user(access, self.peer, &self.endpoint.login);
                // The client guessed nothing, so this refusal needs no delay.
                let Some(user) = user else {
                    self.report(LoginFailure::Absent, None, None);
                    return Some(Step::Done(REFUSED));
                };
                Identity::of(user.into())
            }
            Proof::Sasl { mechanism: Mechanism::OauthBearer, message } => {
                let (authzid, token) = sasl::bearer(&message.0)?;
                match (
                    grants::verify(&node.logins, access, token, node.clock.now().wall_ms),
                    self.endpoint.login.grants,
                ) {
                    (Some(claim), Grants::Admitted | Grants::Required) => Identity::of_grant(claim),
                    (Some(_), Grants::Refused) | (None, Grants::Required) => return None,
                    (None, Grants::Refused | Grants::Admitted) => {
                        // The authorization id may pick a namespace, but no other user.
                        let token = Secret(message.0.slice_ref(token.as_bytes()));
                        let mut check = self.prepare(node, access, (authzid.into(), token), client_id, purpose);
                        check.acts_as = Some(std::mem::take(&mut check.attempt.user)).filter(|user| !user.is_empty());
                        return self.check_secret(node, access, check);
                    }
                }
            }
            _ if self.endpoint.login.grants == Grants::Required => return None,
            Proof::Absent | Proof::Certificate => {
                let subject = self.certificate.as_ref()?;
                match certificates::identify(node, access, &self.endpoint.login, subject) {
                    Ok((user, entitlements)) => {
                        Identity { lacks_account: access.user(&user).is_none(), entitlements, ..Identity::of(user) }
                    }
                    Err(failure) => {
                        self.report(failure, Some(&subject.distinguished_name), None);
                        return Some(Step::Later(Box::pin(refuse_at(node.logins.refusal_time()))));
                    }
                }
            }
            Proof::Password { user, password } => {
                let check = self.prepare(node, access, (user, password), client_id, purpose);
                return self.check_secret(node, access, check);
            }
            Proof::Signature { user, signed, or_signed, signature, .. } => {
                let identity = Identity::parse(access, user);
                let account = access.user(&identity.user)?;
                let covers = |parts| node.logins.keyring.has_signed(&identity.user, account, parts, &signature.0);
                (covers(&signed) || (!or_signed.is_empty() && covers(&or_signed))).then_some(identity)?
            }
            Proof::SigV4(proof) => {
                let identity = Identity::parse(access, proof.user.clone());
                let account = access.user(&identity.user)?;
                if !node.logins.keyring.has_signed_v4(&identity.user, account, &proof) {
                    return None;
                }
                if !node.logins.signatures.lock().admit(&proof, node.clock.now().wall_ms) {
                    self.report(LoginFailure::Replayed, Some(&identity.user), None);
                    return Some(Step::Later(Box::pin(refuse_at(node.logins.refusal_time()))));
                }
                identity
            }
            Proof::Sasl { mechanism: Mechanism::Plain, message } => {
                let check = self.prepare(node, access, sasl::plain(&message)?, client_id, purpose);
                return self.check_secret(node, access, check);
            }
            Proof::Sasl { mechanism: mechanism @ (Mechanism::ScramSha256 | Mechanism::ScramSha512), message } => {
                // A single request cannot answer a challenge.
                let Purpose::Login = purpose else { return None };
                return self.start_scram(node, access, mechanism, &message).map(Step::Done);
            }
        };
        self.accept(node, access, self.admitted(node, identity)?, purpose, Secret::default()).map(Step::Done)
    }

    /// True if the proof names an unknown user, and the client would get in without any proof. SigV4 by `guest` is no
    /// proof either.
    ///
    /// SCRAM is never ignored, because its client expects a signature that only the user's verifier can make.
    fn ignores(&self, node: &Node, access: &Access, proof: &Proof) -> bool {
        if matches!(proof, Proof::SigV4(proof) if *proof.user == *GUEST) {
            return true;
        }
        let login = &self.endpoint.login;
        // An AWS SDK must sign, so its local users make up keys. A password is optional, and a typo should fail.
        if !login.admits_unknown_users && !matches!(proof, Proof::SigV4(_)) {
            return false;
        }
        if password_of(proof).is_some_and(|secret| may_be_external(node, &secret)) {
            return false;
        }
        let Some(name) = named_user(proof).filter(|name| access.user(name).is_none()) else { return false };
        // A client that names a vhost must not land in another vhost. A colon alone, as in a MAC address, names none.
        let Identity { user, namespace, .. } = Identity::parse(access, name);
        if access.user(&user).is_some() || namespace.is_some_and(|name| access.namespace(&name).is_some()) {
            return false;
        }
        self.certificate.is_some() || node.logins.implicit_user(access, self.peer, login).is_some()
    }

    fn prepare(
        &self,
        node: &Node,
        access: &Access,
        (name, secret): (Arc<str>, Secret),
        client_id: &str,
        purpose: Purpose,
    ) -> Check {
        let parsed = Identity::parse(access, name.clone());
        // An external name may contain colons, as a MAC address does.
        let is_whole = may_be_external(node, &secret)
            && parsed.namespace.as_ref().is_some_and(|it| access.namespace(it).is_none());
        let Identity { user, namespace, .. } = if is_whole { Identity::of(name) } else { parsed };
        let login = &self.endpoint.login;
        let attempt = Attempt {
            user,
            secret,
            address: self.peer,
            protocol: self.endpoint.protocol.name,
            namespace: namespace.clone().or_else(|| login.namespace.as_deref().map(Arc::from)),
            client_id: client_id.into(),
            needs_lease: !login.skips_leases,
        };
        Check { attempt, namespace, acts_as: None, purpose }
    }

    fn check_secret(&mut self, node: &Arc<Node>, access: &Access, check: Check) -> Option<Step> {
        let refusal_time = node.logins.refusal_time();
        // A library may send its default name `guest` along with a token.
        if !node.logins.admits(&check.attempt.user, self.peer) && !login::is_token(&check.attempt.secret.0) {
            return None;
        }
        if let Some(login) = authentication::verify_at_once(node, access, &check.attempt) {
            return self.accept_secret(node, access, check, login).map(Step::Done);
        }
        let node = node.clone();
        let attempt = self.checking.insert(Box::new(check)).attempt.clone();
        Some(Step::Later(Box::pin(async move {
            match authentication::verify(&node, &attempt).await {
                Ok(login) => Checked::Right(Box::new(login)),
                // A prompt refusal under overload would let a flood test guesses against the quick check at full speed.
                Err(_) => refuse_at(refusal_time).await,
            }
        })))
    }

    fn accept_secret(&mut self, node: &Node, access: &Access, check: Check, login: Verified) -> Option<DriverReply> {
        let Check { attempt, namespace, acts_as, purpose } = check;
        let Verified { user, entitlements, validity } = login;
        if acts_as.is_some_and(|name| name != user && Some(&*name) != user.strip_prefix(OIDC_PREFIX)) {
            return None;
        }
        let attempt = match validity {
            Validity::Password | Validity::AccessKey | Validity::Token { .. } => None,
            // The copy frees the connection's input buffer.
            Validity::Renewable { .. } => Some(Attempt { secret: Secret(attempt.secret.0.to_vec().into()), ..attempt }),
        };
        let expiring = validity.expires_at_ms().map(|_| Box::new(Expiring { validity, attempt }));
        let identity = Identity { namespace, entitlements, expiring, ..Identity::of(user) };
        self.accept(node, access, self.admitted(node, identity)?, purpose, Secret::default())
    }

    fn start_scram(
        &mut self,
        node: &Node,
        access: &Access,
        mechanism: Mechanism,
        message: &Secret,
    ) -> Option<DriverReply> {
        let first = ClientFirst::parse(&message.0)?;
        let verifier = verifier(node, access, &Identity::parse(access, first.user.clone()).user, mechanism);
        let (scram, challenge) = Scram::start(mechanism, &first, &verifier, &random::secret());
        self.scram = Some(Box::new(scram));
        Some(DriverReply::Challenge(challenge))
    }

    fn finish_scram(&mut self, node: &Node, access: &Access, message: &Secret) -> Option<DriverReply> {
        let scram = self.scram.take()?;
        let identity = self.admitted(node, Identity::parse(access, scram.user.clone()))?;
        // The second lookup makes a password change between the two steps fail the login.
        let signature = scram.finish(&message.0, &verifier(node, access, &identity.user, scram.mechanism))?;
        self.accept(node, access, identity, Purpose::Login, signature)
    }

    fn admitted(&self, node: &Node, identity: Identity) -> Option<Identity> {
        node.logins.admits(&identity.user, identity.granted_address.unwrap_or(self.peer)).then_some(identity)
    }

    /// Every verified proof ends here.
    fn accept(
        &mut self,
        node: &Node,
        access: &Access,
        identity: Identity,
        purpose: Purpose,
        message: Secret,
    ) -> Option<DriverReply> {
        if is_external(&identity.user) {
            // An account of an earlier release may have such a name, and a SCRAM verifier or a key.
            identity.expiring.as_ref()?;
        } else if !identity.lacks_account {
            access.user(&identity.user)?;
        }
        match purpose {
            Purpose::Login if self.user().is_some_and(|user| *user != identity.user) => None,
            Purpose::Login => {
                let is_token = identity.expiring.as_ref().is_some_and(|login| login.attempt.is_none());
                let expires_at_ms = identity.expires_at_ms().filter(|_| is_token);
                self.identity = Some(identity);
                self.adopt_login();
                Some(DriverReply::LoggedIn { message, expires_at_ms })
            }
            Purpose::Request { namespace } => {
                let user = &identity.user;
                let namespace =
                    &*namespace.as_deref().map_or_else(|| namespace_of(&identity, &self.endpoint, access), Cow::from);
                let ctx = self.context(access, &identity, namespace, Admission::Member);
                let admitted = ctx.and_then(|ctx| Ok((ctx, self.new_slot(node, access, user, namespace)?)));
                let ctx = admitted.map(|(ctx, slot)| {
                    self.keep(slot);
                    ctx
                });
                // A client that signs each request renews its connection's login with a newer token.
                if let Some(own) =
                    self.identity.as_mut().filter(|own| own.user == identity.user && own.expiring.is_some())
                    && own.expires_at_ms() < identity.expires_at_ms()
                    && ctx
                        .as_ref()
                        .is_ok_and(|ctx| self.entered.as_ref().is_some_and(|it| it.ctx.namespace == ctx.namespace))
                {
                    own.entitlements.clone_from(&identity.entitlements);
                    own.expiring.clone_from(&identity.expiring);
                    self.adopt_login();
                }
                Some(self.verdict(ctx))
            }
        }
    }

    fn verdict(&mut self, ctx: Result<Arc<Ctx>, Refusal>) -> DriverReply {
        self.has_granted |= ctx.is_ok();
        ctx.map_or_else(DriverReply::Refused, DriverReply::Granted)
    }

    fn context(
        &self,
        access: &Access,
        who: &Identity,
        namespace: &str,
        admission: Admission,
    ) -> Result<Arc<Ctx>, Refusal> {
        let user = &*who.user;
        let admission = if who.lacks_account { Admission::Certified } else { admission };
        let refuse = |failure, refusal| {
            self.report(failure, Some(user), Some(namespace));
            refusal
        };
        let id =
            access.namespace(namespace).ok_or_else(|| refuse(LoginFailure::NoSuchVhost, Refusal::NoSuchNamespace))?.id;
        let principal = access
            .enter(id, user, who.entitlements.as_ref(), admission)
            .ok_or_else(|| refuse(LoginFailure::NoAccess, Refusal::NoAccess))?;
        let principal = match who.granted_address {
            None => principal.with_address(self.peer).with_labels(self.endpoint.protocol.name, namespace),
            Some(_) if who.namespace.as_deref() != Some(namespace) => {
                return Err(refuse(LoginFailure::NoAccess, Refusal::NoAccess));
            }
            Some(address) => principal.with_address(address).with_labels(ops::admin::claims::PROTOCOL, namespace),
        };
        Ok(Arc::new(Ctx { principal, namespace: id, connection: self.connection }))
    }

    fn enter(
        &mut self,
        node: &Node,
        access: &Arc<Access>,
        namespace: Option<&str>,
        admission: Admission,
    ) -> Result<Arc<Ctx>, Refusal> {
        let identity @ Identity { user, .. } = self.identity.as_ref().ok_or(Refusal::Credentials)?;
        let namespace = &*namespace.map_or_else(|| namespace_of(identity, &self.endpoint, access), Cow::from);
        let ctx = self.context(access, identity, namespace, admission)?;
        if let Some(entered) = &self.entered {
            // A repeated login keeps its namespace and its slot.
            return if entered.ctx.namespace == ctx.namespace { Ok(ctx) } else { Err(Refusal::NoAccess) };
        }
        let slot = self.new_slot(node, access, user, namespace)?;
        if self.memory.try_assign(Owner::User { name: user.clone(), vhost: namespace.into() }).is_err() {
            node.metrics.connections_refused.add(1);
            return Err(Refusal::NodeFull);
        }
        self.keep(slot);
        self.entered = Some(Entered { ctx: ctx.clone(), access: access.clone() });
        Ok(ctx)
    }

    fn keep(&mut self, slot: Option<ConnectionPermit>) {
        let Some(slot) = slot else { return };
        if self.slots.len() == SLOTS_MAX {
            self.slots.remove(1);
        }
        self.slots.reserve_exact(1);
        self.slots.push(slot);
    }

    /// Counts the connection against `user` and `namespace`. `None` if the connection has their slot already.
    fn new_slot(
        &self,
        node: &Node,
        access: &Access,
        user: &Arc<str>,
        namespace: &str,
    ) -> Result<Option<ConnectionPermit>, Refusal> {
        if self.slots.iter().any(|slot| slot.is_for(user, namespace)) {
            return Ok(None);
        }
        let namespace_limit = access.quotas.limit(Party::Namespace, namespace, Measure::Connections);
        let user_limit = access.quotas.limit(Party::User, user, Measure::Connections);
        let vhost = Arc::<str>::from(namespace);
        let protocol = self.endpoint.protocol.name;
        // `peer` no longer names the address of a foreign web page.
        let network = memory::network(self.memory.address());
        let parties = Parties { vhost, user: user.clone(), network, protocol };
        let namespace_left = namespace_limit.map(|max| node.usage.connections_left(Party::Namespace, namespace, max));
        let user_left = user_limit.map(|max| node.usage.connections_left(Party::User, user, max));
        let slot = node.connection_limits.enter(parties, namespace_left, user_left).map_err(|full| {
            let (refusal, setting, party) = match full {
                LimitReached::Vhost { limit } => (
                    Refusal::NamespaceFull { limit: namespace_limit.unwrap_or(limit) },
                    "quota connections_max",
                    "vhost",
                ),
                LimitReached::User { limit } => {
                    (Refusal::UserFull { limit: user_limit.unwrap_or(limit) }, "quota connections_max", "user")
                }
                LimitReached::Address => (Refusal::NodeFull, PER_ADDRESS_SETTING, "address"),
                LimitReached::Node => (Refusal::NodeFull, CONNECTIONS_SETTING, "node"),
            };
            let requester = Requester {
                user: Some(user),
                vhost: Some(namespace),
                address: Some(self.peer),
                protocol: Some(protocol),
            };
            requester.refused("a connection", setting, format_args!("refused: the {party} has too many connections"));
            refusal
        });
        node.metrics.connections_refused.add(u64::from(matches!(slot, Err(Refusal::NodeFull))));
        slot.map(Some)
    }
}

/// The login name of a proof that takes one step.
fn named_user(proof: &Proof) -> Option<Arc<str>> {
    match proof {
        Proof::Password { user, .. } | Proof::Signature { user, .. } => Some(user.clone()),
        Proof::SigV4(proof) => Some(proof.user.clone()),
        Proof::Sasl { mechanism: Mechanism::Plain, message } => Some(sasl::plain(message)?.0),
        Proof::Sasl { .. } | Proof::Absent | Proof::Certificate => None,
    }
}

fn password_of(proof: &Proof) -> Option<Secret> {
    match proof {
        Proof::Password { password, .. } => Some(password.clone()),
        Proof::Sasl { mechanism: Mechanism::Plain, message } => Some(sasl::plain(message)?.1),
        _ => None,
    }
}

/// True if the secret needs no local user of the login name.
fn may_be_external(node: &Node, secret: &Secret) -> bool {
    let is_foreign = login::is_jwt(&secret.0) && node.logins.provider.is_none();
    node.logins.backend.is_some() || (login::is_token(&secret.0) && !is_foreign)
}

/// The node cannot check the signature of a user without an access key. Such a client sends its token or password as
/// the session token, or its token in place of the key's id.
fn unsigned_secret(node: &Node, access: &Access, proof: &Proof) -> Option<Proof> {
    let (key, session_token) = match proof {
        Proof::Signature { user, session_token, .. } => (user, session_token),
        Proof::SigV4(proof) => (&proof.user, &proof.session_token),
        _ => return None,
    };
    if login::is_token(key.as_bytes()) {
        return Some(Proof::Password { user: "".into(), password: Secret(key.as_bytes().to_vec().into()) });
    }
    let secret = session_token.as_ref().filter(|secret| !secret.0.is_empty() && may_be_external(node, secret))?;
    let is_local = access.user(&Identity::parse(access, key.clone()).user).is_some();
    (!is_local || login::is_token(&secret.0)).then(|| Proof::Password { user: key.clone(), password: secret.clone() })
}

async fn refuse_at(time: tokio::time::Instant) -> Checked {
    tokio::time::sleep_until(time).await;
    Checked::Refused
}

/// Chooses the namespace of a client whose protocol names none.
fn namespace_of<'a>(identity: &'a Identity, endpoint: &'a Endpoint, access: &'a Access) -> Cow<'a, str> {
    let of_user = || access.user(&identity.user)?.settings.get(NAMESPACE_SETTING).map(|name| &**name);
    let named = identity.namespace.as_deref().or(endpoint.login.namespace.as_deref()).or_else(of_user).map(Cow::from);
    named
        .or_else(|| Some(access.only_namespace(&identity.user, identity.entitlements.as_ref())?.into()))
        .unwrap_or(DEFAULT_NAMESPACE.into())
}

fn verifier(node: &Node, access: &Access, user: &str, mechanism: Mechanism) -> Verifier {
    let decoy = Verifier::decoy(node.logins.decoy_salt(user, mechanism.name()));
    access.user(user).and_then(|account| Verifier::find(&account.credentials, mechanism)).unwrap_or(decoy)
}
