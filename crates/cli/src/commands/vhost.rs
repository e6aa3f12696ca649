// SPDX-License-Identifier: Apache-2.0
//! `polylog vhost`, and the lists of a vhost's contents: `polylog queue`, `exchange` and `binding`.

use super::api::{Api, Shown, in_vhost};
use super::outcome::CommandError;
use super::output::Column;
use super::prompt::confirm;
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

/// Lists the queues, exchanges or bindings of vhosts.
#[derive(Subcommand, Debug)]
pub enum ListCommand {
    /// Print the list
    List(Inside),
}

#[derive(Args, Debug)]
pub struct Inside {
    /// List only this vhost [default: all that the user may see]
    #[arg(long, value_name = "NAME")]
    vhost: Option<String>,
    #[command(flatten)]
    api: Api,
}

/// Columns of `polylog queue list`.
pub const QUEUES: &[Shown] = &[
    (Column::Text("VHOST"), "vhost"),
    (Column::Text("NAME"), "name"),
    (Column::Number("READY"), "messages_ready"),
    (Column::Number("UNACKED"), "messages_unacknowledged"),
    (Column::Number("CONSUMERS"), "consumers"),
    (Column::Text("ARGUMENTS"), "arguments"),
];
pub const EXCHANGES: &[Shown] = &[
    (Column::Text("VHOST"), "vhost"),
    (Column::Text("NAME"), "name"),
    (Column::Text("TYPE"), "type"),
    (Column::Text("DURABLE"), "durable"),
    (Column::Text("ARGUMENTS"), "arguments"),
];
pub const BINDINGS: &[Shown] = &[
    (Column::Text("VHOST"), "vhost"),
    (Column::Text("SOURCE"), "source"),
    (Column::Text("DESTINATION"), "destination"),
    (Column::Text("KEY"), "routing_key"),
    (Column::Text("ARGUMENTS"), "arguments"),
];

impl ListCommand {
    pub fn run(&self, name: &str, columns: &[Shown]) -> Result<(), CommandError> {
        let ListCommand::List(Inside { vhost, api }) = self;
        api.list(name, &in_vhost(vhost.as_ref()), columns)
    }
}
