// SPDX-License-Identifier: Apache-2.0
//! `polylog policy` manages policies, which apply settings to every queue or exchange whose name matches.
//!
//! JSON: `list` prints `{"policies": [{vhost, name, pattern, apply-to, priority, definition}]}`; the other commands
//! print `{"done": [name]}`.

use super::flags::{object, read_field};
use crate::outcome::CommandError;
use crate::remote::api::{Api, in_namespace};
use crate::terminal::output::Column;
use clap::{Args, Subcommand};
use ops::text::query::encoded;
use serde_json::{Value, json};

#[derive(Subcommand, Debug)]
pub enum PolicyCommand {
    /// Set a policy; existing queues follow it immediately
    Set(Set),
    /// List policies
    List(List),
    /// Remove a policy
    Clear(Clear),
}

/// Selects regular or operator policies.
#[derive(Args, Debug)]
pub struct Kind {
    /// Use operator policies, which enforce limits on top of regular policies
    #[arg(long)]
    operator: bool,
    #[command(flatten)]
    api: Api,
}

impl Kind {
    fn parameter(&self) -> &'static str {
        if self.operator { "operator=true" } else { "" }
    }
}

/// The namespace and kind of a policy.
#[derive(Args, Debug)]
pub struct Location {
    /// The namespace
    #[arg(long, alias = "vhost", value_name = "NAME", default_value = "/")]
    namespace: String,
    /// Do not ask for confirmation if messages would go
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    kind: Kind,
}

impl Location {
    /// Sends a request for the named policy and reports success.
    fn ask(&self, name: &String, method: &str, body: Option<&Value>, done: &str) -> Result<(), CommandError> {
        let Location { namespace, kind, .. } = self;
        let path = format!("policies/{}?{}&{}", encoded(name), in_namespace(Some(namespace)), kind.parameter());
        kind.api.call(name, method, &path, body)?;
        kind.api.say(done, std::slice::from_ref(name))
    }
}

#[derive(Args, Debug)]
pub struct Set {
    /// The name of the policy
    name: String,
    /// Regular expression that selects queues and exchanges by name
    pattern: String,
    /// Settings to apply, such as max-length=1000 or message-ttl=7d
    #[arg(value_name = "SETTING=VALUE", required = true, value_parser = read_field)]
    settings: Vec<(String, Value)>,
    /// all, queues, classic_queues, quorum_queues or exchanges
    #[arg(long, value_name = "WHAT", default_value = "all")]
    apply_to: String,
    /// The matching policy with the highest priority wins
    #[arg(long, value_name = "NUMBER", default_value_t = 0, allow_negative_numbers = true)]
    priority: i64,
    #[command(flatten)]
    location: Location,
}

#[derive(Args, Debug)]
pub struct List {
    #[command(flatten)]
    kind: Kind,
}

#[derive(Args, Debug)]
pub struct Clear {
    /// The name of the policy
    name: String,
    #[command(flatten)]
    location: Location,
}

impl PolicyCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            PolicyCommand::Set(Set { name, pattern, settings, apply_to, priority, location }) => {
                let definition = object(settings);
                let body =
                    json!({ "pattern": pattern, "definition": definition, "apply_to": apply_to, "priority": priority });
                location.ask(name, "PUT", Some(&body), "set")
            }
            PolicyCommand::List(List { kind }) => kind.api.list(
                "policies",
                kind.parameter(),
                &[
                    (Column::Text("NAMESPACE"), "vhost"),
                    (Column::Text("NAME"), "name"),
                    (Column::Text("PATTERN"), "pattern"),
                    (Column::Text("APPLIES TO"), "apply-to"),
                    (Column::Number("PRIORITY"), "priority"),
                    (Column::Text("SETTINGS"), "definition"),
                ],
            ),
            PolicyCommand::Clear(Clear { name, location }) => location.ask(name, "DELETE", None, "cleared"),
        }
    }
}
