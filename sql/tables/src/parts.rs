// SPDX-License-Identifier: Apache-2.0
//! A table's data files: Parquet with zstd, each with the rows of one day in one layout.
//!
//! A file's name tells what Iceberg's manifests have no place for:
//! ```text
//! data/DAY_LAYOUT_RECORD-BYTES_BAD-ROWS_UUID.parquet      such as data/2026-01-31_2_52100_0_….parquet
//! ```
//! Must not know: snapshots, or which files a table needs.

use crate::error::{Result, TableError};
use crate::folder::Folder;
use crate::layout::Layout;
use crate::records::{self, Day, Held, RAW_COLUMNS, Records};
use crate::table::name_in;
use datafusion::arrow::array::{ArrayRef, LargeBinaryBuilder, RecordBatch};
use datafusion::arrow::compute::CastOptions;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::nested_struct::cast_column;
use datafusion::parquet::arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};
use datafusion::parquet::arrow::arrow_writer::ArrowWriterOptions;
use datafusion::parquet::arrow::{ArrowWriter, ProjectionMask};
use datafusion::parquet::basic::{Compression, ZstdLevel};
use datafusion::parquet::file::metadata::ParquetMetaData;
use datafusion::parquet::file::properties::{EnabledStatistics, WriterProperties};
use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, DataFileFormat, Datum, Literal, PrimitiveLiteral, PrimitiveType, Struct,
};
use std::collections::HashMap;
use std::sync::Arc;
use topics::{Broker, Decoder, SystemColumn};
use uuid::Uuid;

/// A row group ends at so many rows, or when the writer holds so much memory.
const GROUP_ROWS_MAX: usize = 256 * 1024;
const GROUP_BYTES_MAX: usize = 32 << 20;
/// A manifest has the bounds of the system columns and of so many fields. Readers find the rest in the files.
const BOUNDED_FIELDS_MAX: usize = 24;

/// The facts in a data file's name and partition.
#[derive(Clone, Debug)]
pub struct Part {
    pub name: String,
    pub day: Day,
    pub layout: u32,
    /// The memory that the file's records took in a buffer.
    pub record_bytes: u64,
    pub bad_rows: u64,
}

impl Part {
    /// # Errors
    /// Another program has written the file.
    pub fn of(file: &DataFile) -> Result<Part> {
        let name = name_in("data", file.file_path());
        let numbers: Vec<u64> = name.split('_').skip(1).take(3).filter_map(|number| number.parse().ok()).collect();
        let [layout, record_bytes, bad_rows] = numbers[..] else {
            return Err(TableError::Lasting(format!("another program has added the file {}", file.file_path())));
        };
        let day = match file.partition().fields() {
            [Some(Literal::Primitive(PrimitiveLiteral::Int(day)))] => Some(*day),
            _ => None,
        };
        Ok(Part { name, day, layout: layout as u32, record_bytes, bad_rows })
    }

    /// The UUID in the name.
    pub fn id(&self) -> &str {
        self.name.rsplit(['_', '.']).nth(1).unwrap_or_default()
    }
}

/// Decodes the records, and writes one file for each day.
pub fn write(broker: &Broker, folder: &Folder, layout: &Layout, records: Records) -> Result<Vec<DataFile>> {
    let all: Vec<usize> = (0..layout.columns.fields.len() + SystemColumn::ALL.len()).collect();
    let mut decoder = Decoder::new(broker, &layout.columns, &all);
    let mut files = Vec::new();
    for (day, held) in records.days {
        let mut file = Writer::new(layout, day, held.iter().map(Held::memory_bytes).sum())?;
        let mut envelopes = LargeBinaryBuilder::new();
        let mut held = held.into_iter();
        while let Some(one) = held.next() {
            decoder.push(one.partition, one.offset, &one.record())?;
            envelopes.append_option(records::envelope(&one.record()));
            if decoder.is_full() || held.len() == 0 {
                file.push(&[decoder.finish().columns(), &[Arc::new(envelopes.finish()) as ArrayRef]].concat())?;
            }
        }
        files.push(file.finish(folder)?);
    }
    Ok(files)
}

/// Copies the rows of files of one day and one layout into one file.
pub fn join(folder: &Folder, layout: &Layout, day: Day, parts: &[Part]) -> Result<DataFile> {
    let mut file = Writer::new(layout, day, parts.iter().map(|part| part.record_bytes).sum())?;
    for part in parts {
        for batch in ParquetRecordBatchReaderBuilder::try_new(folder.read(&part.name)?)?.build()? {
            file.push(batch?.columns())?;
        }
    }
    file.finish(folder)
}

/// Some columns of a file.
pub fn batches(folder: &Folder, name: &str, columns: &[&str]) -> Result<ParquetRecordBatchReader> {
    let reader = ParquetRecordBatchReaderBuilder::try_new(folder.read(name)?)?;
    let chosen = columns.iter().filter_map(|name| reader.schema().index_of(name).ok());
    let chosen = ProjectionMask::roots(reader.parquet_schema(), chosen);
    Ok(reader.with_projection(chosen).build()?)
}

/// The records from which a file was made, without the rows at some ascending positions.
pub fn read(folder: &Folder, part: &Part, left_out: &[i64]) -> Result<Records> {
    let mut row = 0;
    let mut records = Records::default();
    for batch in batches(folder, &part.name, &RAW_COLUMNS)? {
        records::restore(&batch?, &mut |partition, offset, record| {
            if left_out.binary_search(&row).is_err() {
                records.push(partition, offset, record);
            }
            row += 1;
            Ok(())
        })?;
    }
    Ok(records)
}

/// The same file under the folder's present URL.
pub fn moved(file: &DataFile, folder: &Folder) -> Result<DataFile> {
    let mut moved = described(folder, &Part::of(file)?, file.record_count(), file.file_size_in_bytes());
    moved.value_counts(file.value_counts().clone()).null_value_counts(file.null_value_counts().clone());
    Ok(moved.lower_bounds(file.lower_bounds().clone()).upper_bounds(file.upper_bounds().clone()).build()?)
}

pub fn described(folder: &Folder, part: &Part, rows: u64, bytes: u64) -> DataFileBuilder {
    let mut file = DataFileBuilder::default();
    file.content(DataContentType::Data).file_format(DataFileFormat::Parquet).file_path(folder.url_of(&part.name));
    file.partition(Struct::from_iter([part.day.map(Literal::date)])).record_count(rows).file_size_in_bytes(bytes);
    file
}

struct Writer<'a> {
    layout: &'a Layout,
    /// Has the ids of the fields.
    schema: SchemaRef,
    parquet: ArrowWriter<Vec<u8>>,
    part: Part,
}

impl<'a> Writer<'a> {
    fn new(layout: &'a Layout, day: Day, record_bytes: u64) -> Result<Writer<'a>> {
        let schema = Arc::new(iceberg::arrow::schema_to_arrow_schema(&layout.schema)?);
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_max_row_group_row_count(Some(GROUP_ROWS_MAX))
            // Bodies and offsets rarely repeat, and nobody searches bodies by their order.
            .set_column_dictionary_enabled("_value".into(), false)
            .set_column_dictionary_enabled("_offset".into(), false)
            .set_column_statistics_enabled("_value".into(), EnabledStatistics::None);
        let options = ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
        let parquet = ArrowWriter::try_new_with_options(Vec::new(), schema.clone(), options)?;
        let part = Part { name: String::new(), day, layout: layout.number, record_bytes, bad_rows: 0 };
        Ok(Writer { layout, schema, parquet, part })
    }

    /// The columns may differ from the schema in ids, in the names of items, and in the spelling of UTC.
    fn push(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let strictly = CastOptions { safe: false, ..CastOptions::default() };
        let pairs = columns.iter().zip(self.schema.fields());
        let columns = pairs.map(|(column, field)| Ok(cast_column(column, field.data_type(), &strictly)?));
        let batch = RecordBatch::try_new(self.schema.clone(), columns.collect::<Result<_>>()?)?;
        let errors = batch.column(self.layout.columns.index_of(SystemColumn::Error));
        self.part.bad_rows += (errors.len() - errors.null_count()) as u64;
        self.parquet.write(&batch)?;
        if self.parquet.memory_size() >= GROUP_BYTES_MAX {
            self.parquet.flush()?;
        }
        Ok(())
    }

    fn finish(mut self, folder: &Folder) -> Result<DataFile> {
        let footer = self.parquet.finish()?;
        let bytes = std::mem::take(self.parquet.inner_mut());
        let Part { day, layout, record_bytes, bad_rows, .. } = self.part;
        let date = day.and_then(|day| chrono::DateTime::from_timestamp(i64::from(day) * 86_400, 0));
        let date = date.map_or("undated".to_owned(), |date| date.date_naive().to_string());
        self.part.name = format!("data/{date}_{layout}_{record_bytes}_{bad_rows}_{}.parquet", Uuid::new_v4().simple());
        let mut file = described(folder, &self.part, footer.file_metadata().num_rows() as u64, bytes.len() as u64);
        folder.write(&self.part.name, bytes.into())?;
        self.add_bounds(&footer, &mut file)?;
        Ok(file.build()?)
    }

    /// Parquet and Iceberg write the bounds of these types as the same bytes. A shortened text is still a bound.
    fn add_bounds(&self, footer: &ParquetMetaData, file: &mut DataFileBuilder) -> Result<()> {
        use PrimitiveType::{Date, Int, Long, String, Timestamptz};
        let mut values = HashMap::new();
        let mut nulls = HashMap::new();
        let mut lower = HashMap::<i32, Datum>::new();
        let mut upper = HashMap::<i32, Datum>::new();
        let (fields, system) = self.layout.schema.as_struct().fields().split_at(self.layout.columns.fields.len());
        let bounded: Vec<_> = fields.iter().take(BOUNDED_FIELDS_MAX).chain(system).collect();
        for chunk in footer.row_groups().iter().flat_map(|group| group.columns()) {
            let field = bounded.iter().find(|field| chunk.column_path().parts() == [field.name.as_str()]);
            let Some((field, statistics)) = field.zip(chunk.statistics()) else { continue };
            *values.entry(field.id).or_default() += chunk.num_values() as u64;
            *nulls.entry(field.id).or_default() += statistics.null_count_opt().unwrap_or(0);
            if let Some(kind @ (Int | Long | Date | Timestamptz | String)) = field.field_type.as_primitive_type()
                && let Some((min, max)) = statistics.min_bytes_opt().zip(statistics.max_bytes_opt())
            {
                let min = Datum::try_from_bytes(min, kind.clone())?;
                let max = Datum::try_from_bytes(max, kind.clone())?;
                if lower.get(&field.id).is_none_or(|known| min < *known) {
                    lower.insert(field.id, min);
                }
                if upper.get(&field.id).is_none_or(|known| max > *known) {
                    upper.insert(field.id, max);
                }
            }
        }
        file.value_counts(values).null_value_counts(nulls).lower_bounds(lower).upper_bounds(upper);
        Ok(())
    }
}
