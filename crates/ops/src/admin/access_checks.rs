// SPDX-License-Identifier: Apache-2.0
//! Answers "may this user do that?", and names the rule or the permission that decides.
//!
//! The kernel's decision function gives the verdict. To find the deciding rule, this file asks that function about each
//! rule alone, so the precedence of rules has no second copy. Must not know: that precedence.

use super::rules::{NewRule, Rule};
use super::{Admin, AdminError, Result, Right, Scope};
use kernel::auth::access::{is_administrator, is_disabled};
use kernel::auth::{self, Action, AuthDecision, EVERYONE, Kind, Names, Principal, Resource};
use model::NamespaceId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// One action of one user on one object. The object need not exist.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AccessQuestion")]
pub struct AccessCheckRequest {
    /// The user.
    pub user: String,
    /// An action of a rule, except `all`.
    pub action: String,
    /// `topic` (which includes exchanges and queues), `mqtt`, `group`, `transaction` or `namespace`.
    pub resource: String,
    /// The object's name, or an MQTT topic. The resource `namespace` takes no name.
    pub name: Option<String>,
    /// Asks only about this routing key of the topic `name`.
    pub key: Option<String>,
    /// The client's IP address. Without an address, a rule with a source always denies and never allows.
    pub address: Option<String>,
    /// The client id, for rules that contain `{client_id}`.
    pub client_id: Option<String>,
}

/// The part of a user's rights that decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Ground {
    /// The user has the tag `superuser`, or `administrator` for the namespace itself.
    Tag,
    /// A rule allows or denies the action.
    Rule,
    /// An expression of the user's permission matches the name.
    Permission,
    /// The user's key permission withholds keys of the exchange.
    KeyPermission,
    /// The user is disabled.
    Disabled,
    /// The name may hold copies of records that the user is denied under their first name.
    Copy,
    /// No rule and no permission allows the action.
    NoGrant,
}

/// The verdict with its ground.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccessAnswer {
    /// The user may perform the action.
    pub allowed: bool,
    /// The part of the user's rights that decides.
    pub ground: Ground,
    /// The deciding rule, for the ground `rule`.
    pub rule: Option<Rule>,
}

impl Admin {
    /// # Errors
    /// The user or the namespace does not exist, or a word of the request is unknown.
    pub fn check_access(&self, namespace: &str, request: &AccessCheckRequest) -> Result<AccessAnswer> {
        self.require(Right::Administer)?;
        let id = Scope::system(&self.host, namespace)?.ctx.namespace;
        let user = &*request.user;
        let access = self.host.catalog().access.clone();
        let account = access.user(user).ok_or_else(|| AdminError::not_found("user", user))?;
        let asked = self.parse_rule(&request.as_rule())?;
        let action = asked.action.ok_or_else(|| AdminError::invalid("ask about one action, not about all"))?;
        let resource = resource_of(id, &asked, action)?;
        let address = request.address.as_deref().map(str::parse::<IpAddr>).transpose();
        let address = address.map_err(|_| AdminError::invalid("the address is no IP address"))?;
        let allows = |mut principal: Principal| {
            if let Some(address) = address {
                principal = principal.with_address(address);
            }
            if let Some(client_id) = &request.client_id {
                principal = principal.with_client_id(client_id);
            }
            auth::decide(&principal, id, resource, action) == AuthDecision::Allow
        };
        let allowed = access.visitor(id, user).is_some_and(allows);
        let anything = auth::Rule { action: None, ..auth::Rule::allow(user, action, asked.kind, Names::Any) };
        let decides = |rule: &auth::Rule| match rule.verdict {
            AuthDecision::Allow => allowed && allows(Principal::with_rules(user, [rule.clone()])),
            AuthDecision::Deny | AuthDecision::DenyByDefault => {
                !allowed && !allows(Principal::with_rules(user, [rule.clone(), anything.clone()]))
            }
        };
        let rules = access.rules_of(id, user).chain(access.rules_of(id, EVERYONE));
        // A narrower rule may have lifted a denial by default, but no rule lifts a denial.
        let rule = rules.filter(|rule| decides(rule)).min_by_key(|rule| rule.verdict == AuthDecision::DenyByDefault);
        let is_tagged = account.tags.iter().any(|tag| **tag == *auth::access::SUPERUSER)
            || (resource == Resource::Namespace && is_administrator(account));
        let limits_keys = |name: &str| {
            let keys = access.grant(id, user).map_or(&[][..], |grant| &grant.keys);
            let route = Resource::Route { namespace: id, name };
            let opens_route = |principal| auth::decide(&principal, id, route, action) == AuthDecision::Allow;
            keys.iter().any(|keys| *keys.topic == *name) && access.visitor(id, user).is_some_and(opens_route)
        };
        let is_closed_copy = |name| access.visitor(id, user).is_some_and(|it| it.is_closed_copy(name, action));
        let ground = match (allowed, rule, resource) {
            (false, ..) if is_disabled(account) => Ground::Disabled,
            (true, ..) if is_tagged => Ground::Tag,
            (_, Some(_), _) => Ground::Rule,
            (true, None, _) => Ground::Permission,
            (false, None, Resource::Topic { name, .. } | Resource::Key { topic: name, .. }) if limits_keys(name) => {
                Ground::KeyPermission
            }
            (false, None, Resource::Topic { name, .. }) if is_closed_copy(name) => Ground::Copy,
            (false, None, _) => Ground::NoGrant,
        };
        let rule = rule.filter(|_| ground == Ground::Rule);
        let rule = rule.map(|rule| Rule::show(namespace, rule).reworded(self.key_dialects()));
        Ok(AccessAnswer { allowed, ground, rule })
    }
}

impl AccessCheckRequest {
    /// The rule that would allow exactly this, because rules already know the words of every protocol.
    fn as_rule(&self) -> NewRule {
        let AccessCheckRequest { user, action, resource, name, key, .. } = self.clone();
        NewRule { user, effect: "allow".to_owned(), action, resource, name, prefix: None, keys: key, source: None }
    }
}

fn resource_of(namespace: NamespaceId, asked: &auth::Rule, action: Action) -> Result<Resource<'_>> {
    Ok(match (asked.kind, &asked.names) {
        (Kind::Namespace, _) => Resource::Namespace,
        (_, Names::Keys { topic, filter }) if action == Action::Read && filter.contains(['*', '#']) => {
            Resource::EveryKey { namespace, topic, filter: filter.as_bytes() }
        }
        (_, Names::Keys { topic, filter }) => Resource::Key { namespace, topic, key: filter.as_bytes() },
        (Kind::Topic, Names::Literal(name)) => Resource::Topic { namespace, name },
        (Kind::Group, Names::Literal(name)) => Resource::Group { namespace, name },
        (Kind::Transaction, Names::Literal(name)) => Resource::Transaction { namespace, name },
        (_, Names::Any | Names::Prefix(_)) => return Err(AdminError::invalid("the question needs a name")),
    })
}

impl AccessAnswer {
    /// Describes the verdict, for example `denied by the rule for ann: deny read: topic "pay"`.
    pub fn sentence(&self) -> String {
        let verdict = if self.allowed { "allowed" } else { "denied" };
        match (self.ground, &self.rule) {
            (_, Some(rule)) => format!("{verdict} by the rule for {}: {}", rule.user, rule.sentence()),
            (Ground::Tag, _) => format!("{verdict} by the user's tag"),
            (Ground::Permission, _) => format!("{verdict} by the user's permission"),
            (Ground::KeyPermission, _) => format!("{verdict} by the user's key permission"),
            (Ground::Disabled, _) => format!("{verdict}: the user is disabled"),
            (Ground::Copy, _) => format!("{verdict}: the name may hold copies from a topic that the user is denied"),
            (Ground::NoGrant | Ground::Rule, _) => format!("{verdict}: no rule and no permission allows the action"),
        }
    }
}
