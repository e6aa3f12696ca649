// SPDX-License-Identifier: Apache-2.0
//! Connected clients: their groups, and the requests that the broker sends to them.
//!
//! A session keeps one [`Broker::listen`] open, and the coordinator answers that request with the next push.
//! One connection may carry several clients, so every push names its client.

use crate::coordinator::{Verb, seal};
use crate::errors::Error;
use crate::message::Message;
use crate::tasks::Broker;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// In the order of [`Style`].
pub(crate) const CONSUME_TYPES: [&str; 3] = ["CONSUME_ACTIVELY", "CONSUME_PASSIVELY", "CONSUME_POP"];
/// The coordinator's map nodes for one client, or for one group of a client.
const ENTRY_BYTES: usize = 1536;

/// A client as its last heartbeat described it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    pub id: String,
    /// `host:port`.
    pub address: String,
    /// A name of Remoting's `LanguageCode`, such as `JAVA`, `GO` or `NODE_JS`.
    pub language: String,
    /// Remoting's ordinal of the client's version.
    pub version: i32,
    /// The time of the last heartbeat, in milliseconds since 1970. The coordinator sets this field.
    pub seen_ms: u64,
    /// A gRPC producer lists its topics here.
    pub producer_groups: BTreeSet<String>,
    pub consumers: BTreeMap<String, Consumer>,
}

/// A client's part in one consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    pub style: Style,
    /// The style that tools see instead. Apache's proxy shows gRPC consumers as pushing or pulling.
    pub shown_style: Option<Style>,
    pub is_broadcast: bool,
    /// The ordinal of Remoting's `ConsumeFromWhere`.
    pub from_where: usize,
    /// By topic.
    pub subscriptions: BTreeMap<String, Subscription>,
}

/// In the order of Remoting's `ConsumeType`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Style {
    Pull,
    #[default]
    Push,
    /// The consumer takes leases and has no share in the group's queues.
    Pop,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// `TAG` or `SQL92`.
    pub kind: String,
    pub expression: String,
    pub version: i64,
}

/// Selects clients. The answer shows only the groups that the selection names and the caller may describe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    ConsumerGroup(String),
    ProducerGroup(String),
    All,
}

/// A request from the broker to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Push {
    /// The members or subscriptions of a group have changed.
    Rebalance { group: String },
    /// An operator has reset these (queue, offset) pairs.
    Reset { group: String, topic: String, offsets: Vec<(u32, u64)> },
    /// The producer must decide the attached half message.
    Check { topic: String, queue: u32, id: String, number: u64, stored_ms: u64 },
    /// The attached message answers a request of this client.
    Reply { topic: String, producer_group: String },
    /// The client `by` has subscribed to a lite topic of an exclusive group.
    LiteClaimed { by: String, name: String },
    /// An operator waits for [`Broker::answer`] with this number.
    Call { number: u64, group: String, inquiry: Inquiry },
}

/// An operator's request to a consumer. The answer is the JSON body that Remoting prescribes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Inquiry {
    /// Answered by a `ConsumerRunningInfo`.
    RunningInfo { with_stack: bool },
    /// Answered by a `GetConsumerStatusBody`.
    Offsets { topic: String },
    /// The consumer must process the attached message. Answered by a `ConsumeMessageDirectlyResult`.
    Consume { topic: String, queue: u32, offset: u64, physical_offset: u64, store_ms: i64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    pub client_id: String,
    pub push: Push,
    pub message: Option<Message>,
}

impl Consumer {
    /// The name of Remoting's `ConsumeType`.
    pub fn consume_type(&self) -> &'static str {
        CONSUME_TYPES[self.shown_style.unwrap_or(self.style) as usize]
    }
}

impl Client {
    /// The memory of the client's registration. A subscription takes about three times its JSON.
    pub fn held_bytes(&self) -> usize {
        let entry_count = 1 + self.producer_groups.len() + self.consumers.len();
        3 * seal(self, &[]).len() + entry_count * (ENTRY_BYTES + self.id.len())
    }

    /// Adds the groups of the client's earlier description.
    pub fn inherit(&mut self, earlier: &Client) {
        self.producer_groups.extend(earlier.producer_groups.iter().cloned());
        for (group, consumer) in &earlier.consumers {
            self.consumers.entry(group.clone()).or_insert_with(|| consumer.clone());
        }
    }
}

impl Broker {
    /// Registers a client of this connection, or renews the registration. Groups add to the client's earlier groups.
    ///
    /// Needs the right to read each consumer group. Call [`Broker::group`] first to create a group.
    pub async fn join(&self, client: Client) -> Result<(), Error> {
        self.coordinate::<()>(Verb::Join(client.clone())).await?;
        self.registrations.lock().joined(self, client);
        Ok(())
    }

    /// Takes a client of this connection out of the selected groups. Submits the request at once.
    pub fn leave(&self, client_id: &str, groups: Selection) -> impl Future<Output = Result<(), Error>> + use<> {
        self.registrations.lock().left(self.ctx.namespace, client_id, &groups);
        self.coordinate(Verb::Leave { client_id: client_id.to_owned(), groups })
    }

    /// Lists clients in the order of their ids.
    pub async fn clients(&self, selection: Selection) -> Result<Vec<Client>, Error> {
        self.coordinate(Verb::Clients(selection)).await
    }

    /// Waits for the next push to any client of this connection. A second call makes the first call fail.
    pub async fn listen(&self) -> Result<Pushed, Error> {
        let ((client_id, push), batch) = self.coordinate_with(Verb::Listen, &[]).await?;
        Ok(Pushed { client_id, push, message: Message::from_batch(&batch) })
    }

    /// Asks a consumer, and returns the consumer's answer.
    pub async fn call(
        &self,
        group: &str,
        client_id: &str,
        inquiry: Inquiry,
        message: Option<&Message>,
    ) -> Result<Bytes, Error> {
        let batch = message.map(|message| message.to_batch(0).bytes().clone()).unwrap_or_default();
        let verb = Verb::Call { group: group.to_owned(), client_id: client_id.to_owned(), inquiry };
        self.coordinate_with::<()>(verb, &batch).await.map(|((), body)| body)
    }

    /// Passes a client's answer to a [`Push::Call`] on to the operator.
    pub async fn answer(&self, number: u64, answer: Result<Bytes, Error>) -> Result<(), Error> {
        let verb = Verb::Answer { number, error: answer.as_ref().err().cloned() };
        self.coordinate_with::<()>(verb, &answer.unwrap_or_default()).await.map(drop)
    }
}
