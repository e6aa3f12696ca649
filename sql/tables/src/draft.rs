// SPDX-License-Identifier: Apache-2.0
//! The next snapshot of a table: its manifests, its summary, and the expiry of old snapshots.
//!
//! Invariant: a draft writes each manifest at once and keeps only names, so a change of any size needs little memory.
//! Must not know: why files come or go, or their contents. Source: Apache Iceberg's table specification, version 2.

use crate::deletes::Deletes;
use crate::error::Result;
use crate::layout::Layout;
use crate::parts::Part;
use crate::table::{POSITION, Position, Table};
use futures::executor::block_on;
use iceberg::io::FileIO;
use iceberg::spec::{
    DataContentType, DataFile, MAIN_BRANCH, ManifestContentType, ManifestEntry, ManifestFile, ManifestListWriter,
    ManifestWriterBuilder, Operation, Snapshot, Summary,
};
use std::collections::{HashMap, HashSet};
use std::time::SystemTime;
use uuid::Uuid;

/// Every commit writes all snapshots again, at about 700 bytes each. Older snapshots expire.
const SNAPSHOTS_MAX: usize = 20;

pub const TOTAL_RECORDS: &str = "total-records";
pub const TOTAL_BYTES: &str = "total-files-size";
const TOTAL_FILES: &str = "total-data-files";

/// The contents of one manifest.
#[derive(Default)]
pub struct Change {
    pub kept: Vec<ManifestEntry>,
    pub removed: Vec<ManifestEntry>,
    pub added: Vec<DataFile>,
}

impl Change {
    pub fn file_count(&self) -> usize {
        self.kept.len() + self.removed.len() + self.added.len()
    }
}

#[derive(Default)]
struct Sum {
    files: u64,
    records: u64,
    bytes: u64,
    bad_records: u64,
    delete_files: u64,
    deletes: u64,
}

pub struct Draft<'a> {
    pub base: &'a Table,
    pub layout: &'a Layout,
    pub position: Position,
    /// Begins as the manifests of the base.
    pub manifests: Vec<ManifestFile>,
    pub delete_manifests: Vec<ManifestFile>,
    pub added_parts: Vec<Part>,
    /// The [`Part::id`] of each removed data file.
    pub removed_ids: HashSet<String>,
    snapshot_id: i64,
    added: Sum,
    removed: Sum,
}

impl<'a> Draft<'a> {
    pub fn new(base: &'a Table, layout: &'a Layout) -> Result<Draft<'a>> {
        let mut manifests = base.all_manifests()?;
        // A manifest of removed files alone matters only to the snapshot that removed them.
        manifests.retain(|manifest| manifest.has_added_files() || manifest.has_existing_files());
        let (manifests, delete_manifests) =
            manifests.into_iter().partition(|it| it.content == ManifestContentType::Data);
        let (high, low) = Uuid::new_v4().as_u64_pair();
        let snapshot_id = ((high ^ low) >> 1) as i64;
        let added = Sum::default();
        let removed = Sum::default();
        Ok(Draft {
            base,
            layout,
            position: base.position()?,
            manifests,
            delete_manifests,
            added_parts: Vec::new(),
            removed_ids: HashSet::new(),
            snapshot_id,
            added,
            removed,
        })
    }

    /// Adds a manifest, unless the change is empty. The caller takes the former manifests of these files away.
    pub fn write_manifest(&mut self, change: Change) -> Result<()> {
        for file in &change.added {
            self.added_parts.push(Part::of(file)?);
        }
        for entry in &change.removed {
            self.removed_ids.insert(Part::of(&entry.data_file)?.id().to_owned());
        }
        self.write(change, ManifestContentType::Data)
    }

    pub fn write_delete_manifest(&mut self, change: Change) -> Result<()> {
        self.write(change, ManifestContentType::Deletes)
    }

    fn write(&mut self, change: Change, content: ManifestContentType) -> Result<()> {
        if change.file_count() == 0 {
            return Ok(());
        }
        let name = format!("metadata/{}-m0.avro", Uuid::new_v4());
        let memory = FileIO::new_with_memory();
        let url = self.base.folder.url_of(&name);
        let spec = self.base.metadata.default_partition_spec().as_ref().clone();
        let output = memory.new_output(&url)?;
        let schema = self.layout.schema.clone();
        let builder = ManifestWriterBuilder::new(output, Some(self.snapshot_id), schema, spec);
        let (mut writer, manifests) = match content {
            ManifestContentType::Data => (builder.build_v2_data(), &mut self.manifests),
            ManifestContentType::Deletes => (builder.build_v2_deletes(), &mut self.delete_manifests),
        };
        for entry in change.kept {
            let snapshot_id = entry.snapshot_id.unwrap_or(0);
            let number = entry.sequence_number.unwrap_or(0);
            writer.add_existing_file(entry.data_file, snapshot_id, number, entry.file_sequence_number)?;
        }
        for entry in change.removed {
            self.removed.count(&entry.data_file)?;
            writer.add_delete_file(entry.data_file, entry.sequence_number.unwrap_or(0), entry.file_sequence_number)?;
        }
        for file in change.added {
            self.added.count(&file)?;
            writer.add_file(file, self.base.metadata.next_sequence_number())?;
        }
        manifests.push(block_on(writer.write_manifest_file())?);
        self.base.folder.write(&name, block_on(memory.new_input(&url)?.read())?)
    }

    /// # Errors
    /// `Overtaken` unless the base is still the newest version.
    pub fn commit(mut self, mut operation: Operation, deletes: &mut Deletes) -> Result<Table> {
        deletes.complete(&mut self)?;
        if operation == Operation::Append && self.added.delete_files > 0 {
            operation = Operation::Overwrite;
        }
        let metadata = &self.base.metadata;
        let folder = &self.base.folder;
        let parent = metadata.current_snapshot_id();
        let sequence_number = metadata.next_sequence_number();
        let name = format!("metadata/snap-{}-{}.avro", self.snapshot_id, Uuid::new_v4());
        let memory = FileIO::new_with_memory();
        let url = folder.url_of(&name);
        let output = block_on(memory.new_output(&url)?.writer())?;
        let mut list = ManifestListWriter::v2(output, self.snapshot_id, parent, sequence_number);
        list.add_manifests(self.manifests.drain(..).chain(self.delete_manifests.drain(..)))?;
        block_on(list.close())?;
        folder.write(&name, block_on(memory.new_input(&url)?.read())?)?;

        let bad_records = self.position.bad_records + self.added.bad_records;
        self.position.bad_records = bad_records.saturating_sub(self.removed.bad_records);
        let snapshot = Snapshot::builder()
            .with_snapshot_id(self.snapshot_id)
            .with_parent_snapshot_id(parent)
            .with_sequence_number(sequence_number)
            // The last writer's clock may be ahead, and readers refuse a log of snapshots that is out of order.
            .with_timestamp_ms(now_ms().max(metadata.last_updated_ms() + 1))
            .with_manifest_list(url)
            .with_summary(Summary { operation, additional_properties: self.summary()? })
            .with_schema_id(self.layout.schema.schema_id())
            .build();
        let mut snapshots: Vec<_> =
            metadata.snapshots().map(|old| (old.sequence_number(), old.snapshot_id())).collect();
        snapshots.sort_unstable();
        let expired: Vec<i64> = snapshots.iter().rev().skip(SNAPSHOTS_MAX - 1).map(|(_, id)| *id).collect();
        let next = metadata
            .clone()
            .into_builder(self.base.metadata_url())
            .set_location(folder.url().to_owned())
            .add_current_schema(self.layout.schema.as_ref().clone())?
            .set_properties(self.layout.properties()?)?
            .set_branch_snapshot(snapshot, MAIN_BRANCH)?
            .remove_snapshots(&expired)
            .build()?;
        self.base.commit(next.metadata)
    }

    fn summary(&self) -> Result<HashMap<String, String>> {
        let added = &self.added;
        let removed = &self.removed;
        let total = |key, added: u64, removed| (key, (self.base.total(key) + added).saturating_sub(removed));
        let changes = [
            ("added-data-files", added.files),
            ("added-records", added.records),
            ("added-files-size", added.bytes),
            ("deleted-data-files", removed.files),
            ("deleted-records", removed.records),
            ("added-delete-files", added.delete_files),
            ("added-position-deletes", added.deletes),
            ("removed-delete-files", removed.delete_files),
            ("removed-position-deletes", removed.deletes),
            ("removed-files-size", removed.bytes),
        ];
        let totals = [
            total(TOTAL_FILES, added.files, removed.files),
            total(TOTAL_RECORDS, added.records, removed.records),
            total(TOTAL_BYTES, added.bytes, removed.bytes),
            total("total-delete-files", added.delete_files, removed.delete_files),
            total("total-position-deletes", added.deletes, removed.deletes),
            ("total-equality-deletes", 0),
        ];
        let numbers = changes.into_iter().filter(|(_, number)| *number > 0).chain(totals);
        let mut summary: HashMap<_, _> = numbers.map(|(key, number)| (key.to_owned(), number.to_string())).collect();
        summary.insert(POSITION.to_owned(), serde_json::to_string(&self.position)?);
        Ok(summary)
    }
}

/// Milliseconds since 1970.
pub fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}

impl Sum {
    fn count(&mut self, file: &DataFile) -> Result<()> {
        self.bytes += file.file_size_in_bytes();
        if file.content_type() == DataContentType::Data {
            self.files += 1;
            self.records += file.record_count();
            self.bad_records += Part::of(file)?.bad_rows;
        } else {
            self.delete_files += 1;
            self.deletes += file.record_count();
        }
        Ok(())
    }
}
