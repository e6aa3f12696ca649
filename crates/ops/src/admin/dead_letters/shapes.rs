// SPDX-License-Identifier: Apache-2.0
//! The requests and answers about dead letters and jobs.
//!
//! Invariant: a stored job contains [`Job`], so a new field of that shape needs a default.

use crate::admin::listing::Row;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A list shows this much of a body.
const EXCERPT_BYTES_MAX: usize = 160;

/// The kind of object that holds messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SourceKind {
    /// A queue, which loses the messages that a job takes.
    Queue,
    /// A topic, which keeps its records. The broker remembers the records that a job has taken.
    Topic,
}

/// A queue or a topic with waiting dead letters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LetterSource {
    /// The kind of object.
    pub kind: SourceKind,
    /// The object's name.
    pub name: String,
    /// The protocol whose conventions mark a topic's dead letters; null for a queue.
    pub protocol: Option<String>,
    /// The number of waiting dead letters.
    pub count: u64,
    /// The number of dead letters by reason.
    pub reasons: BTreeMap<String, u64>,
    /// The counts are estimates from this many of the first messages; null if the counts are exact.
    pub sample_count: Option<u64>,
    /// The earliest death among the inspected letters, in milliseconds since 1970.
    pub oldest_at_ms: u64,
}

/// The sources of dead letters in a namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LetterSources {
    /// The sources with the most letters come first.
    pub sources: Vec<LetterSource>,
    /// The number of queues and topics that the search left out, because its time ended or a read failed.
    pub unsearched_count: u64,
}

/// One dead letter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeadLetter {
    /// The partition of a topic, or 0 in a queue.
    pub partition: u32,
    /// The offset in the partition or the queue.
    pub offset: u64,
    /// `rejected`, `expired`, `overflow`, `delivery_limit`, `given_up`, or the class of an exception.
    pub reason: String,
    /// The queue, topic or group to which a redrive sends the letter; null if the letter names none.
    pub destination: Option<String>,
    /// The time of the death, in milliseconds since 1970.
    pub died_at_ms: u64,
    /// The number of earlier redrives.
    pub redrives: u32,
    /// The start of the body as text.
    pub excerpt: String,
}

impl Row for Job {
    const PLURAL: &'static str = "jobs";
    const KEY: &'static [&'static str] = &[];
}

impl Row for LetterSource {
    const PLURAL: &'static str = "sources";
    const KEY: &'static [&'static str] = &[];
}

impl DeadLetter {
    pub fn excerpt_of(body: &[u8]) -> String {
        String::from_utf8_lossy(&body[..body.len().min(EXCERPT_BYTES_MAX)]).into_owned()
    }
}

/// One page of a source's waiting dead letters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeadLetters {
    /// The letters in the order in which a job takes them. A page ends after one second, so a page may be short.
    pub letters: Vec<DeadLetter>,
    /// The cursor of the next page; null on the last page.
    pub next_after: Option<String>,
}

/// Chooses the messages of a job. Name either a queue or a topic.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewJob {
    /// The queue that holds the messages.
    pub queue: Option<String>,
    /// The topic that holds the dead letters.
    pub topic: Option<String>,
    /// The queue that gets the messages of a move. Other jobs refuse this field.
    pub to: Option<String>,
    /// Only dead letters with this reason.
    pub reason: Option<String>,
    /// Only dead letters that go back to one of these names, at most 100. A redrive of Kafka's dead letters needs this
    /// field, because every writer of their topic can forge the header that names a destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destinations: Option<Vec<String>>,
    /// Only this partition of the topic. With `offsets`, the default is 0.
    pub partition: Option<u32>,
    /// Only these offsets, at most 1,000.
    pub offsets: Option<Vec<u64>>,
    /// Messages in a second, from 1 to 100,000. The default is 500.
    pub rate: Option<u32>,
    /// Also redrives the letters with three earlier redrives. With `offsets`, also takes a topic's letters that an
    /// earlier job has taken.
    pub force: Option<bool>,
    /// Only answers with the preview.
    pub dry_run: Option<bool>,
}

/// The work of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    /// Sends dead letters back.
    Redrive,
    /// Gives dead letters up.
    Discard,
    /// Moves ready messages to another queue.
    Move,
}

/// The result for one message. Only `sent` and `discarded` take the message from its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobOutcome {
    /// The destination has the message.
    Sent,
    /// The job gave the message up.
    Discarded,
    /// The message has had three redrives.
    TooManyRedrives,
    /// The destination does not exist, or the message names none.
    NoDestination,
    /// The job's owner may not write to the destination.
    Denied,
    /// The destination has reached a limit.
    Full,
    /// The destination refuses this message, for example for its size, or the message is unreadable.
    Refused,
    /// A consumer or retention took the message first.
    Gone,
}

impl JobOutcome {
    pub fn is_success(self) -> bool {
        matches!(self, JobOutcome::Sent | JobOutcome::Discarded)
    }

    /// The name in `/v1` and in the metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            JobOutcome::Sent => "sent",
            JobOutcome::Discarded => "discarded",
            JobOutcome::TooManyRedrives => "too_many_redrives",
            JobOutcome::NoDestination => "no_destination",
            JobOutcome::Denied => "denied",
            JobOutcome::Full => "full",
            JobOutcome::Refused => "refused",
            JobOutcome::Gone => "gone",
        }
    }
}

/// A consequence of a job that its owner should know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobWarning {
    /// Every group of the destination reads the messages again.
    EveryGroupReadsAgain,
    /// A crash during the job can repeat some messages.
    MayRepeat,
    /// A destination has no consumer.
    NoConsumer,
    /// A destination's length limit is too low for all messages. The rest stays in the source.
    MayNotFit,
    /// The destinations come from headers that clients write. The job starts only with `destinations`.
    UnverifiedDestinations,
}

/// Messages with the same destination and the same expected result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedMessages {
    /// The queue, topic or group; null without a destination.
    pub destination: Option<String>,
    /// The expected result.
    pub outcome: JobOutcome,
    /// The number of messages.
    pub count: u64,
}

/// The expected effect of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobPreview {
    /// The number of chosen messages.
    pub count: u64,
    /// The counts are estimates from this many of the first messages; null if the counts are exact.
    pub sample_count: Option<u64>,
    /// The chosen messages by destination and result.
    pub plan: Vec<PlannedMessages>,
    /// The consequences.
    pub warnings: Vec<JobWarning>,
}

/// A preview, and the job that has started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StartedJob {
    /// The expected effect.
    pub preview: JobPreview,
    /// Null after a dry run.
    pub job: Option<Job>,
}

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The job works, or waits for the end of the trouble in `error`.
    Running,
    /// The job has tried every chosen message.
    Done,
    /// A user has stopped the job.
    Cancelled,
    /// The job cannot go on, for the reason in `error`.
    Failed,
}

/// Consecutive messages with the same result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobResult {
    /// The partition of a topic, or 0 in a queue.
    pub partition: u32,
    /// The first message's offset in the source.
    pub offset: u64,
    /// The number of messages.
    pub count: u64,
    /// The queue, topic or group; null without a destination.
    pub destination: Option<String>,
    /// The result.
    pub outcome: JobOutcome,
}

/// A job that redrives, discards or moves messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    /// The job's number in its namespace.
    pub id: u64,
    /// The work.
    pub kind: JobKind,
    /// The kind of the source.
    pub source_kind: SourceKind,
    /// The name of the source.
    pub source: String,
    /// The destination of a move.
    pub to: Option<String>,
    /// The user whose current rights apply; null for the owner of the data directory.
    pub owner: Option<String>,
    /// The state.
    pub state: JobState,
    /// The reason why the job has failed or waits.
    pub error: Option<String>,
    /// Messages in a second.
    pub rate: u32,
    /// Milliseconds since 1970.
    pub started_at_ms: u64,
    /// Milliseconds since 1970.
    pub ended_at_ms: Option<u64>,
    /// The preview's number of chosen messages, which may be an estimate.
    pub expected_count: u64,
    /// The number of messages with a result.
    pub finished_count: u64,
    /// The number of messages by result.
    pub outcomes: BTreeMap<String, u64>,
    /// The first 200 stretches of messages, of which at most 100 are successes. Empty in a list of jobs.
    pub results: Vec<JobResult>,
}

/// The jobs of a namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Jobs {
    /// The caller's jobs, newest first. An administrator sees all jobs. A namespace keeps 32 jobs.
    pub jobs: Vec<Job>,
}
