// SPDX-License-Identifier: Apache-2.0
//! `polylog trigger`, `webhook`, `schedule` and `inbound-webhook`. This file holds the verbs that they share.
//!
//! JSON: each command prints the answer of `/v1`. A change without an answer prints `{"done": [name]}`.

mod inbound;
mod schedule;
mod trigger;
mod webhook;

pub use inbound::InboundCommand;
pub use schedule::ScheduleCommand;
pub use trigger::TriggerCommand;
pub use webhook::WebhookCommand;

use super::dead_letters::Orders;
use super::flags::InNamespace;
use crate::now_ms;
use crate::outcome::{CommandError, NOT_FOUND};
use crate::terminal::output::{age, plain};
use crate::terminal::prompt::confirm;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use ops::admin::dead_letters::shapes::NewJob;
use ops::admin::events::Kind;
use ops::admin::events::shapes::DeliveryState;
use ops::text::counted;
use ops::text::query::encoded;
use serde_json::{Value, json};

/// The owner of a definition that the token in the data directory has saved.
const OPERATOR: &str = "the operator, with every right";

#[derive(Args, Debug)]
pub struct Named {
    /// The name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Pause {
    /// A note for other users
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    it: Named,
}

#[derive(Args, Debug)]
pub struct SetOwner {
    #[command(flatten)]
    it: Named,
    /// The new owner [default: you; without --login, the operator with every right]
    #[arg(value_name = "USER", help_heading = None)]
    owner: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short, help_heading = None)]
    yes: bool,
}

#[derive(Args, Debug)]
pub struct Delete {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    it: Named,
}

#[derive(Args, Debug)]
pub struct Redrive {
    /// The name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Include letters with three earlier redrives
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    orders: Orders,
}

impl Named {
    /// The error for a missing object suggests a similar name.
    fn call(&self, kind: Kind, method: &str, rest: &str, body: Option<Value>) -> Result<Value, CommandError> {
        let Named { name, place } = self;
        let noun = kind.to_string();
        match place.api.call(&format!("{noun} {name:?}"), method, &place.path(&noun, name, rest), body.as_ref()) {
            Err(error) if error.exit == NOT_FOUND && method != "PUT" => {
                Err(place.fetch(&noun, name).err().unwrap_or(error))
            }
            answer => answer,
        }
    }

    fn say(&self, verb: &str) -> Result<(), CommandError> {
        self.place.api.say(verb, std::slice::from_ref(&self.name))
    }

    fn resume(&self, kind: Kind) -> Result<(), CommandError> {
        self.call(kind, "POST", "/resume", Some(json!({}))).and_then(|_| self.say("resumed"))
    }
}

impl Pause {
    fn run(&self, kind: Kind) -> Result<(), CommandError> {
        self.it.call(kind, "POST", "/pause", Some(json!({ "reason": self.reason }))).and_then(|_| self.it.say("paused"))
    }
}

impl SetOwner {
    fn run(&self, kind: Kind) -> Result<(), CommandError> {
        if !self.yes {
            let found = self.it.call(kind, "GET", "", None)?;
            if let Some(reason) = found["reason"].as_str() {
                tell!("the {kind} does not run: {}", plain(reason));
            }
            let former = plain(found["owner"].as_str().unwrap_or("the operator"));
            let rights = self.owner.as_ref().map_or("your rights".to_owned(), |user| format!("the rights of {user}"));
            let waiting = counted(found["backlog"].as_u64().unwrap_or(0), "waiting event");
            let events = if kind.has_queues() { format!("{waiting} and all later ones") } else { "its events".into() };
            confirm(&format!("Let the {kind} of {former} send {events} with {rights}?"))?;
        }
        self.it.call(kind, "POST", "/owner", Some(json!({ "user": self.owner })))?;
        self.it.say("changed the owner")
    }
}

impl Delete {
    fn run(&self, kind: Kind) -> Result<(), CommandError> {
        if !self.yes && !kind.has_queues() {
            self.it.call(kind, "GET", "", None)?;
            confirm(&format!("Delete the {kind} {}?", plain(&self.it.name)))?;
        } else if !self.yes {
            self.it.call(kind, "GET", "", None)?;
            let path = |name: &String| self.it.place.path(&kind.to_string(), name, "");
            self.it.place.api.confirm_each(&format!("Delete the {kind}"), std::slice::from_ref(&self.it.name), path)?;
        }
        self.it.call(kind, "DELETE", "", None).and_then(|_| self.it.say("deleted"))
    }
}

impl Redrive {
    fn run(&self, kind: Kind) -> Result<(), CommandError> {
        let job = NewJob { force: Some(self.force), ..NewJob::default() };
        self.orders.run("Redrive", &format!("{kind}s/{}/redrive", encoded(&self.name)), job)
    }
}

fn state_text(state: DeliveryState, reason: Option<&str>) -> String {
    reason.map_or_else(|| state.as_str().to_owned(), |reason| format!("{}: {reason}", state.as_str()))
}

fn ago(at_ms: u64) -> String {
    format!("{} ago", age((now_ms() as u64).saturating_sub(at_ms)))
}

/// A count that deserves a line only above zero.
fn unless_zero(count: u64) -> String {
    if count == 0 { String::new() } else { count.to_string() }
}
