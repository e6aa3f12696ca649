// SPDX-License-Identifier: Apache-2.0
//! `polylog trigger`: creates, tests and controls triggers.

use super::{Delete, Named, OPERATOR, Pause, Redrive, SetOwner, ago, state_text, unless_zero};
use crate::commands::flags::InNamespace;
use crate::now_ms;
use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown, parse};
use crate::terminal::output::{Column, Output, details, plain};
use crate::terminal::prompt::confirm;
use clap::{Args, Subcommand};
use ops::admin::Fields;
use ops::admin::events::Kind;
use ops::admin::events::shapes::{DeliveryState, NewTrigger, TestedEvent, TestedEvents};
use ops::admin::events::shapes::{Trigger, TriggerTarget, TriggerTransform};
use ops::admin::messages::Payload;
use ops::text::counted;
use ops::text::moment::{read_time, write_rfc3339};
use serde_json::{Value, json};
use std::io::Read;

const KIND: Kind = Kind::Trigger;
const COLUMNS: &[Shown] = &[
    (Column::Text("NAME"), "name"),
    (Column::Text("STATE"), "state"),
    (Column::Text("TOPIC"), "topic"),
    (Column::Number("BACKLOG"), "backlog"),
    (Column::Number("MATCHED"), "matched"),
    (Column::Number("DEAD"), "dead_letters"),
    (Column::Text("TARGETS"), "targets"),
];

#[derive(Subcommand, Debug)]
pub enum TriggerCommand {
    /// Create a trigger, or change the given parts of a trigger
    Create(Create),
    /// List the triggers with their backlogs
    List(InNamespace),
    /// Show a trigger's pattern, targets and figures
    Show(Named),
    /// Show what a trigger would do with a sample or the newest records
    Test(Test),
    /// Stop reading the topic; the events wait there
    Pause(Pause),
    /// Continue where the trigger stopped
    Resume(Named),
    /// Choose the user with whose rights a trigger acts
    SetOwner(SetOwner),
    /// Send the matching events since a time once more
    Replay(Replay),
    /// Offer the dead letters to their targets again
    Redrive(Redrive),
    /// Delete a trigger with its dead letters
    Delete(Delete),
}

#[derive(Args, Debug)]
pub struct Create {
    /// The topic whose new records the trigger reads
    #[arg(long, short, value_name = "NAME")]
    topic: Option<String>,
    /// A pattern such as '{"type": ["order.paid"]}', or @FILE [default: every event]
    #[arg(long, value_name = "JSON", value_parser = read_object)]
    pattern: Option<Fields>,
    /// topic:NAME, queue:NAME, exchange:NAME[:KEY], webhook:NAME, or a target as JSON; up to five
    #[arg(long = "to", value_name = "TARGET")]
    targets: Vec<TriggerTarget>,
    /// Send only this part of each event, such as '$.data.order'
    #[arg(long, value_name = "PATH", group = "transform", requires = "targets")]
    path: Option<String>,
    /// Send this JSON in place of each event's data
    #[arg(long, value_name = "JSON", group = "transform", requires = "targets")]
    constant: Option<String>,
    /// Send this text, with each <name> of --value filled in
    #[arg(long, value_name = "TEXT", group = "transform", requires = "targets")]
    template: Option<String>,
    /// A name of the template with its path, such as 'id=$.data.id'
    #[arg(long = "value", value_name = "NAME=PATH", requires = "template", value_parser = read_named_path)]
    values: Vec<(String, String)>,
    /// Store nothing, and test the definition with the newest records
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    it: Named,
}

#[derive(Args, Debug)]
pub struct Test {
    /// A CloudEvent or a record's body, or @FILE; @- is standard input
    #[arg(long, value_name = "JSON", value_parser = read_object, conflicts_with = "count")]
    event: Option<Fields>,
    /// The number of the topic's newest records [default: 5]
    #[arg(long, value_name = "N")]
    count: Option<u32>,
    /// Try this pattern in place of the trigger's own
    #[arg(long, value_name = "JSON", value_parser = read_object)]
    pattern: Option<Fields>,
    #[command(flatten)]
    it: Named,
}

#[derive(Args, Debug)]
pub struct Replay {
    /// earliest, a time such as 2026-11-25T08:00:00Z, or an age such as 10m
    #[arg(long = "from", value_name = "TIME", value_parser = read_start)]
    from_ms: i64,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    it: Named,
}

impl TriggerCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            TriggerCommand::Create(create) => create.run(),
            TriggerCommand::List(place) => {
                let triggers: Vec<Trigger> = place.api.rows("triggers", &place.parameter())?;
                place.api.print(&json!({ "triggers": triggers }), &Vec::from_iter(triggers.iter().map(row)), COLUMNS)
            }
            TriggerCommand::Show(it) => show(&it.place.api, &parse(it.call(KIND, "GET", "", None)?)?),
            TriggerCommand::Test(Test { event, count, pattern, it }) => {
                warn(event.as_ref().and_then(sample_warning));
                warn(pattern.as_ref().and_then(pattern_warning));
                let body = json!({ "event": event, "count": count, "pattern": pattern });
                print_tested(&it.place.api, it.call(KIND, "POST", "/test", Some(body))?)
            }
            TriggerCommand::Pause(pause) => pause.run(KIND),
            TriggerCommand::Resume(it) => it.resume(KIND),
            TriggerCommand::SetOwner(change) => change.run(KIND),
            TriggerCommand::Replay(replay) => replay.run(),
            TriggerCommand::Redrive(redrive) => redrive.run(KIND),
            TriggerCommand::Delete(delete) => delete.run(KIND),
        }
    }
}

impl Create {
    fn run(&self) -> Result<(), CommandError> {
        warn(self.pattern.as_ref().and_then(pattern_warning));
        let transform = TriggerTransform {
            constant: self.constant.clone(),
            path: self.path.clone(),
            template: self.template.clone(),
            paths: self.template.as_ref().map(|_| self.values.iter().cloned().collect()),
            sns: None,
        };
        let transform = Some(transform).filter(|transform| *transform != TriggerTransform::default());
        let completed = |to: &TriggerTarget| TriggerTarget {
            transform: to.transform.clone().or_else(|| transform.clone()),
            ..to.clone()
        };
        let new = NewTrigger {
            topic: self.topic.clone(),
            pattern: self.pattern.clone(),
            targets: (!self.targets.is_empty()).then(|| self.targets.iter().map(completed).collect()),
            dry_run: Some(self.dry_run),
        };
        let saved = self.it.call(KIND, "PUT", "", Some(json!(new)))?;
        let api = &self.it.place.api;
        if self.dry_run {
            return print_tested(api, saved);
        }
        let verb = if saved["created"] == true { "created" } else { "changed" };
        api.report(&saved, std::iter::once(format!("{verb}: {}", self.it.name)))
    }
}

impl Replay {
    fn run(&self) -> Result<(), CommandError> {
        let Replay { from_ms, yes, it } = self;
        if !yes {
            it.call(KIND, "GET", "", None)?;
            let since = write_rfc3339(*from_ms).filter(|_| *from_ms > 0).unwrap_or("the topic's start".to_owned());
            confirm(&format!("Send the events of {} since {since} to its targets again?", plain(&it.name)))?;
        }
        let answer = it.call(KIND, "POST", "/replay", Some(json!({ "from_ms": from_ms })))?;
        let trigger: Trigger = parse(answer.clone())?;
        let waits = trigger.state != DeliveryState::Running;
        let note = waits.then(|| format!("{} wait until you resume the trigger", counted(trigger.replaying, "record")));
        it.place.api.report(&answer, std::iter::once(format!("replaying: {}", it.name)).chain(note))
    }
}

fn warn(warning: Option<String>) {
    if let Some(warning) = warning {
        tell!("warning: {}", plain(&warning));
    }
}

/// An incomplete CloudEvent is a valid body of a plain record, so the broker cannot refuse such a sample.
fn sample_warning(sample: &Fields) -> Option<String> {
    let resembles_event = ["specversion", "type", "data"].iter().any(|name| sample.contains_key(*name));
    let mut missing = vec!["specversion", "id", "source", "type"];
    missing.retain(|name| !sample.contains_key(*name));
    (resembles_event && !missing.is_empty())
        .then(|| format!("the sample lacks {}, so the whole sample is the data of a plain message", missing.join(", ")))
}

/// No event has a top-level field such as `ce-type`, because attributes have no such names. Only EventBridge and SNS
/// add fields of another form.
fn pattern_warning(pattern: &Fields) -> Option<String> {
    let is_possible = |name: &str| {
        ["$or", "detail-type", "MessageAttributes"].contains(&name)
            || name.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit())
    };
    let name = pattern.keys().find(|name| !is_possible(name.split('.').next().unwrap_or_default()))?;
    Some(format!("no event has the field {name}; an event has data, headers, and attributes such as type and source"))
}

/// Reads a JSON object from the argument, from `@FILE`, or from `@-`.
fn read_object(text: &str) -> Result<Fields, String> {
    let mut json = String::new();
    let read = match text.strip_prefix('@') {
        Some("-") => std::io::stdin().read_to_string(&mut json),
        Some(path) => std::fs::File::open(path).and_then(|mut file| file.read_to_string(&mut json)),
        None => text.as_bytes().read_to_string(&mut json),
    };
    read.map_err(|error| error.to_string())?;
    serde_json::from_str(&json).map_err(|error| format!("expected a JSON object: {error}"))
}

fn read_named_path(text: &str) -> Result<(String, String), String> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=PATH")?;
    Ok((name.to_owned(), path.to_owned()))
}

fn read_start(text: &str) -> Result<i64, String> {
    if text == "earliest" { Ok(0) } else { read_time(text, now_ms()) }
}

fn row(trigger: &Trigger) -> Value {
    let targets = trigger.targets.iter().map(|target| TriggerTarget { transform: None, ..target.clone() }.to_string());
    let mut row = json!(trigger);
    row["targets"] = targets.collect();
    row
}

fn show(api: &Api, trigger: &Trigger) -> Result<(), CommandError> {
    let mut lines = vec![
        ("trigger", trigger.name.clone()),
        ("state", state_text(trigger.state, trigger.reason.as_deref())),
        ("topic", trigger.topic.clone()),
        ("pattern", json!(trigger.pattern).to_string()),
    ];
    lines.extend(trigger.targets.iter().map(|target| ("target", target.to_string())));
    let error = trigger.last_error.as_ref().zip(trigger.last_error_ms);
    lines.extend([
        ("owner", trigger.owner.as_deref().unwrap_or(OPERATOR).to_owned()),
        ("backlog", trigger.backlog.map_or("unknown".to_owned(), |count| count.to_string())),
        ("replaying", unless_zero(trigger.replaying)),
        ("matched", trigger.matched.to_string()),
        ("last match", trigger.matched_at_ms.map(ago).unwrap_or_default()),
        ("delivered", trigger.delivered.to_string()),
        ("dead letters", trigger.dead_letters.to_string()),
        ("lost to retention", unless_zero(trigger.lost)),
        ("last error", error.map(|(error, at_ms)| format!("{error} ({})", ago(at_ms))).unwrap_or_default()),
    ]);
    Output::new(api.json).document_or_texts(trigger, std::iter::once(details(lines)))
}

fn print_tested(api: &Api, answer: Value) -> Result<(), CommandError> {
    let TestedEvents { events } = parse(answer.clone())?;
    if events.is_empty() && !api.json {
        tell!("the topic has no records; `trigger test --event` takes a sample");
    }
    Output::new(api.json).document_or_texts(&answer, events.iter().map(tested_text))
}

fn tested_text(tested: &TestedEvent) -> String {
    let text = |it: &Payload| plain(&it.data) + if (it.to_bytes().len() as u64) < it.bytes { "…" } else { "" };
    let place =
        tested.partition.zip(tested.offset).map(|(index, offset)| format!("partition {index}, offset {offset}"));
    let verdict = match &tested.error {
        Some(why) => format!("no verdict: {}", plain(why)),
        None => if tested.matched { "matches" } else { "does not match" }.to_owned(),
    };
    let mut lines = format!("{}: {verdict}\n  event: {}\n", place.as_deref().unwrap_or("sample"), text(&tested.event));
    for output in &tested.outputs {
        let failure = || format!("fails: {}", plain(output.error.as_deref().unwrap_or_default()));
        lines += &format!("  to {}: {}\n", plain(&output.target), output.data.as_ref().map_or_else(failure, text));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::{pattern_warning, read_object, sample_warning};

    #[test]
    fn half_an_event_and_an_impossible_field_get_a_warning() {
        let sample = |text| sample_warning(&read_object(text).unwrap());
        assert!(sample(r#"{"type":"a","id":"1"}"#).unwrap().contains("lacks specversion, source,"));
        assert_eq!(sample(r#"{"specversion":"1.0","id":"1","source":"/","type":"a"}"#), None);
        assert_eq!(sample(r#"{"id":1}"#), None);
        let pattern = |text| pattern_warning(&read_object(text).unwrap());
        assert!(pattern(r#"{"ce-type":["a"]}"#).unwrap().contains("ce-type"));
        assert_eq!(pattern(r#"{"type":["a"],"data.orderId":[1],"$or":[]}"#), None);
    }
}
