// SPDX-License-Identifier: Apache-2.0
//! Logins that ended before their expiry. The account stores them, so every node refuses their cookies.
//!
//! Owns: one setting of an account: `EXPIRY:ID` for each ended login, with spaces between. The id `*` ends every login
//! up to its expiry. Must not know: how a cookie is signed.

use super::{Admin, AdminError, Result, registry};
use kernel::auth::entries::UserDefinition;

const SETTING: &str = "ended_logins";
const EVERY_ID: &str = "*";
/// Beyond this count, the oldest logout ends every older login of the user too.
const LOGOUTS_MAX: usize = 64;

/// One login of a user. The `id` contains no space and no colon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoginId<'a> {
    pub expires_at_ms: u64,
    pub id: &'a str,
}

impl LoginId<'_> {
    pub fn has_ended(&self, account: &UserDefinition) -> bool {
        ended(account).any(|end| end == *self || (end.id == EVERY_ID && self.expires_at_ms <= end.expires_at_ms))
    }

    fn end(self, account: &mut UserDefinition, now_ms: u64) {
        let mut ends: Vec<_> = ended(account).chain([self]).filter(|end| end.expires_at_ms > now_ms).collect();
        ends.sort();
        if ends.len() > LOGOUTS_MAX {
            ends.remove(0);
            ends[0].id = EVERY_ID;
        }
        let words: Vec<_> = ends.iter().map(|end| format!("{}:{}", end.expires_at_ms, end.id)).collect();
        account.settings.insert(SETTING.into(), words.join(" ").into());
    }
}

impl Admin {
    /// Ends one of the caller's own logins on every node. The caller needs no right.
    ///
    /// # Errors
    /// `Conflict` if the login has ended before. Of several requests for one login, exactly one succeeds.
    pub async fn end_login(&self, login: LoginId<'_>) -> Result<()> {
        let now_ms = self.host.now().wall_ms;
        let end = |account: &mut UserDefinition| {
            // The account forgets an expired login, so an expired login could otherwise end twice.
            if login.has_ended(account) || login.expires_at_ms <= now_ms {
                return Err(AdminError::conflict("the login has already ended"));
            }
            login.end(account, now_ms);
            Ok(())
        };
        registry::update_own_account(self, end).await
    }
}

fn ended(account: &UserDefinition) -> impl Iterator<Item = LoginId<'_>> {
    let words = account.settings.get(SETTING).into_iter().flat_map(|text| text.split(' '));
    words.filter_map(|word| {
        let (expiry, id) = word.split_once(':')?;
        Some(LoginId { expires_at_ms: expiry.parse().ok()?, id })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_ended_login_returns_when_the_list_is_full() {
        let mut account = UserDefinition::default();
        let login = |expires_at_ms| LoginId { expires_at_ms, id: "a" };
        let expiries: Vec<u64> = (0..200).map(|step| 1 + step * 37 % 200).collect();
        for (index, expiry) in expiries.iter().enumerate() {
            login(*expiry).end(&mut account, 0);
            assert!(expiries[..=index].iter().all(|expiry| login(*expiry).has_ended(&account)));
        }
        assert_eq!(ended(&account).count(), LOGOUTS_MAX);
        assert!(!LoginId { expires_at_ms: 200, id: "b" }.has_ended(&account));
    }
}
