// SPDX-License-Identifier: Apache-2.0
//! Permissions: the names and the routing keys that a user may use in a namespace.
//!
//! Owns: the operations on grants. Must not know: how the kernel evaluates a grant.

use super::listing::{Key, Row, Selector};
use super::{Admin, AdminError, Page, Query, Result, Right, Saved, Scope, registry};
use crate::api::shape::{objects, requests};
use kernel::auth::Access;
use kernel::auth::facts::{FactKey, Grant, KeyGrant, NameGrant};
use std::collections::BTreeMap;

objects! {
    /// Lets a user into a namespace. The three regular expressions match names of topics, queues and routes.
    Permission {
        /// The namespace.
        namespace: String,
        /// The user.
        user: String,
        /// The user may create, alter and delete these objects.
        configure: String,
        /// The user may publish and bind to these objects.
        write: String,
        /// The user may consume and bind from these objects.
        read: String,
    }

    /// Restricts a user to some routing keys of one route that matches keys by pattern.
    KeyPermission {
        /// The namespace.
        namespace: String,
        /// The user.
        user: String,
        /// The route.
        route: String,
        /// The user may publish with keys that match this regular expression.
        write: String,
        /// The user may bind with keys that match this regular expression.
        read: String,
    }
}

requests! {
    /// Three regular expressions over names. An empty expression matches no name.
    NewPermission {
        /// The user may create, alter and delete these objects.
        configure: String,
        /// The user may publish and bind to these objects.
        write: String,
        /// The user may consume and bind from these objects.
        read: String,
    }

    /// Two regular expressions over the routing keys of one route. `{username}` stands for the user's name.
    NewKeyPermission {
        /// The route.
        route: String,
        /// The user may publish with these keys.
        write: String,
        /// The user may bind with these keys.
        read: String,
    }
}

impl Row for Permission {
    const PLURAL: &'static str = "permissions";
}

impl Row for KeyPermission {
    const PLURAL: &'static str = "key_permissions";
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

impl Admin {
    /// Lists permissions. The query's filter tests the user's name.
    pub fn permissions(&self, namespace: Option<&str>, user: Option<&str>, query: &Query) -> Result<Page<Permission>> {
        self.require(Right::Administer)?;
        let catalog = self.host.catalog();
        let mut selector = Selector::new(query)?;
        for (key, grant) in grants(&catalog.access, namespace, user) {
            grant.names.iter().for_each(|names| selector.offer(key, names));
        }
        Ok(selector.finish_with(|key, names| Permission {
            namespace: key.namespace.to_owned(),
            user: key.name.to_owned(),
            configure: names.change.to_string(),
            write: names.write.to_string(),
            read: names.read.to_string(),
        }))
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
            route: keys.topic.to_string(),
            write: keys.write.to_string(),
            read: keys.read.to_string(),
        }))
    }

    pub async fn set_permission(&self, namespace: &str, user: &str, new: &NewPermission) -> Result<Saved> {
        let [change, write, read] = [&new.configure, &new.write, &new.read].map(|text| text.as_str().into());
        self.require(Right::Administer)?;
        let nameless_topic = Scope::system(&self.host, namespace)?.dialect().default_route_alias().into();
        let names = NameGrant { change, write, read, nameless_topic };
        let edit = |grant: &mut Grant| Ok(Saved { created: grant.names.replace(names.clone()).is_none() });
        self.update_grant(namespace, user, edit).await
    }

    pub async fn clear_permission(&self, namespace: &str, user: &str) -> Result<()> {
        let edit = |grant: &mut Grant| grant.names.take().ok_or_else(|| AdminError::not_found("permission for", user));
        self.update_grant(namespace, user, edit).await.map(drop)
    }

    pub async fn set_key_permission(&self, namespace: &str, user: &str, new: &NewKeyPermission) -> Result<Saved> {
        let edit = |grant: &mut Grant| {
            let [topic, write, read] = [&new.route, &new.write, &new.read].map(|text| text.as_str().into());
            let count = grant.keys.len();
            grant.keys.retain(|keys| *keys.topic != *new.route);
            grant.keys.push(KeyGrant { topic, write, read });
            Ok(Saved { created: grant.keys.len() > count })
        };
        self.update_grant(namespace, user, edit).await
    }

    /// Removes the user's key permissions for all routes of the namespace.
    pub async fn clear_key_permissions(&self, namespace: &str, user: &str) -> Result<()> {
        let edit = |grant: &mut Grant| match std::mem::take(&mut grant.keys).is_empty() {
            true => Err(AdminError::not_found("key permission for", user)),
            false => Ok(()),
        };
        self.update_grant(namespace, user, edit).await
    }

    async fn update_grant<T>(&self, namespace: &str, user: &str, edit: impl Fn(&mut Grant) -> Result<T>) -> Result<T> {
        self.require(Right::Administer)?;
        let key = FactKey::Grant(Scope::system(&self.host, namespace)?.ctx.namespace, user.into());
        self.account(user)?;
        let edit = move |grant: &mut Option<Grant>| {
            let outcome = edit(grant.get_or_insert_default())?;
            grant.take_if(|grant| *grant == Grant::default());
            Ok(outcome)
        };
        registry::update(&*self.host, key, edit).await
    }
}
