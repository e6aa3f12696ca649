// SPDX-License-Identifier: Apache-2.0
//! `polylog user import-rocketmq` brings the accounts of RocketMQ's ACL 1.0 to a broker.
//!
//! Invariant: at no step does an imported key open more than its file allows.
//!
//! JSON: `{"done": [user], "notes": [text]}`. A note names each part of a file that acts differently here.

mod addresses;
mod translate;

use crate::outcome::CommandError;
use crate::remote::api::{Api, in_namespace};
use clap::Args;
use ops::admin::rules::Rule;
use ops::admin::users::User;
use ops::text::query::encoded;
use serde_json::json;
use std::path::PathBuf;
use translate::{Account, Plan, Wanted};

/// `mqadmin createUser` stores a secret under the same name.
const KEY_NAME: &str = "rocketmq";

#[derive(Args, Debug)]
pub struct Import {
    /// plain_acl.yml, and the other files of conf/acl
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Take over existing users, and remove their other rules in the namespace
    #[arg(long)]
    replace: bool,
    /// The namespace
    #[arg(long, alias = "vhost", value_name = "NAME", default_value = "/")]
    namespace: String,
    #[command(flatten)]
    api: Api,
}

impl Import {
    /// Checks all files and all existing users before the first change.
    pub fn run(&self) -> Result<(), CommandError> {
        let mut plan = Plan::default();
        for file in &self.files {
            let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
            let added = text.and_then(|text| plan.add_file(&text));
            added.map_err(|why| CommandError::usage(format!("{}: {why}", file.display())))?;
        }
        let stale = plan.accounts.iter().map(|account| self.stale_rules(account)).collect::<Result<Vec<_>, _>>()?;
        for (account, stale) in plan.accounts.iter().zip(stale) {
            self.put(account, &stale)?;
        }
        let done: Vec<&str> = plan.accounts.iter().map(|account| account.name.as_str()).collect();
        let lines = done.iter().map(|name| format!("imported: {name}"));
        let notes = plan.notes.iter().map(|note| format!("note: {note}"));
        self.api.report(&json!({ "done": done, "notes": plan.notes }), lines.chain(notes))
    }

    /// The user's rules that the files do not state. Fails if the imported key would inherit other rights.
    fn stale_rules(&self, Account { name, secret, rules }: &Account) -> Result<Vec<Wanted>, CommandError> {
        let rows: Vec<Rule> = self.api.rows("rules", &format!("user={}", encoded(name)))?;
        if secret.is_none() {
            let has_permission = rows.iter().any(|row| !row.stored && row.namespace == self.namespace);
            let why = format!("the permission of {name} admits every address; run polylog permission clear {name}");
            return if has_permission { Err(CommandError::failed(why)) } else { Ok(Vec::new()) };
        }
        let user = self.api.find::<User>(name, &format!("users/{}", encoded(name)))?;
        let is_foreign = |row: &Rule| !row.stored || row.namespace != self.namespace;
        if rows.iter().any(is_foreign) || user.as_ref().is_some_and(|user| !user.tags.is_empty()) {
            let why = format!("user {name:?} has tags, permissions or another namespace's rules; remove those first");
            return Err(CommandError::failed(why));
        }
        let stale: Vec<Wanted> = rows.into_iter().map(Wanted::from).filter(|rule| !rules.contains(rule)).collect();
        let is_imported = user.is_none_or(|user| user.keys.iter().any(|key| key == KEY_NAME));
        if self.replace || (is_imported && stale.is_empty()) {
            return Ok(stale);
        }
        let remedy = "--replace removes the user's other rules, and keeps its password";
        Err(CommandError::failed(format!("user {name:?} exists with other rules or logins; {remedy}")))
    }

    /// Narrows the user's rights before widening them, and sets the key last.
    fn put(&self, Account { name, secret, rules }: &Account, stale: &[Wanted]) -> Result<(), CommandError> {
        let user = format!("users/{}", encoded(name));
        let namespace = in_namespace(Some(&self.namespace));
        let wanted = Vec::from_iter(rules);
        let stale = Vec::from_iter(stale);
        let steps = [
            ("rules", &wanted, false),
            ("rules/remove", &stale, true),
            ("rules", &wanted, true),
            ("rules/remove", &stale, false),
        ];
        for (path, rules, allows) in steps {
            for rule in rules.iter().filter(|rule| (rule.effect == "allow") == allows) {
                let mut body = json!(rule);
                body["user"] = name.as_str().into();
                self.api.call(name, "POST", &format!("{path}?{namespace}"), Some(&body))?;
            }
        }
        self.api.call(name, "PUT", &user, Some(&json!({ "namespace": secret.as_ref().map(|_| &self.namespace) })))?;
        if let Some(secret) = secret {
            self.api.call(name, "PUT", &format!("{user}/keys/{KEY_NAME}"), Some(&json!({ "secret": secret })))?;
        }
        Ok(())
    }
}
