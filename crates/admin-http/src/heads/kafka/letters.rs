// SPDX-License-Identifier: Apache-2.0
//! Kafka's dead letters: records whose headers name their original topic.
//!
//! Owns: the headers of each convention, and the copy that goes back. Must not know: jobs, or which letters wait.
//! Sources: Spring's `KafkaHeaders`, KIP-298 for Connect, and `head-kafka/src/verbs/share/session.rs`.

use kernel::api::command::{Isolation, Locate, LocateBy, Origin, Publish, Read};
use kernel::api::error::{PublishError, ReadError};
use kernel::auth::Action;
use kernel::catalog::Topic;
use kernel::{Command, Reply};
use model::batch::{self, Builder, Header, Record, Records};
use model::partitioner::place_of;
use model::{Offset, ShardId};
use ops::admin::dead_letters::shapes::{DeadLetter, JobOutcome, JobWarning};
use ops::admin::dialect::{LetterDialect, ReadLetters};
use ops::admin::host::Pending;
use ops::admin::{AdminError, Result, Scope};
use std::collections::BTreeMap;
use std::ops::Range;

/// Counts a record's redrives as decimal text. Every convention copies this header into the next dead letter.
const REDRIVES: &[u8] = b"polylog-redrives";
/// A read asks for this much for each record. The first batch is always whole.
const RECORD_BYTES: u32 = 4 * 1024;
/// A scan ends after the batch that crosses this inflated size, and a round of copies after the record that does so.
const INFLATED_BYTES_MAX: usize = 4 * 1024 * 1024;
const NAME_BYTES_MAX: usize = 249;

struct Convention {
    topic: &'static str,
    partition: &'static str,
    /// Spring writes the partition as four bytes, and the others write decimal text.
    is_binary: bool,
    /// The first present header gives the reason.
    reasons: &'static [&'static str],
    /// A redrive removes the headers with these prefixes.
    prefixes: &'static [&'static str],
}

const CONVENTIONS: [Convention; 4] = [
    Convention {
        topic: "kafka_dlt-original-topic",
        partition: "kafka_dlt-original-partition",
        is_binary: true,
        reasons: &["kafka_dlt-exception-cause-fqcn", "kafka_dlt-exception-fqcn"],
        prefixes: &["kafka_dlt-"],
    },
    // Spring's retry topics end in a dead-letter topic with these names.
    Convention {
        topic: "kafka_original-topic",
        partition: "kafka_original-partition",
        is_binary: true,
        reasons: &["kafka_exception-cause-fqcn", "kafka_exception-fqcn"],
        prefixes: &["kafka_original-", "kafka_exception-", "retry_topic-"],
    },
    Convention {
        topic: "__connect.errors.topic",
        partition: "__connect.errors.partition",
        is_binary: false,
        reasons: &["__connect.errors.exception.class.name"],
        prefixes: &["__connect.errors."],
    },
    Convention {
        topic: "__dlq.errors.topic",
        partition: "__dlq.errors.partition",
        is_binary: false,
        reasons: &[],
        prefixes: &["__dlq.errors."],
    },
];

pub struct KafkaLetters;

impl LetterDialect for KafkaLetters {
    /// The records of Spring's retry topics carry the same headers, but still have a consumer.
    fn claims(&self, topic: &str) -> bool {
        !topic.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '-').ends_with("-retry")
    }

    fn has_forgeable_destinations(&self) -> bool {
        true
    }

    fn warnings(&self) -> &'static [JobWarning] {
        &[JobWarning::EveryGroupReadsAgain, JobWarning::MayRepeat]
    }

    fn waiting<'a>(&'a self, scope: &'a Scope, topic: &'a Topic) -> Pending<'a, Result<Vec<Range<u64>>>> {
        Box::pin(async move {
            let mut commands = Vec::new();
            for place in topic.partitions.iter() {
                for by in [LocateBy::Start, LocateBy::End] {
                    let partition = place.partition;
                    let isolation = Isolation::Committed;
                    commands
                        .push((place.shard, Command::Locate(Locate { partition, by, isolation, leader_epoch: None })));
                }
            }
            let offset = |reply| match reply {
                Reply::Located(located) => Ok(located?.offset.map_or(0, |offset| offset.0)),
                _ => Err(AdminError::wrong_reply()),
            };
            let offsets = scope.ask_shards(commands).await?.into_iter().map(offset).collect::<Result<Vec<u64>>>()?;
            Ok(offsets.as_chunks().0.iter().map(|&[start, end]| start..end).collect())
        })
    }

    fn read<'a>(
        &'a self,
        scope: &'a Scope,
        topic: &'a Topic,
        partition: u32,
        offset: u64,
        count_max: u32,
    ) -> Pending<'a, Result<ReadLetters>> {
        Box::pin(async move {
            let mut letters = Vec::new();
            let visit = |offset: u64, record: &Record<'_>, _| letters.extend(letter_of(partition, offset, record));
            let Range { start: end, end: next } = scan(scope, topic, partition, offset, count_max, visit).await?;
            Ok(ReadLetters { letters, end, next })
        })
    }

    fn probe(&self, scope: &Scope, destination: &str) -> JobOutcome {
        if !scope.ctx.allows_topic(destination, Action::Write) {
            return JobOutcome::Denied;
        }
        scope.catalog().by_name(&scope.ctx, destination).map_or(JobOutcome::NoDestination, |_| JobOutcome::Sent)
    }

    /// A discard needs the right of a trim.
    fn check_discard(&self, scope: &Scope, topic: &Topic) -> Result<()> {
        match scope.ctx.may_topic(&topic.name, Action::Delete) {
            true => Ok(()),
            false => {
                Err(AdminError::forbidden(format!("the user has no Delete permission for topic {:?}", topic.name)))
            }
        }
    }

    fn send_back<'a>(
        &'a self,
        scope: &'a Scope,
        topic: &'a Topic,
        partition: u32,
        offsets: &'a [u64],
    ) -> Pending<'a, Result<Vec<(u64, JobOutcome)>>> {
        Box::pin(async move {
            let (Some(&first), Some(last)) = (offsets.first(), offsets.last()) else { return Ok(Vec::new()) };
            let mut outcomes = Vec::new();
            let mut copies = BTreeMap::<ShardId, (Vec<u64>, Vec<_>)>::new();
            let mut seen = Vec::new();
            let mut copied_bytes = 0;
            let visit = |offset: u64, record: &Record<'_>, origin| {
                if offsets.binary_search(&offset).is_err() {
                    return;
                }
                seen.push(offset);
                if copied_bytes >= INFLATED_BYTES_MAX {
                    return;
                }
                match copy_of(scope, record, origin) {
                    Copied::Goes(shard, publish) => {
                        copied_bytes += publish.batch.bytes().len();
                        let (places, commands) = copies.entry(shard).or_default();
                        places.push(offset);
                        commands.push((shard, Command::Publish(publish)));
                    }
                    Copied::Stays(outcome) => outcomes.push((offset, outcome)),
                }
            };
            let count_max = u32::try_from(last - first + 1).unwrap_or(u32::MAX);
            let next = scan(scope, topic, partition, first, count_max, visit).await?.end.max(first + 1);
            let gone = offsets.iter().filter(|offset| **offset < next && seen.binary_search(offset).is_err());
            outcomes.extend(gone.map(|offset| (*offset, JobOutcome::Gone)));
            // One request for each shard, because a silent shard must not hide the replies of the other shards.
            let mut problem = None;
            for (places, commands) in copies.into_values() {
                match scope.ask_shards(commands).await {
                    Ok(replies) => {
                        for (offset, reply) in places.into_iter().zip(replies) {
                            match outcome_of(reply) {
                                Ok(outcome) => outcomes.push((offset, outcome)),
                                Err(error) => problem = Some(error),
                            }
                        }
                    }
                    Err(error) => problem = Some(error),
                }
            }
            problem.filter(|_| outcomes.is_empty()).map_or(Ok(outcomes), Err)
        })
    }
}

/// Visits up to `count_max` committed records of one read, in ascending order. An unreadable batch ends the scan.
///
/// Returns the unreadable offsets, which are mostly none. The next scan starts at their end.
async fn scan(
    scope: &Scope,
    topic: &Topic,
    partition: u32,
    from: u64,
    count_max: u32,
    mut visit: impl FnMut(u64, &Record<'_>, Origin) + Send,
) -> Result<Range<u64>> {
    let place = topic.partitions.get(partition as usize).ok_or_else(|| AdminError::invalid("no such partition"))?;
    let bytes_max = count_max.min(256) * RECORD_BYTES;
    let isolation = Isolation::Committed;
    let read =
        Read { partition: place.partition, from: Offset(from), bytes_max, isolation, leader_epoch: None, watch: None };
    let read = match scope.ask_shards(vec![(place.shard, Command::Read(read))]).await?.pop() {
        // Retention has passed the offset.
        Some(Reply::Read(Err(ReadError::OutOfRange { start, .. }))) => return Ok(start.0.max(from)..start.0.max(from)),
        Some(Reply::Read(read)) => read?,
        _ => return Err(AdminError::wrong_reply()),
    };
    let malformed = || AdminError::conflict(format!("a batch from offset {from} on is malformed"));
    let mut count = 0;
    let mut inflated_bytes = 0;
    for mut chunk in read.chunks {
        while !chunk.is_empty() {
            let header =
                Header::read(&chunk).filter(|it| (1..=chunk.len()).contains(&it.bytes)).ok_or_else(malformed)?;
            let mut end = header.base_offset.0.max(from);
            let next = header.next_offset().0.max(from);
            // Imports, and Produce before 0.3.0, store compressed batches unchecked.
            let Ok(inflated) = batch::inflate(&chunk.split_to(header.bytes), &header) else { return Ok(end..next) };
            for record in Records::of(&inflated, &header) {
                let Ok(record) = record else { return Ok(end..next) };
                let offset = header.base_offset.0.saturating_add_signed(record.offset_delta.into());
                if (end..next).contains(&offset) {
                    visit(offset, &record, Origin::of_stored(&header));
                    (end, count) = (offset + 1, count + 1);
                }
                if count >= count_max {
                    return Ok(end..end);
                }
            }
            inflated_bytes += inflated.len();
            if inflated_bytes >= INFLATED_BYTES_MAX {
                return Ok(next..next);
            }
        }
    }
    Ok(read.next.0..read.next.0)
}

fn header<'a>(record: &Record<'a>, name: &[u8]) -> Option<&'a [u8]> {
    record.headers().find(|(known, _)| *known == name)?.1
}

fn text<'a>(record: &Record<'a>, name: &[u8]) -> Option<&'a str> {
    str::from_utf8(header(record, name)?).ok().filter(|text| (1..=NAME_BYTES_MAX).contains(&text.len()))
}

fn convention_of(record: &Record<'_>) -> Option<&'static Convention> {
    CONVENTIONS.iter().find(|convention| header(record, convention.topic.as_bytes()).is_some())
}

fn redrives(record: &Record<'_>) -> u32 {
    text(record, REDRIVES).and_then(|count| count.parse().ok()).unwrap_or(0)
}

fn letter_of(partition: u32, offset: u64, record: &Record<'_>) -> Option<DeadLetter> {
    let convention = convention_of(record)?;
    let reason = convention.reasons.iter().find_map(|name| text(record, name.as_bytes()));
    Some(DeadLetter {
        partition,
        offset,
        reason: reason.unwrap_or("given_up").to_owned(),
        destination: text(record, convention.topic.as_bytes()).map(str::to_owned),
        died_at_ms: u64::try_from(record.timestamp_ms).unwrap_or(0),
        redrives: redrives(record),
        excerpt: DeadLetter::excerpt_of(record.value.unwrap_or_default()),
    })
}

enum Copied {
    Goes(ShardId, Publish),
    Stays(JobOutcome),
}

/// The copy goes to the original partition, or by its key if that partition does not exist.
fn copy_of(scope: &Scope, record: &Record<'_>, origin: Origin) -> Copied {
    let named = convention_of(record).and_then(|it| Some((it, text(record, it.topic.as_bytes())?)));
    let Some((convention, name)) = named else { return Copied::Stays(JobOutcome::NoDestination) };
    if !scope.ctx.may_topic(name, Action::Write) {
        return Copied::Stays(JobOutcome::Denied);
    }
    let catalog = scope.catalog();
    let Some(topic) = catalog.by_name(&scope.ctx, name) else { return Copied::Stays(JobOutcome::NoDestination) };
    let index = header(record, convention.partition.as_bytes()).and_then(|value| match convention.is_binary {
        true => Some(u32::from_be_bytes(value.try_into().ok()?)),
        false => str::from_utf8(value).ok()?.parse().ok(),
    });
    let by_key = || topic.partitions.get(record.key.map_or(0, |key| place_of(key, topic.partitions.len())));
    let Some(place) = index.and_then(|index| topic.partitions.get(index as usize)).or_else(by_key) else {
        return Copied::Stays(JobOutcome::NoDestination);
    };
    let count = redrives(record).saturating_add(1).to_string();
    let is_own =
        |name: &[u8]| name != REDRIVES && !convention.prefixes.iter().any(|it| name.starts_with(it.as_bytes()));
    let own_headers = record.headers().filter(|(name, _)| is_own(name));
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let header_bytes: usize = own_headers.clone().map(|(name, value)| 2 + name.len() + length(value)).sum();
    if length(record.key) + length(record.value) + header_bytes > topic.settings.batch_bytes_max as usize {
        return Copied::Stays(JobOutcome::Refused);
    }
    let mut headers = Vec::new();
    let mut header_count = 0;
    for (name, value) in own_headers {
        batch::write_header(&mut headers, name, value);
        header_count += 1;
    }
    batch::write_header(&mut headers, REDRIVES, Some(count.as_bytes()));
    // Without its other headers, a verbatim record may begin with a forged header. Its origin stays verbatim.
    let mut builder = Builder::default();
    builder.push(scope.host.now().wall_ms as i64, record.key, record.value, (header_count + 1, &headers));
    let publish = Publish {
        partition: place.partition,
        leader_epoch: None,
        batch: builder.finish(origin.numbering()),
        has_keys: record.key.is_some(),
        origin,
        feeds_queues: true,
        needs_sync: true,
        transaction: None,
    };
    Copied::Goes(place.shard, publish)
}

fn outcome_of(reply: Reply) -> Result<JobOutcome> {
    use PublishError::*;
    let Reply::Published(published) = reply else { return Err(AdminError::wrong_reply()) };
    match published {
        Ok(_) => Ok(JobOutcome::Sent),
        Err(NotFound) => Ok(JobOutcome::NoDestination),
        Err(Denied) => Ok(JobOutcome::Denied),
        Err(Full(_) | QueueFull) => Ok(JobOutcome::Full),
        Err(error @ (Epoch(_) | Overloaded { .. } | StorageFull | LogFailed | NotOwner)) => Err(error.into()),
        Err(TooLarge { .. } | KeysUnknown | KeyMissing { .. } | Malformed | NotStored | OutOfSequence { .. })
        | Err(Timestamp { .. })
        | Err(Invalid(_) | DuplicateForgotten | ProducerFenced | NotInTransaction | UnknownTransactionalId) => {
            Ok(JobOutcome::Refused)
        }
    }
}
