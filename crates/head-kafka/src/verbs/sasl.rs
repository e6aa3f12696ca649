// SPDX-License-Identifier: Apache-2.0
//! SaslHandshake and SaslAuthenticate: carry a mechanism's messages between the client and the driver.
//!
//! A failure gets its error code and then closes the connection, so each connection has one attempt.
//! Source: KIP-43 (handshake), KIP-152 (SaslAuthenticate), KIP-368 (re-authentication).

use super::context::Cx;
use super::outcome::{Outcome, Started, unexpected_reply};
use crate::login::{Phase, explain};
use crate::wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use crate::wire::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use crate::wire::{Encoded, ErrorCode, Text};
use bytes::Bytes;
use contract::login::{DriverReply, DriverRequest, Mechanism, Proof, Secret};

/// A longer message fails the login. A waiting password check holds its message.
const MESSAGE_BYTES_MAX: usize = 48 * 1024;

/// A SaslAuthenticate request that waits for the driver.
pub struct Running {
    mechanism: Mechanism,
    /// The mechanism's last message, which waits until the user has entered a namespace.
    last_message: Secret,
    lifetime_ms: Option<u64>,
}

pub fn handshake(cx: &mut Cx<'_>, request: &SaslHandshakeRequest) -> Outcome {
    let answer = |cx: &Cx<'_>, code: ErrorCode| {
        let mechanisms = Mechanism::ALL.iter().map(|mechanism| mechanism.name().into()).collect();
        cx.answer(&SaslHandshakeResponse { error_code: code.number(), mechanisms }, code.number())
    };
    let Some(mechanism) = Mechanism::named(request.mechanism.as_str()) else {
        return then_close(answer(cx, ErrorCode::UnsupportedSaslMechanism), "unsupported SASL mechanism");
    };
    let is_bare = cx.format.version == 0;
    let is_repeat = matches!(cx.login.phase, Phase::LoggedIn { mechanism: before, .. } if before == Some(mechanism));
    if cx.login.phase != Phase::New && (is_bare || !is_repeat) {
        return then_close(answer(cx, ErrorCode::IllegalSaslState), "unexpected SaslHandshake");
    }
    cx.login.phase = Phase::Exchanging { mechanism, is_bare, has_started: false };
    answer(cx, ErrorCode::None)
}

pub fn authenticate(cx: &mut Cx<'_>, request: SaslAuthenticateRequest) -> Started<Running> {
    let Phase::Exchanging { mechanism, is_bare, has_started } = cx.login.phase else {
        return Started::Done(fail(cx, ErrorCode::IllegalSaslState, "SaslAuthenticate needs a SaslHandshake first"));
    };
    if request.auth_bytes.len() > MESSAGE_BYTES_MAX {
        return Started::Done(fail(
            cx,
            ErrorCode::SaslAuthenticationFailed,
            "Authentication failed: the message is too long",
        ));
    }
    // The copy frees the input buffer while the check waits.
    let message = Secret(Bytes::copy_from_slice(&request.auth_bytes));
    cx.login.phase = Phase::Exchanging { mechanism, is_bare, has_started: true };
    cx.login.driver_request = Some(match has_started {
        true => DriverRequest::Respond(message),
        false => DriverRequest::Login(Proof::Sasl { mechanism, message }),
    });
    Started::Running(Running { mechanism, last_message: Secret::default(), lifetime_ms: None })
}

impl Running {
    pub fn verdict(&mut self, cx: &mut Cx<'_>, verdict: DriverReply) -> Option<Outcome> {
        match verdict {
            DriverReply::Challenge(challenge) => Some(send(cx, challenge.0, 0)),
            DriverReply::LoggedIn { message, expires_at_ms } => {
                // A lifetime of 0 would tell the client that the login never expires.
                let token_ms =
                    expires_at_ms.map(|at_ms| at_ms.saturating_sub(cx.now.wall_ms).clamp(1, i32::MAX as u64));
                self.lifetime_ms = token_ms.into_iter().chain(cx.settings.login_lifetime_ms_max).min();
                self.last_message = message;
                cx.login.driver_request = Some(DriverRequest::Visit);
                None
            }
            DriverReply::Granted(_) => {
                let outcome = send(cx, self.last_message.0.clone(), self.lifetime_ms.unwrap_or(0) as i64);
                let expires_us = self.lifetime_ms.map_or(u64::MAX, |lifetime_ms| cx.now.mono_us + lifetime_ms * 1000);
                cx.login.phase = Phase::LoggedIn { mechanism: Some(self.mechanism), expires_us };
                Some(outcome)
            }
            DriverReply::Refused(refusal) => Some(fail(cx, ErrorCode::SaslAuthenticationFailed, &explain(refusal))),
            DriverReply::Edited(_) | DriverReply::Redriven(_) | DriverReply::Verified(_) | DriverReply::Sns(_) => {
                Some(unexpected_reply())
            }
        }
    }
}

fn send(cx: &Cx<'_>, auth_bytes: Bytes, session_lifetime_ms: i64) -> Outcome {
    if cx.login.is_bare() {
        let frame = [&(auth_bytes.len() as u32).to_be_bytes()[..], &auth_bytes].concat();
        return Outcome::Answer { frame: Encoded::Chunks(vec![frame.into()]), error_code: 0 };
    }
    cx.answer(&SaslAuthenticateResponse { error_code: 0, error_message: None, auth_bytes, session_lifetime_ms }, 0)
}

fn fail(cx: &Cx<'_>, code: ErrorCode, reason: &str) -> Outcome {
    if cx.login.is_bare() {
        return Outcome::Close(reason.to_owned());
    }
    let error_code = code.number();
    let error_message = Some(Text::from(reason));
    let response =
        SaslAuthenticateResponse { error_code, error_message, auth_bytes: Bytes::new(), session_lifetime_ms: 0 };
    then_close(cx.answer(&response, error_code), reason)
}

fn then_close(outcome: Outcome, reason: &str) -> Outcome {
    let Outcome::Answer { frame, error_code } = outcome else { return outcome };
    Outcome::Farewell { frame, error_code, reason: reason.to_owned() }
}
