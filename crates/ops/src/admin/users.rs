// SPDX-License-Identifier: Apache-2.0
//! Users: their credentials and their tags.
//!
//! Owns: the operations on users. Must not know: how a credential is derived or verified.
//! Invariant: no shape carries a credential. Only [`Admin::credentials`] reveals stored hashes.

use super::limits::Limits;
use super::listing::{Key, Row, Selector};
use super::{Admin, AdminError, Page, Query, Result, Right, Saved, registry};
use crate::api::shape::{objects, requests};
use kernel::auth::facts::{Account, FactKey};
use std::sync::Arc;

objects! {
    /// A user.
    User {
        /// The login name.
        name: String,
        /// The tags `management`, `monitoring`, `policymaker` and `administrator` give administrative rights.
        tags: Vec<String>,
        /// The user's limits.
        limits: Limits,
    }
}

requests! {
    /// Creates or changes a user. An absent field keeps its value.
    UserChange {
        /// A new user needs a password.
        password: Option<String>,
        /// Replaces all tags.
        tags: Option<Vec<String>>,
    }
}

impl Row for User {
    const PLURAL: &'static str = "users";
}

/// The proof that a user shows at login.
pub enum Secret {
    Password(String),
    /// Hashes from an export. An empty list makes a user who cannot log in with a password.
    Credentials(Vec<Arc<str>>),
}

fn row(name: &str, account: &Account) -> User {
    let tags = account.tags.iter().map(ToString::to_string).collect();
    User { name: name.to_owned(), tags, limits: Limits::of(&account.settings) }
}

impl Admin {
    /// Returns the caller's own user.
    pub fn whoami(&self) -> Result<User> {
        let name = self.require(Right::Manage)?;
        self.account(name).map(|account| row(name, &account))
    }

    pub fn users(&self, query: &Query) -> Result<Page<User>> {
        self.require(Right::Administer)?;
        let catalog = self.host.catalog();
        let mut selector = Selector::new(query)?;
        catalog.access.users().for_each(|(name, account)| selector.offer(Key::named(name), account));
        Ok(selector.finish_with(|key, account| row(key.name, account)))
    }

    pub fn user(&self, name: &str) -> Result<User> {
        self.require(Right::Administer)?;
        self.account(name).map(|account| row(name, &account))
    }

    /// Returns a user's password hashes for an export.
    pub fn credentials(&self, name: &str) -> Result<Vec<Arc<str>>> {
        self.require(Right::Administer)?;
        Ok(self.account(name)?.credentials.clone())
    }

    /// Creates or changes a user. `None` keeps the current value, and a new user needs a secret.
    pub async fn save_user(&self, name: &str, secret: Option<Secret>, tags: Option<Vec<String>>) -> Result<Saved> {
        self.require(Right::Administer)?;
        let credentials = match secret {
            Some(Secret::Password(password)) if password.is_empty() => {
                return Err(AdminError::invalid("a password cannot be empty"));
            }
            Some(Secret::Password(password)) => Some(self.host.hash_password(password).await?),
            Some(Secret::Credentials(credentials)) => Some(credentials),
            None => None,
        };
        let edit = |account: &mut Option<Account>| {
            let created = account.is_none();
            let account = account.get_or_insert_default();
            match &credentials {
                Some(credentials) => account.credentials.clone_from(credentials),
                None if created => return Err(AdminError::invalid("a new user needs a password")),
                None => {}
            }
            if let Some(tags) = &tags {
                account.tags = tags.iter().map(|tag| tag.as_str().into()).collect();
            }
            Ok(Saved { created })
        };
        registry::update(&*self.host, FactKey::User(name.into()), edit).await
    }

    /// Deletes a user together with the user's permissions.
    pub async fn delete_user(&self, name: &str) -> Result<()> {
        self.require(Right::Administer)?;
        let edit = |account: &mut Option<Account>| account.take().ok_or_else(|| AdminError::not_found("user", name));
        registry::update(&*self.host, FactKey::User(name.into()), edit).await.map(drop)
    }

    pub(super) fn account(&self, name: &str) -> Result<Arc<Account>> {
        self.host.catalog().access.user(name).cloned().ok_or_else(|| AdminError::not_found("user", name))
    }
}
