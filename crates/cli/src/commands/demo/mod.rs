// SPDX-License-Identifier: Apache-2.0
//! `polylog demo` runs a small shop against a broker, so that the console has something to show.
//!
//! Owns: the shop's objects, and the way to the broker's listeners. Must not know: the messages (`shop.rs`).
//! Invariant: every object has a name that starts with `demo`, and a limit on its size.
//! A second run reuses the objects.
//!
//! JSON: `{console, objects: [{kind, name, story}]}`, or `{done: [names]}` after `--remove`.

mod cluster;
mod reader;
mod schemas;
mod services;
mod shop;
mod stock;

use crate::outcome::{CommandError, NOT_FOUND};
use crate::remote::api::{Api, NodeFlags, parse};
use crate::terminal::interrupt;
use clap::Args;
use ops::api::shapes::NodeAnswer;
use reader::Reader;
use serde_json::{Value, json};
use shop::Shop;
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;

const ORDERS: &str = "demo.orders";
const ORDERS_SUBJECT: &str = "demo.orders-value";
const SHIPMENTS: &str = "demo.shipments";
const SHIPMENTS_SUBJECT: &str = "demo.shipments-value";
const EVENTS: &str = "demo.events";
const PAYMENTS: &str = "demo.payments";
const DEAD_PAYMENTS: &str = "demo.payments.dead";
const EMAILS: &str = "demo.emails";
const READINGS: &str = "demo.readings";
const INVOICES: &str = "demo.invoices";
const STOCK: &str = "demo-stock";
const NOTICES: &str = "demo.notices";
const BIG_ORDERS: &str = "demo-big-orders";
const STOCKTAKING: &str = "demo-stocktaking";
const GITHUB: &str = "demo-github";
const COURIER: &str = "demo-courier";
const HEAD_OFFICE: &str = "demo-head-office";
const BILLING: &str = "demo-billing";
const ANALYTICS: &str = "demo-analytics";
/// The shop writes about 40 orders a second.
const ANALYTICS_ORDERS_PER_SECOND: usize = 25;

/// Kind, name and story.
const OBJECTS: [(&str, &str, &str); 19] = [
    ("topic", ORDERS, "orders arrive through Kafka"),
    ("subject", ORDERS_SUBJECT, "is their JSON Schema"),
    ("topic", SHIPMENTS, "shipments are Avro, which the console decodes"),
    ("subject", SHIPMENTS_SUBJECT, "is their schema, in two versions"),
    ("group", BILLING, "keeps up with the orders"),
    ("group", ANALYTICS, "is too slow, so its lag grows"),
    ("exchange", EVENTS, "payments and emails arrive through AMQP"),
    ("queue", PAYMENTS, "its worker rejects some payments"),
    ("queue", DEAD_PAYMENTS, "holds those dead letters"),
    ("queue", EMAILS, "has no consumer, so its backlog grows"),
    ("queue", READINGS, "fridges report through MQTT"),
    ("topic", STOCK, "the warehouse reports through RocketMQ"),
    ("topic", INVOICES, "invoices arrive in transactions"),
    ("topic", NOTICES, "collects the shop's events"),
    ("trigger", BIG_ORDERS, "copies the largest orders there"),
    ("schedule", STOCKTAKING, "adds an event each minute"),
    ("inbound-webhook", GITHUB, "would add signed events of GitHub"),
    ("webhook", COURIER, "is paused, because its address is invented"),
    ("link", HEAD_OFFICE, "is paused for the same reason, and so falls behind"),
];

#[derive(Args, Debug)]
pub struct Demo {
    /// Delete the shop's objects, and run nothing
    #[arg(long)]
    remove: bool,
    /// Start a replicated cluster of 3 or 5 nodes for the shop, with data that ends with the command
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["remove", "json"])]
    nodes: Option<u16>,
    /// The loopback address of that cluster
    #[arg(long, value_name = "IP", default_value = "127.0.0.1", requires = "nodes", hide = true)]
    host: Ipv4Addr,
    #[command(flatten)]
    parent: crate::Parent,
    #[command(flatten)]
    flags: NodeFlags,
}

impl Demo {
    pub fn run(&self) -> Result<(), CommandError> {
        self.parent.follow()?;
        if let Some(count) = self.nodes {
            return cluster::run(count, self.host, &self.flags);
        }
        let (api, _) = self.flags.connect()?;
        // The shop settles and removes only its own invented messages.
        crate::terminal::prompt::set_confirmed();
        if self.remove {
            return remove(&api);
        }
        interrupt::listen().map_err(|why| CommandError::failed(format!("cannot listen for signals: {why}")))?;
        let node: NodeAnswer = parse(api.call("node", "GET", "node", None)?)?;
        let clients = self.flags.clients(&api, node.listeners)?;
        declare(&api)?;
        services::declare(&api)?;
        let mut shop = Shop::open(&api, &clients)?;
        let readers = [
            Reader::new(clients.kafka()?, BILLING, usize::MAX),
            Reader::new(clients.kafka()?, ANALYTICS, ANALYTICS_ORDERS_PER_SECOND),
        ];
        announce(&api)?;
        // The first failure stops the other parts too.
        let stop = |outcome: Result<(), CommandError>| {
            interrupt::flag().store(true, Ordering::Relaxed);
            outcome
        };
        std::thread::scope(|threads| {
            let readers = readers.map(|reader| threads.spawn(move || stop(reader.run())));
            let outcome = stop(shop.run());
            readers.into_iter().map(|reader| reader.join().expect("a reader does not panic")).fold(outcome, Result::and)
        })?;
        tell!("The shop has closed. `polylog demo --remove` deletes its objects.");
        Ok(())
    }
}

fn declare(api: &Api) -> Result<(), CommandError> {
    let send = |method, path: String, body: Value| api.call(&path, method, &path, Some(&body)).map(drop);
    for (topic, partition_count) in [(ORDERS, 3), (SHIPMENTS, 1), (STOCK, 1), (INVOICES, 1), (NOTICES, 1)] {
        if api.find::<Value>(topic, &format!("topics/{topic}"))?.is_none() {
            let settings = json!({ "retention.ms": "86400000", "retention.bytes": "8388608" });
            send(
                "PUT",
                format!("topics/{topic}"),
                json!({ "partition_count": partition_count, "settings": settings }),
            )?;
        }
    }
    send("PUT", format!("exchanges/{EVENTS}"), json!({ "type": "topic" }))?;
    let to_dead_letters = json!({
        "x-max-length": 10_000,
        "x-dead-letter-exchange": EVENTS,
        "x-dead-letter-routing-key": "dead.payment",
    });
    for (queue, arguments, exchange, key) in [
        (PAYMENTS, to_dead_letters, EVENTS, "payment.*"),
        (DEAD_PAYMENTS, json!({ "x-max-length": 1_000 }), EVENTS, "dead.#"),
        (EMAILS, json!({ "x-max-length": 10_000 }), EVENTS, "email.*"),
        (READINGS, json!({ "x-max-length": 1_000 }), "amq.topic", "demo.fridges.*"),
    ] {
        send("PUT", format!("queues/{queue}"), json!({ "arguments": arguments }))?;
        send("POST", format!("exchanges/{exchange}/bindings"), json!({ "destination": queue, "key": key }))?;
    }
    Ok(())
}

fn announce(api: &Api) -> Result<(), CommandError> {
    let console = format!("{}/console", api.address()?);
    let objects = OBJECTS.map(|(kind, name, story)| json!({ "kind": kind, "name": name, "story": story }));
    let rows = OBJECTS.map(|(kind, name, story)| format!("  {kind:15}  {name:20}  {story}"));
    let lines = ["A small shop is open:".to_owned(), String::new()].into_iter().chain(rows);
    let last = [String::new(), format!("Watch the shop at {console}. Ctrl-C closes the shop.")];
    api.report(&json!({ "console": console, "objects": objects }), lines.chain(last))
}

/// Deletes the groups before their topic, because a group without offsets may vanish by itself.
fn remove(api: &Api) -> Result<(), CommandError> {
    services::remove(api)?;
    let mut deleted = Vec::new();
    for (kind, name, _) in OBJECTS.into_iter().rev() {
        // The link has never caught up.
        let force = if kind == "link" { "?force=true" } else { "" };
        match api.call(&format!("{kind} {name:?}"), "DELETE", &format!("{kind}s/{name}{force}"), None) {
            Ok(_) if kind == "subject" => {
                api.call(name, "DELETE", &format!("subjects/{name}?permanent=true"), None)?;
                deleted.push(name.to_owned());
            }
            Ok(_) => deleted.push(name.to_owned()),
            Err(CommandError { exit: NOT_FOUND, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    api.say("deleted", &deleted)
}
