// SPDX-License-Identifier: Apache-2.0
//! The cookie that proves a login to the console, and the code of a login address: `USER.ID.EXPIRY.SIGNATURE`.
//!
//! The signature also covers the user's password hashes, so a new password or a deleted user ends every login. The key
//! derives from the master key, so every node accepts the cookie.
//!
//! Owns: the cookie's text, and the token of forms. Must not know: HTTP, pages, rights.

use contract::users;
use kernel::auth::Entitlements;
use kernel::auth::entries::UserDefinition;
use model::base64;
use node::Node;
use node::access::sessions::{self, SessionLogin};
use ops::admin::host::Host;
use ops::admin::logouts::LoginId;
use ops::admin::{Admin, Result};
use secrets::{passwords, random};
use std::net::IpAddr;
use std::sync::Arc;

/// The purpose of a signed text. A signature for one purpose serves no other purpose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// The cookie after a password.
    Password,
    /// The code of a login address.
    Code,
    /// The cookie after a code. A key or a token may have got that code, so the signature covers keys and tokens too.
    SpentCode,
}

impl Proof {
    /// The lifetime of a cookie. A cookie after a code may outlast an expiring token, and is short for that reason.
    pub fn cookie_lifetime_s(self) -> u64 {
        if self == Proof::Password { 12 * 3600 } else { 3600 }
    }

    fn purpose(self) -> &'static str {
        match self {
            Proof::Password => "cookie",
            Proof::Code => "code",
            Proof::SpentCode => "cookie of a code",
        }
    }
}

pub struct Login {
    pub user: Arc<str>,
    /// Only an external user has entitlements, and a cookie of `node::access::sessions`.
    entitlements: Option<Entitlements>,
    id: String,
    expires_at_ms: u64,
}

impl Login {
    /// Returns the cookie or the code of a new login.
    pub fn issue(node: &Node, proof: Proof, user: &str, account: &UserDefinition, expires_at_ms: u64) -> String {
        let user = base64::write_id(user.as_bytes());
        let id = base64::write_id(&random::bytes::<16>());
        let claim = format!("{user}.{id}.{expires_at_ms}");
        format!("{claim}.{}", signature(node, proof, &claim, account))
    }

    /// Returns `None` for a forged, expired or ended login.
    pub fn verify(node: &Node, proof: Proof, text: &str) -> Option<Login> {
        let (claim, given) = text.rsplit_once('.')?;
        let [user, id, expiry] = claim.splitn(3, '.').collect::<Vec<_>>()[..] else { return None };
        let user = String::from_utf8(base64::read_id(user)?).ok()?;
        let login =
            Login { user: user.into(), entitlements: None, id: id.to_owned(), expires_at_ms: expiry.parse().ok()? };
        let account = node.catalog.load().access.user(&login.user).cloned();
        // An unknown user costs a signature too, so timing reveals no names.
        let wanted = signature(node, proof, claim, account.as_deref().unwrap_or(&UserDefinition::default()));
        let is_valid = passwords::is_same(given.as_bytes(), wanted.as_bytes())
            && login.expires_at_ms > node.clock.now().wall_ms
            && account.is_some_and(|account| !login.id().has_ended(&account));
        is_valid.then_some(login)
    }

    /// Like [`Login::verify`], for every kind of cookie.
    pub fn of_cookie(node: &Node, cookie: &str) -> Option<Login> {
        let Some(SessionLogin { id, verified }) = sessions::verify_cookie(node, cookie) else {
            return [Proof::Password, Proof::SpentCode]
                .into_iter()
                .find_map(|proof| Login::verify(node, proof, cookie));
        };
        let expires_at_ms = verified.validity.expires_at_ms()?;
        Some(Login { user: verified.user, entitlements: verified.entitlements, id, expires_at_ms })
    }

    pub fn admin(&self, host: &Arc<dyn Host>, address: IpAddr) -> Admin {
        Admin::new(host.clone(), self.user.clone(), address).entitled(self.entitlements.clone())
    }

    /// Ends the login on every node.
    pub async fn end(&self, node: &Arc<Node>, admin: &Admin) -> Result<()> {
        match self.entitlements {
            Some(_) => sessions::end(node, &self.user, &self.id).await,
            None => admin.end_login(self.id()).await,
        }
    }

    fn id(&self) -> LoginId<'_> {
        LoginId { expires_at_ms: self.expires_at_ms, id: &self.id }
    }

    /// The value that every form of this login carries.
    pub fn form_token(&self, node: &Node) -> String {
        node.logins.keyring.sign(["form", &self.id])
    }
}

fn signature(node: &Node, proof: Proof, claim: &str, account: &UserDefinition) -> String {
    let credentials = account.credentials.iter().map(|text| &**text);
    let hashes = credentials.filter(|text| proof != Proof::Password || users::key_name(text).is_none());
    node.logins.keyring.sign([proof.purpose(), claim].into_iter().chain(hashes))
}
