// SPDX-License-Identifier: Apache-2.0
//! `polylog user`: who may log in.
//!
//! JSON: `list` {"users": [{name, tags, …}]}, the others {"done": [name]}. Passwords are read from standard input and stand on no command line.

use super::api::Api;
use super::outcome::CommandError;
use super::output::Column;
use super::prompt::{confirm, read_password};
use crate::http::query::encoded;
use clap::{Args, Subcommand};
use ops::admin::users::User;
use serde_json::json;

#[derive(Subcommand, Debug)]
pub enum UserCommand {
    /// Makes a user; the password is read from standard input
    Create(Create),
    /// Lists the users
    List(List),
    /// Gives a user another password, read from standard input
    Password(Password),
    /// Gives a user these tags, and no others
    Tag(Tag),
    /// Deletes users, and what they were granted
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    name: String,
    /// A tag, such as administrator or monitoring; may be given several times
    #[arg(long, short, value_name = "TAG")]
    tag: Vec<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct List {
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Password {
    name: String,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Tag {
    name: String,
    #[arg(value_name = "TAG")]
    tags: Vec<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Delete {
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    api: Api,
}

fn path(name: &str) -> String {
    format!("users/{}", encoded(name))
}

impl UserCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            UserCommand::Create(Create { name, tag, api }) => {
                if api.find::<User>(name, &path(name))?.is_some() {
                    return Err(CommandError::failed(format!("user {name:?} already exists")));
                }
                let body = json!({ "password": read_password(name)?, "tags": tag });
                api.call(name, "PUT", &path(name), Some(&body))?;
                api.say("made", std::slice::from_ref(name))?;
                if !api.json {
                    eprintln!("The user has no permission yet: polylog permission set {name}");
                }
                Ok(())
            }
            UserCommand::List(List { api }) => {
                api.list("users", "", &[(Column::Text("NAME"), "name"), (Column::Text("TAGS"), "tags")])
            }
            UserCommand::Password(Password { name, api }) => {
                api.call(name, "GET", &path(name), None)?;
                let body = json!({ "password": read_password(name)? });
                api.call(name, "PUT", &path(name), Some(&body))?;
                api.say("changed", std::slice::from_ref(name))
            }
            UserCommand::Tag(Tag { name, tags, api }) => {
                api.call(name, "GET", &path(name), None)?;
                api.call(name, "PUT", &path(name), Some(&json!({ "tags": tags })))?;
                api.say("changed", std::slice::from_ref(name))
            }
            UserCommand::Delete(Delete { names, yes, api }) => {
                if !yes {
                    confirm(&format!("Delete {}?", names.join(", ")))?;
                }
                for name in names {
                    api.call(name, "DELETE", &path(name), None)?;
                }
                api.say("deleted", names)
            }
        }
    }
}
