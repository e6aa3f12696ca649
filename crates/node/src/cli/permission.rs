// SPDX-License-Identifier: Apache-2.0
//! `polylog permission`: what a user may do in a vhost.
//!
//! JSON: `list` {"permissions": [{user, vhost, configure, write, read}]}, the others {"done": [user]}.

use super::api::{Api, in_vhost};
use super::outcome::CommandError;
use super::output::Column;
use crate::http::query::encoded;
use clap::{Args, Subcommand};
use serde_json::json;

#[derive(Subcommand, Debug)]
pub enum PermissionCommand {
    /// Lets a user into a vhost, and says to which names it may do what
    Set(Set),
    /// Lists who may do what, where
    List(List),
    /// Lets a user into a vhost no more
    Clear(Clear),
}

/// The names of exchanges and queues are matched by regular expressions.
#[derive(Args, Debug)]
pub struct Set {
    user: String,
    #[arg(long, value_name = "NAME", default_value = "/")]
    vhost: String,
    /// What may be made and removed
    #[arg(long, value_name = "EXPRESSION", default_value = ".*")]
    configure: String,
    /// What may be published and bound to
    #[arg(long, value_name = "EXPRESSION", default_value = ".*")]
    write: String,
    /// What may be consumed and bound from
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
