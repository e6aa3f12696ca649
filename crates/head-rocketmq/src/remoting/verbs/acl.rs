// SPDX-License-Identifier: Apache-2.0
//! ACL 2.0 as a view of the node's users and rules.
//!
//! A user's password is an access key. A `Super` user is an administrator with rules that allow everything.
//! Apache lets the most specific entry win, so the denial of a prefix or of all names is a denial by default.

use super::call::Call;
use super::json::respond;
use crate::errors::Error;
use crate::remoting::refusal::{Refusal, Response};
use crate::remoting::wire::{Frame, code};
use contract::login::{self, DriverRequest, Secret};
use contract::users::{Edit, EditError, EditUser};
use kernel::auth::access::{is_administrator, is_disabled};
use kernel::auth::entries::UserDefinition;
use kernel::auth::{ACCESS, Action, AuthDecision, Kind, Names, Network, Resource, Rule, registry};
use kernel::{Command, Reply};
use model::ShardId;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const KEY_NAME: &str = "rocketmq";
/// A request that expands to more rules is rejected.
const RULES_MAX: usize = 4096;

/// A rule is shown under the first name of its kind or action.
const KINDS: [(&str, Kind); 4] =
    [("Topic", Kind::Topic), ("Group", Kind::Group), ("Cluster", Kind::Namespace), ("Namespace", Kind::Namespace)];
/// `Update` leaves out `Alter` on the cluster, which would let the user change rules.
const ACTIONS: [(&str, Option<Action>); 10] = [
    ("All", None),
    ("Pub", Some(Action::Write)),
    ("Sub", Some(Action::Read)),
    ("Create", Some(Action::Create)),
    ("Update", Some(Action::AlterSettings)),
    ("Update", Some(Action::Alter)),
    ("Delete", Some(Action::Delete)),
    ("Get", Some(Action::Describe)),
    ("Get", Some(Action::DescribeSettings)),
    ("List", Some(Action::Describe)),
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct UserInfo {
    password: Option<String>,
    user_type: Option<String>,
    user_status: Option<String>,
}

#[derive(Deserialize)]
struct AclInfo {
    policies: Vec<Policy>,
}

#[derive(Deserialize)]
struct Policy {
    entries: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    resource: String,
    actions: Vec<String>,
    source_ips: Option<Vec<String>>,
    decision: String,
}

pub(super) async fn create_user(call: Call) -> Response {
    call.needs(Resource::Node, Action::Alter)?;
    if call.broker.catalog().access.user(call.text("username")?).is_some() {
        return Err(Error::Invalid("The user is existed".to_owned()).into());
    }
    put_user(&call, false).await
}

pub(super) async fn update_user(call: Call) -> Response {
    call.needs(Resource::Node, Action::Alter)?;
    let was_super = is_administrator(call.broker.catalog().access.user(call.text("username")?).ok_or_else(no_user)?);
    put_user(&call, was_super).await
}

pub(super) async fn delete_user(call: Call) -> Response {
    let user = call.text("username")?;
    edit_user(&call, user, vec![Edit::Delete]).await?;
    change_rules(&call, rules_of(&call, user), BTreeSet::new()).await
}

pub(super) async fn user(call: Call) -> Response {
    call.needs(Resource::Node, Action::Describe)?;
    let name = call.text("username")?;
    let catalog = call.broker.catalog();
    catalog.access.user(name).map_or(Ok(Frame::success()), |account| respond(show_user(name, account)))
}

pub(super) async fn users(call: Call) -> Response {
    call.needs(Resource::Node, Action::Describe)?;
    let part = call.get("filter").unwrap_or_default();
    let catalog = call.broker.catalog();
    let users = catalog.access.users().filter(|(name, _)| name.contains(part));
    respond(Value::from_iter(users.map(|(name, account)| show_user(name, account))))
}

/// An entry replaces the subject's earlier rules for the same resource.
pub(super) async fn put_acl(call: Call) -> Response {
    call.needs(Resource::Namespace, Action::Alter)?;
    let user = subject(&call)?;
    let mut added = BTreeSet::new();
    for entry in call.body::<AclInfo>()?.policies.iter().flat_map(|policy| &policy.entries) {
        expand(user, entry, &mut added)?;
    }
    let resources: BTreeSet<(Kind, Names)> = added.iter().map(|rule| (rule.kind, rule.names.clone())).collect();
    let mut removed = rules_of(&call, user);
    removed.retain(|rule| resources.contains(&(rule.kind, rule.names.clone())) && !added.contains(rule));
    change_rules(&call, removed, added).await
}

pub(super) async fn delete_acl(call: Call) -> Response {
    call.needs(Resource::Namespace, Action::Alter)?;
    let mut removed = rules_of(&call, subject(&call)?);
    if let Some(resources) = call.get("resource").map(read_resource).transpose()? {
        removed.retain(|rule| resources.contains(&(rule.kind, rule.names.clone())));
    }
    change_rules(&call, removed, BTreeSet::new()).await
}

pub(super) async fn acl(call: Call) -> Response {
    call.needs(Resource::Namespace, Action::Describe)?;
    show_acl(&call, subject(&call)?).map_or(Ok(Frame::success()), respond)
}

pub(super) async fn acls(call: Call) -> Response {
    call.needs(Resource::Namespace, Action::Describe)?;
    let part = call.get("subjectFilter").unwrap_or_default();
    let catalog = call.broker.catalog();
    let users: BTreeSet<&str> = catalog.access.rules(call.broker.ctx.namespace).map(|rule| &*rule.user).collect();
    let users = users.into_iter().filter(|user| format!("User:{user}").contains(part));
    respond(Value::from_iter(users.filter_map(|user| show_acl(&call, user))))
}

async fn put_user(call: &Call, was_super: bool) -> Response {
    let user = call.text("username")?;
    let info = call.body::<UserInfo>()?;
    let status = match info.user_status.map(|status| status.to_ascii_lowercase()).as_deref() {
        None => None,
        Some(status @ ("enable" | "disable")) => Some(Edit::SetDisabled(status == "disable")),
        Some(_) => return Err(Error::Invalid("a user's status is enable or disable".to_owned()).into()),
    };
    let is_super = info.user_type.map_or(was_super, |kind| kind.eq_ignore_ascii_case("Super"));
    let key = info.password.map(|secret| Edit::SetAccessKey { name: KEY_NAME.into(), secret: Secret(secret.into()) });
    edit_user(call, user, key.into_iter().chain([Edit::SetAdministrator(is_super)]).chain(status).collect()).await?;
    let allow_all = |kind| Rule { action: None, ..Rule::allow(user, Action::Read, kind, Names::Any) };
    let everything = BTreeSet::from([Kind::Topic, Kind::Group].map(allow_all));
    match (was_super, is_super) {
        (false, true) => change_rules(call, BTreeSet::new(), everything).await,
        (true, false) => change_rules(call, everything, BTreeSet::new()).await,
        _ => Ok(Frame::success()),
    }
}

async fn edit_user(call: &Call, user: &str, edits: Vec<Edit>) -> Result<(), Refusal> {
    let driver_request = DriverRequest::EditUser(EditUser { by: call.broker.ctx.clone(), user: user.into(), edits });
    let login::DriverReply::Edited(edited) = call.broker.ask_driver(driver_request).await else {
        return Err(Error::unexpected().into());
    };
    edited.map_err(|error| match error {
        EditError::NotAllowed => Error::denied().into(),
        EditError::NotFound => no_user(),
        EditError::Invalid => Error::Invalid("the user name or the password is not acceptable".to_owned()).into(),
        EditError::Unavailable => Error::Failed("the user registry did not answer".to_owned()).into(),
    })
}

async fn change_rules(call: &Call, removed: BTreeSet<Rule>, added: BTreeSet<Rule>) -> Response {
    let namespace = call.broker.ctx.namespace;
    let mut changes: Vec<_> = removed.into_iter().map(|rule| rule.remove(namespace)).collect();
    changes.extend(added.into_iter().map(|rule| rule.put(namespace)));
    let command = Command::Coordinator { which: ACCESS, input: registry::ask(&[], &changes) };
    let Reply::Coordinated(answer) = call.broker.ask(ShardId::META, command).await else {
        return Err(Error::unexpected().into());
    };
    registry::read_answer(&answer.map_err(Error::from)?).map_err(Error::Invalid)?;
    Ok(Frame::success())
}

fn no_user() -> Refusal {
    Refusal::new(code::USER_NOT_EXIST, "The user is not exist")
}

fn subject(call: &Call) -> Result<&str, Error> {
    let user = call.text("subject")?.strip_prefix("User:").filter(|user| !user.is_empty());
    user.ok_or_else(|| Error::Invalid("a subject has the form User:name".to_owned()))
}

fn rules_of(call: &Call, user: &str) -> BTreeSet<Rule> {
    call.broker.catalog().access.rules_of(call.broker.ctx.namespace, user).map(|rule| Rule::clone(rule)).collect()
}

/// Adds one rule for each combination of resource, action and source.
fn expand(user: &str, entry: &Entry, rules: &mut BTreeSet<Rule>) -> Result<(), Error> {
    let verdict = named(&[("Allow", AuthDecision::Allow), ("Deny", AuthDecision::Deny)], &entry.decision)?[0];
    let actions = entry.actions.iter().map(|name| named(&ACTIONS, name)).collect::<Result<Vec<_>, _>>()?;
    let actions = BTreeSet::from_iter(actions.concat());
    let read_source = |text: &String| text.parse::<Network>().map(Some).map_err(|_| unknown(text));
    let mut sources = entry.source_ips.iter().flatten().map(read_source).collect::<Result<Vec<_>, _>>()?;
    if sources.is_empty() {
        sources.push(None);
    }
    for (kind, names) in read_resource(&entry.resource)? {
        let has_narrower = kind != Kind::Namespace && matches!(names, Names::Any | Names::Prefix(_));
        let verdict = if verdict == AuthDecision::Deny && has_narrower { AuthDecision::DenyByDefault } else { verdict };
        for &action in actions.iter().filter(|action| (kind, **action) != (Kind::Namespace, Some(Action::Alter))) {
            if rules.len() + sources.len() > RULES_MAX {
                return Err(Error::Invalid(format!("the ACL expands to more than {RULES_MAX} rules")));
            }
            let rule = Rule { user: user.into(), kind, names: names.clone(), action, verdict, source: None };
            rule.check().map_err(Error::Invalid)?;
            rules.extend(sources.iter().map(|source| Rule { source: source.clone(), ..rule.clone() }));
        }
    }
    Ok(())
}

/// Reads `*`, `Topic:name`, `Topic:prefix*` and the like.
fn read_resource(text: &str) -> Result<Vec<(Kind, Names)>, Error> {
    if text == "*" {
        return Ok([Kind::Topic, Kind::Group, Kind::Namespace].map(|kind| (kind, Names::Any)).into());
    }
    let (kind, name) = text.split_once(':').ok_or_else(|| unknown(text))?;
    let kind = named(&KINDS, kind)?[0];
    let names = match name.strip_suffix('*') {
        _ if kind == Kind::Namespace || name == "*" => Names::Any,
        Some(prefix) => Names::Prefix(prefix.into()),
        None => Names::Literal(name.into()),
    };
    Ok(vec![(kind, names)])
}

/// The table's values under `name`: at least one.
fn named<T: Copy>(table: &[(&str, T)], name: &str) -> Result<Vec<T>, Error> {
    let values: Vec<T> = table.iter().filter(|row| row.0.eq_ignore_ascii_case(name)).map(|row| row.1).collect();
    if values.is_empty() { Err(unknown(name)) } else { Ok(values) }
}

fn unknown(text: &str) -> Error {
    Error::Invalid(format!("an ACL cannot contain {text}"))
}

/// Unlike Apache, the broker never shows a password. A mask would become the password when a tool copies the user.
fn show_user(name: &str, account: &UserDefinition) -> Value {
    let kind = if is_administrator(account) { "Super" } else { "Normal" };
    let status = if is_disabled(account) { "disable" } else { "enable" };
    json!({"username": name, "userType": kind, "userStatus": status})
}

/// Leaves out the rules that ACL 2.0 cannot express.
fn show_acl(call: &Call, user: &str) -> Option<Value> {
    let mut entries: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for rule in rules_of(call, user) {
        let resource =
            show_resource(&rule).filter(|text| text.contains(call.get("resourceFilter").unwrap_or_default()));
        if let (Some(resource), Some((action, _))) = (resource, ACTIONS.iter().find(|row| row.1 == rule.action)) {
            entries.entry((resource, rule.verdict, rule.source)).or_default().insert(action);
        }
    }
    let shown = entries.iter().map(|((resource, verdict, source), actions)| {
        let decision = if *verdict == AuthDecision::Allow { "Allow" } else { "Deny" };
        let sources = Value::from_iter(source.iter().map(Network::as_str));
        json!({"resource": resource, "actions": actions, "sourceIps": sources, "decision": decision})
    });
    let policy = json!({"policyType": "Custom", "entries": Value::from_iter(shown)});
    (!entries.is_empty()).then(|| json!({"subject": format!("User:{user}"), "policies": [policy]}))
}

fn show_resource(rule: &Rule) -> Option<String> {
    let (kind, _) = KINDS.iter().find(|row| row.1 == rule.kind)?;
    match &rule.names {
        Names::Any => Some(format!("{kind}:*")),
        Names::Literal(name) => Some(format!("{kind}:{name}")),
        Names::Prefix(prefix) => Some(format!("{kind}:{prefix}*")),
        Names::Keys { .. } => None,
    }
}
