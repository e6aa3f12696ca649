// SPDX-License-Identifier: Apache-2.0
//! A stream processor's side of transactions: the kernel's commands alone, and a coordinator for its positions.
//!
//! Must not know: any head, or the order of a transaction's requests.

use super::direct::{Heard, Submission};
use super::port::{Answer, Identity, Page, Port, Position, Request};
use super::scene::{Scene, Stray};
use crate::checker::transactions::Marks;
use bytes::Bytes;
use kernel::api::command::{Isolation, Locate, LocateBy, Origin, Publish, Read};
use kernel::api::coordinator::{
    Coordinator, CoordinatorCall, Decision, KvPair, Mirroring, RequestClass, StateStore, Transactional,
};
use kernel::api::error::{CoordinatorError, LocateError, PublishError, ReadError, TransactionalIdError};
use kernel::api::live_state::HandoverState;
use kernel::api::transaction::{self, InTransaction, Marker, TransactionError};
use kernel::auth::CopyOf;
use kernel::{Command, Reply};
use model::{ConnectionId, Offset, ProducerEpoch, ProducerId, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;

const POSITIONS: u8 = 126;
/// The answer to a question about a position that a transaction has staged.
const PENDING: &[u8] = b"?";

/// Every write joins by itself, and every end raises the epoch.
#[derive(Default)]
pub struct NativePort {
    connection: Option<ConnectionId>,
}

fn writer_name(name: usize) -> Arc<str> {
    format!("processor-{name}").into()
}

fn in_transaction(name: usize) -> Box<InTransaction> {
    Box::new(InTransaction { name: writer_name(name), joins: true })
}

fn producer_of(identity: Identity) -> transaction::ProducerIdAndEpoch {
    transaction::ProducerIdAndEpoch { id: ProducerId(identity.producer), epoch: ProducerEpoch(identity.epoch) }
}

fn submissions(scene: &Scene, request: &Request) -> Vec<Submission> {
    let to_home_shard = |command| vec![(ShardId::META, command)];
    let decide = |request| to_home_shard(Command::Transaction(Box::new(request)));
    let isolation = Isolation::Committed;
    match *request {
        Request::Begin { name, timeout_ms, seen } => decide(transaction::Request::InitProducer {
            name: writer_name(name),
            timeout_ms,
            seen: seen.map(producer_of),
        }),
        Request::Join { .. } | Request::JoinGroup { .. } => unreachable!("only the old Kafka protocol joins"),
        Request::Publish { writer, partition, ref batches } => {
            let place = scene.places[partition as usize];
            let publishes = batches.iter().map(|outgoing| Publish {
                partition: place.partition,
                leader_epoch: None,
                batch: outgoing.batch.clone(),
                has_keys: true,
                origin: Origin::VERBATIM,
                feeds_queues: true,
                needs_sync: false,
                transaction: writer.map(|(name, _)| in_transaction(name)),
            });
            publishes.map(|publish| (place.shard, Command::Publish(publish))).collect()
        }
        Request::Stage { name, writer, position: Position { offset, staged_by } } => {
            let input = [&[name as u8][..], &offset.to_le_bytes(), &staged_by.to_le_bytes()].concat().into();
            let transaction = in_transaction(name);
            let producer = producer_of(writer);
            to_home_shard(Command::StageInTransaction { transaction, producer, which: POSITIONS, input })
        }
        Request::End { name, writer, commits } => {
            let name = writer_name(name);
            let marker = if commits { Marker::Commit } else { Marker::Abort };
            decide(transaction::Request::End { name, producer: producer_of(writer), marker, bumps: true })
        }
        Request::Recall { name } => {
            to_home_shard(Command::Coordinator { which: POSITIONS, input: vec![name as u8].into() })
        }
        Request::Read { partition, from, bytes_max, .. } => {
            let place = scene.places[partition as usize];
            let from = Offset(from);
            let read = Read { partition: place.partition, from, bytes_max, isolation, leader_epoch: None, watch: None };
            vec![(place.shard, Command::Read(read))]
        }
        Request::Start { partition } => {
            let place = scene.places[partition as usize];
            let locate = Locate { partition: place.partition, by: LocateBy::Start, isolation, leader_epoch: None };
            vec![(place.shard, Command::Locate(locate))]
        }
    }
}

fn interpret(request: &Request, reply: Reply) -> Result<Answer, String> {
    use {CoordinatorError as Staging, PublishError as Publishing, TransactionError as Deciding};
    Ok(match (reply, request) {
        (Reply::Transaction(Ok(transaction::Answer::Done(producer))), _) => {
            Answer::Granted(Identity { producer: producer.id.0, epoch: producer.epoch.0 })
        }
        (Reply::Published(Ok(published)), _) => Answer::Stored(vec![published.base_offset.0]),
        (Reply::Coordinated(Ok(_)), Request::Stage { .. }) => Answer::Done,
        (Reply::Coordinated(Ok(answer)), _) if answer == PENDING => Answer::Pending,
        (Reply::Coordinated(Ok(answer)), _) => Answer::Position(match answer.as_chunks().0 {
            [offset, by] => Some(Position { offset: u64::from_le_bytes(*offset), staged_by: u64::from_le_bytes(*by) }),
            _ => None,
        }),
        (Reply::Read(Ok(read)), &Request::Read { from, .. }) => {
            let marks = Some(Marks { start: read.start.0, stable: read.stable.0, high: read.high.0 });
            Answer::Page(Page { next: read.next.0, marks, ..Page::of(read.chunks.concat().into(), from, |_, _| true)? })
        }
        (Reply::Read(Err(ReadError::OutOfRange { .. })), _) => Answer::OutOfRange,
        (Reply::Located(Ok(located)), _) => Answer::Start(located.offset.unwrap_or_default().0),
        (
            Reply::Transaction(Err(Deciding::TransactionalId(TransactionalIdError::Fenced)))
            | Reply::Coordinated(Err(Staging::TransactionalId(TransactionalIdError::Fenced)))
            | Reply::Published(Err(Publishing::ProducerFenced)),
            _,
        ) => Answer::Fenced,
        (Reply::Transaction(Err(Deciding::TransactionalId(TransactionalIdError::NotOpen))), _) => Answer::InvalidState,
        (
            Reply::Transaction(Err(Deciding::Unconfirmed | Deciding::Overloaded | Deciding::StorageFull))
            | Reply::Transaction(Err(Deciding::LogFailed | Deciding::NotOwner))
            | Reply::Coordinated(Err(Staging::Overloaded { .. } | Staging::StorageFull))
            | Reply::Coordinated(Err(Staging::LogFailed | Staging::NotOwner))
            | Reply::Published(Err(Publishing::Overloaded { .. } | Publishing::StorageFull))
            | Reply::Published(Err(Publishing::LogFailed | Publishing::NotOwner))
            | Reply::Read(Err(ReadError::Storage | ReadError::NotOwner))
            | Reply::Located(Err(LocateError::Storage | LocateError::NotOwner)),
            _,
        ) => Answer::Retry,
        (reply, _) => return Err(format!("a correct command got {reply:?}: {request:?}")),
    })
}

impl NativePort {
    fn connection(&mut self, scene: &mut Scene) -> ConnectionId {
        *self.connection.get_or_insert_with(|| {
            let seat = scene.any_seat();
            scene.direct.open(seat)
        })
    }
}

impl Port for NativePort {
    fn send(&mut self, scene: &mut Scene, request: &Request) {
        let connection = self.connection(scene);
        let submissions = submissions(scene, request);
        scene.direct.send(connection, submissions);
    }

    fn withhold(&mut self, scene: &mut Scene, request: &Request) -> Stray {
        let connection = self.connection(scene);
        self.connection = None;
        Stray::Direct { connection, submissions: submissions(scene, request) }
    }

    fn poll(&mut self, scene: &mut Scene, request: &Request) -> Result<Option<Answer>, String> {
        let replies = match self.connection.map_or(Heard::Nothing, |connection| scene.direct.hear(connection)) {
            Heard::Nothing => return Ok(None),
            Heard::Lost => return Ok(Some(Answer::Lost)),
            Heard::Replies(replies) => replies,
        };
        // The first refusal explains the later ones, which may well be out of sequence.
        let stored_count = replies.iter().take_while(|reply| matches!(reply, Reply::Published(Ok(_)))).count();
        let answers = replies.into_iter().take(stored_count + 1).map(|reply| interpret(request, reply));
        Ok(Answer::of_batches(answers.collect::<Result<_, _>>()?))
    }

    fn hang_up(&mut self, scene: &mut Scene) {
        self.connection.take().into_iter().for_each(|connection| scene.direct.close(connection));
    }
}

/// One position for each name. A question is the name's byte, and a staged input is that byte and the position.
///
/// ```text
/// note key            value
/// name u8             position
/// producer id i64     name u8 | position
/// ```
#[derive(Default)]
pub struct Positions {
    pairs: BTreeMap<Bytes, Bytes>,
}

fn staging_key(producer: ProducerId) -> Bytes {
    producer.0.to_be_bytes().to_vec().into()
}

impl Coordinator for Positions {
    fn copies(&self, _key: &[u8]) -> Vec<CopyOf> {
        Vec::new()
    }

    fn hand_over(&self) -> HandoverState {
        HandoverState::default()
    }

    fn classify(&self, input: &Bytes) -> RequestClass {
        if input.len() == 1 { RequestClass::Volatile } else { RequestClass::Write }
    }

    fn handle(&mut self, call: CoordinatorCall<'_>) -> Decision {
        let name = call.input;
        let is_pending = self.pairs.iter().any(|(key, staged)| key.len() > 1 && staged.starts_with(name));
        let answer = if is_pending { PENDING.into() } else { self.get(name).unwrap_or_default() };
        call.reply(answer)
    }

    fn as_transactional(&mut self) -> Option<&mut dyn Transactional> {
        Some(self)
    }
}

impl Transactional for Positions {
    fn stage(&mut self, call: CoordinatorCall<'_>, producer: ProducerId) -> Decision {
        let pairs = vec![KvPair { key: staging_key(producer), value: Some(call.input.clone()) }];
        Decision { pairs, ..call.reply(Bytes::new()) }
    }

    fn ended(&mut self, producer: ProducerId, marker: Marker) -> Decision {
        let key = staging_key(producer);
        let Some(staged) = self.get(&key) else { return Decision::default() };
        let mut pairs = vec![KvPair { key, value: None }];
        if marker == Marker::Commit {
            pairs.push(KvPair { key: staged.slice(..1), value: Some(staged.slice(1..)) });
        }
        Decision { pairs, ..Decision::default() }
    }
}

impl StateStore for Positions {
    fn which(&self) -> u8 {
        POSITIONS
    }

    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn apply(&mut self, pair: &KvPair) {
        match &pair.value {
            Some(value) => self.pairs.insert(pair.key.clone(), value.clone()),
            None => self.pairs.remove(&pair.key),
        };
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        self.pairs.iter().for_each(|(key, value)| emit(KvPair { key: key.clone(), value: Some(value.clone()) }));
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.pairs.get(key).cloned()
    }
}
