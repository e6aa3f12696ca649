// SPDX-License-Identifier: Apache-2.0
//! Measures what a million durable queues cost while nobody uses them: memory, log lines, CPU time and a restart.
//!
//! Owns: the steps and their goals. Must not know: how the figures are recorded.

use crate::amqp::declare;
use crate::goal_table::Outcome;
use crate::sheet::Sheet;
use rig::amqp::connection::Connection;
use rig::amqp::frames::{self, Properties};
use rig::amqp::queue::{self, Queue};
use rig::broker::{Broker, BrokerPlan};
use rig::process;
use std::path::Path;
use std::time::Duration;

pub const SHEET: Sheet = Sheet { command: "idle-queues", workload: "idle-queues", page: "docs/benchmarks/scale.md" };

const START_TIMEOUT: Duration = Duration::from_secs(300);
const NAMES: &str = "many";
const QUEUE_COUNT: u64 = 1_000_000;
/// One queue in this many gets a message.
const FILLED_STEP: u64 = 10;
/// 1.2 GiB.
const MEMORY_MB_MAX: f64 = 1_288.0;
/// The audit log's share of one user allows about 15,000 lines.
const LOG_MB_MAX: f64 = 5.0;
/// The alerts count a queue as active for up to this time after its last message.
const SETTLING: Duration = Duration::from_secs(7 * 60);
const IDLE: Duration = Duration::from_secs(60);
const IDLE_PERCENT_MAX: f64 = 1.0;

#[derive(clap::Args)]
pub struct Options {
    /// Do not record the results
    #[arg(long)]
    unrecorded: bool,
}

/// Returns whether every goal is met. A run takes nine minutes.
///
/// # Errors
/// The broker failed, refused a queue or lost a message.
pub fn run(options: &Options, root: &Path, program: &Path) -> Result<bool, String> {
    let name = (!options.unrecorded).then(|| SHEET.command.to_owned());
    SHEET.run(root, program, name, |run| {
        let plan = BrokerPlan::new(program, &run.folder.join("data")).with_amqp();
        let broker = Broker::start(&plan, START_TIMEOUT)?;
        let mut connection = connect(&broker)?;
        run.row(
            "declarations by one connection",
            declare::at_once(&mut connection, NAMES, QUEUE_COUNT)?.seconds,
            "s",
            None,
        );
        run.row("memory", resident_mb(&broker)?, "MB", Some(MEMORY_MB_MAX));
        run.row("log output", std::fs::metadata(&plan.log)?.len() as f64 / 1e6, "MB", Some(LOG_MB_MAX));

        for number in (0..QUEUE_COUNT).step_by(FILLED_STEP as usize) {
            let properties = Properties { persistent: true, ..Properties::default() };
            frames::put_message(&mut connection.out, b"", queue::name(NAMES, number).as_bytes(), properties, b"x");
        }
        check_last_message(&mut connection)?;
        let settling_percent = cpu_percent(&broker, SETTLING)?;
        run.row("CPU for seven minutes after a message to every tenth queue", settling_percent, "% of a core", None);
        run.row("CPU when idle", cpu_percent(&broker, IDLE)?, "% of a core", Some(IDLE_PERCENT_MAX));

        broker.kill()?;
        let broker = Broker::start(&plan, START_TIMEOUT)?;
        check_last_message(&mut connect(&broker)?)?;
        run.row("restart after `kill -9`, to the first answer", broker.started.elapsed().as_secs_f64(), "s", None);
        run.row("memory after the restart", resident_mb(&broker)?, "MB", None);
        Ok(broker.kill()?)
    })
}

fn connect(broker: &Broker) -> Outcome<Connection> {
    Ok(Connection::open(broker.amqp.ok_or("the broker does not speak AMQP")?)?)
}

fn check_last_message(connection: &mut Connection) -> Outcome<()> {
    match Queue::look(connection, &queue::name(NAMES, QUEUE_COUNT - FILLED_STEP))? {
        1 => Ok(()),
        count => Err(format!("the last queue that got a message holds {count} messages").into()),
    }
}

fn resident_mb(broker: &Broker) -> Outcome<f64> {
    Ok(process::resident_bytes(broker.pid())? as f64 / 1e6)
}

/// Leaves the broker alone for `time`, and returns its use of one core.
fn cpu_percent(broker: &Broker, time: Duration) -> Outcome<f64> {
    let before_s = process::ran_seconds(broker.pid())?;
    std::thread::sleep(time);
    Ok((process::ran_seconds(broker.pid())? - before_s) / time.as_secs_f64() * 100.0)
}
