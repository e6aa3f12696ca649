// SPDX-License-Identifier: Apache-2.0
//! One version of a table, and the step to the next version.
//!
//! ```text
//! metadata/version-hint.text      N, or a smaller number after a crash
//! metadata/vN.metadata.json       written with put-if-absent: this write is the commit
//! metadata/*.avro                 manifest lists and manifests
//! data/*.parquet                  see parts.rs and deletes.rs
//! ```
//! Invariants:
//! - Version N + 1 is built from version N alone, and never applied to a later one. So a commit starts at the table's
//!   offsets, which each snapshot's summary holds.
//! - A path in the metadata counts only with its last name, so no read or delete leaves the folder.
//!
//! Must not know: topics, or the contents of a data file. Source: Apache Iceberg's table specification, version 2.

use crate::draft::TOTAL_RECORDS;
use crate::error::{Result, TableError};
use crate::folder::Folder;
use bytes::Bytes;
use iceberg::spec::{
    FormatVersion, Manifest, ManifestContentType, ManifestEntry, ManifestFile, ManifestList, Snapshot, TableMetadata,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

pub const HINT: &str = "metadata/version-hint.text";
/// The key of a snapshot's summary that holds its [`Position`] as JSON.
pub const POSITION: &str = "polylog.position";

/// The part of its topic that a snapshot holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    /// For each partition, the first offset that the table lacks.
    pub next_offsets: BTreeMap<i32, i64>,
    /// The offsets that retention removed before the job read them.
    pub missed_offsets: u64,
    /// For each partition, the offset from which the table has missed no record.
    pub complete_from: BTreeMap<i32, i64>,
    /// The job has read every tombstone that is older than this time.
    pub caught_up_at_ms: Option<i64>,
    /// The superseded records that have left the files.
    pub purged_records: u64,
    /// The rows with an `_error`.
    pub bad_records: u64,
}

/// One version of a table. Version 0 is not written yet.
#[derive(Clone, Debug)]
pub struct Table {
    pub folder: Folder,
    pub version: u64,
    pub metadata: TableMetadata,
    text: Bytes,
}

impl Table {
    pub(crate) fn unwritten(folder: Folder, metadata: TableMetadata) -> Table {
        Table { folder, version: 0, metadata, text: Bytes::new() }
    }

    /// Finds the newest version from the hint, with few requests. Returns `None` if the folder has no table.
    pub fn by_hint(folder: &Folder) -> Result<Option<Table>> {
        let mut newest = None;
        for version in hint(folder)?.unwrap_or(1).. {
            let Some(text) = folder.find(&version_name(version))? else { break };
            newest = Some((version, text));
        }
        match newest {
            Some((version, text)) => Table::parse(folder, version, text).map(Some),
            None => Table::by_listing(folder),
        }
    }

    /// Finds the newest version without trust in the hint. Returns `None` if the folder has no table.
    pub fn by_listing(folder: &Folder) -> Result<Option<Table>> {
        newest_version(folder)?.map(|version| Table::at(folder, version)).transpose()
    }

    pub(crate) fn at(folder: &Folder, version: u64) -> Result<Table> {
        Table::parse(folder, version, folder.read(&version_name(version))?)
    }

    fn parse(folder: &Folder, version: u64, text: Bytes) -> Result<Table> {
        let metadata = serde_json::from_slice(&text).map_err(|why| {
            TableError::Lasting(format!("the file {} is damaged: {why}", folder.url_of(&version_name(version))))
        })?;
        Ok(Table { folder: folder.clone(), version, metadata, text })
    }

    /// # Errors
    /// Another program has written the current snapshot.
    pub fn position(&self) -> Result<Position> {
        if self.metadata.current_snapshot().is_none() {
            return Ok(Position::default());
        }
        let mut position: Position =
            self.summary(POSITION).and_then(|text| serde_json::from_str(text).ok()).ok_or_else(|| {
                let url = self.folder.url();
                TableError::Lasting(format!("another program has written to {url}, so the table's offsets are unknown"))
            })?;
        // Version 0.2.0 did not store where its gaps are. Only a row for each offset proves that there is none.
        let is_complete = position.next_offsets.values().sum::<i64>() as u64 == self.total(TOTAL_RECORDS);
        for (partition, next) in &position.next_offsets {
            position.complete_from.entry(*partition).or_insert(if is_complete { 0 } else { *next });
        }
        Ok(position)
    }

    /// A number of the current snapshot's summary, such as `total-records`. An absent number is 0.
    pub fn total(&self, key: &str) -> u64 {
        self.summary(key).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    fn summary(&self, key: &str) -> Option<&String> {
        self.metadata.current_snapshot()?.summary().additional_properties.get(key)
    }

    /// The manifests of the current snapshot's data files.
    pub fn manifests(&self) -> Result<Vec<ManifestFile>> {
        Ok(self.all_manifests()?.into_iter().filter(|it| it.content == ManifestContentType::Data).collect())
    }

    /// The manifests of the current snapshot's data files and delete files.
    pub fn all_manifests(&self) -> Result<Vec<ManifestFile>> {
        self.metadata.current_snapshot().map_or(Ok(Vec::new()), |snapshot| self.manifests_of(snapshot))
    }

    pub(crate) fn manifests_of(&self, snapshot: &Snapshot) -> Result<Vec<ManifestFile>> {
        let bytes = self.folder.read(&name_in("metadata", snapshot.manifest_list()))?;
        Ok(ManifestList::parse_with_version(&bytes, FormatVersion::V2)?.consume_entries().into_iter().collect())
    }

    /// The live files of a manifest, each with its snapshot and its sequence numbers.
    pub fn entries(&self, manifest: &ManifestFile) -> Result<Vec<ManifestEntry>> {
        let bytes = self.folder.read(&name_in("metadata", &manifest.manifest_path))?;
        let (entries, _) = Manifest::parse_avro(&bytes)?.into_parts();
        let inherit = |entry: ManifestEntry| ManifestEntry {
            snapshot_id: entry.snapshot_id.or(Some(manifest.added_snapshot_id)),
            sequence_number: entry.sequence_number.or(Some(manifest.sequence_number)),
            file_sequence_number: entry.file_sequence_number.or(Some(manifest.sequence_number)),
            ..entry
        };
        Ok(entries.into_iter().filter(|entry| entry.is_alive()).map(Arc::unwrap_or_clone).map(inherit).collect())
    }

    pub(crate) fn metadata_url(&self) -> Option<String> {
        (self.version > 0).then(|| self.folder.url_of(&version_name(self.version)))
    }

    /// Writes the next version.
    ///
    /// # Errors
    /// `Overtaken` unless this version is the newest.
    pub(crate) fn commit(&self, metadata: TableMetadata) -> Result<Table> {
        let version = self.version + 1;
        let text = Bytes::from(serde_json::to_vec(&metadata)?);
        let name = version_name(version);
        self.check_kept()?;
        // A repeated request can meet its own first attempt.
        if !self.folder.create(&name, text.clone())? && self.folder.find(&name)?.as_ref() != Some(&text) {
            return Err(TableError::Overtaken);
        }
        self.check_kept()?;
        let next = Table { folder: self.folder.clone(), version, metadata, text };
        next.write_hint()?;
        Ok(next)
    }

    /// Makes the hint name this version.
    ///
    /// # Errors
    /// `Overtaken` unless this version is the newest.
    pub(crate) fn mend_hint(&self) -> Result<()> {
        self.check_kept()?;
        if self.folder.find(&version_name(self.version + 1))?.is_some() {
            return Err(TableError::Overtaken);
        }
        if hint(&self.folder)? == Some(self.version) { Ok(()) } else { self.write_hint() }
    }

    fn write_hint(&self) -> Result<()> {
        self.folder.write(HINT, self.version.to_string().into())
    }

    /// The sweep frees the names of old versions, so put-if-absent alone would admit a writer that slept for a day.
    /// The sweep deletes in ascending order: while this version exists, the next name was never freed.
    fn check_kept(&self) -> Result<()> {
        let is_kept = match self.version {
            0 => newest_version(&self.folder)?.is_none_or(|newest| newest == 1),
            version => self.folder.find(&version_name(version))?.as_ref() == Some(&self.text),
        };
        if is_kept { Ok(()) } else { Err(TableError::Overtaken) }
    }
}

/// The name in the folder of the file that a URL of the metadata means.
pub fn name_in(subfolder: &str, url: &str) -> String {
    format!("{subfolder}/{}", url.rsplit('/').next().unwrap_or_default())
}

pub fn version_name(version: u64) -> String {
    format!("metadata/v{version}.metadata.json")
}

pub fn version_of(name: &str) -> Option<u64> {
    name.strip_prefix("metadata/v")?.strip_suffix(".metadata.json")?.parse().ok()
}

fn newest_version(folder: &Folder) -> Result<Option<u64>> {
    let mut newest = None;
    folder.list("metadata", &mut |name, _| newest = newest.max(version_of(&name)))?;
    Ok(newest)
}

fn hint(folder: &Folder) -> Result<Option<u64>> {
    let number = |text: Bytes| String::from_utf8_lossy(&text).trim().parse::<u32>().ok();
    Ok(folder.find(HINT)?.and_then(number).map(u64::from))
}
