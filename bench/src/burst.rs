// SPDX-License-Identifier: Apache-2.0
//! Measures adaptive quotas: one tenant's twentyfold burst beside four steady tenants, and then on an idle node.
//!
//! Owns: the loads and the verdict. Must not know: how the broker finds its headroom.
//!
//! Each steady tenant publishes at a fixed pace and waits for each confirm. The last row lifts the quota, which shows
//! the harm that the quota prevents.

use crate::fairness::{FairnessPlan, MESSAGE_BYTES, Outcome, TIMEOUT, open_publisher};
use model::batch::{self, NewRecord, Numbering};
use rig::amqp::frames::{self, Properties};
use rig::amqp::unconfirmed::Unconfirmed;
use rig::broker::{Broker, BrokerPlan, Endpoints};
use rig::kafka::{Code, Connection as KafkaConnection};
use rig::{http, now_ms};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

const STEADY_TENANTS: [&str; 4] = ["ann", "bob", "cid", "dee"];
const STEADY_PAUSE: Duration = Duration::from_millis(5);
const GUARANTEE_BYTES_PER_S: u64 = 2_000_000;
const BURST: u64 = 20;
/// The usual load stays a little below the guarantee.
const USUAL_BYTES_PER_S: u64 = GUARANTEE_BYTES_PER_S / 10 * 9;
const BATCH_MESSAGES: usize = 32;
const BURSTING_CONNECTIONS: u64 = 4;
const P99_GROWTH_MAX: f64 = 1.2;
const CEILING_PART_MIN: f64 = 0.85;

#[derive(Default)]
struct Loads {
    is_over: AtomicBool,
    steady_rests: AtomicBool,
    latencies: Mutex<Vec<Duration>>,
    /// The pace that the bursting tenant tries to keep.
    wished_bytes_per_s: AtomicU64,
    confirmed_bytes: AtomicU64,
}

/// Prints a table, and returns whether both goals are met. The run takes 13 phases.
///
/// # Errors
/// The broker did not start, or a load failed.
pub fn run(plan: &FairnessPlan) -> Result<bool, String> {
    let data = plan.folder.join(format!("burst-{}", std::process::id()));
    let outcome = measure(plan, &data);
    let removed = std::fs::remove_dir_all(&data);
    let is_met = outcome.map_err(|error| error.to_string())?;
    removed.map(|()| is_met).map_err(|error| format!("{}: {error}", data.display()))
}

fn measure(plan: &FairnessPlan, data: &Path) -> Outcome<bool> {
    let broker = Broker::start(&BrokerPlan::new(&plan.program, data).with_amqp(), TIMEOUT)?;
    STEADY_TENANTS.iter().try_for_each(|name| http::add_user(broker.http, name))?;
    KafkaConnection::open(broker.address, TIMEOUT)?.create_topic("burst", 1, &[("retention.bytes", "100000000")])?;
    let quota = |limits: &str| http::call(broker.http, "PUT /v1/users/guest/limits", limits);
    quota(&format!(r#"{{"in_bytes_per_s":{GUARANTEE_BYTES_PER_S},"burst":{BURST}}}"#))?;
    let endpoints: Endpoints = (&broker).into();
    let loads = &Loads::default();
    loads.wished_bytes_per_s.store(USUAL_BYTES_PER_S, Relaxed);
    println!("| phase | steady tenants' p99 ms | bursting tenant MB/s |\n|---|---|---|");
    let row = |name: &str, phase_count: u32| {
        let (p99_ms, bytes_per_s) = loads.watch(plan.phase * phase_count);
        println!("| {name} | {p99_ms:.2} | {:.1} |", bytes_per_s / 1e6);
        (p99_ms, bytes_per_s)
    };
    let is_met = std::thread::scope(|scope| -> Outcome<bool> {
        let mut threads = Vec::from(STEADY_TENANTS.map(|name| scope.spawn(move || loads.publish(endpoints, name))));
        threads.extend((0..BURSTING_CONNECTIONS).map(|_| scope.spawn(move || loads.produce(endpoints))));
        loads.watch(plan.phase);
        let (usual_ms, _) = row("usual load", 3);
        loads.wished_bytes_per_s.store(BURST * GUARANTEE_BYTES_PER_S, Relaxed);
        let (bursting_ms, _) = row("twentyfold burst", 4);
        loads.steady_rests.store(true, Relaxed);
        loads.watch(2 * plan.phase);
        let (_, alone_bytes_per_s) = row("burst on an idle node", 1);
        loads.steady_rests.store(false, Relaxed);
        let lifted = quota("{}");
        row("burst without a quota", 2);
        loads.is_over.store(true, Relaxed);
        for thread in threads {
            thread.join().map_err(|_| "a sender panicked")??;
        }
        lifted?;
        let growth = bursting_ms / usual_ms;
        let part = alone_bytes_per_s / (BURST * GUARANTEE_BYTES_PER_S) as f64;
        println!(
            "\nThe p99 changed by {:+.0}%, and an idle node gave {:.0}% of the ceiling.",
            100.0 * (growth - 1.0),
            100.0 * part
        );
        Ok(growth <= P99_GROWTH_MAX && part >= CEILING_PART_MIN)
    });
    broker.kill()?;
    is_met
}

impl Loads {
    /// Returns the steady tenants' p99 in milliseconds, or 0 while they rest, and the other tenant's bytes a second.
    fn watch(&self, time: Duration) -> (f64, f64) {
        let began = Instant::now();
        sleep(time);
        let mut latencies = std::mem::take(&mut *self.latencies.lock().unwrap_or_else(PoisonError::into_inner));
        latencies.sort();
        let p99 = latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default();
        (p99.as_secs_f64() * 1e3, self.confirmed_bytes.swap(0, Relaxed) as f64 / began.elapsed().as_secs_f64())
    }

    fn publish(&self, endpoints: Endpoints, user: &str) -> Outcome<()> {
        let mut connection = open_publisher(endpoints, user)?;
        let mut unconfirmed = Unconfirmed::default();
        let properties = Properties { persistent: true, ..Properties::default() };
        while !self.is_over.load(Relaxed) {
            let began = Instant::now();
            if !self.steady_rests.load(Relaxed) {
                frames::put_message(&mut connection.out, b"", user.as_bytes(), properties, &[7; MESSAGE_BYTES]);
                unconfirmed.sent(1, began);
                connection.until(|frame| unconfirmed.take(frame, drop).map(Some))?;
                self.latencies.lock().unwrap_or_else(PoisonError::into_inner).push(began.elapsed());
            }
            sleep(STEADY_PAUSE.saturating_sub(began.elapsed()));
        }
        Ok(())
    }

    /// A local Kafka client without credentials acts as guest.
    fn produce(&self, endpoints: Endpoints) -> Outcome<()> {
        let mut connection = KafkaConnection::open(endpoints.kafka, TIMEOUT)?;
        let record =
            NewRecord { value: Some(vec![7; MESSAGE_BYTES].into()), timestamp_ms: now_ms(), ..NewRecord::default() };
        let batch = batch::build(&vec![record; BATCH_MESSAGES], Numbering::NONE);
        let bytes = batch.bytes().len() as u64;
        let mut answers = Vec::new();
        let mut due = Instant::now();
        while !self.is_over.load(Relaxed) {
            connection.send_produce("burst", -1, &[(0, batch.bytes())])?;
            connection.receive_produce(&mut answers)?;
            if let Some(answer) = answers.iter().find(|answer| answer.error != Code::NONE) {
                return Err(format!("the broker refused a batch: {:?}", answer.error).into());
            }
            self.confirmed_bytes.fetch_add(bytes, Relaxed);
            let pause_s = (bytes * BURSTING_CONNECTIONS) as f64 / self.wished_bytes_per_s.load(Relaxed) as f64;
            // A late sender catches up on a few batches only.
            let pause = Duration::from_secs_f64(pause_s);
            due = (due + pause).max(Instant::now() - 8 * pause);
            sleep(due.saturating_duration_since(Instant::now()));
        }
        Ok(())
    }
}
