// SPDX-License-Identifier: Apache-2.0
//! The rules on MQTT's topic names, with MQTT filters in place of an exchange and its keys.

use head_mqtt::topic;
use ops::admin::listing::{Key, Row, Selector};
use ops::admin::rules::NewRule;
use ops::admin::{Admin, AdminError, Page, Query, Result};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The resource of a rule whose name is an MQTT filter.
pub const RESOURCE: &str = "mqtt";

/// A rule on the MQTT topics that match a filter.
#[derive(Serialize, JsonSchema)]
pub struct MqttRule {
    /// The user, or `*` for all users.
    user: String,
    /// `allow` or `deny`.
    effect: String,
    /// The action.
    action: String,
    /// The MQTT filter.
    filter: String,
    /// The rule covers only clients in this address range.
    source: Option<String>,
}

/// Allows or denies an action on the MQTT topics that match a filter.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMqttRule {
    /// The user, or `*` for all users. The user need not exist yet.
    user: String,
    /// `allow` or `deny`. A denial wins over all other rules and permissions.
    effect: String,
    /// `read`, `write` or `all`.
    action: String,
    /// An MQTT filter, which may contain `{username}` and `{client_id}`.
    filter: String,
    /// Covers only clients with this IP address, or in this CIDR range.
    source: Option<String>,
}

impl Row for MqttRule {
    const PLURAL: &'static str = "mqtt_rules";
    const KEY: &'static [&'static str] = &["user", "filter", "action", "effect", "source"];
}

impl NewMqttRule {
    /// # Errors
    /// The action or a variable is invalid.
    pub fn into_rule(self) -> Result<NewRule> {
        let NewMqttRule { user, effect, action, filter, source } = self;
        if !matches!(&*action, "read" | "write" | "all") {
            return Err(AdminError::invalid("a rule on MQTT topics takes the action read, write or all"));
        }
        let is_misspelled = |level: &&str| {
            matches!(*level, "%u" | "%c")
                || (level.starts_with('{') && level.ends_with('}') && !matches!(*level, "{username}" | "{client_id}"))
        };
        if let Some(level) = filter.split('/').find(is_misspelled) {
            return Err(AdminError::invalid(format!("{level} is no variable: write {{username}} or {{client_id}}")));
        }
        let resource = RESOURCE.to_owned();
        let name = Some(filter);
        Ok(NewRule { user, effect, action, resource, name, prefix: None, keys: None, source })
    }
}

/// Translates a rule on the resource `mqtt`. An import must accept every rule that an export shows, so only the filter
/// is checked here.
pub fn with_keys(rule: &NewRule) -> Result<NewRule> {
    let (Some(filter), None, None) = (&rule.name, &rule.prefix, &rule.keys) else {
        return Err(AdminError::invalid("a rule on MQTT topics has a filter as its name, and no prefix or keys"));
    };
    if !topic::is_filter(filter) {
        return Err(AdminError::invalid("the filter is invalid: + stands for one level, and # for all last levels"));
    }
    let name = Some(topic::exchange(filter.as_bytes()).to_owned());
    let keys = Some(String::from_utf8_lossy(&topic::key(filter)).into_owned());
    Ok(NewRule { resource: "topic".to_owned(), name, keys, ..rule.clone() })
}

pub fn list(admin: &Admin, namespace: &str, query: &Query) -> Result<Page<MqttRule>> {
    let mut selector = Selector::new(query)?;
    for rule in admin.rules(Some(namespace), None, &Query::all())?.rows {
        let Some(filter) = rule.name.clone().filter(|_| rule.resource == RESOURCE) else { continue };
        let detail = rule.sentence();
        let user = rule.user.clone();
        let row = MqttRule { user: rule.user, effect: rule.effect, action: rule.action, filter, source: rule.source };
        selector.offer(Key { detail: &detail, ..Key::named(&user) }, row);
    }
    Ok(selector.finish())
}
