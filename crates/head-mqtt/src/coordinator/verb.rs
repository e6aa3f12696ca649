// SPDX-License-Identifier: Apache-2.0
//! The requests from a connection to the coordinator, and the answers. Neither is stored.
//!
//! Every answer begins with a reason code. Only a success has more bytes.

use crate::inspect::{self, Inquiry, Removal};
use crate::message::Message;
use crate::subscription::Subscription;
use crate::wire::{Fault, Put, Reader, Reason};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{BufMut, Bytes};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use kernel::api::coordinator::RequestClass;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verb<'a> {
    /// Opens or resumes a session, once any earlier connection has left. Answers with [`Opened`].
    Open(Open<'a>),
    /// Answers with a failure when another connection wants the session, and with a success when
    /// the connection is gone.
    Watch,
    /// Changes how the session ends.
    Amend {
        drops_will: bool,
        expiry_s: Option<u32>,
    },
    /// States why the connection is about to end.
    Leave(Reason),
    /// Adds to the stats under `$SYS`.
    Report(Traffic),
    /// Routes a message, retains the message if asked, and remembers `packet_id` unless the id is 0.
    Publish(Publish<'a>),
    /// Forgets the id of a QoS 2 publish.
    Release {
        packet_id: u16,
    },
    /// Answers with two bytes for each subscription: the reason code, and whether retained messages remain.
    Subscribe(Vec<Subscription>),
    Unsubscribe(Vec<Subscription>),
    /// Queues the next page of retained messages. Answers like `Subscribe`.
    Replay {
        filter: &'a str,
    },
    /// Forgets the caller's namespace. Only the node sends this verb.
    Purge,
    Inspect(Inquiry),
    Remove(Removal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open<'a> {
    pub client_id: &'a str,
    pub link: Link,
    pub clean_start: bool,
    pub expiry_s: u32,
    /// Seeds the ids of the exchanges that the namespace still lacks.
    pub seed: u64,
    pub will: Option<Message<'a>>,
}

/// The facts about a connection that events and operators see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Link {
    /// The node that has accepted the connection.
    pub node_id: i32,
    /// The client's address.
    pub address: IpAddr,
    /// The listener's port.
    pub port: u16,
    /// The protocol level: 3, 4 or 5.
    pub level: u8,
    pub keep_alive_s: u16,
}

impl Default for Link {
    fn default() -> Link {
        Link { node_id: 0, address: Ipv4Addr::UNSPECIFIED.into(), port: 0, level: 0, keep_alive_s: 0 }
    }
}

impl Link {
    /// Writes the layout of `pairs.rs`.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_i32(self.node_id);
        out.put_u128(match self.address {
            IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
            IpAddr::V6(address) => address.to_bits(),
        });
        out.put_u16(self.port);
        out.put_u8(self.level);
        out.put_u16(self.keep_alive_s);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Link, Fault> {
        Ok(Link {
            node_id: reader.u32()? as i32,
            address: Ipv6Addr::from_bits((u128::from(reader.u64()?) << 64) | u128::from(reader.u64()?)).to_canonical(),
            port: reader.u16()?,
            level: reader.u8()?,
            keep_alive_s: reader.u16()?,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    pub packet_id: u16,
    pub delay_s: u32,
    /// See [`crate::topic::client`]. The verb may outlive its connection, so the session cannot tell.
    pub client: &'a str,
    pub message: Message<'a>,
    /// The acknowledgement can carry a refusal. Needs format 4.
    pub is_answered: bool,
}

/// The state that a connection takes over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Opened {
    pub is_present: bool,
    pub is_durable: bool,
    /// The messages that wait in the session's queue.
    pub backlog_count: u32,
    /// The ids of QoS 2 publishes that await their PUBREL.
    pub received: Vec<u16>,
    pub subscriptions: Vec<Subscription>,
}

/// The traffic of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Flow {
    pub packets: u64,
    pub bytes: u64,
    pub publishes: u64,
    pub payload_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Traffic {
    pub received: Flow,
    pub sent: Flow,
}

impl Traffic {
    pub fn counters(&mut self) -> impl Iterator<Item = &mut u64> {
        let flows = [&mut self.received, &mut self.sent].into_iter();
        flows.flat_map(|Flow { packets, bytes, publishes, payload_bytes }| [packets, bytes, publishes, payload_bytes])
    }
}

const UNKNOWN: Fault = Fault::malformed("the verb is unknown");

const OPEN: u8 = 1;
const WATCH: u8 = 2;
const AMEND: u8 = 3;
const REPORT: u8 = 4;
const PUBLISH: u8 = 5;
const RELEASE: u8 = 6;
const SUBSCRIBE: u8 = 7;
const UNSUBSCRIBE: u8 = 8;
const REPLAY: u8 = 9;
const PURGE: u8 = 10;
const PUBLISH_ANSWERED: u8 = 11;
const LEAVE: u8 = 20;
const INSPECT: u8 = 21;
const REMOVE: u8 = 22;

impl<'a> Verb<'a> {
    /// Whether the encoded verb leads to no key-value pair.
    pub fn is_volatile(input: &[u8]) -> bool {
        matches!(input.first(), Some(&(WATCH | AMEND | LEAVE | REPORT | INSPECT)))
    }

    /// The class of an encoded verb.
    pub fn classify(input: &[u8], is_disk_full: bool) -> RequestClass {
        match input.first() {
            Some(&INSPECT) => RequestClass::Query,
            _ if Verb::is_volatile(input) => RequestClass::Volatile,
            // On a full disk, repeating one of these verbs writes nothing more (`full_disk.rs`).
            Some(&(OPEN | RELEASE | SUBSCRIBE | UNSUBSCRIBE | REPLAY | REMOVE)) => {
                RequestClass::Control { is_volatile: is_disk_full }
            }
            _ => RequestClass::Write,
        }
    }

    /// The size of the will in an encoded verb, or 0.
    pub fn will_bytes(input: &[u8]) -> usize {
        match input.starts_with(&[OPEN]).then(|| Verb::decode(input)) {
            Some(Ok(Verb::Open(Open { will: Some(will), .. }))) => will.bytes(),
            _ => 0,
        }
    }

    fn tag(&self) -> u8 {
        match self {
            Verb::Open(_) => OPEN,
            Verb::Watch => WATCH,
            Verb::Amend { .. } => AMEND,
            Verb::Report(_) => REPORT,
            Verb::Publish(Publish { is_answered: true, .. }) => PUBLISH_ANSWERED,
            Verb::Publish(_) => PUBLISH,
            Verb::Release { .. } => RELEASE,
            Verb::Subscribe(_) => SUBSCRIBE,
            Verb::Unsubscribe(_) => UNSUBSCRIBE,
            Verb::Replay { .. } => REPLAY,
            Verb::Purge => PURGE,
            Verb::Leave(_) => LEAVE,
            Verb::Inspect(_) => INSPECT,
            Verb::Remove(_) => REMOVE,
        }
    }

    pub fn encode(self) -> Bytes {
        let mut out = vec![self.tag()];
        match self {
            Verb::Open(Open { client_id, link, clean_start, expiry_s, seed, will }) => {
                out.put_binary(client_id.as_bytes());
                link.put(&mut out);
                out.put_u8(clean_start.into());
                out.put_u32(expiry_s);
                out.put_u64(seed);
                will.iter().for_each(|will| will.put(&mut out));
            }
            Verb::Watch | Verb::Purge => {}
            Verb::Leave(reason) => out.put_u8(reason.0),
            Verb::Inspect(inquiry) => out.extend(inspect::encode(&inquiry)),
            Verb::Remove(removal) => out.extend(inspect::encode(&removal)),
            Verb::Amend { drops_will, expiry_s } => {
                out.put_u8(drops_will.into());
                out.extend(expiry_s.into_iter().flat_map(u32::to_be_bytes));
            }
            Verb::Report(mut traffic) => traffic.counters().for_each(|counter| out.put_u64(*counter)),
            Verb::Publish(Publish { packet_id, delay_s, client, message, is_answered: _ }) => {
                out.reserve(8 + client.len() + message.bytes());
                out.put_u16(packet_id);
                out.put_u32(delay_s);
                out.put_binary(client.as_bytes());
                message.put(&mut out);
            }
            Verb::Release { packet_id } => out.put_u16(packet_id),
            Verb::Subscribe(all) | Verb::Unsubscribe(all) => all.iter().for_each(|one| one.put(&mut out)),
            Verb::Replay { filter } => out.put_binary(filter.as_bytes()),
        }
        out.into()
    }

    pub fn decode(input: &'a [u8]) -> Result<Verb<'a>, Fault> {
        let reader = &mut Reader(input);
        Ok(match reader.u8()? {
            OPEN => Verb::Open(Open {
                client_id: reader.text()?,
                link: Link::read(reader)?,
                clean_start: reader.flag()?,
                expiry_s: reader.u32()?,
                seed: reader.u64()?,
                will: (!reader.is_empty()).then(|| Message::read(reader)).transpose()?,
            }),
            WATCH => Verb::Watch,
            PURGE => Verb::Purge,
            LEAVE => Verb::Leave(Reason(reader.u8()?)),
            INSPECT => Verb::Inspect(borsh::from_slice(reader.rest()).map_err(|_| UNKNOWN)?),
            REMOVE => Verb::Remove(borsh::from_slice(reader.rest()).map_err(|_| UNKNOWN)?),
            AMEND => Verb::Amend { drops_will: reader.flag()?, expiry_s: reader.u32().ok() },
            REPORT => {
                let mut traffic = Traffic::default();
                for counter in traffic.counters() {
                    *counter = reader.u64()?;
                }
                Verb::Report(traffic)
            }
            tag @ (PUBLISH | PUBLISH_ANSWERED) => Verb::Publish(Publish {
                is_answered: tag == PUBLISH_ANSWERED,
                packet_id: reader.u16()?,
                delay_s: reader.u32()?,
                client: reader.text()?,
                message: Message::read(reader)?,
            }),
            RELEASE => Verb::Release { packet_id: reader.u16()? },
            SUBSCRIBE => Verb::Subscribe(Subscription::read_all(reader)?),
            UNSUBSCRIBE => Verb::Unsubscribe(Subscription::read_all(reader)?),
            REPLAY => Verb::Replay { filter: reader.text()? },
            _ => return Err(UNKNOWN),
        })
    }
}

impl Opened {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.is_present.into(), self.is_durable.into()];
        out.put_u32(self.backlog_count);
        out.put_varint(self.received.len());
        self.received.iter().for_each(|packet_id| out.put_u16(*packet_id));
        self.subscriptions.iter().for_each(|subscription| subscription.put(&mut out));
        out
    }

    pub fn decode(answer: &[u8]) -> Result<Opened, Fault> {
        let reader = &mut Reader(answer);
        Ok(Opened {
            is_present: reader.flag()?,
            is_durable: reader.flag()?,
            backlog_count: reader.u32()?,
            received: (0..reader.varint()?).map(|_| reader.u16()).collect::<Result<_, _>>()?,
            subscriptions: Subscription::read_all(reader)?,
        })
    }
}
