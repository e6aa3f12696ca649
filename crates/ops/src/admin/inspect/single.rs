// SPDX-License-Identifier: Apache-2.0
//! One message, with the status of each group that reads its topic.
//!
//! Owns: the meaning of a status. Must not know: how a coordinator stores commits.
//! Nothing records a status. A group's ledger tells the status, or else the group's committed offset.

use super::scan::{Source, VALUE_BYTES_MAX};
use super::search::Search;
use super::stored::{Seen, StoredMessage};
use crate::admin::connections::Connection;
use crate::admin::dead_letters::shapes::DeadLetter;
use crate::admin::dead_letters::{dialect_of, letter_of};
use crate::admin::error::optional;
use crate::admin::groups::{GroupSummary, visible_groups};
use crate::admin::messages::json_bytes;
use crate::admin::schemas::Decoder;
use crate::admin::{Admin, AdminError, Result, Scope, offsets, topics};
use kernel::api::lease::{self, LedgerAction, Manage, Progress};
use kernel::auth::{Action, Principal};
use kernel::catalog::Topic;
use kernel::{Command, Reply};
use model::Offset;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An answer asks this many groups at most, and this many at a time.
const GROUPS_MAX: usize = 1_000;
const WAVE_GROUPS_MAX: usize = 64;
/// An answer begins no further search for dead letters after this time, and is then incomplete.
const LETTERS_US_MAX: u64 = 500_000;

/// The place of one message.
#[derive(Clone, Copy, Debug)]
pub enum MessageAddress<'a> {
    Topic { name: &'a str, partition: u32, offset: u64 },
    Queue { name: &'a str, offset: u64 },
}

/// One message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MessageAnswer {
    /// The message.
    pub message: StoredMessage,
    /// The connection that holds a queue's message, if the caller may see that connection.
    #[serde(rename = "holder")]
    pub lease_holder: Option<Connection>,
    /// When and why the message died, if it is a dead letter.
    pub dead_letter: Option<DeadLetter>,
    /// The visible groups that read the message's topic.
    pub groups: Vec<GroupStatus>,
    /// False if some groups or their dead letters could not be read, or if the namespace has more than 1,000 groups.
    pub groups_complete: bool,
}

/// One group's progress with one message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupStatus {
    /// The group's id.
    pub group_id: String,
    /// The group's protocol.
    pub protocol: String,
    /// The status.
    pub status: Status,
    /// The group's committed offset in the message's partition.
    pub committed_offset: Option<u64>,
    /// The deliveries so far of a leased or retrying message.
    pub deliveries: Option<u32>,
    /// The end of the lease or of the retry's delay, in milliseconds since 1970.
    pub until_ms: Option<u64>,
    /// The dead letter of a message that the group has given up.
    pub letter: Option<LetterPlace>,
}

/// The place of a dead letter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LetterPlace {
    /// The group's dead-letter topic.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The letter's offset.
    pub offset: u64,
}

/// The progress of a group with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// The group has not received the message, or has not committed its offset yet.
    Waiting,
    /// A member holds the message.
    Leased,
    /// A delivery failed, and the group gets the message again.
    Retrying,
    /// The group has moved on: it has finished, filtered or skipped the message, or retries a copy.
    Passed,
    /// The group's dead-letter topic has the message.
    GivenUp,
}

impl MessageAddress<'_> {
    pub(super) async fn find(self, scope: &Scope) -> Result<(Source, Seen)> {
        let (source, partition, offset) = match self {
            MessageAddress::Topic { name, partition, offset } => (Source::topic(scope, name)?, partition, offset),
            MessageAddress::Queue { name, offset } => (Source::queue(scope, name)?, 0, offset),
        };
        let seen = source.record(scope, partition, offset).await?;
        Ok((source, seen))
    }
}

impl Admin {
    /// Needs the right to read the topic or the queue. The body is cut at `value_bytes_max`, by default at 64 KiB.
    pub async fn message(
        &self,
        namespace: &str,
        at: MessageAddress<'_>,
        value_bytes_max: Option<usize>,
    ) -> Result<MessageAnswer> {
        let scope = self.enter(namespace)?;
        let (source, seen) = at.find(&scope).await?;
        let message =
            seen.show(&*self.host, &mut Decoder::new(&scope), value_bytes_max.unwrap_or(VALUE_BYTES_MAX)).await?;
        self.pay_for_answer(json_bytes(&message)).map_err(|_| AdminError::unavailable("no memory for the message"))?;
        match at {
            MessageAddress::Topic { name, .. } => self.audit_view(namespace, format_args!("topic {name}")),
            MessageAddress::Queue { name, .. } => self.audit_view(namespace, format_args!("queue {name}")),
        }
        let lease_holder = match message.connection_id {
            Some(id) => optional(self.connection(id).await)?,
            None => None,
        };
        let dead_letter = death(&scope, &source, &seen).await;
        let (mut groups, mut groups_complete) = match &source {
            // A lost coordinator must not hide the message.
            Source::Topic(topic) => statuses(&scope, topic, &seen).await.unwrap_or((Vec::new(), false)),
            Source::Queue(_) => (Vec::new(), true),
        };
        if let Source::Topic(topic) = &source {
            groups_complete &= self.find_letters(&scope, topic, &message, &mut groups).await?;
        }
        Ok(MessageAnswer { message, lease_holder, dead_letter, groups, groups_complete })
    }

    /// Marks the groups that have given the message up. Returns false if that stays unknown for some group.
    async fn find_letters(
        &self,
        scope: &Scope,
        topic: &Topic,
        message: &StoredMessage,
        groups: &mut [GroupStatus],
    ) -> Result<bool> {
        let place = (topics::placement(topic, message.partition.unwrap_or(0))?.partition, message.offset);
        let deadline_us = self.host.now().mono_us + LETTERS_US_MAX;
        let mut is_complete = true;
        for group in groups.iter_mut().filter(|group| group.status == Status::Passed) {
            let dialect = self.host.group_dialects().into_iter().find(|it| it.protocol() == group.protocol);
            let wanted =
                dialect.and_then(|it| it.letters()?.letter_search(&group.group_id, place, message.id.as_deref()));
            let Some((name, term)) = wanted.filter(|(name, _)| **name != *topic.name) else { continue };
            // Unchecked: the caller may describe the group, and the search itself runs with the caller's rights.
            if optional(topics::find(&scope.acting_as(Principal::System), &name))?.is_none() {
                continue;
            }
            if self.host.now().mono_us >= deadline_us || !scope.ctx.allows_topic(&name, Action::Browse) {
                is_complete = false;
                continue;
            }
            let search = Search { topic: Some(name.clone()), terms: Some(vec![term]), ..Search::default() };
            // A letter names its original topic in a property, and another topic may have a message of the same id.
            let is_own =
                |letter: &StoredMessage| letter.properties.values().any(|it| it.as_str() == Some(&*topic.name));
            let found = self.search(&scope.name, &search).await;
            match found.map(|found| (found.messages.into_iter().find(is_own), found.cursor)) {
                Ok((Some(StoredMessage { partition, offset, .. }), _)) => {
                    group.status = Status::GivenUp;
                    group.letter = Some(LetterPlace { topic: name, partition: partition.unwrap_or(0), offset });
                }
                Ok((None, None)) => {}
                Ok((None, Some(_))) | Err(_) => is_complete = false,
            }
        }
        Ok(is_complete)
    }

    /// The offset of the first record at or after a time, or else the partition's end.
    pub async fn offset_by_time(&self, namespace: &str, topic: &str, partition: u32, time_ms: i64) -> Result<u64> {
        let scope = self.enter(namespace)?;
        let placement = topics::placement(&*topics::find(&scope, topic)?, partition)?;
        match offsets::offset_at(&scope, placement, time_ms).await? {
            Some(offset) => Ok(offset),
            None => Ok(offsets::bounds(&scope, placement).await?.end),
        }
    }
}

async fn death(scope: &Scope, source: &Source, seen: &Seen) -> Option<DeadLetter> {
    let Source::Topic(topic) = source else {
        return Some(letter_of(&seen.delivery)).filter(|letter| letter.destination.is_some());
    };
    let (_, dialect) = dialect_of(scope, &topic.name)?;
    // A protocol may ask for a further right on its letters. A caller without that right sees a plain message.
    let read = dialect.read(scope, topic, seen.partition?, seen.offset(), 1).await.ok()?;
    read.letters.into_iter().find(|letter| letter.offset == seen.offset())
}

/// Returns the statuses, and whether every visible group was asked.
async fn statuses(scope: &Scope, topic: &Topic, seen: &Seen) -> Result<(Vec<GroupStatus>, bool)> {
    let partition = seen.partition.unwrap_or(0);
    let offset = seen.offset();
    let place = topics::placement(topic, partition)?;
    let action = LedgerAction::Inspect { offset: Offset(offset), key: kernel::ledger::group::key_of(&seen.record()?) };
    let inspect = Manage { group: None, partitions: vec![place.partition], action };
    let Reply::Ledgers(ledgers) = scope.ask_shard(place.shard, Command::Ledgers(Box::new(inspect))).await? else {
        return Err(AdminError::wrong_reply());
    };
    let ledgers = ledgers?;
    let has_scope = |name: &str| ledgers.iter().any(|ledger| lease::unscoped(&ledger.group).1 == Some(name));
    // A scope tells a ledger from those of another protocol's group of the same id. A scope is named after its type.
    let progress_of = |group: &GroupSummary| {
        let is_own = |(id, scope): (&str, Option<&str>)| {
            let is_unscoped = || group.group_type == group.protocol && !has_scope(&group.group_type);
            id == group.group_id && scope.map_or_else(is_unscoped, |scope| scope == group.group_type)
        };
        ledgers.iter().find(|ledger| is_own(lease::unscoped(&ledger.group))).and_then(|ledger| ledger.record)
    };
    let mut groups = visible_groups(scope, None).await?;
    let mut is_complete = groups.len() <= GROUPS_MAX;
    groups.truncate(GROUPS_MAX);
    // Unchecked: the caller may describe each listed group, and may read the only topic whose commits count.
    let system = scope.acting_as(Principal::System);
    let mut rows = Vec::new();
    for dialect in scope.host.group_dialects() {
        let own: Vec<_> = groups.iter().filter(|group| group.protocol == dialect.protocol()).collect();
        for wave in own.chunks(WAVE_GROUPS_MAX) {
            let ids: Vec<&str> = wave.iter().map(|group| group.group_id.as_str()).collect();
            for (group, commits) in wave.iter().zip(dialect.commits(&system, &ids).await?) {
                is_complete &= commits.is_ok();
                let mut commits = commits.unwrap_or_default();
                commits.retain(|commit| commit.topic == topic.id);
                let committed = commits.iter().find(|commit| commit.partition == partition).map(|commit| commit.offset);
                if !commits.is_empty() {
                    let is_committed = committed.is_some_and(|committed| committed > offset);
                    let progress = if is_committed { Some(Progress::Settled) } else { progress_of(group) };
                    rows.push(row(group, committed, progress.unwrap_or(Progress::Waiting)));
                }
            }
        }
    }
    rows.sort_by(|one, other| one.group_id.cmp(&other.group_id));
    Ok((rows, is_complete))
}

fn row(group: &GroupSummary, committed_offset: Option<u64>, progress: Progress) -> GroupStatus {
    let (status, deliveries, until_ms) = match progress {
        Progress::Waiting => (Status::Waiting, None, None),
        Progress::Leased { deliveries, until_ms } => (Status::Leased, Some(deliveries), Some(until_ms)),
        Progress::Retrying { deliveries, due_ms } => {
            (Status::Retrying, Some(deliveries), (due_ms > 0).then_some(due_ms))
        }
        Progress::Settled => (Status::Passed, None, None),
    };
    let group_id = group.group_id.clone();
    let protocol = group.protocol.clone();
    GroupStatus { group_id, protocol, status, committed_offset, deliveries, until_ms, letter: None }
}
