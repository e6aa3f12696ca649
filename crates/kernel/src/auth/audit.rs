// SPDX-License-Identifier: Apache-2.0
//! Puts a change of users, vhosts, grants, rules or quotas into the words of its audit line.
//!
//! Must not know: who asked for the change. Invariant: no credential and no value of a setting reaches the words.

use super::access::Access;
use super::facts::{Account, Fact, FactKey, Grant, Settings};
use super::rule::{Names, Rule};
use model::NamespaceId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns the changed object, and a sentence about the change. `access` still holds the old fact.
pub(super) fn describe(access: &Access, key: &FactKey, after: Option<&Fact>) -> (String, String) {
    let vhost = |id: &NamespaceId| access.namespace_name(*id).map_or_else(|| id.0.to_string(), Arc::to_string);
    let object = match key {
        FactKey::NamespaceNext => "the vhost counter".to_owned(),
        FactKey::Namespace(name) => format!("vhost {name}"),
        FactKey::User(name) => format!("user {name}"),
        FactKey::Grant(id, user) => format!("permission of {user} in {}", vhost(id)),
        FactKey::Rule(id, rule) => format!("rule in {}: {}", vhost(id), rule_words(rule)),
        FactKey::Quota(subject, measure) => format!("quota {measure:?} of {subject}"),
    };
    let before = access.fact(key);
    let details = match (&before, after) {
        (_, None) => return (object, "deleted".to_owned()),
        (Some(Fact::User(old)), Some(Fact::User(new))) => account_words(old, new),
        (_, Some(Fact::User(new))) => account_words(&Account::default(), new),
        (Some(Fact::Namespace(old)), Some(Fact::Namespace(new))) => settings_words(&old.settings, &new.settings),
        (_, Some(Fact::Grant(grant))) => grant_words(grant),
        (_, Some(Fact::Quota(amount))) => format!(": {}", amount.get()),
        (_, Some(Fact::Namespace(_) | Fact::NamespaceNext(_) | Fact::Rule)) => String::new(),
    };
    (object, format!("{}{details}", if before.is_some() { "changed" } else { "created" }))
}

fn account_words(old: &Account, new: &Account) -> String {
    let only_in = |one: &Account, other: &Account| {
        one.credentials.iter().filter(|credential| !other.credentials.contains(credential)).count()
    };
    let (added, removed, settings) =
        (only_in(new, old), only_in(old, new), settings_words(&old.settings, &new.settings));
    format!(": tags {:?}, {added} credentials added, {removed} removed{settings}", new.tags)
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
    format!(": {}", names.chain(keys).collect::<Vec<_>>().join("; "))
}

fn rule_words(rule: &Rule) -> String {
    let user = if rule.user.is_empty() { "everyone" } else { &rule.user };
    let action = rule.action.map_or_else(|| "All".to_owned(), |action| format!("{action:?}"));
    let names = match &rule.names {
        Names::Any => "*".to_owned(),
        Names::Literal(name) => name.to_string(),
        Names::Prefix(prefix) => format!("{prefix}*"),
        Names::Keys { topic, filter } => format!("{topic}, keys {filter}"),
    };
    let source = rule.source.as_ref().map(|network| format!(" from {network}")).unwrap_or_default();
    format!("{:?} {user} {action} on {:?} {names}{source}", rule.verdict, rule.kind)
}
