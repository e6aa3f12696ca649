// SPDX-License-Identifier: Apache-2.0
//! Gets a webhook's access token with OAuth's client credentials, and keeps it.
//!
//! Owns: the token request, and the life of a token. Must not know: when a request may start.
//!
//! A record that finds no token lends its attempt to the token request. A success gives the record back uncounted. A
//! failure is that record's failed attempt, with the usual delays, probes, dead letters and status.
//!
//! Invariant: no reason repeats a text of the token endpoint, which may echo a secret.
//! Source: RFC 6749, sections 2.3.1, 4.4 and 5.

use crate::definitions::{OAuthClient, Secrets};
use contract::memory::Charge;
use contract::service::{HttpRequest, Outcome, Unseal};
use model::{Now, base64, percent};
use serde_json::Value;

/// The limit of the token endpoint's answer, and so of a token.
const ANSWER_BYTES_MAX: usize = 32 * 1024;
/// A token retires this long before it expires, or after half of a shorter life.
const MARGIN_MS: u64 = 60_000;
/// For an answer without `expires_in`. A 401 ends a token sooner.
const LIFE_S_DEFAULT: u64 = 3_600;
const LIFE_S_MAX: u64 = 24 * 3_600;
const ERROR_CODES: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];

/// The token of one revision of a webhook. It holds secrets, so this type has no `Debug`.
pub struct Tokens {
    request: HttpRequest,
    token: Option<Token>,
    /// The webhook starts no other request meanwhile.
    pub is_fetching: bool,
}

/// A token of the endpoint's answer.
pub struct Grant {
    /// The value of the header `authorization`.
    header: String,
    life_ms: u64,
}

struct Token {
    header: String,
    /// Monotonic times.
    obtained_us: u64,
    retires_us: u64,
    /// Even the shortest token serves one request. Otherwise a webhook could fetch tokens for ever, and send nothing.
    is_used: bool,
    _charge: Charge,
}

impl Tokens {
    /// `None` if the master key does not open the secret.
    pub fn open(client: &OAuthClient, timeout_ms: u64, unseal: &Unseal) -> Option<Tokens> {
        let encoded =
            |text: &str| percent::encoded(text, |byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte));
        let secret = unseal(Secrets::OAUTH, &client.secret.as_ref()?.0)?;
        let credentials = base64::write(format!("{}:{}", encoded(&client.id), encoded(&secret)).as_bytes());
        let headers = [
            ("authorization", format!("Basic {credentials}")),
            ("content-type", "application/x-www-form-urlencoded".to_owned()),
            ("accept", "application/json".to_owned()),
        ];
        let mut body = "grant_type=client_credentials".to_owned();
        if !client.scopes.is_empty() {
            body += &format!("&scope={}", encoded(&client.scopes.join(" ")));
        }
        let request = HttpRequest {
            url: client.token_url.as_str().into(),
            headers: headers.map(|(name, value)| (name.to_owned(), value)).into(),
            body: body.into(),
            timeout_ms,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        Some(Tokens { request, token: None, is_fetching: false })
    }

    /// Adds the token to a webhook's request. Without a token, replaces that request by the token request, and returns
    /// true.
    pub fn authorize_or_fetch(&mut self, now: Now, request: &mut HttpRequest) -> bool {
        self.token.take_if(|token| token.is_used && token.retires_us <= now.mono_us);
        match &mut self.token {
            Some(token) => {
                token.is_used = true;
                request.headers.push(("authorization".to_owned(), token.header.clone()));
            }
            None => (*request, self.is_fetching) = (self.request.clone(), true),
        }
        self.is_fetching
    }

    /// Keeps a token. Its life counts from `asked`, the start of its request. `charge` goes on to pay for the token.
    pub fn keep(&mut self, Grant { header, life_ms }: Grant, asked: Now, now: Now, mut charge: Charge) {
        charge.resize(header.len());
        let retires_us = asked.mono_us_after_ms(life_ms - MARGIN_MS.min(life_ms / 2));
        self.token = Some(Token { header, obtained_us: now.mono_us, retires_us, is_used: false, _charge: charge });
    }

    /// The endpoint has answered 401 to a request with this start. A later token stays.
    pub fn reject(&mut self, started: Now) {
        self.token.take_if(|token| token.obtained_us <= started.mono_us);
    }
}

impl Grant {
    /// # Errors
    /// The reason why the answer brings no token.
    pub fn of(outcome: &Outcome) -> Result<Grant, String> {
        let response = outcome.as_ref().map_err(ToString::to_string)?;
        let answer: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        if !(200..300).contains(&response.status) {
            let code = ERROR_CODES.iter().find(|code| answer["error"] == **code);
            let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
            return Err(format!("the token endpoint answered {}{code}", response.status));
        }
        let is_token = |token: &&str| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        let token =
            answer["access_token"].as_str().filter(is_token).ok_or("the answer is no JSON with an access_token")?;
        if answer["token_type"].as_str().is_some_and(|kind| !kind.eq_ignore_ascii_case("bearer")) {
            return Err("the token's type is not Bearer".to_owned());
        }
        // Some servers send the number as a text.
        let life_s = answer["expires_in"].as_u64().or_else(|| answer["expires_in"].as_str()?.parse().ok());
        Ok(Grant {
            header: format!("Bearer {token}"),
            life_ms: 1_000 * life_s.unwrap_or(LIFE_S_DEFAULT).min(LIFE_S_MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definitions::Sealed;
    use contract::memory::ClientMemory;
    use contract::service::HttpResponse;
    use std::sync::Arc;

    fn grant(status: u16, body: &'static str) -> Result<Grant, String> {
        Grant::of(&Ok(HttpResponse { status, body: body.into(), ..HttpResponse::default() }))
    }

    #[test]
    fn a_token_serves_until_shortly_before_its_end_and_a_late_401_spares_its_successor() {
        let at = |seconds: u64| Now { mono_us: seconds * 1_000_000, wall_ms: 0 };
        let secret = Some(Sealed("s".to_owned()));
        let client = OAuthClient { token_url: "https://id".to_owned(), id: "c".to_owned(), scopes: Vec::new(), secret };
        let unseal: Unseal = Arc::new(|_, sealed| Some(sealed.to_owned()));
        for (answer, last_s) in [
            (r#"{"access_token":"t","expires_in":300}"#, 249),
            (r#"{"access_token":"t","expires_in":"20"}"#, 19),
            (r#"{"access_token":"t","expires_in":0}"#, 10),
            (r#"{"access_token":"t","token_type":"bearer"}"#, 3_549),
        ] {
            let mut tokens = Tokens::open(&client, 1, &unseal).unwrap();
            let mut request = tokens.request.clone();
            tokens.keep(grant(200, answer).unwrap(), at(10), at(10), ClientMemory::default().charge());
            tokens.reject(at(9));
            let mut fetches = |seconds| tokens.authorize_or_fetch(at(seconds), &mut request);
            assert!((10..=last_s).all(|seconds| !fetches(seconds)) && fetches(last_s + 1), "{answer}");
        }
    }

    #[test]
    fn no_reason_repeats_the_answer() {
        for (status, answer) in [
            (400, r#"{"error":"hidden"}"#),
            (200, "hidden"),
            (200, r#"{"access_token":"hidden\r\nx: 1"}"#),
            (200, r#"{"access_token":"t","token_type":"hidden"}"#),
        ] {
            assert!(grant(status, answer).is_err_and(|why| !why.contains("hidden")), "{answer}");
        }
    }
}
