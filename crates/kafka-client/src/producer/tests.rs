// SPDX-License-Identifier: Apache-2.0
//! Tests the producer against a fake broker that checks sequence numbers and injects failures.

use super::*;
use crate::Config;
use crate::connection::Connection;
use bytes::BytesMut;
use kafka_wire::messages::api_versions::{ApiVersion, ApiVersionsResponse};
use kafka_wire::messages::init_producer_id::InitProducerIdResponse;
use kafka_wire::messages::metadata::{MetadataBroker, MetadataPartition, MetadataResponse, MetadataTopic};
use kafka_wire::messages::produce::{ProduceResponse, TopicProduceResponse};
use kafka_wire::{ApiKey, Field, Format, Reader, Writer, frame};
use model::batch::{Header, Records, inflate};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

const REQUEST_BYTES_MAX: u32 = 1 << 26;

/// The fake broker's handling of one produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handling {
    Well,
    /// Reject with this error code.
    Refused(i16),
    /// Disconnect before the append. `NoReply` disconnects after the append.
    Unheard,
    NoReply,
}

#[derive(Default)]
struct Log {
    values: Vec<String>,
    next_sequence: i32,
    /// First sequence of each batch with its offset.
    batches: Vec<(i32, i64)>,
    produce_requests: usize,
}

/// A fake broker with one single-partition topic, `t`.
struct Broker {
    address: String,
    log: Arc<Mutex<Log>>,
}

impl Broker {
    /// `outcomes` apply to the first produce requests. Later requests succeed.
    fn start(outcomes: Vec<Handling>, batch_bytes_max: usize) -> Broker {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let log = Arc::new(Mutex::new(Log::default()));
        let shared = log.clone();
        // The thread blocks in `accept` until the process exits.
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                serve(stream.unwrap(), &shared, &outcomes, batch_bytes_max);
            }
        });
        Broker { address, log }
    }
}

fn serve(mut stream: TcpStream, log: &Mutex<Log>, outcomes: &[Handling], batch_bytes_max: usize) {
    let mut input = BytesMut::new();
    let mut chunk = [0; 65536];
    loop {
        match frame::next(&mut input, REQUEST_BYTES_MAX).unwrap() {
            Some(request) => {
                let flexible = request.key.has_flexible_response_header(request.version);
                let mut writer = Writer::response(request.correlation_id, flexible);
                if !answer(&request, &mut writer, log, outcomes, batch_bytes_max) {
                    return;
                }
                for part in writer.finish() {
                    if stream.write_all(&part).is_err() {
                        return;
                    }
                }
            }
            None => match stream.read(&mut chunk) {
                Ok(0) | Err(_) => return,
                Ok(count) => input.extend_from_slice(&chunk[..count]),
            },
        }
    }
}

/// Returns `false` to close the connection.
fn answer(
    request: &frame::Frame,
    writer: &mut Writer,
    log: &Mutex<Log>,
    outcomes: &[Handling],
    batch_bytes_max: usize,
) -> bool {
    let format = Format { version: request.version, flexible: request.key.is_flexible(request.version) };
    match request.key {
        ApiKey::ApiVersions => {
            let keys = [ApiKey::ApiVersions, ApiKey::Metadata, ApiKey::InitProducerId, ApiKey::Produce];
            let api_keys = keys.map(|key| ApiVersion {
                api_key: key.number(),
                min_version: *key.announced().start(),
                max_version: *key.announced().end(),
            });
            ApiVersionsResponse {
                error_code: 0,
                api_keys: api_keys.to_vec(),
                throttle_time_ms: 0,
                supported_features: None,
                finalized_features_epoch: None,
                finalized_features: None,
            }
            .write(writer, format);
        }
        ApiKey::Metadata => metadata().write(writer, format),
        ApiKey::InitProducerId => {
            InitProducerIdResponse { throttle_time_ms: 0, error_code: 0, producer_id: 7, producer_epoch: 0 }
                .write(writer, format);
        }
        ApiKey::Produce => {
            let asked = ProduceRequest::read(&mut Reader::new(request.body.clone()), format).unwrap();
            let bytes = asked.topic_data[0].partition_data[0].records.clone().unwrap();
            let mut log = log.lock().unwrap();
            let outcome = outcomes.get(log.produce_requests).copied().unwrap_or(Handling::Well);
            log.produce_requests += 1;
            let (error_code, base_offset) = match outcome {
                Handling::Unheard => return false,
                Handling::Refused(error_code) => (error_code, -1),
                Handling::Well | Handling::NoReply => append(&mut log, &bytes, batch_bytes_max),
            };
            if outcome == Handling::NoReply {
                return false;
            }
            let partition = PartitionProduceResponse {
                current_leader: None,
                index: 0,
                error_code,
                base_offset,
                log_append_time_ms: -1,
                log_start_offset: 0,
                record_errors: Vec::new(),
                error_message: None,
            };
            let topic =
                TopicProduceResponse { name: "t".into(), topic_id: [1; 16], partition_responses: vec![partition] };
            ProduceResponse { responses: vec![topic], throttle_time_ms: 0, node_endpoints: None }.write(writer, format);
        }
        other => panic!("unexpected request {other:?}"),
    }
    true
}

fn metadata() -> MetadataResponse {
    let partition = MetadataPartition {
        error_code: 0,
        partition_index: 0,
        leader_id: 0,
        leader_epoch: 0,
        replica_nodes: vec![0],
        isr_nodes: vec![0],
        offline_replicas: Vec::new(),
    };
    MetadataResponse {
        throttle_time_ms: 0,
        brokers: vec![MetadataBroker { node_id: 0, host: "127.0.0.1".into(), port: 9, rack: None }],
        cluster_id: None,
        controller_id: 0,
        topics: vec![MetadataTopic {
            error_code: 0,
            name: Some("t".into()),
            topic_id: [1; 16],
            is_internal: false,
            partitions: vec![partition],
            topic_authorized_operations: i32::MIN,
        }],
        cluster_authorized_operations: i32::MIN,
        error_code: 0,
    }
}

/// Appends a batch that is in sequence, acknowledges a duplicate and rejects a gap.
fn append(log: &mut Log, bytes: &Bytes, batch_bytes_max: usize) -> (i16, i64) {
    let header = Header::read(bytes).unwrap();
    if bytes.len() > batch_bytes_max {
        return (ErrorCode::MessageTooLarge.number(), -1);
    }
    let is_numbered = header.base_sequence >= 0;
    if let Some((_, offset)) =
        log.batches.iter().filter(|_| is_numbered).find(|(sequence, _)| *sequence == header.base_sequence)
    {
        return (0, *offset);
    }
    if is_numbered && header.base_sequence != log.next_sequence {
        return (ErrorCode::OutOfOrderSequenceNumber.number(), -1);
    }
    let offset = log.values.len() as i64;
    log.batches.push((header.base_sequence, offset));
    log.next_sequence += header.record_count;
    for record in Records::of(&inflate(bytes, &header).unwrap(), &header) {
        log.values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
    }
    (0, offset)
}

const WANTED: ProducerOptions = ProducerOptions { acks: Acks::All, compression: Compression::None };

fn config() -> Config {
    Config { timeout: Duration::from_secs(60), ..Config::new("test") }
}

/// Writes ten batches of ten records, one request each.
fn write_hundred(broker: &Broker) -> (Result<(), ProduceError>, Written) {
    let mut client = Client::connect(&broker.address, config()).unwrap();
    let topic = client.topic("t").unwrap();
    let mut producer = Producer::new(&mut client, topic, WANTED).unwrap();
    let mut write = || {
        for number in 1..=100u64 {
            let value = Some(Bytes::from(number.to_string()));
            producer.add(&mut client, number, None, NewRecord { value, ..NewRecord::default() })?;
            if number.is_multiple_of(10) {
                producer.push(&mut client)?;
            }
        }
        producer.finish(&mut client)
    };
    let outcome = write();
    (outcome, producer.written().get(&0).copied().unwrap_or_default())
}

fn hundred() -> Vec<String> {
    (1..=100).map(|number| number.to_string()).collect()
}

#[test]
fn transient_failures_never_duplicate_or_reorder_records() {
    const BUSY: Handling = Handling::Refused(19);
    let outcomes: [&[Handling]; 8] = [
        &[],
        &[BUSY],
        &[Handling::Well, BUSY, Handling::Well, Handling::Well, BUSY],
        &[Handling::Well, Handling::Unheard],
        &[Handling::Well, Handling::NoReply],
        &[Handling::NoReply, Handling::Unheard, BUSY, Handling::NoReply, BUSY, BUSY],
        &[Handling::Refused(6), Handling::Well, Handling::Refused(3), Handling::Well, Handling::Refused(56)],
        &[
            Handling::Well,
            Handling::Well,
            Handling::Unheard,
            Handling::Well,
            Handling::Unheard,
            Handling::Well,
            Handling::NoReply,
        ],
    ];
    for outcomes in outcomes {
        let broker = Broker::start(outcomes.to_vec(), usize::MAX);
        let (outcome, written) = write_hundred(&broker);
        assert_eq!(outcome, Ok(()), "{outcomes:?}");
        assert_eq!(broker.log.lock().unwrap().values, hundred(), "{outcomes:?}");
        assert_eq!((written.records, written.last_offset), (100, Some(99)), "{outcomes:?}");
    }
}

#[test]
fn batches_that_are_too_large_are_halved_while_others_are_under_way() {
    // Ten records are about 150 bytes.
    let broker = Broker::start(Vec::new(), 100);
    let (outcome, _) = write_hundred(&broker);
    assert_eq!(outcome, Ok(()));
    assert_eq!(broker.log.lock().unwrap().values, hundred());
}

#[test]
fn a_permanent_error_stops_the_producer_and_names_the_records() {
    let broker = Broker::start(vec![Handling::Well, Handling::Refused(87)], usize::MAX);
    let (outcome, written) = write_hundred(&broker);
    let expected =
        ProduceError::Refused { first_number: 11, last_number: 20, partition: 0, error_code: 87, message: None };
    assert_eq!(outcome, Err(expected));
    assert_eq!(written.records, 10);
    assert_eq!(broker.log.lock().unwrap().values, hundred()[..10], "no later batch may overtake the rejected batch");
}

#[test]
fn records_before_an_invalid_record_are_written() {
    let broker = Broker::start(Vec::new(), usize::MAX);
    let mut client = Client::connect(&broker.address, config()).unwrap();
    let topic = client.topic("t").unwrap();
    let mut producer = Producer::new(&mut client, topic, WANTED).unwrap();
    let record = |number: u64| NewRecord { value: Some(Bytes::from(number.to_string())), ..NewRecord::default() };
    (1..=5).for_each(|number| producer.add(&mut client, number, None, record(number)).unwrap());
    let outcome = producer.add(&mut client, 6, Some(7), record(6));
    assert_eq!(outcome, Err(ProduceError::NoPartition { number: 6, partition: 7, count: 1 }));
    assert_eq!(broker.log.lock().unwrap().values, hundred()[..5]);
    assert_eq!(producer.written()[&0].records, 5);
}

#[test]
fn retries_keep_the_order_without_idempotence() {
    // The broker appends unsequenced batches in arrival order.
    let broker = Broker::start(vec![Handling::Well, Handling::Refused(19)], usize::MAX);
    let mut client = Client::connect(&broker.address, config()).unwrap();
    let topic = client.topic("t").unwrap();
    let mut producer = Producer::new(&mut client, topic, ProducerOptions { acks: Acks::Leader, ..WANTED }).unwrap();
    for number in 1..=100u64 {
        let value = Some(Bytes::from(number.to_string()));
        producer.add(&mut client, number, None, NewRecord { value, ..NewRecord::default() }).unwrap();
        if number.is_multiple_of(10) {
            producer.push(&mut client).unwrap();
        }
    }
    producer.finish(&mut client).unwrap();
    assert_eq!(broker.log.lock().unwrap().values, hundred());
}

#[test]
fn an_answer_is_not_awaited_on_another_connection() {
    use kafka_wire::messages::metadata::MetadataRequest;
    let broker = Broker::start(Vec::new(), usize::MAX);
    let mut first = Connection::open(&broker.address, &config()).unwrap();
    let request = MetadataRequest {
        topics: None,
        allow_auto_topic_creation: false,
        include_cluster_authorized_operations: false,
        include_topic_authorized_operations: false,
    };
    let sent = first.send(&request).unwrap();
    drop(first);
    let mut second = Connection::open(&broker.address, &config()).unwrap();
    let answer = second.receive::<MetadataRequest>(sent, Wait::default());
    assert!(matches!(answer, Err(ClientError::Lost { .. })), "{answer:?}");
    assert!(!second.is_broken());
}
