// SPDX-License-Identifier: Apache-2.0
//! A sample request for every verb that the broker serves, and one client that sends them in any protocol.
//!
//! Owns: the table in `requests.txt`, and the users who send its requests.
//! Must not know: the manner of an attack. `torture flood-table` supplies the manners.
//!
//! - `template.rs` expands a row to its smallest or its largest form.
//! - `encoding.rs` turns that text into the bytes of a protocol.
//! - `client.rs` writes those bytes at any pace, and `answers.rs` reads the answers.
//!
//! `polylog/tests/it/node/samples.rs` compares the table with the heads' own tables.

mod answers;
mod client;
mod encoding;
mod template;

pub use answers::Answer;
pub use client::Client;
pub use encoding::Request;
pub use template::{Size, Template};

use crate::http;
use serde_json::json;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

/// The access key of every user. A key is much cheaper to check than a password.
const SECRET: &str = "sample-secret";
const SETUP_TIME_MAX: Duration = Duration::from_secs(120);

/// The user of the samples. That user may use only the names that begin with its own name.
pub const OWNER: &str = "own";

/// A protocol as it appears on a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    Kafka,
    Amqp,
    Remoting,
    Grpc,
    Mqtt,
    /// The HTTP head: the plain API and SQS.
    Web,
    Http,
}

impl Wire {
    pub const ALL: [Wire; 7] = [Wire::Kafka, Wire::Amqp, Wire::Remoting, Wire::Grpc, Wire::Mqtt, Wire::Web, Wire::Http];

    pub fn name(self) -> &'static str {
        match self {
            Wire::Kafka => "kafka",
            Wire::Amqp => "amqp",
            Wire::Remoting => "remoting",
            Wire::Grpc => "grpc",
            Wire::Mqtt => "mqtt",
            Wire::Web => "web",
            Wire::Http => "http",
        }
    }

    fn named(name: &str) -> Wire {
        Wire::ALL.into_iter().find(|wire| wire.name() == name).unwrap_or_else(|| panic!("no protocol {name:?}"))
    }
}

/// A broker's listeners.
#[derive(Clone, Copy, Debug)]
pub struct Listeners {
    pub kafka: SocketAddr,
    pub amqp: SocketAddr,
    pub rocketmq: SocketAddr,
    pub mqtt: SocketAddr,
    pub web: SocketAddr,
    pub http: SocketAddr,
}

impl Listeners {
    fn of(&self, wire: Wire) -> SocketAddr {
        match wire {
            Wire::Kafka => self.kafka,
            Wire::Amqp => self.amqp,
            Wire::Remoting | Wire::Grpc => self.rocketmq,
            Wire::Mqtt => self.mqtt,
            Wire::Web => self.web,
            Wire::Http => self.http,
        }
    }

    /// Creates a user with the tag `management`, and with rights on the names and keys that begin with `user`.
    pub fn add_user(&self, user: &str) -> io::Result<()> {
        let administer =
            |request: &str, body: serde_json::Value| http::call(Some(self.http), request, &body.to_string());
        let mut account = json!({ "tags": ["management"] });
        if user == OWNER {
            // The console takes no access key.
            account["password"] = "sample-password".into();
        }
        administer(&format!("PUT /v1/users/{user}"), account)?;
        administer(&format!("PUT /v1/users/{user}/keys/k"), json!({ "secret": SECRET }))?;
        let keys = format!("{user}.#");
        for mut rule in [
            json!({ "action": "all", "resource": "topic", "prefix": user }),
            json!({ "action": "all", "resource": "topic", "prefix": format!("trigger.{user}") }),
            json!({ "action": "all", "resource": "topic", "prefix": format!("webhook.{user}") }),
            json!({ "action": "all", "resource": "topic", "prefix": format!("schedule.{user}") }),
            json!({ "action": "all", "resource": "topic", "prefix": format!("inbound-webhook.{user}") }),
            json!({ "action": "all", "resource": "topic", "prefix": format!("sns.{user}") }),
            json!({ "action": "all", "resource": "topic", "prefix": format!("trigger.sns.{user}") }),
            json!({ "action": "all", "resource": "topic", "prefix": format!("events.{user}") }),
            json!({ "action": "all", "resource": "group", "prefix": user }),
            json!({ "action": "read", "resource": "topic", "name": "amq.topic", "keys": keys }),
            json!({ "action": "write", "resource": "topic", "name": "amq.topic", "keys": keys }),
        ] {
            (rule["user"], rule["effect"]) = (user.into(), "allow".into());
            administer("POST /v1/rules", rule)?;
        }
        Ok(())
    }
}

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub wire: Wire,
    /// The verb in the head's own words. A colon and a word may follow, to tell several samples of one verb apart.
    pub name: &'static str,
    /// The sample belongs to the login, so the client sends the sample in place of its own login.
    pub is_login: bool,
    pub text: &'static str,
}

impl Sample {
    pub fn verb(&self) -> &'static str {
        self.name.split_once(':').map_or(self.name, |(verb, _)| verb)
    }
}

/// Samples that can run together, because none deletes an object of another.
#[derive(Clone, Debug)]
pub struct Section {
    pub name: &'static str,
    /// The names of the objects that the samples need, for [`Objects::create`].
    pub given: &'static str,
    pub samples: Vec<Sample>,
}

fn rows() -> impl Iterator<Item = Vec<&'static str>> {
    let lines = include_str!("requests.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split(" | ").map(str::trim).collect())
}

/// Reads the table.
///
/// # Panics
/// A row is malformed.
pub fn sections() -> Vec<Section> {
    let mut sections = Vec::new();
    let mut wire = Wire::Kafka;
    for row in rows() {
        match row[..] {
            ["given", ..] => {}
            ["section", name, protocol, given] => {
                wire = Wire::named(protocol);
                sections.push(Section { name, given, samples: Vec::new() });
            }
            [name, ref flags @ .., text] => {
                let sample = Sample { wire, name, is_login: flags == ["login"], text };
                sections.last_mut().expect("a section precedes the first sample").samples.push(sample);
            }
            _ => panic!("a row has one column: {row:?}"),
        }
    }
    sections
}

/// The objects that samples act on. Some objects last only as long as this value keeps their connections open.
#[derive(Default)]
pub struct Objects {
    /// RocketMQ's id of the last message that a row has sent.
    message_id: String,
    /// The owner's login to the console, and the token of its forms.
    cookie: String,
    form_token: String,
    connections: Vec<Client>,
}

impl Objects {
    /// Runs the rows `given` with these space-separated names, as [`OWNER`].
    ///
    /// # Errors
    /// The broker refused a row.
    pub fn create(listeners: &Listeners, names: &str, size: Size) -> io::Result<Objects> {
        let mut objects = Objects::default();
        for row in rows() {
            let ["given", name, wire, text] = row[..] else { continue };
            if names.split(' ').any(|wanted| wanted == name) {
                let made = objects.add(listeners, Wire::named(wire), text, size);
                made.map_err(|error| io::Error::other(format!("given {name}: {text}: {error}")))?;
            }
        }
        Ok(objects)
    }

    fn add(&mut self, listeners: &Listeners, wire: Wire, text: &str, size: Size) -> io::Result<()> {
        let deadline = Instant::now() + SETUP_TIME_MAX;
        let mut client = Client::log_in(listeners, wire, Ipv4Addr::new(127, 0, 2, 1), OWNER, deadline)?;
        let answer = client.call(&self.template(wire, text).request(Some(OWNER), size, 0), deadline)?;
        let words = String::from_utf8_lossy(&answer.bytes);
        let between = |start, end| Some(words.split_once(start)?.1.split_once(end)?.0.to_owned());
        if let Some(token) = between(r#"name="token" value=""#, '"') {
            self.form_token = token;
        }
        if let Some(cookie) = between("set-cookie: ", ';') {
            self.cookie = cookie;
            return Ok(());
        }
        let answer = answer.served()?;
        if let Some(id) = answer.message_id() {
            self.message_id = id;
        }
        self.connections.push(client);
        Ok(())
    }

    /// Fills in `$m`, the id of the stored message, and `$p`, that message's physical offset.
    /// `$c` is the header with the console's cookie, `$f` the header of a form, and `$t` the token of a form.
    pub fn template(&self, wire: Wire, text: &str) -> Template {
        let offset = self.message_id.get(16..).and_then(|hex| u64::from_str_radix(hex, 16).ok()).unwrap_or(0);
        let text = text.replace("$c", &format!("Cookie:{}", self.cookie)).replace("$t", &self.form_token);
        let text = text.replace("$f", "Content-Type:application/x-www-form-urlencoded");
        Template::new(wire, &text.replace("$m", &self.message_id).replace("$p", &offset.to_string()))
    }
}
