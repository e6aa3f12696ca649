// SPDX-License-Identifier: Apache-2.0
//! The two addresses of single sign-on, for the console and for `polylog login`.
//!
//! ```text
//! /console/sso -> the provider -> /console/sso/callback -> the console, or a page with the code for the terminal
//! ```
//! Owns: the cookie that ties the callback to the browser that has started the login. Must not know: tokens.

use super::{HttpExchange, cookies, text};
use crate::login;
use axum::response::{Html, IntoResponse, Redirect, Response};
use console::Fields;
use model::base64;
use node::Node;
use node::access::failures::LoginFailure;
use node::access::oidc::{PendingLogin, Provider};
use node::access::sessions;
use ops::admin::host::Host;
use ops::admin::{AdminError, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub const START: &str = "/console/sso";
pub const CALLBACK: &str = "/console/sso/callback";
/// A person has this long at the provider.
const FLOW_LIFETIME_S: u64 = 15 * 60;
/// A browser drops a cookie above 4 KiB. With a longer address, the login leads to the overview.
const NEXT_BYTES_MAX: usize = 1024;

#[derive(Serialize, Deserialize)]
struct Flow {
    pending: PendingLogin,
    next: String,
    /// The loopback port and the challenge of `polylog login`.
    terminal: Option<(u16, String)>,
}

pub fn provider(node: &Node) -> Result<&Provider> {
    let provider = node.logins.provider.as_deref().filter(|provider| provider.has_single_sign_on());
    provider.ok_or_else(|| AdminError::conflict("single sign-on is off; the broker needs oauth.client_id"))
}

impl HttpExchange<'_> {
    pub(super) async fn start_sign_on(&self, node: &Node, query: &Fields) -> Result<Response> {
        let provider = provider(node)?;
        // The cookie must belong to the host of the callback. A proxy may hide that the browser is there already.
        let public_url = &self.pages.about.public_url;
        if !public_url.is_empty() && query.find("public").is_none() {
            let own_query = self.head.uri.query().unwrap_or_default();
            return Ok(Redirect::to(&format!("{public_url}{START}?public=true&{own_query}")).into_response());
        }
        let (address, pending) = provider.begin_login(&self.callback()).await.map_err(|why| self.failed(&why))?;
        let name = cookie_name(&pending.state);
        let next = Some(query.get("next")).filter(|next| next.len() <= NEXT_BYTES_MAX).unwrap_or_default().to_owned();
        // An empty challenge would make the terminal's code a cookie.
        let challenge = Some(query.get("challenge").to_owned()).filter(|challenge| !challenge.is_empty());
        let flow = Flow { pending, next, terminal: query.get("port").parse().ok().zip(challenge) };
        let value = base64::write_id(serde_json::json!(flow).to_string().as_bytes());
        Ok((self.cookie(&name, &value, FLOW_LIFETIME_S), Redirect::to(&address)).into_response())
    }

    pub(super) async fn finish_sign_on(
        &self,
        node: &Arc<Node>,
        host: &Arc<dyn Host>,
        query: &Fields,
    ) -> Result<Response> {
        let peer = login::peer(self.head);
        node.check_logins(peer, "http").map_err(AdminError::unavailable)?;
        let name = cookie_name(query.get("state"));
        let flow = cookies(self.head, &name).find_map(|text| serde_json::from_slice(&base64::read_id(text)?).ok());
        let Some(Flow { pending, next, terminal }) = flow else {
            return Err(AdminError::invalid(
                "this login is finished, too old, or began in another browser; log in again",
            ));
        };
        if let Some(error) = query.find("error") {
            let why = format!("the provider answers {error}: {}", query.get("error_description"));
            return Err(self.failed(&LoginFailure::Token(why)));
        }
        let callback = self.callback();
        let finished =
            provider(node)?.finish_login(pending, query.get("code"), &callback, peer, node.clock.now().wall_ms);
        let (login, refresh_token) = finished.await.map_err(|why| self.failed(&why))?;
        let response = if let Some((port, challenge)) = terminal {
            let code = sessions::begin(node, &login, refresh_token.as_deref(), peer, &challenge).await?;
            self.requester(Some(&login.user)).logged_in();
            Html(console::terminal_page(self.look, &login.user, port, &code)).into_response()
        } else if self.may_enter(node, &self.admin_of(host, &login)) {
            self.begin_session(node, &login, refresh_token.as_deref(), &next).await?
        } else {
            let why = format!("{} has no role here, or is disabled; see oauth.role_mapping", login.user);
            return Err(self.failed(&LoginFailure::Token(why)));
        };
        Ok((self.cookie(&name, "", 0), response).into_response())
    }

    /// The provider accepts only a registered address, so a forged `Host` gains nothing.
    fn callback(&self) -> String {
        match &*self.pages.about.public_url {
            "" => format!("{}://{}{CALLBACK}", if self.is_tls() { "https" } else { "http" }, text(self.head, "host")),
            public_url => format!("{public_url}{CALLBACK}"),
        }
    }

    fn failed(&self, failure: &LoginFailure) -> AdminError {
        failure.report(self.requester(None));
        let text = failure.to_string();
        if failure.is_temporary() { AdminError::unavailable(text) } else { AdminError::forbidden(text) }
    }
}

/// The name contains the state, so two tabs can log in at once.
fn cookie_name(state: &str) -> String {
    format!("polylog-sso-{}", ops::text::query::encoded(state))
}
