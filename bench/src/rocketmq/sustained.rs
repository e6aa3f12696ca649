// SPDX-License-Identifier: Apache-2.0
//! Sends 5,000 messages a second without a pause, while spills, merges, retention and uploads run.
//!
//! Owns: the load that causes the background work, the proof of that work, and the pairing of stalls.
//! Must not know: how the broker schedules the work.
//!
//! The bare loop runs beside the sender, at a tenth of its rate. Both time an operation from its scheduled moment.

use super::loads;
use super::workload::{BODY_BYTES, PACED_MEAN_MS_MAX};
use crate::bare::BareFile;
use crate::goal_table::Outcome;
use crate::outcome::STALL;
use crate::scale::scrape;
use crate::sheet::{Run, Sheet};
use checker::value;
use rig::broker::{Broker, BrokerPlan};
use rig::bucket::TIMEOUT;
use rig::bucket::store::{self, BUCKET, Store};
use rig::rocketmq::remoting::{Message, Remoting, Timing};
use rig::{http, kafka};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

pub const SHEET: Sheet =
    Sheet { command: "sustained", workload: "send-sustained", page: "docs/benchmarks/rocketmq.md" };

const TOPIC: &str = "sustained";
const SEND_GAP: Duration = Duration::from_micros(200);
const BARE_GAP: Duration = Duration::from_millis(2);
/// A spill of 32 MiB then has runs of 128 KiB, which the broker merges.
const QUEUE_COUNT: u64 = 256;
/// A prime number of random bodies, so that a spill cannot compress a queue's messages.
const BODY_COUNT: u64 = 1_021;
const RETENTION_MAX: Duration = Duration::from_secs(120);
/// Both threads prepare their buffers before the first operation is due.
const LEAD: Duration = Duration::from_secs(1);
const TAIL_RATIO_MAX: f64 = 2.0;
/// Each kind of background work: its name, its series, its unit, and the unit's size.
const BACKGROUND: [(&str, &str, &str, f64); 4] = [
    ("spills", "polylog_spills_total", "", 1.0),
    ("merges", "polylog_merges_total", "", 1.0),
    ("removed by retention", "polylog_retention_removed_bytes_total", "MB", 1e6),
    ("uploaded", "polylog_bucket_traffic_bytes_total{direction=\"sent\"", "MB", 1e6),
];

#[derive(clap::Args)]
pub struct Options {
    /// Send for one minute instead of ten
    #[arg(long)]
    quick: bool,
    /// Do not record the results
    #[arg(long)]
    unrecorded: bool,
}

/// The latencies of operations that were scheduled `gap` apart, in the order of the schedule.
struct Series {
    gap: Duration,
    took: Vec<Duration>,
}

/// # Errors
/// A send failed, or a kind of background work never ran. A missed time only shows in the table.
pub fn run(options: &Options, root: &Path, program: &Path) -> Result<(), String> {
    let Some(minio) = store::find_minio() else {
        println!("skipped: cargo xtask bench sustained, because MinIO is neither in POLYLOG_MINIO nor in PATH");
        return Ok(());
    };
    let (name, seconds) = if options.quick { ("sustained --quick", 60) } else { ("sustained", 600) };
    let outcome = SHEET.run(root, program, (!options.unrecorded).then(|| name.to_owned()), |run| {
        let store = Store::start(&minio, &run.folder.join("store"))?;
        let mut plan = BrokerPlan::new(program, &run.folder.join("data")).with_listener("rocketmq");
        plan.environment = store.environment();
        plan.arguments.extend(["--storage=tiered".to_owned(), format!("--bucket=s3://{BUCKET}/sustained")]);
        measure(run, &Broker::start(&plan, TIMEOUT)?, Duration::from_secs(seconds))
    });
    outcome.map(drop)
}

fn measure(run: &mut Run, broker: &Broker, time: Duration) -> Outcome<()> {
    let retention_ms = RETENTION_MAX.min(time / 2).as_millis().to_string();
    let mut admin = kafka::Connection::open(broker.address, TIMEOUT)?;
    admin.create_topic(TOPIC, QUEUE_COUNT as i32, &[("retention.ms", &retention_ms)])?;
    let mut client = Remoting::open(broker.listener("rocketmq").ok_or("the broker has no RocketMQ listener")?)?;
    let metrics = || -> Outcome<String> { Ok(http::page(broker.http.ok_or("no HTTP listener")?, "/metrics")?) };
    let file = BareFile::create(&run.folder)?;
    rustix::fs::sync();
    let before = metrics()?;
    let holds_before = scrape::look(broker)?;
    let begin = Instant::now() + LEAD;
    let (sends, bare) = std::thread::scope(|scope| {
        let bare = scope.spawn(|| write_bare(&file, begin, time));
        (send(&mut client, begin, time), bare.join().expect("the bare loop does not panic"))
    });
    let sends = sends?;
    let bare = bare?;
    let after = metrics()?;

    run.row("messages", sends.took.len() as f64, "", None);
    for (what, series, unit, size) in BACKGROUND {
        let sum = |page: &str| http::metric_sum(page, series).unwrap_or(0.0);
        let amount = (sum(&after) - sum(&before)) / size;
        if amount < 1.0 {
            return Err(format!("{series} grew by only {amount} {unit}, so the run proves nothing").into());
        }
        run.row(what, amount, unit, None);
    }
    run.row(
        "longest hold of the shard, at most",
        scrape::look(broker)?.longest_hold_s(&holds_before) * 1e3,
        "ms",
        None,
    );
    report(run, &sends, &bare);
    Ok(())
}

fn report(run: &mut Run, sends: &Series, bare: &Series) {
    run.row("send, mean", sends.mean_ms(), "ms", Some(PACED_MEAN_MS_MAX));
    run.row("bare disk, mean", bare.mean_ms(), "ms", None);
    for (name, part) in [("p50", 0.5), ("p99", 0.99), ("p99.99", 0.9999), ("longest", 1.0)] {
        run.row(format!("send, {name}"), sends.quantile_ms(part), "ms", None);
        run.row(format!("bare disk, {name}"), bare.quantile_ms(part), "ms", None);
    }
    let ratio = sends.quantile_ms(0.9999) / bare.quantile_ms(0.9999);
    run.row("p99.99 against the bare disk's", ratio, "x", Some(TAIL_RATIO_MAX));
    let stalls = sends.stalls();
    run.row("stalls of sends", stalls.len() as f64, "", None);
    run.row("stalls of the bare disk", bare.stalls().len() as f64, "", None);
    let mut own_count = 0;
    for stall in stalls.iter().filter(|stall| !bare.explains(sends, stall)) {
        println!(
            "  at {:.3?}: a send took {:.1?}, the disk {:.1?}",
            stall.start,
            sends.worst(stall),
            bare.worst(stall)
        );
        own_count += 1;
    }
    run.row("stalls that the bare disk does not have", own_count.into(), "", Some(0.0));
}

fn send(client: &mut Remoting, begin: Instant, time: Duration) -> Outcome<Series> {
    let mut series = Series::new(SEND_GAP, time);
    let bodies: Vec<Vec<u8>> = (1..=BODY_COUNT).map(|number| value::payload(number, BODY_BYTES)).collect();
    let message = |number: u64| {
        let body = &bodies[(number % BODY_COUNT) as usize];
        Message { topic: TOPIC, queue: number % QUEUE_COUNT, number, timing: Timing::Now, body }
    };
    let count = series.took.len() as u64;
    let due = |number| begin + SEND_GAP * number as u32;
    loads::send_when_due(client, count, due, message, |number, took| series.took[number as usize] = took)?;
    Ok(series)
}

/// One write serves all moments that are due, as one sync of the broker serves all waiting sends.
fn write_bare(file: &BareFile, begin: Instant, time: Duration) -> Outcome<Series> {
    let mut series = Series::new(BARE_GAP, time);
    let mut started = None;
    let mut ended = begin;
    for (index, took) in (0..).zip(&mut series.took) {
        let due = begin + BARE_GAP * index;
        if started.is_none_or(|started| started < due) {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            started = Some(Instant::now());
            file.write(index.into())?;
            ended = Instant::now();
        }
        *took = ended - due;
    }
    Ok(series)
}

impl Series {
    fn new(gap: Duration, time: Duration) -> Series {
        // Filling touches every page now, and not during the run.
        Series { gap, took: vec![Duration::MAX; (time.as_micros() / gap.as_micros()) as usize] }
    }

    fn mean_ms(&self) -> f64 {
        self.took.iter().sum::<Duration>().as_secs_f64() * 1e3 / self.took.len() as f64
    }

    fn quantile_ms(&self, part: f64) -> f64 {
        let index = ((self.took.len() - 1) as f64 * part) as usize;
        self.took.clone().select_nth_unstable(index).1.as_secs_f64() * 1e3
    }

    /// The periods in which an operation that took longer than [`STALL`] was waiting.
    fn stalls(&self) -> Vec<Range<Duration>> {
        let mut stalls: Vec<Range<Duration>> = Vec::new();
        for (index, took) in (0..).zip(&self.took).filter(|(_, took)| **took > STALL) {
            let due = self.gap * index;
            let end = self.gap * index + *took;
            match stalls.last_mut() {
                Some(stall) if due <= stall.end => stall.end = stall.end.max(end),
                _ => stalls.push(due..end),
            }
        }
        stalls
    }

    /// The longest latency among the operations that were scheduled within `period`.
    fn worst(&self, period: &Range<Duration>) -> Duration {
        let index = |time: Duration| ((time.as_micros() / self.gap.as_micros()) as usize).min(self.took.len());
        self.took[index(period.start)..index(period.end)].iter().copied().max().unwrap_or_default()
    }

    /// A send may wait for the running sync and then for its own, so half of its wait explains its stall.
    fn explains(&self, sends: &Series, stall: &Range<Duration>) -> bool {
        2 * self.worst(stall) >= sends.worst(stall)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_disk_at_the_same_moment_explains_a_stall() {
        let ms = Duration::from_millis;
        let series = |slow: &[(usize, u64)]| {
            let mut took = vec![ms(1); 1_000];
            slow.iter().for_each(|(index, took_ms)| took[*index] = ms(*took_ms));
            Series { gap: ms(1), took }
        };
        let sends = series(&[(100, 40), (110, 35), (300, 20), (500, 40), (800, 90)]);
        let bare = series(&[(101, 25), (400, 50), (800, 30)]);
        assert_eq!(sends.stalls(), [ms(100)..ms(145), ms(500)..ms(540), ms(800)..ms(890)]);
        assert_eq!(
            sends.stalls().iter().map(|stall| bare.explains(&sends, stall)).collect::<Vec<_>>(),
            [true, false, false]
        );
        assert_eq!((sends.quantile_ms(0.5), sends.quantile_ms(1.0)), (1.0, 90.0));
    }
}
