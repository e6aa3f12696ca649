// SPDX-License-Identifier: Apache-2.0
//! Fuzzes an AMQP connection, which must never panic. A fake kernel answers every command at once and echoes published
//! records, sometimes under another protocol's origin.
//!
//! The first byte splits the stream in two. Its lowest bit prepends a successful handshake.
#![no_main]

use bytes::{Bytes, BytesMut};
use contract::{Event, Session, Stream, Submission, login};
use head_amqp::Settings;
use head_amqp::connection::Connection;
use head_amqp::wire::Method;
use head_amqp::wire::frame::PROTOCOL_HEADER;
use head_amqp::wire::methods::{ConnectionOpen, ConnectionStartOk, ConnectionTuneOk};
use kernel::api::command::Origin;
use kernel::api::queue::{Declared, Delivery, Exchange, Lease, Queue, QueueError, Routed, TakenRecord};
use kernel::ledger::queue::{ConsumerId, Handle};
use kernel::{Catalog, Command, Reply};
use libfuzzer_sys::fuzz_target;
use model::batch::{self, Records};
use model::{ConnectionId, Now, PartitionId};
use std::sync::Arc;

fuzz_target!(|data: &[u8]| {
    let Some((cut, stream)) = data.split_first() else { return };
    let mut now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
    let mut connection = Connection::new(Arc::new(Settings::default()), ConnectionId(1), &Default::default(), 7, now);
    let mut kernel = Kernel::default();
    let catalog = Catalog::default();
    let mut input = BytesMut::new();
    if cut & 1 == 1 {
        come_in(&mut input);
    }
    let (first, second) = stream.split_at(usize::from(*cut).min(stream.len()));
    for chunk in [first, second] {
        input.extend_from_slice(chunk);
        loop {
            let before = input.len();
            connection.handle_input(now, &catalog, &mut input);
            let was_asked = kernel.serve(&mut connection, now);
            if !was_asked && input.len() == before {
                break;
            }
        }
        now.mono_us += 1000;
    }
    for _ in 0..4 {
        now.mono_us += 40_000_000;
        connection.handle_timeout(now, &catalog);
        kernel.serve(&mut connection, now);
    }
});

fn come_in(input: &mut BytesMut) {
    input.extend_from_slice(&PROTOCOL_HEADER);
    let response = Bytes::from_static(b"\0guest\0guest");
    let methods: [Method; 3] = [
        ConnectionStartOk { mechanism: "PLAIN".into(), response, ..ConnectionStartOk::default() }.into(),
        ConnectionTuneOk { channel_max: 2047, frame_max: 131_072, heartbeat: 60 }.into(),
        ConnectionOpen { virtual_host: "/".into() }.into(),
    ];
    for method in &methods {
        head_amqp::wire::frame::put_method(input, 0, method);
    }
}

/// A fake kernel that accepts commands and remembers the last record.
#[derive(Default)]
struct Kernel {
    record: Option<(Bytes, i64)>,
    count: u64,
}

impl Kernel {
    /// Drains the connection. Returns whether it produced anything.
    fn serve(&mut self, connection: &mut Connection, now: Now) -> bool {
        let catalog = Catalog::default();
        let mut is_any = false;
        loop {
            let mut is_more = false;
            while let Some(request) = connection.poll_driver_request() {
                is_more = true;
                let verdict = login::trust(&request, connection.ctx(), &catalog);
                connection.handle_event(now, &catalog, Event::DriverReply(verdict));
            }
            while let Some(Submission { request_id, command, .. }) = connection.poll_command() {
                is_more = true;
                let mut comes = None;
                if let Some(reply) = self.answer(command, &mut comes) {
                    connection.handle_event(now, &catalog, Event::Reply(request_id, reply));
                }
                connection.handle_event(now, &catalog, Event::Records(comes.into_iter().collect()));
            }
            while connection.poll_output(now).is_some() {
                is_more = true;
            }
            if !is_more {
                return is_any;
            }
            is_any = true;
        }
    }

    fn answer(&mut self, command: Command, comes: &mut Option<Delivery>) -> Option<Reply> {
        Some(match command {
            Command::DeclareExchange(declare) => Reply::Exchange(match declare.settings {
                None => Err(QueueError::NoTopic),
                Some(settings) => {
                    let object = Arc::new(Exchange { id: declare.id, name: declare.name, settings, owner: None });
                    Ok(Declared { object, existed: true, ready: 0, consumers: 0 })
                }
            }),
            Command::DeclareQueue(declare) => Reply::Queue(match declare.settings {
                None => Err(QueueError::NoQueue),
                Some(settings) => {
                    let object = Arc::new(Queue { id: PartitionId(1), name: declare.name, settings, owner: None });
                    Ok(Declared { object, existed: true, ready: 0, consumers: 0 })
                }
            }),
            Command::Route(route) => {
                self.keep(&route.batch);
                Reply::Routed(Ok(Routed { queues: route.keys.len() as u32 - 1, refused: 0 }))
            }
            Command::Atomic(atomic) => {
                atomic.routes.iter().for_each(|route| self.keep(&route.batch));
                Reply::Committed(Ok(vec![Routed { queues: 1, refused: 0 }; atomic.routes.len()]))
            }
            Command::Consume(consume) => {
                *comes = self.delivery(Some(consume.consumer));
                Reply::Done(Ok(0))
            }
            Command::Take { .. } => {
                let delivery = self.delivery(None);
                Reply::Taken(Ok(delivery.map(|delivery| Box::new(TakenRecord { delivery, ready: 0 }))))
            }
            Command::Credit(_) | Command::Settle(_) | Command::Gone => return None,
            _ => Reply::Done(Ok(1)),
        })
    }

    fn keep(&mut self, batch: &model::batch::Batch) {
        let records = batch::inflate(batch.bytes(), batch.header()).expect("a batch of this head's");
        for record in Records::of(&records, batch.header()) {
            let record = record.expect("a record of this head's");
            self.record = Some((records.slice_ref(record.fields), record.timestamp_ms));
        }
    }

    fn delivery(&mut self, consumer: Option<ConsumerId>) -> Option<Delivery> {
        let (record, timestamp_ms) = self.record.clone()?;
        self.count += 1;
        Some(Delivery {
            consumer,
            lease: Lease { queue: PartitionId(1), handle: Handle { lane: 0, key: self.count, number: 0 } },
            redelivered: false,
            failures: (self.count % 2) as u32,
            timestamp_ms,
            available_bytes: record.len() as u32,
            record,
            origin: if self.count % 3 == 0 { Origin::VERBATIM } else { head_amqp::ORIGIN },
            topic: None,
            deaths: None,
            remaining: None,
        })
    }
}
