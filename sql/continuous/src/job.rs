// SPDX-License-Identifier: Apache-2.0
//! A compiled query with its state, as the driver sees it.
//!
//! Owns: epochs, and the checks of event times. Must not know: what the operators compute.

use crate::Stop;
use crate::checkpoint::Checkpoint;
use crate::flow::{Flow, Origin, Tag};
use crate::graph::{Context, Next, Node, Operator, Why, time_text, visit};
use crate::watermark::{NONE, Saved, Watermarks};
use datafusion::arrow::array::{AsArray, BooleanArray, RecordBatch};
use datafusion::arrow::datatypes::{SchemaRef, TimestampMicrosecondType};
use std::collections::{BTreeMap, BTreeSet};

/// A record further ahead of the clock is rejected, because it would make all later records of its partition late.
const AHEAD_US_MAX: i64 = 3_600_000_000;

/// The years 1 to 9999. Other event times are rejected, so no arithmetic on times overflows.
const TIMES_US: std::ops::Range<i64> = -62_135_596_800_000_000..253_402_300_800_000_000;

/// The bound on waiting output when `state_bytes_max` is smaller.
const PENDING_BYTES_MIN: u64 = 64 << 20;

/// One input that a job reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The position in the `inputs` of [`crate::compile`].
    pub input: usize,
    /// The columns of [`crate::Input::schema`] that each pushed batch must have, in ascending order.
    pub projection: Vec<usize>,
    /// The input is a lookup table. No checkpoint holds it: after each start, push the whole topic before any other
    /// input, and then its new records. The projection has `_key` and `_value`; a null `_value` deletes its key.
    pub is_lookup: bool,
}

/// The results of one epoch, which the driver commits in one transaction with the offsets of all pushed records.
#[derive(Debug, Default)]
pub struct Epoch {
    /// The output, in order.
    pub rows: Vec<Rows>,
    pub rejects: Vec<Reject>,
    /// Changes of the checkpoint: keys with a value or a tombstone. Empty if nothing has changed.
    pub state: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// Rows of the output.
#[derive(Debug)]
pub struct Rows {
    /// Has [`Job::output_schema`], and at least one row.
    pub batch: RecordBatch,
    /// The keys of these rows have left an updating result. The other columns hold the last values.
    pub is_deletion: bool,
    /// The record behind each row, as in [`Reject::origin`].
    pub origins: Vec<Option<(usize, i32, i64)>>,
}

/// A record or a computed row that the job left out. A record appears once, even if several operators leave it out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reject {
    /// The record's input, partition and offset. A row that waited in `OVER` can name a record of an earlier epoch.
    pub origin: Option<(usize, i32, i64)>,
    /// The record came after the watermark. Otherwise its event time is unusable, or an expression failed.
    pub is_late: bool,
    pub reason: String,
    /// The row as a JSON object, if it has no origin because an aggregate or a join made it.
    pub row: Option<String>,
}

/// The place where the batches of one input enter.
pub(crate) struct Entry {
    pub node: usize,
    /// The position of the event time in the batch. A lookup table has none.
    pub time: Option<usize>,
    pub delay_us: i64,
}

/// A running query. It does no I/O, reads no clock, and is `Send`.
///
/// The driver calls [`Job::restore`] and [`Job::set_partitions`] once. In each epoch it then calls [`Job::set_time`],
/// [`Job::push`] for any number of batches, and [`Job::end_epoch`]. After any [`Stop`] or a failed commit, the driver
/// drops the job; a new one continues from the last committed checkpoint.
pub struct Job {
    nodes: Vec<Node>,
    reads: Vec<Read>,
    entries: BTreeMap<usize, Entry>,
    output_schema: SchemaRef,
    key_columns: Option<Vec<usize>>,
    state_bytes_max: u64,
    has_clock: bool,
    context: Context,
    watermarks: Watermarks,
    checkpoint: Checkpoint,
    layouts: Vec<String>,
    /// The watermarks in the checkpoint.
    saved: Saved,
}

/// The compiler's result.
pub(crate) struct Parts {
    pub nodes: Vec<Node>,
    pub reads: Vec<Read>,
    pub entries: BTreeMap<usize, Entry>,
    pub watermarks: Watermarks,
    pub output_schema: SchemaRef,
    pub key_columns: Option<Vec<usize>>,
}

impl Job {
    pub(crate) fn new(parts: Parts, state_bytes_max: u64) -> Job {
        let Parts { mut nodes, reads, entries, watermarks, output_schema, key_columns } = parts;
        let layouts = nodes.iter_mut().filter_map(|node| Some(node.operator.durable()?.layout())).collect();
        let context = Context {
            watermark: NONE,
            now: 0,
            rows: Vec::new(),
            rejects: Vec::new(),
            rejected: BTreeSet::new(),
            pending_bytes: 0,
            pending_bytes_max: state_bytes_max.max(PENDING_BYTES_MIN),
        };
        Job {
            nodes,
            reads,
            entries,
            output_schema,
            key_columns,
            state_bytes_max,
            has_clock: false,
            context,
            saved: watermarks.save(),
            watermarks,
            checkpoint: Checkpoint::default(),
            layouts,
        }
    }

    /// The columns of the output. All are nullable.
    pub fn output_schema(&self) -> SchemaRef {
        self.output_schema.clone()
    }

    /// The columns that identify a row of an updating result or of a view; empty if the result has a single row.
    /// `None` if the job only appends.
    pub fn key_columns(&self) -> Option<&[usize]> {
        self.key_columns.as_deref()
    }

    /// Gives the reason if this job cannot continue from the checkpoints of `replaced`, which has the same inputs.
    pub fn check_continues(&self, replaced: &Job) -> Result<(), String> {
        if self.layouts != replaced.layouts {
            return Err("the query keeps another state".to_owned());
        }
        if self.key_columns != replaced.key_columns {
            return Err("the result has another key".to_owned());
        }
        Ok(())
    }

    /// The inputs that the query uses, each once.
    pub fn reads(&self) -> &[Read] {
        &self.reads
    }

    /// Announces the partitions `0..count`. Call it before the first push, and again when a topic grows.
    ///
    /// Each partition holds the watermark back until it has a record or is idle.
    pub fn set_partitions(&mut self, input: usize, count: usize) {
        for partition in (0..i32::MAX).take(count) {
            self.watermarks.partition_mut(input, partition);
        }
    }

    /// Sets the only clock, in milliseconds since 1970. It serves `state_ttl` and the check of times that lie ahead.
    pub fn set_time(&mut self, now_ms: i64) {
        self.context.now = self.context.now.max(now_ms.saturating_mul(1000).min(TIMES_US.end));
        self.has_clock = true;
    }

    /// An idle partition does not hold the watermark back. A push makes its partition active again.
    ///
    /// The watermark moves at the next push or end of an epoch. If all partitions are idle, it takes their highest.
    pub fn set_idle(&mut self, input: usize, partition: i32, is_idle: bool) {
        if let Some(partition) = self.watermarks.partition_mut(input, partition) {
            partition.is_idle = is_idle;
        }
    }

    /// Adds `by_ms` to the watermark of each idle partition of `input` that has had a record (`idle_advance`).
    pub fn advance_idle(&mut self, input: usize, by_ms: u64) {
        self.watermarks.advance_idle(input, i64::try_from(by_ms.saturating_mul(1000)).unwrap_or(i64::MAX));
    }

    /// Milliseconds since 1970. `None` before the partition's first record, or if no operator uses the input's time.
    pub fn partition_watermark(&self, input: usize, partition: i32) -> Option<i64> {
        milliseconds(self.watermarks.of_partition(input, partition))
    }

    /// Milliseconds since 1970. `None` while an active partition has had no record, or if no operator uses event time.
    pub fn watermark(&self) -> Option<i64> {
        milliseconds(self.context.watermark)
    }

    /// The memory of the state, with lookup tables.
    pub fn state_bytes(&self) -> u64 {
        self.nodes.iter().map(|node| node.operator.state_bytes() as u64).sum()
    }

    /// The memory of the rows and rejects that wait for [`Job::end_epoch`]. End the epoch well before 64 MiB.
    pub fn pending_bytes(&self) -> u64 {
        self.context.pending_bytes as u64
    }

    /// Takes the next records of one partition: the columns of [`Read::projection`], and each row's offset.
    ///
    /// Bad rows become rejects. Batches of some thousand rows are fastest; the results do not depend on their size.
    pub fn push(&mut self, input: usize, partition: i32, batch: RecordBatch, offsets: &[i64]) -> Result<(), Stop> {
        let is_read = |read: &Read| read.input == input && read.projection.len() == batch.num_columns();
        if !self.reads.iter().any(is_read) || offsets.len() != batch.num_rows() {
            return Err(Stop::Failed(format!("A batch does not fit the job's input {input}.")));
        }
        let watermark = NONE;
        let time = self.context.now;
        let tag = |&offset| Tag { origin: Origin::Record { input: input as u16, partition, offset }, watermark, time };
        let flow = self.stamp(input, partition, Flow { batch, tags: offsets.iter().map(tag).collect() })?;
        let at = self.entries[&input].node;
        visit(&mut self.nodes, 0, at, &mut self.context, |operator, next| operator.push(0, flow, next))?;
        let watermark = self.watermarks.update();
        if watermark != self.context.watermark {
            self.context.watermark = watermark;
            self.each_operator(|operator, next| operator.advance(next))?;
        }
        self.check_state()
    }

    /// Tags each row with its time and its watermark, and rejects the times that must not move a watermark.
    fn stamp(&mut self, input: usize, partition: i32, mut flow: Flow) -> Result<Flow, Stop> {
        let Entry { time: Some(column), delay_us, .. } = self.entries[&input] else { return Ok(flow) };
        let Some(times) = flow.batch.column(column).as_primitive_opt::<TimestampMicrosecondType>().cloned() else {
            return Err(Stop::Failed(format!("A batch of the job's input {input} has no event time.")));
        };
        let Some(partition) = self.watermarks.partition_mut(input, partition) else {
            flow.tags.iter_mut().zip(&times).for_each(|(tag, time)| tag.time = time.unwrap_or(tag.time));
            return Ok(flow);
        };
        partition.is_idle &= times.is_empty();
        let latest = if self.has_clock { self.context.now + AHEAD_US_MAX } else { i64::MAX };
        let mut is_usable = vec![true; times.len()];
        for (row, time) in times.iter().enumerate() {
            let reason = match time {
                None => "The record has no event time.".to_owned(),
                Some(time) if time > latest => format!("The event time {} is over an hour ahead.", time_text(time)),
                Some(time) if !TIMES_US.contains(&time) => {
                    format!("The event time {} lies outside the years 1 to 9999.", time_text(time))
                }
                Some(time) => {
                    flow.tags[row].time = time;
                    flow.tags[row].watermark = partition.watermark.max(self.context.watermark);
                    partition.watermark = partition.watermark.max(time.saturating_sub(delay_us));
                    continue;
                }
            };
            is_usable[row] = false;
            self.context.reject(&flow, row, Why::Bad(reason))?;
        }
        Ok(flow.filter(&BooleanArray::from(is_usable))?)
    }

    /// Returns everything since the last call. Call it without pushes too: idleness and `state_ttl` act here.
    pub fn end_epoch(&mut self) -> Result<Epoch, Stop> {
        self.context.watermark = self.watermarks.update();
        self.each_operator(|operator, next| operator.advance(next).and_then(|()| operator.flush(next)))?;
        for (number, durable) in self.nodes.iter_mut().filter_map(|node| node.operator.durable()).enumerate() {
            durable.checkpoint(&mut self.checkpoint.store(number))?;
        }
        self.check_state()?;
        let watermarks = self.watermarks.save();
        if self.checkpoint.has_changes() || watermarks != self.saved {
            self.checkpoint.put_head(&self.layouts, watermarks.clone())?;
            self.saved = watermarks;
        }
        self.context.pending_bytes = 0;
        self.context.rejected.clear();
        Ok(Epoch {
            rows: std::mem::take(&mut self.context.rows),
            rejects: std::mem::take(&mut self.context.rejects),
            state: self.checkpoint.take_changes(),
        })
    }

    /// Loads the latest value of every key of [`Epoch::state`] that has no tombstone. Call it before the first push.
    ///
    /// Ignores keys without [`crate::STATE_KEY_PREFIX`]; no such keys mean a new job. Fails with [`Stop::Mismatch`].
    pub fn restore(&mut self, entries: BTreeMap<Vec<u8>, Vec<u8>>) -> Result<(), Stop> {
        let Some((saved, operators)) = self.checkpoint.load(entries, &self.layouts)? else { return Ok(()) };
        self.context.watermark = self.watermarks.restore(&saved);
        self.saved = self.watermarks.save();
        for (durable, chunks) in self.nodes.iter_mut().filter_map(|node| node.operator.durable()).zip(operators) {
            durable.restore(chunks, self.context.watermark)?;
        }
        self.check_state()
    }

    fn each_operator(&mut self, action: fn(&mut dyn Operator, &mut Next) -> Result<(), Stop>) -> Result<(), Stop> {
        (0..self.nodes.len()).try_for_each(|at| visit(&mut self.nodes, 0, at, &mut self.context, action))
    }

    fn check_state(&self) -> Result<(), Stop> {
        if self.state_bytes() > self.state_bytes_max {
            return Err(Stop::StateFull { bytes_max: self.state_bytes_max });
        }
        Ok(())
    }
}

fn milliseconds(watermark: i64) -> Option<i64> {
    (watermark != NONE).then(|| watermark.div_euclid(1000))
}
