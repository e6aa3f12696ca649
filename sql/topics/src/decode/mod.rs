// SPDX-License-Identifier: Apache-2.0
//! Turns records into Arrow batches, one record at a time, so that a bad record spoils no other record.
//!
//! Owns: the system columns, and the notices about records. Must not know: where records come from.
//! Invariant: a field's value never depends on the other fields that a query selects. A value of the wrong type is
//! NULL alone; a body that cannot be parsed makes every field NULL.

mod body;
mod cells;
mod debezium;
mod json;
mod logical;
mod remarks;
mod resolver;
mod rows;
mod writer;

use crate::broker::Broker;
use crate::columns::{Columns, Envelope, SystemColumn, text_of};
use crate::notices::Notices;
use body::{Body, NO_KEY};
use continuous::Version;
use datafusion::arrow::array::{
    ArrayRef, Int32Builder, Int64Builder, MapBuilder, MapFieldNames, RecordBatch, RecordBatchOptions, StringBuilder,
    TimestampMicrosecondBuilder,
};
use datafusion::arrow::datatypes::SchemaRef;
use model::batch::Record;
use sql_api::query::Failure;
use std::sync::Arc;

pub use cells::{micros_of_millis, timestamp_of};
pub(crate) use debezium::{Event, Operation, Wrapper};
pub(crate) use writer::WriterType;

/// A decoder is full at this many rows, or at this many bytes of records.
const BATCH_ROWS: usize = 8192;
const BATCH_BYTES: usize = 4 << 20;
/// The heads' own first headers, which hold fields that only their protocol knows.
const RESERVED_HEADERS: [&[u8]; 5] = [b"amqp", b"rocketmq", b"mqtt", b"http", b"sqs"];

/// The effect of one record on a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Upsert,
    /// Only the columns of [`Columns::key`] and the system columns have values.
    Delete,
    /// The record names no key, so it changes no row. [`Decoder::last_error`] gives the reason.
    Unusable,
}

impl Change {
    /// `None` if the record changes no row.
    pub fn version(self, partition: i32, record: &Record<'_>) -> Option<Version> {
        (self != Change::Unusable).then_some(Version {
            partition,
            timestamp_ms: record.timestamp_ms,
            is_deletion: self == Change::Delete,
        })
    }
}

/// Collects the chosen columns of records.
pub struct Decoder {
    schema: SchemaRef,
    sources: Vec<Source>,
    /// `None` if no chosen column needs the body.
    body: Option<Body>,
    rows: usize,
    bytes: usize,
    last_change: Change,
    is_table: bool,
    /// The notices about the first record with a NULL against its will, and about the first unusable record.
    first_bad: Option<String>,
    first_unusable: Option<String>,
}

enum Source {
    Field(usize),
    Partition(Int32Builder),
    Offset(Int64Builder),
    Timestamp(TimestampMicrosecondBuilder),
    Text(SystemColumn, StringBuilder),
    Headers(Box<MapBuilder<StringBuilder, StringBuilder>>),
}

impl Decoder {
    /// `projection` holds distinct positions in [`Columns::schema`]. Choosing `_error` checks every field.
    pub fn new(broker: &Broker, columns: &Columns, projection: &[usize]) -> Decoder {
        let all = columns.schema();
        let schema = datafusion::arrow::datatypes::Schema::new(
            projection.iter().map(|at| all.fields()[*at].clone()).collect::<Vec<_>>(),
        );
        let source = |at: &usize| match at.checked_sub(columns.fields.len()).map(|at| SystemColumn::ALL[at]) {
            None => Source::Field(*at),
            Some(SystemColumn::Partition) => Source::Partition(Int32Builder::new()),
            Some(SystemColumn::Offset) => Source::Offset(Int64Builder::new()),
            Some(SystemColumn::Timestamp) => Source::Timestamp(TimestampMicrosecondBuilder::new().with_timezone("UTC")),
            Some(SystemColumn::Headers) => {
                let names = MapFieldNames { entry: "entries".into(), key: "key".into(), value: "value".into() };
                Source::Headers(Box::new(MapBuilder::new(Some(names), StringBuilder::new(), StringBuilder::new())))
            }
            Some(column) => Source::Text(column, StringBuilder::new()),
        };
        let checks_all = projection.contains(&columns.index_of(SystemColumn::Error));
        let key = columns.key().unwrap_or_default();
        let is_wanted = |at| checks_all || projection.contains(&at) || key.contains(&at);
        let wanted: Vec<bool> = (0..columns.fields.len()).map(is_wanted).collect();
        // Only the body of a change event tells a delete from an update.
        let needs_body = wanted.contains(&true) || columns.envelope == Envelope::Debezium && !wanted.is_empty();
        let body = needs_body.then(|| Body::new(broker, columns, &wanted));
        Decoder {
            schema: Arc::new(schema),
            sources: projection.iter().map(source).collect(),
            body,
            rows: 0,
            bytes: 0,
            last_change: Change::Upsert,
            is_table: columns.envelope != Envelope::Append,
            first_bad: None,
            first_unusable: None,
        }
    }

    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Adds one row, whatever the record holds. [`Decoder::last_error`] then tells whether the record was sound.
    ///
    /// # Errors
    /// The registry does not answer, or a database has truncated the table. The decoder has added no row then.
    pub fn push(&mut self, partition: i32, offset: i64, record: &Record<'_>) -> Result<(), Failure> {
        self.last_change = match &mut self.body {
            Some(body) => {
                let inflated = model::content_encoding::inflate(record);
                self.bytes += inflated.as_ref().map_or(0, |inflated| inflated.len());
                let pushed = body.push(&Record { value: inflated.as_deref().or(record.value), ..*record });
                pushed.map_err(|why| Failure {
                    message: format!("at offset {offset} of partition {partition}, {why}"),
                    ..why
                })?
            }
            None if self.is_table && record.key.is_none() => Change::Unusable,
            None if record.value.is_none() => Change::Delete,
            None => Change::Upsert,
        };
        let error = error_of(self.body.as_ref(), self.last_change);
        if let Some(error) = error {
            let (first, effect) = match self.last_change {
                Change::Unusable => (&mut self.first_unusable, "some records were skipped"),
                Change::Upsert | Change::Delete => (&mut self.first_bad, "some values are NULL, as _error explains"),
            };
            first.get_or_insert_with(|| format!("{effect}; at offset {offset} of partition {partition}, {error}"));
        }
        for source in &mut self.sources {
            match source {
                Source::Field(_) => {}
                Source::Partition(column) => column.append_value(partition),
                Source::Offset(column) => column.append_value(offset),
                Source::Timestamp(column) => column.append_option(cells::micros_of_millis(record.timestamp_ms)),
                Source::Text(SystemColumn::Key, column) => column.append_option(record.key.map(text_of)),
                Source::Text(SystemColumn::Value, column) => column.append_option(record.value.map(text_of)),
                Source::Text(SystemColumn::Subject, column) => {
                    column.append_option(header(record, b"subject").or(record.key).map(text_of));
                }
                Source::Text(_, column) => column.append_option(error),
                Source::Headers(column) => push_headers(column, record)?,
            }
        }
        self.rows += 1;
        self.bytes += record.fields.len();
        Ok(())
    }

    /// The reason that a chosen field of the last record is NULL against that record's will.
    pub fn last_error(&self) -> Option<&str> {
        error_of(self.body.as_ref(), self.last_change)
    }

    /// The guesses and cuts in the sound records so far. These texts quote no value.
    pub fn remarks(&self) -> impl Iterator<Item = String> {
        self.body.iter().flat_map(|body| body.rows.remarks())
    }

    /// Tells a query's client about the remarks and the bad records so far. Call this before passing on a batch.
    pub fn report(&self, topic: &str, notices: &Notices) {
        let texts = self.first_unusable.iter().chain(&self.first_bad).cloned().chain(self.remarks());
        texts.for_each(|text| notices.add(format!("topic {topic:?}: {text}")));
    }

    /// The effect of the last record, if the topic is a table.
    pub fn last_change(&self) -> Change {
        self.last_change
    }

    /// The rows since the last [`Decoder::finish`].
    pub fn len(&self) -> usize {
        self.rows
    }

    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// True if the caller must finish the batch before the next record.
    pub fn is_full(&self) -> bool {
        self.rows >= BATCH_ROWS || self.bytes >= BATCH_BYTES
    }

    /// Takes the rows, with the columns in the order of the projection.
    pub fn finish(&mut self) -> RecordBatch {
        let mut fields = self.body.as_mut().map(|body| body.rows.finish()).unwrap_or_default();
        let column = |source: &mut Source| -> ArrayRef {
            match source {
                Source::Field(at) => fields[*at].take().expect("a projection names each field once"),
                Source::Partition(column) => Arc::new(column.finish()),
                Source::Offset(column) => Arc::new(column.finish()),
                Source::Timestamp(column) => Arc::new(column.finish()),
                Source::Text(_, column) => Arc::new(column.finish()),
                Source::Headers(column) => Arc::new(column.finish()),
            }
        };
        let columns = self.sources.iter_mut().map(column).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        (self.rows, self.bytes) = (0, 0);
        RecordBatch::try_new_with_options(self.schema.clone(), columns, &options).expect("every column has every row")
    }
}

#[inline]
fn error_of(body: Option<&Body>, change: Change) -> Option<&str> {
    body.map_or((change == Change::Unusable).then_some(NO_KEY), |body| body.rows.error())
}

/// The header that names the schema of the key or the value. Serializers and the broker's check read the last one.
pub(crate) fn schema_header<'a>(record: &Record<'a>, name: &str) -> Option<&'a [u8]> {
    record.headers().filter(|(key, _)| *key == name.as_bytes()).last()?.1
}

/// The value of the first header with this name.
fn header<'a>(record: &Record<'a>, name: &[u8]) -> Option<&'a [u8]> {
    if record.header_count == 0 {
        return None;
    }
    record.headers().find(|(key, _)| *key == name)?.1
}

/// A map has each key once, so the last header of a name counts.
fn push_headers(column: &mut MapBuilder<StringBuilder, StringBuilder>, record: &Record<'_>) -> Result<(), Failure> {
    let shown = record.headers().enumerate().filter(|(at, (key, _))| *at > 0 || !RESERVED_HEADERS.contains(key));
    let headers: std::collections::BTreeMap<_, _> = shown.map(|(_, (key, value))| (text_of(key), value)).collect();
    for (key, value) in headers {
        column.keys().append_value(key);
        column.values().append_option(value.map(text_of));
    }
    column.append(true).map_err(|why| Failure::new("XX000", why.to_string()))
}
