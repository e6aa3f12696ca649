// SPDX-License-Identifier: Apache-2.0
//! Stores messages: at once, after a delay, or as half messages that wait for their transaction.
//!
//! A message's properties choose the way, so both protocols express delays and transactions as properties.

use crate::ORIGIN;
use crate::coordinator::{Half, Verb};
use crate::delays::{self, Delay};
use crate::errors::Error;
use crate::ids::{self, RecallHandle};
use crate::message::{Message, Writer};
use crate::properties;
use crate::settings::Settings;
use crate::support::{self, Subject};
use crate::tasks::Broker;
use crate::topics::{self, DEAD_LETTER_PREFIX, RETRY_PREFIX, Topic};
use crate::traffic::{Event, Stored};
use bytes::Bytes;
use kernel::api::command::{Ack, Publish};
use kernel::api::deduplication::Position;
use kernel::api::error::PublishError;
use kernel::api::queue::{Atomic, Attributes, Promise, Recall, Route};
use kernel::auth::Action;
use kernel::{Command, Ctx, Reply, limits::overload};
use model::batch::Builder;
use model::planted::{Bug, planted};
use model::{Offset, PartitionId, base64};

/// The kernel's limit on the id of a delayed record.
const ID_BYTES_MAX: usize = 255;

/// A durable message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// The queue's id. A duplicate has the queue of the first message, whichever queue its send has named.
    pub queue: u32,
    /// 0 for a message that gets its offset later, such as a delayed or half message.
    pub offset: u64,
    pub physical_offset: u64,
    /// Set for a delayed message that has an id.
    pub recall_handle: Option<String>,
}

impl Sent {
    fn at(topic: &Topic, Position { partition: queue, offset }: Position) -> Result<Sent, Error> {
        let Some(Offset(offset)) = offset else { return Ok(Sent { queue, ..Sent::default() }) };
        let physical_offset = ids::physical_offset(topic.queue(queue)?.partition, offset);
        Ok(Sent { queue, offset, physical_offset, recall_handle: None })
    }
}

/// The moment at which consumers may see a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    Now,
    After(Delay),
    /// The delay starts at the commit.
    AtCommit(Option<Delay>),
}

impl Timing {
    /// Checks the size of a message's properties, and reads the timing from them.
    pub fn of(message: &Message, settings: &Settings, now_ms: u64) -> Result<Timing, Error> {
        if message.properties.text().len() > properties::BYTES_MAX {
            return Err(Error::IllegalMessage(format!("the properties exceed {} bytes", properties::BYTES_MAX)));
        }
        let mut is_half = false;
        let mut can_delay = false;
        for (name, value) in message.properties.iter() {
            is_half |= name == properties::TRANSACTION_PREPARED && value == "true";
            can_delay |= delays::can_delay(name);
            // Every send passes here, so only the name of a refused property leads to the table.
            if name == properties::TIMER_DELETE_KEY {
                support::check(Subject::Property, |refused| message.properties.get(refused).map(str::to_owned))
                    .map_err(|error| Error::IllegalMessage(error.to_string()))?;
            }
        }
        let delay = if can_delay { Delay::of(&message.properties, &settings.declared, now_ms)? } else { None };
        Ok(match delay {
            // Older consumers leave the transaction mark on a message that they send to their retry topic.
            _ if is_half && message.reconsume_times == 0 => Timing::AtCommit(delay),
            None => Timing::Now,
            Some(delay) => Timing::After(delay),
        })
    }

    pub fn delay(self) -> Option<Delay> {
        match self {
            Timing::Now => None,
            Timing::After(delay) => Some(delay),
            Timing::AtCommit(delay) => delay,
        }
    }
}

/// Appends the builder's records.
pub fn publish(partition: PartitionId, builder: Builder, has_keys: bool) -> Publish {
    let batch = builder.finish(ORIGIN.numbering());
    let origin = ORIGIN;
    Publish {
        partition,
        leader_epoch: None,
        batch,
        has_keys,
        origin,
        feeds_queues: true,
        needs_sync: false,
        transaction: None,
    }
}

/// Reads the reply to a [`publish`].
pub fn first_offset(reply: Reply) -> Result<u64, Error> {
    match reply {
        Reply::Published(published) => Ok(published?.base_offset.0),
        _ => Err(Error::unexpected()),
    }
}

/// Routes one message to a queue of a topic, on any shard.
pub(crate) fn route(topic: &str, queue: u32, message: &Message, store_ms: u64) -> Route {
    let plain = Route::plain(topic.into(), vec![message.routing_key()], message.to_batch(store_ms), ORIGIN);
    // Bindings see the headers of an appended record, so they must see the headers of a routed record too.
    Route { partition: Some(queue), attributes: Attributes::of_first(&plain.batch).map(Box::new), ..plain }
}

/// Like [`route`], after a delay from `now_ms` on. The message's properties record that delay.
pub(crate) fn delayed_route(
    topic: &str,
    queue: u32,
    message: &mut Message,
    delay: Option<Delay>,
    now_ms: u64,
) -> Route {
    let Some(delay) = delay else { return route(topic, queue, message, now_ms) };
    delay.record(&mut message.properties, now_ms);
    let delay_ms = if planted(Bug::TimerRoundedDown) { delay.held_ms() / 1000 * 1000 } else { delay.held_ms() };
    // The due time is the store time, so that searches by time find the message at its offset.
    Route { delay_ms: Some(delay_ms), insists_on_delay: true, ..route(topic, queue, message, now_ms + delay.ms) }
}

impl Broker {
    /// Stores one message. A half message needs the properties `UNIQ_KEY` and `PGROUP`.
    pub async fn send(&self, topic: &Topic, queue: u32, message: Message) -> Result<Sent, Error> {
        topic.queue(queue)?;
        check_labels(topic, &message)?;
        let timing = Timing::of(&message, &self.settings, self.now().wall_ms)?;
        // Consumers count their retries beyond the last level, and mean the last delay.
        if let Some(Delay { ms, missing_level: Some(level), .. }) = timing.delay()
            && !topic.name().starts_with(topics::RETRY_PREFIX)
        {
            let outcome = format_args!("shortened: the delay level {level} does not exist, so the delay is {ms} ms");
            self.ctx.refused(format_args!("topic {}", topic.name()), delays::LEVELS_SETTING, outcome);
        }
        match timing {
            Timing::Now => self.append(topic, queue, &[message]).await?.pop().ok_or_else(Error::unexpected),
            Timing::After(delay) => self.delay(topic, queue, message, Some(delay)).await,
            Timing::AtCommit(_) => self.prepare(topic, queue, message).await,
        }
    }

    /// Stores checked messages together, whatever their timing. Returns one result for each message.
    pub async fn append(&self, topic: &Topic, queue: u32, messages: &[Message]) -> Result<Vec<Sent>, Error> {
        if topic.message_type() == "LITE" {
            Box::pin(self.copy_to_lite(topic, messages)).await?;
        }
        let began_us = self.now().mono_us;
        let positions = if topic.deduplicates() && !messages.is_empty() {
            Box::pin(self.route_once(topic, queue, messages)).await?
        } else {
            let offsets = (self.append_batch(topic, queue, messages).await?..).take(messages.len());
            offsets.map(|offset| Position { partition: queue, offset: Some(Offset(offset)) }).collect()
        };
        self.count_stored(Event::Sent, messages, began_us);
        positions.into_iter().map(|position| Sent::at(topic, position)).collect()
    }

    /// Stores messages through the home shard, which knows the ids of all queues. A client retries at another queue.
    async fn route_once(&self, topic: &Topic, queue: u32, messages: &[Message]) -> Result<Vec<Position>, Error> {
        let promise = if topic.is_answered { Promise::Answer } else { Promise::Storage };
        let mut routes = Vec::with_capacity(messages.len());
        for message in messages {
            check_labels(topic, message)?;
            let route = route(topic.name(), queue, message, self.now().wall_ms);
            check_size_and_key(topic, message, route.batch.bytes().len())?;
            routes.push(Route { promise, may_be_retry: true, ..route });
        }
        let command = Command::Atomic(Box::new(Atomic { routes, settles: Vec::new() }));
        match self.acting_as(topic.ctx.clone()).ask(self.home_shard(), command).await {
            Reply::Stored(positions) => Ok(positions),
            Reply::Committed(Ok(routed)) if routed.iter().any(|routed| routed.refused > 0) => Err(Error::Busy),
            // The topic has just lost its window.
            Reply::Committed(Ok(_)) => Ok(vec![Position { partition: queue, offset: None }; messages.len()]),
            Reply::Committed(Err(error)) => Err(error.into()),
            _ => Err(Error::unexpected()),
        }
    }

    pub(crate) async fn append_batch(&self, topic: &Topic, queue: u32, messages: &[Message]) -> Result<u64, Error> {
        if messages.is_empty() {
            return Err(Error::IllegalMessage("the batch is empty".to_owned()));
        }
        let at = topic.queue(queue)?;
        let store_ms = self.now().wall_ms;
        let mut writer = Writer::default();
        let mut builder = Builder::default();
        let mut has_keys = true;
        for message in messages {
            check_labels(topic, message)?;
            has_keys &= writer.push(&mut builder, message, store_ms);
        }
        let wait_ms = overload::wait_ms(&topic.stored.settings().stored).filter(|_| topic.is_answered);
        // The group's offset passes a message once its copy is in one of the group's own topics.
        let needs_sync = [DEAD_LETTER_PREFIX, RETRY_PREFIX].iter().any(|prefix| topic.name().starts_with(prefix));
        let command =
            overload::publish_within(Publish { needs_sync, ..publish(at.partition, builder, has_keys) }, wait_ms);
        first_offset(self.acting_as(topic.ctx.clone()).ask(at.shard, command).await)
    }

    /// Cancels a delayed message. Returns the message's id.
    pub async fn recall(&self, topic: &str, handle: &str) -> Result<String, Error> {
        let topic = self.topic(topic, Action::Write)?;
        let invalid = |why: &str| Error::Invalid(format!("recall failed, {why}"));
        let handle = RecallHandle::read(handle).filter(|handle| handle.message_id.len() <= ID_BYTES_MAX);
        let RecallHandle { topic: named, due_ms, message_id } = handle.ok_or_else(|| invalid("handle invalid"))?;
        if named != topic.name() {
            return Err(invalid("topic not match"));
        }
        if !(1..=self.settings.declared.delay_ms_max).contains(&due_ms.saturating_sub(self.now().wall_ms)) {
            return Err(invalid("timestamp invalid"));
        }
        if planted(Bug::RecallIgnored) {
            return Ok(message_id);
        }
        let recall = Recall { topic: topic.stored.name().clone(), id: message_id.clone().into(), due_ms };
        match self.acting_as(topic.ctx).ask(self.home_shard(), Command::Recall(recall)).await {
            Reply::Done(done) => Ok(done.map(|_| message_id)?),
            _ => Err(Error::unexpected()),
        }
    }

    /// Commits or rolls back a half message. A decided message yields [`Error::NoMessage`].
    ///
    /// `number` is the half message's physical offset. Without a number, `id` selects the message.
    pub async fn end_transaction(&self, id: &str, number: Option<u64>, commits: bool) -> Result<(), Error> {
        self.coordinate(Verb::Decide { id: id.to_owned(), number, commits }).await
    }

    /// Stores a copy in the group's retry topic after a delay. The caller has checked the rights on the group.
    pub async fn retry(&self, group: &str, mut message: Message, delay: Option<Delay>) -> Result<Sent, Error> {
        let name = format!("{}{group}", topics::RETRY_PREFIX);
        self.check_attached(&name, Action::Write)?;
        let topic = self.own_topic(&name).await?;
        if delay.is_none() && topic.stored.settings().ack() == Ack::Written {
            // A route without a delay would get its reply before the sync.
            delays::clear(&mut message.properties);
            return self.append(&topic, 0, &[message]).await.map(|_| Sent::default());
        }
        self.delay(&topic, 0, message, delay).await
    }

    /// The group's dead-letter topic. The caller has checked the rights on the group.
    pub async fn dead_letter_topic(&self, group: &str) -> Result<Topic, Error> {
        self.own_topic(&format!("{}{group}", topics::DEAD_LETTER_PREFIX)).await
    }

    /// Stores a copy in the group's dead-letter topic. The caller has checked the rights on the group.
    pub async fn dead_letter(&self, group: &str, mut message: Message) -> Result<Sent, Error> {
        self.check_attached(&format!("{}{group}", topics::DEAD_LETTER_PREFIX), Action::Write)?;
        // A tool that resends a dead letter must not start the message's delay or transaction again.
        delays::clear(&mut message.properties);
        message.properties.remove(properties::TRANSACTION_PREPARED);
        // This property marks the end of a lease. A resend would go to a queue that no pulling consumer reads.
        message.properties.remove(properties::DLQ_ORIGIN_TOPIC);
        let topic = self.dead_letter_topic(group).await?;
        self.append(&topic, 0, &[message]).await?.pop().ok_or_else(Error::unexpected)
    }

    /// Without a delay, the message still takes the way of a delayed message.
    async fn delay(
        &self,
        topic: &Topic,
        queue: u32,
        mut message: Message,
        delay: Option<Delay>,
    ) -> Result<Sent, Error> {
        let due_ms = self.now().wall_ms + delay.map_or(0, |delay| delay.ms);
        let began_us = self.now().mono_us;
        let id = message.properties.get(properties::UNIQUE_KEY).filter(|id| id.len() <= ID_BYTES_MAX);
        let handle = id.map(|id| RecallHandle { topic: topic.name().to_owned(), due_ms, message_id: id.to_owned() });
        let id = id.map(|id| Bytes::copy_from_slice(id.as_bytes()));
        let route = delayed_route(topic.name(), queue, &mut message, delay, self.now().wall_ms);
        check_storable(topic, &message, route.batch.bytes().len())?;
        let sender = topic.sender(&message).map(Box::new);
        let promise = if topic.is_answered { Promise::Answer } else { Promise::Storage };
        let route = Route { id, sender, promise, may_be_retry: topic.deduplicates(), ..route };
        match self.acting_as(topic.ctx.clone()).ask(self.home_shard(), Command::Route(Box::new(route))).await {
            Reply::Routed(Ok(routed)) if routed.refused > 0 => Err(Error::Busy),
            Reply::Routed(Ok(_)) => {
                self.count_stored(Event::SentDelayed, &[message], began_us);
                let recall_handle = handle.map(|one| one.write(self.settings.broker_name));
                Ok(Sent { queue, recall_handle, ..Sent::default() })
            }
            Reply::Routed(Err(error)) => Err(error.into()),
            _ => Err(Error::unexpected()),
        }
    }

    async fn prepare(&self, topic: &Topic, queue: u32, mut message: Message) -> Result<Sent, Error> {
        let required = |name| {
            let value = message.properties.get(name).filter(|value| value.len() <= ID_BYTES_MAX).map(str::to_owned);
            value.ok_or_else(|| Error::IllegalMessage(format!("a half message needs the property {name}")))
        };
        let immunity_s = message.properties.get(properties::CHECK_IMMUNITY_S).and_then(|s| s.parse::<u32>().ok());
        let half = Half {
            topic: topic.name().to_owned(),
            topic_id: topic.stored.id().0,
            queue,
            id: required(properties::UNIQUE_KEY)?,
            producer_group: required(properties::PRODUCER_GROUP)?,
            stored_ms: self.now().wall_ms,
            immunity_ms: immunity_s.map(|seconds| u64::from(seconds) * 1000),
            sender: topic.sender(&message).map(|sender| base64::write(&sender.encode())),
        };
        message.properties.set(properties::TRANSACTION_ID, &half.id);
        let batch = message.to_batch(half.stored_ms);
        check_storable(topic, &message, batch.bytes().len())?;
        self.own_topic(topics::UNDECIDED).await?;
        let began_us = self.now().mono_us;
        let (physical_offset, _) = self.coordinate_with(Verb::Prepare(half), batch.bytes()).await?;
        self.count_stored(Event::SentHalf, &[message], began_us);
        Ok(Sent { queue, physical_offset, ..Sent::default() })
    }

    fn count_stored(&self, kind: Event, messages: &[Message], began_us: u64) {
        let bytes = messages.iter().map(|message| message.body.len() + message.properties.text().len()).sum();
        self.tally.count_stored(self.now(), &self.ctx, Stored { kind, count: messages.len() as u64, bytes, began_us });
    }

    /// Counts a message that a consumer has given back, under the topic to which its producer sent the message.
    pub fn count_returned(&self, group: &str, message: &Message) {
        let catalog = self.catalog();
        let name = message.properties.get(properties::RETRY_TOPIC).unwrap_or_default();
        if let Some(topic) = catalog.by_name(&self.ctx, name) {
            self.tally.count_returned(self.now(), &self.ctx, (group, topic.id));
        }
    }
}

fn check_labels(topic: &Topic, message: &Message) -> Result<(), Error> {
    if topic.takes(message, Ctx::may) { Ok(()) } else { Err(Error::denied()) }
}

/// Refuses a message now if the topic would refuse the message later, when no producer listens.
fn check_storable(topic: &Topic, message: &Message, batch_bytes: usize) -> Result<(), Error> {
    // The kernel stores the message later, and knows nothing of the copy in a lite topic.
    if topic.message_type() == "LITE" && message.properties.get(properties::LITE_TOPIC).is_some() {
        return Err(Error::IllegalMessage("a message for a lite topic can have no delay or transaction".to_owned()));
    }
    check_size_and_key(topic, message, batch_bytes)
}

/// Makes the checks of an append, which the kernel leaves out for a routed message.
fn check_size_and_key(topic: &Topic, message: &Message, batch_bytes: usize) -> Result<(), Error> {
    let settings = topic.stored.settings();
    if batch_bytes > settings.batch_bytes_max as usize {
        return Err(PublishError::TooLarge { bytes_max: settings.batch_bytes_max }.into());
    }
    if settings.compaction.is_some() && message.key().is_none() {
        Err(PublishError::KeysUnknown.into())
    } else {
        Ok(())
    }
}
