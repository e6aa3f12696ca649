// SPDX-License-Identifier: Apache-2.0
//! `polylog user` manages users. Passwords come from standard input, never from arguments.
//!
//! JSON: `list` prints `{"users": [{name, tags, …}]}`; the other commands print `{"done": [name]}`.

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
    /// Create a user; reads the password from standard input
    Create(Create),
    /// List users
    List(List),
    /// Change a user's password; reads it from standard input
    Password(Password),
    /// Replace a user's tags
    Tag(Tag),
    /// Delete users and their permissions
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    name: String,
    /// Tag, such as administrator or monitoring; repeatable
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
    /// Do not ask for confirmation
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
                api.say("created", std::slice::from_ref(name))?;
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
