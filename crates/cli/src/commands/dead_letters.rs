// SPDX-License-Identifier: Apache-2.0
//! `polylog dead-letters` and `polylog queue move`: list dead letters, and run the jobs that take messages away.

use super::flags::InNamespace;
use crate::outcome::CommandError;
use crate::remote::api::{Shown, parse, table};
use crate::terminal::output::{Column, Output, Progress, details, plain, reasons};
use crate::terminal::prompt::confirm;
use clap::{Args, Subcommand};
use ops::admin::dead_letters::shapes::{
    DeadLetters, Job, JobOutcome, JobPreview, JobState, JobWarning, Jobs, LetterSources, NewJob, StartedJob,
};
use ops::text::counted;
use ops::text::moment::write_rfc3339;
use ops::text::query::encoded;
use serde_json::{Value, json};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const SOURCE_COLUMNS: &[Shown] = &[
    (Column::Text("KIND"), "kind"),
    (Column::Text("NAME"), "name"),
    (Column::Number("LETTERS"), "count"),
    (Column::Text("REASONS"), "reasons"),
];
const LETTER_COLUMNS: &[Shown] = &[
    (Column::Number("PARTITION"), "partition"),
    (Column::Number("OFFSET"), "offset"),
    (Column::Text("REASON"), "reason"),
    (Column::Text("DESTINATION"), "destination"),
    (Column::Number("REDRIVES"), "redrives"),
    (Column::Text("DIED"), "died"),
    (Column::Text("BODY"), "excerpt"),
];
const PLAN_COLUMNS: &[Shown] = &[
    (Column::Number("MESSAGES"), "count"),
    (Column::Text("DESTINATION"), "destination"),
    (Column::Text("EXPECTED"), "outcome"),
];
const JOB_COLUMNS: &[Shown] = &[
    (Column::Number("ID"), "id"),
    (Column::Text("KIND"), "kind"),
    (Column::Text("SOURCE"), "source"),
    (Column::Text("OWNER"), "owner"),
    (Column::Text("STATE"), "state"),
    (Column::Number("EXPECTED"), "expected_count"),
    (Column::Text("RESULTS"), "outcomes"),
];
const RESULT_COLUMNS: &[Shown] = &[
    (Column::Number("PARTITION"), "partition"),
    (Column::Number("OFFSET"), "offset"),
    (Column::Number("MESSAGES"), "count"),
    (Column::Text("DESTINATION"), "destination"),
    (Column::Text("RESULT"), "outcome"),
];

#[derive(Subcommand, Debug)]
pub enum DeadLettersCommand {
    /// List the queues and topics with dead letters, or the letters of one
    List(List),
    /// Send dead letters back to where they died
    Redrive(Redrive),
    /// Give dead letters up
    Discard(Discard),
    /// List the jobs, or show one job with its results
    Jobs(ShowJobs),
    /// Stop a job
    Cancel(Cancel),
}

#[derive(Args, Debug)]
pub struct List {
    /// List the letters of this queue
    #[arg(long, short, value_name = "NAME", group = "source")]
    queue: Option<String>,
    /// List the letters of this topic
    #[arg(long, short, value_name = "NAME", group = "source")]
    topic: Option<String>,
    /// Only letters with this reason
    #[arg(long, requires = "source")]
    reason: Option<String>,
    /// The largest number of letters
    #[arg(long, value_name = "N", default_value_t = 100)]
    count: usize,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct Source {
    /// The queue that holds the dead letters
    #[arg(long, short, value_name = "NAME")]
    queue: Option<String>,
    /// The topic that holds the dead letters
    #[arg(long, short, value_name = "NAME")]
    topic: Option<String>,
}

/// The options of every job.
#[derive(Args, Debug)]
pub(super) struct Orders {
    /// Only dead letters with this reason
    #[arg(long)]
    reason: Option<String>,
    /// Only this partition of the topic
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Only these offsets, such as 4,7
    #[arg(long = "offset", value_name = "N", value_delimiter = ',')]
    offsets: Vec<u64>,
    /// Messages in a second [default: 500]
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// Only show the preview
    #[arg(long)]
    dry_run: bool,
    /// Return at once, and leave the job running
    #[arg(long)]
    detach: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Redrive {
    #[command(flatten)]
    source: Source,
    /// Only letters that go back to these names, such as orders,refunds; required for Kafka's dead letters
    #[arg(long = "destination", value_name = "NAME", value_delimiter = ',')]
    destinations: Option<Vec<String>>,
    /// Include letters with three earlier redrives; with --offset, also letters that an earlier job has taken
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    orders: Orders,
}

#[derive(Args, Debug)]
pub struct Discard {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    orders: Orders,
}

#[derive(Args, Debug)]
pub struct Move {
    /// The queue that holds the messages
    from: String,
    /// The queue that gets the messages
    to: String,
    #[command(flatten)]
    orders: Orders,
}

#[derive(Args, Debug)]
pub struct ShowJobs {
    /// Show this job
    id: Option<u64>,
    #[command(flatten)]
    place: InNamespace,
}

#[derive(Args, Debug)]
pub struct Cancel {
    /// An id from `dead-letters jobs`
    id: u64,
    #[command(flatten)]
    place: InNamespace,
}

impl DeadLettersCommand {
    pub fn run(&self) -> Result<(), CommandError> {
        match self {
            DeadLettersCommand::List(list) => list.run(),
            DeadLettersCommand::Redrive(Redrive { source, destinations, force, orders }) => {
                let job = NewJob { destinations: destinations.clone(), force: Some(*force), ..source.job() };
                orders.run("Redrive", "dead-letters/redrive", job)
            }
            DeadLettersCommand::Discard(Discard { source, orders }) => {
                orders.run("Discard", "dead-letters/discard", source.job())
            }
            DeadLettersCommand::Jobs(ShowJobs { id: Some(id), place }) => print_job(place, &fetch_job(place, *id)?),
            DeadLettersCommand::Jobs(ShowJobs { id: None, place }) => {
                let answer = place.api.call("jobs", "GET", &format!("jobs?{}", place.parameter()), None)?;
                let Jobs { jobs } = parse(answer.clone())?;
                place.api.print(&answer, &rows(&jobs), JOB_COLUMNS)
            }
            DeadLettersCommand::Cancel(Cancel { id, place }) => {
                let path = place.path("job", &id.to_string(), "/cancel");
                place.api.call(&format!("job {id}"), "POST", &path, Some(&json!({})))?;
                place.api.say("cancelled", &[id.to_string()])
            }
        }
    }
}

impl Source {
    fn job(&self) -> NewJob {
        NewJob { queue: self.queue.clone(), topic: self.topic.clone(), ..NewJob::default() }
    }
}

impl Move {
    pub fn run(&self) -> Result<(), CommandError> {
        let job = NewJob { to: Some(self.to.clone()), ..NewJob::default() };
        self.orders.run("Move", &format!("queues/{}/move", encoded(&self.from)), job)
    }
}

impl List {
    fn run(&self) -> Result<(), CommandError> {
        let List { queue, topic, reason, count, place } = self;
        if queue.is_none() && topic.is_none() {
            return self.sources();
        }
        let mut path = format!("dead-letters/letters?{}", place.parameter());
        for (name, value) in [("queue", queue), ("topic", topic), ("reason", reason)] {
            path.extend(value.iter().map(|value| format!("&{name}={}", encoded(value))));
        }
        let mut letters = Vec::new();
        let mut after = Some("0:0".to_owned());
        while let Some(cursor) = after.filter(|_| letters.len() < *count) {
            let path = format!("{path}&after={}&limit={}", encoded(&cursor), (count - letters.len()).min(1_000));
            let page: DeadLetters = parse(place.api.call("dead letters", "GET", &path, None)?)?;
            letters.extend(page.letters);
            after = page.next_after;
        }
        let mut rows = rows(&letters);
        rows.iter_mut().zip(&letters).for_each(|(row, it)| row["died"] = write_rfc3339(it.died_at_ms as i64).into());
        place.api.print(&json!({ "letters": letters }), &rows, LETTER_COLUMNS)
    }

    fn sources(&self) -> Result<(), CommandError> {
        let InNamespace { api, .. } = &self.place;
        let answer = api.call("dead letters", "GET", &format!("dead-letters?{}", self.place.parameter()), None)?;
        let LetterSources { sources, unsearched_count } = parse(answer.clone())?;
        let mut rows = rows(&sources);
        for (row, source) in rows.iter_mut().zip(&sources) {
            row["reasons"] = reasons(source.reasons.iter().map(|(reason, count)| (reason, *count))).into();
            if source.sample_count.is_some() {
                row["count"] = format!("about {}", source.count).into();
            }
        }
        if unsearched_count > 0 {
            tell!("the search left out {unsearched_count} queues and topics; name one with --queue or --topic");
        }
        api.print(&answer, &rows, SOURCE_COLUMNS)
    }
}

impl Orders {
    /// Shows the preview, asks, starts the job, and follows the job to its end.
    pub(super) fn run(&self, verb: &str, path: &str, job: NewJob) -> Result<(), CommandError> {
        let Orders { place, rate, partition, .. } = self;
        let offsets = (!self.offsets.is_empty()).then(|| self.offsets.clone());
        let job = NewJob { reason: self.reason.clone(), partition: *partition, offsets, rate: *rate, ..job };
        let start = |is_dry: bool| -> Result<StartedJob, CommandError> {
            let body = json!(NewJob { dry_run: Some(is_dry), ..job.clone() });
            parse(place.api.call(
                &verb.to_lowercase(),
                "POST",
                &format!("{path}?{}", place.parameter()),
                Some(&body),
            )?)
        };
        if self.dry_run {
            let started = start(true)?;
            let text = std::iter::once(preview_text(&started.preview));
            return Output::new(place.api.json).document_or_texts(&started, text);
        }
        if !self.yes {
            let preview = start(true)?.preview;
            tell_inline!("{}", preview_text(&preview));
            if preview.warnings.contains(&JobWarning::UnverifiedDestinations) {
                return Err(CommandError::failed("the redrive needs --destination"));
            }
            confirm(&format!("{verb} {}?", counted(preview.count, "message")))?;
        }
        let mut job = start(false)?.job.ok_or_else(|| CommandError::failed("the broker started no job"))?;
        let mut progress = Progress::new(true);
        while job.state == JobState::Running && !self.detach {
            let problem = plain(job.error.as_deref().unwrap_or_default());
            progress.show(|| format!("job {}: {} of {} {problem}", job.id, job.finished_count, job.expected_count));
            std::thread::sleep(POLL_INTERVAL);
            job = fetch_job(place, job.id)?;
        }
        progress.end();
        print_job(place, &job)?;
        let taken = [JobOutcome::Sent, JobOutcome::Discarded, JobOutcome::Gone];
        let taken_count: u64 = taken.iter().filter_map(|outcome| job.outcomes.get(outcome.as_str())).sum();
        match (job.state, job.finished_count - taken_count) {
            (JobState::Running, _) | (JobState::Done, 0) => Ok(()),
            (JobState::Done, count) => Err(CommandError::failed(format!("{} stayed", counted(count, "message")))),
            (JobState::Cancelled | JobState::Failed, _) => Err(CommandError::failed("the job ended early")),
        }
    }
}

fn rows(shapes: &[impl serde::Serialize]) -> Vec<Value> {
    shapes.iter().map(|shape| json!(shape)).collect()
}

fn fetch_job(place: &InNamespace, id: u64) -> Result<Job, CommandError> {
    parse(place.api.call(&format!("job {id}"), "GET", &place.path("job", &id.to_string(), ""), None)?)
}

fn preview_text(preview: &JobPreview) -> String {
    let mut text = table(&rows(&preview.plan), PLAN_COLUMNS);
    text.extend(preview.sample_count.map(|count| format!("The counts are estimates from the first {count}.\n")));
    text.extend(preview.warnings.iter().map(|warning| match warning {
        JobWarning::EveryGroupReadsAgain => "Every group of the destination reads these messages again.\n",
        JobWarning::MayRepeat => "A crash during the job can repeat some messages.\n",
        JobWarning::UnverifiedDestinations => {
            "Clients can forge these destinations. Name the right ones with --destination."
        }
        JobWarning::NoConsumer => "A destination has no consumer.\n",
        JobWarning::MayNotFit => "A destination's length limit is too low. The rest stays in the source.\n",
    }));
    text
}

fn print_job(place: &InNamespace, job: &Job) -> Result<(), CommandError> {
    let word = |value: Value| value.as_str().unwrap_or_default().to_owned();
    let summary = details([
        ("job", format!("{} ({})", job.id, word(json!(job.kind)))),
        ("source", format!("{} {}", word(json!(job.source_kind)), job.source)),
        ("state", word(json!(job.state))),
        ("error", job.error.clone().unwrap_or_default()),
        ("results", reasons(job.outcomes.iter().map(|(outcome, count)| (outcome, *count)))),
    ]);
    let results = (!job.results.is_empty()).then(|| table(&rows(&job.results), RESULT_COLUMNS));
    Output::new(place.api.json).document_or_texts(job, std::iter::once(summary).chain(results))
}
