// SPDX-License-Identifier: Apache-2.0
//! The loads of the lean clients. Each load uses one thread and one connection.
//!
//! Must not know: the broker under test, result storage.

use super::workload::{BODY_BYTES, PACED_MEAN_MS_MAX, QUEUES, Size};
use crate::bare::{self, Pace};
use crate::outcome::{self, ClientOutcome, LatencyRecorder, LoadOutcome, STALL, Times};
use crate::results::{BoundFigure, Stall};
use checker::value;
use rig::now_ms;
use rig::rocketmq::grpc::{Grpc, RECEIVE_COUNT_MAX};
use rig::rocketmq::link::{Fault, Result, TIMEOUT, ensure, wrong};
use rig::rocketmq::remoting::{Message, Remoting, Timing};
use std::collections::{HashMap, HashSet};
use std::num::NonZeroU64;
use std::path::Path;
use std::time::{Duration, Instant};

const REMOTING_IN_FLIGHT: usize = 512;
const GRPC_IN_FLIGHT: usize = 64;
/// The messages that a consumer has asked for and not yet acknowledged.
const UNACKED_MAX: u64 = 4 * RECEIVE_COUNT_MAX;
const PACED_RATE: u64 = 2_000;
const SLICE: Duration = Duration::from_millis(500);
/// 1,000,000 messages in 5 minutes.
const TIMER_GAP_US: u64 = 300;
const SMALL_BODY_BYTES: usize = 100;

#[derive(Default)]
pub struct Outcome {
    pub client: ClientOutcome,
    pub stalls: Vec<Stall>,
    pub bare_sync: Option<Times>,
    pub figures: Vec<BoundFigure>,
}

impl From<LoadOutcome> for Outcome {
    fn from(outcome: LoadOutcome) -> Outcome {
        Outcome { client: ClientOutcome::from(&outcome), ..Outcome::default() }
    }
}

/// A figure with a goal. The caller fills in the workload.
pub fn figure(what: &str, value: f64, max: f64, unit: &str) -> BoundFigure {
    BoundFigure { group: String::new(), what: what.to_owned(), value, unit: unit.to_owned(), max: Some(max) }
}

/// Counts from 0 until `time` has passed.
pub fn numbers_for(time: Duration) -> impl Iterator<Item = u64> {
    let end = Instant::now() + time;
    (0..).take_while(move |_| Instant::now() < end)
}

/// Sends one message in each request, to the queues in turn.
pub fn send(client: &mut Remoting, topic: &str, numbers: impl Iterator<Item = u64>) -> Result<LoadOutcome> {
    let body = &value::payload(0, BODY_BYTES);
    pipeline(client, numbers, |client, number| client.put_send(&plain(topic, number, body)))
}

pub fn grpc_send(client: &mut Grpc, mut numbers: impl Iterator<Item = u64>) -> Result<LoadOutcome> {
    let begin = Instant::now();
    let body = value::payload(0, BODY_BYTES);
    let mut open = HashMap::new();
    let mut answer_us = outcome::histogram();
    loop {
        for number in numbers.by_ref().take(GRPC_IN_FLIGHT - open.len()) {
            open.insert(client.send(number, &body)?, Instant::now());
        }
        if open.is_empty() {
            return Ok(LoadOutcome { records: answer_us.len(), seconds: begin.elapsed().as_secs_f64(), answer_us });
        }
        let sent = open.remove(&client.answer()?.stream).ok_or_else(unasked)?;
        answer_us.saturating_record(sent.elapsed().as_micros() as u64);
    }
}

/// Consumes until `time` has passed or the backlog is empty. As in the official clients, each ack is one call.
pub fn grpc_receive(client: &mut Grpc, backlog_count: u64, time: Duration) -> Result<LoadOutcome> {
    let begin = Instant::now();
    let mut receives = HashSet::new();
    let mut received = 0;
    let mut acked = 0;
    while acked == 0 || acked < backlog_count && begin.elapsed() < time {
        while received + receives.len() as u64 * RECEIVE_COUNT_MAX < backlog_count.min(acked + UNACKED_MAX) {
            // No lease that a run leaves behind expires during a later run.
            receives.insert(client.receive(3_600_000, 5_000)?);
        }
        let answer = client.answer()?;
        ensure(!answer.is_stale, "the broker refused a receipt")?;
        ensure(acked > 0 || begin.elapsed() < TIMEOUT, "the broker delivers nothing")?;
        if !receives.remove(&answer.stream) {
            acked += 1;
            continue;
        }
        for (receipt, _) in answer.messages() {
            client.ack(&receipt)?;
            received += 1;
        }
    }
    Ok(LoadOutcome { records: acked, seconds: begin.elapsed().as_secs_f64(), answer_us: outcome::histogram() })
}

/// Sends at a fixed rate, in slices that alternate with the bare disk loop in `folder`.
pub fn paced(client: &mut Remoting, topic: &str, time: Duration, folder: &Path) -> Result<Outcome> {
    // The bare loop first writes its file, which must not delay a send.
    let begin = Instant::now() + SLICE;
    let pace = Pace { begin, slice: SLICE, rate: PACED_RATE, warm_count: 0, count: PACED_RATE * time.as_secs() };
    let (sent, bare) = std::thread::scope(|scope| {
        let bare = scope.spawn(|| bare::run(folder, pace));
        (keep_pace(client, topic, pace), bare.join().expect("the bare loop does not panic"))
    });
    let (client, mean_ms) = sent?;
    let bare = bare?;
    let stalls = bare::stalls(&client, &bare, SLICE);
    let own_count = stalls.iter().filter(|stall| !stall.bare && stall.other_ms <= STALL.as_millis() as f64).count();
    let figures = vec![
        figure("average of the worst run", mean_ms, PACED_MEAN_MS_MAX, "ms"),
        figure("stalls that the bare disk does not have", own_count as f64, 0.0, ""),
    ];
    Ok(Outcome { client, stalls, bare_sync: Some(bare.times), figures })
}

/// Stores all timer messages, and then awaits each message with long polls.
pub fn timers(client: &mut Remoting, topic: &str, size: Size) -> Result<Outcome> {
    let begin = Instant::now();
    let first_ms = now_ms() + size.timer_lead_ms;
    let count = size.timer_count;
    let due_ms = |number: u64| first_ms + (number * TIMER_GAP_US / 1000) as i64;
    pipeline(client, 0..count, |client, number| {
        let timing = Timing::At { due_ms: due_ms(number) };
        let body = value::payload(number, SMALL_BODY_BYTES);
        client.put_send(&Message { timing, ..plain(topic, number, &body) });
    })?;
    ensure(now_ms() < first_ms, "the first message was due before the last message was stored")?;
    (0..QUEUES).for_each(|queue| client.put_pull(topic, queue, 0, 5_000));
    let mut has_arrived = vec![false; count as usize];
    let mut distance_us = outcome::histogram();
    let mut early_count = 0;
    while distance_us.len() < count {
        let frame = client.frame()?;
        let queue = frame.opaque;
        let arrival_ms = now_ms();
        let (next, bodies) = frame.pulled()?;
        ensure(arrival_ms < due_ms(count) + TIMEOUT.as_millis() as i64, "timer messages are missing")?;
        for body in bodies {
            let number = value::number_of(&body).filter(|number| *number < count).ok_or_else(unasked)?;
            ensure(!std::mem::replace(&mut has_arrived[number as usize], true), "a timer message arrived twice")?;
            early_count += u32::from(arrival_ms < due_ms(number));
            distance_us.saturating_record(arrival_ms.abs_diff(due_ms(number)) * 1000);
        }
        client.put_pull(topic, queue, next, 5_000);
    }
    let seconds = begin.elapsed().as_secs_f64();
    let end_to_end = Some(Times::from(&distance_us));
    let client = ClientOutcome { records: count, seconds, end_to_end, ..ClientOutcome::default() };
    Ok(Outcome { client, figures: vec![figure("early messages", early_count.into(), 0.0, "")], ..Outcome::default() })
}

/// Creates `count` topics and as many retry topics, each with one queue and one message.
pub fn topics(client: &mut Remoting, count: u64) -> Result<LoadOutcome> {
    let body = &value::payload(0, SMALL_BODY_BYTES);
    let numbers = || numbers_for(TIMEOUT).take(2 * count as usize);
    let created = pipeline(client, numbers(), |client, number| client.put_topic(number, &topic_name(number), 1))?;
    ensure(created.records == 2 * count, format!("only {} topics were created in time", created.records))?;
    let sent = pipeline(client, numbers(), |client, number| {
        client.put_send(&Message { queue: 0, ..plain(&topic_name(number), number, body) });
    })?;
    ensure(sent.records == 2 * count, format!("only {} topics got their message in time", sent.records))?;
    Ok(LoadOutcome { seconds: created.seconds + sent.seconds, ..created })
}

pub fn topic_name(number: u64) -> String {
    format!("{}many-{}", if number.is_multiple_of(2) { "" } else { "%RETRY%" }, number / 2)
}

/// Makes one request for each number, which is the request's opaque. Repeats a request that finds the broker busy.
fn pipeline(
    client: &mut Remoting,
    mut numbers: impl Iterator<Item = u64>,
    put: impl Fn(&mut Remoting, u64),
) -> Result<LoadOutcome> {
    let begin = Instant::now();
    let mut open = HashMap::new();
    let mut answer_us = outcome::histogram();
    loop {
        for number in numbers.by_ref().take(REMOTING_IN_FLIGHT - open.len()) {
            put(client, number);
            open.insert(number, Instant::now());
        }
        if open.is_empty() {
            return Ok(LoadOutcome { records: answer_us.len(), seconds: begin.elapsed().as_secs_f64(), answer_us });
        }
        let frame = client.frame()?;
        let number = frame.opaque;
        let took = open.get(&frame.opaque).ok_or_else(unasked)?.elapsed();
        match frame.successful() {
            Err(Fault::Busy) if took < TIMEOUT => put(client, number),
            Err(fault) => return Err(fault),
            Ok(_) => {
                open.remove(&number);
                answer_us.saturating_record(took.as_micros() as u64);
            }
        }
    }
}

/// Sends each message when due, however many sends are open. Each latency starts at the scheduled time of its send.
pub fn send_when_due<'a>(
    client: &mut Remoting,
    count: u64,
    due: impl Fn(u64) -> Instant,
    message: impl Fn(u64) -> Message<'a>,
    mut answered: impl FnMut(u64, Duration),
) -> Result<()> {
    rustix::thread::set_current_timer_slack(NonZeroU64::new(1_000)).map_err(std::io::Error::from)?;
    let mut sent = 0;
    for _ in 0..count {
        while sent < count && !client.link.has_input_by(due(sent))? {
            client.put_send(&message(sent));
            sent += 1;
        }
        let number = loop {
            let frame = client.frame()?;
            match (frame.opaque, frame.successful()) {
                (number, _) if number >= sent => return Err(unasked()),
                (number, Err(Fault::Busy)) if due(number).elapsed() < TIMEOUT => client.put_send(&message(number)),
                (_, answer) => break answer?.opaque,
            }
        };
        answered(number, due(number).elapsed());
    }
    Ok(())
}

/// Also returns the mean latency in milliseconds.
fn keep_pace(client: &mut Remoting, topic: &str, pace: Pace) -> Result<(ClientOutcome, f64)> {
    let slice_count = (pace.slice.as_secs_f64() * pace.rate as f64) as u64;
    let due = |number: u64| Duration::from_secs(number) / pace.rate as u32 + pace.slice * (number / slice_count) as u32;
    let body = value::payload(0, BODY_BYTES);
    let mut waits = LatencyRecorder::default();
    let mut total = Duration::ZERO;
    let note = |number, took| {
        waits.add((number / slice_count) as usize, due(number), took);
        total += took;
    };
    send_when_due(client, pace.count, |number| pace.begin + due(number), |number| plain(topic, number, &body), note)?;
    let waited = waits.end();
    let outcome = ClientOutcome {
        records: pace.count,
        seconds: pace.begin.elapsed().as_secs_f64(),
        end_to_end: Some(waited.times),
        stalls: waited.stalls,
        slice_worst_ms: waited.slice_worst_ms,
        ..ClientOutcome::default()
    };
    Ok((outcome, total.as_secs_f64() * 1e3 / pace.count as f64))
}

fn plain<'a>(topic: &'a str, number: u64, body: &'a [u8]) -> Message<'a> {
    Message { topic, queue: number % QUEUES, number, timing: Timing::Now, body }
}

fn unasked() -> Fault {
    wrong("a response matches no request")
}
