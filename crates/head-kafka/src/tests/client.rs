// SPDX-License-Identifier: Apache-2.0
//! A test client that encodes with the `kafka-protocol` crate and drives a session against a kernel.

use super::test_kernel::TestKernel;
use crate::Settings;
use crate::session::Session;
use crate::wire::{ApiKey, Field, Format, Reader, Writer};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use contract::memory::ClientMemory;
use contract::{Close, Event, Session as _, Stream};
use kafka_protocol::messages::{InitProducerIdResponse, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use kernel::api::command::{Describe, Trim};
use kernel::catalog::Placement;
use kernel::{Command, Reply};
use model::batch::{self, Batch, NewRecord, Numbering};
use model::{ConnectionId, Now, Offset, ProducerEpoch, ProducerId, ShardId};
use std::sync::Arc;

/// The tests' wall-clock time. Record timestamps lie near it.
pub const WALL_MS: u64 = 1_700_000_000_000;

/// The address of test clients.
pub const CLIENT_HOST: &str = "/127.0.0.1";

pub struct Client {
    pub session: Session,
    pub kernel: TestKernel,
    pub now: Now,
    pub input: BytesMut,
    pub output: BytesMut,
    /// The output, chunk by chunk.
    pub chunks: Vec<Bytes>,
    pub closed: Option<String>,
    correlation_id: i32,
}

impl Client {
    pub fn new() -> Client {
        Client::with(Settings::default())
    }

    pub fn with(settings: Settings) -> Client {
        Client::of(settings, TestKernel::at_epoch())
    }

    pub fn with_topic(name: &str, partitions: i32) -> Client {
        let mut client = Client::new();
        client.make_topic(name, partitions);
        client
    }

    /// Connects `count` clients to a new set of shards.
    pub fn several(shard_count: u32, count: u64) -> Vec<Client> {
        let kernel = TestKernel::new(shard_count);
        (1..=count).map(|id| Client::of(Settings::default(), kernel.connect(ConnectionId(id)))).collect()
    }

    pub fn of(settings: Settings, kernel: TestKernel) -> Client {
        let now = Now { mono_us: 1_000_000, wall_ms: WALL_MS };
        Client {
            session: Session::new(
                Arc::new(settings),
                kernel.ctx.clone(),
                CLIENT_HOST.into(),
                &ClientMemory::default(),
                42,
                now,
            ),
            kernel,
            now,
            input: BytesMut::new(),
            output: BytesMut::new(),
            chunks: Vec::new(),
            closed: None,
            correlation_id: 0,
        }
    }

    /// Opens a new connection to the same kernel.
    pub fn reconnect(&mut self) {
        self.reconnect_with(&ClientMemory::default());
    }

    pub fn reconnect_with(&mut self, memory: &ClientMemory) {
        self.session = Session::new(Arc::default(), self.kernel.ctx.clone(), CLIENT_HOST.into(), memory, 43, self.now);
        self.input.clear();
        self.output.clear();
    }

    pub fn make_topic(&mut self, name: &str, partitions: i32) {
        self.make_topic_with(name, partitions, &[]);
    }

    pub fn make_topic_with(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        use kafka_protocol::messages::CreateTopicsRequest;
        use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
        let config = |(name, value): &(&str, &str)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_string((*name).to_owned()))
                .with_value(Some(StrBytes::from_string((*value).to_owned())))
        };
        let topic = CreatableTopic::default()
            .with_name(StrBytes::from_string(name.to_owned()).into())
            .with_num_partitions(partitions)
            .with_replication_factor(1)
            .with_configs(configs.iter().map(config).collect());
        let response = self.call(7, &CreateTopicsRequest::default().with_topics(vec![topic]));
        assert_eq!(response.topics[0].error_code, 0, "{response:?}");
    }

    /// Appends a request encoded as `version`, with `announced` in its header.
    pub fn write<R: Request>(&mut self, version: i16, announced: i16, request: &R) -> i32 {
        self.correlation_id += 1;
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(announced)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(StrBytes::from_static_str("tests")));
        let mut frame = BytesMut::new();
        header.encode(&mut frame, R::header_version(version)).unwrap();
        request.encode(&mut frame, version).unwrap();
        self.input.put_i32(frame.len() as i32);
        self.input.extend_from_slice(&frame);
        self.correlation_id
    }

    pub fn send<R: Request>(&mut self, version: i16, request: &R) -> i32 {
        let correlation_id = self.write(version, version, request);
        self.run();
        correlation_id
    }

    /// Runs until idle, without advancing the clock.
    pub fn run(&mut self) {
        loop {
            let before = self.input.len();
            let catalog = self.kernel.catalog();
            self.session.handle_input(self.now, &catalog, &mut self.input);
            if let Some(Close::Reconnect(reason) | Close::Fault(reason)) = self.session.poll_close() {
                self.closed = Some(reason);
            }
            let mut moved = self.input.len() != before;
            while let Some(submission) = self.session.poll_command() {
                self.kernel.submit(self.now, submission);
                moved = true;
            }
            if let Some(event) = self.kernel.next_event(self.now) {
                let catalog = self.kernel.catalog();
                match event {
                    Event::Reply(request_id, reply) => self.session.handle_reply(self.now, &catalog, request_id, reply),
                    Event::Wake(watch) => self.session.handle_wake(self.now, &catalog, watch),
                    other => panic!("the head consumes from no queue: {other:?}"),
                }
                moved = true;
            }
            while let Some(chunk) = self.session.poll_output(self.now) {
                self.output.extend_from_slice(&chunk);
                self.chunks.push(chunk);
                moved = true;
            }
            if !moved {
                return;
            }
        }
    }

    /// Advances the clock and fires every timeout on the way.
    pub fn advance_ms(&mut self, ms: u64) {
        let until = self.now.mono_us + ms * 1000;
        while let Some(due) = self.session.poll_timeout().filter(|due| *due <= until) {
            let step_us = due.max(self.now.mono_us) - self.now.mono_us;
            self.pass(step_us);
            self.session.handle_timeout(self.now, &self.kernel.catalog());
            self.run();
        }
        self.pass(until - self.now.mono_us);
    }

    fn pass(&mut self, us: u64) {
        self.now.mono_us += us;
        self.now.wall_ms += us / 1000;
    }

    /// Decodes the next response, if any.
    pub fn receive<R: Request>(&mut self, version: i16) -> Option<(i32, R::Response)> {
        let length = self.output.first_chunk::<4>()?;
        let length = i32::from_be_bytes(*length) as usize;
        assert!(self.output.len() >= 4 + length, "a response came out in part");
        let mut frame = self.output.split_to(4 + length).freeze();
        frame.advance(4);
        let header_version = R::Response::header_version(version);
        let header = ResponseHeader::decode(&mut frame, header_version).unwrap();
        let response = R::Response::decode(&mut frame, version).unwrap();
        assert!(frame.is_empty(), "bytes are left over after the response");
        Some((header.correlation_id, response))
    }

    /// Like [`Client::call`], but with this crate's codec, for versions that `kafka-protocol` lacks.
    pub fn call_own<Q: Field, A: Field>(&mut self, key: ApiKey, version: i16, request: &Q) -> A {
        self.correlation_id += 1;
        let format = Format { version, flexible: key.is_flexible(version) };
        let mut frame = BytesMut::new();
        frame.put_i16(key.number());
        frame.put_i16(version);
        frame.put_i32(self.correlation_id);
        frame.put_i16(-1);
        if format.flexible {
            frame.put_u8(0);
        }
        let mut writer = Writer::body();
        request.write(&mut writer, format);
        frame.extend_from_slice(&writer.into_bytes());
        self.input.put_i32(frame.len() as i32);
        self.input.extend_from_slice(&frame);
        self.run();
        let mut response = self.output.split().freeze();
        let header_bytes = 8 + usize::from(key.has_flexible_response_header(version));
        assert!(response.len() > header_bytes, "an answer at once");
        response.advance(header_bytes);
        let mut reader = Reader::new(response);
        let answer = A::read(&mut reader, format).unwrap();
        assert!(reader.rest().is_empty(), "one request, one response");
        answer
    }

    /// Sends a request and returns its response, which must be immediate.
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        let correlation_id = self.send(version, request);
        let (answered, response) = self.receive::<R>(version).expect("an answer at once");
        assert_eq!(answered, correlation_id);
        assert!(self.output.is_empty(), "one request, one response");
        response
    }

    /// Writes one-record batches to a partition through the protocol.
    pub fn produce(&mut self, topic: &str, index: i32, values: &[&str]) {
        for value in values {
            let response = self.call(9, &produce_request(topic, index, -1, Some(batch_of(&[value]))));
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
    }

    /// Writes one record in a transaction that stays open, so the last stable offset stops at this record.
    pub fn produce_uncommitted(&mut self, topic: &str, index: i32, value: &str) {
        use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};
        let id = Some(TransactionalId(text("open")));
        let init = InitProducerIdRequest::default().with_transactional_id(id.clone());
        let producer = self.call(4, &init.with_transaction_timeout_ms(60_000));
        let batch = transactional_batch(&producer, value);
        // From version 12 on, a produce adds its partition to the transaction (KIP-890).
        let response = self.call(12, &produce_request(topic, index, -1, Some(batch)).with_transactional_id(id));
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }

    /// Runs a command of another connection. The session sees the consequences at its next run.
    pub fn call_shard(&self, shard: ShardId, command: Command) -> Reply {
        self.kernel.shards().call(self.now, shard, &testkit::anonymous(ConnectionId(u64::MAX)), command)
    }

    /// Appends one batch, as another connection would.
    pub fn append(&self, topic: &str, index: usize, values: &[&str]) {
        let Placement { shard, partition, .. } = self.placement(topic, index);
        let batch = Batch::check(batch_of(values), 1 << 20).unwrap();
        let reply = self.call_shard(shard, Command::Publish(testkit::publish(partition, batch)));
        assert!(matches!(reply, Reply::Published(Ok(_))), "{reply:?}");
    }

    /// Deletes the records before an offset, as another connection would.
    pub fn trim(&self, topic: &str, index: usize, before: u64) {
        let Placement { shard, partition, .. } = self.placement(topic, index);
        let reply = self.call_shard(shard, Command::Trim(Trim { partition, before: Some(Offset(before)) }));
        assert!(matches!(reply, Reply::Trimmed(Ok(_))), "{reply:?}");
    }

    /// Moves the log start offset of a new partition to `start`. The partition is empty afterwards.
    pub fn start_log_at(&self, topic: &str, index: usize, start: u64) {
        self.append(topic, index, &vec!["trimmed"; start as usize]);
        self.trim(topic, index, start);
    }

    pub fn high_watermark(&self, topic: &str, index: usize) -> u64 {
        let Placement { shard, partition, .. } = self.placement(topic, index);
        match self.call_shard(shard, Command::Describe(Describe { partition, producers_max: 0 })) {
            Reply::Described(Ok(described)) => described.high.0,
            other => panic!("{other:?}"),
        }
    }

    pub fn placement(&self, topic: &str, index: usize) -> Placement {
        self.kernel.topic(topic).unwrap().partitions[index]
    }
}

/// A producer's first batch, with one record and the attribute `isTransactional`.
pub fn transactional_batch(producer: &InitProducerIdResponse, value: &str) -> Bytes {
    let numbering = Numbering {
        producer_id: ProducerId(producer.producer_id.0),
        producer_epoch: ProducerEpoch(producer.producer_epoch),
        base_sequence: 0,
    };
    let record =
        NewRecord { timestamp_ms: WALL_MS as i64, value: Some(value.to_owned().into()), ..NewRecord::default() };
    let mut bytes = batch::build(&[record], numbering).bytes().to_vec();
    bytes[22] |= 1 << 4;
    let crc = model::crc::crc32c(&bytes[batch::CRC_START..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

pub fn batch_of(values: &[&str]) -> Bytes {
    let record = |value: &&str| NewRecord {
        timestamp_ms: WALL_MS as i64,
        key: Some(Bytes::from_static(b"k")),
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
        headers: Vec::new(),
    };
    let records: Vec<NewRecord> = values.iter().map(record).collect();
    batch::build(&records, Numbering::NONE).bytes().clone()
}

pub fn produce_request(
    topic: &str,
    index: i32,
    acks: i16,
    records: Option<Bytes>,
) -> kafka_protocol::messages::ProduceRequest {
    use kafka_protocol::messages::ProduceRequest;
    use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
    let partition = PartitionProduceData::default().with_index(index).with_records(records);
    let topic = TopicProduceData::default()
        .with_name(StrBytes::from_string(topic.to_owned()).into())
        .with_partition_data(vec![partition]);
    ProduceRequest::default().with_acks(acks).with_timeout_ms(1000).with_topic_data(vec![topic])
}

pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
