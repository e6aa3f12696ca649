// SPDX-License-Identifier: Apache-2.0
//! `polylog permission` manages the permissions of users in vhosts.
//!
//! JSON: `list` prints `{"permissions": [{user, vhost, configure, write, read}]}`; the other commands print `{"done":
//! [user]}`.

use super::api::{Api, in_vhost};
use super::outcome::CommandError;
use super::output::Column;
use crate::http::query::encoded;
use clap::{Args, Subcommand};
use serde_json::json;

#[derive(Subcommand, Debug)]
pub enum PermissionCommand {
    /// Grant a user access to a vhost's exchanges and queues
    Set(Set),
    /// List permissions
    List(List),
    /// Revoke a user's access to a vhost
    Clear(Clear),
}

/// Each permission is a regular expression over exchange and queue names.
#[derive(Args, Debug)]
pub struct Set {
    user: String,
    #[arg(long, value_name = "NAME", default_value = "/")]
    vhost: String,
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
    user: String,
    #[arg(long, value_name = "NAME", default_value = "/")]
    vhost: String,
    #[command(flatten)]
    api: Api,
}

impl PermissionCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        let path = |vhost, user: &str| format!("permissions/{}?{}", encoded(user), in_vhost(Some(vhost)));
        let about = |vhost: &str, user: &str| format!("{user} in {vhost}");
        match self {
            PermissionCommand::Set(Set { user, vhost, configure, write, read, api }) => {
                let body = json!({ "configure": configure, "write": write, "read": read });
                api.call(&about(vhost, user), "PUT", &path(vhost, user), Some(&body))?;
                api.say("changed", std::slice::from_ref(user))
            }
            PermissionCommand::List(List { api }) => api.list(
                "permissions",
                "",
                &[
                    (Column::Text("VHOST"), "vhost"),
                    (Column::Text("USER"), "user"),
                    (Column::Text("CONFIGURE"), "configure"),
                    (Column::Text("WRITE"), "write"),
                    (Column::Text("READ"), "read"),
                ],
            ),
            PermissionCommand::Clear(Clear { user, vhost, api }) => {
                api.call(&about(vhost, user), "DELETE", &path(vhost, user), None)?;
                api.say("cleared", std::slice::from_ref(user))
            }
        }
    }
}
