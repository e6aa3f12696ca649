// SPDX-License-Identifier: Apache-2.0
//! CONNECT, AUTH and DISCONNECT: the login, the negotiated limits, and the start and end of a session.
//!
//! ```text
//! CONNECT -> Login [-> AUTH -> Respond ...] -> Enter -> `Verb::Open` -> CONNACK
//! ```
//! Invariant: a connection touches no session before its user has entered the namespace.
//! Source: MQTT 5.0, sections 3.1, 3.2, 3.14, 3.15 and 4.12.

use super::publish::ALIASES_MAX;
use super::{Connection, ControlKind, Pending, Phase, WATCH};
use crate::coordinator::WHICH;
use crate::coordinator::verb::{Link, Open, Opened, Verb};
use crate::message::Message;
use crate::settings::USER_NAME;
use crate::wire::decode::Connect;
use crate::wire::properties::{self, *};
use crate::wire::{Fault, Reason, Version};
use crate::{errors, topic};
use bytes::Bytes;
use contract::Peer;
use contract::login::{DriverReply, DriverRequest, Mechanism, Proof, Refusal, Secret};
use kernel::auth::Action;
use kernel::{Catalog, Command, Ctx};
use model::Now;
use model::random::Random;
use std::sync::Arc;

const MECHANISMS: [Mechanism; 3] = [Mechanism::ScramSha256, Mechanism::ScramSha512, Mechanism::Plain];
const TOO_SMALL: Fault = Reason::PACKET_TOO_LARGE.because("the answer exceeds the client's Maximum Packet Size");

/// The state of a login, which the connection frees afterwards.
#[derive(Debug, Default)]
pub struct Login {
    pub driver_request: Option<DriverRequest>,
    pub awaits_verdict: bool,
    pub has_certificate: bool,
    has_password: bool,
    has_own_id: bool,
    seed: u64,
    link: Link,
    /// The encoded [`Verb::Open`].
    open: Bytes,
    /// The properties of CONNACK that the client cannot do without.
    properties: Vec<u8>,
}

impl Login {
    pub fn new(node_id: i32, peer: &Peer) -> Box<Login> {
        let link = Link { node_id, address: peer.address.to_canonical(), port: peer.local_port, ..Link::default() };
        Box::new(Login { seed: peer.seed, link, ..Login::default() })
    }

    fn ask(&mut self, driver_request: DriverRequest) {
        (self.driver_request, self.awaits_verdict) = (Some(driver_request), true);
    }
}

impl Connection {
    pub(super) fn connect(&mut self, now: Now, connect: &Connect<'_>) -> Result<(), Fault> {
        let mut login = self.login.take().unwrap_or_default();
        let mut random = Random::new(login.seed);
        self.phase = Phase::Opening;
        self.negotiate(connect, &mut login.properties);
        self.identify(connect, &mut random, &mut login.properties)?;
        if let Some(will) = &connect.will {
            Reason::TOPIC_NAME_INVALID
                .because("the will topic is invalid")
                .unless(topic::is_name(will.topic.as_bytes()))?;
            self.will_topic = Some(will.topic.into());
        }
        let open = Open {
            client_id: &self.client_id,
            link: Link { level: self.encoder.version as u8, keep_alive_s: self.keep_alive_s, ..login.link },
            clean_start: connect.clean_start,
            expiry_s: self.expiry_s,
            seed: random.u64(),
            will: connect.will.map(|will| Message::new(&will, self.encoder.version, self.publisher, now.wall_ms)),
        };
        login.open = Verb::Open(open).encode();
        self.reserve(self.grown_bytes() + login.open.len())?;
        let proof = self.proof(connect, login.has_certificate)?;
        login.has_own_id = !connect.client_id.is_empty();
        login.has_password = matches!(proof, Proof::Password { .. });
        login.ask(DriverRequest::Login(proof));
        self.login = Some(login);
        Ok(())
    }

    /// The memory that a login holds for the client.
    pub(super) fn login_bytes(&self) -> usize {
        self.login.as_ref().map_or(0, |login| login.open.len())
    }

    /// Takes the client's limits, and adds to `answer` the values that the server overrides.
    fn negotiate(&mut self, connect: &Connect<'_>, answer: &mut Vec<u8>) {
        let asked = |id| connect.properties.number(id);
        self.is_bridge = connect.is_bridge;
        self.encoder.packet_bytes_max = asked(MAXIMUM_PACKET_SIZE).unwrap_or(u32::MAX);
        self.encoder.wants_problem_information = asked(REQUEST_PROBLEM_INFORMATION) != Some(0);
        self.flights.window = asked(RECEIVE_MAXIMUM).unwrap_or(u32::MAX).min(self.settings.inflight_max as u32) as u16;
        self.outbound.aliases_max = asked(TOPIC_ALIAS_MAXIMUM).unwrap_or(0).min(ALIASES_MAX) as u8;

        self.keep_alive_s = connect.keep_alive_s;
        let keep_alive_s_max = self.settings.keep_alive_ms_max.div_ceil(1000) as u16;
        if self.encoder.is_v5() && keep_alive_s_max > 0 && self.keep_alive_s > keep_alive_s_max {
            self.keep_alive_s = keep_alive_s_max;
            properties::put(answer, SERVER_KEEP_ALIVE, Value::Number(keep_alive_s_max.into()));
        }

        let stays_for_ever = !self.encoder.is_v5() && !connect.clean_start;
        let expiry_s = if stays_for_ever { u32::MAX } else { asked(SESSION_EXPIRY).unwrap_or(0) };
        self.expiry_s = self.limit_expiry(expiry_s);
        if self.expiry_s != expiry_s {
            properties::put(answer, SESSION_EXPIRY, Value::Number(self.expiry_s));
        }
    }

    fn limit_expiry(&self, expiry_s: u32) -> u32 {
        match self.settings.session_expiry_ms_max {
            0 => expiry_s,
            ms_max => u64::from(expiry_s).min(ms_max.div_ceil(1000)) as u32,
        }
    }

    fn identify(&mut self, connect: &Connect<'_>, random: &mut Random, answer: &mut Vec<u8>) -> Result<(), Fault> {
        self.client_id = connect.client_id.into();
        if self.client_id.is_empty() {
            let may_assign = self.encoder.is_v5() || (self.encoder.version == Version::V311 && connect.clean_start);
            Reason::CLIENT_ID_NOT_VALID.because("this session needs a client identifier").unless(may_assign)?;
            self.client_id = format!("auto{:016x}", random.u64()).into();
            properties::put(answer, ASSIGNED_CLIENT_ID, Value::Bytes(self.client_id.as_bytes()));
        }
        self.publisher = topic::publisher(&self.client_id);
        Ok(())
    }

    fn proof(&mut self, connect: &Connect<'_>, has_certificate: bool) -> Result<Proof, Fault> {
        let data = connect.properties.bytes(AUTHENTICATION_DATA);
        if let Some(method) = connect.properties.bytes(AUTHENTICATION_METHOD) {
            self.mechanism = MECHANISMS.into_iter().find(|mechanism| mechanism.name().as_bytes() == method);
            let unknown = Reason::BAD_AUTHENTICATION_METHOD.because("use SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN");
            return Ok(Proof::Sasl { mechanism: self.mechanism.ok_or(unknown)?, message: secret(data) });
        }
        Fault::protocol("CONNECT has authentication data without a method").unless(data.is_none())?;
        Ok(match (connect.user, connect.password) {
            // A token needs no user name.
            (None | Some(""), Some(password)) if contract::login::is_token(password) => {
                Proof::Password { user: "".into(), password: secret(Some(password)) }
            }
            (None | Some(""), _) => Proof::Absent,
            (Some(_), None | Some([])) if has_certificate => Proof::Absent,
            (Some(user), password) => Proof::Password { user: user.into(), password: secret(password) },
        })
    }

    pub(super) fn auth(&mut self, reason: Reason, properties: Properties<'_>) -> Result<(), Fault> {
        let method = properties.bytes(AUTHENTICATION_METHOD);
        let mechanism = self.mechanism.filter(|mechanism| method == Some(mechanism.name().as_bytes()));
        let mechanism = mechanism.ok_or(Fault::protocol("AUTH needs the authentication method of CONNECT"))?;
        let message = secret(properties.bytes(AUTHENTICATION_DATA));
        let driver_request = match (reason, &self.login) {
            (Reason::CONTINUE_AUTHENTICATION, Some(_)) => DriverRequest::Respond(message),
            (Reason::REAUTHENTICATE, None) => DriverRequest::Login(Proof::Sasl { mechanism, message }),
            _ => return Err(Fault::protocol("AUTH has the wrong reason code for this step")),
        };
        self.login.get_or_insert_default().ask(driver_request);
        Ok(())
    }

    pub(super) fn handle_driver_reply(
        &mut self,
        now: Now,
        catalog: &Catalog,
        verdict: DriverReply,
    ) -> Result<(), Fault> {
        let Some(login) = &mut self.login else { return Ok(()) };
        login.awaits_verdict = false;
        match verdict {
            DriverReply::Challenge(challenge) => self.send_auth(Reason::CONTINUE_AUTHENTICATION, &challenge),
            DriverReply::LoggedIn { message, .. } if self.has_connack => {
                self.login = None;
                self.send_auth(Reason::SUCCESS, &message)
            }
            DriverReply::LoggedIn { message, .. } => {
                put_authentication(&mut login.properties, self.mechanism, &message)?;
                login.ask(DriverRequest::Enter { namespace: None });
                Ok(())
            }
            DriverReply::Granted(ctx) => {
                let open = login.open.clone();
                let has_own_id = login.has_own_id;
                self.home_shard = catalog.home_shard(ctx.namespace);
                // Unchecked: each use of this context gives its own reason.
                self.system = Some(Arc::new(ctx.as_system()));
                self.set_ctx(ctx);
                if has_own_id && self.settings.client_ids == USER_NAME {
                    self.check_id_names_user()?;
                }
                let open = if self.may_have_will() { open } else { self.without_will(&open)? };
                self.start_control(now, ControlKind::Connect, open);
                Ok(())
            }
            DriverReply::Refused(Refusal::Credentials) if !login.has_password => {
                Err(Reason::NOT_AUTHORIZED.because("the credentials are missing or wrong"))
            }
            DriverReply::Refused(refusal) => Err(errors::of_login(refusal)),
            DriverReply::Edited(_) | DriverReply::Redriven(_) | DriverReply::Verified(_) | DriverReply::Sns(_) => {
                Err(Reason::UNSPECIFIED.because("the node answered another question"))
            }
        }
    }

    fn send_auth(&mut self, reason: Reason, data: &Secret) -> Result<(), Fault> {
        let mut properties = Vec::new();
        put_authentication(&mut properties, self.mechanism, data)?;
        TOO_SMALL.unless(self.encoder.auth(self.packet(), reason, &properties))
    }

    fn set_ctx(&mut self, ctx: Arc<Ctx>) {
        let principal = ctx.principal.clone().with_client_id(&self.client_id);
        // A user without rules ignores the client identifier, and can share the driver's context.
        self.ctx = if principal == ctx.principal { ctx } else { Arc::new(Ctx { principal, ..*ctx }) };
    }

    fn check_id_names_user(&self) -> Result<(), Fault> {
        let rest =
            self.ctx.user().and_then(|user| self.client_id.strip_prefix(kernel::auth::entitlements::username(user)));
        if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
            return Ok(());
        }
        let why = "the client id must be the user's name, or begin with that name and a slash";
        self.ctx.refused(format_args!("client id {}", self.client_id), "mqtt.client_ids", why);
        Err(Reason::NOT_AUTHORIZED.because(why))
    }

    fn may_have_will(&self) -> bool {
        let may_publish = |name: &str| !topic::is_system(name.as_bytes()) && topic::may(&self.ctx, name, Action::Write);
        self.will_topic.as_deref().is_none_or(may_publish)
    }

    /// A bridge has a will by default, and Mosquitto admits a bridge that may not publish that will.
    fn without_will(&mut self, open: &[u8]) -> Result<Bytes, Fault> {
        let name = self.will_topic.take().unwrap_or_default();
        match Verb::decode(open)? {
            Verb::Open(open) if self.is_bridge || name.starts_with("$SYS/broker/connection/") => {
                self.ctx.refused(
                    format_args!("will topic {name}"),
                    "permission",
                    "the bridge connects without its will",
                );
                Ok(Verb::Open(Open { will: None, ..open }).encode())
            }
            _ => Err(Reason::NOT_AUTHORIZED.because("the user may not publish to the will topic")),
        }
    }

    /// Takes the user's new rights. `None` means that the user has lost access to the namespace.
    pub(super) fn renew(&mut self, renewed: Option<Arc<Ctx>>) -> Result<(), Fault> {
        let has_access = renewed.map(|ctx| self.set_ctx(ctx)).is_some();
        if self.phase == Phase::Open && !(has_access && self.may_have_will()) && self.will_topic.take().is_some() {
            self.coordinate(Verb::Amend { drops_will: true, expiry_s: None }.encode(), Pending::Required);
        }
        Reason::NOT_AUTHORIZED.because("the user has lost access to the namespace").unless(has_access)?;
        if self.phase == Phase::Open {
            self.review_shares();
        }
        Ok(())
    }

    /// Takes over the session, and sends CONNACK.
    pub(super) fn opened(&mut self, now: Now, answer: &[u8]) -> Result<(), Fault> {
        let Opened { is_present, is_durable, backlog_count, received, subscriptions } = Opened::decode(answer)?;
        let required = self.login.take().unwrap_or_default().properties;
        self.send_connack(is_present, &required)?;
        (self.phase, self.has_connack, self.is_durable) = (Phase::Open, true, is_durable);
        self.inbound.received = received.into_iter().collect();
        self.submit(self.ctx.clone(), WATCH, Command::Coordinator { which: WHICH, input: Verb::Watch.encode() });
        if is_present {
            self.ask_for_flights();
        }
        self.start_consumer(now, backlog_count);
        subscriptions.into_iter().for_each(|subscription| self.add_subscription(subscription));
        // The user's rights may have changed while the connection waited for its predecessor.
        self.renew(Some(self.ctx.clone()))
    }

    fn send_connack(&mut self, is_present: bool, required: &[u8]) -> Result<(), Fault> {
        let mut all = required.to_vec();
        properties::put(&mut all, RECEIVE_MAXIMUM, Value::Number(self.settings.receive_max as u32));
        properties::put(&mut all, TOPIC_ALIAS_MAXIMUM, Value::Number(ALIASES_MAX));
        properties::put(&mut all, MAXIMUM_PACKET_SIZE, Value::Number(self.settings.packet_bytes_max as u32));
        let encoder = self.encoder;
        let out = self.packet();
        TOO_SMALL.unless(encoder.connack(out, is_present, &all) || encoder.connack(out, is_present, required))
    }

    pub(super) fn disconnect(&mut self, now: Now, reason: Reason, expiry_s: Option<u32>) -> Result<(), Fault> {
        let extends = self.expiry_s == 0 && expiry_s.is_some_and(|seconds| seconds > 0);
        Fault::protocol("DISCONNECT cannot extend a session that ends with its connection").unless(!extends)?;
        let drops_will = reason == Reason::SUCCESS && self.will_topic.is_some();
        if self.has_connack && (drops_will || expiry_s.is_some()) {
            let expiry_s = expiry_s.map(|seconds| self.limit_expiry(seconds));
            self.coordinate(Verb::Amend { drops_will, expiry_s }.encode(), Pending::Required);
        }
        // A client cannot pass its own departure off as the broker's decision.
        self.state_reason(if reason == Reason::SUCCESS { reason } else { Reason::DISCONNECT_WITH_WILL });
        self.close(now, None);
        Ok(())
    }
}

fn secret(bytes: Option<&[u8]>) -> Secret {
    Secret(Bytes::copy_from_slice(bytes.unwrap_or_default()))
}

fn put_authentication(out: &mut Vec<u8>, mechanism: Option<Mechanism>, data: &Secret) -> Result<(), Fault> {
    let Some(mechanism) = mechanism else { return Ok(()) };
    // A SCRAM challenge repeats the client's nonce.
    Fault::protocol("the authentication data is too long").unless(data.0.len() <= u16::MAX.into())?;
    properties::put(out, AUTHENTICATION_METHOD, Value::Bytes(mechanism.name().as_bytes()));
    if !data.0.is_empty() {
        properties::put(out, AUTHENTICATION_DATA, Value::Bytes(&data.0));
    }
    Ok(())
}
