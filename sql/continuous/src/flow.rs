// SPDX-License-Identifier: Apache-2.0
//! Rows on their way between operators, each with its origin and its times.
//!
//! Owns: the tags of rows, and the building of batches. Must not know: operators.
//!
//! Invariants of rows that change: a flow holds only new rows or only retractions. An update is a retraction and then a
//! new row, so two rows with one key never exist at the same moment.
//!
//! All times inside this crate are microseconds since 1970.

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array, make_array,
};
use datafusion::arrow::compute::{cast, filter_record_batch, take_arrays};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimestampMicrosecondType};
use datafusion::arrow::error::ArrowError;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Record {
        input: u16,
        partition: i32,
        offset: i64,
    },
    /// An aggregate or a join made the row from several records.
    Derived,
    /// The row takes back an equal row that came earlier.
    Retraction,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Tag {
    pub origin: Origin,
    /// The watermark that judges this row: that of its partition before its record, or the job's if that is later.
    pub watermark: i64,
    /// The event time for the output.
    pub time: i64,
}

/// Whether the rows of a flow come or go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sign {
    Insert,
    Retract,
}

impl Sign {
    /// The change of a row's count.
    pub fn change(self) -> i64 {
        match self {
            Sign::Insert => 1,
            Sign::Retract => -1,
        }
    }

    /// The tags of computed rows that can change. Such rows have no event time.
    pub fn tags(self, count: usize) -> Vec<Tag> {
        let origin = match self {
            Sign::Insert => Origin::Derived,
            Sign::Retract => Origin::Retraction,
        };
        vec![Tag { origin, ..Tag::derived(0) }; count]
    }
}

impl Tag {
    /// An operator emits a row before its successors see the watermark that released the row, so the row is not late.
    pub fn derived(time: i64) -> Tag {
        Tag { origin: Origin::Derived, watermark: i64::MIN, time }
    }
}

#[derive(Clone)]
pub(crate) struct Flow {
    pub batch: RecordBatch,
    /// One for each row.
    pub tags: Vec<Tag>,
}

impl Flow {
    pub fn new(schema: &SchemaRef, columns: Vec<ArrayRef>, tags: Vec<Tag>) -> Result<Flow, ArrowError> {
        Ok(Flow { batch: assemble(schema, columns, tags.len())?, tags })
    }

    pub fn sign(&self) -> Sign {
        if self.tags.first().is_some_and(|tag| tag.origin == Origin::Retraction) { Sign::Retract } else { Sign::Insert }
    }

    /// Keeps the rows where `mask` is true.
    pub fn filter(self, mask: &BooleanArray) -> Result<Flow, ArrowError> {
        if mask.true_count() == self.tags.len() {
            return Ok(self);
        }
        Ok(Flow {
            batch: filter_record_batch(&self.batch, mask)?,
            tags: true_rows(mask).map(|row| self.tags[row]).collect(),
        })
    }

    pub fn take(&self, rows: &[u32]) -> Result<Flow, ArrowError> {
        let tags = rows.iter().map(|row| self.tags[*row as usize]).collect();
        Flow::new(self.batch.schema_ref(), take(self.batch.columns(), rows)?, tags)
    }
}

pub(crate) fn true_rows(mask: &BooleanArray) -> impl Iterator<Item = usize> {
    mask.values().set_indices().filter(|row| mask.is_valid(*row))
}

pub(crate) fn take(columns: &[ArrayRef], rows: &[u32]) -> Result<Vec<ArrayRef>, ArrowError> {
    take_arrays(columns, &UInt32Array::from(rows.to_vec()), None)
}

/// The values of a column that the compiler has found to be an event time, and so without nulls.
pub(crate) fn times_of(column: &ArrayRef) -> &[i64] {
    column.as_primitive::<TimestampMicrosecondType>().values()
}

/// The way from a struct to one of its fields: a position for each level. The empty path is the column itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct FieldPath([Option<u16>; FieldPath::DEPTH_MAX]);

impl FieldPath {
    pub const DEPTH_MAX: usize = 8;

    /// Also returns the field's type. `None` if there is no such field, or it lies too deep.
    pub fn find<'a>(mut kind: &'a DataType, names: &[impl AsRef<str>]) -> Option<(FieldPath, &'a DataType)> {
        let mut path = FieldPath::default();
        for (level, name) in names.iter().enumerate() {
            let DataType::Struct(fields) = kind else { return None };
            let (position, field) = fields.find(name.as_ref())?;
            *path.0.get_mut(level)? = Some(position.try_into().ok()?);
            kind = field.data_type();
        }
        Some((path, kind))
    }

    /// The rest of the way, if the way leads through `start`.
    pub fn after(self, start: FieldPath) -> Option<FieldPath> {
        let rest = self.0.strip_prefix(&start.0[..start.0.iter().flatten().count()])?;
        Some(FieldPath(std::array::from_fn(|level| rest.get(level).copied().flatten())))
    }

    /// `column`, and then the values of each level.
    pub fn levels(self, column: &ArrayRef) -> impl Iterator<Item = &ArrayRef> {
        let mut positions = self.0.into_iter().flatten().map(usize::from);
        std::iter::successors(Some(column), move |outer| outer.as_struct_opt()?.columns().get(positions.next()?))
    }

    pub fn field_of(self, column: &ArrayRef) -> &ArrayRef {
        self.levels(column).last().unwrap_or(column)
    }
}

/// Builds a batch, which may have no columns. A function's result can differ from its planned type in inner names.
pub(crate) fn assemble(
    schema: &SchemaRef,
    mut columns: Vec<ArrayRef>,
    count: usize,
) -> Result<RecordBatch, ArrowError> {
    for (column, field) in columns.iter_mut().zip(schema.fields()) {
        if column.data_type() != field.data_type() {
            *column = cast(column, field.data_type())?;
        }
    }
    RecordBatch::try_new_with_options(schema.clone(), columns, &RecordBatchOptions::new().with_row_count(Some(count)))
}

/// A schema of nullable columns without metadata.
pub(crate) fn schema_of<'a>(fields: impl IntoIterator<Item = (&'a str, &'a DataType)>) -> SchemaRef {
    let fields: Vec<Field> = fields.into_iter().map(|(name, kind)| Field::new(name, kind.clone(), true)).collect();
    Arc::new(Schema::new(fields))
}

pub(crate) fn fields_of(schema: &Schema) -> impl Iterator<Item = (&str, &DataType)> {
    schema.fields().iter().map(|field| (field.name().as_str(), field.data_type()))
}

/// The size of the values, without the unused parts of shared buffers.
pub(crate) fn bytes_of(batch: &RecordBatch) -> usize {
    const COLUMN_HEAD_BYTES: usize = 200;
    let values = |column: &ArrayRef| match column.data_type() {
        DataType::Utf8View => column.len() * 16 + column.as_string_view().total_buffer_bytes_used(),
        DataType::BinaryView => column.len() * 16 + column.as_binary_view().total_buffer_bytes_used(),
        _ => column.to_data().get_slice_memory_size().unwrap_or_else(|_| column.get_buffer_memory_size()),
    };
    batch.columns().iter().map(|column| COLUMN_HEAD_BYTES + values(column)).sum()
}

/// A copy that holds no more memory than its rows need. A decoder's buffers have spare room, and views share theirs.
pub(crate) fn compact(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let copy = |column: &ArrayRef| -> Result<ArrayRef, ArrowError> {
        Ok(match column.data_type() {
            DataType::Utf8View => Arc::new(column.as_string_view().gc()),
            DataType::BinaryView => Arc::new(column.as_binary_view().gc()),
            _ => {
                let mut copy = make_array(datafusion::common::scalar::copy_array_data(&column.to_data()));
                copy.shrink_to_fit();
                copy
            }
        })
    };
    assemble(batch.schema_ref(), batch.columns().iter().map(copy).collect::<Result<_, _>>()?, batch.num_rows())
}

/// The number of rows that an operator emits at once when it multiplies rows: 8,192, or about 4 MiB.
pub(crate) fn rows_at_once(row_bytes: usize) -> usize {
    ((4 << 20) / row_bytes.max(1)).clamp(1, 8192)
}

/// The facts about a table's record that its row does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    pub partition: i32,
    /// The record's own time, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// The record deletes its key, and only the columns of the key have values.
    pub is_deletion: bool,
}

impl Version {
    /// Whether this record replaces a record with the same key that was read before.
    ///
    /// A key lies in several partitions after a topic has grown, or if two producers hash keys differently. Partitions
    /// have no common order, so the later timestamp wins there.
    pub fn supersedes(self, earlier: Version) -> bool {
        self.partition == earlier.partition
            || (self.timestamp_ms, self.partition) > (earlier.timestamp_ms, earlier.partition)
    }
}
