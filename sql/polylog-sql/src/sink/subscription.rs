// SPDX-License-Identifier: Apache-2.0
//! A job inside a session, whose rows go to the client.
//!
//! Invariant: a subscription writes nothing, and so needs only the right to read. Its state ends with its statement.
//! Bounds: the job waits while [`BATCHES_MAX`] batches wait for the client.

use super::Recipe;
use super::hops::{CopyCounts, Origin};
use super::output::Rejection;
use super::reader::{Observer, Reader};
use continuous::{Epoch, Job, Reject, Rows};
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::error::DataFusionError;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchReceiverStreamBuilder;
use sql_api::query::Failure;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::Sender;
use topics::{Broker, Notices};

/// The first column of a result that changes.
const OPERATION: &str = "_op";
const EPOCH: Duration = Duration::from_millis(50);
/// An epoch ends early with this much output.
const PENDING_BYTES_MAX: u64 = 1 << 20;
const BATCHES_MAX: usize = 2;
/// Beyond this many rejects, only the 100th, the 1,000th and so on get a notice.
const REPORTED_MAX: u64 = 10;

pub struct Subscription {
    pub recipe: Recipe,
    pub job: Job,
    /// The subscription ends after this many rows.
    pub limit: Option<usize>,
}

struct Rejects {
    notices: Notices,
    fails: bool,
    count: u64,
}

impl Subscription {
    pub fn schema(&self) -> SchemaRef {
        let operation = self.job.key_columns().map(|_| Arc::new(Field::new(OPERATION, DataType::Utf8, true)));
        let own = self.job.output_schema();
        Arc::new(Schema::new(operation.into_iter().chain(own.fields().iter().cloned()).collect::<Vec<_>>()))
    }

    /// Runs the job on a thread of the current runtime until the stream is dropped. An epoch without rows gives an
    /// empty batch, so that its notices need not wait.
    pub fn start(self, broker: Broker, notices: Notices) -> SendableRecordBatchStream {
        let mut stream = RecordBatchReceiverStreamBuilder::new(self.schema(), BATCHES_MAX);
        let batches = stream.tx();
        // The failure takes the way of the rows, and so cannot overtake them.
        stream.spawn_blocking(move || {
            if let Err(failure) = self.run(&broker, notices, &batches) {
                let _unless_the_client_has_gone = batches.blocking_send(Err(DataFusionError::External(failure.into())));
            }
            Ok(())
        });
        stream.build()
    }

    fn run(
        self,
        broker: &Broker,
        notices: Notices,
        batches: &Sender<Result<RecordBatch, DataFusionError>>,
    ) -> Result<(), Failure> {
        let schema = self.schema();
        let Subscription { recipe, job, limit } = self;
        let mut rows_left = limit.unwrap_or(usize::MAX);
        let mut rejects = Rejects { notices, fails: recipe.fails_on_error, count: 0 };
        let mut reader = Reader::open(broker, broker.kafka()?, &recipe, job, None)?;
        while rows_left > 0 {
            let began = Instant::now();
            while began.elapsed() < EPOCH && reader.job.pending_bytes() < PENDING_BYTES_MAX {
                // A fetch counts whole milliseconds, and would not wait at all in the epoch's last one.
                reader.read(EPOCH.saturating_sub(began.elapsed()) + EPOCH / 10, &mut rejects)?;
            }
            let epoch = reader.end_epoch()?;
            epoch.rejects.iter().try_for_each(|reject| rejects.reject(&rejection_of(reject, &recipe)))?;
            reader.notes().for_each(|note| rejects.notices.add(note));
            let mut part = Some(epoch);
            while let Some(Epoch { rows, .. }) = part {
                let nothing = rows.is_empty().then(|| RecordBatch::new_empty(schema.clone()));
                for batch in rows.into_iter().map(|rows| with_operation(rows, &schema)).chain(nothing) {
                    let count = batch.num_rows().min(rows_left);
                    rows_left -= count;
                    if batches.blocking_send(Ok(batch.slice(0, count))).is_err() {
                        return Ok(());
                    }
                }
                part = reader.job.rest_of_epoch().map_err(super::stopped)?;
            }
        }
        Ok(())
    }
}

fn with_operation(Rows { batch, is_deletion, .. }: Rows, schema: &SchemaRef) -> RecordBatch {
    if batch.num_columns() == schema.fields().len() {
        return batch;
    }
    let words = std::iter::repeat_n(if is_deletion { "delete" } else { "upsert" }, batch.num_rows());
    let operation: ArrayRef = Arc::new(StringArray::from_iter_values(words));
    let columns = [&[operation], batch.columns()].concat();
    RecordBatch::try_new(schema.clone(), columns).expect("the rows have the job's schema")
}

fn rejection_of<'a>(reject: &'a Reject, recipe: &'a Recipe) -> Rejection<'a> {
    Rejection {
        reason: &reject.reason,
        topic: reject.origin.map(|(input, ..)| recipe.inputs[input].topic.as_str()),
        partition: reject.origin.map(|(_, partition, _)| partition),
        offset: reject.origin.map(|(.., offset)| offset),
        ..Rejection::default()
    }
}

impl Observer for Rejects {
    fn record(&mut self, _: Option<Origin>, _: CopyCounts) {}

    fn reject(&mut self, rejection: &Rejection<'_>) -> Result<(), Failure> {
        let cause = || format!("{}: {}", rejection.place(), rejection.reason);
        if self.fails {
            return Err(Failure::new(
                "22000",
                format!("The subscription has on_error = 'fail', and stopped at {}", cause()),
            ));
        }
        self.count += 1;
        if self.count <= REPORTED_MAX || self.count == 10u64.pow(self.count.ilog10()) {
            self.notices.add(format!("the subscription skipped {} ({} so far)", cause(), self.count));
        }
        Ok(())
    }
}
