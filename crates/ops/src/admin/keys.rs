// SPDX-License-Identifier: Apache-2.0
//! The access keys and bearer tokens of a user. Both kinds share one set of names.
//!
//! Must not know: how the node stores or verifies a secret.
//! Invariant: only the answer to the creation shows a secret.

use super::{Admin, AdminError, Result, Right, registry};
use contract::settings::DAY;
use contract::users::{self, KEYS_MAX};
use kernel::auth::entries::{AuthEntryKey, UserDefinition};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const LIFETIME_MS_DEFAULT: u64 = 30 * DAY;
const LIFETIME_MS_MAX: u64 = 3650 * DAY;

/// A new access key or token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Issued {
    /// The node never shows this secret again.
    pub secret: String,
    /// The expiry of a token, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

/// Creates an access key.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAccessKey {
    /// Imports this secret. By default the node makes a random secret.
    pub secret: Option<String>,
}

/// Creates a bearer token.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The default is 30 days, and the maximum is 3,650 days.
    pub lifetime_ms: Option<u64>,
}

impl Admin {
    pub async fn create_access_key(&self, user: &str, name: &str, new: NewAccessKey) -> Result<Issued> {
        self.require(Right::Administer)?;
        let (secret, stored) = self.host.make_access_key(user, name, new.secret)?;
        self.put_key(user, stored).await?;
        Ok(Issued { secret, expires_at_ms: None })
    }

    pub async fn create_token(&self, user: &str, name: &str, new: NewToken) -> Result<Issued> {
        self.require(Right::Administer)?;
        let lifetime_ms @ 1..=LIFETIME_MS_MAX = new.lifetime_ms.unwrap_or(LIFETIME_MS_DEFAULT) else {
            return Err(AdminError::invalid(format!("lifetime_ms must be between 1 and {LIFETIME_MS_MAX}")));
        };
        let expires_at_ms = self.host.now().wall_ms + lifetime_ms;
        let (secret, stored) = self.host.make_token(user, name, expires_at_ms)?;
        self.put_key(user, stored).await?;
        Ok(Issued { secret, expires_at_ms: Some(expires_at_ms) })
    }

    /// Revokes an access key or a token. Connections that are logged in stay open.
    pub async fn delete_key(&self, user: &str, name: &str) -> Result<()> {
        self.require(Right::Administer)?;
        let edit = |account: &mut Option<UserDefinition>| {
            let credentials = &mut account.as_mut().ok_or_else(|| AdminError::not_found("user", user))?.credentials;
            let at = credentials.iter().position(|credential| users::key_name(credential) == Some(name));
            credentials.remove(at.ok_or_else(|| AdminError::not_found("key", name))?);
            Ok(())
        };
        registry::update(self, AuthEntryKey::User(user.into()), edit).await
    }

    async fn put_key(&self, user: &str, stored: Arc<str>) -> Result<()> {
        let edit = |account: &mut Option<UserDefinition>| {
            let account = account.as_mut().ok_or_else(|| AdminError::not_found("user", user))?;
            match users::put_key(account, stored.clone()) {
                true => Ok(()),
                false => Err(AdminError::conflict(format!("a user has at most {KEYS_MAX} keys and tokens"))),
            }
        };
        registry::update(self, AuthEntryKey::User(user.into()), edit).await
    }
}
