// SPDX-License-Identifier: Apache-2.0
//! Rules: each rule allows or denies one action on some names to one user.
//!
//! Owns: the words for the parts of a rule, and the list that shows permissions beside rules.
//! Must not know: how the kernel evaluates a rule.

use super::dialect::KeyDialect;
use super::listing::{Computed, Key, Row, Selector};
use super::{Admin, AdminError, Page, Query, Result, Right, Saved, Scope};
use kernel::auth::entries::Grant;
use kernel::auth::registry::{Change, Changed};
use kernel::auth::{self, Action, AuthDecision, EVERYONE, Kind, Names, views};
use model::NamespaceId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Stands for all users.
pub(super) const ALL_USERS: &str = "*";

/// A rule, or a part of a permission in the words of rules.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Rule {
    /// The namespace.
    pub namespace: String,
    /// The user, or `*` for all users.
    pub user: String,
    /// `allow`, `deny` or `deny_by_default`.
    pub effect: String,
    /// The action, or the part of a permission that is not expressible.
    pub action: String,
    /// The kind of object.
    pub resource: String,
    /// The rule covers this name only. For the resource `mqtt`, the name is an MQTT filter.
    pub name: Option<String>,
    /// The rule covers the names with this prefix.
    pub prefix: Option<String>,
    /// The rule covers only the routing keys that match this filter.
    pub keys: Option<String>,
    /// The rule covers only clients in this address range.
    pub source: Option<String>,
    /// False if the row shows a part of a permission, and changes only with that permission.
    pub stored: bool,
    /// A regular expression of the permission that no rule can express. The row covers only the matches.
    pub not_expressible: Option<String>,
}

/// A rule. Without `name` and `prefix`, the rule covers all names.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRule {
    /// The user, or `*` for all users. The user need not exist yet.
    pub user: String,
    /// `allow`, `deny` or `deny_by_default`. A denial wins over all other rules and permissions. A denial by default
    /// yields to a rule that allows a narrower name.
    pub effect: String,
    /// `all`, `describe`, `browse`, `read`, `write`, `create`, `delete`, `alter`, `describe_settings`,
    /// `alter_settings`, `replicate` or `init_producer`.
    pub action: String,
    /// `topic` (which includes exchanges and queues), `mqtt`, `group`, `transaction` or `namespace`.
    pub resource: String,
    /// Covers this name only. For the resource `mqtt`, the name is an MQTT filter.
    pub name: Option<String>,
    /// Covers the names with this prefix.
    pub prefix: Option<String>,
    /// Covers only these routing keys of the topic `name`, for example `devices.{client_id}.*.#`.
    pub keys: Option<String>,
    /// Covers only clients with this IP address, or in this CIDR range.
    pub source: Option<String>,
}

impl Row for Rule {
    const PLURAL: &'static str = "rules";
    const KEY: &'static [&'static str] = &[
        "namespace",
        "user",
        "resource",
        "name",
        "prefix",
        "action",
        "effect",
        "keys",
        "source",
        "stored",
        "not_expressible",
    ];
    const COMPUTED: &'static [Computed<Self>] = &[
        ("pattern", |it| it.pattern().into()),
        ("conditions", |it| it.keys.iter().chain(&it.source).cloned().collect()),
    ];
}

impl Admin {
    /// Lists rules, and permissions in the words of rules. The query's filter tests the user's name.
    pub fn rules(&self, namespace: Option<&str>, user: Option<&str>, query: &Query) -> Result<Page<Rule>> {
        self.require(Right::Administer)?;
        let access = self.host.catalog().access.clone();
        let mut selector = Selector::new(query)?;
        for (name, found) in access.namespaces().filter(|(name, _)| namespace.is_none_or(|only| only == &***name)) {
            let stored = access.rules(found.id).map(|rule| Rule::show(name, rule).reworded(self.key_dialects()));
            let shown = access.grants_in(found.id).flat_map(|(user, grant)| show_grant(name, user, grant));
            for row in stored.chain(shown).filter(|row| user.is_none_or(|only| only == row.user)) {
                let detail = format!("{} {}", row.sentence(), row.stored);
                selector.offer(Key { detail: &detail, ..Key::within(name, &row.user) }, row.clone());
            }
        }
        Ok(selector.finish())
    }

    pub async fn add_rule(&self, namespace: &str, rule: &NewRule) -> Result<Saved> {
        Ok(Saved { created: self.change_rule(namespace, rule, auth::Rule::put).await? == [Changed::Made] })
    }

    pub async fn remove_rule(&self, namespace: &str, rule: &NewRule) -> Result<()> {
        match self.change_rule(namespace, rule, auth::Rule::remove).await?[..] {
            [Changed::Removed] => Ok(()),
            _ => Err(AdminError::not_found("such rule for", &rule.user)),
        }
    }

    async fn change_rule(
        &self,
        namespace: &str,
        rule: &NewRule,
        change: fn(&auth::Rule, NamespaceId) -> Change,
    ) -> Result<Vec<Changed>> {
        self.require(Right::Administer)?;
        let namespace = Scope::system(&self.host, namespace)?.ctx.namespace;
        let rule = self.parse_rule(rule)?;
        if rule.action == Some(Action::Browse) {
            self.require_format(model::format::Format::V5, "the action browse")?;
        }
        super::registry::change_as(self, Vec::new(), vec![change(&rule, namespace)]).await
    }

    /// Translates a rule from the words of any protocol.
    pub(super) fn parse_rule(&self, rule: &NewRule) -> Result<auth::Rule> {
        let stored = self.key_dialects().iter().find_map(|dialect| dialect.read_rule(rule)).transpose()?;
        stored.as_ref().unwrap_or(rule).parse().map_err(AdminError::invalid)
    }
}

impl Rule {
    /// The names that the rule covers. A final `*` stands for a prefix.
    pub fn pattern(&self) -> String {
        let exact = self.not_expressible.clone().or(self.name.clone());
        exact.unwrap_or_else(|| format!("{}*", self.prefix.as_deref().unwrap_or_default()))
    }

    pub(super) fn show(namespace: &str, rule: &auth::Rule) -> Rule {
        let [name, prefix, keys] = match &rule.names {
            Names::Any => [None; 3],
            Names::Literal(name) => [Some(name), None, None],
            Names::Prefix(prefix) => [None, Some(prefix), None],
            Names::Keys { topic, filter } => [Some(topic), None, Some(filter)],
        };
        Rule {
            namespace: namespace.to_owned(),
            user: user_word(&rule.user).to_owned(),
            effect: effect_word(rule.verdict).to_owned(),
            action: action_word(rule.action).to_owned(),
            resource: resource_word(rule.kind).to_owned(),
            name: name.map(ToString::to_string),
            prefix: prefix.map(ToString::to_string),
            keys: keys.map(ToString::to_string),
            source: rule.source.as_ref().map(ToString::to_string),
            stored: true,
            not_expressible: None,
        }
    }

    /// The rule as the clients know it whose names the rule covers.
    pub(super) fn reworded(self, dialects: &[Box<dyn KeyDialect>]) -> Rule {
        dialects.iter().find_map(|dialect| dialect.show_rule(&self)).unwrap_or(self)
    }

    /// Describes the rule without its user, for example `deny read: topic prefix "pay" from "10.0.0.0/8"`.
    pub fn sentence(&self) -> String {
        let parts = [
            ("", &self.name),
            (" prefix", &self.prefix),
            (" keys", &self.keys),
            (" from", &self.source),
            (", not expressible:", &self.not_expressible),
        ];
        let parts = parts.iter().filter_map(|(label, text)| Some(format!("{label} \"{}\"", text.as_ref()?)));
        format!("{} {}: {}{}", self.effect, self.action, self.resource, parts.collect::<String>())
    }
}

fn show_grant(namespace: &str, user: &str, grant: &Grant) -> Vec<Rule> {
    let show = |rule: &auth::Rule| Rule { stored: false, ..Rule::show(namespace, rule) };
    let remainder = |names, part: &str, expression: &str| Rule {
        action: part.to_owned(),
        not_expressible: Some(expression.to_owned()),
        ..show(&auth::Rule::allow(user, Action::Read, Kind::Topic, names))
    };
    let Some(names) = &grant.names else { return Vec::new() };
    let mut rows: Vec<Rule> = views::rules_of(user, grant).iter().map(show).collect();
    for (part, expression) in [("configure", &names.change), ("write", &names.write), ("read", &names.read)] {
        rows.extend(views::names_of(expression).is_none().then(|| remainder(Names::Any, part, expression)));
    }
    for keys in &grant.keys {
        let parts = [("write keys", &keys.write), ("read keys", &keys.read)];
        rows.extend(parts.map(|(part, expression)| remainder(Names::Literal(keys.topic.clone()), part, expression)));
    }
    rows
}

impl NewRule {
    fn parse(&self) -> std::result::Result<auth::Rule, String> {
        let names = match [&self.name, &self.prefix, &self.keys].map(Option::as_deref) {
            [None, None, None] => Names::Any,
            [Some(name), None, None] => Names::Literal(name.into()),
            [None, Some(prefix), None] => Names::Prefix(prefix.into()),
            [Some(topic), None, Some(filter)] => Names::Keys { topic: topic.into(), filter: filter.into() },
            _ => return Err("a rule has a name, a prefix, or a name and keys".to_owned()),
        };
        let user = match self.user.as_str() {
            EVERYONE => return Err(format!("the user must not be empty; {ALL_USERS} stands for all users")),
            ALL_USERS => EVERYONE,
            name => name,
        };
        let actions = [&[None][..], &Action::ALL.map(Some)].concat();
        let rule = auth::Rule {
            user: user.into(),
            kind: choose("resource", &self.resource, &Kind::ALL, resource_word)?,
            names,
            action: choose("action", &self.action, &actions, action_word)?,
            verdict: choose("effect", &self.effect, &AuthDecision::ALL, effect_word)?,
            source: self.source.as_deref().map(str::parse).transpose()?,
        };
        rule.check().map(|()| rule)
    }
}

fn choose<T: Copy>(part: &str, given: &str, all: &[T], word: fn(T) -> &'static str) -> std::result::Result<T, String> {
    let words = || all.iter().copied().map(word).collect::<Vec<_>>().join(", ");
    all.iter().copied().find(|value| word(*value) == given).ok_or_else(|| format!("the {part} is one of {}", words()))
}

pub(super) fn user_word(user: &str) -> &str {
    if user == EVERYONE { ALL_USERS } else { user }
}

fn effect_word(verdict: AuthDecision) -> &'static str {
    match verdict {
        AuthDecision::Allow => "allow",
        AuthDecision::Deny => "deny",
        AuthDecision::DenyByDefault => "deny_by_default",
    }
}

fn resource_word(kind: Kind) -> &'static str {
    match kind {
        Kind::Topic => "topic",
        Kind::Group => "group",
        Kind::Transaction => "transaction",
        Kind::Namespace => "namespace",
    }
}

fn action_word(action: Option<Action>) -> &'static str {
    action.map_or("all", |action| match action {
        Action::Describe => "describe",
        Action::Read => "read",
        Action::Browse => "browse",
        Action::Write => "write",
        Action::Create => "create",
        Action::Delete => "delete",
        Action::Alter => "alter",
        Action::DescribeSettings => "describe_settings",
        Action::AlterSettings => "alter_settings",
        Action::Replicate => "replicate",
        Action::InitProducer => "init_producer",
    })
}
