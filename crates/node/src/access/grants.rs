// SPDX-License-Identifier: Apache-2.0
//! The text of a SQL grant: `pls.base64url(CLAIM).SIGNATURE`.
//!
//! The signature also covers the user's credentials, so a new password or a deleted user ends every grant. The key
//! derives from the master key, so every node accepts a grant and no node stores one.
//!
//! Must not know: who gets a grant, or what a grant opens. Both belong to `ops::admin::grants`.

use super::logins::Logins;
use crate::node::Node;
use contract::users;
use kernel::auth::Access;
use kernel::auth::entries::UserDefinition;
use model::base64;
use ops::admin::claims::{Basis, Claim};
use secrets::passwords;
use std::time::Duration;

const PREFIX: &str = "pls.";
/// A longer token is refused unread. Two names of 255 escaped bytes take 4,080 bytes, and entitlements 11 KiB.
const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// A login looks this often, 50 ms apart, whether its imported password hash has been upgraded.
const UPGRADE_LOOKS_MAX: usize = 40;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    WithPassword,
    WithoutPassword,
}

pub fn sign(logins: &Logins, claim: &Claim, account: &UserDefinition) -> String {
    let text = base64::write_id(&serde_json::to_vec(claim).unwrap_or_default());
    // The user's next login replaces a weak hash, and that must not end a query or a job.
    let coverage = if logins.must_upgrade(account) { Coverage::WithoutPassword } else { Coverage::WithPassword };
    format!("{PREFIX}{text}.{}", signature(logins, &text, claim.basis, account, coverage))
}

/// Returns `None` for any other kind of token, and for a forged, expired or ended grant.
pub fn verify(logins: &Logins, access: &Access, token: &str, now_ms: u64) -> Option<Claim> {
    let (text, given) = token.strip_prefix(PREFIX).filter(|_| token.len() <= TOKEN_BYTES_MAX)?.split_once('.')?;
    let claim: Claim = serde_json::from_slice(&base64::read_id(text)?).ok()?;
    let account = access.user(&claim.user).cloned();
    // An unknown user costs a signature too, so timing reveals no names.
    let is_signed = [Coverage::WithPassword, Coverage::WithoutPassword].into_iter().any(|coverage| {
        let wanted =
            signature(logins, text, claim.basis, account.as_deref().unwrap_or(&UserDefinition::default()), coverage);
        passwords::is_same(given.as_bytes(), wanted.as_bytes())
    });
    let is_valid = is_signed
        && (account.is_some() || kernel::auth::entitlements::is_external(&claim.user))
        && now_ms < claim.expires_at_ms
        && access.namespace(&claim.namespace).is_some_and(|namespace| namespace.id.0 == claim.namespace_id)
        && logins.admits(&claim.user, claim.address);
    is_valid.then_some(claim)
}

/// The first login replaces an imported hash in the background, and a signature must cover the new hash.
pub async fn await_upgrade(node: &Node, user: &str) {
    for _ in 0..UPGRADE_LOOKS_MAX {
        let is_old = node.catalog.load().access.user(user).is_some_and(|account| node.logins.must_upgrade(account));
        if !is_old {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn signature(logins: &Logins, text: &str, basis: Basis, account: &UserDefinition, coverage: Coverage) -> String {
    let covered = account.credentials.iter().map(|credential| &**credential).filter(|credential| {
        let is_key = users::key_name(credential).is_some();
        if is_key { matches!(basis, Basis::Key { .. }) } else { coverage == Coverage::WithPassword }
    });
    // Otherwise the grant of a user without a password would outlive the user's first password.
    let purpose = if coverage == Coverage::WithPassword { "grant" } else { "grant under a weak hash" };
    logins.keyring.sign([purpose, text].into_iter().chain(covered))
}
