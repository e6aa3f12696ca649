// SPDX-License-Identifier: Apache-2.0
//! Users: administrators see and change them.
//!
//! A hash that RabbitMQ exported is taken in. What is given out is a credential of ours, with an algorithm of its own name: only this broker can take it in again.

use super::limits;
use super::refusal::Refusal;
use super::{Answer, Asked, gone, json, put};
use crate::access::logins;
use crate::access::passwords;
use kernel::auth::facts::{Account, Fact, FactKey};
use kernel::auth::registry::{Change, Changed};
use model::base64;
use serde_json::{Map, Value, json as object};
use std::sync::Arc;

/// The algorithm by which our own credentials are told.
const OURS: &str = "polylog";

pub fn whoami(name: &str, account: &Account) -> Value {
    object!({ "name": name, "tags": tags(account), "is_internal_user": true })
}

fn tags(account: &Account) -> Vec<&str> {
    account.tags.iter().map(|tag| &**tag).collect()
}

fn row(name: &str, account: &Account) -> Value {
    object!({
        "name": name,
        "password_hash": base64::write(account.credentials.join("\n").as_bytes()),
        "hashing_algorithm": OURS,
        "tags": tags(account),
        "limits": limits::shown(&account.settings),
    })
}

/// A user as a body describes it.
///
/// # Errors
/// What of it cannot be.
pub fn account(body: &Map<String, Value>, before: Option<&Account>) -> Result<Account, Refusal> {
    let text = |name: &str| body.get(name).and_then(Value::as_str);
    let tags: Vec<Arc<str>> = match body.get("tags") {
        Some(Value::String(tags)) => {
            tags.split(',').map(str::trim).filter(|tag| !tag.is_empty()).map(Arc::from).collect()
        }
        Some(Value::Array(tags)) => tags.iter().filter_map(Value::as_str).map(Arc::from).collect(),
        _ => return Err(Refusal::wrong("tags must be given")),
    };
    let credentials = match (text("password"), text("password_hash")) {
        (Some(""), _) => {
            return Err(Refusal::wrong("a password is not empty; an empty password_hash is for a user without one"));
        }
        (Some(password), _) => passwords::credentials(password.as_bytes()),
        (None, Some("")) => Vec::new(),
        (None, Some(hash)) => {
            let algorithm = text("hashing_algorithm").unwrap_or("rabbit_password_hashing_sha256");
            credentials(algorithm, hash).ok_or_else(|| {
                Refusal::wrong(format!("password_hash is none of {algorithm}: give a password instead"))
            })?
        }
        (None, None) => {
            before.ok_or_else(|| Refusal::wrong("neither password nor password_hash is given"))?.credentials.clone()
        }
    };
    Ok(Account { credentials, tags, settings: before.map(|before| before.settings.clone()).unwrap_or_default() })
}

fn credentials(algorithm: &str, hash: &str) -> Option<Vec<Arc<str>>> {
    if algorithm != OURS {
        return passwords::from_rabbitmq(algorithm, hash).map(|credential| vec![credential]);
    }
    let texts = String::from_utf8(base64::read(hash)?).ok()?;
    Some(texts.lines().map(Arc::from).collect())
}

impl Asked<'_> {
    /// Changes who there is and what they may do.
    ///
    /// # Errors
    /// The asker may not, or it cannot be.
    pub async fn change(&self, changes: &[Change]) -> Result<Vec<Changed>, Refusal> {
        self.check_administrator()?;
        logins::change_access(self.node, &[], changes).await.map_err(Refusal::wrong)
    }

    /// Removes one thing, which must be there.
    pub async fn remove(&self, key: FactKey) -> Answer {
        match self.change(&[(key, None)]).await?.first() {
            Some(Changed::Missing) => Err(Refusal::missing()),
            _ => Ok(gone()),
        }
    }

    pub fn user_rows(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Value>, Refusal> {
        self.check_administrator()?;
        let users = self.catalog.access.users().filter(|(name, _)| is_wanted(name));
        Ok(users.map(|(name, account)| row(name, account)).collect())
    }

    pub fn has_permissions(&self, user: &str) -> bool {
        self.catalog.access.grants().any(|(_, whose, grant)| **whose == *user && grant.names.is_some())
    }

    pub fn user_page(&self, name: &str) -> Answer {
        self.check_administrator()?;
        let account = self.catalog.access.user(name).ok_or_else(Refusal::missing)?;
        Ok(json(&row(name, account)))
    }

    pub async fn put_user(&self, name: &str, body: &Map<String, Value>) -> Answer {
        self.check_administrator()?;
        let before = self.catalog.access.user(name).cloned();
        let body = body.clone();
        // A password's hashes take their time.
        let account = tokio::task::spawn_blocking(move || account(&body, before.as_deref())).await;
        let account = account.map_err(|error| Refusal::failed(error.to_string()))??;
        let changed = self.change(&[(FactKey::User(name.into()), Some(Fact::User(account)))]).await?;
        Ok(put(changed.first() == Some(&Changed::Made)))
    }

    pub async fn delete_user(&self, name: &str) -> Answer {
        self.remove(FactKey::User(name.into())).await
    }

    pub async fn delete_users(&self) -> Answer {
        let names =
            self.body.get("users").and_then(Value::as_array).ok_or_else(|| Refusal::wrong("no users are given"))?;
        let names = names.iter().filter_map(Value::as_str);
        let changes: Vec<Change> = names.map(|name| (FactKey::User(name.into()), None)).collect();
        self.change(&changes).await.map(|_| gone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_that_was_exported_is_the_same_when_it_comes_back() {
        let body = object!({ "password": "secret", "tags": "administrator, monitoring" });
        let made = account(body.as_object().unwrap(), None).unwrap();
        let exported = row("ann", &made);
        assert_eq!(exported["tags"], object!(["administrator", "monitoring"]));
        assert_eq!(account(exported.as_object().unwrap(), None).unwrap(), made);
        assert!(!exported.to_string().contains("secret"));
    }

    #[test]
    fn a_user_is_made_with_a_hash_of_rabbitmq_or_without_any_and_keeps_its_own() {
        let of = |body: Value, before: Option<&Account>| account(body.as_object().unwrap(), before);
        // The example of RabbitMQ's documentation: "test12".
        let hash = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";
        let imported = of(object!({ "password_hash": hash, "tags": [] }), None).unwrap();
        assert!(passwords::check(&imported.credentials, b"test12"));
        assert_eq!(of(object!({ "password_hash": "", "tags": "" }), None).unwrap(), Account::default());
        let kept = of(object!({ "tags": "management" }), Some(&imported)).unwrap();
        assert_eq!(kept.credentials, imported.credentials);
        for wrong in [
            object!({ "password": "a" }),
            object!({ "tags": "" }),
            object!({ "tags": "", "password_hash": "x" }),
            object!({ "tags": "", "password": "" }),
        ] {
            assert!(of(wrong.clone(), None).is_err(), "{wrong}");
        }
    }
}
