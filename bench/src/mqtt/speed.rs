// SPDX-License-Identifier: Apache-2.0
//! Loads with one publisher: at full speed, and at a fixed rate.
//!
//! Owns: the windows and the pace. Must not know: which broker serves the load.
//! Invariant: a load succeeds only if every subscriber has got every message once, in order.

use super::trial::Trial;
use crate::outcome::{ClientOutcome, Times, histogram};
use rig::http;
use rig::mqtt::fleet::{Fleet, Progress, ensure};
use rig::mqtt::packets::{Ack, Connect, Output, Packet, Publish, id_of};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

pub const PAYLOAD_BYTES: usize = 64;
const TOPIC: &str = "bench/readings";
const PUBLISHER: usize = 0;
const READING_INTERVAL: Duration = Duration::from_millis(20);
/// "About one": the setup's last flush may fall into the load too.
const FLUSHES_PER_S_MAX: f64 = 1.5;

/// A publisher at full speed.
#[derive(Clone, Copy)]
pub struct Flow {
    /// 0 or 1. Subscribers at QoS 1 have persistent sessions.
    pub qos: u8,
    /// The most messages that lack their PUBACK or a delivery.
    pub window: u64,
    /// The publisher waits until the window has room for this many messages.
    pub burst: u64,
}

impl Flow {
    pub fn run(self, trial: &mut Trial) -> io::Result<()> {
        let subscribers = trial.count;
        let time = trial.time;
        let mut fleet = open(trial, TOPIC, subscribers, self.qos)?;
        self.send(&mut fleet, subscribers, time / 10)?;
        trial.measure(PAYLOAD_BYTES, || self.send(&mut fleet, subscribers, time)).map(drop)
    }

    fn send(self, fleet: &mut Fleet, subscribers: usize, time: Duration) -> io::Result<ClientOutcome> {
        let Flow { qos, window, burst } = self;
        let end = Instant::now() + time;
        let mut sent = 0;
        let mut acked = 0;
        let mut delivered = 0;
        let mut expected = vec![0; 1 + subscribers];
        loop {
            let finished = (delivered / subscribers as u64).min(if qos == 0 { sent } else { acked });
            let is_over = Instant::now() >= end;
            if is_over && finished == sent {
                return Ok(ClientOutcome { records: delivered, ..ClientOutcome::default() });
            }
            if !is_over && sent + burst <= finished + window {
                let output = fleet.output(PUBLISHER);
                (sent..finished + window).for_each(|number| publish(output, TOPIC, qos, number));
                sent = finished + window;
            }
            fleet.receive(None, |client, packet, output| {
                if let Packet::Ack(Ack::Puback, _) = packet {
                    acked += 1;
                    return Ok(());
                }
                delivered += 1;
                accept(packet, &mut expected[client], output)
            })?;
        }
    }
}

/// A publisher and a subscriber at QoS 0 and a fixed rate.
pub struct Paced {
    fleet: Fleet,
    interval: Duration,
}

impl Paced {
    /// A subscription to `#` does not match this topic.
    const TOPIC: &str = "$bench/paced";

    pub fn open(trial: &Trial, per_s: u32) -> io::Result<Paced> {
        Ok(Paced { fleet: open(trial, Paced::TOPIC, 1, 0)?, interval: Duration::from_secs(1) / per_s })
    }

    /// Sends from another thread during `work`. A latency counts from the message's scheduled time.
    pub fn during(self, work: impl FnOnce() -> io::Result<()>) -> io::Result<Times> {
        let is_over = AtomicBool::new(false);
        let begin = Instant::now();
        thread::scope(|scope| {
            let sender = scope.spawn(|| self.send(begin, &is_over));
            let outcome = work();
            is_over.store(true, Ordering::Relaxed);
            outcome.and(sender.join().expect("the sender does not panic"))
        })
    }

    fn send(self, begin: Instant, is_over: &AtomicBool) -> io::Result<Times> {
        // The default slack of 50 microseconds would count as the broker's latency.
        rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
        let Paced { mut fleet, interval } = self;
        let due = |number: u64| begin + interval * number as u32;
        let mut sent = 0;
        let mut delivered = 0;
        let mut took_us = histogram();
        let mut is_sending = true;
        while is_sending || delivered < sent {
            while is_sending && due(sent) <= Instant::now() {
                publish(fleet.output(PUBLISHER), Paced::TOPIC, 0, sent);
                sent += 1;
            }
            is_sending = !is_over.load(Ordering::Relaxed);
            fleet.receive(is_sending.then(|| due(sent)), |_, packet, output| {
                took_us.saturating_record(due(delivered).elapsed().as_micros() as u64);
                accept(packet, &mut delivered, output)
            })?;
        }
        Ok(Times::from(&took_us))
    }
}

pub fn latency(trial: &mut Trial, per_s: u32) -> io::Result<()> {
    let paced = Paced::open(trial, per_s)?;
    let time = trial.time;
    let load = || {
        let times = paced.during(|| {
            thread::sleep(time);
            Ok(())
        })?;
        Ok(ClientOutcome { records: times.count, end_to_end: Some(times), ..ClientOutcome::default() })
    };
    trial.measure(PAYLOAD_BYTES, load).map(drop)
}

/// A sensor retains its readings at QoS 0. A flush of the WAL for each reading would wear out an SD card.
pub fn retained_flushes(trial: &mut Trial) -> io::Result<()> {
    let address = trial.polylog()?.http.ok_or(io::ErrorKind::NotConnected)?;
    let flush_count = || {
        let sum = http::metric_sum(&http::page(address, "/metrics")?, "polylog_wal_flush_seconds_count");
        sum.ok_or_else(|| io::Error::other("the metrics do not count the flushes"))
    };
    let mut fleet = open(trial, TOPIC, 1, 0)?;
    let count = trial.count as u64;
    let before_count = flush_count()?;
    let begin = Instant::now();
    let load = || {
        let mut delivered = 0;
        for number in 0..count {
            thread::sleep((begin + READING_INTERVAL * number as u32).saturating_duration_since(Instant::now()));
            let payload = &number.to_be_bytes();
            fleet.output(PUBLISHER).publish(Publish {
                topic: TOPIC.as_bytes(),
                payload,
                retain: true,
                ..Publish::default()
            });
            while delivered <= number {
                fleet.receive(None, |_, packet, output| accept(packet, &mut delivered, output))?;
            }
        }
        Ok(ClientOutcome { records: delivered, ..ClientOutcome::default() })
    };
    let seconds = trial.measure(size_of::<u64>(), load)?.seconds;
    trial.bound("flushes a second", (flush_count()? - before_count) / seconds, FLUSHES_PER_S_MAX, "");
    Ok(())
}

/// Connects clean sessions without subscriptions, as the first clients of a new fleet.
pub fn publishers(trial: &Trial, name: &str, count: usize) -> io::Result<Fleet> {
    let mut fleet = trial.fleet()?;
    let greet = |client, output: &mut Output| {
        output.connect(Connect { client_id: &format!("{name}-{client}"), ..Connect::default() });
    };
    fleet.join(0..count, greet, |_| Ok(Progress::Stays))?;
    Ok(fleet)
}

/// Writes a message whose payload begins with `number`.
pub fn publish(output: &mut Output, topic: &str, qos: u8, number: u64) {
    let mut payload = [b'x'; PAYLOAD_BYTES];
    payload[..8].copy_from_slice(&number.to_be_bytes());
    let topic = topic.as_bytes();
    output.publish(Publish { topic, payload: &payload, qos, id: id_of(number), ..Publish::default() });
}

pub fn number_of(payload: &[u8]) -> Option<u64> {
    payload.first_chunk().copied().map(u64::from_be_bytes)
}

/// Checks that the packet is the expected message, acknowledges the message, and expects its successor.
pub fn accept(packet: Packet<'_>, expected: &mut u64, output: &mut Output) -> io::Result<()> {
    let Packet::Publish(message) = packet else { return Err(io::Error::other(format!("unexpected {packet:?}"))) };
    ensure(number_of(message.payload) == Some(*expected), "a message is missing, repeated or out of order")?;
    *expected += 1;
    if message.qos == 1 {
        output.ack(Ack::Puback, message.id);
    }
    Ok(())
}

fn open(trial: &Trial, topic: &str, subscribers: usize, qos: u8) -> io::Result<Fleet> {
    let mut fleet = publishers(trial, "publisher", 1)?;
    let greet = |client, output: &mut Output| {
        let client_id = &format!("subscriber-{client}");
        output.connect(Connect { client_id, is_persistent: qos > 0, ..Connect::default() }).subscribe(topic, qos);
    };
    fleet.join(1..=subscribers, greet, |packet| Ok(Progress::Stays.after_suback(packet)))?;
    Ok(fleet)
}
