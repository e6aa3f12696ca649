// SPDX-License-Identifier: Apache-2.0
//! `polylog trace`: shows who published, got and settled messages, and starts and stops the traces that need a start.

use super::flags::{InNamespace, InNamespaces};
use crate::outcome::CommandError;
use crate::remote::api::{Shown, parse, table, with_printed_names};
use crate::terminal::output::{Column, Output};
use clap::{Args, Subcommand};
use ops::admin::trace::{RunningTraces, Trace, TraceStep};
use ops::text::moment::{read_duration_ms, write_rfc3339};
use ops::text::query::encoded;
use serde_json::{Value, json};

const STEP_COLUMNS: &[Shown] = &[
    (Column::Text("TIME"), "time"),
    (Column::Text("EVENT"), "event"),
    (Column::Text("OBJECT"), "name"),
    (Column::Text("OFFSETS"), "offsets"),
    (Column::Text("PROTOCOL"), "by/protocol"),
    (Column::Text("USER"), "by/user"),
    (Column::Text("CLIENT"), "by/client"),
    (Column::Text("GROUP"), "by/group"),
    (Column::Text("QUEUE"), "by/queue"),
    (Column::Text("MESSAGE-ID"), "message_id"),
];
const RUNNING_COLUMNS: &[Shown] = &[
    (Column::Text("NAMESPACE"), "vhost"),
    (Column::Text("QUEUE"), "queue"),
    (Column::Text("CONNECTION"), "connection"),
    (Column::Text("UNTIL"), "until"),
];

#[derive(Subcommand, Debug)]
pub enum TraceCommand {
    /// Print the steps of one message, or the newest steps of a partition, a queue or a connection
    #[command(override_usage = "polylog trace show [OPTIONS] <--topic|--queue|--connection>")]
    Show {
        /// A topic; every topic is traced without a start
        #[arg(long, value_name = "NAME", group = "subject")]
        topic: Option<String>,
        /// The topic's partition
        #[arg(long, value_name = "NUMBER", default_value_t = 0, conflicts_with_all = ["queue", "connection"])]
        partition: u32,
        /// Only the message at this offset
        #[arg(long, value_name = "OFFSET")]
        offset: Option<u64>,
        /// Print at most this many steps, up to 1000
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: u32,
        #[command(flatten)]
        subject: Subject,
    },
    /// Trace a queue or a connection for a while
    Start {
        /// The duration, at most 1h
        #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = read_duration_ms)]
        duration_ms: i64,
        #[command(flatten)]
        subject: Subject,
    },
    /// End the trace of a queue or a connection; its steps stay
    Stop(Subject),
    /// List the running traces of queues and connections
    List(InNamespaces),
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("subject").required(true))]
pub struct Subject {
    /// A queue
    #[arg(long, value_name = "NAME", group = "subject")]
    queue: Option<String>,
    /// An id from `connection list`
    #[arg(long, value_name = "ID", group = "subject")]
    connection: Option<u64>,
    #[command(flatten)]
    place: InNamespace,
}

impl Subject {
    /// The subject in words, and the query that selects the subject.
    fn named(&self) -> (String, String) {
        let (noun, name) = match &self.queue {
            Some(queue) => ("queue", queue.clone()),
            None => ("connection", self.connection.unwrap_or_default().to_string()),
        };
        (format!("{noun} {name}"), format!("{noun}={}&{}", encoded(&name), self.place.parameter()))
    }
}

impl TraceCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            TraceCommand::Show { topic, partition, offset, limit, subject } => {
                let of_topic = |topic: &String| {
                    let query = format!("topic={}&partition={partition}&{}", encoded(topic), subject.place.parameter());
                    (format!("topic {topic}"), query)
                };
                let (name, query) = topic.as_ref().map_or_else(|| subject.named(), of_topic);
                let offset = offset.map(|offset| format!("&offset={offset}")).unwrap_or_default();
                let api = &subject.place.api;
                let trace: Trace =
                    parse(api.call(&name, "GET", &format!("trace?{query}&limit={limit}{offset}"), None)?)?;
                let mut output = Output::new(api.json);
                if api.json {
                    output.document(&trace)?
                } else {
                    output.text(&timeline(&trace))?
                }
                output.flush()
            }
            TraceCommand::Start { duration_ms, subject } => {
                let (name, query) = subject.named();
                let body = json!({ "duration_ms": duration_ms });
                let started = subject.place.api.call(&name, "POST", &format!("traces?{query}"), Some(&body))?;
                let line = format!("tracing {name} until {}", time(started["until_ms"].as_u64().unwrap_or(0)));
                subject.place.api.report(&with_printed_names(started), [line].into_iter())
            }
            TraceCommand::Stop(subject) => {
                let (name, query) = subject.named();
                subject.place.api.call(&name, "DELETE", &format!("traces?{query}"), None)?;
                subject.place.api.say("stopped", &[name])
            }
            TraceCommand::List(place) => {
                let path = format!("traces?{}", place.parameter());
                let RunningTraces { traces } = parse(place.api.call("the traces", "GET", &path, None)?)?;
                let printed: Vec<Value> = traces.iter().map(|trace| with_printed_names(json!(trace))).collect();
                let mut rows = printed.clone();
                rows.iter_mut().zip(&traces).for_each(|(row, trace)| row["until"] = time(trace.until_ms).into());
                place.api.print(&json!({ "traces": printed }), &rows, RUNNING_COLUMNS)
            }
        }
    }
}

/// The table of the steps, and a line for each reason why steps may be missing.
pub(super) fn timeline(trace: &Trace) -> String {
    let mut text = table(&trace.steps.iter().map(table_row).collect::<Vec<_>>(), STEP_COLUMNS);
    for gap in &trace.gaps {
        text += &format!("gap: node {} dropped steps from {} to {}\n", gap.node, time(gap.from_ms), time(gap.until_ms));
    }
    if !trace.is_complete {
        text += "older steps are left out\n";
    }
    if !trace.is_enabled {
        text += "the setting trace.enabled is off\n";
    }
    text
}

fn table_row(step: &TraceStep) -> Value {
    let mut row = json!(step);
    let first = step.offset;
    let last = step.offset + step.count.saturating_sub(1);
    row["time"] = time(step.at_ms).into();
    row["offsets"] = if first == last { first.to_string() } else { format!("{first}-{last}") }.into();
    row
}

fn time(at_ms: u64) -> String {
    write_rfc3339(at_ms as i64).unwrap_or_default()
}
