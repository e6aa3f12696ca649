// SPDX-License-Identifier: Apache-2.0
//! The requests of writers and readers in neutral words, and a client's wait for one answer.
//!
//! Owns: timeouts and pauses between retries. Must not know: any wire format (`kafka.rs`, `native.rs`).

use super::scene::{Draft, Scene, Stray};
use crate::checker::NOT_A_VALUE;
use crate::checker::transactions::{Event, Marks, Partition, Transaction, Value};
use crate::scenarios::crowd::backoff_us;
use crate::value;
use bytes::Bytes;
use kernel::api::find::ID_HEADER;
use model::batch::{self, Batch, Header, Numbering, Record, Records};
use model::{ProducerEpoch, ProducerId};
use std::fmt;

/// Longer than the five seconds for which the broker may hold a request.
const REQUEST_US_MAX: u64 = 12_000_000;

/// A writer as the broker knows the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub producer: i64,
    pub epoch: i16,
}

#[derive(Clone)]
pub struct Outgoing {
    pub values: Vec<Value>,
    pub batch: Batch,
}

/// `name` stands for a writer's name, and for the group and the input partition of that writer.
#[derive(Clone, Debug)]
pub enum Request {
    Begin {
        name: usize,
        timeout_ms: u32,
        seen: Option<Identity>,
    },
    Join {
        name: usize,
        writer: Identity,
        partitions: Vec<Partition>,
    },
    JoinGroup {
        name: usize,
        writer: Identity,
    },
    /// Sends all batches without waiting for an answer in between.
    Publish {
        writer: Option<(usize, Identity)>,
        partition: Partition,
        batches: Vec<Outgoing>,
    },
    Stage {
        name: usize,
        writer: Identity,
        position: Position,
    },
    End {
        name: usize,
        writer: Identity,
        commits: bool,
    },
    /// Asks for the group's position, and is refused while a transaction has staged another position.
    Recall {
        name: usize,
    },
    Read {
        partition: Partition,
        from: u64,
        bytes_max: u32,
        wait_ms: u32,
    },
    Start {
        partition: Partition,
    },
}

#[derive(Clone, Copy, Debug)]
pub struct Position {
    pub offset: u64,
    pub staged_by: Transaction,
}

/// The result of a committed read.
#[derive(Clone, Debug, Default)]
pub struct Page {
    pub records: Vec<(u64, Value)>,
    pub next: u64,
    /// `None` if the marks may be stale.
    pub marks: Option<Marks>,
    /// The number of aborted batches that the client has dropped.
    pub aborted_count: usize,
}

#[derive(Clone, Debug)]
pub enum Answer {
    Done,
    Granted(Identity),
    /// The base offsets of one or more batches, from the first batch on.
    Stored(Vec<u64>),
    Position(Option<Position>),
    /// An open transaction has staged another position.
    Pending,
    Page(Page),
    Start(u64),
    OutOfRange,
    /// The request may or may not have had its effect.
    Retry,
    /// Like `Retry`, because the connection has ended.
    Lost,
    Fenced,
    /// The transaction's state forbids the request, and the request had no effect.
    InvalidState,
}

impl Answer {
    /// Joins the answers to the parts of one request: the stored batches, or else the first answer.
    pub fn of_batches(answers: Vec<Answer>) -> Option<Answer> {
        let stored = answers.iter().map_while(|answer| if let Answer::Stored(one) = answer { Some(one) } else { None });
        let offsets: Vec<u64> = stored.flatten().copied().collect();
        if offsets.is_empty() { answers.into_iter().next() } else { Some(Answer::Stored(offsets)) }
    }
}

/// One client's way to the broker. A port has at most one open request.
pub trait Port {
    fn send(&mut self, scene: &mut Scene, request: &Request);

    /// Encodes the request for its usual connection, and abandons that connection without sending.
    fn withhold(&mut self, scene: &mut Scene, request: &Request) -> Stray;

    /// Takes the answer to the open request. Fails on an answer that no correct request deserves.
    fn poll(&mut self, scene: &mut Scene, request: &Request) -> Result<Option<Answer>, String>;

    /// Closes all connections.
    fn hang_up(&mut self, scene: &mut Scene);
}

enum Phase {
    Waiting { send_us: u64 },
    Sent { deadline_us: u64, history_length: usize },
}

/// A port, and its open request.
pub struct Caller {
    pub port: Box<dyn Port>,
    open: Option<(Request, Phase)>,
    failures: u32,
}

impl Caller {
    pub fn new(port: Box<dyn Port>) -> Caller {
        Caller { port, open: None, failures: 0 }
    }

    pub fn is_idle(&self) -> bool {
        self.open.is_none()
    }

    /// Sends the request after `pause_us`, and after a further pause that grows with each failure in a row.
    pub fn call(&mut self, scene: &mut Scene, request: Request, pause_us: u64) {
        let backoff_us = self.failures.checked_sub(1).map_or(0, backoff_us);
        self.open = Some((request, Phase::Waiting { send_us: scene.now_us() + pause_us + backoff_us }));
        scene.is_busy = true;
    }

    pub fn due_us(&self) -> Option<u64> {
        let (_, Phase::Waiting { send_us: due_us } | Phase::Sent { deadline_us: due_us, .. }) = self.open.as_ref()?;
        Some(*due_us)
    }

    /// Closes all connections. A sent request then ends as [`Answer::Lost`].
    pub fn interrupt(&mut self, scene: &mut Scene) {
        self.port.hang_up(scene);
        if let Some((_, Phase::Sent { deadline_us, .. })) = &mut self.open {
            *deadline_us = 0;
        }
    }

    /// Returns the open request once that request has its answer. Notes the marks of every page.
    pub fn poll(&mut self, scene: &mut Scene) -> Result<Option<(Request, Answer)>, String> {
        let (Some((request, phase)), now_us) = (&mut self.open, scene.now_us()) else { return Ok(None) };
        let (answer, asked) = match *phase {
            Phase::Waiting { send_us } if now_us < send_us => return Ok(None),
            Phase::Waiting { .. } => {
                scene.world.clock.record(71, [0; 3], format_args!("sent {request:?}"));
                *phase = Phase::Sent { deadline_us: now_us + REQUEST_US_MAX, history_length: scene.history.len() };
                self.port.send(scene, request);
                scene.is_busy = true;
                return Ok(None);
            }
            Phase::Sent { deadline_us, history_length } if deadline_us <= now_us => (Answer::Lost, history_length),
            Phase::Sent { history_length, .. } => match self.port.poll(scene, request)? {
                Some(answer) => (answer, history_length),
                None => return Ok(None),
            },
        };
        scene.world.clock.record(72, [0; 3], format_args!("{answer:?} answers {request:?}"));
        scene.is_busy = true;
        self.failures =
            if matches!(answer, Answer::Retry | Answer::Lost | Answer::Pending) { self.failures + 1 } else { 0 };
        match (&*request, &answer) {
            (_, Answer::Lost) => self.port.hang_up(scene),
            (&Request::Read { partition, .. }, &Answer::Page(Page { marks: Some(marks), .. })) => {
                scene.record(Event::Marks { partition, asked, marks });
            }
            _ => {}
        }
        Ok(self.open.take().map(|(request, _)| (request, answer)))
    }
}

impl Outgoing {
    /// With a writer and a sequence number, the batch is transactional.
    pub fn new(drafts: Vec<Draft>, writer: Option<(Identity, i32)>) -> Outgoing {
        let (values, records): (Vec<_>, Vec<_>) = drafts.into_iter().map(|draft| (draft.value, draft.record)).unzip();
        let Some((Identity { producer, epoch }, base_sequence)) = writer else {
            return Outgoing { values, batch: batch::build(&records, Numbering::NONE) };
        };
        let numbering =
            Numbering { producer_id: ProducerId(producer), producer_epoch: ProducerEpoch(epoch), base_sequence };
        Outgoing { values, batch: batch::transactional(&batch::build(&records, numbering)) }
    }

    pub fn track_stored(&self, scene: &mut Scene, base_offset: u64) {
        for (value, offset) in self.values.iter().zip(base_offset..) {
            scene.record(Event::Stored { value: *value, offset: Some(offset) });
        }
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} from sequence {}", self.values, self.batch.header().base_sequence)
    }
}

impl Page {
    /// Takes the records from `from` on, out of the batches that `keeps` accepts.
    pub fn of(
        mut bytes: Bytes,
        from: u64,
        mut keeps: impl FnMut(&Header, Option<Record<'_>>) -> bool,
    ) -> Result<Page, String> {
        let mut page = Page { next: from, ..Page::default() };
        while !bytes.is_empty() {
            let header = Header::read(&bytes).filter(|header| header.bytes <= bytes.len()).ok_or("a cut batch")?;
            let inner = batch::inflate(&bytes.split_to(header.bytes), &header).map_err(|_| "a malformed batch")?;
            let records: Vec<_> = Records::of(&inner, &header).collect::<Result<_, _>>().map_err(|_| "bad records")?;
            page.next = page.next.max(header.next_offset().0);
            if keeps(&header, records.first().cloned()) {
                let offset = |record: &Record<'_>| header.base_offset.0 + record.offset_delta as u64;
                let wanted = records.iter().filter(|record| offset(record) >= from);
                page.records.extend(wanted.map(|record| (offset(record), value_of(record))));
            } else if !header.control() {
                page.aborted_count += 1;
            }
        }
        Ok(page)
    }

    pub fn record(&self, scene: &mut Scene, partition: Partition, from: u64, by: Option<Transaction>) {
        scene.world.sightings.saw_if(self.aborted_count > 0, "aborted batch dropped by a reader");
        let is_held_back = self.marks.is_some_and(|marks| marks.stable < marks.high);
        scene.world.sightings.saw_if(is_held_back, "read held back by an open transaction");
        if self.next > from {
            scene.record(Event::Read { partition, offsets: from..self.next, records: self.records.clone(), by });
        }
    }
}

/// A record's message id is its number, so a tombstone has a number too.
pub fn value_of(record: &Record<'_>) -> Value {
    let id = record.headers().find(|(name, _)| *name == ID_HEADER).and_then(|(_, id)| id);
    let number = id.and_then(|id| str::from_utf8(id).ok()?.parse().ok());
    number.filter(|_| record.value.is_none_or(|payload| value::number_of(payload) == number)).unwrap_or(NOT_A_VALUE)
}
