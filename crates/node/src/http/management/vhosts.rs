// SPDX-License-Identifier: Apache-2.0
//! Vhosts: namespaces, with what RabbitMQ keeps about them among their settings.

use super::refusal::Refusal;
use super::{Answer, Asked, Vhost, gone, json, put};
use crate::access::logins;
use crate::net::outbox::Delivery;
use crate::node::Node;
use head_amqp::wire::methods::{ExchangeDelete, QueueDelete};
use kernel::auth::facts::{Fact, FactKey, Grant, NameGrant, Namespace, Settings};
use kernel::auth::registry::Changed;
use kernel::queue::Life;
use serde_json::{Map, Value, json as object};
use std::sync::Arc;

/// Settings by the names that the API has for them.
const SETTINGS: [&str; 3] = ["description", "tags", "default_queue_type"];

/// Changes the settings of a vhost that is there, by whoever has the turn (`heads/amqp/policies.rs`). What the change gives back.
pub async fn change_vhost<T>(
    node: &Arc<Node>,
    vhost: &Arc<str>,
    change: impl FnOnce(&mut Settings) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let seen = node.catalog.load().access.namespace(vhost).cloned().ok_or_else(Refusal::missing)?;
    let mut namespace = Namespace::clone(&seen);
    let changed = change(&mut namespace.settings)?;
    let [seen, namespace] = [Namespace::clone(&seen), namespace]
        .map(|namespace| (FactKey::Namespace(vhost.clone()), Some(Fact::Namespace(namespace))));
    logins::change_access(node, &[seen], &[namespace]).await.map_err(Refusal::wrong)?;
    Ok(changed)
}

impl Asked<'_> {
    fn vhost_row(&self, name: &str, namespace: &Namespace) -> Value {
        let get = |setting: &str| namespace.settings.get(setting).map(|value| &**value);
        let tags: Vec<&str> = get("tags").unwrap_or_default().split(',').filter(|tag| !tag.is_empty()).collect();
        let mut row = object!({
            "name": name,
            "description": get("description").unwrap_or_default(),
            "tags": tags,
            "tracing": false,
            "cluster_state": { self.node_name(): "running" },
            "metadata": { "description": get("description").unwrap_or_default(), "tags": tags },
        });
        row["default_queue_type"] = get("default_queue_type").unwrap_or("classic").into();
        row
    }

    pub fn vhost_rows(&self) -> Vec<Value> {
        let seen = self
            .catalog
            .access
            .namespaces()
            .filter(|(name, _)| self.check_administrator().is_ok() || self.vhost(name).is_ok());
        seen.map(|(name, namespace)| self.vhost_row(name, namespace)).collect()
    }

    pub fn vhost_page(&self, name: &str) -> Answer {
        let namespace = self.catalog.access.namespace(name).ok_or_else(Refusal::missing)?;
        if self.check_administrator().is_err() {
            self.vhost(name)?;
        }
        Ok(json(&self.vhost_row(name, namespace)))
    }

    /// Whoever makes a vhost may do everything in it.
    pub async fn put_vhost(&self, name: &str, body: &Map<String, Value>) -> Answer {
        self.check_administrator()?;
        let given = |settings: &mut Settings| {
            for setting in SETTINGS {
                let value = match body.get(setting) {
                    Some(Value::String(text)) => text.clone(),
                    Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
                    _ => continue,
                };
                settings.insert(setting.into(), value.into());
            }
        };
        let _turn = self.node.policies.turn.lock().await;
        if self.node.catalog.load().access.namespace(name).is_some() {
            change_vhost(self.node, &name.into(), |settings| {
                given(settings);
                Ok(())
            })
            .await?;
            return Ok(put(false));
        }
        let mut namespace = Namespace::default();
        given(&mut namespace.settings);
        let changed = self.change(&[(FactKey::Namespace(name.into()), Some(Fact::Namespace(namespace)))]).await?;
        let made = changed.first() == Some(&Changed::Made);
        if made && let Some(namespace) = self.node.catalog.load().access.namespace(name).map(|made| made.id) {
            let everything: Arc<str> = ".*".into();
            let names = NameGrant {
                change: everything.clone(),
                write: everything.clone(),
                read: everything,
                nameless_topic: head_amqp::DEFAULT_EXCHANGE.into(),
            };
            let grant = Fact::Grant(Grant { names: Some(names), keys: Vec::new() });
            self.change(&[(FactKey::Grant(namespace, self.user.clone()), Some(grant))]).await?;
        }
        Ok(put(made))
    }

    /// First who is in it goes, then what is in it, then the vhost: if that breaks off, the rest is there to be deleted again.
    pub async fn delete_vhost(&self, name: &str) -> Answer {
        self.check_administrator()?;
        let there = self.catalog.access.namespace(name).ok_or_else(Refusal::missing)?.clone();
        // Whoever deletes it need not have been let in before.
        let principal = kernel::auth::Principal::System;
        let cell = self.catalog.cell(there.id);
        let vhost = Vhost { name: name.into(), namespace: there.id, principal, cell };
        let reason: Arc<str> = format!("vhost '{name}' is deleted").into();
        for look in self.looks().await.values().filter(|look| look.namespace == vhost.namespace) {
            if let Some(outbox) = self.node.holders.outbox(look.holder) {
                outbox.tell(Delivery::Close(reason.clone()));
            }
        }
        let mut errand = self.errand(&vhost).await?;
        for queue in self.surveyed_queues(&vhost).await? {
            // Those of a connection go with it.
            if !matches!(queue.queue.settings.life, Life::Holder(_)) {
                errand.ask(QueueDelete { queue: (&*queue.queue.name).into(), ..QueueDelete::default() }).await?;
            }
        }
        for stream in self.streams(&vhost) {
            errand.ask(QueueDelete { queue: (&*stream.name).into(), ..QueueDelete::default() }).await?;
        }
        for exchange in self.surveyed_exchanges(&vhost).await? {
            if !exchange.name.starts_with("amq.") {
                errand.ask(ExchangeDelete { exchange: (&*exchange.name).into(), ..ExchangeDelete::default() }).await?;
            }
        }
        drop(errand);
        self.remove(FactKey::Namespace(name.into())).await.map(|_| gone())
    }
}
