// SPDX-License-Identifier: Apache-2.0
//! The requests from a connection to the coordinator, and the answers. Neither is stored.
//!
//! Every answer begins with a reason code. Only a success has more bytes.

use crate::message::Message;
use crate::subscription::Subscription;
use crate::wire::{Fault, Put, Reader};
use bytes::{BufMut, Bytes};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verb<'a> {
    /// Opens or resumes a session, once any earlier connection has left. Answers with [`Opened`].
    Open(Open<'a>),
    /// Answers with a failure when another connection wants the session, and with a success when the holder is gone.
    Watch,
    /// Changes how the session ends.
    Amend {
        drops_will: bool,
        expiry_s: Option<u32>,
    },
    /// Adds to the figures under `$SYS`.
    Report(Traffic),
    /// Routes a message, retains the message if asked, and remembers `packet_id` unless the id is 0.
    Publish {
        packet_id: u16,
        delay_s: u32,
        message: Message<'a>,
    },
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open<'a> {
    /// The session's queue, which also names the session.
    pub queue: &'a str,
    pub clean_start: bool,
    pub expiry_s: u32,
    /// Seeds the ids of the routed topics that the namespace still lacks.
    pub seed: u64,
    pub will: Option<Message<'a>>,
}

/// The state that a connection takes over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Opened {
    pub is_present: bool,
    pub is_durable: bool,
    /// The ids of QoS 2 publishes that await their PUBREL.
    pub received: Vec<u16>,
    pub subscriptions: Vec<Subscription>,
}

/// The traffic of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    pub packets: u64,
    pub bytes: u64,
    pub publishes: u64,
    pub payload_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

impl<'a> Verb<'a> {
    /// Whether the encoded verb leads to no note.
    pub fn is_volatile(input: &[u8]) -> bool {
        matches!(input.first(), Some(&(WATCH | AMEND | REPORT)))
    }

    /// The size of the will in an encoded verb, or 0.
    pub fn will_bytes(input: &[u8]) -> usize {
        match input.starts_with(&[OPEN]).then(|| Verb::decode(input)) {
            Some(Ok(Verb::Open(Open { will: Some(will), .. }))) => will.bytes(),
            _ => 0,
        }
    }

    /// Whether repeating the encoded verb on a full disk leads to no further note.
    pub fn is_frugal(input: &[u8]) -> bool {
        matches!(input.first(), Some(&(OPEN | RELEASE | SUBSCRIBE | UNSUBSCRIBE | REPLAY)))
    }

    fn tag(&self) -> u8 {
        match self {
            Verb::Open(_) => OPEN,
            Verb::Watch => WATCH,
            Verb::Amend { .. } => AMEND,
            Verb::Report(_) => REPORT,
            Verb::Publish { .. } => PUBLISH,
            Verb::Release { .. } => RELEASE,
            Verb::Subscribe(_) => SUBSCRIBE,
            Verb::Unsubscribe(_) => UNSUBSCRIBE,
            Verb::Replay { .. } => REPLAY,
            Verb::Purge => PURGE,
        }
    }

    pub fn encode(self) -> Bytes {
        let mut out = vec![self.tag()];
        match self {
            Verb::Open(Open { queue, clean_start, expiry_s, seed, will }) => {
                out.put_binary(queue.as_bytes());
                out.put_u8(clean_start.into());
                out.put_u32(expiry_s);
                out.put_u64(seed);
                will.iter().for_each(|will| will.put(&mut out));
            }
            Verb::Watch | Verb::Purge => {}
            Verb::Amend { drops_will, expiry_s } => {
                out.put_u8(drops_will.into());
                out.extend(expiry_s.into_iter().flat_map(u32::to_be_bytes));
            }
            Verb::Report(mut traffic) => traffic.counters().for_each(|counter| out.put_u64(*counter)),
            Verb::Publish { packet_id, delay_s, message } => {
                out.put_u16(packet_id);
                out.put_u32(delay_s);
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
                queue: reader.text()?,
                clean_start: reader.flag()?,
                expiry_s: reader.u32()?,
                seed: reader.u64()?,
                will: (!reader.is_empty()).then(|| Message::read(reader)).transpose()?,
            }),
            WATCH => Verb::Watch,
            PURGE => Verb::Purge,
            AMEND => Verb::Amend { drops_will: reader.flag()?, expiry_s: reader.u32().ok() },
            REPORT => {
                let mut traffic = Traffic::default();
                for counter in traffic.counters() {
                    *counter = reader.u64()?;
                }
                Verb::Report(traffic)
            }
            PUBLISH => {
                Verb::Publish { packet_id: reader.u16()?, delay_s: reader.u32()?, message: Message::read(reader)? }
            }
            RELEASE => Verb::Release { packet_id: reader.u16()? },
            SUBSCRIBE => Verb::Subscribe(Subscription::read_all(reader)?),
            UNSUBSCRIBE => Verb::Unsubscribe(Subscription::read_all(reader)?),
            REPLAY => Verb::Replay { filter: reader.text()? },
            _ => return Err(Fault::malformed("the verb is unknown")),
        })
    }
}

impl Opened {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.is_present.into(), self.is_durable.into()];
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
            received: (0..reader.varint()?).map(|_| reader.u16()).collect::<Result<_, _>>()?,
            subscriptions: Subscription::read_all(reader)?,
        })
    }
}
