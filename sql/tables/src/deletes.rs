// SPDX-License-Identifier: Apache-2.0
//! The position deletes of a keyed table, which leave Iceberg's readers the latest row of each key.
//!
//! ```text
//! data/deletes-ID-UUID.parquet      hides rows of the one data file whose name ends with ID
//! ```
//! Polylog's own readers ignore the deletes, and so see every record that the data files have.
//! Bounds: each delete file of a data file has over twice the rows of the next. With n rows, a data file thus has at
//! most log2(n) + 1 delete files, and a process writes a position O(log n) times.
//! Source: Apache Iceberg's table specification, position delete files. PyIceberg reads no equality deletes.

use crate::draft::{Change, Draft};
use crate::error::{Result, TableError};
use crate::folder::Folder;
use crate::latest::KeyIndex;
use crate::maintenance::{MANIFEST_FILES_MAX, is_small};
use crate::parts::{self, Part};
use crate::table::name_in;
use datafusion::arrow::array::{AsArray, Int64Array, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema};
use datafusion::parquet::arrow::{ArrowWriter, PARQUET_FIELD_ID_META_KEY};
use datafusion::parquet::basic::{Compression, Encoding, ZstdLevel};
use datafusion::parquet::file::properties::WriterProperties;
use iceberg::spec::{DataContentType, DataFile, Datum, ManifestEntry};
use spill::Budget;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use topics::Broker;
use uuid::Uuid;

const PATH_ID: i32 = 2_147_483_546;
const POSITION_ID: i32 = 2_147_483_545;
const BATCH_ROWS: usize = 8192;

/// Follows the drafts of one writer. After a draft that was not committed, drop this too.
pub struct Deletes {
    broker: Broker,
    budget: Budget,
    index: Option<KeyIndex>,
}

impl Deletes {
    pub fn new(broker: &Broker, budget: &Budget) -> Deletes {
        Deletes { broker: broker.clone(), budget: budget.clone(), index: None }
    }

    /// Makes the next draft read all data files and replace all delete files, as a writer's first draft does.
    pub fn reset(&mut self) {
        self.index = None;
    }

    /// `None` before the first draft, and for a table without a key.
    pub fn index(&mut self) -> Option<&mut KeyIndex> {
        self.index.as_mut()
    }

    /// Gives the draft the delete files that its data files need.
    pub fn complete(&mut self, draft: &mut Draft<'_>) -> Result<()> {
        let table = draft.base;
        let columns = &draft.layout.columns;
        if columns.key().is_none() {
            return Ok(());
        }
        let known = self.index.take().filter(|index| index.fits(columns));
        let replaces_all = known.is_none();
        let mut index = known.map_or_else(|| KeyIndex::new(columns, &self.budget), Ok)?;
        if replaces_all {
            for manifest in &draft.manifests {
                let parts: Result<Vec<_>> = table.entries(manifest)?.iter().map(|it| Part::of(&it.data_file)).collect();
                index.add(&self.broker, &table.folder, columns, &parts?)?;
            }
        } else {
            index.add(&self.broker, &table.folder, columns, &draft.added_parts)?;
            index.forget(&draft.removed_ids)?;
        }

        let mut manifests = Vec::new();
        let mut older = HashMap::<String, Vec<(Reverse<u64>, String)>>::new();
        for manifest in std::mem::take(&mut draft.delete_manifests) {
            let entries = table.entries(&manifest)?;
            for entry in &entries {
                let name = name_in("data", entry.file_path());
                older.entry(target_of(&name).to_owned()).or_default().push((Reverse(entry.record_count()), name));
            }
            manifests.push((manifest, entries));
        }
        let obsolete = older.extract_if(|id, _| replaces_all || draft.removed_ids.contains(id));
        let mut removed: HashSet<String> = obsolete.flat_map(|(_, files)| files).map(|(_, name)| name).collect();
        let mut change = Change::default();
        index.take_hidden(|part, mut rows| {
            let mut own = older.remove(part.id()).unwrap_or_default();
            own.sort_unstable();
            while let Some((_, name)) = own.pop_if(|(count, _)| count.0 <= 2 * rows.len() as u64) {
                read(&table.folder, &name, &mut rows)?;
                removed.insert(name);
            }
            rows.sort_unstable();
            change.added.push(write(&table.folder, part, &rows)?);
            write_if_full(draft, &mut change)
        })?;

        let targets: HashMap<&str, &Part> = index.parts().map(|part| (part.id(), part)).collect();
        for (manifest, entries) in manifests {
            let is_removed = |entry: &ManifestEntry| removed.contains(&name_in("data", entry.file_path()));
            if !is_small(&manifest) && !entries.iter().any(is_removed) {
                draft.delete_manifests.push(manifest);
                continue;
            }
            for entry in entries {
                if is_removed(&entry) {
                    change.removed.push(entry);
                } else {
                    // The parser of manifests drops the bounds of `file_path`, which is no field of the table.
                    let name = name_in("data", entry.file_path());
                    let part = targets.get(target_of(&name)).ok_or_else(|| damaged(&name))?;
                    let data_file =
                        described(&table.folder, part, name, entry.record_count(), entry.file_size_in_bytes())?;
                    change.kept.push(ManifestEntry { data_file, ..entry });
                }
                write_if_full(draft, &mut change)?;
            }
        }
        self.index = Some(index);
        draft.write_delete_manifest(change)
    }
}

fn write_if_full(draft: &mut Draft<'_>, change: &mut Change) -> Result<()> {
    if change.file_count() < MANIFEST_FILES_MAX { Ok(()) } else { draft.write_delete_manifest(std::mem::take(change)) }
}

/// The [`Part::id`] of the data file.
fn target_of(name: &str) -> &str {
    name.split('-').nth(1).unwrap_or_default()
}

fn damaged(name: &str) -> TableError {
    TableError::Lasting(format!("the table's file {name} is damaged"))
}

fn read(folder: &Folder, name: &str, rows: &mut Vec<i64>) -> Result<()> {
    for batch in parts::batches(folder, name, &["pos"])? {
        let batch = batch?;
        let positions = batch.columns().first().and_then(|column| column.as_primitive_opt::<Int64Type>());
        rows.extend_from_slice(positions.ok_or_else(|| damaged(name))?.values());
    }
    Ok(())
}

fn write(folder: &Folder, part: &Part, rows: &[i64]) -> Result<DataFile> {
    let field = |name: &str, kind, id: i32| {
        Field::new(name, kind, false).with_metadata([(PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string())].into())
    };
    let fields = vec![field("file_path", DataType::Utf8, PATH_ID), field("pos", DataType::Int64, POSITION_ID)];
    let schema = Arc::new(Schema::new(fields));
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_column_dictionary_enabled("pos".into(), false)
        .set_column_encoding("pos".into(), Encoding::DELTA_BINARY_PACKED);
    let mut parquet = ArrowWriter::try_new(Vec::new(), schema.clone(), Some(properties.build()))?;
    let url = folder.url_of(&part.name);
    for rows in rows.chunks(BATCH_ROWS) {
        let paths = StringArray::from_iter_values(std::iter::repeat_n(&url, rows.len()));
        let positions = Int64Array::from(rows.to_vec());
        parquet.write(&RecordBatch::try_new(schema.clone(), vec![Arc::new(paths), Arc::new(positions)])?)?;
    }
    let bytes = parquet.into_inner()?;
    let name = format!("data/deletes-{}-{}.parquet", part.id(), Uuid::new_v4().simple());
    let file = described(folder, part, name.clone(), rows.len() as u64, bytes.len() as u64)?;
    folder.write(&name, bytes.into())?;
    Ok(file)
}

/// Equal bounds tell readers the one data file that needs this file.
fn described(folder: &Folder, part: &Part, name: String, rows: u64, bytes: u64) -> Result<DataFile> {
    let bounds = HashMap::from([(PATH_ID, Datum::string(folder.url_of(&part.name)))]);
    let mut file = parts::described(folder, &Part { name, ..*part }, rows, bytes);
    Ok(file.content(DataContentType::PositionDeletes).lower_bounds(bounds.clone()).upper_bounds(bounds).build()?)
}
