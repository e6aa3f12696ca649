// SPDX-License-Identifier: Apache-2.0
//! 2,000 consumers of one SQS queue hold their tasks for minutes and renew the leases. A tenth die each minute.
//!
//! Owns: the consumers, their deaths, and the supply of tasks. Must not know: the guarantee (`history.rs`).
//!
//! Invariant: there are as many open tasks as consumers. A dead consumer's replacement therefore finds no backlog, and
//! some consumer waits whenever a lease ends.

mod history;

use crate::events::wire::Connection;
use crate::goal_table::{Outcome, on_broker};
use crate::sheet::{Run, Sheet};
use checker::rng::Rng;
use history::Hold;
use rig::broker::{Broker, BrokerPlan};
use rig::{http, process};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

pub const SHEET: Sheet = Sheet { command: "leases", workload: "leases", page: "docs/benchmarks/events.md" };

const CONSUMER_COUNT: u32 = 2_000;
const LEASE: Duration = Duration::from_secs(30);
const RENEWAL: Duration = Duration::from_secs(10);
const WORK_MS: Range<u64> = 60_000..180_000;
/// Each place loses its consumer once in this time, so a tenth die each minute.
const LIFE: Duration = Duration::from_secs(600);
const LATENESS_MS_MAX: f64 = 1_000.0;
/// A task that is later than this at the end of the run counts as lost.
const GRACE: Duration = Duration::from_secs(5);
/// The longest wait that SQS allows.
const POLL_S_MAX: u64 = 20;
const STACK_BYTES: usize = 256 * 1024;
/// The one user may only write the queue, and the other may only read.
const SENDER: &str = "sender";
const WORKER: &str = "worker";

#[derive(clap::Args)]
pub struct Options {
    /// Duration of the deaths; the last leases take 35 s more
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    minutes: u64,
    /// Do not record the results
    #[arg(long)]
    unrecorded: bool,
}

/// The facts that all consumers share.
struct Crew {
    address: SocketAddr,
    url: Value,
    begin: Instant,
    /// From this time on, nobody dies, and every consumer finishes its task at once.
    end: Duration,
}

/// Returns whether the broker kept the guarantee.
///
/// # Errors
/// The broker refused a connection, a receive, a renewal or a deletion.
pub fn run(options: &Options, root: &Path, program: &Path) -> Result<bool, String> {
    let name = (!options.unrecorded).then(|| format!("leases --minutes {}", options.minutes));
    SHEET.run(root, program, name, |run| {
        rig::amqp::connection::allow_many()?;
        let plan = BrokerPlan::new(program, &run.folder.join("data")).with_listener("web");
        on_broker(&plan, &mut |broker| measure(run, broker, Duration::from_secs(60 * options.minutes)))
    })
}

fn measure(run: &mut Run, broker: &Broker, end: Duration) -> Outcome<()> {
    http::call(broker.http, "PUT /v1/queues/tasks", "{}")?;
    for (user, write, read) in [(SENDER, "^tasks$", ""), (WORKER, "", "^tasks$")] {
        let rights = json!({ "configure": "", "write": write, "read": read });
        http::add_user(broker.http, user)?;
        http::call(broker.http, &format!("PUT /v1/permissions/{user}"), &rights.to_string())?;
        http::call(broker.http, &format!("PUT /v1/users/{user}/keys/sdk"), &json!({ "secret": user }).to_string())?;
    }
    let address = broker.listener("web").ok_or("the broker has no listener for SQS")?;
    let url =
        Connection::open(address)?.sqs(SENDER, "GetQueueUrl", &json!({ "QueueName": "tasks" }))?["QueueUrl"].take();
    let crew = Crew { address, url, begin: Instant::now(), end };
    let (task_count, mut holds) = crew.work()?;

    let verdict = history::judge(&mut holds, task_count, LEASE);
    let late_ms = |time: Option<&Duration>| time.map(|time| time.as_secs_f64() * 1e3).ok_or("no task came back");
    let longest = holds.iter().map(|hold| hold.asked.saturating_sub(hold.received)).max().unwrap_or_default();
    run.row("tasks", task_count as f64, "", None);
    run.row("renewals", holds.iter().map(|hold| hold.renewal_count).sum::<u64>() as f64, "", None);
    run.row("longest time from a delivery to its last renewal", longest.as_secs_f64(), "s", None);
    run.row("consumers that died with a task", holds.iter().filter(|hold| !hold.is_done).count() as f64, "", None);
    run.row("lost tasks", verdict.lost_count as f64, "", Some(0.0));
    run.row("tasks delivered during a lease or after their end", verdict.doubled_count as f64, "", Some(0.0));
    let median_ms = late_ms(verdict.lateness.get(verdict.lateness.len() / 2))?;
    run.row("redelivery after the end of the lease, median", median_ms, "ms", None);
    run.row(
        "redelivery after the end of the lease, worst",
        late_ms(verdict.lateness.last())?,
        "ms",
        Some(LATENESS_MS_MAX),
    );
    run.row("the broker's memory at the end", process::resident_bytes(broker.pid())? as f64 / 1e6, "MB", None);
    run.row("the broker's CPU time", process::cpu_seconds(broker.pid())?, "s", None);
    Ok(())
}

impl Crew {
    /// Returns the number of tasks, and every delivery.
    fn work(&self) -> Outcome<(u64, Vec<Hold>)> {
        let (order, orders) = channel();
        thread::scope(|scope| {
            let supply = scope.spawn(move || -> Outcome<u64> {
                let mut task_count = 0_u64;
                for () in orders {
                    // Orders may pause for longer than the broker keeps an idle connection.
                    let task = json!({ "QueueUrl": self.url, "MessageBody": task_count.to_string() });
                    Connection::open(self.address)?.sqs(SENDER, "SendMessage", &task)?;
                    task_count += 1;
                }
                Ok(task_count)
            });
            let start = |place| {
                let order = order.clone();
                thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, move || self.fill(place, &order))
            };
            let consumers = (0..CONSUMER_COUNT).map(start).collect::<Result<Vec<_>, _>>();
            drop(order);
            let mut holds = Vec::new();
            for consumer in consumers? {
                holds.extend(consumer.join().map_err(|_| "a consumer panicked")??);
            }
            Ok((supply.join().map_err(|_| "the sender panicked")??, holds))
        })
    }

    /// Runs one consumer and its replacements. Each finished task orders a new task.
    fn fill(&self, place: u32, order: &Sender<()>) -> Outcome<Vec<Hold>> {
        let mut rng = Rng::of(1, place.into());
        let mut holds = Vec::new();
        let mut death = LIFE * place / CONSUMER_COUNT;
        let mut frozen = None;
        let mut connection = Connection::open(self.address)?;
        order.send(())?;
        while let Some(left) = (self.end + LEASE + GRACE).checked_sub(self.begin.elapsed()) {
            let Some((mut hold, receipt)) = self.receive(&mut connection, left)? else { continue };
            let finish = self.end.min(hold.received + Duration::from_millis(rng.within(WORK_MS)));
            self.renew_until(&mut connection, &mut hold, &receipt, finish.min(death))?;
            if death < finish {
                // Half of the dead close their socket as a crashed process does. The others only fall silent.
                let dead = std::mem::replace(&mut connection, Connection::open(self.address)?);
                frozen = place.is_multiple_of(2).then_some(dead);
                death += LIFE;
            } else {
                connection.sqs(WORKER, "DeleteMessage", &json!({ "QueueUrl": self.url, "ReceiptHandle": receipt }))?;
                hold.is_done = true;
                if finish < self.end {
                    order.send(())?;
                }
            }
            holds.push(hold);
        }
        drop(frozen);
        Ok(holds)
    }

    fn receive(&self, connection: &mut Connection, left: Duration) -> Outcome<Option<(Hold, Value)>> {
        let wait_s = left.as_secs().clamp(1, POLL_S_MAX);
        let asked = self.begin.elapsed();
        let input = json!({ "QueueUrl": self.url, "WaitTimeSeconds": wait_s, "VisibilityTimeout": LEASE.as_secs() });
        let output = connection.sqs(WORKER, "ReceiveMessage", &input)?;
        let Some(message) = output["Messages"].get(0) else { return Ok(None) };
        let task = message["Body"].as_str().ok_or("a task has no body")?.parse()?;
        let hold = Hold { task, received: self.begin.elapsed(), asked, renewal_count: 0, is_done: false };
        Ok(Some((hold, message["ReceiptHandle"].clone())))
    }

    fn renew_until(
        &self,
        connection: &mut Connection,
        hold: &mut Hold,
        receipt: &Value,
        stop: Duration,
    ) -> Outcome<()> {
        let input = json!({ "QueueUrl": self.url, "ReceiptHandle": receipt, "VisibilityTimeout": LEASE.as_secs() });
        loop {
            let due = hold.asked.max(hold.received) + RENEWAL;
            thread::sleep(due.min(stop).saturating_sub(self.begin.elapsed()));
            if stop <= due {
                return Ok(());
            }
            hold.asked = self.begin.elapsed();
            connection.sqs(WORKER, "ChangeMessageVisibility", &input)?;
            hold.renewal_count += 1;
        }
    }
}
