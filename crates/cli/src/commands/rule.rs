// SPDX-License-Identifier: Apache-2.0
//! `polylog rule` manages the rules that allow and deny actions.
//!
//! JSON: `list` prints `{"rules": [...]}` with the rows of `/v1/rules`, and `check` prints the answer of
//! `/v1/rules/check`. The other commands print `{"done": [action]}`.

use super::mosquitto_acl;
use crate::outcome::CommandError;
use crate::remote::api::{Api, in_namespace, parse};
use crate::terminal::output::{Column, Output, plain};
use clap::{ArgGroup, Args, Subcommand};
use contract::users::ANONYMOUS;
use ops::admin::access_checks::AccessAnswer;
use ops::admin::rules::Rule;
use ops::text::query::encoded;
use serde_json::{Value, json};
use std::path::PathBuf;

#[derive(Subcommand, Debug)]
pub enum RuleCommand {
    /// Allow or deny actions to a user
    #[command(override_usage = "polylog rule add [OPTIONS] <--allow|--deny> <--topic|...> <USER>")]
    Add(Change),
    /// Remove the rules that `add` makes from the same arguments
    #[command(override_usage = "polylog rule remove [OPTIONS] <--allow|--deny> <--topic|...> <USER>")]
    Remove(Change),
    /// List rules, and permissions in the words of rules
    List(List),
    /// Say whether a user may do something, and which rule decides; exits with 1 for no
    #[command(override_usage = "polylog rule check [OPTIONS] <--topic|...> <USER> <ACTION>")]
    Check(Check),
    /// Add the rules of a Mosquitto ACL file
    ImportMosquitto(ImportMosquitto),
}

/// A name that ends with * is a prefix, and * alone covers all names.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("effect").required(true)), group(ArgGroup::new("resource")))]
pub struct Change {
    /// A user, or * for all users
    user: String,
    /// all, describe, browse, read, write, create, delete, alter, describe_settings, alter_settings
    #[arg(long, value_name = "ACTIONS", value_delimiter = ',', group = "effect")]
    allow: Vec<String>,
    /// A denial wins over all other rules and permissions
    #[arg(long, value_name = "ACTIONS", value_delimiter = ',', group = "effect")]
    deny: Vec<String>,
    /// A denial that yields to a rule which allows a narrower name
    #[arg(long, value_name = "ACTIONS", value_delimiter = ',', group = "effect")]
    deny_by_default: Vec<String>,
    /// A topic, exchange or queue; a final * makes the name a prefix
    #[arg(long, value_name = "NAME", group = "resource")]
    topic: Option<String>,
    /// The MQTT topics that match a filter, such as 'site/{username}/#'
    #[arg(long, value_name = "FILTER", group = "resource", conflicts_with = "keys")]
    mqtt: Option<String>,
    /// A consumer group
    #[arg(long, value_name = "NAME", group = "resource")]
    group: Option<String>,
    /// A transactional id
    #[arg(long, value_name = "NAME", group = "resource")]
    transaction: Option<String>,
    #[command(flatten)]
    scope: RuleScope,
    /// Only these routing keys of the topic, such as devices.{client_id}.#
    #[arg(long, value_name = "FILTER")]
    keys: Option<String>,
    /// Only clients with this IP address, or in this CIDR range
    #[arg(long, value_name = "ADDRESS")]
    source: Option<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("resource")))]
pub struct Check {
    /// A user, or - to read a token from standard input
    user: String,
    /// describe, browse, read, write, create, delete, alter, describe_settings, alter_settings
    action: String,
    /// A topic, exchange or queue
    #[arg(long, value_name = "NAME", group = "resource")]
    topic: Option<String>,
    /// An MQTT topic
    #[arg(long, value_name = "TOPIC", group = "resource", conflicts_with = "key")]
    mqtt: Option<String>,
    /// A consumer group
    #[arg(long, value_name = "NAME", group = "resource")]
    group: Option<String>,
    /// A transactional id
    #[arg(long, value_name = "NAME", group = "resource")]
    transaction: Option<String>,
    #[command(flatten)]
    scope: RuleScope,
    /// Only this routing key of the topic
    #[arg(long)]
    key: Option<String>,
    /// The client's IP address
    #[arg(long, value_name = "ADDRESS")]
    source: Option<String>,
    /// The client's id
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    #[command(flatten)]
    api: Api,
}

// The namespace of a rule or a check. Up to version 0.2.0, `--vhost` named the namespace, and `--namespace` without a
// value meant what `--cluster` means now. Scripts may use both together, so `--vhost` cannot be a mere alias here.
#[derive(Args, Debug)]
struct RuleScope {
    /// The namespace itself, which Kafka's tools call the cluster
    #[arg(long, group = "resource")]
    cluster: bool,
    /// The namespace [default: /]; without a name, the same as --cluster
    #[arg(long, value_name = "NAME")]
    namespace: Option<Option<String>>,
    /// The former name of --namespace
    #[arg(long, value_name = "NAME", hide = true)]
    vhost: Option<String>,
}

#[derive(Args, Debug)]
pub struct List {
    /// Only this user
    user: Option<String>,
    /// Only this namespace
    #[arg(long, alias = "vhost", value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct ImportMosquitto {
    /// A file in the format of Mosquitto's acl_file
    file: PathBuf,
    /// The namespace
    #[arg(long, alias = "vhost", value_name = "NAME", default_value = "/")]
    namespace: String,
    #[command(flatten)]
    api: Api,
}

impl RuleCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            RuleCommand::Add(change) => change.send("rules", "added"),
            RuleCommand::Remove(change) => change.send("rules/remove", "removed"),
            RuleCommand::List(list) => list.print(),
            RuleCommand::Check(check) => check.run(),
            RuleCommand::ImportMosquitto(import) => import.run(),
        }
    }
}

impl RuleScope {
    /// The query parameter that selects the namespace. `names_object` tells of a flag such as `--topic`.
    fn parameter(&self, names_object: bool) -> Result<String, CommandError> {
        // An empty shell variable after `--namespace` must not grant rights in the default namespace.
        if self.cluster && self.namespace == Some(None) {
            return Err(CommandError::usage("--namespace needs a name beside --cluster"));
        }
        let is_cluster = self.cluster || self.namespace == Some(None);
        if is_cluster == names_object {
            return Err(CommandError::usage(
                "give exactly one of --topic, --mqtt, --group, --transaction and --cluster",
            ));
        }
        match (&self.namespace, &self.vhost) {
            (Some(Some(_)), Some(_)) => Err(CommandError::usage("--vhost and --namespace both name the namespace")),
            (Some(Some(name)), None) | (_, Some(name)) => Ok(in_namespace(Some(name))),
            (_, None) => Ok(in_namespace(Some(&"/".to_owned()))),
        }
    }
}

impl Change {
    fn send(&self, path: &str, verb: &str) -> Result<(), CommandError> {
        let denials = [("deny", &self.deny), ("deny_by_default", &self.deny_by_default)];
        let denial = denials.into_iter().find(|(_, actions)| !actions.is_empty());
        let (effect, actions) = denial.unwrap_or(("allow", &self.allow));
        let folder = if self.mqtt.is_some() { "mqtt/" } else { "" };
        let names_object = [&self.topic, &self.mqtt, &self.group, &self.transaction].iter().any(|name| name.is_some());
        let path = format!("{folder}{path}?{}", self.scope.parameter(names_object)?);
        for action in actions {
            self.api.call(&format!("{effect} {action}"), "POST", &path, Some(&self.body(effect, action)))?;
        }
        let lines = actions.iter().map(|action| format!("{verb}: {effect} {action}"));
        let is_filter = self.topic.as_ref().is_some_and(|name| name.contains("/+") || name.ends_with("/#"));
        let note = is_filter.then(|| "note: --topic takes a name; use --mqtt for an MQTT filter".to_owned());
        self.api.report(&json!({ "done": actions }), lines.chain(note))
    }

    fn body(&self, effect: &str, action: &str) -> Value {
        if let Some(filter) = &self.mqtt {
            let Change { user, source, .. } = self;
            return json!({ "user": user, "effect": effect, "action": action, "filter": filter, "source": source });
        }
        let named = [("topic", &self.topic), ("group", &self.group), ("transaction", &self.transaction)];
        let named = named.into_iter().find_map(|(resource, names)| Some((resource, names.as_deref()?)));
        let (resource, names) = named.unwrap_or(("namespace", "*"));
        let prefix = names.strip_suffix('*');
        json!({
            "user": self.user,
            "effect": effect,
            "action": action,
            "resource": resource,
            "name": prefix.is_none().then_some(names),
            "prefix": prefix.filter(|prefix| !prefix.is_empty()),
            "keys": self.keys,
            "source": self.source,
        })
    }
}

impl Check {
    fn run(&self) -> Result<(), CommandError> {
        let Check { user, action, topic, mqtt, group, transaction, key, source, client_id, .. } = self;
        let named = [("topic", topic), ("mqtt", mqtt), ("group", group), ("transaction", transaction)];
        let (resource, name) = named.into_iter().find(|(_, name)| name.is_some()).unwrap_or(("namespace", &None));
        let (field, who) = if user == "-" {
            ("token", crate::terminal::prompt::require_secret("Token")?)
        } else {
            ("user", user.clone())
        };
        let body = json!({
            field: who, "action": action, "resource": resource, "name": name,
            "key": key, "address": source, "client_id": client_id,
        });
        let path = format!("rules/check?{}", self.scope.parameter(name.is_some())?);
        let document = self.api.call(&format!("user {user:?}"), "POST", &path, Some(&body))?;
        let answer: AccessAnswer = parse(document.clone())?;
        let mut line = format!("{}\n", plain(&answer.sentence()));
        if let Some(all) = &answer.entitlements {
            let all = if all.is_empty() { "no role and no scope".to_owned() } else { all.join(" ") };
            line += &format!("{} brings {}\n", plain(&answer.user), plain(&all));
        }
        Output::new(self.api.json).document_or_texts(&document, [line].into_iter())?;
        if answer.allowed { Ok(()) } else { Err(CommandError::failed("")) }
    }
}

impl ImportMosquitto {
    /// Parses the whole file before the first change.
    fn run(&self) -> Result<(), CommandError> {
        let file = self.file.display();
        let text =
            std::fs::read_to_string(&self.file).map_err(|error| CommandError::usage(format!("{file}: {error}")))?;
        let rules =
            mosquitto_acl::rules(&text).map_err(|(line, why)| CommandError::usage(format!("{file}:{line}: {why}")))?;
        let path = format!("rules?{}", in_namespace(Some(&self.namespace)));
        for (line, rule) in &rules {
            self.api.call(&format!("{file}:{line}"), "POST", &path, Some(rule))?;
        }
        let is_anonymous = rules.iter().any(|(_, rule)| rule["user"] == ANONYMOUS);
        let note = is_anonymous.then(|| format!("note: the lines before the first user line went to {ANONYMOUS}"));
        let lines =
            [format!("imported: {file}, {}", ops::text::counted(rules.len() as u64, "rule"))].into_iter().chain(note);
        self.api.report(&json!({ "done": [file.to_string()] }), lines)
    }
}

impl List {
    fn print(&self) -> Result<(), CommandError> {
        let user = self.user.as_ref().map(|user| format!("&user={}", encoded(user))).unwrap_or_default();
        let rules: Vec<Rule> = self.api.rows("rules", &(in_namespace(self.namespace.as_ref()) + &user))?;
        let row = |rule: &Rule| {
            let origin = if rule.stored { "rule" } else { "permission" };
            json!({ "NAMESPACE": rule.namespace, "USER": rule.user, "ORIGIN": origin, "RULE": rule.sentence() })
        };
        let columns = ["NAMESPACE", "USER", "ORIGIN", "RULE"].map(|title| (Column::Text(title), title));
        self.api.print(&json!({ "rules": rules }), &rules.iter().map(row).collect::<Vec<_>>(), &columns)
    }
}
