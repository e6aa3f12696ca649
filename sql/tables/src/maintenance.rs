// SPDX-License-Identifier: Apache-2.0
//! A table's maintenance: merging small files and manifests, and deleting files that no reader can need.
//!
//! Invariants:
//! - A merge is one `replace` snapshot with the same rows and offsets, and deletes nothing.
//! - The sweep keeps all files of every version that was the newest one during the last day.
//!
//! Must not know: when maintenance runs.

use crate::deletes::Deletes;
use crate::draft::{Change, Draft};
use crate::error::Result;
use crate::layout::Layout;
use crate::parts::{self, Part};
use crate::table::{HINT, Table, name_in, version_name, version_of};
use iceberg::spec::{ManifestEntry, ManifestFile, Operation};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, SystemTime};
use topics::Broker;

/// A merge joins so many files of one size class, and so many small manifests.
const FAN_IN: usize = 8;
/// A manifest with half as many files is left alone until one of its files is merged.
pub const MANIFEST_FILES_MAX: usize = 512;
/// One merge considers so many small files. Later merges take the rest.
const CANDIDATES_MAX: usize = 100_000;
/// One merge rewrites about so many buffers, because new records wait meanwhile.
const BUFFERS_MAX: u64 = 4;
/// Between the hourly runs, a purge waits for this many superseded rows in a file.
const PURGED_ROWS_MIN: u32 = 1024;
/// One sweep deletes so many files. Later sweeps take the rest.
const DELETIONS_MAX: usize = 100_000;
const READER_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The files that a merge looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The files of small manifests, once enough such manifests exist.
    Recent,
    /// All files. The small files of each day before this one, in days since 1970, become one file.
    All { today: i32 },
}

/// Returns the next version, or `None` if nothing is worth merging.
pub fn merge(table: &Table, reach: Reach, buffer_bytes_max: u64, deletes: &mut Deletes) -> Result<Option<Table>> {
    let layout = Layout::of(table)?;
    let mut draft = Draft::new(table, &layout)?;
    let has_many = draft.manifests.iter().filter(|manifest| is_small(manifest)).count() >= FAN_IN;
    if reach == Reach::Recent && !has_many {
        return Ok(None);
    }
    let mut candidates = Vec::new();
    for (index, manifest) in draft.manifests.iter().enumerate() {
        if candidates.len() < CANDIDATES_MAX && (reach != Reach::Recent || is_small(manifest)) {
            for entry in table.entries(manifest)? {
                let part = Part::of(&entry.data_file)?;
                if part.record_bytes * (FAN_IN as u64) < buffer_bytes_max {
                    candidates.push((part, index));
                }
            }
        }
    }
    let groups = groups(candidates, reach, buffer_bytes_max);
    if groups.is_empty() && !has_many {
        return Ok(None);
    }

    let mut change = Change::default();
    let mut merged = HashSet::new();
    let mut touched = BTreeSet::new();
    for group in groups {
        let (parts, manifests): (Vec<Part>, Vec<usize>) = group.into_iter().unzip();
        change.added.push(parts::join(
            &table.folder,
            &Layout::numbered(table, parts[0].layout)?,
            parts[0].day,
            &parts,
        )?);
        touched.extend(manifests);
        merged.extend(parts.into_iter().map(|part| part.name));
    }
    for (index, manifest) in std::mem::take(&mut draft.manifests).into_iter().enumerate() {
        if !is_small(&manifest) && !touched.contains(&index) {
            draft.manifests.push(manifest);
            continue;
        }
        for entry in table.entries(&manifest)? {
            let is_merged = merged.contains(&name_in("data", entry.file_path()));
            if is_merged { &mut change.removed } else { &mut change.kept }.push(entry);
            if change.kept.len() + change.removed.len() >= MANIFEST_FILES_MAX {
                draft.write_manifest(std::mem::take(&mut change))?;
            }
        }
    }
    draft.write_manifest(change)?;
    draft.commit(Operation::Replace, deletes).map(Some)
}

/// Rewrites the files that are mostly superseded, without those rows. A purge thus copies fewer rows than it removes.
/// Each key's last record stays, even a deletion: without it, an older row in another file would count again.
pub fn purge(
    broker: &Broker,
    table: &Table,
    reach: Reach,
    buffer_bytes_max: u64,
    deletes: &mut Deletes,
) -> Result<Option<Table>> {
    let Some(index) = deletes.index() else { return Ok(None) };
    let layout = Layout::of(table)?;
    let mut draft = Draft::new(table, &layout)?;
    let mut replacements = BTreeMap::new();
    let mut total_bytes = 0;
    while total_bytes < BUFFERS_MAX * buffer_bytes_max
        && replacements.len() < MANIFEST_FILES_MAX
        && let Some((part, rows)) = index.take_superseded(if reach == Reach::Recent { PURGED_ROWS_MIN } else { 1 })?
    {
        let records = parts::read(&table.folder, &part, &rows)?;
        total_bytes += part.record_bytes;
        draft.position.purged_records += rows.len() as u64;
        replacements.insert(part.name, parts::write(broker, &table.folder, &layout, records)?);
    }
    if replacements.is_empty() {
        return Ok(None);
    }
    for manifest in std::mem::take(&mut draft.manifests) {
        let mut change = Change::default();
        for entry in table.entries(&manifest)? {
            if let Some(files) = replacements.remove(&name_in("data", entry.file_path())) {
                change.added.extend(files);
                change.removed.push(entry);
            } else {
                change.kept.push(entry);
            }
        }
        if change.removed.is_empty() {
            draft.manifests.push(manifest);
        } else {
            draft.write_manifest(change)?;
        }
    }
    draft.commit(Operation::Replace, deletes).map(Some)
}

/// Decodes every file of the draft's base again, and replaces these manifests of the draft.
pub fn rewrite(broker: &Broker, draft: &mut Draft<'_>) -> Result<()> {
    for manifest in std::mem::take(&mut draft.manifests) {
        let mut change = Change { removed: draft.base.entries(&manifest)?, ..Change::default() };
        for entry in &change.removed {
            let records = parts::read(&draft.base.folder, &Part::of(&entry.data_file)?, &[])?;
            change.added.extend(parts::write(broker, &draft.base.folder, draft.layout, records)?);
        }
        draft.write_manifest(change)?;
    }
    Ok(())
}

/// Writes the folder's present URL into the metadata, after somebody has moved or copied the folder.
pub fn relocate(table: &Table, deletes: &mut Deletes) -> Result<Table> {
    let layout = Layout::of(table)?;
    let mut draft = Draft::new(table, &layout)?;
    for manifest in std::mem::take(&mut draft.manifests) {
        let moved = |entry: ManifestEntry| {
            Ok(ManifestEntry { data_file: parts::moved(&entry.data_file, &table.folder)?, ..entry })
        };
        let kept = table.entries(&manifest)?.into_iter().map(moved).collect::<Result<_>>()?;
        draft.write_manifest(Change { kept, ..Change::default() })?;
    }
    draft.commit(Operation::Replace, deletes)
}

/// Deletes the versions before the one that was the newest a day ago, and the older files that this version lacks.
///
/// A later version names only files of that version, and files written after that version. A writer with an earlier
/// base cannot commit any more. So the sweep needs no lock.
pub fn sweep(table: &Table, now: SystemTime) -> Result<()> {
    let folder = &table.folder;
    let day_ago = now - READER_TIME_MAX;
    let mut versions = BTreeMap::new();
    folder
        .list("metadata", &mut |name, written| versions.extend(version_of(&name).map(|version| (version, written))))?;
    let Some((&oldest, &since)) = versions.iter().rfind(|(_, written)| **written < day_ago) else { return Ok(()) };
    let mut needed = HashSet::from([HINT.to_owned()]);
    // The given version counts too, in case the store's clock has jumped back.
    for kept in [&Table::at(folder, oldest)?, table] {
        for snapshot in kept.metadata.snapshots() {
            if !needed.insert(name_in("metadata", snapshot.manifest_list())) {
                continue;
            }
            for manifest in kept.manifests_of(snapshot)? {
                if needed.insert(name_in("metadata", &manifest.manifest_path)) {
                    needed.extend(kept.entries(&manifest)?.iter().map(|entry| name_in("data", entry.file_path())));
                }
            }
        }
    }
    // A commit relies on the ascending order.
    for (version, _) in versions.range(..oldest) {
        folder.delete(&version_name(*version))?;
    }
    let mut unused = Vec::new();
    for subfolder in ["metadata", "data"] {
        folder.list(subfolder, &mut |name, written| {
            if written < since && version_of(&name).is_none() && !needed.contains(&name) && unused.len() < DELETIONS_MAX
            {
                unused.push(name);
            }
        })?;
    }
    unused.iter().try_for_each(|name| folder.delete(name))
}

pub fn is_small(manifest: &ManifestFile) -> bool {
    let count = manifest.added_files_count.unwrap_or(0) + manifest.existing_files_count.unwrap_or(0);
    (count as usize) < MANIFEST_FILES_MAX / 2
}

/// Chooses groups that each fit one buffer. A record is rewritten once for each size class, and so a few times in all.
fn groups(candidates: Vec<(Part, usize)>, reach: Reach, buffer_bytes_max: u64) -> Vec<Vec<(Part, usize)>> {
    let mut classes = BTreeMap::<_, Vec<_>>::new();
    for (part, manifest) in candidates {
        let is_past = matches!(reach, Reach::All { today } if part.day < Some(today));
        let size_class = (!is_past).then(|| (part.record_bytes >> 14).max(1).ilog(FAN_IN as u64));
        classes.entry((part.day, part.layout, size_class)).or_default().push((part, manifest));
    }
    let mut groups = Vec::new();
    let mut total_bytes = 0;
    for ((_, _, size_class), files) in classes {
        let files_min = if size_class.is_some() { FAN_IN } else { 2 };
        let mut files = files.into_iter().peekable();
        while files.len() >= files_min
            && groups.len() < MANIFEST_FILES_MAX
            && total_bytes < BUFFERS_MAX * buffer_bytes_max
        {
            let mut group = Vec::new();
            let mut bytes = 0;
            while let Some(file) = files.next_if(|(part, _)| bytes + part.record_bytes <= buffer_bytes_max) {
                bytes += file.0.record_bytes;
                group.push(file);
            }
            total_bytes += bytes;
            groups.push(group);
        }
    }
    groups
}
