// SPDX-License-Identifier: Apache-2.0
//! Restarts a real broker whose bucket holds a terabyte of invented segments, with tiered storage and in bucket mode.
//!
//! Owns: the shape of the history, and the timing. Must not know: the layouts (`invented.rs`), or S3 (`store.rs`).

mod invented;
mod store;

use crate::goal_table::Outcome;
use crate::sheet::{Run, Sheet};
use checker::value;
use invented::{BLOCK_RECORDS, History};
use model::batch::{self, NewRecord, Numbering};
use rig::broker::{Broker, BrokerPlan};
use rig::bucket::TIMEOUT;
use rig::bucket::trial::eventually;
use rig::kafka::{self, Api, Connection, FetchBounds};
use rig::process;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use store::{BUCKET, Object, Store};

pub const SHEET: Sheet = Sheet { command: "terabyte", workload: "restart-1tb", page: "docs/benchmarks/bucket.md" };

const TOPIC: &str = "history";
const PARTITION_COUNT: i32 = 32;
/// A spill writes half of a shard's default memory tail. Runs of 1 MiB and more are never merged.
const SEGMENT_BYTES: u64 = 32 << 20;
const RESTART_COUNT: usize = 3;
const FIRST_WRITE_S_MAX: f64 = 2.0;

#[derive(clap::Args)]
pub struct Options {
    /// The size of the history; another size than the default is not recorded
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=4_000))]
    gigabytes: u64,
    /// Measure only this storage mode, without recording
    #[arg(long, value_enum)]
    only: Option<Mode>,
    /// Do not record the results
    #[arg(long)]
    unrecorded: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    Tiered,
    Bucket,
}

/// One broker with its own prefix in the store.
struct Node<'a> {
    mode: Mode,
    plan: BrokerPlan,
    store: &'a Store,
    /// The offset that the next write to partition 0 must get.
    end: u64,
}

/// The seconds from the start of the process.
struct Restart {
    write_s: f64,
    read_s: f64,
}

/// # Errors
/// The broker did not start, or lost a record. A missed time only shows in the table.
pub fn run(options: &Options, root: &Path, program: &Path) -> Result<(), String> {
    let is_recorded = !options.unrecorded && options.only.is_none() && options.gigabytes == 1_000;
    let outcome = SHEET.run(root, program, is_recorded.then(|| "terabyte".to_owned()), |run| {
        let store = Store::start()?;
        for mode in [Mode::Tiered, Mode::Bucket] {
            if options.only.is_none_or(|only| only == mode) {
                Node::new(mode, program, &run.folder, &store).measure(run, options.gigabytes * 1_000_000_000)?;
            }
        }
        Ok(())
    });
    outcome.map(drop)
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Mode::Tiered => "tiered",
            Mode::Bucket => "bucket",
        }
    }

    /// The default number of shards.
    fn shard_count(self) -> u64 {
        match self {
            Mode::Tiered => 1,
            Mode::Bucket => 4,
        }
    }
}

impl<'a> Node<'a> {
    fn new(mode: Mode, program: &Path, folder: &Path, store: &'a Store) -> Node<'a> {
        let mut plan = BrokerPlan::new(program, &folder.join(mode.name()));
        plan.environment = rig::bucket::store::environment(store.address);
        plan.arguments = vec![format!("--storage={}", mode.name()), format!("--bucket=s3://{BUCKET}/{}", mode.name())];
        Node { mode, plan, store, end: 0 }
    }

    fn measure(mut self, run: &mut Run, bytes: u64) -> Outcome<()> {
        let mode = self.mode.name();
        let topic = self.found()?;
        let mut segment_count = 0;
        let mut block_count = 0;
        for shard in 0..self.mode.shard_count() {
            let history = self.invent(&topic, shard, bytes)?;
            segment_count += history.segment_count;
            block_count += history.segment_count * history.segment_blocks();
            self.end = history.end();
        }
        rustix::fs::sync();
        run.row(format!("{mode}: invented segments"), segment_count as f64, "", None);
        run.row(format!("{mode}: their blocks"), block_count as f64, "", None);
        let last = self.end - 1;
        let (mut broker, restart) = self.start()?;
        run.row(format!("{mode}: first acknowledged write after a clean stop"), restart.write_s, "s", None);
        let mut restarts = Vec::new();
        for _ in 0..RESTART_COUNT {
            broker.kill()?;
            let restart;
            (broker, restart) = self.start()?;
            restarts.push(restart);
        }
        restarts.sort_by(|a, b| a.write_s.total_cmp(&b.write_s));
        let Restart { write_s, read_s } = restarts[RESTART_COUNT / 2];
        run.row(format!("{mode}: first acknowledged write after `kill -9`"), write_s, "s", Some(FIRST_WRITE_S_MAX));
        run.row(format!("{mode}: first read of the oldest record"), read_s, "s", None);
        run.row(format!("{mode}: memory then"), process::resident_bytes(broker.pid())? as f64 / 1e6, "MB", None);
        run.row(format!("{mode}: CPU time until then"), process::cpu_seconds(broker.pid())?, "s", None);
        for partition in 0..PARTITION_COUNT {
            read(&broker, partition, last * partition as u64 / (PARTITION_COUNT as u64 - 1))?;
        }
        broker.kill()?;

        let hardship = match self.mode {
            Mode::Tiered => process::evict_pages(&self.plan.data_dir).map(|()| "an emptied page cache")?,
            Mode::Bucket => {
                self.plan.environment.push(("POLYLOG_BUCKET_ADDED_LATENCY_MS".to_owned(), "50ms".to_owned()));
                "50 ms on every request"
            }
        };
        let (_, restart) = self.start()?;
        run.row(format!("{mode}: first acknowledged write with {hardship}"), restart.write_s, "s", None);
        Ok(())
    }

    /// Lets the broker create the topic, and returns the topic's id after a clean stop.
    fn found(&self) -> Outcome<[u8; 16]> {
        let broker = Broker::start(&self.plan, TIMEOUT)?;
        let mut client = Connection::open(broker.address, TIMEOUT)?;
        client.create_topic(TOPIC, PARTITION_COUNT, &[])?;
        let (topic, _) = client.describe_topic_partitions(TOPIC)?;
        if broker.stop(TIMEOUT)? { Ok(topic) } else { Err("the broker did not stop cleanly".into()) }
    }

    /// Adds a shard's part of the history while the broker is stopped.
    fn invent(&self, topic: &[u8; 16], shard: u64, bytes: u64) -> Outcome<Arc<History>> {
        let prefix = format!("{}/{shard:04x}", self.mode.name());
        let mut objects = self.store.objects();
        let checkpoints = format!("{prefix}/ckpt/");
        let newest = objects.iter_mut().rfind(|(key, _)| key.starts_with(&checkpoints));
        let (key, checkpoint) = newest.ok_or("the bucket has no checkpoint")?;
        let shard_count = self.mode.shard_count();
        let mut history = History::new(shard, bytes / shard_count, SEGMENT_BYTES, PARTITION_COUNT as u64 / shard_count);
        *checkpoint = Arc::new(Object { invented: None, bytes: history.enter(&checkpoint.bytes, topic)? });
        let history = Arc::new(history);
        let stubs = self.plan.data_dir.join("seg/00");
        if self.mode == Mode::Tiered {
            fs::write(self.plan.data_dir.join("ckpt/00").join(&key[checkpoints.len()..]), &checkpoint.bytes)?;
            fs::create_dir_all(&stubs)?;
        }
        for segment in 0..history.segment_count {
            let name = History::name(segment);
            let bytes = history.footer(segment);
            if self.mode == Mode::Tiered {
                fs::write(stubs.join(&name).with_extension("stub"), history.stub(segment, &bytes))?;
            }
            let object = Object { invented: Some((history.clone(), segment)), bytes };
            objects.insert(format!("{prefix}/seg/{name}"), Arc::new(object));
        }
        Ok(history)
    }

    fn start(&mut self) -> Outcome<(Broker, Restart)> {
        let broker = Broker::start(&self.plan, TIMEOUT)?;
        let record = NewRecord { value: Some("new".into()), timestamp_ms: rig::now_ms(), ..NewRecord::default() };
        let batch = batch::build(&[record], Numbering::NONE);
        let offset = eventually(|| {
            let mut client = Connection::open(broker.address, TIMEOUT)?;
            let mut produced = Vec::new();
            client.send_produce(TOPIC, -1, &[(0, batch.bytes())])?;
            client.receive_produce(&mut produced)?;
            let answer = produced.first().ok_or("the answer lacks the partition")?;
            Ok(answer.error.check(Api::Produce).map(|()| answer.base_offset as u64)?)
        })?;
        let write_s = broker.started.elapsed().as_secs_f64();
        if offset != self.end {
            return Err(format!("a write got offset {offset}, not {}", self.end).into());
        }
        self.end += 1;
        read(&broker, 0, 0)?;
        let read_s = broker.started.elapsed().as_secs_f64();
        Ok((broker, Restart { write_s, read_s }))
    }
}

/// Fetches an invented record, and checks its offset and its value.
fn read(broker: &Broker, partition: i32, offset: u64) -> Outcome<()> {
    let mut client = Connection::open(broker.address, TIMEOUT)?;
    let bounds = FetchBounds { wait_ms_max: 10_000, partition_bytes_max: 1, ..FetchBounds::default() };
    client.send_fetch(TOPIC, &[(partition, offset as i64)], bounds)?;
    let fetched = *client.receive_fetch()?.first().ok_or("the answer lacks the partition")?;
    fetched.error.check(Api::Fetch)?;
    let mut first = None;
    kafka::records(fetched.records, offset as i64, |at, bytes| {
        first.get_or_insert((at as u64, bytes.and_then(value::number_of)));
    })?;
    if first != Some((offset, Some(offset % BLOCK_RECORDS))) {
        return Err(format!("offset {offset} of partition {partition} brought {first:?}").into());
    }
    Ok(())
}
