// SPDX-License-Identifier: Apache-2.0
//! `polylog message`: finds, shows and follows the messages of any protocol, and consumes none of them.

use super::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::{cell, parse};
use crate::terminal::interrupt;
use crate::terminal::output::{Column, Output, Progress, Table, details, plain};
use clap::{ArgGroup, Args, Subcommand};
use ops::admin::dead_letters::shapes::DeadLetter;
use ops::admin::inspect::{Matches, MessageAnswer, StoredMessage, Tailed};
use ops::admin::messages::{Encoding, Payload};
use ops::admin::schemas::Decoded;
use ops::admin::trace::Trace;
use ops::text::body;
use ops::text::counted;
use ops::text::moment::{read_time, write_rfc3339};
use ops::text::query::encoded;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const POLL: Duration = Duration::from_millis(500);
/// A quota or a full line of searches refuses a step. The command repeats that step this often, a second apart.
const RETRIES_MAX: u32 = 60;
const BAR_WIDTH: u64 = 24;
const LINE_BODY_BYTES_MAX: u32 = 1024;
const JSON_BODY_BYTES_MAX: u32 = 64 * 1024;

#[derive(Subcommand, Debug)]
pub enum MessageCommand {
    /// Search a topic or a queue, and print one line for each match, newest first
    Find(Find),
    /// Print one message with its headers and each group's status
    Show(Show),
    /// Print new messages until Ctrl-C, at most 100 in a second
    #[command(override_usage = "polylog message tail [OPTIONS] <--topic|--queue|--exchange|--filter>")]
    Tail(Tail),
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("source").required(true).args(["topic", "queue"]))]
pub struct Find {
    /// key:VALUE, id:VALUE, header.NAME:VALUE, $.PATH:VALUE, or plain text; all must match
    #[arg(value_name = "TERM")]
    terms: Vec<String>,
    #[command(flatten)]
    source: Stored,
    /// The earliest time, such as 2026-11-25T08:00:00Z, or an age such as 10m
    #[arg(long, value_name = "TIME", value_parser = read_moment)]
    since: Option<i64>,
    /// The latest time
    #[arg(long, value_name = "TIME", value_parser = read_moment)]
    until: Option<i64>,
    /// Read a queue or one partition forwards from this offset
    #[arg(long, value_name = "OFFSET")]
    from_offset: Option<u64>,
    /// Only the queue's messages in this state
    #[arg(long, value_name = "STATE", value_parser = ["ready", "delivered", "held"])]
    state: Option<String>,
    /// Stop after this many matches
    #[arg(long, short = 'n', value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("source").required(true).args(["topic", "queue"]))]
pub struct Show {
    /// The message's offset, as `message find` prints it
    offset: u64,
    #[command(flatten)]
    source: Stored,
    /// Print only the whole body, byte for byte
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("source").required(true).args(["topic", "queue", "exchange", "filter"]))]
pub struct Tail {
    #[command(flatten)]
    source: Stored,
    /// The exchange
    #[arg(long, value_name = "NAME")]
    exchange: Option<String>,
    /// The binding key for the exchange [default: #]
    #[arg(long, value_name = "KEY", requires = "exchange")]
    key: Option<String>,
    /// The MQTT topic filter
    #[arg(long, value_name = "FILTER")]
    filter: Option<String>,
    /// Begin with up to this many earlier messages of the topic or queue
    #[arg(long, value_name = "COUNT", default_value = "0", value_parser = clap::value_parser!(u32).range(..=100))]
    last: u32,
    /// Stop after this many messages
    #[arg(long, short = 'n', value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
struct Stored {
    /// The topic
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// One partition of the topic
    #[arg(long, short, value_name = "NUMBER", requires = "topic")]
    partition: Option<u32>,
    /// The queue
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
}

impl MessageCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            MessageCommand::Find(command) => command.run(),
            MessageCommand::Show(command) => command.run(),
            MessageCommand::Tail(command) => command.run(),
        }
    }
}

impl Stored {
    fn request(&self, place: &InNamespace) -> Value {
        let bytes_max = if place.api.json { JSON_BODY_BYTES_MAX } else { LINE_BODY_BYTES_MAX };
        json!({ "topic": self.topic, "partition": self.partition, "queue": self.queue, "value_bytes_max": bytes_max })
    }
}

impl Find {
    fn run(&self) -> Result<(), CommandError> {
        let mut request = self.source.request(&self.place);
        request["terms"] = json!(self.terms);
        request["from_offset"] = self.from_offset.into();
        request["state"] = json!(self.state);
        (request["since_ms"], request["until_ms"]) = (self.since.into(), self.until.into());
        let mut output = Output::new(self.place.api.json);
        let mut progress = Progress::new(true);
        let count_max = self.count.unwrap_or(u64::MAX);
        let mut count = 0;
        loop {
            request["limit"] = (count_max - count).min(1_000).into();
            let found: Matches = step(&self.place, "search", &request)?;
            if !found.messages.is_empty() || found.unreadable > 0 || found.cursor.is_none() {
                progress.end();
            }
            print(&mut output, &self.place, &found.messages)?;
            count += found.messages.len() as u64;
            if found.unreadable > 0 {
                tell!("skipped {} that cannot be decompressed", counted(found.unreadable, "record"));
            }
            match found.cursor {
                None if count == 0 => {
                    let text = format!("no match among {}", counted(found.total, "message"));
                    return Err(CommandError::new(crate::outcome::NOT_FOUND, text));
                }
                Some(cursor) if count < count_max => request["cursor"] = cursor.into(),
                _ => return Ok(()),
            }
            progress.show(|| {
                let share = found.searched as f64 / found.total.max(1) as f64;
                let bar = "#".repeat((share * BAR_WIDTH as f64) as usize);
                format!("[{bar:width$}] {:.0} %, matches: {count}", 100.0 * share, width = BAR_WIDTH as usize)
            });
        }
    }
}

impl Tail {
    fn run(&self) -> Result<(), CommandError> {
        interrupt::listen()?;
        let mut request = self.source.request(&self.place);
        (request["exchange"], request["key"]) = (json!(self.exchange), json!(self.key));
        (request["filter"], request["last"]) = (json!(self.filter), self.last.into());
        let mut output = Output::new(self.place.api.json);
        let mut left = self.count.unwrap_or(u64::MAX);
        while !interrupt::happened() {
            let mut polled: Tailed = step(&self.place, "tail", &request)?;
            if polled.skipped > 0 {
                tell!("skipped {}", counted(polled.skipped, "message"));
            }
            polled.messages.truncate(left.try_into().unwrap_or(usize::MAX));
            print(&mut output, &self.place, &polled.messages)?;
            left -= polled.messages.len() as u64;
            if left == 0 {
                break;
            }
            request["cursor"] = polled.cursor.into();
            std::thread::sleep(POLL);
        }
        Ok(())
    }
}

impl Show {
    fn run(&self) -> Result<(), CommandError> {
        let Show { offset, source, place, .. } = self;
        let whole = if self.raw { "&value_bytes_max=4294967295" } else { "" };
        let path = match (&source.topic, &source.queue) {
            (Some(topic), _) => {
                let path = place.path("topic", topic, &format!("/records/{offset}"));
                format!("{path}&partition={}", source.partition.unwrap_or(0))
            }
            (None, queue) => place.path("queue", queue.as_deref().unwrap_or_default(), &format!("/messages/{offset}")),
        };
        let answer: MessageAnswer = parse(place.api.call("the message", "GET", &(path + whole), None)?)?;
        let mut output = Output::new(place.api.json);
        if self.raw {
            output.bytes(&answer.message.value.map(|value| value.to_bytes()).unwrap_or_default())?;
            return output.flush();
        }
        let subject = match (&source.topic, &source.queue) {
            (Some(topic), _) => format!("topic={}&partition={}", encoded(topic), source.partition.unwrap_or(0)),
            (None, queue) => format!("queue={}", encoded(queue.as_deref().unwrap_or_default())),
        };
        let path = format!("trace?{subject}&offset={offset}&{}", place.parameter());
        // A lost shard 0 must not hide the message.
        let trace: Result<Trace, _> = place.api.call("the trace", "GET", &path, None).and_then(parse);
        let steps = match &trace {
            Ok(trace) if trace.steps.is_empty() && trace.gaps.is_empty() => String::new(),
            Ok(trace) => super::trace::timeline(trace),
            Err(error) => format!("the trace is missing: {}\n", plain(&error.text)),
        };
        let [position, event, properties, headers, groups, body] = describe(&answer);
        let mut document = json!(answer);
        document["trace"] = json!(trace.ok());
        let parts = [position, event, properties, headers, groups, steps, body];
        output.document_or_texts(&document, parts.into_iter().filter(|part| !part.is_empty()))
    }
}

fn read_moment(text: &str) -> Result<i64, String> {
    read_time(text, SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64)
}

/// A refused step keeps its cursor, so a repetition loses nothing.
fn step<T: DeserializeOwned>(place: &InNamespace, verb: &str, request: &Value) -> Result<T, CommandError> {
    let path = format!("{verb}?{}", place.parameter());
    let mut retries = 0;
    loop {
        match place.api.call(&format!("the {verb}"), "POST", &path, Some(request)) {
            Err(error) if error.text.contains("; try again") && retries < RETRIES_MAX && !interrupt::happened() => {
                retries += 1;
                std::thread::sleep(Duration::from_secs(1));
            }
            answer => return parse(answer?),
        }
    }
}

/// Prints place, time, key and body, separated by tabs.
fn print(output: &mut Output, place: &InNamespace, messages: &[StoredMessage]) -> Result<(), CommandError> {
    for message in messages {
        if place.api.json {
            output.line(message)?;
            continue;
        }
        let partition = message.partition.map(|partition| format!("{partition}:")).unwrap_or_default();
        let key = plain(&shown(message.key.as_ref()));
        let value = plain(&shown(message.value.as_ref()));
        output.text(&format!("{partition}{}\t{}\t{key}\t{value}\n", message.offset, time(message.timestamp_ms)))?;
    }
    output.flush()
}

fn shown(payload: Option<&Payload>) -> String {
    let Some(payload) = payload else { return "-".to_owned() };
    if let Some(decoded) = payload.decoded.as_ref().filter(|decoded| decoded.value().is_some()) {
        return format!("{}{}", payload.readable(), if decoded.truncated { "…" } else { "" });
    }
    let mark = if payload.encoding == Encoding::Base64 { "base64:" } else { "" };
    let cut = if payload.is_cut() { "…" } else { "" };
    format!("{mark}{}{cut}", payload.readable())
}

fn time(ms: i64) -> String {
    write_rfc3339(ms).unwrap_or_else(|| ms.to_string())
}

fn describe(answer: &MessageAnswer) -> [String; 6] {
    let message = &answer.message;
    let decoded = message.value.as_ref().and_then(|value| value.decoded.as_ref());
    let schema = |it: &Decoded| match (it.schema_id, &it.error) {
        (None, _) => String::new(),
        (Some(id), None) => format!("{}, id {id}", it.format),
        (Some(id), Some(why)) => format!("{}, id {id}; the body does not fit: {why}", it.format),
    };
    let death = |letter: &DeadLetter| format!("{}, {}", time(letter.died_at_ms as i64), letter.reason);
    let position = details([
        ("protocol", message.protocol.clone()),
        ("partition", message.partition.map(|number| number.to_string()).unwrap_or_default()),
        ("offset", message.offset.to_string()),
        ("time", time(message.timestamp_ms)),
        ("key", message.key.as_ref().map(|key| shown(Some(key))).unwrap_or_default()),
        ("id", message.id.clone().unwrap_or_default()),
        ("schema", decoded.map(schema).unwrap_or_default()),
        ("state", message.state.map(|state| cell(&json!(state))).unwrap_or_default()),
        (
            "held by",
            answer.lease_holder.as_ref().map(|it| format!("connection {}, {}", it.id, it.name)).unwrap_or_default(),
        ),
        ("died", answer.dead_letter.as_ref().map(death).unwrap_or_default()),
        ("due", message.due_at_ms.map(|ms| time(ms as i64)).unwrap_or_default()),
    ]);
    let pairs = |title, pairs: Vec<[String; 2]>| {
        let mut table = Table::new(&[Column::Text(title), Column::Text("VALUE")]);
        let is_empty = pairs.is_empty();
        pairs.into_iter().for_each(|pair| table.row(pair));
        if is_empty { String::new() } else { table.to_text() }
    };
    let properties = message.properties.iter().map(|(name, value)| [name.clone(), cell(value)]);
    let headers = message.headers.iter().map(|header| [header.name.clone(), shown(header.value.as_ref())]);
    let event = message.event.iter().flatten().map(|(name, value)| [name.clone(), cell(value)]);
    let event = pairs("EVENT ATTRIBUTE", event.collect());
    let mut groups = Table::new(&["GROUP", "PROTOCOL", "STATUS"].map(Column::Text));
    for group in &answer.groups {
        let letter = group.letter.as_ref().map(|it| format!(", see {} {}:{}", it.topic, it.partition, it.offset));
        let status = cell(&json!(group.status)) + &letter.unwrap_or_default();
        groups.row([group.group_id.clone(), group.protocol.clone(), status]);
    }
    let groups = if answer.groups.is_empty() { String::new() } else { groups.to_text() };
    let missing = if answer.groups_complete { "" } else { "some groups or their dead letters may be missing\n" };
    let bytes = message.value.as_ref().map(Payload::to_bytes).unwrap_or_default();
    let text = match decoded {
        Some(Decoded { json: Some(json), .. }) => body::show(json.as_bytes(), body::Form::Json),
        Some(Decoded { text: Some(text), .. }) => text.clone(),
        _ => body::show(&bytes, body::forms(&bytes).first().copied().unwrap_or(body::Form::Hex)),
    };
    let mut text: String = text.lines().map(|line| plain(line) + "\n").collect();
    let is_cut = |value: &&Payload| (bytes.len() as u64) < value.bytes || decoded.is_some_and(|it| it.truncated);
    if let Some(value) = message.value.as_ref().filter(is_cut) {
        text += &format!("(the start of {}; --raw prints all)\n", ops::text::bytes(value.bytes));
    }
    [
        position,
        event,
        pairs("PROPERTY", properties.collect()),
        pairs("HEADER", headers.collect()),
        groups + missing,
        text,
    ]
}
