// SPDX-License-Identifier: Apache-2.0
//! AMQP at scale: long backlogs and many delayed messages.
//!
//! Owns: creating and draining them.
//! Must not know: how results are recorded.

use super::{Bench, TIMEOUT, stop};
use crate::amqp::drain::{Drain, DrainLoad};
use rig::amqp::connection::{Connection, LinkError, Sockets};
use rig::amqp::frames::{self, Arguments, Frame, Properties};
use rig::amqp::queue::Queue;
use rig::amqp::unconfirmed::Unconfirmed;
use rig::broker::{Broker, BrokerPlan};
use rig::now_ms;
use rig::process;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

const BODY_BYTES: usize = 100;
/// Messages consumed from the short queue and from the long one.
const TAKEN: u64 = 100_000;
/// A long queue must deliver at least 70% as fast as a short one.
const SLOWER_MAX: f64 = 1.43;

/// In-flight messages per publisher.
const WINDOW: u64 = 20_000;
const CHUNK: u64 = 500;
/// The first message is due this long after publishing ends. All are due within `DUE_WITHIN` after that.
const DUE_AFTER: Duration = Duration::from_secs(20);
const DUE_WITHIN: Duration = Duration::from_secs(60);
/// Assumed minimum publish rate. Below it, messages become due too early.
const PUBLISH_RATE_MIN: u64 = 100_000;
/// Consumer timeout. It exceeds the time until the first message is due.
const SILENCE_MAX: Duration = Duration::from_secs(240);
const SLOW: &str = "slow";

fn words(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn amqp(broker: &Broker) -> Result<SocketAddr, String> {
    broker.amqp.ok_or_else(|| "the broker does not speak AMQP".to_owned())
}

impl Bench {
    pub(super) fn queues(&mut self, folder: &Path) -> Result<(), String> {
        let millions = if self.plan.quick { 1 } else { 10 };
        if self.begin(&format!("{millions},000,000 messages of {BODY_BYTES} B in one queue")) {
            self.many_ready(folder, millions * 1_000_000)?;
        }
        if self.begin(&format!("{millions},000,000 delayed messages")) {
            self.many_delayed(folder, millions * 1_000_000)?;
        }
        Ok(())
    }

    /// The long 20 GB case.
    pub(super) fn large(&mut self, folder: &Path) -> Result<(), String> {
        if self.begin(&format!("100,000,000 messages of {BODY_BYTES} B in one queue")) {
            self.many_ready(folder, 100_000_000)?;
        }
        Ok(())
    }

    /// Restarts after a kill and times the first response about the queue. Also returns its message count.
    fn queue_again(&mut self, plan: &BrokerPlan, name: &str) -> Result<(Broker, u32), String> {
        let broker = Broker::start(plan, TIMEOUT).map_err(words)?;
        let count = Queue::look(&mut Connection::open(amqp(&broker)?).map_err(words)?, name).map_err(words)?;
        self.figure("restart, after kill -9, to first answer", broker.started.elapsed().as_secs_f64(), "s")?;
        self.memory("memory then", &broker)?;
        Ok((broker, count))
    }

    fn memory(&mut self, what: &str, broker: &Broker) -> Result<(), String> {
        self.figure(what, process::resident_bytes(broker.pid()).map_err(words)? as f64 / 1e6, "MB")
    }

    fn many_ready(&mut self, folder: &Path, waiting: u64) -> Result<(), String> {
        let plan = self.fresh(folder, "ready").with_amqp();
        let broker = Broker::start(&plan, TIMEOUT).map_err(words)?;
        let address = amqp(&broker)?;
        let little = DrainLoad { waiting: TAKEN, taken: TAKEN, body_bytes: BODY_BYTES, prefetch: 200 };
        let mut drain = Drain::open(address, "little", little).map_err(words)?;
        let little = drain.run().map_err(words)?;
        drain.close().map_err(words)?;

        let begin = Instant::now();
        let much = DrainLoad { waiting, taken: TAKEN, body_bytes: BODY_BYTES, prefetch: 200 };
        let mut drain = Drain::open(address, "much", much).map_err(words)?;
        self.figure("published and confirmed", waiting as f64 / begin.elapsed().as_secs_f64(), "messages/s")?;
        self.memory("memory then", &broker)?;
        let much = drain.run().map_err(words)?;
        let rate = |outcome: &crate::outcome::LoadOutcome| outcome.records as f64 / outcome.seconds;
        self.figure("consumed, with 100,000 waiting", rate(&little), "messages/s")?;
        self.figure("consumed, with all waiting", rate(&much), "messages/s")?;
        let slower = rate(&little) / rate(&much);
        match self.plan.large {
            // The speed limit applies to ten million messages. A hundred million only have to fit.
            true => self.figure("slowdown", slower, "times")?,
            false => self.bound("slowdown", slower, "times", SLOWER_MAX)?,
        }
        broker.kill().map_err(words)?;
        let (broker, count) = self.queue_again(&plan, "much")?;
        // Slightly more than requested were consumed, because deliveries arrive in bursts.
        let lost = (waiting - much.records).saturating_sub(u64::from(count));
        self.bound("messages lost", lost as f64, "", 0.0)?;
        stop(broker)?;
        self.remove(&plan)
    }

    fn many_delayed(&mut self, folder: &Path, count: u64) -> Result<(), String> {
        let plan = self.fresh(folder, "delayed").with_amqp();
        let broker = Broker::start(&plan, TIMEOUT).map_err(words)?;
        let mut connection = Connection::open(amqp(&broker)?).map_err(words)?;
        Queue::Classic.declare(&mut connection, SLOW).map_err(words)?;
        let kind = Arguments::default().u16(0).short(SLOW).short("x-delayed-message").u8(2);
        let kind = kind.table(&[("x-delayed-type", "fanout")]);
        connection.call(frames::EXCHANGE_DECLARE, &kind, frames::EXCHANGE_DECLARE_OK).map_err(words)?;
        let binding = Arguments::default().u16(0).short(SLOW).short(SLOW).short("").u8(0).table(&[]);
        connection.call(frames::QUEUE_BIND, &binding, frames::QUEUE_BIND_OK).map_err(words)?;

        let begin = Instant::now();
        let first_ms = now_ms() + ((count / PUBLISH_RATE_MIN) * 1_000) as i64 + DUE_AFTER.as_millis() as i64;
        publish_delayed(connection, count, first_ms).map_err(words)?;
        self.figure("published and confirmed", count as f64 / begin.elapsed().as_secs_f64(), "messages/s")?;
        self.memory("memory then", &broker)?;
        broker.kill().map_err(words)?;
        let (broker, early) = self.queue_again(&plan, SLOW)?;
        let came = take_delayed(amqp(&broker)?, count).map_err(words)?;
        self.bound("delivered early", (came.early + u64::from(early)) as f64, "", 0.0)?;
        self.bound("came twice", came.twice as f64, "", 0.0)?;
        self.bound("never came", came.missing as f64, "", 0.0)?;
        self.figure("maximum lateness", came.late_ms_max as f64 / 1e3, "s")?;
        self.figure("median lateness", came.late_ms_median as f64 / 1e3, "s")?;
        self.memory("memory after all were delivered", &broker)?;
        stop(broker)?;
        self.remove(&plan)
    }
}

/// Each body holds the message's number and due time. Due times are spread out and differ from the publish order.
fn publish_delayed(mut publisher: Connection, count: u64, first_ms: i64) -> Result<(), LinkError> {
    publisher.call(frames::CONFIRM_SELECT, &Arguments::default().u8(0), frames::CONFIRM_SELECT_OK)?;
    let mut sockets = Sockets::new(vec![publisher])?;
    let mut unconfirmed = Unconfirmed::default();
    let mut rng = checker::rng::Rng::new(9);
    let mut body = [0; BODY_BYTES];
    let mut sent = 0;
    while sent < count || unconfirmed.count() > 0 {
        while sent < count && unconfirmed.count() < WINDOW {
            let publisher = sockets.connection(0);
            let chunk = sent..count.min(sent + CHUNK);
            sent = chunk.end;
            for number in chunk {
                let due_ms = first_ms + rng.below(DUE_WITHIN.as_millis() as u64) as i64;
                body[..8].copy_from_slice(&number.to_be_bytes());
                body[8..16].copy_from_slice(&due_ms.to_be_bytes());
                let delay_ms = Some((due_ms - now_ms()) as i32);
                let properties = Properties { persistent: true, delay_ms, ..Properties::default() };
                frames::put_message(&mut publisher.out, SLOW.as_bytes(), b"", properties, &body);
                unconfirmed.sent(1, Instant::now());
            }
            publisher.flush()?;
        }
        sockets.wait(None)?;
        while let Some(index) = sockets.next_ready() {
            sockets.turn(index, |frame, _| unconfirmed.take(frame, |_| ()))?;
        }
    }
    Ok(())
}

#[derive(Default)]
struct Arrivals {
    early: u64,
    twice: u64,
    missing: u64,
    late_ms_max: i64,
    late_ms_median: u64,
}

/// Consumes until all messages have arrived or the timeout expires.
fn take_delayed(address: SocketAddr, count: u64) -> Result<Arrivals, LinkError> {
    let mut consumer = Connection::open(address)?;
    // Consume with no-ack.
    let consume = Arguments::default().u16(0).short(SLOW).short("").u8(2).table(&[]);
    consumer.call(frames::BASIC_CONSUME, &consume, frames::BASIC_CONSUME_OK)?;
    let mut sockets = Sockets::new(vec![consumer])?;
    let mut came = Arrivals::default();
    let mut seen = vec![false; count as usize];
    let mut there = 0;
    let mut late_ms = crate::outcome::histogram();
    let mut last_came = Instant::now();
    while there < count && last_came.elapsed() < SILENCE_MAX {
        sockets.wait(Some(Instant::now() + Duration::from_secs(1)))?;
        while let Some(index) = sockets.next_ready() {
            sockets.turn(index, |frame, _| {
                let Frame::Body(body) = frame else { return Ok(()) };
                let field = |at| body.get(at..at + 8).and_then(|field| field.try_into().ok()).map(u64::from_be_bytes);
                let (Some(number), Some(due_ms)) = (field(0), field(8)) else {
                    return Err(LinkError::Unexpected("a delivered body was never sent"));
                };
                last_came = Instant::now();
                let late = now_ms() - due_ms as i64;
                came.early += u64::from(late < 0);
                came.late_ms_max = came.late_ms_max.max(late);
                late_ms.saturating_record(late.max(0) as u64);
                match seen.get_mut(number as usize) {
                    Some(seen) if !*seen => (*seen, there) = (true, there + 1),
                    _ => came.twice += 1,
                }
                Ok(())
            })?;
        }
    }
    came.missing = count - there;
    came.late_ms_median = late_ms.value_at_quantile(0.5);
    Ok(came)
}
