// SPDX-License-Identifier: Apache-2.0
//! The topics, queues, triggers and webhooks of the events scenario, and the form of its events.
//!
//! ```text
//! bus   -- all ------> topic out, queue whole       spin -- spin --> exchange back --> spin
//!       -- red ------> queue small, exchange x --> queue bound, webhook ordered
//!       -- blue -----> webhook plain, webhook silent
//!       -- replayed -> queue again                  loop -- loop --> webhook echo --reply--> loop
//! ```
//! Must not know: the guarantees (`judge.rs`).

use super::plan::{Colour, Options};
use kernel::Command;
use kernel::api::command::{DeclareTopic, Origin, TopicSettings};
use kernel::api::queue::{Bind, BindTo, DeclareExchange, DeclareQueue, ExchangeSettings, QueueSettings};
use kernel::ledger::queue::{Overflow, Settings};
use kernel::routing::{self, Arguments};
use model::TopicId;
use model::batch::NewRecord;
use service_events::definitions::{Destination, Sealed, Target, TransformText, Trigger, Webhook};
use service_events::requests::{Offsets, PutTrigger, PutWebhook, Request};
use std::sync::Arc;

pub const ORIGIN: Origin = Origin::of_head(9);
/// The timeout of the webhooks.
pub const TIMEOUT_MS: u64 = 800;

/// The first letter of its name makes a topic's id.
pub fn topic_id(name: &str) -> TopicId {
    TopicId([name.as_bytes()[0]; 16])
}

pub fn topics(options: &Options) -> [(&'static str, Command); 4] {
    let counts = [("bus", options.bus_partitions), ("out", options.out_partitions), ("spin", 1), ("loop", 1)];
    counts.map(|(name, partition_count)| {
        let topic = topic_id(name);
        let settings = TopicSettings::default();
        let declare = DeclareTopic { topic, name: name.into(), partition_count, settings, validate_only: false };
        (name, Command::DeclareTopic(declare))
    })
}

/// The commands that make the queues, the exchanges and their bindings.
pub fn routes() -> Vec<Command> {
    let queues = ["whole", "bound", "again", "drained"].map(|name| queue(name, QueueSettings::default()));
    let ends = [("x", "bound"), ("back", "spin")].into_iter().flat_map(|(exchange, destination)| {
        let id = TopicId([!exchange.as_bytes()[0]; 16]);
        let name = Arc::<str>::from(exchange);
        let settings = Some(Arc::new(ExchangeSettings::plain(routing::Kind::Fanout)));
        let declare = DeclareExchange { id, name: name.clone(), settings, by_policy: false, is_given: false };
        let destination = BindTo::Queue(destination.into());
        let bind = Bind { source: name, destination, key: Arc::from([]), arguments: Arguments::default() };
        [Command::DeclareExchange(declare), Command::Bind(bind)]
    });
    queues.into_iter().chain([small_queue()]).chain(ends).collect()
}

/// Declares the target that is often full, and sometimes missing.
pub fn small_queue() -> Command {
    let ledger = Arc::new(Settings { records_max: Some(4), overflow: Overflow::Reject, ..Settings::default() });
    queue("small", QueueSettings { ledger, ..QueueSettings::default() })
}

fn queue(name: &str, settings: QueueSettings) -> Command {
    Command::DeclareQueue(DeclareQueue { name: name.into(), settings: Some(Arc::new(settings)), by_policy: false })
}

pub fn webhooks(options: &Options) -> [Webhook; 4] {
    let webhook = |name: &str| Webhook {
        mode: options.mode,
        timeout_ms: TIMEOUT_MS,
        ..Webhook::new(name, &format!("https://example.com/{name}"))
    };
    [
        Webhook { is_ordered: true, ..webhook("ordered") },
        Webhook { in_flight_max: 4, ..webhook("plain") },
        Webhook { age_ms_max: 3_000, ..webhook("silent") },
        Webhook { reply_topic: Some("loop".into()), ..webhook("echo") },
    ]
}

pub fn triggers() -> [Trigger; 6] {
    let to = |to| Target { to, transform: None };
    let queue = |name: &str| to(Destination::Queue(name.into()));
    let webhook = |name: &str| to(Destination::Webhook(name.into()));
    let exchange = |name: &str| to(Destination::Exchange { name: name.into(), key: None });
    let only_data = Target { transform: Some(TransformText::Path("$.data".into())), ..exchange("x") };
    let trigger = |name: &str, topic: &str, pattern: &str, targets| Trigger {
        name: name.into(),
        topic: topic.into(),
        pattern: pattern.into(),
        targets,
    };
    let any = r#"{"source": ["sim"]}"#;
    [
        trigger("all", "bus", any, vec![to(Destination::Topic("out".into())), queue("whole")]),
        trigger("red", "bus", r#"{"type": ["Red"]}"#, vec![queue("small"), only_data, webhook("ordered")]),
        trigger("blue", "bus", r#"{"type": [{"prefix": "Bl"}]}"#, vec![webhook("plain"), webhook("silent")]),
        trigger("replayed", "bus", r#"{"data": {"n": [{"exists": true}]}}"#, vec![queue("again")]),
        trigger("spin", "spin", any, vec![exchange("back")]),
        trigger("loop", "loop", any, vec![webhook("echo")]),
    ]
}

pub fn put_webhook(webhook: Webhook) -> Command {
    let secret = Sealed("whsec_c2ltdWxhdGVkIHNlY3JldCBvZiAzMiBieXRlcyAuLi4=".into());
    PutWebhook { webhook, secret, replaces_secret: false, headers: None, may_change: true }.command()
}

/// A new trigger starts at the first record.
pub fn put_trigger(trigger: Trigger) -> Command {
    let ends = Offsets { topic: topic_id(&trigger.topic), offsets: Vec::new() };
    PutTrigger { trigger, ends, may_change: true }.command()
}

/// The data of the event with this number.
pub fn data(number: usize, padding_bytes: usize) -> String {
    format!(r#"{{"n":{number},"padding":"{}"}}"#, ".".repeat(padding_bytes))
}

/// Finds an event's number in its data, or in its structured form.
pub fn number_in(bytes: &[u8]) -> Result<usize, String> {
    let text = String::from_utf8_lossy(bytes);
    let digits = text.split_once(r#""n":"#).and_then(|(_, rest)| rest.split(',').next());
    digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| format!("a damaged event: {text}"))
}

/// A CloudEvent in binary mode.
pub fn event(number: usize, (key, colour): (u8, Colour), padding_bytes: usize, now_ms: u64) -> NewRecord {
    let headers = [
        ("ce_specversion", "1.0".to_owned()),
        ("ce_id", number.to_string()),
        ("ce_source", "sim".to_owned()),
        ("ce_type", format!("{colour:?}")),
        ("ce_partitionkey", key.to_string()),
        ("content-type", "application/json".to_owned()),
    ];
    NewRecord {
        timestamp_ms: now_ms as i64,
        key: Some(key.to_string().into()),
        value: Some(data(number, padding_bytes).into()),
        headers: headers.into_iter().map(|(name, value)| (name.into(), Some(value.into()))).collect(),
    }
}
