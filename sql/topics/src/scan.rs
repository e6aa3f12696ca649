// SPDX-License-Identifier: Apache-2.0
//! Reads ranges of offsets as a node of DataFusion's physical plan.
//!
//! Owns: the threads that fetch and decode, and the count of their progress. Must not know: filters.
//! Bounds: a scan has at most [`LANES_MAX`] connections. Each lane holds one fetch and two batches, then waits.

use crate::broker::{Broker, failure_of};
use crate::columns::Columns;
use crate::decode::Decoder;
use crate::keys::Keys;
use crate::latest::LatestRows;
use crate::notices::Notices;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchReceiverStreamBuilder;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use kafka_client::fetcher::{Fetcher, OffsetReset, Visit};
use kafka_client::topics::Topic;
use kafka_client::{Client, ClientError};
use model::batch::Record;
use spill::Budget;
use sql_api::query::{Failure, Progress};
use std::collections::HashMap;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const LANES_MAX: usize = 4;
/// The first fetch is small, because a `LIMIT` may need no more. Each further fetch doubles.
const FIRST_FETCH_BYTES: usize = 128 * 1024;
/// A range lies below its partition's end, so a fetch waits only while the broker lacks memory or quota.
const WAIT: Duration = Duration::from_millis(200);
/// `EXPLAIN` counts further ranges without listing them.
const SHOWN_RANGES_MAX: usize = 16;

/// The offsets from `start` to before `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub partition: i32,
    pub start: i64,
    pub end: i64,
}

/// One event of [`read`].
pub(crate) enum Step<'a> {
    /// A committed record, with its partition and offset.
    Record(i32, i64, &'a Record<'a>),
    /// A fetch is used up, and has passed this many offsets.
    Fetched(u64),
    /// Retention or a repair has removed records that the ranges include.
    Skipped(OffsetReset),
}

impl<'a> Step<'a> {
    pub fn record(self) -> Option<(i32, i64, &'a Record<'a>)> {
        match self {
            Step::Record(partition, offset, record) => Some((partition, offset, record)),
            Step::Fetched(_) | Step::Skipped(_) => None,
        }
    }
}

/// Visits the committed records of the ranges. Retention may remove records meanwhile, as it might have before.
pub(crate) fn read(
    client: &mut Client,
    topic: &Topic,
    ranges: &[Range],
    visit: &mut impl FnMut(Step<'_>) -> Result<ControlFlow<()>, Failure>,
) -> Result<(), Failure> {
    let mut left: HashMap<i32, Range> = ranges.iter().map(|range| (range.partition, *range)).collect();
    let mut fetcher = Fetcher::new(topic.clone(), ranges.iter().map(|range| (range.partition, range.start)));
    let mut fetch_bytes = FIRST_FETCH_BYTES;
    while !left.is_empty() {
        fetcher.set_partition_bytes(fetch_bytes);
        fetch_bytes = fetch_bytes.saturating_mul(2);
        let mut resets = Vec::new();
        let polled = fetcher.poll(client, WAIT, &mut |reset| resets.push(reset)).map_err(failure_of)?;
        for reset in resets {
            if visit(Step::Skipped(reset))?.is_break() {
                return Ok(());
            }
        }
        for fetched in polled {
            let Some(Range { partition, end, .. }) = left.get(&fetched.partition).copied() else { continue };
            let mut outcome = Ok(ControlFlow::Continue(()));
            let walked = fetcher.walk(&fetched, |offset, record| -> Result<Visit, ClientError> {
                if offset >= end {
                    return Ok(Visit::TakenLast);
                }
                outcome = visit(Step::Record(partition, offset, record));
                Ok(if matches!(outcome, Ok(ControlFlow::Continue(()))) { Visit::Taken } else { Visit::TakenLast })
            });
            walked.map_err(failure_of)?;
            if outcome?.is_break() {
                return Ok(());
            }
        }
        let mut passed = 0;
        for (partition, position) in fetcher.positions() {
            let Some(range) = left.get_mut(&partition) else { continue };
            let reached = position.clamp(range.start, range.end);
            passed += (reached - std::mem::replace(&mut range.start, reached)) as u64;
            // A partition can only become shorter through a repair, and then the rest never comes.
            if position >= range.end || fetcher.end(partition).is_some_and(|end| position >= end.high_watermark) {
                left.remove(&partition);
                fetcher.drop_partition(partition);
            }
        }
        if visit(Step::Fetched(passed))?.is_break() {
            break;
        }
    }
    Ok(())
}

fn read_all(
    client: &mut Client,
    topic: &Topic,
    mut visit: impl FnMut(&Record<'_>) -> ControlFlow<()>,
) -> Result<(), Failure> {
    let range = |(partition, (start, end))| (start < end).then_some(Range { partition, start, end });
    let ranges: Vec<Range> = client.bounds(topic).map_err(failure_of)?.into_iter().filter_map(range).collect();
    read(client, topic, &ranges, &mut |step| Ok(step.record().map_or(ControlFlow::Continue(()), |(.., it)| visit(it))))
}

/// Visits the key and the value of each committed record that has a key.
pub fn visit_keyed(
    client: &mut Client,
    topic: &str,
    mut visit: impl FnMut(&[u8], Option<&[u8]>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let topic = client.topic(topic).map_err(failure_of)?;
    let mut outcome = Ok(());
    read_all(client, &topic, |record| {
        outcome = record.key.map_or(Ok(()), |key| visit(key, record.value));
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    outcome
}

/// The key of one committed record, which is empty for a record without a key. `None` for a missing or empty topic.
pub fn first_key(client: &mut Client, topic: &str) -> Result<Option<Vec<u8>>, Failure> {
    let (topic, mut key) = match client.topic(topic) {
        Err(ClientError::NoTopic { .. }) => return Ok(None),
        topic => (topic.map_err(failure_of)?, None),
    };
    read_all(client, &topic, |record| {
        key = Some(record.key.unwrap_or_default().to_vec());
        ControlFlow::Break(())
    })?;
    Ok(key)
}

/// The progress and the notices of one query, which all its scans share.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    progress: Mutex<Progress>,
    pub notices: Notices,
}

impl Meter {
    pub fn update<T>(&self, change: impl FnOnce(&mut Progress) -> T) -> T {
        change(&mut self.progress.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Everything that a scan reads.
#[derive(Debug)]
pub(crate) struct Order {
    pub broker: Broker,
    pub topic: Topic,
    pub columns: Columns,
    pub projection: Vec<usize>,
    pub ranges: Vec<Range>,
    /// The query wants only these keys of a view. A partition can then have several ranges, in ascending order.
    pub keys: Option<Keys>,
    pub budget: Budget,
    pub limit: Option<usize>,
    pub meter: Arc<Meter>,
}

impl Order {
    /// Like [`read`], without the records of unwanted keys.
    fn read(
        &self,
        ranges: &[Range],
        visit: &mut impl FnMut(Step<'_>) -> Result<ControlFlow<()>, Failure>,
    ) -> Result<(), Failure> {
        let client = &mut self.broker.kafka()?;
        let Some(keys) = &self.keys else { return read(client, &self.topic, ranges, visit) };
        let mut is_over = false;
        for round in ranges.chunk_by(|earlier, later| earlier.partition != later.partition) {
            read(client, &self.topic, round, &mut |step| match step {
                Step::Record(.., record) if !record.key.is_some_and(|key| keys.wanted.contains(key)) => {
                    Ok(ControlFlow::Continue(()))
                }
                step => visit(step).inspect(|flow| is_over = flow.is_break()),
            })?;
            if is_over {
                break;
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct TopicScan {
    order: Arc<Order>,
    properties: Arc<PlanProperties>,
}

impl TopicScan {
    pub fn new(order: Order, schema: SchemaRef, threads: usize) -> TopicScan {
        let offsets: i64 = order.ranges.iter().map(|range| range.end - range.start).sum();
        order.meter.update(|progress| progress.offsets_total += offsets as u64);
        // A key of a table can lie in several partitions.
        let threads = if order.columns.key().is_some() { 1 } else { threads };
        let lanes = Partitioning::UnknownPartitioning(order.ranges.len().min(threads).clamp(1, LANES_MAX));
        let equivalences = EquivalenceProperties::new(schema);
        let properties = PlanProperties::new(equivalences, lanes, EmissionType::Incremental, Boundedness::Bounded);
        TopicScan { order: Arc::new(order), properties: Arc::new(properties) }
    }
}

/// One thread's part of a scan.
struct ScanLane {
    order: Arc<Order>,
    decoder: Decoder,
    /// `None` if each record is a row.
    latest: Option<LatestRows>,
    batches: tokio::sync::mpsc::Sender<Result<RecordBatch>>,
    rows_left: usize,
    /// The progress that the meter lacks yet.
    progress: Progress,
}

impl ScanLane {
    fn run(mut self, ranges: &[Range]) -> Result<(), Failure> {
        if ranges.is_empty() {
            return Ok(());
        }
        let order = self.order.clone();

        order.read(ranges, &mut |step| match step {
            Step::Skipped(reset) => {
                order.meter.notices.add(format!("the topic lost records during the query: {reset}"));
                Ok(ControlFlow::Continue(()))
            }
            Step::Fetched(offsets) => {
                self.progress.offsets_read += offsets;
                self.flush()
            }

            Step::Record(partition, offset, record) => self.push(partition, offset, record),
        })?;
        let mut flow = self.flush()?;
        while flow.is_continue()
            && let Some(latest) = &mut self.latest
            && let Some(batch) = latest.next_page()?
        {
            flow = self.send(batch);
        }
        Ok(())
    }

    #[inline]
    fn push(&mut self, partition: i32, offset: i64, record: &Record<'_>) -> Result<ControlFlow<()>, Failure> {
        self.decoder.push(partition, offset, record)?;
        self.progress.bytes_read += record.fields.len() as u64;
        self.progress.bad_records += u64::from(self.decoder.last_error().is_some());
        match &mut self.latest {
            Some(latest) => latest.versions.push(self.decoder.last_change().version(partition, record)),
            None => self.rows_left = self.rows_left.saturating_sub(1),
        }
        if self.decoder.is_full() || self.rows_left == 0 { self.flush() } else { Ok(ControlFlow::Continue(())) }
    }

    /// Breaks when the query needs no further rows.
    fn flush(&mut self) -> Result<ControlFlow<()>, Failure> {
        let more = std::mem::take(&mut self.progress);
        self.order.meter.update(|progress| {
            progress.offsets_read += more.offsets_read;
            progress.bytes_read += more.bytes_read;
            progress.bad_records += more.bad_records;
        });
        self.decoder.report(&self.order.topic.name, &self.order.meter.notices);
        let mut batch = self.decoder.finish();
        if let Some(latest) = &mut self.latest {
            latest.insert(&batch)?;
            batch = batch.slice(0, 0);
        }
        Ok(self.send(batch))
    }

    fn send(&self, batch: RecordBatch) -> ControlFlow<()> {
        let is_refused = batch.num_rows() > 0 && self.batches.blocking_send(Ok(batch)).is_err();
        let is_over = is_refused || self.rows_left == 0 || self.batches.is_closed();
        if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

impl DisplayAs for TopicScan {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Order { topic, ranges, limit, .. } = &*self.order;
        let shown = |Range { partition, start, end }: &Range| format!("{partition}:{start}..{end}");
        let mut offsets: Vec<_> = ranges.iter().take(SHOWN_RANGES_MAX).map(shown).collect();
        if ranges.len() > SHOWN_RANGES_MAX {
            offsets.push(format!("and {} more", ranges.len() - SHOWN_RANGES_MAX));
        }
        let schema = self.schema();
        let columns: Vec<_> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        let mut details = vec![
            format!("topic={}", topic.name),
            format!("offsets=[{}]", offsets.join(", ")),
            format!("columns=[{}]", columns.join(", ")),
        ];
        if let Some(Keys { wanted, is_indexed }) = &self.order.keys {
            details.extend([format!("keys={}", wanted.len()), format!("indexed={is_indexed}")]);
        }
        details.extend(limit.map(|limit| format!("limit={limit}")));
        match format {
            DisplayFormatType::TreeRender => write!(f, "{}", details.join("\n")),
            DisplayFormatType::Default | DisplayFormatType::Verbose => write!(f, "TopicScan: {}", details.join(", ")),
        }
    }
}

impl ExecutionPlan for TopicScan {
    fn name(&self) -> &'static str {
        "TopicScan"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn execute(&self, lane: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let order = self.order.clone();
        let lane_count = self.properties.partitioning.partition_count();
        let ranges: Vec<Range> = order.ranges.iter().skip(lane).step_by(lane_count).copied().collect();
        let mut stream = RecordBatchReceiverStreamBuilder::new(self.schema(), 2);
        let latest = LatestRows::of(&order.columns, &order.projection, &order.budget)
            .map_err(|why| DataFusionError::External(Box::new(why)))?;
        let decoder =
            Decoder::new(&order.broker, &order.columns, latest.as_ref().map_or(&order.projection, |it| &it.decoded));
        let batches = stream.tx();
        let lane = ScanLane {
            decoder,
            latest,
            batches,
            rows_left: order.limit.unwrap_or(usize::MAX),
            progress: Progress::default(),
            order,
        };
        stream.spawn_blocking(move || lane.run(&ranges).map_err(|why| DataFusionError::External(Box::new(why))));
        Ok(stream.build())
    }
}
