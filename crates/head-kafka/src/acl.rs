// SPDX-License-Identifier: Apache-2.0
//! Translates between Kafka's ACLs and the kernel's rules.
//!
//! Owns: the numbers of resource types, pattern types and operations, and the matching of filters.
//! Must not know: how rules decide. Sources: KIP-140, KIP-290, KIP-430.
//!
//! Kafka's cluster is the client's namespace.

use crate::errors;
use crate::map::Refusal;
use crate::wire::messages::acls::{AclBinding, AclFilter};
use crate::wire::{ErrorCode, Text};
use bytes::Bytes;
use kernel::api::error::CoordinatorError;
use kernel::auth::registry::{self, Change};
use kernel::auth::{self, Action, AuthDecision, EVERYONE, Kind, Names, Resource, Rule, views};
use kernel::{Catalog, Command, Ctx};
use model::ShardId;

/// A request that would create or delete more ACLs fails, as in Apache Kafka.
pub const CHANGES_MAX: usize = 10_000;

/// Matches every value in each numeric field of a filter.
const ANY: i8 = 1;
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALL_OPERATIONS: i8 = 2;
/// USER and TWO_PHASE_COMMIT. A filter may name types and operations that no rule can have.
const RESOURCE_TYPE_MAX: i8 = 7;
const OPERATION_MAX: i8 = 15;
const WILDCARD: &str = "*";
const CLUSTER: &str = "kafka-cluster";

fn resource_type(kind: Kind) -> i8 {
    match kind {
        Kind::Topic => 2,
        Kind::Group => 3,
        Kind::Namespace => 4,
        Kind::Transaction => 5,
    }
}

/// `None` for an action that Kafka lacks.
fn operation(action: Action) -> Option<i8> {
    Some(match action {
        Action::Read => 3,
        Action::Write => 4,
        Action::Create => 5,
        Action::Delete => 6,
        Action::Alter => 7,
        Action::Describe => 8,
        Action::Replicate => 9,
        Action::DescribeSettings => 10,
        Action::AlterSettings => 11,
        Action::InitProducer => 12,
        Action::Browse => return None,
    })
}

fn permission_type(verdict: AuthDecision) -> i8 {
    match verdict {
        AuthDecision::Deny | AuthDecision::DenyByDefault => 2,
        AuthDecision::Allow => 3,
    }
}

/// The client's authorised operations on a topic, as a bit set of operation numbers.
pub fn topic_operations(who: &Ctx, name: &str) -> i32 {
    let own = [Action::Read, Action::Write, Action::Create, Action::Delete, Action::Alter];
    operations(who, Resource::Topic { namespace: who.namespace, name }, &own)
}

/// The client's authorised operations on a group.
pub fn group_operations(who: &Ctx, name: &str) -> i32 {
    operations(who, Resource::Group { namespace: who.namespace, name }, &[Action::Read, Action::Delete])
}

/// The client's authorised operations on the cluster. A client that may not describe the cluster learns nothing.
pub fn cluster_operations(who: &Ctx) -> i32 {
    let own = [Action::Create, Action::Alter, Action::Replicate, Action::InitProducer];
    if who.allows(Resource::Namespace, Action::Describe) { operations(who, Resource::Namespace, &own) } else { 0 }
}

fn operations(who: &Ctx, resource: Resource<'_>, own: &[Action]) -> i32 {
    let actions = own.iter().chain(&[Action::Describe, Action::DescribeSettings, Action::AlterSettings]);
    actions
        .filter(|action| who.allows(resource, **action))
        .filter_map(|action| operation(*action))
        .fold(0, |bits, code| bits | 1 << code)
}

/// Checks the client's right to read or to change ACLs.
pub fn require(who: &Ctx, action: Action) -> Result<(), Refusal> {
    match who.may(Resource::Namespace, action) {
        true => Ok(()),
        false => Err(Refusal::new(ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed.")),
    }
}

pub fn invalid(message: impl Into<String>) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, message)
}

/// Translates a new ACL.
///
/// # Errors
/// INVALID_REQUEST, also for an ACL that Kafka would store but that could never match a client.
pub fn rule(acl: &AclBinding) -> Result<Rule, Refusal> {
    let kind = Kind::ALL.into_iter().find(|kind| resource_type(*kind) == acl.resource_type);
    let kind = kind.ok_or_else(|| invalid("The resource type must be Topic, Group, Cluster or TransactionalId."))?;
    let names = match (kind, acl.pattern_type, acl.resource_name.as_str()) {
        (Kind::Namespace, LITERAL, CLUSTER) => Names::Any,
        (Kind::Namespace, ..) => return Err(invalid("The only valid name for the cluster is kafka-cluster.")),
        (_, LITERAL, WILDCARD) => Names::Any,
        (_, LITERAL, name) => Names::Literal(name.into()),
        (_, PREFIXED, prefix) => Names::Prefix(prefix.into()),
        _ => return Err(invalid("The pattern type must be LITERAL or PREFIXED.")),
    };
    let user = match acl.principal.as_str().strip_prefix("User:") {
        None | Some("") => return Err(invalid("The principal must have the form User:NAME.")),
        Some(WILDCARD) => EVERYONE,
        Some(name) => name,
    };
    let action = Action::ALL.into_iter().find(|action| operation(*action) == Some(acl.operation));
    if action.is_none() && acl.operation != ALL_OPERATIONS {
        return Err(invalid("This broker has no such operation."));
    }
    let verdict =
        [AuthDecision::Allow, AuthDecision::Deny].into_iter().find(|own| permission_type(*own) == acl.permission_type);
    let verdict = verdict.ok_or_else(|| invalid("The permission type must be ALLOW or DENY."))?;
    let source = match acl.host.as_str() {
        WILDCARD => None,
        host => Some(host.parse().map_err(|_| invalid("The host must be *, an IP address or a CIDR range."))?),
    };
    let rule = Rule { user: user.into(), kind, names, action, verdict, source };
    rule.check().map_err(invalid)?;
    Ok(rule)
}

/// Returns `None` if no ACL expresses the rule.
fn binding(rule: &Rule) -> Option<AclBinding> {
    let (pattern_type, name) = match &rule.names {
        Names::Any if rule.kind == Kind::Namespace => (LITERAL, CLUSTER),
        Names::Any => (LITERAL, WILDCARD),
        Names::Literal(name) if **name != *WILDCARD => (LITERAL, &**name),
        Names::Prefix(prefix) => (PREFIXED, &**prefix),
        Names::Literal(_) | Names::Keys { .. } => return None,
    };
    let user = match &*rule.user {
        WILDCARD => return None,
        EVERYONE => WILDCARD,
        name => name,
    };
    Some(AclBinding {
        resource_type: resource_type(rule.kind),
        resource_name: Text::from(name),
        pattern_type,
        principal: Text::from(format!("User:{user}")),
        host: Text::from(rule.source.as_ref().map_or(WILDCARD, |source| source.as_str())),
        operation: rule.action.map_or(Some(ALL_OPERATIONS), operation)?,
        permission_type: permission_type(rule.verdict),
    })
}

/// Lists the ACLs of the client's namespace, each with its stored rule. An ACL without a rule shows a permission.
pub fn all<'a>(catalog: &'a Catalog, who: &'a Ctx) -> impl Iterator<Item = (AclBinding, Option<&'a Rule>)> {
    let stored = catalog.access.rules(who.namespace).filter_map(|rule| Some((binding(rule)?, Some(&**rule))));
    let shown = catalog.access.grants_in(who.namespace).flat_map(|(user, grant)| views::rules_of(user, grant));
    stored.chain(shown.filter_map(|rule| Some((binding(&rule)?, None))))
}

/// Refuses a filter with a number that Kafka does not define.
pub fn check_filter(filter: &AclFilter) -> Result<(), Refusal> {
    let fields = [
        (filter.resource_type, RESOURCE_TYPE_MAX),
        (filter.pattern_type, PREFIXED),
        (filter.operation, OPERATION_MAX),
        (filter.permission_type, permission_type(AuthDecision::Allow)),
    ];
    match fields.iter().all(|(number, max)| (ANY..=*max).contains(number)) {
        true => Ok(()),
        false => Err(invalid("The filter contains an unknown type or operation.")),
    }
}

pub fn matches(filter: &AclFilter, acl: &AclBinding) -> bool {
    let number = |wanted: i8, own: i8| wanted == ANY || wanted == own;
    let text = |wanted: &Option<Text>, own: &Text| wanted.as_ref().is_none_or(|wanted| wanted == own);
    let own_name = acl.resource_name.as_str();
    let has_pattern = match (filter.pattern_type, filter.resource_name.as_ref().map(Text::as_str)) {
        (MATCH, None) => true,
        (MATCH, Some(name)) if acl.pattern_type == PREFIXED => name.starts_with(own_name),
        (MATCH, Some(name)) => own_name == name || own_name == WILDCARD,
        (wanted, _) => number(wanted, acl.pattern_type) && text(&filter.resource_name, &acl.resource_name),
    };
    has_pattern
        && number(filter.resource_type, acl.resource_type)
        && number(filter.operation, acl.operation)
        && number(filter.permission_type, acl.permission_type)
        && text(&filter.principal, &acl.principal)
        && text(&filter.host, &acl.host)
}

/// The shard and command that apply all `changes` or none.
pub fn change(changes: Vec<Change>) -> (ShardId, Command) {
    (ShardId::META, Command::Coordinator { which: auth::ACCESS, input: registry::ask(&[], &changes) })
}

/// Reads the reply to [`change`]. The rules are valid, so the registry refuses only at one of its limits.
pub fn changed(reply: Result<Bytes, CoordinatorError>) -> Result<(), Refusal> {
    let answer = reply.map_err(|error| Refusal::new(errors::configs(&error), "The change was not stored."))?;
    registry::read_answer(&answer).map(drop).map_err(|why| Refusal::new(ErrorCode::PolicyViolation, why))
}

/// The error code and the error message of a result.
pub fn status<T>(result: &Result<T, Refusal>) -> (i16, Option<Text>) {
    match result {
        Ok(_) => (0, None),
        Err(refusal) => (refusal.code.number(), Some(Text::from(refusal.message.as_str()))),
    }
}
