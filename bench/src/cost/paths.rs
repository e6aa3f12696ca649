// SPDX-License-Identifier: Apache-2.0
//! The loads of the seven hot paths. Each load repeats one round of messages, in lock step with the broker.
//!
//! Must not know: how the work is counted, or the recorded figures.
//!
//! Invariants:
//! - A client sends a step's requests in one write, and reads the answers only when the broker rests.
//! - A load succeeds only if every message has reached a consumer once, intact and in order.

use super::Outcome;
use super::callgrind::{Counted, STOPPED_AT_S, TIMEOUT, Work};
use checker::value;
use model::batch::{self, NewRecord, Numbering};
use model::{ProducerEpoch, ProducerId};
use rig::amqp::frames::{self, Arguments, Frame, Properties};
use rig::amqp::queue::Queue;
use rig::amqp::unconfirmed::Unconfirmed;
use rig::kafka::{self, Api, FetchBounds};
use rig::mqtt::fleet::{Fleet, Progress};
use rig::mqtt::packets::{Ack, Connect, Output, Packet, Publish, id_of};
use rig::rocketmq::remoting::{Message, Remoting, Timing};
use std::ops::Range;
use std::time::Instant;

// A change to one of these constants, or to a load, changes the meaning of the recorded figures.
const BODY_BYTES: usize = 100;
const ROUND_MESSAGES: u64 = 64;
/// These rounds fill the caches and grow the buffers before the count begins.
const WARM_ROUNDS: u64 = 32;
const COUNTED_ROUNDS: u64 = 256;
const ROUNDS: u64 = WARM_ROUNDS + COUNTED_ROUNDS;
const KAFKA_PARTITIONS: u64 = 8;
/// A pull returns at most 32 messages, which is one queue's share of a round.
const ROCKETMQ_QUEUES: u64 = 2;
const TOPIC: &str = "cost";

/// The messages that one [`Work`] covers.
pub const COUNTED_MESSAGES: u64 = COUNTED_ROUNDS * ROUND_MESSAGES;

/// A path's name, and its load for a new broker.
pub type HotPath = (&'static str, fn(&Counted) -> Outcome<Work>);

pub const PATHS: [HotPath; 7] = [
    ("kafka-produce", count_writes::<Kafka>),
    ("kafka-fetch", count_reads::<Kafka>),
    ("amqp-publish-deliver-ack", amqp),
    ("rocketmq-send", count_writes::<Rocketmq>),
    ("rocketmq-pull", count_reads::<Rocketmq>),
    ("mqtt-qos-0", |counted| mqtt(counted, 0)),
    ("mqtt-qos-1", |counted| mqtt(counted, 1)),
];

fn count_rounds(counted: &Counted, mut round: impl FnMut(u64) -> Outcome) -> Outcome<Work> {
    (0..WARM_ROUNDS).try_for_each(&mut round)?;
    counted.count(|| (WARM_ROUNDS..ROUNDS).try_for_each(round))
}

/// The numbers of a round's messages.
fn numbers(round: u64) -> Range<u64> {
    round * ROUND_MESSAGES..(round + 1) * ROUND_MESSAGES
}

/// One of `count` equal shares of a round's messages, for one partition or queue.
fn share(round: u64, index: u64, count: u64) -> Range<u64> {
    let first = numbers(round).start;
    let length = ROUND_MESSAGES / count;
    first + index * length..first + (index + 1) * length
}

fn body(number: u64) -> Vec<u8> {
    value::payload(number, BODY_BYTES)
}

/// `arrived` has the number in each body, or `None` for a damaged body.
fn check_arrival(arrived: &[Option<u64>], sent: Range<u64>) -> Outcome {
    let is_complete = arrived.iter().copied().eq(sent.clone().map(Some));
    if is_complete { Ok(()) } else { Err(format!("expected the messages {sent:?}, but got {arrived:?}").into()) }
}

/// A client of a protocol that writes and reads in separate paths.
trait LogClient: Sized {
    /// Connects, and creates the topic.
    fn open(counted: &Counted) -> Outcome<Self>;
    fn write(&mut self, counted: &Counted, round: u64) -> Outcome;
    /// Reads and checks the messages of one round.
    fn read(&mut self, counted: &Counted, round: u64) -> Outcome;
}

fn count_writes<C: LogClient>(counted: &Counted) -> Outcome<Work> {
    let mut client = C::open(counted)?;
    let work = count_rounds(counted, |round| client.write(counted, round))?;
    (0..ROUNDS).try_for_each(|round| client.read(counted, round))?;
    Ok(work)
}

fn count_reads<C: LogClient>(counted: &Counted) -> Outcome<Work> {
    let mut client = C::open(counted)?;
    (0..ROUNDS).try_for_each(|round| client.write(counted, round))?;
    count_rounds(counted, |round| client.read(counted, round))
}

/// A round is one request with one batch for each partition. The producer is idempotent, with `acks=all`.
struct Kafka {
    connection: kafka::Connection,
    producer: (i64, i16),
}

impl Kafka {
    fn offset(round: u64) -> i64 {
        (round * ROUND_MESSAGES / KAFKA_PARTITIONS) as i64
    }

    fn batch(&self, round: u64, partition: u64) -> batch::Batch {
        let timestamp_ms = STOPPED_AT_S * 1000;
        let record = |number| NewRecord { value: Some(body(number).into()), timestamp_ms, ..NewRecord::default() };
        let records: Vec<_> = share(round, partition, KAFKA_PARTITIONS).map(record).collect();
        let producer_id = ProducerId(self.producer.0);
        let producer_epoch = ProducerEpoch(self.producer.1);
        batch::build(&records, Numbering { producer_id, producer_epoch, base_sequence: Kafka::offset(round) as i32 })
    }
}

impl LogClient for Kafka {
    fn open(counted: &Counted) -> Outcome<Kafka> {
        let mut connection = kafka::Connection::open(counted.broker.address, TIMEOUT)?;
        connection.create_topic(TOPIC, KAFKA_PARTITIONS as i32, &[])?;
        Ok(Kafka { producer: connection.init_producer_id()?, connection })
    }

    fn write(&mut self, counted: &Counted, round: u64) -> Outcome {
        let batches: Vec<_> = (0..KAFKA_PARTITIONS).map(|partition| self.batch(round, partition)).collect();
        let batches: Vec<_> = (0..).zip(batches.iter().map(|batch| &batch.bytes()[..])).collect();
        self.connection.send_produce(TOPIC, -1, &batches)?;
        counted.rest()?;
        let mut answers = Vec::new();
        self.connection.receive_produce(&mut answers)?;
        Ok(answers.iter().try_for_each(|answer| answer.error.check(Api::Produce))?)
    }

    fn read(&mut self, counted: &Counted, round: u64) -> Outcome {
        let offset = Kafka::offset(round);
        let partition_bytes_max = self.batch(round, 0).bytes().len() as i32;
        let positions: Vec<_> = (0..KAFKA_PARTITIONS as i32).map(|partition| (partition, offset)).collect();
        self.connection.send_fetch(TOPIC, &positions, FetchBounds { partition_bytes_max, ..FetchBounds::default() })?;
        counted.rest()?;
        let mut arrived = Vec::new();
        for partition in self.connection.receive_fetch()? {
            partition.error.check(Api::Fetch)?;
            kafka::records(partition.records, offset, |_, body| arrived.push(body.and_then(value::number_of)))?;
        }
        check_arrival(&arrived, numbers(round))
    }
}

/// A round is one send for each message, or one pull for each queue.
struct Rocketmq(Remoting);

impl LogClient for Rocketmq {
    fn open(counted: &Counted) -> Outcome<Rocketmq> {
        let mut remoting = Remoting::open(counted.broker.listener("rocketmq").ok_or("no RocketMQ listener")?)?;
        remoting.put_topic(0, TOPIC, ROCKETMQ_QUEUES);
        remoting.success()?;
        Ok(Rocketmq(remoting))
    }

    fn write(&mut self, counted: &Counted, round: u64) -> Outcome {
        for queue in 0..ROCKETMQ_QUEUES {
            for number in share(round, queue, ROCKETMQ_QUEUES) {
                self.0.put_send(&Message { topic: TOPIC, queue, number, timing: Timing::Now, body: &body(number) });
            }
        }
        self.0.link.flush()?;
        counted.rest()?;
        Ok(numbers(round).try_for_each(|_| self.0.success().map(drop))?)
    }

    fn read(&mut self, counted: &Counted, round: u64) -> Outcome {
        let offset = round * ROUND_MESSAGES / ROCKETMQ_QUEUES;
        (0..ROCKETMQ_QUEUES).for_each(|queue| self.0.put_pull(TOPIC, queue, offset, 15_000));
        self.0.link.flush()?;
        counted.rest()?;
        (0..ROCKETMQ_QUEUES).try_for_each(|_| {
            let answer = self.0.frame()?;
            let queue = answer.opaque;
            let (_, bodies) = answer.pulled()?;
            let arrived: Vec<_> = bodies.iter().map(|body| value::number_of(body)).collect();
            check_arrival(&arrived, share(round, queue, ROCKETMQ_QUEUES))
        })
    }
}

/// Persistent messages with confirms, through a durable queue, to a consumer that acknowledges each message.
///
/// The prefetch is one round, so a round's deliveries prove that the broker took the last round's acknowledgements.
fn amqp(counted: &Counted) -> Outcome<Work> {
    use rig::amqp::connection::Connection;
    let address = counted.broker.amqp.ok_or("no AMQP listener")?;
    let mut publisher = Connection::open(address)?;
    let mut consumer = Connection::open(address)?;
    Queue::Classic.declare(&mut publisher, TOPIC)?;
    publisher.call(frames::CONFIRM_SELECT, &Arguments::default().u8(0), frames::CONFIRM_SELECT_OK)?;
    let prefetch = Arguments::default().u32(0).u16(ROUND_MESSAGES as u16).u8(0);
    consumer.call(frames::BASIC_QOS, &prefetch, frames::BASIC_QOS_OK)?;
    let consume = Arguments::default().u16(0).short(TOPIC).short("consumer").u8(0).table(&[]);
    consumer.call(frames::BASIC_CONSUME, &consume, frames::BASIC_CONSUME_OK)?;

    let mut unconfirmed = Unconfirmed::default();
    let properties = Properties { persistent: true, ..Default::default() };
    count_rounds(counted, |round| {
        for number in numbers(round) {
            frames::put_message(&mut publisher.out, b"", TOPIC.as_bytes(), properties, &body(number));
        }
        unconfirmed.sent(ROUND_MESSAGES, Instant::now());
        publisher.flush()?;
        counted.rest()?;
        publisher.until(|frame| unconfirmed.take(frame, drop).map(|()| (unconfirmed.count() == 0).then_some(())))?;
        let mut arrived = Vec::new();
        let mut acks = Vec::new();
        consumer.until(|frame| {
            match frame {
                Frame::Deliver { tag } => frames::put_ack(&mut acks, tag, false),
                Frame::Body(body) => arrived.push(value::number_of(body)),
                _ => {}
            }
            Ok((arrived.len() as u64 == ROUND_MESSAGES).then_some(()))
        })?;
        consumer.out.append(&mut acks);
        consumer.flush()?;
        counted.rest()?;
        check_arrival(&arrived, numbers(round))
    })
}

/// One publisher and one subscriber. At QoS 1 the subscriber has a persistent session and acknowledges each message.
fn mqtt(counted: &Counted, qos: u8) -> Outcome<Work> {
    const PUBLISHER: usize = 0;
    const SUBSCRIBER: usize = 1;
    let address = counted.broker.listener("mqtt").ok_or("no MQTT listener")?;
    let mut fleet = Fleet::new(address, Instant::now() + TIMEOUT)?;
    let publisher = |_, output: &mut Output| {
        output.connect(Connect { client_id: "publisher", ..Connect::default() });
    };
    fleet.join([PUBLISHER].into_iter(), publisher, |_| Ok(Progress::Stays))?;
    let subscriber = |_, output: &mut Output| {
        let connect = Connect { client_id: "subscriber", is_persistent: qos > 0, ..Connect::default() };
        output.connect(connect).subscribe(TOPIC, qos);
    };
    fleet.join([SUBSCRIBER].into_iter(), subscriber, |packet| Ok(Progress::Stays.after_suback(packet)))?;

    count_rounds(counted, |round| {
        for number in numbers(round) {
            let topic = TOPIC.as_bytes();
            let payload = &body(number);
            let id = id_of(number);
            fleet.output(PUBLISHER).publish(Publish { topic, payload, qos, id, ..Publish::default() });
        }
        let mut arrived = Vec::new();
        let mut acked_count = if qos == 0 { ROUND_MESSAGES } else { 0 };
        loop {
            fleet.flush();
            counted.rest()?;
            if arrived.len() as u64 >= ROUND_MESSAGES && acked_count >= ROUND_MESSAGES {
                return check_arrival(&arrived, numbers(round));
            }
            fleet.receive(None, |_, packet, output| {
                match packet {
                    Packet::Publish(message) if message.qos == qos => {
                        arrived.push(value::number_of(message.payload));
                        if qos == 1 {
                            output.ack(Ack::Puback, message.id);
                        }
                    }
                    Packet::Ack(Ack::Puback, _) => acked_count += 1,
                    other => return Err(std::io::Error::other(format!("unexpected {other:?}"))),
                }
                Ok(())
            })?;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_repeated_reordered_or_damaged_message_fails_the_load() {
        let [first, second] = [Some(4), Some(5)];
        assert!(check_arrival(&[first, second], 4..6).is_ok());
        for arrived in [&[first][..], &[first, second, second], &[second, first], &[first, None]] {
            assert!(check_arrival(arrived, 4..6).is_err(), "{arrived:?}");
        }
    }
}
