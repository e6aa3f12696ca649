// SPDX-License-Identifier: Apache-2.0
//! One channel: handles channel-local methods and turns the rest into requests for the kernel.
//!
//! Methods take effect in arrival order. A synchronous method queues everything behind it on the channel until its
//! answer is sent. Publishes, acknowledgements and `nowait` methods block nothing. A channel therefore has at most one
//! answer outstanding, and answers stay in order. `basic.qos`, `basic.cancel`, `confirm.select` and `tx.select` also
//! wait for the channel's publishes in flight, so their answers cannot overtake a refusal.
//!
//! ```text
//! open --channel.close--> releasing --released--> (close-ok sent, gone)
//!   \--a soft error-----> releasing --released--> closing --close-ok--> (gone)
//! ```
//! The close or close-ok is sent only after the channel's resources are released. A closing channel ignores everything
//! but close and close-ok.
//!
//! Must not know: other channels, frames.

use super::Request;
use super::confirms::{Confirms, Outcome};
use super::content::Assembly;
use super::messages::{ChannelKey, Content, Delivery, Publish, PublishRequestId, Settlement};
use super::output::Output;
use super::prefetch::{Prefetch, QosEffect, Shared};
use super::publish_checks;
use super::transaction::{Settled, Transaction};
use super::unacked::{Unacked, UnknownTag};
use crate::Settings;
use crate::errors::Refusal;
use crate::wire::methods::{
    AccessRequestOk, BasicCancel, BasicCancelOk, BasicConsume, BasicDeliver, BasicGetEmpty, BasicGetOk, BasicPublish,
    BasicQosOk, BasicReturn, ChannelClose, ChannelCloseOk, ChannelFlowOk, ConfirmSelectOk, TxRollbackOk, TxSelectOk,
};
use crate::wire::{Method, MethodId, ShortString, Table};
use contract::memory::Charge;
use contract::view::ChannelView;
use kernel::api::queue::Lease;
use model::random::Random;
use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU16;

/// Approximate memory overhead of a publish in flight.
const PUBLISH_BYTES: usize = 128;

/// The connection state that a channel borrows.
pub struct Cx<'a> {
    pub settings: &'a Settings,
    /// The only `user-id` that a publish may carry. `None` allows any.
    pub user: Option<&'a ShortString>,
    pub frame_max: u32,
    /// The client supports consumer cancel notifications.
    pub cancel_notify: bool,
    pub output: &'a mut Output,
    pub requests: &'a mut VecDeque<Request>,
    pub random: &'a mut Random,
    pub charge: &'a mut Charge,
    /// Bytes of publishes awaiting the kernel's reply.
    pub inflight_bytes: &'a mut usize,
    /// Bytes of uncommitted transactions.
    pub transaction_bytes: &'a mut u64,
}

impl Cx<'_> {
    /// Queues a settle request, merged with the previous request if both have the same verdict.
    fn settle(&mut self, settlement: Settlement, leases: impl IntoIterator<Item = Lease>) {
        if let Some(Request::Settle { settlement: last, leases: known }) = self.requests.back_mut()
            && *last == settlement
        {
            return known.extend(leases);
        }
        let leases: Vec<Lease> = leases.into_iter().collect();
        if !leases.is_empty() {
            self.requests.push_back(Request::Settle { settlement, leases });
        }
    }

    /// Subtracts a finished transaction from the connection's total.
    fn forget_transaction(&mut self, bytes: u64) {
        *self.transaction_bytes = self.transaction_bytes.saturating_sub(bytes);
    }
}

/// An error and the method that caused it.
#[derive(Debug)]
pub struct Failure {
    pub refusal: Refusal,
    pub method: MethodId,
}

/// A complete method or publish, ready to execute.
#[derive(Debug)]
pub enum Work {
    Method(Method),
    Publish(BasicPublish, Content),
}

impl Work {
    fn bytes(&self) -> usize {
        size_of::<Work>()
            + match self {
                Work::Method(_) => 0,
                Work::Publish(_, content) => content.bytes(),
            }
    }
}

#[derive(Debug, PartialEq)]
pub enum State {
    Open,
    /// Holds the close to send afterwards. `None` if the client closed and expects close-ok.
    Releasing(Option<ChannelClose>),
    /// The server sent a close and awaits close-ok.
    Closing,
}

#[derive(Debug)]
enum Mode {
    Plain,
    Confirm(Confirms),
    Transaction(Transaction),
}

#[derive(Debug)]
struct Consumer {
    tag: ShortString,
    no_ack: bool,
    has_prefetch: bool,
    /// Only operators read the arguments again.
    arguments: Table,
    /// `Some` while the client is cancelling this consumer; true if the client expects cancel-ok.
    cancel: Option<bool>,
}

impl Consumer {
    fn bytes(&self) -> usize {
        super::CONSUMER_BYTES + self.arguments.as_bytes().len()
    }
}

/// State of the synchronous method that awaits its answer.
#[derive(Clone, Copy, Debug, Default)]
struct Pending {
    /// `basic.get` without acknowledgement.
    no_ack: bool,
    /// Bytes charged for the commit in flight.
    transaction_bytes: u64,
}

/// The protocol state of one channel.
#[derive(Debug)]
pub struct Channel {
    key: ChannelKey,
    state: State,
    pub assembly: Assembly,
    mode: Mode,
    unacked: Unacked<Lease>,
    prefetch: Prefetch,
    consumers: BTreeMap<u64, Consumer>,
    consumer_tags: BTreeMap<ShortString, u64>,
    consumer_count: u64,
    /// The memory of `consumers`.
    consumer_bytes: usize,
    /// The highest `consumer_bytes` so far. The session pays this much until the channel closes.
    pub paid_consumer_bytes: usize,
    pending: Option<Pending>,
    /// Cancel notifications deferred until after the pending answer, as in RabbitMQ. A client that deletes the queue it
    /// consumes from sees delete-ok first.
    cancelled_meanwhile: Vec<ShortString>,
    /// Number of `nowait` methods in flight.
    nowait_count: usize,
    /// Number of publishes in flight.
    publish_count: u32,
    held: VecDeque<Work>,
    held_bytes: usize,
}

impl Channel {
    pub fn new(key: ChannelKey) -> Channel {
        Channel {
            key,
            state: State::Open,
            assembly: Assembly::default(),
            mode: Mode::Plain,
            unacked: Unacked::default(),
            prefetch: Prefetch::default(),
            consumers: BTreeMap::new(),
            consumer_tags: BTreeMap::new(),
            consumer_count: 0,
            consumer_bytes: 0,
            paid_consumer_bytes: 0,
            pending: None,
            cancelled_meanwhile: Vec::new(),
            nowait_count: 0,
            publish_count: 0,
            held: VecDeque::new(),
            held_bytes: 0,
        }
    }

    pub fn key(&self) -> ChannelKey {
        self.key
    }

    /// A snapshot for operators.
    pub fn view(&self) -> ChannelView {
        let (prefetch, shared) = self.prefetch.of_new();
        let number = |limit: Option<NonZeroU16>| limit.map_or(0, NonZeroU16::get);
        ChannelView {
            number: self.key.number,
            is_confirming: matches!(self.mode, Mode::Confirm(_)),
            is_transactional: matches!(self.mode, Mode::Transaction(_)),
            unacked: self.unacked.count(),
            unconfirmed: self.confirm_window(),
            consumers: self.consumers.len(),
            prefetch: number(prefetch),
            shared_prefetch: number(shared.and_then(|Shared(limit)| limit)),
        }
    }

    /// Counts the consumers that acknowledge, and that neither their own prefetch nor the channel's limits.
    pub fn unlimited_consumers(&self) -> usize {
        if matches!(self.prefetch.of_new(), (_, Some(Shared(Some(_))))) {
            return 0;
        }
        self.consumers.values().filter(|consumer| !consumer.no_ack && !consumer.has_prefetch).count()
    }

    /// Looks up a tag and the arguments by the consumer's number within this channel.
    pub fn consumer(&self, consumer: u64) -> Option<(&ShortString, &Table)> {
        self.consumers.get(&consumer).map(|consumer| (&consumer.tag, &consumer.arguments))
    }

    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    pub fn is_closing(&self) -> bool {
        self.state == State::Closing
    }

    pub fn owes_close_ok(&self) -> bool {
        self.state == State::Releasing(None)
    }

    /// Bytes queued behind the pending synchronous method.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Number of `nowait` methods in flight.
    pub fn nowait_count(&self) -> usize {
        self.nowait_count
    }

    /// Executes `work`, or queues it behind the pending synchronous method.
    ///
    /// # Errors
    /// [`Failure`]: the caller must close the channel or the connection.
    pub fn take(&mut self, cx: &mut Cx<'_>, work: Work) -> Result<(), Failure> {
        if self.pending.is_some() || !self.held.is_empty() || self.waits_for_publishes(&work) {
            self.held_bytes += work.bytes();
            self.held.push_back(work);
            return Ok(());
        }
        self.perform(cx, work)
    }

    /// Executes queued work until another synchronous method is pending.
    ///
    /// # Errors
    /// As [`Channel::take`].
    pub fn advance(&mut self, cx: &mut Cx<'_>) -> Result<(), Failure> {
        while self.is_open() && self.pending.is_none() {
            if self.held.front().is_some_and(|work| self.waits_for_publishes(work)) {
                break;
            }
            let Some(work) = self.held.pop_front() else { break };
            self.held_bytes -= work.bytes();
            self.perform(cx, work)?;
        }
        Ok(())
    }

    fn waits_for_publishes(&self, work: &Work) -> bool {
        let could_overtake = match work {
            Work::Method(Method::BasicQos(_) | Method::TxSelect(_)) => true,
            Work::Method(Method::ConfirmSelect(select)) => !select.nowait,
            Work::Method(Method::BasicCancel(cancel)) => !cancel.nowait,
            _ => false,
        };
        could_overtake && self.publish_count > 0
    }

    fn perform(&mut self, cx: &mut Cx<'_>, work: Work) -> Result<(), Failure> {
        let method = match &work {
            Work::Method(method) => method.id(),
            Work::Publish(..) => BasicPublish::ID,
        };
        let done = match work {
            Work::Method(method) => self.method(cx, method),
            Work::Publish(publish, content) => self.publish(cx, publish, content),
        };
        done.map_err(|refusal| Failure { refusal, method })
    }

    fn method(&mut self, cx: &mut Cx<'_>, method: Method) -> Result<(), Refusal> {
        match method {
            Method::ChannelOpen(_) => return Err(Refusal::ChannelOpenTwice),
            Method::ChannelClose(_) => self.release(cx, None),
            Method::ChannelFlow(flow) if flow.active => self.say(cx, ChannelFlowOk { active: true }),
            // RabbitMQ does not let clients pause deliveries either.
            Method::ChannelFlow(_) => return Err(Refusal::FlowOff),
            // 0-9-1 removed realms. Old clients still ask, and accept any ticket.
            Method::AccessRequest(_) => self.say(cx, AccessRequestOk { ticket: 1 }),
            Method::BasicQos(qos) => {
                if qos.prefetch_size != 0 {
                    return Err(Refusal::PrefetchSize(qos.prefetch_size));
                }
                if let QosEffect::Shared { shared, is_first } = self.prefetch.set(qos.prefetch_count, qos.global) {
                    let joining = self.consumers.keys().copied().filter(|_| is_first).collect();
                    cx.requests.push_back(Request::Share { channel: self.key, shared, joining });
                }
                self.say(cx, BasicQosOk {});
            }
            Method::BasicConsume(consume) => self.consume(cx, consume)?,
            Method::BasicCancel(cancel) => self.cancel(cx, cancel),
            Method::BasicAck(ack) => self.settle(cx, Settlement::Ack, ack.delivery_tag, ack.multiple)?,
            Method::BasicReject(reject) => {
                let settlement = if reject.requeue { Settlement::Retry } else { Settlement::Discard };
                self.settle(cx, settlement, reject.delivery_tag, false)?;
            }
            Method::BasicNack(nack) => {
                self.settle(cx, Settlement::rejected(nack.requeue), nack.delivery_tag, nack.multiple)?;
            }
            Method::BasicRecover(recover) if recover.requeue => {
                let leases = leases(self.unacked.take_all());
                cx.requests.push_back(Request::Recover { channel: self.key, leases });
                self.wait(true);
            }
            Method::BasicRecoverAsync(recover) if recover.requeue => {
                cx.settle(Settlement::Requeue, leases(self.unacked.take_all()));
            }
            Method::BasicRecover(_) | Method::BasicRecoverAsync(_) => return Err(Refusal::RecoverWithoutRequeue),
            Method::ConfirmSelect(select) => {
                match self.mode {
                    Mode::Transaction(_) => return Err(Refusal::TxToConfirm),
                    Mode::Plain => self.mode = Mode::Confirm(Confirms::default()),
                    Mode::Confirm(_) => {}
                }
                if !select.nowait {
                    self.say(cx, ConfirmSelectOk {});
                }
            }
            Method::TxSelect(_) => {
                match self.mode {
                    Mode::Confirm(_) => return Err(Refusal::ConfirmToTx),
                    Mode::Plain => self.mode = Mode::Transaction(Transaction::default()),
                    Mode::Transaction(_) => {}
                }
                self.say(cx, TxSelectOk {});
            }
            Method::TxCommit(_) => {
                let Mode::Transaction(transaction) = &mut self.mode else { return Err(Refusal::NotTransactional) };
                let (publishes, settled, transaction_bytes) = transaction.take();
                cx.requests.push_back(Request::Commit { channel: self.key, publishes, settled });
                self.pending = Some(Pending { transaction_bytes, ..Pending::default() });
            }
            Method::TxRollback(_) => {
                let Mode::Transaction(transaction) = &mut self.mode else { return Err(Refusal::NotTransactional) };
                let (_, settled, bytes) = transaction.take();
                cx.forget_transaction(bytes);
                for settled in settled {
                    self.unacked.put_back(settled.deliveries);
                }
                self.say(cx, TxRollbackOk {});
            }
            Method::BasicGet(get) => {
                let no_ack = get.no_ack;
                let unacked_max = cx.settings.unacked_max;
                if !no_ack && self.unacked.count() >= unacked_max {
                    return Err(Refusal::TooManyUnacked { unacked_max });
                }
                cx.requests.push_back(Request::Method { channel: self.key, method: get.into() });
                self.pending = Some(Pending { no_ack, ..Pending::default() });
            }
            method => {
                let Some(answered) = is_answered(&method) else { return Err(Refusal::NotForServers) };
                cx.requests.push_back(Request::Method { channel: self.key, method });
                self.wait(answered);
            }
        }
        Ok(())
    }

    fn publish(&mut self, cx: &mut Cx<'_>, method: BasicPublish, content: Content) -> Result<(), Refusal> {
        let properties = publish_checks::check(&method, content.properties.clone(), cx.user)?;
        let confirm = match &mut self.mode {
            Mode::Confirm(confirms) => Some(confirms.publish()),
            Mode::Plain | Mode::Transaction(_) => None,
        };
        let request_id =
            PublishRequestId { channel: self.key, confirm, count: 1, bytes: PUBLISH_BYTES + content.bytes() };
        let publish = Publish { request_id, method, properties, content };
        if let Mode::Transaction(transaction) = &mut self.mode {
            transaction.publish(publish, cx.transaction_bytes);
            return bounded(*cx.transaction_bytes, cx.settings);
        }
        *cx.inflight_bytes += request_id.bytes;
        self.publish_count += 1;
        cx.requests.push_back(Request::Publish(Box::new(publish)));
        Ok(())
    }

    fn consume(&mut self, cx: &mut Cx<'_>, mut consume: BasicConsume) -> Result<(), Refusal> {
        if consume.consumer_tag.is_empty() {
            consume.consumer_tag = ShortString::from(crate::random::name(cx.random, "amq.ctag-").as_str());
        }
        let tag = consume.consumer_tag.detached();
        if self.consumer_tags.contains_key(&tag) {
            return Err(Refusal::ConsumerTagInUse { tag });
        }
        if self.consumers.len() >= cx.settings.consumers_max {
            return Err(Refusal::TooManyConsumers { consumers_max: cx.settings.consumers_max });
        }
        let arguments = consume.arguments.detached();
        let (prefetch, shared) = self.prefetch.of_new();
        let has_prefetch = prefetch.is_some();
        let new = Consumer { tag: tag.clone(), no_ack: consume.no_ack, has_prefetch, arguments, cancel: None };
        if let unpaid @ 1.. = (self.consumer_bytes + new.bytes()).saturating_sub(self.paid_consumer_bytes) {
            cx.charge.try_grow(unpaid).map_err(|_| Refusal::NoSessionMemory)?;
            self.paid_consumer_bytes += unpaid;
        }
        self.consumer_bytes += new.bytes();
        self.consumer_count += 1;
        let consumer = self.consumer_count;
        self.consumer_tags.insert(tag, consumer);
        self.consumers.insert(consumer, new);
        let answered = !consume.nowait;
        let prefetch = prefetch.filter(|_| !consume.no_ack);
        cx.requests.push_back(Request::Consume { channel: self.key, consumer, method: consume, prefetch, shared });
        self.wait(answered);
        Ok(())
    }

    fn cancel(&mut self, cx: &mut Cx<'_>, cancel: BasicCancel) {
        let answered = !cancel.nowait;
        // Deliveries continue until the kernel confirms the cancel.
        let Some(consumer) = self.consumer_tags.remove(&cancel.consumer_tag) else {
            if answered {
                self.say(cx, BasicCancelOk { consumer_tag: cancel.consumer_tag });
            }
            return;
        };
        if let Some(cancelled) = self.consumers.get_mut(&consumer) {
            cancelled.cancel = Some(answered);
        }
        cx.requests.push_back(Request::Cancel { channel: self.key, consumer });
        self.wait(answered);
    }

    fn remove_consumer(&mut self, consumer: u64) -> Option<Consumer> {
        self.consumers.remove(&consumer).inspect(|removed| self.consumer_bytes -= removed.bytes())
    }

    /// Completes the client's `basic.cancel`. No delivery follows.
    pub fn cancelled(&mut self, cx: &mut Cx<'_>, consumer: u64) {
        match self.remove_consumer(consumer) {
            Some(Consumer { tag, cancel: Some(true), .. }) => {
                self.answer(cx, &BasicCancelOk { consumer_tag: tag }.into())
            }
            _ => self.done(),
        }
    }

    fn settle(&mut self, cx: &mut Cx<'_>, settlement: Settlement, tag: u64, multiple: bool) -> Result<(), Refusal> {
        let unknown = |unknown: UnknownTag| Refusal::DeliveryTag(unknown.0);
        if let Mode::Transaction(transaction) = &mut self.mode {
            let deliveries = self.unacked.settle(tag, multiple).map_err(unknown)?;
            transaction.settle(Settled { settlement, deliveries }, cx.transaction_bytes);
            return bounded(*cx.transaction_bytes, cx.settings);
        }
        if multiple {
            let deliveries = self.unacked.settle(tag, multiple).map_err(unknown)?;
            cx.settle(settlement, leases(deliveries));
        } else {
            let lease = self.unacked.settle_one(tag).map_err(unknown)?;
            cx.settle(settlement, [lease]);
        }
        Ok(())
    }

    fn say(&self, cx: &mut Cx<'_>, method: impl Into<Method>) {
        cx.output.method(self.key.number, &method.into());
    }

    /// Marks a synchronous method as pending, or counts a `nowait` method.
    fn wait(&mut self, is_answered: bool) {
        if is_answered {
            self.pending = Some(Pending::default());
        } else {
            self.nowait_count += 1;
        }
    }

    /// Completes a `nowait` method.
    pub fn done(&mut self) {
        self.nowait_count = self.nowait_count.saturating_sub(1);
    }

    /// Sends the answer to the pending method.
    pub fn answer(&mut self, cx: &mut Cx<'_>, method: &Method) {
        if let Some(pending) = self.pending.take() {
            cx.forget_transaction(pending.transaction_bytes);
            cx.output.method(self.key.number, method);
            self.send_cancels(cx);
        }
    }

    fn send_cancels(&mut self, cx: &mut Cx<'_>) {
        for tag in std::mem::take(&mut self.cancelled_meanwhile) {
            self.say(cx, BasicCancel { consumer_tag: tag, nowait: true });
        }
    }

    /// Answers `basic.get` with a message and the remaining count, or with get-empty.
    pub fn answer_get(&mut self, cx: &mut Cx<'_>, got: Option<(Delivery, u32)>) {
        let Some(pending) = self.pending.take() else { return };
        let Some((delivery, message_count)) = got else {
            self.say(cx, BasicGetEmpty {});
            return self.send_cancels(cx);
        };
        let lease = delivery.lease;
        let delivery_tag = if pending.no_ack { self.unacked.next_tag() } else { self.unacked.deliver(lease) };
        let Delivery { redelivered, exchange, routing_key, content, .. } = delivery;
        let method = BasicGetOk { delivery_tag, redelivered, exchange, routing_key, message_count };
        cx.output.content(self.key.number, &method.into(), &content, cx.frame_max);
        self.send_cancels(cx);
    }

    /// Sends `basic.return` for an unroutable message. Must precede the message's confirm.
    pub fn returned(&mut self, cx: &mut Cx<'_>, method: &BasicPublish, content: &Content) {
        if !self.is_open() {
            return;
        }
        let code = crate::errors::ReplyCode::NoRoute;
        let method = BasicReturn {
            reply_code: code.number(),
            reply_text: code.name().into(),
            exchange: method.exchange.clone(),
            routing_key: method.routing_key.clone(),
        };
        cx.output.content(self.key.number, &method.into(), content, cx.frame_max);
    }

    /// Records the outcome of publishes. Returns whether confirms are due.
    pub fn published(&mut self, request_id: PublishRequestId, outcome: Outcome) -> bool {
        self.publish_count = self.publish_count.saturating_sub(request_id.count);
        match (&mut self.mode, request_id.confirm) {
            (Mode::Confirm(confirms), Some(first)) => {
                (first..first + u64::from(request_id.count)).for_each(|number| confirms.decide(number, outcome));
                confirms.has_due()
            }
            _ => false,
        }
    }

    /// Sends the confirms that are due.
    pub fn send_confirms(&mut self, cx: &mut Cx<'_>) {
        let Mode::Confirm(confirms) = &mut self.mode else { return };
        if self.state != State::Open {
            return;
        }
        confirms.tell(|told| cx.output.method(self.key.number, &told.into()));
    }

    /// Number of publishes from the oldest unconfirmed to the newest.
    pub fn confirm_window(&self) -> usize {
        match &self.mode {
            Mode::Confirm(confirms) => confirms.window(),
            Mode::Plain | Mode::Transaction(_) => 0,
        }
    }

    /// Whether a synchronous method awaits its answer.
    pub fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }

    pub fn is_committing(&self) -> bool {
        self.pending.is_some_and(|pending| pending.transaction_bytes > 0)
    }

    pub fn shared_prefetch(&self) -> Option<Shared> {
        self.prefetch.of_new().1
    }

    pub fn leases_mut(&mut self) -> impl Iterator<Item = &mut Lease> {
        let transaction = match &mut self.mode {
            Mode::Transaction(transaction) => Some(transaction),
            Mode::Plain | Mode::Confirm(_) => None,
        };
        self.unacked.iter_mut().chain(transaction.into_iter().flat_map(Transaction::leases_mut))
    }

    pub fn has_unacked(&self, lease: Lease) -> bool {
        self.unacked.iter().any(|out| *out == lease)
    }

    /// Number of unacknowledged deliveries.
    pub fn unacked_count(&self) -> usize {
        self.unacked.count()
    }

    /// Sends `basic.deliver`. Returns false if the consumer is gone.
    pub fn deliver(&mut self, cx: &mut Cx<'_>, consumer: u64, delivery: Delivery) -> bool {
        let Some(Consumer { tag, no_ack, .. }) = self.consumers.get(&consumer).filter(|_| self.state == State::Open)
        else {
            return false;
        };
        let delivery_tag = if *no_ack { self.unacked.next_tag() } else { self.unacked.deliver(delivery.lease) };
        let Delivery { redelivered, exchange, routing_key, content, .. } = delivery;
        let method = BasicDeliver { consumer_tag: tag.clone(), delivery_tag, redelivered, exchange, routing_key };
        cx.output.content(self.key.number, &method.into(), &content, cx.frame_max);
        true
    }

    /// Removes a consumer that the kernel cancelled, and notifies a client that supports notifications.
    pub fn consumer_cancelled(&mut self, cx: &mut Cx<'_>, consumer: u64) {
        // Skip a consumer that the client is already cancelling: cancel-ok follows, and the tag may have been reused.
        let Some(known) = self.consumers.get(&consumer).filter(|known| known.cancel.is_none()) else { return };
        let tag = known.tag.clone();
        self.remove_consumer(consumer);
        self.consumer_tags.remove(&tag);
        if self.is_open() && cx.cancel_notify {
            self.cancelled_meanwhile.push(tag);
            if self.pending.is_none() {
                self.send_cancels(cx);
            }
        }
    }

    /// Starts closing the channel, with the server's `close` or in answer to the client's.
    pub fn release(&mut self, cx: &mut Cx<'_>, close: Option<ChannelClose>) {
        // Send the confirms that are due before the close.
        self.send_confirms(cx);
        self.state = State::Releasing(close);
        self.assembly = Assembly::default();
        if let Some(pending) = self.pending.take() {
            cx.forget_transaction(pending.transaction_bytes);
        }
        self.nowait_count = 0;
        self.held.clear();
        self.held_bytes = 0;
        self.consumers.clear();
        self.consumer_bytes = 0;
        self.consumer_tags.clear();
        self.cancelled_meanwhile.clear();
        let mut deliveries = std::mem::take(&mut self.unacked).take_all();
        if let Mode::Transaction(mut transaction) = std::mem::replace(&mut self.mode, Mode::Plain) {
            let (_, settled, bytes) = transaction.take();
            cx.forget_transaction(bytes);
            deliveries.extend(settled.into_iter().flat_map(|settled| settled.deliveries));
            deliveries.sort_unstable_by_key(|(tag, _)| *tag);
        }
        cx.requests.push_back(Request::ChannelGone { channel: self.key, leases: leases(deliveries) });
    }

    /// Answers a client's close that crossed the server's close.
    pub fn crossing_close(&mut self, cx: &mut Cx<'_>) {
        match &mut self.state {
            State::Releasing(close) => *close = None,
            State::Open | State::Closing => self.say(cx, ChannelCloseOk {}),
        }
    }

    /// Sends the close or close-ok after the release. Returns true if the channel can be removed.
    pub fn released(&mut self, cx: &mut Cx<'_>) -> bool {
        let State::Releasing(close) = std::mem::replace(&mut self.state, State::Closing) else { return false };
        match close {
            None => {
                self.say(cx, ChannelCloseOk {});
                true
            }
            Some(close) => {
                self.say(cx, close);
                false
            }
        }
    }
}

fn leases(deliveries: Vec<(u64, Lease)>) -> Vec<Lease> {
    deliveries.into_iter().map(|(_, lease)| lease).collect()
}

fn bounded(transaction_bytes: u64, settings: &Settings) -> Result<(), Refusal> {
    let bytes_max = settings.transaction_bytes_max;
    if transaction_bytes > bytes_max { Err(Refusal::TransactionTooLarge { bytes_max }) } else { Ok(()) }
}

/// Whether the client expects an answer. `None` if clients may not send the method on a channel.
fn is_answered(method: &Method) -> Option<bool> {
    match method {
        Method::ExchangeDeclare(declare) => Some(!declare.nowait),
        Method::ExchangeDelete(delete) => Some(!delete.nowait),
        Method::ExchangeBind(bind) => Some(!bind.nowait),
        Method::ExchangeUnbind(unbind) => Some(!unbind.nowait),
        Method::QueueDeclare(declare) => Some(!declare.nowait),
        Method::QueueBind(bind) => Some(!bind.nowait),
        Method::QueuePurge(purge) => Some(!purge.nowait),
        Method::QueueDelete(delete) => Some(!delete.nowait),
        Method::QueueUnbind(_) => Some(true),
        _ => None,
    }
}
