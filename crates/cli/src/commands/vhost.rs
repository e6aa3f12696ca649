// SPDX-License-Identifier: Apache-2.0
//! `polylog vhost`: creates, lists and deletes vhosts.

use crate::outcome::CommandError;
use crate::remote::api::Api;
use crate::terminal::output::Column;
use crate::terminal::prompt::confirm;
use clap::{Args, Subcommand};
use ops::text::query::encoded;
use serde_json::json;

#[derive(Subcommand, Debug)]
pub enum VhostCommand {
    /// Create vhosts
    Create(Names),
    /// List vhosts
    List(All),
    /// Delete vhosts with all their queues, exchanges and messages
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Names {
    /// One or more vhosts
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct All {
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Delete {
    /// One or more vhosts
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    api: Api,
}

impl VhostCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        let path = |name: &str| format!("namespaces/{}", encoded(name));
        match self {
            VhostCommand::Create(Names { names, api }) => {
                for name in names {
                    api.call(name, "PUT", &path(name), Some(&json!({})))?;
                }
                api.say("created", names)
            }
            VhostCommand::List(All { api }) => {
                let columns = [(Column::Text("NAME"), "name"), (Column::Text("DESCRIPTION"), "description")];
                api.list("vhosts", "", &columns)
            }
            VhostCommand::Delete(Delete { names, yes, api }) => {
                if !yes {
                    confirm(&format!("Delete {} with all queues and messages in it?", names.join(", ")))?;
                }
                for name in names {
                    api.call(name, "DELETE", &path(name), None)?;
                }
                api.say("deleted", names)
            }
        }
    }
}
