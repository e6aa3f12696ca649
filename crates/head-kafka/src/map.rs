// SPDX-License-Identifier: Apache-2.0
//! Translates Kafka requests to kernel commands, and kernel replies to responses. Only this file knows both
//! vocabularies.
//!
//! A partition index selects a row of the topic's placements, and the leader epoch follows the shard's epoch. Every
//! produced batch passes `model::batch::validate`, here or in its shard.

use crate::config::change::Overrides;
use crate::config::topic::{self, Defaults};
use crate::config::{BatchConfig, TopicConfig};
use crate::coordinator::configs;
use crate::coordinator::messages::Ask;
use crate::errors;
use crate::wire::messages::describe_producers::ProducerState;
use crate::wire::messages::fetch::{AbortedTransaction, PartitionData};
use crate::wire::messages::list_offsets::ListOffsetsPartitionResponse;
use crate::wire::messages::offset_for_leader_epoch::EpochEndOffset;
use crate::wire::messages::produce::{BatchIndexAndErrorMessage, PartitionProduceResponse};
use crate::wire::{ErrorCode, Records, Text, Uuid};
use bytes::Bytes;
use contract::numbers::CoordinatorNumber;
use kernel::api::command::{
    AlterTopic, Compaction, Condition, DeclareTopic, Describe, INHERITED_PREFIX, Isolation, Locate, LocateBy, Origin,
    Publish, Read, TopicSettings, Trim,
};
use kernel::api::error::PublishError;
use kernel::api::reply::{Described, DescribedProducer, Located, ProducerReady, Published, ReadReply};
use kernel::api::transaction::{InTransaction, ProducerIdAndEpoch};
use kernel::auth::{Action, Resource};
use kernel::catalog::{Placement, Topic};
use kernel::{Catalog, Command, Ctx, catalog::pools};
use model::batch::{self, BatchError, HEADER_BYTES, Header, Rules, Validation};
use model::compression::Compression;
use model::format::{Format, FormatGate};
use model::{LeaderEpoch, Now, Offset, PartitionId, ProducerEpoch, ProducerId, ShardId, TopicId};
use std::sync::Arc;

/// A partition's id, shard and leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionRef {
    pub shard: ShardId,
    pub partition: PartitionId,
    pub leader_epoch: i32,
}

/// An error that the head detects itself: a code and a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: ErrorCode,
    pub message: String,
    /// The indexes of the offending records in their batch, if known.
    pub records: Box<[i32]>,
}

impl Refusal {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Refusal {
        Refusal { code, message: message.into(), records: Box::default() }
    }
}

/// How a request names a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKey {
    Name(Arc<str>),
    Id(Uuid),
}

impl TopicKey {
    /// Looks up the topic by name or id, for reading.
    pub fn find<'a>(&self, catalog: &'a Catalog, who: &Ctx) -> Result<&'a Arc<Topic>, ErrorCode> {
        match self {
            TopicKey::Name(name) => topic_named(catalog, who, name, Action::Browse),
            TopicKey::Id(id) => topic_with_id(catalog, who, *id, Action::Browse),
        }
    }
}

/// Looks up a topic for `action`. The right comes first, so that an unauthorised client cannot probe for names.
pub fn topic_named<'a>(
    catalog: &'a Catalog,
    who: &Ctx,
    name: &str,
    action: Action,
) -> Result<&'a Arc<Topic>, ErrorCode> {
    if who.may_topic(name, action) {
        any_topic_named(catalog, who, name)
    } else {
        Err(ErrorCode::TopicAuthorizationFailed)
    }
}

/// Looks up a topic for a client whose right the caller checks.
pub fn any_topic_named<'a>(catalog: &'a Catalog, who: &Ctx, name: &str) -> Result<&'a Arc<Topic>, ErrorCode> {
    // Unchecked: the callers ask for their own action, which need not include describing.
    catalog.by_name(&who.as_system(), name).filter(|_| is_topic_name(name)).ok_or(ErrorCode::UnknownTopicOrPartition)
}

pub fn topic_with_id<'a>(
    catalog: &'a Catalog,
    who: &Ctx,
    id: Uuid,
    action: Action,
) -> Result<&'a Arc<Topic>, ErrorCode> {
    let exists_here = |topic: &&Arc<Topic>| topic.namespace == who.namespace && is_topic_name(&topic.name);
    // Unchecked: the lookup only finds the name, and the next line asks about that name.
    let topic = catalog.by_id(&who.as_system(), TopicId(id)).filter(exists_here).ok_or(ErrorCode::UnknownTopicId)?;
    if who.may_topic(&topic.name, action) { Ok(topic) } else { Err(ErrorCode::TopicAuthorizationFailed) }
}

/// Resolves a partition index.
pub fn place(catalog: &Catalog, topic: &Topic, index: i32) -> Result<PartitionRef, ErrorCode> {
    let row = usize::try_from(index).ok().and_then(|index| topic.partitions.get(index));
    let placement = row.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok(PartitionRef {
        shard: placement.shard,
        partition: placement.partition,
        leader_epoch: catalog.leader_epoch(placement).0,
    })
}

/// Converts a request's leader epoch; -1 means none.
fn client_epoch(leader_epoch: i32) -> Option<LeaderEpoch> {
    (leader_epoch >= 0).then_some(LeaderEpoch(leader_epoch))
}

/// Converts the kernel's unsigned offset. Real offsets never approach the sign bit.
pub fn offset(offset: Offset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}

// Produce

/// A publish command and the context for its response.
pub struct PreparedPublish {
    pub command: Command,
    /// The LogAppendTime stamped on the batch, or -1 if the client's timestamps apply.
    pub log_append_time_ms: i64,
    /// The error to report if the batch turns out not to be a duplicate ([`PublishError::NotStored`]).
    pub refusal: Option<Box<PublishError>>,
}

/// The bytes that one request may decompress on the connection's thread. Other connections wait meanwhile.
/// With their default settings, most clients send at most half of that. The shards validate the rest of a request.
pub const INFLATED_HERE_MAX: usize = 2 * 1024 * 1024;

/// Validates one partition's records and builds the command. `inflated_left` is the remaining decompression budget.
pub fn publish(
    topic: &Topic,
    place: &PartitionRef,
    records: Option<&Bytes>,
    version: i16,
    transactional_id: Option<&Arc<str>>,
    now: Now,
    inflated_left: &mut usize,
) -> Result<PreparedPublish, Refusal> {
    // An earlier version may have created such a topic.
    check_not_internal(&topic.name)?;
    let refused = |error: BatchError| Refusal::new(errors::batch(&error), error.to_string());
    let records = records.filter(|records| !records.is_empty()).ok_or_else(|| refused(BatchError::Empty))?;
    if let Some(header) = Header::read(records)
        && header.magic == 2
    {
        // Produce has rules beyond the batch's own integrity.
        if header.bytes > records.len() {
            return Err(Refusal::new(ErrorCode::InvalidRecord, "the record batch is incomplete"));
        }
        if Header::read(&records[header.bytes..]).is_some() {
            return Err(Refusal::new(ErrorCode::InvalidRecord, "there is more than one record batch"));
        }
        if version < 7 && header.compression() == Some(Compression::Zstd) {
            return Err(Refusal::new(ErrorCode::UnsupportedCompressionType, "zstd needs Produce version 7 or later"));
        }
        if header.base_offset != Offset(0) {
            return Err(Refusal::new(ErrorCode::InvalidRecord, "the base offset of a batch must be 0"));
        }
    }
    let config = BatchConfig::of(topic.settings.in_force());
    let now_ms = i64::try_from(now.wall_ms).unwrap_or(i64::MAX);
    let rules = Rules { needs_keys: topic.settings.compaction.is_some(), ..config.rules(now_ms) };
    let bytes_max = topic.settings.batch_bytes_max as usize;
    let validation = batch::validate(records.clone(), bytes_max, &rules, Some(inflated_left)).map_err(refused)?;
    let (mut batch, condition, refusal) = match validation {
        Validation::Valid(batch) => (batch, None, None),
        // This may be a retry of a batch that was stored in time but whose response was lost. A duplicate must still
        // succeed.
        Validation::Refused(batch, error) => (batch, Some(Condition::Stored), Some(Box::new(error.into()))),
        Validation::Deferred(batch) => (batch, Some(Condition::Valid { rules, wait_ms: None }), None),
    };
    let mut log_append_time_ms = -1;
    if config.has_log_append_time {
        log_append_time_ms = now_ms;
        batch = batch.with_log_append_time(now_ms);
    }
    let transaction = |name: &Arc<str>| Box::new(InTransaction { name: name.clone(), joins: version >= 12 });
    let publish = Publish {
        transaction: transactional_id.filter(|_| batch.header().transactional()).map(transaction),
        partition: place.partition,
        leader_epoch: None,
        batch,
        has_keys: rules.needs_keys && condition.is_none(),
        origin: Origin::VERBATIM,
        feeds_queues: true,
        needs_sync: false,
    };
    let command = match condition {
        None => Command::Publish(publish),
        Some(condition) => Command::PublishIf { condition, publish: Box::new(publish) },
    };
    Ok(PreparedPublish { command, log_append_time_ms, refusal })
}

/// Names each invalid record with its own reason. The bound keeps a small batch from causing a large response.
fn invalid(index: i32, rejection: &kernel::api::check::Rejection) -> PartitionProduceResponse {
    const RECORD_ERRORS_MAX: usize = 256;
    let record_errors =
        rejection.violations.iter().take(RECORD_ERRORS_MAX).map(|violation| BatchIndexAndErrorMessage {
            batch_index: violation.index as i32,
            batch_index_error_message: Some(Text::from(violation.reason.to_string())),
        });
    let refused = unpublished(index, Refusal::new(ErrorCode::InvalidRecord, rejection.to_string()));
    PartitionProduceResponse { record_errors: record_errors.collect(), ..refused }
}

fn without_key(records: Box<[i32]>) -> Refusal {
    let refusal = Refusal::new(ErrorCode::InvalidRecord, "a compacted topic requires a key on every record");
    Refusal { records, ..refusal }
}

/// The response for one partition, and the throttle time in milliseconds.
pub fn published(
    index: i32,
    log_append_time_ms: i64,
    result: Result<Published, PublishError>,
) -> (PartitionProduceResponse, u32) {
    match result {
        Ok(published) => {
            let response = PartitionProduceResponse {
                index,
                error_code: 0,
                base_offset: offset(published.base_offset),
                log_append_time_ms,
                log_start_offset: offset(published.start),
                record_errors: Vec::new(),
                error_message: None,
                current_leader: None,
            };
            (response, 0)
        }
        Err(PublishError::KeyMissing { records }) => (unpublished(index, without_key(records)), 0),
        Err(PublishError::Invalid(rejection)) => (invalid(index, &rejection), 0),
        Err(error) => {
            let retry_after_ms = match error {
                PublishError::Overloaded { retry_after_ms } => retry_after_ms,
                _ => 0,
            };
            let message = match error {
                PublishError::TooLarge { bytes_max } => {
                    Some(format!("the batch is over the limit of {bytes_max} bytes"))
                }
                PublishError::Malformed => Some(BatchError::Compressed.to_string()),
                PublishError::Timestamp { timestamp_ms } => Some(format!(
                    "the record time {timestamp_ms} is further from the broker's clock than \
                     message.timestamp.before.max.ms or message.timestamp.after.max.ms allows"
                )),
                PublishError::OutOfSequence { expected } => Some(format!("the next sequence number is {expected}")),
                PublishError::Full(full) => Some(full.to_string()),
                PublishError::QueueFull => Some(PublishError::QUEUE_FULL.to_owned()),
                PublishError::StorageFull => Some("the disk is full".to_owned()),
                PublishError::Overloaded { .. } => Some("the broker is busy, nothing was appended".to_owned()),
                PublishError::NotInTransaction => Some("no transaction is open on this partition".to_owned()),
                _ => None,
            };
            let refusal = Refusal::new(errors::publish(&error), message.unwrap_or_default());
            (unpublished(index, refusal), retry_after_ms)
        }
    }
}

/// The error response for one partition.
pub fn unpublished(index: i32, refusal: Refusal) -> PartitionProduceResponse {
    let Refusal { code, message, records } = refusal;
    let message = (!message.is_empty()).then(|| Text::from(message));
    let record_error =
        |batch_index| BatchIndexAndErrorMessage { batch_index, batch_index_error_message: message.clone() };
    PartitionProduceResponse {
        index,
        error_code: code.number(),
        base_offset: -1,
        log_append_time_ms: -1,
        log_start_offset: -1,
        record_errors: records.iter().copied().map(record_error).collect(),
        error_message: message,
        current_leader: None,
    }
}

// Fetch

/// A consumer's isolation level: read_uncommitted (0) or read_committed (1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IsolationLevel {
    pub committed_only: bool,
}

impl IsolationLevel {
    fn isolation(self) -> Isolation {
        if self.committed_only { Isolation::Stable } else { Isolation::High }
    }
}

/// Builds a read that sets a watch if it reaches the end. The watch id is the partition id.
pub fn read(place: &PartitionRef, from: u64, bytes_max: u32, isolation: IsolationLevel, leader_epoch: i32) -> Command {
    Command::Read(Read {
        partition: place.partition,
        from: Offset(from),
        bytes_max,
        isolation: isolation.isolation(),
        leader_epoch: client_epoch(leader_epoch),
        watch: Some(place.partition.0),
    })
}

/// The result of reading one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRead {
    pub chunks: Vec<Bytes>,
    pub bytes: usize,
    pub watermarks: Watermarks,
    pub aborted: Option<Vec<AbortedTransaction>>,
    /// If the read reached the end, the offset from which the kernel now watches.
    pub caught_up_at: Option<u64>,
}

/// A partition's offsets in the protocol's terms; -1 means unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watermarks {
    pub log_start_offset: i64,
    pub last_stable_offset: i64,
    pub high_watermark: i64,
}

impl Watermarks {
    pub const UNKNOWN: Watermarks = Watermarks { log_start_offset: -1, last_stable_offset: -1, high_watermark: -1 };
}

/// Converts the reply to a [`read`].
pub fn found(from: u64, isolation: IsolationLevel, reply: ReadReply) -> PartitionRead {
    let next = next_offset(&reply.chunks).map_or(from, |next| next.max(from));
    let end = if isolation.committed_only { reply.stable } else { reply.high };
    let aborted = isolation.committed_only.then(|| {
        let transaction = |(producer, first): &(ProducerId, Offset)| AbortedTransaction {
            producer_id: producer.0,
            first_offset: offset(*first),
        };
        reply.aborted.iter().map(transaction).collect()
    });
    PartitionRead {
        bytes: reply.bytes,
        watermarks: Watermarks {
            log_start_offset: offset(reply.start),
            last_stable_offset: offset(reply.stable),
            high_watermark: offset(reply.high),
        },
        aborted,
        caught_up_at: (reply.next >= end).then_some(next),
        chunks: reply.chunks,
    }
}

/// False if the chunks hold only empty batches, which cover the gaps of mirrors.
pub fn has_records(chunks: &[Bytes]) -> bool {
    chunks.iter().any(|chunk| headers(chunk).any(|(_, header)| header.record_count > 0))
}

/// Removes the batches without records. Returns whether there were any.
pub fn hide_empty_batches(reply: &mut ReadReply) -> bool {
    if reply.chunks.iter().all(|chunk| headers(chunk).all(|(_, header)| header.record_count > 0)) {
        return false;
    }
    let kept = reply.chunks.iter().flat_map(|chunk| {
        let filled = headers(chunk).filter(|(_, header)| header.record_count > 0);
        filled.map(move |(at, header)| chunk.slice(at..at + header.bytes))
    });
    reply.chunks = kept.collect();
    reply.bytes = reply.chunks.iter().map(Bytes::len).sum();
    true
}

/// The position and header of each batch in a chunk of whole batches.
fn headers(chunk: &[u8]) -> impl Iterator<Item = (usize, Header)> + '_ {
    let read = move |at: usize| Some((at, Header::read(chunk.get(at..)?)?));
    std::iter::successors(read(0), move |(at, header)| read(at + header.bytes.max(HEADER_BYTES)))
}

/// The offset after the last batch, found by stepping over the headers.
fn next_offset(chunks: &[Bytes]) -> Option<u64> {
    let mut rest: &[u8] = chunks.last()?;
    let mut next = None;
    while let Some(header) = Header::read(rest) {
        next = Some(header.next_offset().0);
        rest = rest.get(header.bytes.max(HEADER_BYTES)..)?;
    }
    next
}

/// The response for one partition.
pub fn partition_data(index: i32, found: PartitionRead) -> PartitionData {
    PartitionData {
        partition_index: index,
        error_code: 0,
        high_watermark: found.watermarks.high_watermark,
        last_stable_offset: found.watermarks.last_stable_offset,
        log_start_offset: found.watermarks.log_start_offset,
        aborted_transactions: found.aborted,
        preferred_read_replica: -1,
        records: Records(found.chunks),
        current_leader: None,
    }
}

// ListOffsets

/// The meaning of a ListOffsets timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    Ask(LocateBy),
    /// A query about tiered storage, which never finds an offset.
    Nothing,
}

/// Interprets a ListOffsets timestamp for a request version.
pub fn query(timestamp: i64, version: i16) -> Result<OffsetQuery, ErrorCode> {
    match timestamp {
        // Latest, earliest.
        -1 => Ok(OffsetQuery::Ask(LocateBy::End)),
        -2 => Ok(OffsetQuery::Ask(LocateBy::Start)),
        -3 if version >= 7 => Ok(OffsetQuery::Ask(LocateBy::MaxTimestamp)),
        // Earliest local offset. All data is local.
        -4 if version >= 8 => Ok(OffsetQuery::Ask(LocateBy::Start)),
        // Latest tiered offset; earliest offset pending upload.
        -5 if version >= 9 => Ok(OffsetQuery::Nothing),
        -6 if version >= 11 => Ok(OffsetQuery::Nothing),
        // Version 0 would mean the starts of the segment files before that time.
        timestamp if timestamp >= 0 && version >= 1 => Ok(OffsetQuery::Ask(LocateBy::Timestamp(timestamp))),
        _ => Err(ErrorCode::UnsupportedVersion),
    }
}

pub fn locate(place: &PartitionRef, by: LocateBy, isolation: IsolationLevel, leader_epoch: i32) -> Command {
    Command::Locate(Locate {
        partition: place.partition,
        by,
        isolation: isolation.isolation(),
        leader_epoch: client_epoch(leader_epoch),
    })
}

/// The response for one partition. `None` means that no record matches.
pub fn located(index: i32, located: Option<Located>) -> ListOffsetsPartitionResponse {
    let answer = located.and_then(|located| Some((located, located.offset?)));
    ListOffsetsPartitionResponse {
        partition_index: index,
        error_code: 0,
        old_style_offsets: Vec::new(),
        timestamp: answer.and_then(|(located, _)| located.timestamp_ms).unwrap_or(-1),
        offset: answer.map_or(-1, |(_, found)| offset(found)),
        leader_epoch: answer.map_or(-1, |(located, _)| located.leader_epoch.0),
    }
}

// Topics

/// Kafka's limit, which is below the kernel's.
const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Lists the topics that this client may see and Kafka can spell, in name order.
pub fn topics<'a>(catalog: &'a Catalog, who: &'a Ctx) -> impl Iterator<Item = &'a Arc<Topic>> {
    catalog.topics(who).filter(|topic| is_topic_name(&topic.name))
}

/// Tells whether Kafka can spell this name. Topics with other names do not exist for Kafka's clients.
pub fn is_topic_name(name: &str) -> bool {
    let letter = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !matches!(name, "" | "." | "..") && name.len() <= TOPIC_NAME_BYTES_MAX && name.bytes().all(letter)
}

/// Refuses the name of one of Kafka's internal topics. An ordinary topic of that name would show a lag monitor no
/// group and no error, and would let any writer forge commits.
pub fn check_not_internal(name: &str) -> Result<(), Refusal> {
    if matches!(name, "__consumer_offsets" | "__transaction_state" | "__share_group_state") {
        let message = format!("{name} is internal to Apache Kafka, and no client can create it or write to it.");
        return Err(Refusal::new(ErrorCode::InvalidTopicException, message));
    }
    Ok(())
}

/// Finds a topic whose name differs only in dots and underscores. Apache Kafka forbids such pairs because their metrics
/// collide, and tools rely on that.
pub fn colliding<'a>(catalog: &'a Catalog, who: &'a Ctx, name: &str) -> Option<&'a Arc<Topic>> {
    catalog.alike(who, name)
}

/// Refuses a wait, early replies, deduplication or a new pool before their format.
///
/// A home shard of the previous version would store the pool without checking a right.
pub fn check_format(format: &FormatGate, config: &TopicConfig, current: Option<&TopicSettings>) -> Result<(), String> {
    if let Some((needed, setting)) = kernel::limits::overload::newer_setting(config.given()) {
        format.require(needed, setting)?;
    }
    let pool = pools::named_in(config.given());
    if pool.is_none() || pool == current.and_then(|settings| pools::named_in(&settings.stored)) {
        return Ok(());
    }
    format.require(Format::V4, pools::POOL)
}

/// Refuses a value that this node cannot keep: too many replicas in sync, or tiered storage without a bucket.
pub fn check_value(catalog: &Catalog, has_bucket: bool, name: &str, value: Option<&str>) -> Result<(), String> {
    let nodes = catalog.nodes();
    let value = value.unwrap_or_default().trim();
    let is_beyond_majority =
        || !nodes.voters.is_empty() && value.parse().is_ok_and(|count: usize| count > nodes.majority());
    match name {
        topic::MIN_IN_SYNC if is_beyond_majority() => Err(format!(
            "{name}={value} cannot be kept: this cluster acknowledges once {} of its {} replicas have synced a record.",
            nodes.majority(),
            nodes.replication_factor()
        )),
        topic::REMOTE_STORAGE if !has_bucket && value.eq_ignore_ascii_case("true") => Err(format!(
            "Tiered storage functionality is disabled in the broker: {name}=true needs a node with a bucket"
        )),
        _ => Ok(()),
    }
}

/// The broker's defaults for an existing topic.
///
/// Compaction deletes every record whose key comes again. Nobody means that for an AMQP stream, a RocketMQ topic or a
/// topic of dead letters, so the broker's `log.cleanup.policy` never starts it there. A compacted topic goes on
/// inheriting, because the default policy would delete its old records.
pub fn defaults_for(settings: &TopicSettings, defaults: &Defaults) -> Defaults {
    let is_foreign = settings.is_queue || settings.is_indexed || settings.sources().next().is_some();
    if is_foreign && settings.compaction.is_none() { defaults.with_cleanup_policy(None) } else { defaults.clone() }
}

/// The broker's defaults for a topic whose own configs a client changes.
///
/// A topic may have missed a change of `log.cleanup.policy`, for example while it was deleted. Either policy deletes
/// records that the other keeps, so the change of an unrelated config must not switch the policy.
pub fn defaults_at_change(settings: &TopicSettings, defaults: &Defaults) -> Defaults {
    match TopicConfig::stored(&settings.stored).given_value(topic::CLEANUP_POLICY) {
        Some(_) => defaults_for(settings, defaults),
        None => defaults.with_cleanup_policy(cleanup_policy(settings)),
    }
}

/// The policy that the topic has set or inherited. `None` stands for Kafka's own default.
pub fn cleanup_policy(settings: &TopicSettings) -> Option<&str> {
    settings.in_force().find(|(name, _)| *name == topic::CLEANUP_POLICY).map(|(_, policy)| policy)
}

/// The shard and command that create a topic. `random` becomes the topic's id.
pub fn declare(
    catalog: &Catalog,
    who: &Ctx,
    random: [u8; 16],
    name: &str,
    partition_count: u32,
    config: &TopicConfig,
    validate_only: bool,
) -> (ShardId, Command) {
    let declare = DeclareTopic {
        topic: TopicId::from_random(random),
        name: Arc::from(name),
        partition_count,
        settings: topic_settings(config, None),
        validate_only,
    };
    (catalog.home_shard(who.namespace), Command::DeclareTopic(declare))
}

/// The kernel's settings for a topic config. Kafka clients cannot change `is_queue` or `is_indexed`.
pub fn topic_settings(config: &TopicConfig, current: Option<&TopicSettings>) -> TopicSettings {
    let (lag_ms_min, lag_ms_max) = config.compaction_lag_ms();
    // Produce reads its configs from the catalog, and cannot ask a coordinator for the broker's defaults.
    let own = config.given().iter().filter(|(name, _)| !name.starts_with(INHERITED_PREFIX)).cloned();
    let inherited = config.inherited().map(|(name, value)| (format!("{INHERITED_PREFIX}{name}").into(), value.clone()));
    let stored: Overrides = own.chain(inherited).collect();
    TopicSettings {
        retention_ms: config.retention_ms(),
        retention_bytes: config.retention_bytes(),
        batch_bytes_max: config.batch_bytes_max(),
        compaction: config.is_compacted().then(|| Compaction {
            lag_ms_min,
            lag_ms_max,
            tail_ms_max: config.segment_ms(),
            tombstone_ms: config.delete_retention_ms(),
            dirty_permille_min: config.dirty_permille_min(),
        }),
        is_queue: current.is_some_and(|settings| settings.is_queue),
        is_indexed: current.is_some_and(|settings| settings.is_indexed),
        stored: stored.into_iter().collect(),
    }
}

/// The shard and command that replace a topic's config, provided the topic still matches the catalog.
pub fn alter(
    catalog: &Catalog,
    who: &Ctx,
    topic: &Topic,
    config: &TopicConfig,
    validate_only: bool,
) -> (ShardId, Command) {
    let alter =
        AlterTopic { settings: topic_settings(config, Some(&topic.settings)), validate_only, ..unaltered(topic) };
    (catalog.home_shard(who.namespace), Command::AlterTopic(alter))
}

/// The shard and command that apply changed broker defaults to a topic. `None` if the topic is unaffected, or takes
/// its settings from an import.
pub fn follow(catalog: &Catalog, who: &Ctx, topic: &Topic, defaults: &Defaults) -> Option<(ShardId, Command)> {
    let config = TopicConfig::stored(&topic.settings.stored).under(&defaults_for(&topic.settings, defaults));
    let is_changed = !topic.is_mirror() && topic_settings(&config, Some(&topic.settings)) != topic.settings;
    is_changed.then(|| alter(catalog, who, topic, &config, false))
}

/// The shard and command that raise a topic's partition count.
pub fn grow(
    catalog: &Catalog,
    who: &Ctx,
    topic: &Topic,
    partition_count: u32,
    validate_only: bool,
) -> (ShardId, Command) {
    let alter = AlterTopic { partition_count, validate_only, ..unaltered(topic) };
    (catalog.home_shard(who.namespace), Command::AlterTopic(alter))
}

pub fn unaltered(topic: &Topic) -> AlterTopic {
    let partition_count = topic.partitions.len() as u32;
    AlterTopic {
        topic: topic.id,
        seen: topic.settings.clone(),
        seen_partition_count: partition_count,
        settings: topic.settings.clone(),
        partition_count,
        validate_only: false,
    }
}

pub fn delete(catalog: &Catalog, who: &Ctx, topic: &Topic) -> (ShardId, Command) {
    (catalog.home_shard(who.namespace), Command::DeleteTopic { topic: topic.id })
}

/// Whether the client may perform `action` on the cluster, which is the client's namespace.
pub fn may_cluster(who: &Ctx, action: Action) -> bool {
    who.may(Resource::Namespace, action)
}

/// Whether the client may perform `action` on objects that all namespaces share, such as users.
pub fn may(who: &Ctx, action: Action) -> bool {
    who.may(Resource::Node, action)
}

/// The shard and command for a request to the config coordinator.
pub fn configs(catalog: &Catalog, who: &Ctx, ask: &configs::Ask) -> (ShardId, Command) {
    (catalog.home_shard(who.namespace), Command::Coordinator { which: configs::CONFIGS, input: ask.encode() })
}

/// The epoch of the shard that manages the namespace's topics.
pub fn home_shard_epoch(catalog: &Catalog, who: &Ctx) -> i32 {
    let placement = Placement { partition: PartitionId(0), shard: catalog.home_shard(who.namespace), epoch_base: 0 };
    catalog.leader_epoch(&placement).0
}

// DeleteRecords, OffsetForLeaderEpoch, DescribeLogDirs, DescribeProducers

/// Deletes the records before an offset; -1 deletes all records.
pub fn trim(place: &PartitionRef, before: i64) -> Result<(ShardId, Command), ErrorCode> {
    let before = match before {
        -1 => None,
        before => Some(Offset(u64::try_from(before).map_err(|_| ErrorCode::OffsetOutOfRange)?)),
    };
    Ok((place.shard, Command::Trim(Trim { partition: place.partition, before })))
}

/// Looks up the end offset of a leader epoch. `None` if the epoch is negative.
pub fn epoch_end(place: &PartitionRef, epoch: i32, current_epoch: i32) -> Option<(ShardId, Command)> {
    let by = LocateBy::EpochEnd(client_epoch(epoch)?);
    Some((place.shard, locate(place, by, IsolationLevel { committed_only: false }, current_epoch)))
}

/// The response for one partition. An unknown epoch yields -1.
pub fn epoch_ended(partition: i32, located: Option<Located>) -> EpochEndOffset {
    let answer = located.and_then(|located| Some((located.leader_epoch.0, offset(located.offset?))));
    let (leader_epoch, end_offset) = answer.unwrap_or((-1, -1));
    EpochEndOffset { error_code: 0, partition, leader_epoch, end_offset }
}

pub fn describe(place: &PartitionRef, producers_max: u32) -> (ShardId, Command) {
    (place.shard, Command::Describe(Describe { partition: place.partition, producers_max }))
}

/// Converts a partition's producer states.
pub fn producers(described: &Described) -> Vec<ProducerState> {
    let producer = |producer: &DescribedProducer| ProducerState {
        producer_id: producer.id.0,
        producer_epoch: i32::from(producer.epoch.0),
        last_sequence: producer.last_sequence,
        last_timestamp: i64::try_from(producer.last_ms).unwrap_or(i64::MAX),
        coordinator_epoch: -1,
        current_txn_start_offset: producer.open_from.map_or(-1, offset),
    };
    described.producers.iter().map(producer).collect()
}

// InitProducerId

/// The shard and command that allocate a producer id.
pub fn init_producer() -> (ShardId, Command) {
    (ShardId::META, Command::InitProducer)
}

/// The new producer's id and epoch.
pub fn producer(ready: ProducerReady) -> (i64, i16) {
    (ready.id.0, ready.epoch.0)
}

// Transactions

/// Converts a request's producer id and epoch.
pub fn identity((id, epoch): (i64, i16)) -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

/// Whether the client may perform `action` on a transactional id.
pub fn may_transaction(who: &Ctx, name: &str, action: Action) -> bool {
    who.may(Resource::Transaction { namespace: who.namespace, name }, action)
}

/// The shard and command for a request to the group coordinator inside a transaction.
pub fn ask_in(
    catalog: &Catalog,
    who: &Ctx,
    in_transaction: InTransaction,
    producer: ProducerIdAndEpoch,
    ask: &Ask,
) -> (ShardId, Command) {
    let transaction = Box::new(in_transaction);
    let which = CoordinatorNumber::KafkaGroups as u8;
    let input = ask.encode();
    (catalog.home_shard(who.namespace), Command::StageInTransaction { transaction, producer, which, input })
}

// Groups

/// The shard and command for a request to the group coordinator.
pub fn ask(catalog: &Catalog, who: &Ctx, ask: &Ask) -> (ShardId, Command) {
    (
        catalog.home_shard(who.namespace),
        Command::Coordinator { which: CoordinatorNumber::KafkaGroups as u8, input: ask.encode() },
    )
}
