// SPDX-License-Identifier: Apache-2.0
//! Finds the user of each request. The driver checks the proofs.
//!
//! Remoting has no login: every request carries its own signature, or none. The first accepted request also logs the
//! connection in, which subjects the connection to that user's limits and quotas.
//!
//! Invariant: an unsigned request never inherits the rights of a signed request.

use super::refusal::Refusal;
use super::verbs::GET_ROUTE;
use super::wire::{Frame, code};
use contract::login::{self, DriverReply, DriverRequest, Proof, Secret};
use contract::tasks::TaskId;
use kernel::Ctx;
use std::collections::VecDeque;
use std::sync::Arc;

/// Reading pauses while this many requests wait for a verdict.
const WAITING_MAX: usize = 256;
/// Clients up to 4.9.3 leave `_UNIQUE_KEY_QUERY` out of the signature.
const VERSION_4_9_3: i32 = 399;
/// Alibaba Cloud's `ons-client` signs this static field of its route request, and does not send the field.
const UNSENT_FIELD: (&str, &str) = ("split", "\u{1}");

pub(super) struct Login {
    /// The connection's identity.
    pub ctx: Arc<Ctx>,
    state: State,
    driver_requests: VecDeque<DriverRequest>,
    /// One entry for each request, in order.
    waiting: VecDeque<LoginRequester>,
    pub waiting_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unknown,
    Unsigned,
    Signed,
}

enum LoginRequester {
    Request(Frame),
    Task(TaskId),
}

pub(super) enum Outcome {
    Granted(Arc<Ctx>, Frame),
    Refused(Frame, Refusal),
    OfTask(TaskId, DriverReply),
}

impl Login {
    pub fn new(ctx: Ctx) -> Login {
        Login {
            ctx: Arc::new(ctx),
            state: State::Unknown,
            driver_requests: Default::default(),
            waiting: Default::default(),
            waiting_bytes: 0,
        }
    }

    pub fn has_entered(&self) -> bool {
        self.state != State::Unknown
    }

    pub fn mechanism(&self) -> &'static str {
        if self.state == State::Signed { "HMAC-SHA1" } else { "" }
    }

    pub fn wants_input(&self) -> bool {
        self.waiting.len() < if self.has_entered() { WAITING_MAX } else { 1 }
    }

    /// Returns the request if the connection's identity covers the request. Otherwise a verdict must come first.
    pub fn admit(&mut self, request: Frame) -> Option<Frame> {
        let driver_request = match (self.state, proof(&request)) {
            (State::Unsigned, Proof::Absent) => return Some(request),
            (State::Unknown, proof) => DriverRequest::Login(proof),
            (_, proof) => DriverRequest::Request { proof, namespace: None },
        };
        self.hold(request, driver_request);
        None
    }

    pub fn ask_for(&mut self, task: TaskId, driver_request: DriverRequest) {
        self.driver_requests.push_back(driver_request);
        self.waiting.push_back(LoginRequester::Task(task));
    }

    pub fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        self.driver_requests.pop_front()
    }

    pub fn handle_driver_reply(&mut self, verdict: DriverReply) -> Option<Outcome> {
        let request = match self.waiting.pop_front()? {
            LoginRequester::Task(task) => return Some(Outcome::OfTask(task, verdict)),
            LoginRequester::Request(request) => request,
        };
        self.waiting_bytes -= request.held_bytes();
        let why = match verdict {
            DriverReply::LoggedIn { .. } => {
                self.hold(request, DriverRequest::Enter { namespace: None });
                return None;
            }
            DriverReply::Granted(ctx) => {
                if self.state == State::Unknown {
                    self.state =
                        if request.fields.get("AccessKey").is_some() { State::Signed } else { State::Unsigned };
                    self.ctx = ctx.clone();
                }
                return Some(Outcome::Granted(ctx, request));
            }
            DriverReply::Refused(why) => why,
            DriverReply::Challenge(_)
            | DriverReply::Edited(_)
            | DriverReply::Redriven(_)
            | DriverReply::Verified(_)
            | DriverReply::Sns(_) => login::Refusal::Credentials,
        };
        Some(Outcome::Refused(request, refusal(why)))
    }

    fn hold(&mut self, request: Frame, driver_request: DriverRequest) {
        self.waiting_bytes += request.held_bytes();
        self.driver_requests.push_back(driver_request);
        self.waiting.push_back(LoginRequester::Request(request));
    }
}

/// A signature covers the values of the fields in the order of their names, and then the body.
fn proof(request: &Frame) -> Proof {
    let Some(user) = request.fields.get("AccessKey") else { return Proof::Absent };
    let is_unsigned = |name| name == "Signature" || (name == "_UNIQUE_KEY_QUERY" && request.version <= VERSION_4_9_3);
    let signed_with = |unsent: Option<(&'static str, &'static str)>| {
        let sent = request.fields.iter().filter(|(name, _)| !is_unsigned(*name));
        let mut fields: Vec<(&str, &str)> = sent.collect();
        fields.extend(unsent);
        fields.sort_by_key(|(name, _)| *name);
        // Java's binary header repeats the fields of a signed request. Only the first of each name is ever read.
        fields.dedup_by_key(|(name, _)| *name);
        let values: String = fields.into_iter().map(|(_, value)| value).collect();
        vec![Secret(values.into()), Secret(request.body.clone())]
    };
    let or_signed = if request.code == GET_ROUTE { signed_with(Some(UNSENT_FIELD)) } else { Vec::new() };
    let signature = request.fields.get("Signature").and_then(model::base64::read).unwrap_or_default();
    let session_token = request.fields.get("SecurityToken").map(|token| Secret(token.to_owned().into()));
    Proof::Signature {
        user: user.into(),
        session_token,
        signed: signed_with(None),
        or_signed,
        signature: Secret(signature.into()),
    }
}

fn refusal(why: login::Refusal) -> Refusal {
    match why {
        login::Refusal::Credentials => {
            Refusal::new(code::NO_PERMISSION, "the access key or signature is wrong or missing")
        }
        login::Refusal::NoSuchNamespace | login::Refusal::NoAccess => {
            Refusal::new(code::NO_PERMISSION, "the user has no permission in this namespace")
        }
        login::Refusal::NamespaceFull { limit } | login::Refusal::UserFull { limit } => {
            Refusal::new(code::SYSTEM_BUSY, format!("the limit of {limit} connections is reached"))
        }
        login::Refusal::NodeFull => Refusal::new(code::SYSTEM_BUSY, "the broker has no room for another connection"),
    }
}
