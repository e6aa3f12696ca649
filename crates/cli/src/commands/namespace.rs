// SPDX-License-Identifier: Apache-2.0
//! `polylog namespace`: creates, lists and deletes namespaces.

use crate::outcome::CommandError;
use crate::remote::api::Api;
use crate::terminal::output::Column;
use clap::{Args, Subcommand};
use ops::text::query::encoded;
use serde_json::json;

#[derive(Subcommand, Debug)]
pub enum NamespaceCommand {
    /// Create namespaces
    Create(Create),
    /// List namespaces
    List(All),
    /// Delete namespaces with all their queues, exchanges and messages
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    /// One or more namespaces
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Keep the queues on this shard [default: the emptiest]
    #[arg(long, value_name = "NUMBER", conflicts_with = "pool")]
    shard: Option<u32>,
    /// Keep the queues and topics on the shards of this pool
    #[arg(long, value_name = "NAME")]
    pool: Option<String>,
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
    /// One or more namespaces
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    api: Api,
}

impl NamespaceCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        let path = |name: &str| format!("namespaces/{}", encoded(name));
        match self {
            NamespaceCommand::Create(Create { names, shard, pool, api }) => {
                // A broker of the previous version refuses these fields even with null.
                let change = match (shard, pool) {
                    (Some(shard), _) => json!({ "shard": shard }),
                    (None, Some(pool)) => json!({ "pool": pool }),
                    (None, None) => json!({}),
                };
                for name in names {
                    api.call(name, "PUT", &path(name), Some(&change))?;
                }
                api.say("created", names)
            }
            NamespaceCommand::List(All { api }) => {
                let columns = [(Column::Text("NAME"), "name"), (Column::Text("DESCRIPTION"), "description")];
                api.list("vhosts", "", &columns)
            }
            NamespaceCommand::Delete(Delete { names, api, .. }) => {
                api.confirm_each("Delete", names, |name| path(name))?;
                for name in names {
                    api.call(name, "DELETE", &path(name), None)?;
                }
                api.say("deleted", names)
            }
        }
    }
}
