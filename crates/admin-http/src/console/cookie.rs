// SPDX-License-Identifier: Apache-2.0
//! The cookie that proves a login to the console: `USER.ID.EXPIRY.SIGNATURE`.
//!
//! The signature also covers the user's password hashes, so a new password or a deleted user ends every login. The key
//! derives from the master key, so every node accepts the cookie.
//!
//! Owns: the cookie's text, and the token of forms. Must not know: HTTP, pages, rights.

use contract::users;
use kernel::auth::facts::Account;
use model::base64;
use node::Node;
use ops::admin::logouts::LoginId;
use secrets::{passwords, random};
use std::sync::Arc;

pub const LIFETIME_S: u64 = 12 * 3600;

pub struct Login {
    pub user: Arc<str>,
    id: String,
    expires_at_ms: u64,
}

impl Login {
    /// Returns the cookie of a new login.
    pub fn issue(node: &Node, user: &str, account: &Account) -> String {
        let expires_at_ms = node.clock.now().wall_ms + LIFETIME_S * 1000;
        let (user, id) = (base64::write_id(user.as_bytes()), base64::write_id(&random::bytes::<16>()));
        let claim = format!("{user}.{id}.{expires_at_ms}");
        format!("{claim}.{}", signature(node, &claim, account))
    }

    /// Returns `None` for a forged, expired or ended login.
    pub fn verify(node: &Node, cookie: &str) -> Option<Login> {
        let (claim, given) = cookie.rsplit_once('.')?;
        let [user, id, expiry] = claim.splitn(3, '.').collect::<Vec<_>>()[..] else { return None };
        let user = String::from_utf8(base64::read_id(user)?).ok()?;
        let login = Login { user: user.into(), id: id.to_owned(), expires_at_ms: expiry.parse().ok()? };
        let account = node.catalog.load().access.user(&login.user).cloned();
        // An unknown user costs a signature too, so timing reveals no names.
        let wanted = signature(node, claim, account.as_deref().unwrap_or(&Account::default()));
        let is_valid = passwords::is_same(given.as_bytes(), wanted.as_bytes())
            && login.expires_at_ms > node.clock.now().wall_ms
            && account.is_some_and(|account| !login.id().has_ended(&account));
        is_valid.then_some(login)
    }

    pub fn id(&self) -> LoginId<'_> {
        LoginId { expires_at_ms: self.expires_at_ms, id: &self.id }
    }

    /// The value that every form of this login carries.
    pub fn form_token(&self, node: &Node) -> String {
        node.logins.keyring.sign(["form", &self.id])
    }
}

fn signature(node: &Node, claim: &str, account: &Account) -> String {
    let hashes = account.credentials.iter().filter(|text| users::key_name(text).is_none()).map(|text| &**text);
    node.logins.keyring.sign(["cookie", claim].into_iter().chain(hashes))
}
