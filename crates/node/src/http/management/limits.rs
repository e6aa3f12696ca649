// SPDX-License-Identifier: Apache-2.0
//! Limits on vhosts and users: so far on the number of connections. Others are refused, because nobody would look at them.

use super::refusal::Refusal;
use super::vhosts::change_vhost;
use super::{Answer, Asked, gone, put};
use crate::access::connection_limits::{CONNECTIONS_MAX, limit};
use kernel::auth::facts::{Account, Fact, FactKey, Settings};
use serde_json::{Value, json as object};

/// As the API shows them.
pub fn shown(settings: &Settings) -> Value {
    limit(settings).map_or_else(|| object!({}), |limit| object!({ CONNECTIONS_MAX: limit }))
}

fn rows<'a>(of: &str, all: impl Iterator<Item = (&'a str, &'a Settings)>) -> Vec<Value> {
    let limited = all.filter(|(_, settings)| limit(settings).is_some());
    limited.map(|(name, settings)| object!({ of: name, "value": shown(settings) })).collect()
}

impl Asked<'_> {
    pub fn vhost_limit_rows(&self, only: Option<&str>) -> Vec<Value> {
        let all = self.catalog.access.namespaces().filter(|(name, _)| only.is_none_or(|only| ***name == *only));
        rows("vhost", all.map(|(name, namespace)| (&**name, &namespace.settings)))
    }

    pub fn user_limit_rows(&self, only: Option<&str>) -> Vec<Value> {
        let all = self.catalog.access.users().filter(|(name, _)| only.is_none_or(|only| ***name == *only));
        rows("user", all.map(|(name, account)| (&**name, &account.settings)))
    }

    /// Sets a limit, or takes it away.
    pub async fn change_limit(&self, of: &str, name: &str, limit: &str, is_set: bool) -> Answer {
        self.check_administrator()?;
        if limit != CONNECTIONS_MAX {
            return Err(Refusal::wrong(format!("{limit} is no limit here: there is {CONNECTIONS_MAX}")));
        }
        let value = match (is_set, self.body.get("value").and_then(Value::as_i64)) {
            (false, _) => None,
            // RabbitMQ's way of saying: none.
            (true, Some(..0)) => None,
            (true, Some(value)) => Some(value),
            (true, None) => return Err(Refusal::wrong("value must be given, as a number")),
        };
        let change = |settings: &mut Settings| match value {
            Some(value) => drop(settings.insert(CONNECTIONS_MAX.into(), value.to_string().into())),
            None => drop(settings.remove(CONNECTIONS_MAX)),
        };
        if of == "vhost-limits" {
            let _turn = self.node.policies.turn.lock().await;
            change_vhost(self.node, &name.into(), |settings| {
                change(settings);
                Ok(())
            })
            .await?;
        } else {
            let mut account = Account::clone(self.catalog.access.user(name).ok_or_else(Refusal::missing)?);
            change(&mut account.settings);
            self.change(&[(FactKey::User(name.into()), Some(Fact::User(account)))]).await?;
        }
        Ok(if is_set { put(false) } else { gone() })
    }
}
