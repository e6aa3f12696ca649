// SPDX-License-Identifier: Apache-2.0
//! The requests that store a message: sends, replies, retries, recalls and the ends of transactions.

use super::call::Call;
use crate::coordinator::Verb;
use crate::delays::Delay;
use crate::errors::{Error, INFLATED_SETTING};
use crate::ids;
use crate::message::{self, Codec, Message};
use crate::properties::{self, Properties};
use crate::read::Stored;
use crate::remoting::refusal::Response;
use crate::remoting::routes;
use crate::remoting::wire::{Fields, Frame, ReturnAddress, stored};
use crate::send::{Sent, Timing};
use crate::settings::Settings;
use crate::tasks::Broker;
use crate::topics::{self, Topic};
use contract::memory::ClientMemory;
use core::net::SocketAddr;
use kernel::auth::Action;
use kernel::{Catalog, Ctx};
use model::Now;

pub const API: &str = "SEND_MESSAGE";

const SEND_MESSAGE: i32 = 10;
const SEND_MESSAGE_V2: i32 = 310;
const SEND_BATCH_MESSAGE: i32 = 320;
const SEND_REPLY_MESSAGE: i32 = 324;
const SEND_REPLY_MESSAGE_V2: i32 = 325;

/// Values of `sysFlag`.
const TRANSACTION_COMMIT: i32 = 0x8;
const TRANSACTION_ROLLBACK: i32 = 0xC;

/// Covers a `Message`, and the fixed parts of a record and its batch.
const MESSAGE_BYTES: usize = 256;
/// The delay level of a first retry: ten seconds by default.
const FIRST_RETRY_LEVEL: u64 = 3;

/// The surroundings in which a send arrives.
pub struct Scene<'a> {
    pub settings: &'a Settings,
    pub catalog: &'a Catalog,
    pub ctx: &'a Ctx,
    pub born_host: SocketAddr,
    pub memory: &'a ClientMemory,
}

/// A parsed and checked send.
pub struct SendRequest {
    pub from: ReturnAddress,
    pub topic: String,
    /// `None` lets the broker choose.
    queue: Option<u32>,
    /// At least one message.
    pub messages: Vec<Message>,
    /// The messages need nothing but an append.
    pub is_plain: bool,
    /// The growth of the body by inflation.
    pub inflated_bytes: usize,
    /// The compression of the body as the client sent it.
    pub codec: Option<Codec>,
    new_topic_queues: u32,
    reconsume_times_max: Option<i64>,
    /// The producer group, if the message is a reply.
    replier: Option<String>,
}

/// The requests that bypass the table of verbs.
pub const CODES: [(i32, &str); 5] = [
    (SEND_MESSAGE, "SEND_MESSAGE"),
    (SEND_MESSAGE_V2, "SEND_MESSAGE_V2"),
    (SEND_BATCH_MESSAGE, "SEND_BATCH_MESSAGE"),
    (SEND_REPLY_MESSAGE, "SEND_REPLY_MESSAGE"),
    (SEND_REPLY_MESSAGE_V2, "SEND_REPLY_MESSAGE_V2"),
];

pub fn is_send(code: i32) -> bool {
    CODES.iter().any(|(send, _)| *send == code)
}

impl SendRequest {
    pub fn read(now: Now, scene: &Scene<'_>, request: &Frame) -> Result<SendRequest, Error> {
        let Scene { settings, born_host, .. } = *scene;
        if request.body.len() > settings.body_bytes_max() {
            return Err(Error::TooLarge { bytes_max: settings.body_bytes_max() });
        }
        let fields = &request.fields;
        // Clients disagree about which codes use the short names.
        let is_short = fields.get("b").is_some();
        let name = |short, long| if is_short { short } else { long };
        let unknown = |number| Error::IllegalMessage(format!("the compression type {number} is unknown"));
        let mut message = Message {
            flag: fields.number(name("h", "flag"))?,
            born_ms: fields.number(name("g", "bornTimestamp"))?,
            born_host,
            reconsume_times: fields.optional::<i32>(name("j", "reconsumeTimes"))?.unwrap_or(0).max(0) as u32,
            properties: Properties::from_text(fields.get(name("i", "properties")).unwrap_or_default().to_owned()),
            body: request.body.clone(),
            codec: stored::codec_of(fields.number(name("f", "sysFlag"))?).map_err(unknown)?,
        };
        let topic = fields.text(name("b", "topic"))?;
        let codec = message.codec;
        if let Some(codec) = codec {
            inflate_if_small(&mut message, codec, topic, scene)?;
        }
        let inflated_bytes = message.body.len().saturating_sub(request.body.len());
        let malformed = |malformed| Error::IllegalMessage(format!("the batch is malformed: {malformed}"));
        let is_batch = request.code == SEND_BATCH_MESSAGE || fields.is_true(name("m", "batch"));
        if is_batch && message.codec.is_some() {
            return Err(Error::IllegalMessage("the batch is too large after decompression".to_owned()));
        }
        let messages = if is_batch { stored::read_batch(&message).map_err(malformed)? } else { vec![message] };
        let is_reply = matches!(request.code, SEND_REPLY_MESSAGE | SEND_REPLY_MESSAGE_V2);
        let is_plain =
            are_plain(now, settings, &messages, is_batch)? && !is_reply && !topic.starts_with(topics::RETRY_PREFIX);
        if !is_plain && messages.len() > 1 {
            return Err(Error::IllegalMessage("a batch takes only plain messages for a plain topic".to_owned()));
        }
        Ok(SendRequest {
            from: request.return_address(),
            topic: topic.to_owned(),
            queue: u32::try_from(fields.number::<i32>(name("e", "queueId"))?).ok(),
            messages,
            is_plain,
            inflated_bytes,
            codec,
            new_topic_queues: fields.optional(name("d", "defaultTopicQueueNums"))?.unwrap_or(u32::MAX),
            reconsume_times_max: fields.optional(name("l", "maxReconsumeTimes"))?,
            replier: is_reply.then(|| fields.get(name("a", "producerGroup")).unwrap_or_default().to_owned()),
        })
    }

    /// The queue that the producer asks for. In a topic with priorities, a single message's priority is its queue.
    pub fn queue_in(&self, topic: &Topic) -> Option<u32> {
        let priority = match &self.messages[..] {
            [message] if topic.message_type() == "PRIORITY" => message.properties.get(properties::PRIORITY),
            _ => None,
        };
        let last = topic.shape.unreserved_write_count() - 1;
        priority.and_then(|text| text.parse::<u32>().ok()).map(|priority| priority.min(last)).or(self.queue)
    }

    /// An upper bound on the messages' size in memory and in a batch, where a property may also be the key.
    pub fn held_bytes(&self) -> usize {
        self.messages.iter().map(|one| MESSAGE_BYTES + one.body.len() + 2 * one.properties.text().len()).sum()
    }
}

/// Writes the fields of a successful send.
pub fn write_result(
    fields: &mut Fields,
    (settings, store_host): (&Settings, SocketAddr),
    queue: u32,
    offset: u64,
    physical_offsets: impl Iterator<Item = u64>,
) {
    let ids = physical_offsets.map(|offset| ids::offset_message_id(store_host, offset));
    fields.push("msgId", ids.reduce(|all, id| all + "," + &id).unwrap_or_default());
    fields.push("queueId", queue);
    fields.push("queueOffset", offset);
    fields.push("MSG_REGION", stored::REGION);
    fields.push("TRACE_ON", settings.declared.trace_on);
}

/// Serves the sends that `appends.rs` declined.
pub async fn send(broker: Broker, mut send: SendRequest) -> Response {
    let mut frame = Frame::success();
    let by = (&*broker.settings, routes::store_host(&broker.settings, &broker.catalog(), broker.ctx.namespace));
    if let Some(producer_group) = send.replier {
        reply(&broker, send.topic, producer_group, &send.messages[0]).await?;
        write_result(&mut frame.fields, by, 0, 0, [0].into_iter());
        return Ok(frame);
    }
    topics::check_sendable(&send.topic)?;
    let mut topic = broker.topic_or_create(&send.topic, Action::Write, send.new_topic_queues).await?;
    topic.is_answered = !send.from.is_one_way;
    // A producer with the template's route, or with an old route, may name a queue that the topic lacks.
    let [low, high, ..] = broker.random();
    let queue =
        send.queue_in(&topic).unwrap_or(u16::from_le_bytes([low, high]).into()) % topic.shape.unreserved_write_count();
    if send.is_plain {
        let all = broker.append(&topic, queue, &send.messages).await?;
        let first = all.first().ok_or_else(Error::unexpected)?;
        write_result(&mut frame.fields, by, first.queue, first.offset, all.iter().map(|sent| sent.physical_offset));
        return Ok(frame);
    }
    let mut message = send.messages.swap_remove(0);
    // Clients before 3.5 give no ids, and a transaction needs one.
    if message.properties.get(properties::UNIQUE_KEY).is_none() {
        message.properties.push(properties::UNIQUE_KEY, &ids::upper_hex(&broker.random()));
    }
    if let Some(id) = message.properties.get(properties::UNIQUE_KEY) {
        frame.fields.push("transactionId", id);
    }
    let sent = send_one(&broker, &topic, queue, message, send.reconsume_times_max).await?;
    write_result(&mut frame.fields, by, queue, sent.offset, [sent.physical_offset].into_iter());
    if let Some(handle) = sent.recall_handle {
        frame.fields.push("recallHandle", handle);
    }
    Ok(frame)
}

/// A consumer returns a message that the consumer failed to process.
pub(super) async fn send_back(call: Call) -> Response {
    let broker = &call.broker;
    let group = call.text("group")?;
    let settings = broker.group(group).await?;
    if settings.retry_queue_nums == 0 {
        return Ok(Frame::success());
    }
    let physical_offset = call.number("offset")?;
    let retry_topic = format!("{}{group}", topics::RETRY_PREFIX);
    let likely = [call.get("originTopic").unwrap_or_default(), &retry_topic];
    let mut message = broker.labelled(group, broker.message_at(physical_offset, &likely).await?);
    let id = ids::offset_message_id(call.store_host(), physical_offset);
    for name in [properties::ORIGIN_MESSAGE_ID, properties::UNIQUE_KEY] {
        if message.properties.get(name).is_none() {
            message.properties.push(name, &id);
        }
    }
    broker.count_returned(group, &message);
    let times = u64::from(message.reconsume_times);
    message.reconsume_times = message.reconsume_times.saturating_add(1);
    let times_max = call.natural("maxReconsumeTimes")?.unwrap_or(settings.retry_max_times.into());
    match u64::try_from(call.number::<i64>("delayLevel")?).ok().filter(|_| times < times_max) {
        None => broker.dead_letter(group, message).await?,
        Some(asked) => {
            let level = if asked == 0 { FIRST_RETRY_LEVEL + times } else { asked };
            broker.retry(group, message, Some(Delay::of_level(level, &broker.settings.declared))).await?
        }
    };
    Ok(Frame::success())
}

pub(super) async fn end_transaction(call: Call) -> Response {
    let decision = call.number("commitOrRollback")?;
    if matches!(decision, TRANSACTION_COMMIT | TRANSACTION_ROLLBACK) {
        let id = call.text("transactionId").or_else(|_| call.text("msgId"))?;
        call.broker.end_transaction(id, Some(call.number("commitLogOffset")?), decision == TRANSACTION_COMMIT).await?;
    }
    Ok(Frame::success())
}

/// An operator turns a message that no producer decided into a half message again.
pub(super) async fn resume_check(call: Call) -> Response {
    let physical_offset = ids::physical_offset_in(call.text("msgId")?).ok_or(Error::NoMessage)?;
    let Stored { topic, message, .. } = call.broker.message_at(physical_offset, &[topics::UNDECIDED]).await?;
    let real_topic = message.properties.get(properties::REAL_TOPIC).filter(|_| topic.name() == topics::UNDECIDED);
    let topic = call.broker.topic(real_topic.ok_or(Error::NoMessage)?, Action::Write)?;
    let queue = message.properties.get(properties::REAL_QUEUE_ID).and_then(|id| id.parse().ok());
    call.broker.send(&topic, queue.ok_or(Error::NoMessage)?, message).await?;
    Ok(Frame::success())
}

pub(super) async fn recall(call: Call) -> Response {
    let id = call.broker.recall(call.text("topic")?, call.text("recallHandle")?).await?;
    Ok(Frame::success().with("msgId", id))
}

/// A consumer that sends to its retry topic leaves the count of retries to the broker.
///
/// An orderly consumer retries by itself, and sends only a message that it has given up. Clients before 5.0 then state
/// a count that only equals the maximum, so the group's locks decide.
async fn send_one(
    broker: &Broker,
    topic: &Topic,
    queue: u32,
    message: Message,
    times_max: Option<i64>,
) -> Result<Sent, Error> {
    if let Some(group) = topic.name().strip_prefix(topics::RETRY_PREFIX) {
        let usual_max = broker.group(group).await?.retry_max_times;
        let is_exhausted = i64::from(message.reconsume_times) > times_max.unwrap_or(usual_max.into())
            || broker.coordinate(Verb::HasLock { group: group.to_owned() }).await?;
        if !topic.takes(&message, Ctx::allows) {
            return Box::pin(give_back(broker, topic, group, message, is_exhausted)).await;
        }
        if is_exhausted {
            return broker.dead_letter(group, message).await;
        }
    }
    broker.send(topic, queue, message).await
}

/// Serves a consumer that may not write the message's topic. The broker copies the stored message in its place.
async fn give_back(
    broker: &Broker,
    topic: &Topic,
    group: &str,
    copy: Message,
    is_exhausted: bool,
) -> Result<Sent, Error> {
    let Some(stored) = broker.stored_original(&copy).await? else {
        // The send fails, and logs the missing right.
        return broker.send(topic, 0, copy).await;
    };
    let message = Message { reconsume_times: copy.reconsume_times, ..broker.labelled(group, stored) };
    let delay = Timing::of(&copy, &broker.settings, broker.now().wall_ms)?.delay();
    if is_exhausted { broker.dead_letter(group, message).await } else { broker.retry(group, message, delay).await }
}

/// A reply goes straight to the requester's connection and is not stored.
async fn reply(broker: &Broker, topic: String, producer_group: String, message: &Message) -> Result<(), Error> {
    let unaddressed = || Error::Invalid(format!("the reply lacks the property {}", properties::REPLY_TO_CLIENT));
    let client_id = message.properties.get(properties::REPLY_TO_CLIENT).ok_or_else(unaddressed)?.to_owned();
    let verb = Verb::Reply { client_id, topic, producer_group };
    broker.coordinate_with::<()>(verb, message.to_batch(0).bytes()).await.map(drop)
}

fn are_plain(now: Now, settings: &Settings, messages: &[Message], is_batch: bool) -> Result<bool, Error> {
    messages.iter().try_fold(true, |all, message| {
        let is_lite = message.properties.text().contains(properties::LITE_TOPIC)
            && message.properties.get(properties::LITE_TOPIC).is_some();
        let is_due = match Timing::of(message, settings, now.wall_ms)? {
            Timing::Now => true,
            // No transaction uses a batch, so the mark stems from a consumed message that an application sends on.
            Timing::AtCommit(None) => is_batch,
            Timing::After(_) | Timing::AtCommit(Some(_)) => false,
        };
        Ok(is_due && !is_lite && all)
    })
}

/// Inflates a compressed body, unless the result would exceed the setting or the topic's limit on a batch.
fn inflate_if_small(message: &mut Message, codec: Codec, topic: &str, scene: &Scene<'_>) -> Result<(), Error> {
    // Unchecked: the lookup only chooses the stored form, and the send asks about the topic later.
    let stored = scene.catalog.by_name(&scene.ctx.as_system(), topic);
    let batch_bytes_max = stored.map_or(usize::MAX, |stored| stored.settings.batch_bytes_max as usize);
    let topic_bytes = batch_bytes_max.saturating_sub(2 * (MESSAGE_BYTES + message.properties.text().len()));
    let (bytes_max, setting) =
        (topic_bytes, "max.message.bytes").min((scene.settings.inflated_bytes_max(), INFLATED_SETTING));
    match message::inflate(codec, &message.body, bytes_max, scene.memory) {
        Ok(body) => (message.body, message.codec) = (body, None),
        Err(Error::TooLarge { .. }) => {
            let outcome = "kept compressed: readers of other protocols must inflate the body themselves";
            scene.ctx.refused(format_args!("topic {topic}"), setting, outcome);
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
