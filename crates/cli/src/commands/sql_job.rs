// SPDX-License-Identifier: Apache-2.0
//! `polylog sql-job` and `polylog topic table`: show and steer the jobs of SQL, and the jobs that keep tables.

use super::flags::InNamespace;
use crate::now_ms;
use crate::outcome::CommandError;
use crate::remote::api::{Api, Shown, parse};
use crate::terminal::output::{Column, Output, age, details, plain};
use crate::terminal::prompt::confirm;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use ops::admin::sql_jobs::{duckdb_line, errors_topic, noun, pyiceberg_line, state_word};
use ops::text::bytes;
use ops::text::moment::write_rfc3339;
use ops::text::query::encoded;
use serde_json::{Value, json};
use sql_api::job::{Kind, Object, State, Status};

const JOBS: &[Shown] = &[
    (Column::Text("NAME"), "name"),
    (Column::Text("KIND"), "kind"),
    (Column::Text("STATE"), "state"),
    (Column::Number("LAG"), "lag"),
    (Column::Text("WATERMARK"), "watermark"),
    (Column::Number("SIZE"), "size"),
    (Column::Number("LATE"), "late"),
    (Column::Number("BAD"), "bad"),
    (Column::Text("REASON"), "reason"),
];
const WORKERS: &[Shown] = &[
    (Column::Text("NAME"), "name"),
    (Column::Text("ALIVE"), "alive"),
    (Column::Number("JOBS"), "job_count"),
    (Column::Number("LIMIT"), "jobs_max"),
    (Column::Text("TABLES"), "keeps_tables"),
    (Column::Text("SANDBOX"), "sandboxed"),
];

#[derive(Subcommand, Debug)]
pub enum SqlJobCommand {
    /// List sinks, views and tables with their states
    List(InNamespace),
    /// Show a job's figures and statement
    Show(Named),
    /// Stop a job, and keep its state
    Pause(Named),
    /// Continue a paused or failed job
    Resume(Named),
    /// Discard a job's state, and read its inputs again
    Replay(Confirmed),
    /// Remove a job and its state; its output stays
    Drop(Confirmed),
    /// List the workers that run jobs
    Workers(Api),
}

#[derive(Subcommand, Debug)]
pub enum TableCommand {
    /// Write the topic to a table, from its first offset
    Enable(Enable),
    /// Stop writing the table; its files stay
    Disable(Topic),
    /// Show the table's state, and how to read the table
    Show(Topic),
    /// Stop writing the table for now
    Pause(Topic),
    /// Continue a paused or failed table
    Resume(Topic),
}

#[derive(Args, Debug)]
pub struct Named {
    /// A sink or a view
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Confirmed {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    job: Named,
}

#[derive(Args, Debug)]
pub struct Topic {
    /// The topic
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    topic: String,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Enable {
    /// With the data directory's token: the user who owns the job
    #[arg(long = "as", value_name = "USER")]
    owner: Option<String>,
    #[command(flatten)]
    table: Topic,
}

impl SqlJobCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            SqlJobCommand::List(place) => {
                let mut jobs: Vec<Object> = place.api.rows("sql/objects", &place.parameter())?;
                jobs.retain(|job| job.state.is_some());
                place.api.print(&json!({ "jobs": jobs }), &jobs.iter().map(row).collect::<Vec<_>>(), JOBS)
            }
            SqlJobCommand::Show(job) => show(&job.place.api, &parse(job.call("GET", "")?)?),
            SqlJobCommand::Pause(job) => report(&job.place.api, "paused", job.call("POST", "/pause")?),
            SqlJobCommand::Resume(job) => report(&job.place.api, "resumed", job.call("POST", "/resume")?),
            SqlJobCommand::Replay(Confirmed { yes, job }) => {
                job.confirm(*yes, "Discard the state of", "and write its output again")?;
                report(&job.place.api, "replaying", job.call("POST", "/replay")?)
            }
            SqlJobCommand::Drop(Confirmed { yes, job }) => {
                job.confirm(*yes, "Drop", "with its state")?;
                job.call("DELETE", "")?;
                job.place.api.say("dropped", std::slice::from_ref(&job.name))
            }
            SqlJobCommand::Workers(api) => api.list("sql/workers", "", WORKERS),
        }
    }
}

impl TableCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            TableCommand::Enable(Enable { owner, table }) => {
                let owner = owner.as_ref().map(|owner| format!("&owner={}", encoded(owner))).unwrap_or_default();
                report(&table.place.api, "enabled", table.call("PUT", "", &owner)?)
            }
            TableCommand::Disable(table) => {
                let location = parse::<Object>(table.call("GET", "", "")?)?.definition.plan;
                table.call("DELETE", "", "")?;
                let lines = [format!("disabled: {}", table.topic), format!("the table's files stay in {location}")];
                table.place.api.report(&json!({ "done": [table.topic], "location": location }), lines.into_iter())
            }
            TableCommand::Show(table) => show(&table.place.api, &parse(table.call("GET", "", "")?)?),
            TableCommand::Pause(table) => report(&table.place.api, "paused", table.call("POST", "/pause", "")?),
            TableCommand::Resume(table) => report(&table.place.api, "resumed", table.call("POST", "/resume", "")?),
        }
    }
}

impl Named {
    fn call(&self, method: &str, rest: &str) -> Result<Value, CommandError> {
        let path = self.place.path("sql/object", &self.name, rest);
        self.place.api.call(&format!("job {:?}", self.name), method, &path, (method == "POST").then_some(&json!({})))
    }

    /// Asks only about a job that exists.
    fn confirm(&self, is_confirmed: bool, before: &str, after: &str) -> Result<(), CommandError> {
        if is_confirmed {
            return Ok(());
        }
        self.call("GET", "")?;
        confirm(&format!("{before} {} {after}?", plain(&self.name)))
    }
}

impl Topic {
    fn call(&self, method: &str, rest: &str, parameters: &str) -> Result<Value, CommandError> {
        let path = self.place.path("topic", &self.topic, &format!("/table{rest}")) + parameters;
        let body = matches!(method, "PUT" | "POST").then(|| json!({}));
        self.place.api.call(&format!("table {:?}", self.topic), method, &path, body.as_ref())
    }
}

/// Reports a change, with the reason if the job cannot run yet.
fn report(api: &Api, verb: &str, answer: Value) -> Result<(), CommandError> {
    let job: Object = parse(answer.clone())?;
    let reason = job.reason.filter(|_| matches!(job.state, Some(State::Waiting | State::Failed)));
    api.report(&answer, [format!("{verb}: {}", job.name)].into_iter().chain(reason))
}

fn row(job: &Object) -> Value {
    let status = job.status.as_ref();
    json!({
        "name": job.name,
        "kind": noun(job.definition.kind),
        "state": job.state,
        "lag": status.map(|it| it.lag),
        "watermark": status.and_then(|it| write_rfc3339(it.watermark_ms?)),
        "size": status.map(|it| bytes(it.state_bytes)),
        "late": status.map(|it| it.late_records),
        "bad": status.map(|it| it.bad_records),
        "reason": job.reason.as_ref().filter(|_| job.state != Some(State::Running)),
    })
}

fn show(api: &Api, job: &Object) -> Result<(), CommandError> {
    let definition = &job.definition;
    let kind = job.definition.kind;
    let stat = |show: fn(&Status) -> Option<String>| job.status.as_ref().and_then(show).unwrap_or_default();
    let mut lines = vec![
        (noun(kind), job.name.clone()),
        ("state", job.state.map(state_word).unwrap_or_default().to_owned()),
        (
            if job.state == Some(State::Running) { "last restart" } else { "reason" },
            job.reason.clone().unwrap_or_default(),
        ),
        ("note", stat(|it| it.note.clone())),
        ("owner", job.owner.clone()),
        ("worker", job.worker.clone().unwrap_or_default()),
        ("restarts", job.state.map(|_| job.restarts.to_string()).unwrap_or_default()),
        ("lag", stat(|it| Some(it.lag.to_string()))),
        ("watermark", stat(|it| write_rfc3339(it.watermark_ms?))),
        (
            "last commit",
            stat(|it| Some(format!("{} ago", age(now_ms().saturating_sub(it.committed_at_ms?).max(0) as u64)))),
        ),
        (if kind == Kind::Table { "size" } else { "state size" }, stat(|it| Some(bytes(it.state_bytes)))),
        ("records in", stat(|it| Some(it.records_in.to_string()))),
        ("records out", stat(|it| Some(it.records_out.to_string()))),
        ("late records", stat(|it| Some(it.late_records.to_string()))),
        ("bad records", stat(|it| Some(it.bad_records.to_string()))),
    ];
    match kind {
        Kind::Source => lines.push(("topic", definition.topic.clone())),
        Kind::PlainView => lines.push(("inputs", definition.inputs.join(", "))),
        Kind::Sink | Kind::View => lines.extend([
            ("inputs", definition.inputs.join(", ")),
            ("output", definition.topic.clone()),
            ("errors", errors_topic(&job.name)),
        ]),
        Kind::Table => lines.extend([
            ("location", definition.plan.clone()),
            ("DuckDB", duckdb_line(&definition.plan)),
            ("PyIceberg", pyiceberg_line(&definition.plan)),
        ]),
    }
    let statement: String = definition.statement.lines().map(|line| plain(line) + "\n").collect();
    let texts = [details(lines), statement].into_iter().filter(|text| !text.is_empty());
    Output::new(api.json).document_or_texts(job, texts)
}
