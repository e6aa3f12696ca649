// SPDX-License-Identifier: Apache-2.0
//! A folder that behaves like a bucket: each key is a path, so any copying tool can move a backup between the two.
//!
//! Invariants: a file gets its name only when its bytes are durable. Only the owner can read the files.

use super::place::Objects;
use super::target::INSTANTS;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use storage::bucket::store::{Answer, Outcome, Request, StoreError, UploadStep};
use storage::disk::real::sync_ancestors;

/// The prefix of unfinished files, which the next backup removes.
pub(super) const PARTIAL: &str = "polylog-partial/";
/// No key has more parts. A listing names a deeper folder instead of its files.
const DEPTH_MAX: usize = 3;

pub struct Folder(pub PathBuf);

impl Objects for Folder {
    fn answer(&self, request: Request) -> Outcome {
        let key = request.key().to_owned();
        self.perform(request).map_err(|error| StoreError::Refused(format!("{key}: {error}")))
    }
}

impl Folder {
    fn perform(&self, request: Request) -> io::Result<Answer> {
        if matches!(request, Request::Create { .. } | Request::Delete { .. }) && request.key().starts_with(INSTANTS) {
            self.sync_names()?;
        }
        match request {
            Request::Create { key, parts } => self.publish(&self.begin(&parts)?, &key, Existing::Stays),
            Request::Overwrite { key, parts } => self.publish(&self.begin(&parts)?, &key, Existing::Goes),
            Request::Get { key, span } => {
                let Some(file) = found(File::open(self.0.join(key)))? else { return Ok(Answer::Missing) };
                let object_len = file.metadata()?.len();
                let range = span.within(object_len);
                let mut bytes = vec![0; (range.end - range.start) as usize];
                file.read_exact_at(&mut bytes, range.start)?;
                Ok(Answer::Object { bytes: bytes.into(), object_len })
            }
            Request::List { prefix, after } => {
                let mut listed = Vec::new();
                self.list(&prefix, &mut listed)?;
                listed.retain(|(key, _)| Some(key) > after.as_ref());
                listed.sort();
                Ok(Answer::Listed(listed))
            }
            Request::Delete { keys } => keys.iter().try_fold(Answer::Done, |_, key| self.remove(key)),
            Request::Upload { key, step } => match step {
                UploadStep::Begin => self.begin(&[]).map(Answer::Receipt),
                // The uploader sends the parts in order, and repeats none.
                UploadStep::Part { upload, index, parts } => {
                    self.append(&upload, &parts).map(|()| Answer::Receipt(index.to_string()))
                }
                UploadStep::Finish { upload, .. } => self.publish(&upload, &key, Existing::Goes),
                UploadStep::Abort { upload } => self.remove(&upload),
            },
        }
    }

    /// A backup that was killed leaves files whose names are not durable yet. The next instant may reuse those files,
    /// and a prune may delete an older instant on their word.
    fn sync_names(&self) -> io::Result<()> {
        let mut listed = Vec::new();
        self.list("", &mut listed)?;
        let folders: BTreeSet<&Path> = listed.iter().flat_map(|(key, _)| Path::new(key).ancestors().skip(1)).collect();
        folders.iter().try_for_each(|folder| File::open(self.0.join(folder))?.sync_all())?;
        Ok(sync_ancestors(&self.0)?)
    }

    /// Returns the key of a new unfinished file.
    fn begin(&self, parts: &[Bytes]) -> io::Result<String> {
        let partial = format!("{PARTIAL}{:016x}", secrets::random::seed());
        DirBuilder::new().recursive(true).mode(0o700).create(self.0.join(PARTIAL))?;
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(self.0.join(&partial))?;
        self.append(&partial, parts).map(|()| partial)
    }

    fn append(&self, partial: &str, parts: &[Bytes]) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).open(self.0.join(partial))?;
        // A full disk gets its space back.
        parts.iter().try_for_each(|part| file.write_all(part)).or_else(|error| self.remove(partial).and(Err(error)))
    }

    fn publish(&self, partial: &str, key: &str, existing: Existing) -> io::Result<Answer> {
        let from = self.0.join(partial);
        let to = self.0.join(key);
        File::open(&from)?.sync_all()?;
        DirBuilder::new().recursive(true).mode(0o700).create(to.parent().unwrap_or(&self.0))?;
        match (existing == Existing::Stays).then(|| fs::hard_link(&from, &to)) {
            Some(Ok(())) => fs::remove_file(&from)?,
            Some(Err(_)) if to.exists() => return self.remove(partial).map(|_| Answer::Taken),
            // Some file systems have no hard links.
            Some(Err(_)) | None => fs::rename(&from, &to)?,
        }
        for folder in Path::new(key).ancestors().skip(1) {
            File::open(self.0.join(folder))?.sync_all()?;
        }
        Ok(Answer::Done)
    }

    fn remove(&self, key: &str) -> io::Result<Answer> {
        found(fs::remove_file(self.0.join(key))).map(|_| Answer::Done)
    }

    fn list(&self, prefix: &str, listed: &mut Vec<(String, u64)>) -> io::Result<()> {
        for entry in found(fs::read_dir(self.0.join(prefix)))?.into_iter().flatten() {
            let entry = entry?;
            let key = format!("{prefix}{}", entry.file_name().to_string_lossy());
            match found(entry.metadata())? {
                // A new volume has `lost+found`.
                Some(_) if key == "lost+found" => {}
                Some(about) if about.is_dir() && key.split('/').count() < DEPTH_MAX => {
                    self.list(&format!("{key}/"), listed)?;
                }
                Some(about) => listed.push((key, about.len())),
                None => {}
            }
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Stays,
    Goes,
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(f)
    }
}
