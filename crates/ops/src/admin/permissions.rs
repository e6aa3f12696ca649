// SPDX-License-Identifier: Apache-2.0
//! Permissions: the names and the routing keys that a user may use in a namespace.
//!
//! Owns: the operations on grants. Must not know: how the kernel evaluates a grant.

use super::dialect::KeyDialect;
use super::listing::{Key, Row, Selector};
use super::rules::{self, Rule};
use super::{Admin, AdminError, Page, Query, Result, Right, Saved, Scope, registry};
use kernel::auth::entries::{AuthEntryKey, Grant, KeyGrant, NameGrant};
use kernel::auth::{Access, views};
use model::NamespaceId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Lets a user into a namespace. Three regular expressions match names of topics, queues, exchanges and groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Permission {
    /// The namespace.
    pub namespace: String,
    /// The user.
    pub user: String,
    /// The user may create, alter and delete these objects.
    pub configure: String,
    /// The user may publish and bind to these objects.
    pub write: String,
    /// The user may consume and bind from these objects.
    pub read: String,
    /// False if the user has rules only. The three expressions then repeat the expressions of `rules`.
    pub stored: bool,
    /// The user's rules, which apply in addition.
    pub rules: Option<RulesAsPermission>,
}

/// Rules in the words of a permission. These expressions do not cover groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RulesAsPermission {
    /// Rules allow creating, altering and deleting these objects.
    pub configure: String,
    /// Rules allow publishing and binding to these objects.
    pub write: String,
    /// Rules allow consuming and binding from these objects.
    pub read: String,
    /// The rules that no permission can express, such as denials.
    pub not_expressible: Vec<String>,
}

/// Restricts a user to some routing keys of one exchange that matches keys by pattern.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KeyPermission {
    /// The namespace.
    pub namespace: String,
    /// The user.
    pub user: String,
    /// The exchange.
    pub exchange: String,
    /// The user may publish with keys that match this regular expression.
    pub write: String,
    /// The user may bind with keys that match this regular expression.
    pub read: String,
}

/// Three regular expressions over names. An empty expression matches no name.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPermission {
    /// The user may create, alter and delete these objects.
    pub configure: String,
    /// The user may publish and bind to these objects.
    pub write: String,
    /// The user may consume and bind from these objects.
    pub read: String,
}

/// Two regular expressions over the routing keys of one exchange. `{username}` stands for the user's name.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewKeyPermission {
    /// The exchange.
    #[serde(alias = "route")]
    pub exchange: String,
    /// The user may publish with these keys.
    pub write: String,
    /// The user may bind with these keys.
    pub read: String,
}

impl Row for Permission {
    const PLURAL: &'static str = "permissions";
    const KEY: &'static [&'static str] = &["namespace", "user"];
}

impl Row for KeyPermission {
    const PLURAL: &'static str = "key_permissions";
    const KEY: &'static [&'static str] = &["namespace", "user", "exchange"];
}

/// Returns the grants of one namespace, of one user, of both, or all grants.
fn grants<'a>(
    access: &'a Access,
    namespace: Option<&'a str>,
    user: Option<&'a str>,
) -> impl Iterator<Item = (Key<'a>, &'a Grant)> {
    let wanted = access.namespaces().filter(|(name, _)| namespace.is_none_or(|only| only == &***name));
    let names: BTreeMap<_, _> = wanted.map(|(name, row)| (row.id, name)).collect();
    let wanted = access.grants().filter(move |(_, name, _)| user.is_none_or(|only| only == &***name));
    wanted.filter_map(move |(id, user, grant)| Some((Key::within(names.get(&id).copied()?, user), grant)))
}

fn permission(
    access: &Access,
    dialects: &[Box<dyn KeyDialect>],
    key: Key<'_>,
    namespace: NamespaceId,
    user: &str,
) -> Permission {
    let names = access.grant(namespace, user).and_then(|grant| grant.names.as_ref());
    let rules = rules_as_permission(access, dialects, key, namespace, user);
    let [configure, write, read] = match names {
        Some(names) => [&names.change, &names.write, &names.read].map(ToString::to_string),
        None => [&rules.configure, &rules.write, &rules.read].map(Clone::clone),
    };
    let rules = access.rules_of(namespace, user).next().map(|_| rules);
    let namespace = key.namespace.to_owned();
    let user = key.name.to_owned();
    Permission { namespace, user, configure, write, read, stored: names.is_some(), rules }
}

fn rules_as_permission(
    access: &Access,
    dialects: &[Box<dyn KeyDialect>],
    key: Key<'_>,
    namespace: NamespaceId,
    user: &str,
) -> RulesAsPermission {
    let mut expressed = Vec::new();
    let mut not_expressible = Vec::new();
    for rule in access.rules_of(namespace, user) {
        match views::expressions_of(rule) {
            Some(expressions) => expressed.push(expressions),
            None => not_expressible.push(Rule::show(key.namespace, rule).reworded(dialects).sentence()),
        }
    }
    let [configure, write, read] = [0, 1, 2].map(|part| {
        let choices = expressed.iter().map(|expressions| expressions[part].as_str());
        choices.filter(|choice| !choice.is_empty()).collect::<Vec<_>>().join("|")
    });
    RulesAsPermission { configure, write, read, not_expressible }
}

impl Admin {
    /// Lists permissions, and rules in the words of permissions. The query's filter tests the user's name.
    pub fn permissions(&self, namespace: Option<&str>, user: Option<&str>, query: &Query) -> Result<Page<Permission>> {
        self.require(Right::Administer)?;
        let catalog = self.host.catalog();
        let mut selector = Selector::new(query)?;
        let access = &catalog.access;
        for (name, found) in access.namespaces().filter(|(name, _)| namespace.is_none_or(|only| only == &***name)) {
            let granted = access.grants_in(found.id).filter(|(_, grant)| grant.names.is_some()).map(|(user, _)| user);
            let grantees: BTreeSet<_> = granted.chain(access.rules(found.id).map(|rule| &rule.user)).collect();
            for grantee in
                grantees.into_iter().filter(|grantee| user.is_none_or(|only| only == rules::user_word(grantee)))
            {
                selector.offer(Key::within(name, rules::user_word(grantee)), (found.id, grantee));
            }
        }
        Ok(selector.finish_with(|key, (id, grantee)| permission(access, self.host.key_dialects(), key, id, grantee)))
    }

    /// Lists key permissions. The query's filter tests the user's name.
    pub fn key_permissions(
        &self,
        namespace: Option<&str>,
        user: Option<&str>,
        query: &Query,
    ) -> Result<Page<KeyPermission>> {
        self.require(Right::Administer)?;
        let catalog = self.host.catalog();
        let mut selector = Selector::new(query)?;
        for (key, grant) in grants(&catalog.access, namespace, user) {
            grant.keys.iter().for_each(|keys| selector.offer(Key { detail: &keys.topic, ..key }, keys));
        }
        Ok(selector.finish_with(|key, keys| KeyPermission {
            namespace: key.namespace.to_owned(),
            user: key.name.to_owned(),
            exchange: keys.topic.to_string(),
            write: keys.write.to_string(),
            read: keys.read.to_string(),
        }))
    }

    pub async fn set_permission(&self, namespace: &str, user: &str, new: &NewPermission) -> Result<Saved> {
        let [change, write, read] = [&new.configure, &new.write, &new.read].map(|text| text.as_str().into());
        self.require(Right::Administer)?;
        let nameless_topic = Scope::system(&self.host, namespace)?.dialect().default_exchange_alias().into();
        let names = NameGrant { change, write, read, nameless_topic };
        let edit = |grant: &mut Grant| Ok(Saved { created: grant.names.replace(names.clone()).is_none() });
        self.update_grant(namespace, user, edit).await
    }

    pub async fn clear_permission(&self, namespace: &str, user: &str) -> Result<()> {
        self.require(Right::Administer)?;
        let id = Scope::system(&self.host, namespace)?.ctx.namespace;
        // Tools take "not found" for success, although the rules would still admit the user.
        let missing = || match self.host.catalog().access.rules_of(id, user).next() {
            Some(_) => AdminError::conflict("the user has rules only: use `polylog rule remove`"),
            None => AdminError::not_found("permission for", user),
        };
        let edit = |grant: &mut Grant| grant.names.take().ok_or_else(missing);
        self.update_grant(namespace, user, edit).await.map(drop)
    }

    pub async fn set_key_permission(&self, namespace: &str, user: &str, new: &NewKeyPermission) -> Result<Saved> {
        let edit = |grant: &mut Grant| {
            let [topic, write, read] = [&new.exchange, &new.write, &new.read].map(|text| text.as_str().into());
            let count = grant.keys.len();
            grant.keys.retain(|keys| *keys.topic != *new.exchange);
            grant.keys.push(KeyGrant { topic, write, read });
            Ok(Saved { created: grant.keys.len() > count })
        };
        self.update_grant(namespace, user, edit).await
    }

    /// Removes the user's key permissions for one exchange, or for all exchanges of the namespace.
    pub async fn clear_key_permissions(&self, namespace: &str, user: &str, exchange: Option<&str>) -> Result<()> {
        let edit = |grant: &mut Grant| {
            let count = grant.keys.len();
            grant.keys.retain(|keys| exchange.is_some_and(|only| *keys.topic != *only));
            if grant.keys.len() < count { Ok(()) } else { Err(AdminError::not_found("key permission for", user)) }
        };
        self.update_grant(namespace, user, edit).await
    }

    async fn update_grant<T>(&self, namespace: &str, user: &str, edit: impl Fn(&mut Grant) -> Result<T>) -> Result<T> {
        self.require(Right::Administer)?;
        let key = AuthEntryKey::Grant(Scope::system(&self.host, namespace)?.ctx.namespace, user.into());
        self.account(user)?;
        let edit = move |grant: &mut Option<Grant>| {
            let outcome = edit(grant.get_or_insert_default())?;
            grant.take_if(|grant| *grant == Grant::default());
            Ok(outcome)
        };
        registry::update(self, key, edit).await
    }
}
