// SPDX-License-Identifier: Apache-2.0
//! Puts a change of users, vhosts, grants, rules or quotas into the words of its audit line.
//!
//! Must not know: who asked for the change. Invariant: no credential and no value of a setting reaches the words.

use super::access::Access;
use super::entries::{AuthEntry, AuthEntryKey, Grant, Settings, UserDefinition};
use super::roles::Role;
use super::rule::{Names, Rule};
use crate::telemetry::refusal::Values;
use model::NamespaceId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Words a topic and a filter of its keys as a head's users know them. `None` if the keys are not the head's.
pub type KeyWords = fn(&str, &str) -> Option<String>;

/// Returns the changed object, a sentence about the change, and both values. `access` still holds the old entry.
pub(super) fn describe(
    access: &Access,
    words: &[KeyWords],
    key: &AuthEntryKey,
    after: Option<&AuthEntry>,
) -> (String, String, Values) {
    let vhost = |id: &NamespaceId| access.namespace_name(*id).map_or_else(|| id.0.to_string(), Arc::to_string);
    let object = match key {
        AuthEntryKey::NamespaceNext => "the vhost counter".to_owned(),
        AuthEntryKey::Namespace(name) => format!("vhost {name}"),
        AuthEntryKey::User(name) => format!("user {name}"),
        AuthEntryKey::Grant(id, user) => format!("permission of {user} in {}", vhost(id)),
        AuthEntryKey::Rule(id, rule) => format!("rule in {}: {}", vhost(id), rule_words(rule, words)),
        AuthEntryKey::Quota(subject, measure) => format!("quota {measure:?} of {subject}"),
        AuthEntryKey::Document(kind, name) => format!("{kind} {name}"),
    };
    let before = access.entry(key);
    let values = Values { old: before.as_ref().and_then(value_words), new: after.and_then(value_words) };
    let values = if values.old == values.new { Values::default() } else { values };
    let details = match (&before, after) {
        (_, None) => return (object, "deleted".to_owned(), values),
        (Some(AuthEntry::User(old)), Some(AuthEntry::User(new))) => account_words(old, new),
        (_, Some(AuthEntry::User(new))) => account_words(&UserDefinition::default(), new),
        (Some(AuthEntry::Namespace(old)), Some(AuthEntry::Namespace(new))) => {
            settings_words(&old.settings, &new.settings)
        }
        (_, Some(_)) => String::new(),
    };
    (object, format!("{}{details}", if before.is_some() { "changed" } else { "created" }), values)
}

fn value_words(entry: &AuthEntry) -> Option<String> {
    match entry {
        AuthEntry::User(account) => {
            let role = Role::of(account).map(|role| format!(", role {}", role.name())).unwrap_or_default();
            Some(format!("tags {:?}{role}", account.tags))
        }
        AuthEntry::Grant(grant) => Some(grant_words(grant)),
        AuthEntry::Quota(amount) => Some(amount.get().to_string()),
        AuthEntry::Namespace(_) | AuthEntry::NamespaceNext(_) | AuthEntry::Rule | AuthEntry::Document(_) => None,
    }
}

fn account_words(old: &UserDefinition, new: &UserDefinition) -> String {
    let only_in = |one: &UserDefinition, other: &UserDefinition| {
        one.credentials.iter().filter(|credential| !other.credentials.contains(credential)).count()
    };
    let added = only_in(new, old);
    let removed = only_in(old, new);
    let settings = settings_words(&old.settings, &new.settings);
    if added + removed == 0 { settings } else { format!(": {added} credentials added, {removed} removed{settings}") }
}

fn settings_words(old: &Settings, new: &Settings) -> String {
    let changed: BTreeSet<_> = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).collect();
    if changed.is_empty() { String::new() } else { format!(", settings {changed:?}") }
}

fn grant_words(grant: &Grant) -> String {
    let names = grant.names.iter();
    let names =
        names.map(|names| format!("configure {:?}, write {:?}, read {:?}", names.change, names.write, names.read));
    let keys =
        grant.keys.iter().map(|keys| format!("keys of {}: write {:?}, read {:?}", keys.topic, keys.write, keys.read));
    names.chain(keys).chain(grant.role.map(|role| format!("role {}", role.name()))).collect::<Vec<_>>().join("; ")
}

fn rule_words(rule: &Rule, words: &[KeyWords]) -> String {
    let user = if rule.user.is_empty() { "everyone" } else { &rule.user };
    let action = rule.action.map_or_else(|| "All".to_owned(), |action| format!("{action:?}"));
    let kind = rule.kind;
    let names = match &rule.names {
        Names::Any => format!("{kind:?} *"),
        Names::Literal(name) => format!("{kind:?} {name}"),
        Names::Prefix(prefix) => format!("{kind:?} {prefix}*"),
        Names::Keys { topic, filter } => {
            let own_words = words.iter().find_map(|word| word(topic, filter));
            own_words.unwrap_or_else(|| format!("{kind:?} {topic}, keys {filter}"))
        }
    };
    let source = rule.source.as_ref().map(|network| format!(" from {network}")).unwrap_or_default();
    format!("{:?} {user} {action} on {names}{source}", rule.verdict)
}
