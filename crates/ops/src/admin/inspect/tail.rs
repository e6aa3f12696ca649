// SPDX-License-Identifier: Apache-2.0
//! A live tail: each poll returns the messages that arrived since the previous poll.
//!
//! Owns: the rate of a tail, and the *tap*. Must not know: how records are read.
//!
//! An exchange stores nothing, so its tail binds a tap: a small volatile queue that expires when the polls stop. The
//! tap's name is a digest of the user and the source, so a cursor reaches no other queue.

use super::cursor::{Cursor, Span, fingerprint};
use super::scan::{Scan, Source, value_bytes};
use super::stored::{Seen, StoredMessage};
use super::terms::Terms;
use crate::admin::error::optional;
use crate::admin::{Admin, AdminError, Result, Scope};
use kernel::api::browse::TAP_PREFIX;
use kernel::api::query::QueueQuery;
use kernel::api::queue::{Bind, BindTo, DeclareQueue, ExchangeSettings, Lifetime, QueueError, QueueSettings};
use kernel::auth::{Action, NoSources, Resource};
use kernel::mirror::GapList;
use kernel::routing::{Arguments, Kind};
use kernel::{Command, Reply, ledger::queue};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// A tail shows this many messages in a second, and skips all but this many of the messages that wait.
const PER_SECOND_MAX: u64 = 100;
/// A full tap drops its oldest message.
const TAP_RECORDS_MAX: u64 = 2 * PER_SECOND_MAX;
const TAP_BYTES_MAX: u64 = 4 * 1024 * 1024;
const TAP_IDLE_MS_MAX: u64 = 30_000;
/// A user has at most this many taps in a namespace. A further tail is refused.
const USER_TAPS_MAX: usize = 16;

/// Polls one topic, queue, exchange or MQTT filter for new messages. Poll about once in a second.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Tail {
    /// The topic to follow.
    pub topic: Option<String>,
    /// Only this partition of the topic.
    pub partition: Option<u32>,
    /// The queue to follow. A message that a consumer settles between two polls counts as skipped.
    pub queue: Option<String>,
    /// The exchange to follow. The tail ends 30 seconds after its last poll.
    pub exchange: Option<String>,
    /// The binding key for the exchange. The default is `#`, and a direct exchange needs a key.
    pub key: Option<String>,
    /// The MQTT topic filter to follow. The tail ends 30 seconds after its last poll.
    pub filter: Option<String>,
    /// The first poll of a topic or a queue also returns up to this many earlier messages, at most 100.
    pub last: Option<u32>,
    /// Cuts each body at this size, at most 65,536. The default is 1,024.
    pub value_bytes_max: Option<u64>,
    /// The `cursor` of the previous answer. The source must stay the same.
    pub cursor: Option<String>,
}

/// One poll of a tail.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Tailed {
    /// The new messages, oldest first: at most 100 for each second since the previous poll, and at most 100 in all.
    pub messages: Vec<StoredMessage>,
    /// The messages since the previous poll that the tail will never show.
    pub skipped: u64,
    /// The cursor of the next poll.
    pub cursor: String,
}

impl Admin {
    /// Needs the right to read the source, at every poll.
    pub async fn tail(&self, namespace: &str, tail: &Tail) -> Result<Tailed> {
        let scope = self.enter(namespace)?;
        let request =
            fingerprint(("tail", &tail.topic, tail.partition, &tail.queue, &tail.exchange, &tail.key, &tail.filter));
        let previous = tail.cursor.as_deref().map(|text| Cursor::read(text, request)).transpose()?;
        let now_ms = self.host.now().wall_ms;
        let elapsed_ms = previous.as_ref().map_or(1000, |previous| now_ms.saturating_sub(previous.stamp).min(1000));
        let terms = Terms::none();
        let allowance = elapsed_ms * PER_SECOND_MAX / 1000;
        let mut scan = Scan::new(self, &scope, &terms, allowance as usize, value_bytes(tail.value_bytes_max));
        let (mut cursor, skipped) = match (&tail.topic, &tail.queue, &tail.exchange, &tail.filter) {
            (Some(name), None, None, None) => {
                follow(&mut scan, &scope, Source::topic(&scope, name)?, tail, previous).await?
            }
            (None, Some(name), None, None) => {
                follow(&mut scan, &scope, Source::queue(&scope, name)?, tail, previous).await?
            }
            (None, None, Some(exchange), None) => {
                self.tap(&mut scan, namespace, exchange, tail.key.as_deref().map(str::as_bytes), previous).await?
            }
            (None, None, None, Some(filter)) => {
                let found = self.key_dialects().iter().find_map(|dialect| dialect.read_filter(filter));
                let (exchange, key) = found.ok_or_else(|| {
                    AdminError::invalid("the filter is invalid: + and # each fill a whole level, and # comes last")
                })?;
                self.tap(&mut scan, namespace, exchange, Some(&key), previous).await?
            }
            _ => return Err(AdminError::invalid("name exactly one topic, queue, exchange or filter")),
        };
        // The time that bought no message stays with the caller, so that quick polls do not starve.
        cursor.stamp = now_ms.saturating_sub(elapsed_ms - scan.messages.len() as u64 * 1000 / PER_SECOND_MAX);
        let mut messages = scan.messages;
        let sources =
            [("topic", &tail.topic), ("queue", &tail.queue), ("exchange", &tail.exchange), ("filter", &tail.filter)];
        for (kind, name) in sources {
            if let Some(name) = name.as_ref().filter(|_| !messages.is_empty()) {
                self.audit_view(namespace, format_args!("{kind} {name}"));
            }
        }
        if tail.topic.is_some() {
            merge_by_time(&mut messages);
        }
        Ok(Tailed { messages, skipped, cursor: cursor.write(request) })
    }

    /// Returns the next cursor and the number of skipped messages.
    async fn tap(
        &self,
        scan: &mut Scan<'_>,
        namespace: &str,
        exchange: &str,
        key: Option<&[u8]>,
        previous: Option<Cursor>,
    ) -> Result<(Cursor, u64)> {
        let viewer = self.enter_routing(namespace).await?;
        // Unchecked: `tap_key` asks about the viewer's right on the exchange. The tap still counts against the viewer.
        let scope = viewer.acting_as(viewer.ctx.principal.clone().unchecked().declaring(NoSources::HiddenFromClients));
        let report = optional(scope.describe_queues(QueueQuery::Topic { name: exchange.into() }).await)?;
        let found = report.and_then(|mut report| report.topics.pop());
        let key = tap_key(&viewer, exchange, found.as_ref().map(|found| &*found.settings), key)?;
        let random = self.host.random_bytes().iter().fold(0, |number: u64, byte| number << 8 | u64::from(*byte));
        let token = previous.as_ref().map_or(random, |previous| previous.token);
        let digest = Sha256::digest(format!("{:?}", (self.caller(), exchange, key, token)));
        let own = format!("{TAP_PREFIX}{}", model::base64::write_id(&Sha256::digest(self.caller().as_bytes())[..9]));
        let queue: Arc<str> = format!("{own}{}", model::base64::write_id(&digest[..16])).into();
        let Some(previous) = previous else {
            open_tap(&scope, &own, &queue, exchange, key).await?;
            return Ok((Cursor { token, ..Cursor::default() }, 0));
        };
        let mut next = previous.spans.first().map_or(0, |span| span.from);
        let mut skipped = 0;
        while !scan.is_full() {
            let taken = match scope.ask(Command::Take { queue: queue.clone(), no_ack: true }).await {
                Ok(Reply::Taken(Ok(Some(taken)))) => taken,
                Ok(Reply::Taken(Ok(None))) => break,
                Ok(Reply::Taken(Err(QueueError::NoQueue))) => {
                    return Err(AdminError::conflict("the tail has expired; start again without the cursor"));
                }
                // The messages so far have left the tap, so the trouble waits for the next poll.
                _ if !scan.messages.is_empty() => break,
                Ok(Reply::Taken(Err(error))) => return Err(error.into()),
                Ok(_) => return Err(AdminError::wrong_reply()),
                Err(error) => return Err(error),
            };
            let seen = Seen { partition: None, delivery: taken.delivery, status: None };
            scan.keep(&seen).await?;
            skipped += seen.offset().saturating_sub(next);
            next = seen.offset() + 1;
        }
        Ok((Cursor { stamp: 0, token, spans: vec![Span::new(0, next, next)] }, skipped))
    }
}

/// Returns the next cursor and the number of skipped messages.
async fn follow(
    scan: &mut Scan<'_>,
    scope: &Scope,
    source: Source,
    tail: &Tail,
    previous: Option<Cursor>,
) -> Result<(Cursor, u64)> {
    let mut spans = source.spans(scope, tail.partition, None).await?;
    let gaps = |span: &Span| match &source {
        Source::Topic(topic) => scope.catalog().gaps_at(topic, span.partition),
        Source::Queue(_) => GapList::default(),
    };
    let mut skipped = 0;
    if let Some(previous) = &previous {
        // Both lists ascend by partition. A new partition has no earlier position, and starts at its first record.
        for (span, earlier) in spans.iter_mut().zip(&previous.spans) {
            span.from = earlier.from.min(span.end);
        }
        skipped = keep_newest(&mut spans, gaps, PER_SECOND_MAX);
    } else {
        keep_newest(&mut spans, gaps, u64::from(tail.last.unwrap_or(0)).min(PER_SECOND_MAX));
    }
    let mut cursor = Cursor { spans, ..Cursor::default() };
    let waiting = cursor.remaining();
    scan.run(&source, &mut cursor.spans).await?;
    // A queue's gaps are settled messages, but a topic's gaps are mostly the markers of transactions.
    if previous.is_some() && matches!(source, Source::Queue(_)) {
        skipped += (waiting - cursor.remaining()).saturating_sub(scan.messages.len() as u64);
    }
    Ok((cursor, skipped))
}

/// Shrinks the spans to `count` offsets in all, shared evenly. Returns the number of offsets that were cut.
fn keep_newest(spans: &mut [Span], gaps: impl Fn(&Span) -> GapList, mut count: u64) -> u64 {
    let mut shortest_first: Vec<_> = spans.iter_mut().map(|span| (gaps(span), span)).collect();
    shortest_first.sort_by_key(|(gaps, span)| gaps.count_in(span.from..span.end));
    let mut spans_left = shortest_first.len() as u64;
    let mut cut = 0;
    for (gaps, span) in shortest_first {
        let stored = gaps.count_in(span.from..span.end);
        let kept = stored.min(count.div_ceil(spans_left));
        cut += stored - kept;
        span.from = gaps.offset_before(span.end, kept);
        count -= kept;
        spans_left -= 1;
    }
    cut
}

/// Interleaves the partitions by time, and keeps the order within each partition.
fn merge_by_time(messages: &mut Vec<StoredMessage>) {
    let mut latest = (None, i64::MIN);
    let timed = messages.drain(..).map(|message| {
        let earlier_ms = if latest.0 == message.partition { latest.1 } else { i64::MIN };
        latest = (message.partition, earlier_ms.max(message.timestamp_ms));
        (latest.1, message)
    });
    let mut timed: Vec<_> = timed.collect();
    timed.sort_by_key(|(time_ms, _)| *time_ms);
    messages.extend(timed.into_iter().map(|(_, message)| message));
}

/// Checks the viewer's right as a binding would, and refuses an exchange whose routing a further binding would change.
fn tap_key<'a>(
    viewer: &Scope,
    name: &str,
    settings: Option<&ExchangeSettings>,
    key: Option<&'a [u8]>,
) -> Result<&'a [u8]> {
    let namespace = viewer.ctx.namespace;
    let filter = key.unwrap_or(b"#");
    let resource = match settings.map(|settings| &settings.kind) {
        None | Some(Kind::Pattern) => Resource::EveryKey { namespace, topic: name, filter },
        Some(_) => Resource::Route { namespace, name },
    };
    // A browse must change nothing, but a tap makes a mandatory publish count as routed.
    if !viewer.ctx.may(resource, Action::Read) {
        return Err(AdminError::forbidden(format!(
            "the user has no permission to read these keys of exchange {name:?}"
        )));
    }
    let settings = settings.ok_or_else(|| AdminError::not_found("exchange", name))?;
    let harm = match settings.kind {
        Kind::Direct if key.is_none() => return Err(AdminError::invalid("a direct exchange needs a key")),
        Kind::Hash(_) => "take messages away from the exchange's queues",
        _ if settings.alternate.is_some() => "keep messages from the alternate exchange",
        _ if settings.auto_delete => "change when the exchange deletes itself",
        _ => return Ok(filter),
    };
    Err(AdminError::conflict(format!("a tail would {harm}: follow a queue instead")))
}

/// A tap whose binding fails stays empty until it expires. The names of the user's taps begin with `own`.
async fn open_tap(scope: &Scope, own: &str, queue: &Arc<str>, exchange: &str, key: &[u8]) -> Result<()> {
    let records_max = Some(TAP_RECORDS_MAX);
    let bytes_max = Some(TAP_BYTES_MAX);
    let settings = QueueSettings {
        life: Lifetime::Volatile,
        unused_ms_max: Some(TAP_IDLE_MS_MAX),
        ledger: Arc::new(queue::Settings { records_max, bytes_max, ..Default::default() }),
        ..QueueSettings::default()
    };
    let declare = DeclareQueue { name: queue.clone(), settings: Some(Arc::new(settings)), by_policy: false };
    let destination = BindTo::Queue(queue.clone());
    let bind = Bind { source: exchange.into(), destination, key: key.into(), arguments: Arguments::default() };
    let Reply::Queue(declared) = scope.ask(Command::DeclareQueue(declare)).await? else {
        return Err(AdminError::wrong_reply());
    };
    declared?;
    // The count follows the declaration, so that simultaneous requests cannot pass the bound together.
    let mut tap_count = 0;
    scope.index_queues(None, |name, _| tap_count += usize::from(name.starts_with(own))).await?;
    if tap_count > USER_TAPS_MAX {
        // A tap that outlives this command has no binding, and expires.
        scope.ask(Command::DeleteQueue { name: queue.clone(), if_unused: false, if_empty: false }).await?;
        return Err(AdminError::conflict(format!(
            "the user already follows {USER_TAPS_MAX} exchanges or filters; a tail ends 30 seconds after its last poll"
        )));
    }
    match scope.ask(Command::Bind(bind)).await? {
        Reply::Done(bound) => Ok(bound.map(drop)?),
        _ => Err(AdminError::wrong_reply()),
    }
}
