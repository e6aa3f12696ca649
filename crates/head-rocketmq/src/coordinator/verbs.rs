// SPDX-License-Identifier: Apache-2.0
//! The requests to the coordinator, and the envelope of requests, answers and half messages.
//!
//! ```text
//! envelope: JSON | line feed | attachment        request: the verb's `Need` u8 | envelope
//! ```
//! JSON as written here contains no line feed. The attachment is a record batch or a client's answer.

use crate::clients::{Client, Inquiry, Selection};
use crate::errors::Error;
use crate::groups::{Committed, GroupSettings, TopicTerms};
use crate::tasks::Broker;
use crate::traffic::Report;
use crate::tunables::Tunable;
use bytes::Bytes;
use contract::numbers::CoordinatorNumber;
use kernel::{Command, Reply};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub const NUMBER: u8 = CoordinatorNumber::RocketMq as u8;

/// A request to the coordinator. A comment names the answer; the other verbs answer with `()`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Verb {
    /// [`GroupSettings`].
    Group {
        group: String,
    },
    /// A map from names to [`GroupSettings`].
    Groups,
    /// [`GroupSettings`].
    AutoCreateGroup {
        group: String,
    },
    PutGroup {
        group: String,
        settings: GroupSettings,
    },
    DeleteGroup {
        group: String,
        with_offsets: bool,
    },
    /// [`TopicTerms`].
    Terms {
        group: String,
        topic_id: [u8; 16],
    },
    /// The group's [`TopicTerms`], as a list of pairs that begin with a topic's id. Needs format 5.
    AllTerms {
        group: String,
    },
    PutTerms {
        group: String,
        topic_id: [u8; 16],
        terms: TopicTerms,
    },
    /// `Option<u64>`.
    Offset {
        group: String,
        topic_id: [u8; 16],
        queue: u32,
    },
    /// A list of [`Committed`].
    Offsets {
        group: Option<String>,
        topic_id: Option<[u8; 16]>,
    },
    Commit(Committed),
    /// A commit that is refused if it would lower the offset. Needs format 5.
    Advance(Committed),
    Reset {
        group: String,
        topic: String,
        topic_id: [u8; 16],
        offsets: Vec<(u32, u64)>,
    },

    Join(Client),
    /// Restores a client at the home shard's new owner. A rebalance would show the members an incomplete group.
    Rejoin(Client),
    Leave {
        client_id: String,
        groups: Selection,
    },
    /// A list of [`Client`].
    Clients(Selection),
    /// The ids of the members that share the group's queues.
    Members {
        group: String,
    },
    /// The newest `Option<Subscription>`, preferably of this connection's own client.
    Subscription {
        group: String,
        topic: String,
    },
    /// The (topic, queue) pairs that the client now holds.
    Lock {
        group: String,
        client_id: String,
        queues: Vec<(String, u32)>,
    },
    /// `bool`: whether a member of the group holds any lock.
    HasLock {
        group: String,
    },
    /// Tells the group's other members to give up a lite topic.
    ClaimLite {
        group: String,
        client_id: String,
        name: String,
    },
    Unlock {
        group: String,
        client_id: String,
        queues: Vec<(String, u32)>,
    },

    /// A client id and a `Push`, as soon as there is a push.
    Listen,
    Reply {
        client_id: String,
        topic: String,
        producer_group: String,
    },
    Call {
        group: String,
        client_id: String,
        inquiry: Inquiry,
    },
    Answer {
        number: u64,
        error: Option<Error>,
    },

    /// The half message's number.
    Prepare(Half),
    Decide {
        id: String,
        number: Option<u64>,
        commits: bool,
    },

    Report(Box<Report>),
    /// [`crate::traffic::Traffic`].
    Traffic,
    /// A [`crate::traffic::Reading`] of rates.
    Reading {
        group: String,
        topic_id: [u8; 16],
    },

    /// `u64`.
    Tuned(Tunable),
    /// The pairs that [`Verb::Tune`] has stored. Needs format 5.
    Tunings,
    Tune(Vec<(Tunable, u64)>),
    /// A map from keys to values: one table of the name server's key-value store.
    Values {
        table: String,
    },
    PutValue {
        table: String,
        key: String,
        value: Option<String>,
    },

    /// Removes every key-value pair of the namespace. Only the node may ask.
    Purge,
}

/// The stored description of a half message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Half {
    pub topic: String,
    pub topic_id: [u8; 16],
    pub queue: u32,
    /// The message's id, which is also the transaction's id.
    pub id: String,
    pub producer_group: String,
    pub stored_ms: u64,
    /// The producer's own choice of the age at the first check.
    pub immunity_ms: Option<u64>,
    /// The producer's [`kernel::auth::Sender`] in Base64. The first release stored no sender.
    pub sender: Option<String>,
}

/// The room that a verb needs in the log. On a full disk, consumers can still join, read and commit.
pub(super) enum Need {
    Capacity,
    Nothing,
    /// The verb changes nothing at all, and its answer may be large.
    Query,
    ConsumersCapacity,
}

impl Verb {
    fn need(&self) -> Need {
        match self {
            Verb::AutoCreateGroup { .. } | Verb::PutTerms { .. } | Verb::Commit(_) | Verb::Advance(_) => {
                Need::ConsumersCapacity
            }
            Verb::PutGroup { .. }
            | Verb::DeleteGroup { .. }
            | Verb::Reset { .. }
            | Verb::Prepare(_)
            | Verb::Decide { .. }
            | Verb::Tune(_)
            | Verb::PutValue { .. }
            | Verb::Purge => Need::Capacity,
            Verb::Traffic | Verb::Reading { .. } => Need::Query,
            _ if self.is_query() => Need::Query,
            _ => Need::Nothing,
        }
    }

    /// The topic that the client's node has looked up for this verb, possibly in an outdated catalog.
    pub(super) fn topic_id(&self) -> Option<[u8; 16]> {
        use Verb::*;
        match self {
            Terms { topic_id, .. }
            | PutTerms { topic_id, .. }
            | Offset { topic_id, .. }
            | Commit(Committed { topic_id, .. })
            | Advance(Committed { topic_id, .. })
            | Reset { topic_id, .. }
            | Prepare(Half { topic_id, .. })
            | Reading { topic_id, .. } => Some(*topic_id),
            Offsets { topic_id, .. } => *topic_id,
            // A report counts for many topics, and its numbers are neither stored nor acknowledged to a client.
            Report(_) | Traffic => None,
            Group { .. } | Groups | AutoCreateGroup { .. } | PutGroup { .. } | DeleteGroup { .. } => None,
            AllTerms { .. } | Join(_) | Rejoin(_) | Leave { .. } | Clients(_) | Members { .. } => None,
            Subscription { .. } | Lock { .. } | HasLock { .. } | ClaimLite { .. } | Unlock { .. } => None,
            Listen | Reply { .. } | Call { .. } | Answer { .. } | Decide { .. } => None,
            Tuned(_) | Tunings | Tune(_) | Values { .. } | PutValue { .. } | Purge => None,
        }
    }

    fn is_query(&self) -> bool {
        use Verb::{Clients, Group, Groups, Members, Offsets, Subscription, Values};
        matches!(
            self,
            Group { .. } | Groups | Offsets { .. } | Clients(_) | Members { .. } | Subscription { .. } | Values { .. }
        )
    }

    /// The input of a [`Command::Coordinator`].
    pub fn encode(&self, attachment: &[u8]) -> Bytes {
        seal_after(vec![self.need() as u8], self, attachment)
    }
}

impl Broker {
    /// Submits the verb at once. `A` must be the verb's answer.
    pub fn coordinate<A: DeserializeOwned>(&self, verb: Verb) -> impl Future<Output = Result<A, Error>> + use<A> {
        let asked = self.coordinate_with(verb, &[]);
        async { Ok(asked.await?.0) }
    }

    /// Like [`Broker::coordinate`], with an attachment in both directions.
    pub fn coordinate_with<A: DeserializeOwned>(
        &self,
        verb: Verb,
        attachment: &[u8],
    ) -> impl Future<Output = Result<(A, Bytes), Error>> + use<A> {
        let which = NUMBER;
        let input = verb.encode(attachment);
        let command = match verb {
            Verb::Prepare(_) | Verb::Decide { .. } => Command::PublishVia { which, input },
            _ => Command::Coordinator { which, input },
        };
        let asked = self.ask(self.home_shard(), command);
        async {
            let Reply::Coordinated(reply) = asked.await else { return Err(Error::unexpected()) };
            read_answer(&reply?)
        }
    }
}

/// The size of the attachment in an encoded verb.
pub(crate) fn attachment_bytes(input: &[u8]) -> usize {
    input.splitn(2, |byte| *byte == b'\n').nth(1).map_or(0, <[u8]>::len)
}

/// Decodes the coordinator's reply into the answer and its attachment.
pub fn read_answer<A: DeserializeOwned>(reply: &Bytes) -> Result<(A, Bytes), Error> {
    let (answer, attachment) = open::<Result<A, Error>>(reply).ok_or_else(Error::unexpected)?;
    Ok((answer?, attachment))
}

pub(super) fn answer(answer: &impl Serialize, attachment: &[u8]) -> Bytes {
    seal(&Ok::<_, Error>(answer), attachment)
}

pub(super) fn refusal(error: Error) -> Bytes {
    seal(&Err::<(), _>(error), &[])
}

pub(crate) fn seal(value: &impl Serialize, attachment: &[u8]) -> Bytes {
    seal_after(Vec::new(), value, attachment)
}

pub(super) fn open<T: DeserializeOwned>(envelope: &Bytes) -> Option<(T, Bytes)> {
    let end = envelope.iter().position(|byte| *byte == b'\n')?;
    Some((serde_json::from_slice(&envelope[..end]).ok()?, envelope.slice(end + 1..)))
}

fn seal_after(mut out: Vec<u8>, value: &impl Serialize, attachment: &[u8]) -> Bytes {
    serde_json::to_writer(&mut out, value).expect("the coordinator's maps have text keys");
    out.push(b'\n');
    out.extend_from_slice(attachment);
    out.into()
}
