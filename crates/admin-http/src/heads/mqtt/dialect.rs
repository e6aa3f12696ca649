// SPDX-License-Identifier: Apache-2.0
//! MQTT's words in the answers that all protocols share: rules, bindings, messages and definitions.
//!
//! Owns: the translation. `docs/internals/mqtt-head.md` lists every place that needs the translation.
//! Must not know: which endpoint asks.

use super::conversions;
use super::rules;
use head_mqtt::topic;
use ops::admin::dialect::KeyDialect;
use ops::admin::host::Pending;
use ops::admin::rules::{NewRule, Rule};
use ops::admin::{Admin, Result};
use serde_json::Value;

pub struct MqttDialect;

impl KeyDialect for MqttDialect {
    fn show_rule(&self, rule: &Rule) -> Option<Rule> {
        let filter = topic::filter_of_rule(rule.name.as_deref(), rule.keys.as_deref())?;
        Some(Rule { resource: rules::RESOURCE.to_owned(), name: Some(filter), keys: None, ..rule.clone() })
    }

    fn read_rule(&self, rule: &NewRule) -> Option<Result<NewRule>> {
        (rule.resource == rules::RESOURCE).then(|| rules::with_keys(rule))
    }

    fn owns_queue(&self, name: &str) -> bool {
        topic::is_queue(name)
    }

    fn subscriber<'a>(&self, queue: &'a str) -> [&'a str; 2] {
        ["mqtt", queue.strip_prefix(&*topic::session_queue("")).unwrap_or(queue)]
    }

    fn owns_exchange(&self, name: &str) -> bool {
        [topic::EXCHANGE, topic::DOLLAR_EXCHANGE].contains(&name)
    }

    fn show_key(&self, key: &str) -> String {
        topic::of_key(key.as_bytes())
    }

    fn read_filter(&self, filter: &str) -> Option<(&'static str, Vec<u8>)> {
        topic::is_filter(filter).then(|| (topic::exchange(filter.as_bytes()), topic::key(filter)))
    }

    fn definition_parts(&self) -> &'static [&'static str] {
        &conversions::PARTS
    }

    fn export<'a>(&'a self, admin: &'a Admin, namespace: &'a str, part: &'a str) -> Pending<'a, Result<Vec<Value>>> {
        Box::pin(conversions::export(admin, namespace, part))
    }

    fn import<'a>(
        &'a self,
        admin: &'a Admin,
        namespace: &'a str,
        part: &'a str,
        row: Value,
    ) -> Pending<'a, Result<()>> {
        Box::pin(conversions::import(admin, namespace, part, row))
    }
}
