// SPDX-License-Identifier: Apache-2.0
//! What users may do in a vhost, as RabbitMQ's expressions say it: over names, and over routing keys of an exchange.

use super::refusal::Refusal;
use super::{Answer, Asked, gone, json, put};
use kernel::auth::facts::{Fact, FactKey, Grant, KeyGrant, NameGrant};
use kernel::auth::registry::Change;
use model::NamespaceId;
use serde_json::{Map, Value, json as object};
use std::sync::Arc;

/// The expressions of these names, all of which must be there.
fn expressions<const N: usize>(body: &Map<String, Value>, names: [&str; N]) -> Result<[Arc<str>; N], Refusal> {
    let missing = names.iter().find(|name| body.get(**name).is_none_or(|value| !value.is_string()));
    match missing {
        Some(missing) => Err(Refusal::wrong(format!("{missing} must be given, as a text"))),
        None => Ok(names.map(|name| body.get(name).and_then(Value::as_str).unwrap_or_default().into())),
    }
}

fn row(vhost: &str, user: &str, names: &NameGrant) -> Value {
    object!({ "user": user, "vhost": vhost, "configure": &*names.change, "write": &*names.write, "read": &*names.read })
}

/// Vhost, user, and what is granted.
type Granted<'a> = (Arc<str>, Arc<str>, &'a Grant);

impl Asked<'_> {
    /// The namespace of a vhost that need not be the asker's, and a user who is there.
    fn place(&self, vhost: &str, user: &str) -> Result<NamespaceId, Refusal> {
        self.check_administrator()?;
        let namespace = self.catalog.access.namespace(vhost).ok_or_else(Refusal::missing)?.id;
        self.catalog.access.user(user).map(|_| namespace).ok_or_else(Refusal::missing)
    }

    /// Grants with the names of their vhosts.
    fn grants(&self, is_wanted: impl Fn(&str, &str) -> bool) -> Result<Vec<Granted<'_>>, Refusal> {
        self.check_administrator()?;
        let name_of = |id| {
            self.catalog.access.namespaces().find(|(_, namespace)| namespace.id == id).map(|(name, _)| name.clone())
        };
        let grants =
            self.catalog.access.grants().filter_map(|(id, user, grant)| Some((name_of(id)?, user.clone(), grant)));
        Ok(grants.filter(|(vhost, user, _)| is_wanted(vhost, user)).collect())
    }

    pub fn permission_rows(&self, is_wanted: impl Fn(&str, &str) -> bool) -> Result<Vec<Value>, Refusal> {
        let grants = self.grants(is_wanted)?;
        Ok(grants.iter().filter_map(|(vhost, user, grant)| Some(row(vhost, user, grant.names.as_ref()?))).collect())
    }

    pub fn topic_permission_rows(&self, is_wanted: impl Fn(&str, &str) -> bool) -> Result<Vec<Value>, Refusal> {
        let rows = self.grants(is_wanted)?.into_iter().flat_map(|(vhost, user, grant)| {
            grant.keys.iter().map(move |KeyGrant { topic, write, read }| {
                object!({ "user": &*user, "vhost": &*vhost, "exchange": &**topic, "write": &**write, "read": &**read })
            })
        });
        Ok(rows.collect())
    }

    pub fn permission_page(&self, vhost: &str, user: &str) -> Answer {
        let namespace = self.place(vhost, user)?;
        let names = self.catalog.access.grant(namespace, user).and_then(|grant| grant.names.as_ref());
        Ok(json(&row(vhost, user, names.ok_or_else(Refusal::missing)?)))
    }

    /// Changes a grant. True: there was none of this kind.
    async fn put_grant(
        &self,
        vhost: &str,
        user: &str,
        change: impl FnOnce(&mut Grant) -> bool,
    ) -> Result<bool, Refusal> {
        let namespace = self.place(vhost, user)?;
        let mut grant = self.catalog.access.grant(namespace, user).cloned().unwrap_or_default();
        let made = change(&mut grant);
        let key = FactKey::Grant(namespace, user.into());
        let fact = (grant != Grant::default()).then_some(Fact::Grant(grant));
        let change: Change = (key, fact);
        self.change(&[change]).await?;
        Ok(made)
    }

    pub async fn put_permission(&self, vhost: &str, user: &str, body: &Map<String, Value>) -> Answer {
        let [change, write, read] = expressions(body, ["configure", "write", "read"])?;
        let names = NameGrant { change, write, read, nameless_topic: head_amqp::DEFAULT_EXCHANGE.into() };
        let made = self.put_grant(vhost, user, |grant| grant.names.replace(names).is_none()).await?;
        Ok(put(made))
    }

    pub async fn delete_permission(&self, vhost: &str, user: &str) -> Answer {
        let missing = self.put_grant(vhost, user, |grant| grant.names.take().is_none()).await?;
        if missing { Err(Refusal::missing()) } else { Ok(gone()) }
    }

    pub async fn put_topic_permission(&self, vhost: &str, user: &str, body: &Map<String, Value>) -> Answer {
        let [topic, write, read] = expressions(body, ["exchange", "write", "read"])?;
        let made = self.put_grant(vhost, user, |grant| {
            let before = grant.keys.len();
            grant.keys.retain(|key| key.topic != topic);
            grant.keys.push(KeyGrant { topic, write, read });
            grant.keys.len() > before
        });
        Ok(put(made.await?))
    }

    pub async fn delete_topic_permissions(&self, vhost: &str, user: &str) -> Answer {
        let missing = self.put_grant(vhost, user, |grant| std::mem::take(&mut grant.keys).is_empty()).await?;
        if missing { Err(Refusal::missing()) } else { Ok(gone()) }
    }
}
