// SPDX-License-Identifier: Apache-2.0
//! Users: their credentials, their tags and their roles.
//!
//! Owns: the operations on users. Must not know: how a credential is derived or verified.
//! Invariant: no shape carries a credential. Only [`Admin::credentials`] reveals stored hashes.

use super::limits::{Limited, Limits};
use super::listing::{Computed, Key, Row, Selector};
use super::{Admin, AdminError, Page, Query, Result, Right, Saved, registry, roles};
use contract::users::{self, NAMESPACE_SETTING};
use kernel::auth::Access;
use kernel::auth::access::ADMINISTRATOR;
use kernel::auth::entitlements::is_external;
use kernel::auth::entries::{AuthEntryKey, UserDefinition};
use kernel::auth::roles::Authority;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct User {
    /// The login name.
    pub name: String,
    /// The tags `management`, `monitoring`, `policymaker` and `administrator` give administrative rights.
    pub tags: Vec<String>,
    /// `viewer`, `viewer@VHOST`, `developer@VHOST`, `operator` or `administrator`.
    #[serde(default)]
    pub roles: Vec<String>,
    /// The namespace for protocols that cannot name one. Null means `/`.
    pub namespace: Option<String>,
    /// The names of the user's access keys and tokens.
    pub keys: Vec<String>,
    /// The user's limits.
    pub limits: Limits,
}

/// Creates or changes a user. An absent field keeps its value.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    /// A user without a password logs in with an access key, a token or a certificate.
    pub password: Option<String>,
    /// A hash from Mosquitto's password file (`$6$` or `$7$`), in place of `password`.
    pub password_hash: Option<String>,
    /// The namespace for protocols that cannot name one.
    pub namespace: Option<String>,
    /// Replaces all tags.
    pub tags: Option<Vec<String>>,
    /// Replaces all roles: `viewer`, `viewer@VHOST`, `developer@VHOST`, `operator` or `administrator`.
    pub roles: Option<Vec<String>>,
}

impl Row for User {
    const PLURAL: &'static str = "users";
    const KEY: &'static [&'static str] = &["name"];
    const COMPUTED: &'static [Computed<Self>] = &[("key_count", |it| it.keys.len().into())];
}

/// The proof that a user shows at login.
pub enum Secret {
    Password(String),
    /// Hashes from an export. An empty list makes a user who cannot log in with a password.
    Credentials(Vec<Arc<str>>),
}

fn row(access: &Access, name: &str, account: &UserDefinition) -> User {
    let tags = account.tags.iter().map(ToString::to_string).collect();
    let keys = account.credentials.iter().filter_map(|key| users::key_name(key)).map(str::to_owned).collect();
    let namespace = account.settings.get(NAMESPACE_SETTING).map(ToString::to_string);
    let roles = roles::written(access, name, &Authority { account: Some(account), entitlements: None });
    User { name: name.to_owned(), tags, roles, namespace, keys, limits: Limited::User(name).limits(access) }
}

impl Admin {
    /// Returns the caller's own user. The local operator has no account, and appears as a nameless administrator.
    pub fn whoami(&self) -> Result<User> {
        let name = self.require(Right::Manage)?;
        let account = match self.is_operator() {
            true => Arc::new(UserDefinition { tags: vec![ADMINISTRATOR.into()], ..UserDefinition::default() }),
            false => self.account_or_external(name)?,
        };
        let access = &self.host.catalog().access;
        let authority = Authority { account: Some(&account), entitlements: self.entitlements.clone() };
        let tags = authority.tags().map(str::to_owned).collect();
        Ok(User { tags, roles: roles::written(access, name, &authority), ..row(access, name, &account) })
    }

    pub fn users(&self, query: &Query) -> Result<Page<User>> {
        self.require(Right::Administer)?;
        let catalog = self.host.catalog();
        let mut selector = Selector::new(query)?;
        catalog.access.users().for_each(|(name, account)| selector.offer(Key::named(name), account));
        Ok(selector.finish_with(|key, account| row(&catalog.access, key.name, account)))
    }

    pub fn user(&self, name: &str) -> Result<User> {
        self.require(Right::Administer)?;
        self.account(name).map(|account| row(&self.host.catalog().access, name, &account))
    }

    /// Returns a user's password hashes for an export. Keys are left out, because they depend on the master key.
    pub fn credentials(&self, name: &str) -> Result<Vec<Arc<str>>> {
        self.require(Right::Administer)?;
        Ok(self.account(name)?.credentials.iter().filter(|text| users::key_name(text).is_none()).cloned().collect())
    }

    /// Creates or changes a user. `None` keeps the current value.
    pub async fn save_user(&self, name: &str, secret: Option<Secret>, tags: Option<Vec<String>>) -> Result<Saved> {
        self.require(Right::Administer)?;
        self.store_user(name, secret, tags, None, None).await
    }

    /// Creates or changes a user, who may stay without a password.
    pub async fn change_user(&self, name: &str, change: UserChange) -> Result<Saved> {
        self.require(Right::Administer)?;
        let secret = match (change.password, change.password_hash.map(|hash| self.host.import_hash(&hash))) {
            (password, None) => password.map(Secret::Password),
            (None, Some(Some(credential))) => Some(Secret::Credentials(vec![credential])),
            (None, Some(None)) => return Err(AdminError::invalid("the hash is no $6$ or $7$ hash of Mosquitto")),
            (Some(_), Some(_)) => return Err(AdminError::invalid("password and password_hash exclude each other")),
        };
        if let Some(namespace) = &change.namespace {
            self.namespace(namespace)?;
        }
        self.store_user(name, secret, change.tags, change.roles, change.namespace.as_deref()).await
    }

    async fn store_user(
        &self,
        name: &str,
        secret: Option<Secret>,
        tags: Option<Vec<String>>,
        roles: Option<Vec<String>>,
        namespace: Option<&str>,
    ) -> Result<Saved> {
        let roles = roles.as_deref().map(roles::parse).transpose()?;
        let credentials = match secret {
            Some(Secret::Password(password)) if password.is_empty() => {
                return Err(AdminError::invalid("a password cannot be empty"));
            }
            Some(Secret::Password(password)) => Some(self.host.hash_password(password).await?),
            Some(Secret::Credentials(credentials)) => Some(credentials),
            None => None,
        };
        let edit = |account: &mut Option<UserDefinition>| {
            let created = account.is_none();
            let account = account.get_or_insert_default();
            if let Some(credentials) = &credentials {
                users::put_password(account, credentials);
            }
            if let Some(namespace) = namespace {
                account.settings.insert(NAMESPACE_SETTING.into(), namespace.into());
            }
            if let Some(tags) = &tags {
                account.tags = tags.iter().map(|tag| tag.as_str().into()).collect();
            }
            if let Some(roles) = &roles {
                roles::put(account, roles);
            }
            Ok(Saved { created })
        };
        let grants = |access: &Access| roles.as_ref().map_or(Ok(Vec::new()), |it| self.role_changes(access, name, it));
        registry::update_along(self, AuthEntryKey::User(name.into()), edit, grants).await
    }

    /// Deletes a user together with the user's permissions.
    pub async fn delete_user(&self, name: &str) -> Result<()> {
        self.require(Right::Administer)?;
        let edit =
            |account: &mut Option<UserDefinition>| account.take().ok_or_else(|| AdminError::not_found("user", name));
        registry::update(self, AuthEntryKey::User(name.into()), edit).await?;
        self.forget_limits(Limited::User(name)).await
    }

    /// An external user needs no stored account, and then has an empty one.
    pub(super) fn account_or_external(&self, name: &str) -> Result<Arc<UserDefinition>> {
        self.account(name).or_else(|error| if is_external(name) { Ok(Arc::default()) } else { Err(error) })
    }

    pub(super) fn account(&self, name: &str) -> Result<Arc<UserDefinition>> {
        self.host.catalog().access.user(name).cloned().ok_or_else(|| AdminError::not_found("user", name))
    }
}
