// SPDX-License-Identifier: Apache-2.0
//! `polylog user` manages users. Passwords come from standard input, never from arguments.
//!
//! JSON: `list` prints `{"users": [{name, tags, …}]}`; the other commands print `{"done": [name]}`.
//! A command that makes a secret prints the secret alone on standard output, or adds `secret` to the JSON.

use super::rocketmq_acl;
use crate::outcome::CommandError;
use crate::remote::api::{Api, in_namespace, parse};
use crate::remote::read_timeout;
use crate::terminal::output::{Column, Output, plain};
use crate::terminal::prompt::{confirm, read_secret, require_secret};
use clap::{Args, Subcommand};
use kernel::auth::access::ADMINISTRATOR;
use kernel::auth::entitlements::is_external;
use ops::admin::keys::Issued;
use ops::admin::users::User;
use ops::text::query::encoded;
use secrets::{passwords, random};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Subcommand, Debug)]
pub enum UserCommand {
    /// Create a user; reads the password from standard input, or prints a random password
    Create(Create),
    /// List users
    List(List),
    /// Change a user's password; reads it from standard input
    Password(Password),
    /// Replace a user's tags
    Tag(Tag),
    /// Replace a user's roles
    Role(Role),
    /// Delete users and their permissions
    Delete(Delete),
    /// Create or revoke an access key, which works in place of the password
    #[command(subcommand)]
    Key(KeyCommand),
    /// Print a new bearer token
    Token(Token),
    /// Create or update the users of a Mosquitto password file
    ImportMosquitto(ImportMosquitto),
    /// Create the users, keys and rules of RocketMQ's plain_acl.yml
    ImportRocketmq(rocketmq_acl::Import),
}

#[derive(Subcommand, Debug)]
pub enum KeyCommand {
    /// Create or replace an access key, and print its secret
    Create {
        #[command(flatten)]
        key: Key,
        /// Read an existing secret from standard input
        #[arg(long)]
        import: bool,
    },
    /// Revoke an access key or a token
    Delete(Key),
}

#[derive(Args, Debug)]
pub struct Key {
    /// The user
    user: String,
    /// Name of the key
    name: String,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Token {
    /// The user
    user: String,
    /// Name of the token; replaces a token or key of that name [default: a new name]
    name: Option<String>,
    /// Time until the token expires
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = read_timeout)]
    lifetime: Duration,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct ImportMosquitto {
    /// A file that mosquitto_passwd wrote
    file: PathBuf,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Create {
    /// The user
    name: String,
    /// Tag, such as administrator or monitoring; repeatable
    #[arg(long, short, value_name = "TAG")]
    tag: Vec<String>,
    /// viewer, viewer@VHOST, developer@VHOST, operator or administrator; repeatable
    #[arg(long, value_name = "ROLE")]
    role: Vec<String>,
    /// Add the tag administrator, and every permission in the user's namespace
    #[arg(long)]
    admin: bool,
    /// Namespace for protocols that cannot name one [default: /]
    #[arg(long, alias = "vhost")]
    namespace: Option<String>,
    /// Set no password: the user logs in with an access key, a token or a certificate
    #[arg(long)]
    no_password: bool,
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
    /// The user
    name: String,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Tag {
    /// The user
    name: String,
    /// The new tags, such as administrator or monitoring; none removes all tags
    #[arg(value_name = "TAG")]
    tags: Vec<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Role {
    /// The user
    name: String,
    /// viewer, viewer@VHOST, developer@VHOST, operator or administrator; none removes all roles
    #[arg(value_name = "ROLE")]
    roles: Vec<String>,
    #[command(flatten)]
    api: Api,
}

#[derive(Args, Debug)]
pub struct Delete {
    /// One or more users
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

/// Changes a user who exists. An external user exists without an account, and gets one here.
fn change(api: &Api, name: &String, body: &Value) -> Result<(), CommandError> {
    if !is_external(name) {
        api.call(name, "GET", &path(name), None)?;
    }
    api.call(name, "PUT", &path(name), Some(body))?;
    api.say("changed", std::slice::from_ref(name))
}

impl UserCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            UserCommand::Create(create) => create.run(),
            UserCommand::Key(command) => command.run(),
            UserCommand::Token(Token { user, name, lifetime, api }) => {
                let name = name.clone().unwrap_or_else(|| format!("token-{:08x}", random::seed() as u32));
                let body = json!({ "lifetime_ms": lifetime.as_millis() as u64 });
                let issued: Issued = parse(api.call(user, "PUT", &key_path(user, "tokens", &name), Some(&body))?)?;
                created(api, &name, Some(issued.secret))
            }
            UserCommand::ImportMosquitto(import) => import.run(),
            UserCommand::ImportRocketmq(import) => import.run(),
            UserCommand::List(List { api }) => api.list(
                "users",
                "",
                &[
                    (Column::Text("NAME"), "name"),
                    (Column::Text("TAGS"), "tags"),
                    (Column::Text("KEYS"), "keys"),
                    (Column::Text("ROLES"), "roles"),
                ],
            ),
            UserCommand::Password(Password { name, api }) => {
                api.call(name, "GET", &path(name), None)?;
                let body = json!({ "password": require_secret(&format!("Password of {name}"))? });
                api.call(name, "PUT", &path(name), Some(&body))?;
                api.say("changed", std::slice::from_ref(name))
            }
            UserCommand::Tag(Tag { name, tags, api }) => change(api, name, &json!({ "tags": tags })),
            UserCommand::Role(Role { name, roles, api }) => change(api, name, &json!({ "roles": roles })),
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

impl Create {
    fn run(&self) -> Result<(), CommandError> {
        let Create { name, namespace, api, .. } = self;
        if api.find::<User>(name, &path(name))?.is_some() {
            return Err(CommandError::failed(format!("user {name:?} already exists")));
        }
        let prompt = format!("Password of {name} (empty for a random one)");
        let no_password = self.no_password || is_external(name);
        let given = if no_password { None } else { read_secret(&prompt)? };
        let made = (given.is_none() && !no_password).then(random::secret);
        let tags: Value = self.tag.iter().map(String::as_str).chain(self.admin.then_some(ADMINISTRATOR)).collect();
        let mut body = json!({ "password": given.or(made.clone()), "tags": tags, "namespace": namespace });
        // A node of release 0.2.0 refuses the field.
        if !self.role.is_empty() {
            body["roles"] = json!(self.role);
        }
        api.call(name, "PUT", &path(name), Some(&body))?;
        created(api, name, made)?;
        if self.admin {
            let path = format!("permissions/{}?{}", encoded(name), in_namespace(namespace.as_ref()));
            api.call(name, "PUT", &path, Some(&json!({ "configure": ".*", "write": ".*", "read": ".*" })))?;
        } else if !api.json && self.role.is_empty() {
            let name = plain(name);
            tell!("The user has no rights yet. Grant some: polylog rule add {name} --allow read --topic NAME");
            tell!("For MQTT, use --mqtt FILTER. `polylog permission set {name}` grants the whole namespace.");
        }
        Ok(())
    }
}

impl KeyCommand {
    fn run(&self) -> Result<(), CommandError> {
        match self {
            KeyCommand::Create { key: Key { user, name, api }, import } => {
                let body = json!({ "secret": import.then(|| require_secret("Secret")).transpose()? });
                let issued: Issued = parse(api.call(user, "PUT", &key_path(user, "keys", name), Some(&body))?)?;
                created(api, name, (!import).then_some(issued.secret))
            }
            KeyCommand::Delete(Key { user, name, api }) => {
                api.call(user, "DELETE", &key_path(user, "keys", name), None)?;
                api.say("deleted", std::slice::from_ref(name))
            }
        }
    }
}

impl ImportMosquitto {
    /// Checks the whole file before the first change.
    fn run(&self) -> Result<(), CommandError> {
        let file = self.file.display();
        let text =
            std::fs::read_to_string(&self.file).map_err(|error| CommandError::usage(format!("{file}: {error}")))?;
        let mut users = Vec::new();
        for (line, number) in
            text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        {
            let user = line.split_once(':').filter(|(_, hash)| passwords::from_mosquitto(hash).is_some());
            users.push(
                user.ok_or_else(|| CommandError::usage(format!("{file}:{number}: expected USER:$6$… or USER:$7$…")))?,
            );
        }
        for (name, hash) in &users {
            self.api.call(name, "PUT", &path(name), Some(&json!({ "password_hash": hash })))?;
        }
        self.api.say("imported", &users.iter().map(|(name, _)| (*name).to_owned()).collect::<Vec<_>>())
    }
}

fn key_path(user: &str, kind: &str, name: &str) -> String {
    format!("{}/{kind}/{}", path(user), encoded(name))
}

/// Reports a new user, key or token, with its secret if the caller does not know that secret yet.
fn created(api: &Api, name: &str, secret: Option<String>) -> Result<(), CommandError> {
    let Some(secret) = secret else { return api.say("created", &[name.to_owned()]) };
    if !api.json {
        tell!("created: {}. The secret appears only this once:", plain(name));
    }
    let document = json!({ "done": [name], "secret": secret });
    Output::new(api.json).document_or_texts(&document, std::iter::once(format!("{secret}\n")))
}
