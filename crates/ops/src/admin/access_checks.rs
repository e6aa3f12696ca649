// SPDX-License-Identifier: Apache-2.0
//! Answers "may this user do that?", and names the rule or the permission that decides.
//!
//! The kernel's decision function gives the verdict. To find the deciding rule, this file asks that function about each
//! rule alone, so the precedence of rules has no second copy. Must not know: that precedence.

use super::rules::{NewRule, Rule};
use super::{Admin, AdminError, Result, Right, Scope};
use kernel::auth::access::is_disabled;
use kernel::auth::entitlements::{Entitlement, is_external};
use kernel::auth::{self, Action, Admission, AuthDecision, EVERYONE, Entitlements, Kind, Names, Principal, Resource};
use model::NamespaceId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// One action of one user on one object. The object need not exist.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AccessQuestion")]
pub struct AccessCheckRequest {
    /// The user. An external user has the rights of its present logins.
    #[serde(default)]
    pub user: String,
    /// A token in place of `user`, which then has the roles and scopes of that token.
    pub token: Option<String>,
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
    /// A role of the user or of the token allows the action.
    Role,
    /// A scope of the token, or an entry of the HTTP back end, decides.
    Scope,
    /// The external user has no login that is still valid.
    Expired,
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
    /// The deciding role or scope, for these grounds.
    #[serde(default)]
    pub source: Option<String>,
    /// The user whom the answer concerns.
    #[serde(default)]
    pub user: String,
    /// The roles, scopes and tags of an external user's token or logins.
    #[serde(default)]
    pub entitlements: Option<Vec<String>>,
}

impl Admin {
    /// # Errors
    /// The user or the namespace does not exist, the token is invalid, or a word of the request is unknown.
    pub async fn check_access(&self, namespace: &str, request: &AccessCheckRequest) -> Result<AccessAnswer> {
        self.require(Right::Administer)?;
        let id = Scope::system(&self.host, namespace)?.ctx.namespace;
        let (user, of_token) = match (&request.token, &*request.user) {
            (Some(token), "") => self.host.inspect_token(token).await.map(|it| (it.user, it.entitlements))?,
            (Some(_), _) => return Err(AdminError::invalid("name a user or a token, not both")),
            (None, user) => (user.into(), None),
        };
        let user = &*user;
        let access = self.host.catalog().access.clone();
        // A certificate needs no account, so a rule alone may name it.
        let is_certificate =
            access.user(user).is_none() && access.rules_of(id, user).next().is_some() && !user.is_empty();
        let account = &if is_certificate { Default::default() } else { self.account_or_external(user)? };
        let admission = if is_certificate { Admission::Certified } else { Admission::Visitor };
        let authority = access.authority(user, of_token.as_ref());
        let entitlements = authority.as_ref().and_then(|it| it.entitlements.as_ref());
        let principal = || access.enter(id, user, entitlements, admission);
        let asked = self.parse_rule(&NewRule { user: user.to_owned(), ..request.as_rule() })?;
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
        let allowed = principal().is_some_and(allows);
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
            || (resource == Resource::Namespace
                && authority.iter().flat_map(|it| it.tags()).any(|tag| tag == auth::access::ADMINISTRATOR));
        let roles = authority.iter().flat_map(|it| it.bindings()).chain(access.namespace_roles(user));
        let role =
            roles.filter(|it| it.namespace.as_ref().is_none_or(|only| only == namespace)).find(|it| match resource {
                Resource::Namespace => it.role == auth::roles::Role::Administrator,
                _ => it.role.allows(action),
            });
        let allows_with =
            |text: &str| access.enter(id, user, Some(&Entitlements::read(text)), admission).is_some_and(allows);
        let scope =
            entitlements.into_iter().flat_map(Entitlements::words).find(|word| match Entitlement::parse(word) {
                Some(Entitlement::Rule { namespace: only, rule }) => only == namespace && decides(&rule),
                _ => allowed && allows_with(word) && !allows_with(""),
            });
        let limits_keys = |name: &str| {
            let keys = access.grant(id, user).map_or(&[][..], |grant| &grant.keys);
            let route = Resource::Route { namespace: id, name };
            let opens_route = |principal| auth::decide(&principal, id, route, action) == AuthDecision::Allow;
            keys.iter().any(|keys| *keys.topic == *name) && principal().is_some_and(opens_route)
        };
        let is_closed_copy = |name| principal().is_some_and(|it| it.is_closed_copy(name, action));
        let ground = match (allowed, rule, resource) {
            (false, ..) if is_disabled(account) => Ground::Disabled,
            (false, ..) if authority.is_none() && is_external(user) => Ground::Expired,
            (true, ..) if is_tagged => Ground::Tag,
            (_, Some(_), _) => Ground::Rule,
            (true, ..) if role.is_some() => Ground::Role,
            _ if scope.is_some() => Ground::Scope,
            (true, None, _) => Ground::Permission,
            (false, None, Resource::Topic { name, .. } | Resource::Key { topic: name, .. }) if limits_keys(name) => {
                Ground::KeyPermission
            }
            (false, None, Resource::Topic { name, .. }) if is_closed_copy(name) => Ground::Copy,
            (false, None, _) => Ground::NoGrant,
        };
        let rule = rule.filter(|_| ground == Ground::Rule);
        let rule = rule.map(|rule| Rule::show(namespace, rule).reworded(self.key_dialects()));
        let source = match ground {
            Ground::Role => role.map(|role| role.to_string()),
            Ground::Scope => scope.map(str::to_owned),
            _ => None,
        };
        let is_right = |word: &&str| !matches!(Entitlement::parse(word), Some(Entitlement::DefaultTopic(_)));
        let entitlements = entitlements.map(|all| all.words().filter(is_right).map(str::to_owned).collect());
        Ok(AccessAnswer { allowed, ground, rule, source, user: user.to_owned(), entitlements })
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
        let source = self.source.as_deref().unwrap_or_default();
        match (self.ground, &self.rule) {
            (_, Some(rule)) => format!("{verdict} by the rule for {}: {}", rule.user, rule.sentence()),
            (Ground::Tag, _) => format!("{verdict} by the user's tag"),
            (Ground::Role, _) => format!("{verdict} by the role {source}"),
            (Ground::Scope, _) => format!("{verdict} by the scope {source}"),
            (Ground::Expired, _) => {
                format!("{verdict}: the broker knows of no valid login of this user; ask with a token")
            }
            (Ground::Permission, _) => format!("{verdict} by the user's permission"),
            (Ground::KeyPermission, _) => format!("{verdict} by the user's key permission"),
            (Ground::Disabled, _) => format!("{verdict}: the user is disabled"),
            (Ground::Copy, _) => format!("{verdict}: the name may hold copies from a topic that the user is denied"),
            (Ground::NoGrant | Ground::Rule, _) => format!("{verdict}: no rule and no permission allows the action"),
        }
    }
}
