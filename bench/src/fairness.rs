// SPDX-License-Identifier: Apache-2.0
//! Measures how much of its rate a light user keeps while another user publishes at full speed. No quota is set.
//!
//! Owns: the two loads and the verdict. Must not know: how the broker shares itself out.
//!
//! The light user publishes 1 KB messages and waits for their confirms, so any added latency lowers that user's rate.
//! Each pairing also runs with `fairness = false`, which shows the harm and the price of preventing the harm.

use model::batch::{self, NewRecord, Numbering};
use rig::amqp::connection::Connection as AmqpConnection;
use rig::amqp::frames::{self, Arguments, Properties};
use rig::amqp::unconfirmed::Unconfirmed;
use rig::broker::Endpoints;
use rig::broker::{Broker, BrokerPlan};
use rig::http;
use rig::kafka::{Code, Connection as KafkaConnection};
use rig::now_ms;
use std::error::Error;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

pub const TIMEOUT: Duration = Duration::from_secs(60);
const KEPT_MIN: f64 = 0.8;
pub const MESSAGE_BYTES: usize = 1_000;
const HEAVY_CONNECTIONS: usize = 4;
const KAFKA_BATCH_MESSAGES: usize = 128;
const KAFKA_REQUESTS_IN_FLIGHT: usize = 5;

/// The light user's unconfirmed messages, and the heavy user's load.
const PAIRINGS: [(u64, Load); 3] = [(1, Load::Kafka), (20, Load::Kafka), (1, Load::Amqp { window: 1_000 })];

pub type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub struct FairnessPlan {
    /// The length of each phase: warming up, the light user alone, and both users.
    pub phase: Duration,
    pub program: PathBuf,
    pub folder: PathBuf,
}

#[derive(Clone, Copy)]
enum Load {
    Kafka,
    Amqp { window: u64 },
}

/// Confirmed messages a second.
struct Rates {
    light_alone: f64,
    light: f64,
    heavy: f64,
}

/// The connections of one user.
struct Sender<'a> {
    endpoints: Endpoints,
    user: &'a str,
    confirmed: AtomicU64,
    is_over: &'a AtomicBool,
}

/// Prints a table, and returns whether the light user kept 80% in every pairing.
///
/// # Errors
/// The broker did not start, or a load failed.
pub fn run(plan: &FairnessPlan) -> Result<bool, String> {
    println!("| light user | heavy user | fairness | light alone /s | light beside /s | kept | heavy /s |");
    println!("|---|---|---|---|---|---|---|");
    let mut is_fair = true;
    for (window, load) in PAIRINGS {
        for fairness in [true, false] {
            let data = plan.folder.join(format!("fairness-{}", std::process::id()));
            let rates = measure(plan, &data, fairness, window, load);
            let removed = std::fs::remove_dir_all(&data);
            let Rates { light_alone, light, heavy } = rates.map_err(|error| error.to_string())?;
            removed.map_err(|error| format!("{}: {error}", data.display()))?;
            let protocol = if matches!(load, Load::Kafka) { "Kafka" } else { "AMQP" };
            let kept = light / light_alone;
            let figures = format!("{light_alone:.0} | {light:.0} | {:.0}% | {heavy:.0}", kept * 100.0);
            println!("| {window} unconfirmed | {protocol} | {fairness} | {figures} |");
            is_fair &= !fairness || kept >= KEPT_MIN;
        }
    }
    Ok(is_fair)
}

fn measure(plan: &FairnessPlan, data: &Path, fairness: bool, window: u64, load: Load) -> Outcome<Rates> {
    let mut broker_plan = BrokerPlan::new(&plan.program, data).with_amqp();
    broker_plan.environment.push(("POLYLOG_FAIRNESS".to_owned(), fairness.to_string()));
    let broker = Broker::start(&broker_plan, TIMEOUT)?;
    http::add_user(broker.http, "light")?;
    KafkaConnection::open(broker.address, TIMEOUT)?.create_topic("heavy", 1, &[("retention.bytes", "100000000")])?;
    let endpoints = (&broker).into();
    let is_over = &AtomicBool::new(false);
    let [light, heavy] = ["light", "guest"].map(|user| Sender { endpoints, user, confirmed: 0.into(), is_over });
    let phase = || {
        let began = Instant::now();
        std::thread::sleep(plan.phase);
        [&light, &heavy].map(|sender| sender.confirmed.swap(0, Relaxed) as f64 / began.elapsed().as_secs_f64())
    };
    let rates = std::thread::scope(|scope| -> Outcome<Rates> {
        let mut threads = vec![scope.spawn(|| light.send(Load::Amqp { window }))];
        phase();
        let [light_alone, _] = phase();
        threads.extend((0..HEAVY_CONNECTIONS).map(|_| scope.spawn(|| heavy.send(load))));
        let [light, heavy] = phase();
        is_over.store(true, Relaxed);
        for thread in threads {
            thread.join().map_err(|_| "a sender panicked")??;
        }
        Ok(Rates { light_alone, light, heavy })
    });
    broker.kill()?;
    rates
}

/// Logs in, declares a short durable queue with the user's name, and turns confirms on.
pub fn open_publisher(endpoints: Endpoints, user: &str) -> Outcome<AmqpConnection> {
    const DURABLE: u8 = 2;
    let stream = TcpStream::connect(endpoints.amqp.ok_or("the broker has no AMQP listener")?)?;
    stream.set_nodelay(true)?;
    let mut connection = AmqpConnection::log_in(stream, user, user)?;
    let queue = Arguments::default().u16(0).short(user).u8(DURABLE).table_with(&[], &[("x-max-length", 1_000)]);
    connection.call(frames::QUEUE_DECLARE, &queue, frames::QUEUE_DECLARE_OK)?;
    connection.call(frames::CONFIRM_SELECT, &Arguments::default().u8(0), frames::CONFIRM_SELECT_OK)?;
    Ok(connection)
}

impl Sender<'_> {
    fn send(&self, load: Load) -> Outcome<()> {
        match load {
            Load::Kafka => self.produce(),
            Load::Amqp { window } => self.publish(window),
        }
    }

    fn publish(&self, window: u64) -> Outcome<()> {
        let mut connection = open_publisher(self.endpoints, self.user)?;
        let properties = Properties { persistent: true, ..Properties::default() };
        let mut unconfirmed = Unconfirmed::default();
        while !self.is_over.load(Relaxed) {
            let count = window - unconfirmed.count();
            for _ in 0..count {
                frames::put_message(&mut connection.out, b"", self.user.as_bytes(), properties, &[7; MESSAGE_BYTES]);
            }
            unconfirmed.sent(count, Instant::now());
            connection.until(|frame| unconfirmed.take(frame, drop).map(Some))?;
            self.confirmed.fetch_add(window - unconfirmed.count(), Relaxed);
        }
        Ok(())
    }

    /// A local Kafka client without credentials acts as guest.
    fn produce(&self) -> Outcome<()> {
        let mut connection = KafkaConnection::open(self.endpoints.kafka, TIMEOUT)?;
        let record =
            NewRecord { value: Some(vec![7; MESSAGE_BYTES].into()), timestamp_ms: now_ms(), ..NewRecord::default() };
        let batch = batch::build(&vec![record; KAFKA_BATCH_MESSAGES], Numbering::NONE);
        let mut answers = Vec::new();
        for sent in (1..).take_while(|_| !self.is_over.load(Relaxed)) {
            connection.send_produce("heavy", -1, &[(0, batch.bytes())])?;
            if sent >= KAFKA_REQUESTS_IN_FLIGHT {
                connection.receive_produce(&mut answers)?;
                if let Some(answer) = answers.iter().find(|answer| answer.error != Code::NONE) {
                    return Err(format!("the broker refused a batch: {:?}", answer.error).into());
                }
                self.confirmed.fetch_add(KAFKA_BATCH_MESSAGES as u64, Relaxed);
            }
        }
        Ok(())
    }
}
