// SPDX-License-Identifier: Apache-2.0
//! A compiled query with its state, as the driver sees it.
//!
//! Owns: epochs, and the checks of event times. Must not know: what the operators compute.

use crate::Stop;
use crate::checkpoint::{Checkpoint, Chunks, StateChange, from_ipc};
use crate::flow::{FieldPath, Flow, Origin, Tag, Version};
use crate::graph::{Context, Next, Node, Operator, Why, time_text, visit};
use crate::watermark::{NONE, Saved, Watermarks};
use datafusion::arrow::array::{AsArray, BooleanArray, RecordBatch, TimestampMicrosecondArray};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::{SchemaRef, TimestampMicrosecondType};
use spill::{Budget, SpillMap, SpillQueue};
use std::collections::{BTreeMap, BTreeSet};

/// A record further ahead of the clock is rejected, because it would make all later records of its partition late.
const AHEAD_US_MAX: i64 = 3_600_000_000;

/// The years 1 to 9999. Other event times are rejected, so no arithmetic on times overflows.
const TIMES_US: std::ops::Range<i64> = -62_135_596_800_000_000..253_402_300_800_000_000;

/// The bound on waiting output when the budget's memory is smaller.
const PENDING_BYTES_MIN: u64 = 64 << 20;
/// Output that spills may be this many times larger. It is still bounded, because one transaction must write all of it.
const SPILLED_OUTPUT_FACTOR: u64 = 4;

/// One input that a job reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The position in the `inputs` of [`crate::compile`].
    pub input: usize,
    /// The columns of [`crate::Input::schema`] that each pushed batch must have, in ascending order.
    pub projection: Vec<usize>,
    /// The input is a lookup table. No checkpoint holds it: after each start, push the whole topic before any other
    /// input, and then its new records.
    pub is_lookup: bool,
}

/// The results of one epoch, which the driver commits in one transaction with the offsets of all pushed records.
///
/// The results can exceed memory, so [`Job::rest_of_epoch`] may give further parts.
#[derive(Debug, Default)]
pub struct Epoch {
    /// The output, in order.
    pub rows: Vec<Rows>,
    pub rejects: Vec<Reject>,
    /// Changes of the checkpoint: keys with a value or a tombstone. Empty if nothing has changed.
    pub state: Vec<StateChange>,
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
    /// The position of the event time in the batch. A table has none.
    pub time: Option<(usize, FieldPath)>,
    pub delay_us: i64,
}

/// A running query. It does no I/O beyond its spill files, reads no clock, and is `Send`.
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
    description: Description,
    budget: Budget,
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
    pub description: Description,
}

/// The facts about a plan that `CREATE` asks for.
#[derive(Default)]
pub(crate) struct Description {
    pub notices: BTreeSet<&'static str>,
    /// The whole plan.
    pub plan: String,
    /// Each part of the plan that ends in state, and the settings that shape this state.
    pub stateful_plans: Vec<String>,
    /// The functions in those parts whose results may have been different in version 0.2.0.
    pub changed_functions: BTreeSet<String>,
    /// The node whose state holds a view's whole result, if only stateless operators follow it.
    pub snapshot: Option<usize>,
}

impl Job {
    pub(crate) fn new(parts: Parts, budget: Budget) -> Job {
        let Parts { mut nodes, reads, entries, watermarks, output_schema, key_columns, description } = parts;
        let memory_bytes_max = (budget.memory_bytes_max() as u64).max(PENDING_BYTES_MIN);
        let layouts = nodes.iter_mut().filter_map(|node| Some(node.operator.durable()?.layout())).collect();
        let context = Context {
            watermark: NONE,
            now: 0,
            caught_up_at: i64::MIN,
            versions: Vec::new(),
            later_rows: budget.has_disk().then(|| SpillQueue::new(&budget)),
            rows: Vec::new(),
            rejects: Vec::new(),
            rejected: BTreeSet::new(),
            pending_bytes: 0,
            pending_bytes_max: memory_bytes_max.saturating_mul(if budget.has_disk() {
                SPILLED_OUTPUT_FACTOR
            } else {
                1
            }),
        };
        Job {
            nodes,
            reads,
            entries,
            output_schema,
            key_columns,
            description,
            has_clock: false,
            context,
            saved: watermarks.save(),
            watermarks,
            checkpoint: Checkpoint::new(&budget),
            budget,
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

    /// The inputs that the query uses, each once.
    pub fn reads(&self) -> &[Read] {
        &self.reads
    }

    /// The consequences of this query that its author may not expect.
    pub fn notices(&self) -> impl Iterator<Item = &'static str> {
        self.description.notices.iter().copied()
    }

    /// Whether this job may restore the checkpoint of `old`, which reads the same topics. A view must then call
    /// [`Job::emit_all`]. The error says why not.
    pub fn check_continues(&self, old: &Job) -> Result<(), String> {
        let new = &self.description;
        if self.layouts != old.layouts || new.stateful_plans != old.description.stateful_plans {
            return Err("the query differs in a step that keeps state, or before such a step".to_owned());
        }
        let is_keyed = self.key_columns.is_some() || old.key_columns.is_some();
        if is_keyed && new.plan != old.description.plan && new.snapshot.is_none() {
            return Err("the rows that the job has written cannot be computed again from its state".to_owned());
        }
        Ok(())
    }

    /// Whether the job is a view whose state holds its whole result.
    pub fn can_emit_all(&self) -> bool {
        self.description.snapshot.is_some()
    }

    /// Adds the whole result to the next epoch, as if the output were empty. Call it before the first push.
    pub fn emit_all(&mut self) -> Result<(), Stop> {
        let Some(at) = self.description.snapshot else { return Ok(()) };
        visit(&mut self.nodes, 0, at, &mut self.context, |operator, next| operator.emit_all(next))
    }

    /// Tells that the job has read all its tables to their ends. The job can then forget old deletions.
    pub fn mark_caught_up(&mut self) {
        self.context.caught_up_at = self.context.now;
    }

    /// Whether the input's partitions hold the watermark back.
    pub fn uses_event_time(&self, input: usize) -> bool {
        self.watermarks.has_input(input)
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

    /// The size of the state in memory and in spill files, with lookup tables.
    pub fn state_bytes(&self) -> u64 {
        self.nodes.iter().map(|node| node.operator.state_bytes() as u64).sum()
    }

    /// The memory of the rows and rejects that wait for [`Job::end_epoch`]. End the epoch well before 64 MiB.
    pub fn pending_bytes(&self) -> u64 {
        self.context.pending_bytes as u64
    }

    /// Takes the next records of one partition: the columns of [`Read::projection`], and each row's offset.
    /// A table also needs each row's version.
    ///
    /// Bad rows become rejects. Batches of some thousand rows are fastest; the results do not depend on their size.
    pub fn push(
        &mut self,
        input: usize,
        partition: i32,
        batch: RecordBatch,
        offsets: &[i64],
        versions: &[Version],
    ) -> Result<(), Stop> {
        let is_read = |read: &Read| read.input == input && read.projection.len() == batch.num_columns();
        let is_table = self.entries.get(&input).is_some_and(|entry| entry.time.is_none());
        let lacks_versions = is_table && versions.len() != offsets.len();
        if !self.reads.iter().any(is_read) || lacks_versions || offsets.len() != batch.num_rows() {
            return Err(Stop::Failed(format!("A batch does not fit the job's input {input}.")));
        }
        versions.clone_into(&mut self.context.versions);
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
        let Entry { time: Some((column, path)), delay_us, .. } = self.entries[&input] else { return Ok(flow) };
        let column = flow.batch.column(column);
        let Some(times) = path.field_of(column).as_primitive_opt::<TimestampMicrosecondType>() else {
            return Err(Stop::Failed(format!("A batch of the job's input {input} has no event time.")));
        };
        let nulls = path.levels(column).fold(None, |nulls, level| NullBuffer::union(nulls.as_ref(), level.nulls()));
        let times = TimestampMicrosecondArray::new(times.values().clone(), nulls);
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
            state: self.checkpoint.take_changes()?,
        })
    }

    /// The next part of the epoch that has ended. Call it until it gives `None`, before the commit and the next push.
    pub fn rest_of_epoch(&mut self) -> Result<Option<Epoch>, Stop> {
        let mut part = Epoch { state: self.checkpoint.take_changes()?, ..Epoch::default() };
        if let Some(later) = &mut self.context.later_rows
            && let Some([ipc @ .., is_deletion]) = later.pop()?.as_deref()
        {
            let batch = from_ipc(ipc)?;
            part.rows.push(Rows { origins: vec![None; batch.num_rows()], batch, is_deletion: *is_deletion == 1 });
        }
        Ok(Some(part).filter(|part| !part.rows.is_empty() || !part.state.is_empty()))
    }

    /// Loads the latest value of every key of [`Epoch::state`] that has no tombstone. Call it before the first push.
    ///
    /// Ignores keys without [`crate::STATE_KEY_PREFIX`]; no such keys mean a new job. Fails with [`Stop::Mismatch`].
    pub fn restore(&mut self, mut entries: SpillMap) -> Result<(), Stop> {
        let Some((saved, operators)) = self.checkpoint.load(&mut entries, &self.layouts)? else { return Ok(()) };
        if self.checkpoint.has_first_format_state
            && let Some(name) = self.description.changed_functions.first()
        {
            return Err(Stop::Mismatch(format!(
                "version 0.2.0 computed this state, and {name} now follows PostgreSQL"
            )));
        }
        self.context.watermark = self.watermarks.restore(&saved);
        self.saved = self.watermarks.save();
        let durables = self.nodes.iter_mut().filter_map(|node| node.operator.durable());
        for (operator, (durable, places)) in durables.zip(operators).enumerate() {
            durable.restore(&mut Chunks { entries: &mut entries, operator, places }, self.context.watermark)?;
        }
        self.check_state()
    }

    fn each_operator(&mut self, action: fn(&mut dyn Operator, &mut Next) -> Result<(), Stop>) -> Result<(), Stop> {
        (0..self.nodes.len()).try_for_each(|at| visit(&mut self.nodes, 0, at, &mut self.context, action))
    }

    fn check_state(&self) -> Result<(), Stop> {
        let bytes_max = self.budget.memory_bytes_max() as u64;
        if !self.budget.has_disk() && self.state_bytes() > bytes_max {
            return Err(Stop::StateFull { bytes_max });
        }
        Ok(())
    }
}

fn milliseconds(watermark: i64) -> Option<i64> {
    (watermark != NONE).then(|| watermark.div_euclid(1000))
}
