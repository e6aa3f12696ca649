// SPDX-License-Identifier: Apache-2.0
//! `polylog permission` manages the permissions of users in namespaces.
//!
//! JSON: `list` prints `{"permissions": [{user, vhost, configure, write, read, stored, rules}]}`; the other commands
//! print `{"done": [user]}`.

use crate::outcome::CommandError;
use crate::remote::api::{Api, in_namespace, with_printed_names};
use crate::terminal::output::Column;
use clap::{Args, Subcommand};
use ops::text::query::encoded;
use serde_json::{Value, json};

#[derive(Subcommand, Debug)]
pub enum PermissionCommand {
    /// Grant a user access to a namespace's exchanges and queues
    Set(Set),
    /// List permissions
    List(List),
    /// Revoke a user's access to a namespace
    Clear(Clear),
}

/// Each permission is a regular expression over exchange and queue names.
#[derive(Args, Debug)]
pub struct Set {
    /// The user
    user: String,
    /// The namespace
    #[arg(long, alias = "vhost", value_name = "NAME", default_value = "/")]
    namespace: String,
    /// Names that the user may declare and delete
    #[arg(long, value_name = "EXPRESSION", default_value = ".*")]
    configure: String,
    /// Names that the user may publish to and bind to
    #[arg(long, value_name = "EXPRESSION", default_value = ".*")]
    write: String,
    /// Names that the user may consume from and bind from
    #[arg(long, value_name = "EXPRESSION", default_value = ".*")]
    read: String,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct List {
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Clear {
    /// The user
    user: String,
    /// The namespace
    #[arg(long, alias = "vhost", value_name = "NAME", default_value = "/")]
    namespace: String,
    #[command(flatten)]
    api: Api,
}

impl PermissionCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        let path = |namespace, user: &str| format!("permissions/{}?{}", encoded(user), in_namespace(Some(namespace)));
        let about = |namespace: &str, user: &str| format!("{user} in {namespace}");
        match self {
            PermissionCommand::Set(Set { user, namespace, configure, write, read, api }) => {
                let body = json!({ "configure": configure, "write": write, "read": read });
                api.call(&about(namespace, user), "PUT", &path(namespace, user), Some(&body))?;
                api.say("changed", std::slice::from_ref(user))
            }
            PermissionCommand::List(List { api }) => list(api),
            PermissionCommand::Clear(Clear { user, namespace, api }) => {
                api.call(&about(namespace, user), "DELETE", &path(namespace, user), None)?;
                api.say("cleared", std::slice::from_ref(user))
            }
        }
    }
}

fn list(api: &Api) -> Result<(), CommandError> {
    let permissions: Vec<Value> = api.rows("permissions", "")?.into_iter().map(with_printed_names).collect();
    let mut columns = vec![
        (Column::Text("NAMESPACE"), "vhost"),
        (Column::Text("USER"), "user"),
        (Column::Text("CONFIGURE"), "configure"),
        (Column::Text("WRITE"), "write"),
        (Column::Text("READ"), "read"),
    ];
    if permissions.iter().any(|permission| permission["rules"].is_object()) {
        columns.push((Column::Text("NOTE"), "note"));
    }
    let rows: Vec<Value> = permissions.iter().flat_map(table_rows).collect();
    api.print(&json!({ "permissions": permissions }), &rows, &columns)
}

/// Returns a row for the permission, a row for the expressible rules, and a row for each other rule.
fn table_rows(permission: &Value) -> Vec<Value> {
    let noted = |mut row: Value, note: String| {
        (row["vhost"], row["user"]) = (permission["vhost"].clone(), permission["user"].clone());
        row["note"] = note.into();
        row
    };
    let rules = &permission["rules"];
    let mut rows = Vec::from_iter((permission["stored"] == true).then(|| permission.clone()));
    if let Some(others) = rules["not_expressible"].as_array() {
        rows.push(noted(rules.clone(), "from rules".to_owned()));
        let others = others.iter().filter_map(Value::as_str);
        rows.extend(others.map(|rule| noted(json!({}), format!("not expressible: {rule}"))));
    }
    rows
}
