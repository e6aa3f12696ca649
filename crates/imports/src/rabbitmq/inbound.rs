// SPDX-License-Identifier: Apache-2.0
//! Moves the messages of one remote queue into a local queue.
//!
//! Owns: the order of storing and acknowledging, and the answer to each local refusal. Must not know: frames.
//!
//! One group of messages is in flight at a time, so a refused group is never overtaken.

use super::client::{self, Client, Incoming};
use super::{HELD_BYTES_MAX, Route, unexpected};
use crate::socket::{seconds, until};
use contract::Event;
use head_amqp::admin::{self, Message, Operator};
use head_amqp::stored_policies::PolicyCache;
use head_amqp::wire::methods::{BasicAck, BasicConsume, BasicQos};
use head_amqp::wire::{Method, ShortString};
use kernel::api::queue::{self, Atomic, QueueError, Routed};
use kernel::{Command, Reply};
use model::RequestId;
use node::links::Local;
use std::collections::VecDeque;
use std::convert::Infallible;
use tokio::time::Instant;

const GROUP_BYTES_MAX: usize = 1 << 20;
const GROUP_COUNT_MAX: usize = 1_024;

struct Inbound<'a> {
    route: &'a Route,
    local: Local,
    client: Client,
    source: ShortString,
    /// The delivered messages that the local queue lacks, in their order.
    held: VecDeque<Held>,
    held_bytes: usize,
    /// The command that stores the first messages of `held`, and their number.
    storing: Option<(RequestId, usize)>,
    /// This many messages go one by one, to find the message that has spoiled a group.
    single_count: usize,
    retry_at: Option<Instant>,
    is_measuring: bool,
}

struct Held {
    tag: u64,
    publish: queue::Route,
    body_bytes: u64,
}

pub async fn run(route: &Route) -> Result<Infallible, String> {
    let mut local = route.runner.open()?;
    let source = ShortString::clipped(&route.names.remote);
    let mut client = Client::connect(&route.runner, &route.names.remote).await?;
    client.call(client::look_up(&source)).await?;
    create_target(route, &mut local).await?;
    client.call(BasicQos { prefetch_count: route.prefetch.get(), ..BasicQos::default() }).await?;
    client.call(BasicConsume { queue: source.clone(), ..BasicConsume::default() }).await?;
    route.connected();
    let held = VecDeque::new();
    let storing = None;
    let retry_at = None;
    let mut inbound = Inbound {
        route,
        local,
        client,
        source,
        held,
        held_bytes: 0,
        storing,
        single_count: 0,
        retry_at,
        is_measuring: false,
    };
    inbound.run().await
}

/// Declares a missing queue as a client would, so that the vhost's policies and default type apply.
async fn create_target(route: &Route, local: &mut Local) -> Result<(), String> {
    let ctx = local.ctx().clone();
    let catalog = local.catalog();
    let home_shard = local.home_shard();
    let is_stream = catalog.by_name(&ctx, &route.names.local).is_some();
    // A user may have the right to publish, and none to look. The first message then tells.
    if is_stream || !matches!(local.ask(home_shard, route.look_up()).await?, Reply::Queue(Err(QueueError::NoQueue))) {
        return Ok(());
    }
    let vhost = route.runner.namespace();
    let namespace = catalog.access.namespace(vhost).ok_or("the link's namespace does not exist")?;
    let policies = PolicyCache::default().of(namespace, |_| {});
    let mut operator = Operator::new(&ctx, vhost, &policies, route.runner.link().id);
    let mut next = operator.start(client::create(&ShortString::clipped(&route.names.local)).into());
    while let Some(command) = next.map_err(|why| format!("the link cannot create the local queue: {why}"))? {
        let reply = local.ask(home_shard, command).await?;
        next = operator.handle_reply(&local.catalog(), reply);
    }
    Ok(())
}

impl Inbound<'_> {
    async fn run(&mut self) -> Result<Infallible, String> {
        let mut ticks = seconds();
        let mut charge = self.local.memory().charge();
        loop {
            while self.held_bytes < HELD_BYTES_MAX
                && let Some(incoming) = self.client.take()?
            {
                self.receive(incoming)?;
            }
            charge.resize(self.held_bytes + self.client.bytes());
            let mut has_work = self.storing.is_none() && self.retry_at.is_none() && !self.held.is_empty();
            if has_work && self.local.is_ready() {
                self.store();
                has_work = false;
            }
            // A broker that takes no acknowledgements must not make them pile up.
            let wants_input = self.held_bytes < HELD_BYTES_MAX && self.client.has_capacity();
            tokio::select! {
                moved = self.client.exchange(wants_input) => moved?,
                event = self.local.next_or_ready(has_work) => {
                    if let Some(Event::Reply(request_id, reply)) = event?
                        && let Some((_, count)) = self.storing.take_if(|(own, _)| *own == request_id)
                    {
                        self.stored(count, reply).await?;
                    }
                }
                () = until(self.retry_at) => self.retry_at = None,
                _ = ticks.tick() => {
                    self.client.keep_alive()?;
                    if !std::mem::replace(&mut self.is_measuring, true) {
                        self.client.send(client::look_up(&self.source));
                    }
                }
            }
        }
    }

    fn receive(&mut self, incoming: Incoming) -> Result<(), String> {
        match incoming {
            Incoming::Message(Method::BasicDeliver(delivery), Ok(content)) => {
                let tag = delivery.delivery_tag;
                let body_bytes = content.body.len() as u64;
                let message = Message { exchange: delivery.exchange, routing_key: delivery.routing_key, content };
                match admin::encode_moved(
                    self.local.now(),
                    self.local.catalog().format(),
                    &self.route.names.local,
                    message,
                ) {
                    Ok(publish) => {
                        self.held_bytes += publish.batch.bytes().len();
                        self.held.push_back(Held { tag, publish, body_bytes });
                    }
                    Err(why) => self.route.set_aside(why.to_string()),
                }
            }
            Incoming::Message(_, Err(bytes)) => self.route.set_aside(format!("a body has {bytes} bytes")),
            Incoming::Method(Method::QueueDeclareOk(queue)) => {
                self.is_measuring = false;
                self.route.measured(u64::from(queue.message_count) + self.held.len() as u64);
            }
            Incoming::Method(Method::ChannelClose(close)) => return Err(client::closed(&close)),
            Incoming::Method(Method::BasicCancel(_)) => {
                return Err("the other broker cancelled the link's consumer; the queue may be gone".to_owned());
            }
            Incoming::Method(_) | Incoming::Message(..) => {}
        }
        Ok(())
    }

    fn store(&mut self) {
        let mut routes = Vec::new();
        let mut bytes = 0;
        for held in self.held.iter().take(if self.single_count > 0 { 1 } else { GROUP_COUNT_MAX }) {
            bytes += held.publish.batch.bytes().len();
            if bytes > GROUP_BYTES_MAX && !routes.is_empty() {
                break;
            }
            routes.push(held.publish.clone());
        }
        let count = routes.len();
        let home_shard = self.local.home_shard();
        let request_id =
            self.local.submit(home_shard, Command::Atomic(Box::new(Atomic { routes, settles: Vec::new() })));
        self.storing = Some((request_id, count));
    }

    async fn stored(&mut self, count: usize, reply: Reply) -> Result<(), String> {
        use QueueError::{Invalid, TooCostly, TooLarge, Unreadable};
        let held_count = self.held.len();
        let why = match reply {
            Reply::Committed(Ok(outcomes)) => match self.acknowledge(&outcomes) {
                None => return Ok(()),
                Some(Routed { refused: 1.., .. }) => format!("the local queue {} is full", self.route.names.local),
                Some(_) => match create_target(self.route, &mut self.local).await {
                    Ok(()) => self.route.local_refusal(&QueueError::NoQueue),
                    Err(why) => why,
                },
            },
            Reply::Committed(Err(error @ (Invalid(_) | TooCostly | TooLarge { .. } | Unreadable))) => {
                if count > 1 {
                    self.single_count = count;
                } else if let Some(held) = self.held.pop_front() {
                    self.held_bytes -= held.publish.batch.bytes().len();
                    self.single_count = self.single_count.saturating_sub(1);
                    self.route.set_aside(self.route.local_refusal(&error));
                }
                return Ok(());
            }
            Reply::Committed(Err(error)) => self.route.local_refusal(&error),
            other => return Err(unexpected(&other)),
        };
        // RabbitMQ closes a connection that does not read for 30 s. One new connection with fewer messages in flight
        // avoids a series of such closes, which would use up a quorum queue's delivery limit.
        let is_stalled = self.held_bytes >= HELD_BYTES_MAX && self.held.len() == held_count;
        if is_stalled && held_count < self.route.prefetch.get().into() {
            self.route.prefetch.set((held_count / 2).max(1) as u16);
            return Err(why);
        }
        self.retry_at = Some(self.route.refused(why));
        Ok(())
    }

    /// Acknowledges the stored messages of a group, and keeps the others. Returns the first failure.
    fn acknowledge(&mut self, outcomes: &[Routed]) -> Option<Routed> {
        let is_stored = |routed: &Routed| routed.queues > 0 && routed.refused == 0;
        let mut rest = outcomes.iter();
        let mut count = 0;
        let mut bytes = 0;
        self.held.retain(|held| {
            if !rest.next().is_some_and(is_stored) {
                return true;
            }
            self.client.send(BasicAck { delivery_tag: held.tag, multiple: false });
            self.held_bytes -= held.publish.batch.bytes().len();
            (count, bytes) = (count + 1, bytes + held.body_bytes);
            false
        });
        if count > 0 {
            self.single_count = self.single_count.saturating_sub(1);
            self.route.moved(count);
            self.route.runner.report(|report| {
                report.counts.records_in += count;
                report.counts.bytes_in += bytes;
            });
        }
        outcomes.iter().find(|routed| !is_stored(routed)).copied()
    }
}
