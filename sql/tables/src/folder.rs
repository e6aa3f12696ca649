// SPDX-License-Identifier: Apache-2.0
//! One table's files, in a directory or below a prefix of a bucket. Every call blocks.
//!
//! Invariant: a file is whole and durable when its write returns, and no reader sees a part of a file.
//! Must not know: Iceberg, or the meaning of a name.

use crate::error::{Result, TableError};
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};
use tokio::runtime::{Builder, Runtime};
use uuid::Uuid;

/// A request fails after this time. A job then starts again, and a query reports the failure.
const RETRY_TIME_MAX: Duration = Duration::from_secs(15);
/// Long enough for a file of 128 MB at 0.5 MB a second.
const REQUEST_TIME_MAX: &str = "300s";

/// Tables leave a tenth of a disk free, up to this size, because the broker may share the disk. A job waits there.
const SPARED_BYTES_MAX: u64 = 1 << 30;

static REQUESTS: LazyLock<io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).thread_name("bucket").enable_all().build());

/// Names are relative, such as `metadata/v1.metadata.json`.
#[derive(Clone, Debug)]
pub struct Folder {
    url: String,
    place: FolderStore,
}

#[derive(Clone, Debug)]
enum FolderStore {
    Directory(PathBuf),
    Bucket(Arc<dyn ObjectStore>),
}

impl Folder {
    /// Touches no file. A bucket's endpoint, region and credentials come from the `AWS_` variables.
    ///
    /// # Errors
    /// `url` is neither `file:///…` nor `s3://NAME/PREFIX`.
    pub fn open(url: &str) -> Result<Folder> {
        let place = if let Some(path) = url.strip_prefix("file://") {
            FolderStore::Directory(path.into())
        } else if let Some((bucket, prefix)) = url.strip_prefix("s3://").and_then(|path| path.split_once('/')) {
            FolderStore::Bucket(Arc::new(PrefixStore::new(client(bucket).build()?, prefix)))
        } else {
            return Err(TableError::Lasting(format!("the location {url:?} is neither a folder nor a bucket")));
        };
        Ok(Folder { url: url.to_owned(), place })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn url_of(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    /// The same files for DataFusion. The directory must exist.
    pub fn store(&self) -> Result<Arc<dyn ObjectStore>> {
        Ok(match &self.place {
            FolderStore::Directory(root) => Arc::new(LocalFileSystem::new_with_prefix(root)?),
            FolderStore::Bucket(store) => store.clone(),
        })
    }

    /// Returns `None` for a missing file.
    pub fn find(&self, name: &str) -> Result<Option<Bytes>> {
        match &self.place {
            FolderStore::Directory(root) => {
                Ok(self.about(name, unless_missing(fs::read(root.join(name))))?.map(Bytes::from))
            }
            FolderStore::Bucket(store) => match wait(async { store.get(&name.into()).await?.bytes().await })? {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => Ok(Some(found?)),
            },
        }
    }

    /// Reads a file that must exist.
    pub fn read(&self, name: &str) -> Result<Bytes> {
        self.find(name)?.ok_or_else(|| TableError::Passing(format!("the file {} is missing", self.url_of(name))))
    }

    /// Writes a file, and replaces an older one.
    pub fn write(&self, name: &str, bytes: Bytes) -> Result<()> {
        self.put(name, bytes, PutMode::Overwrite).map(drop)
    }

    /// Writes a file unless the name is taken, and returns whether the name was free.
    pub fn create(&self, name: &str, bytes: Bytes) -> Result<bool> {
        self.put(name, bytes, PutMode::Create)
    }

    /// Succeeds for a missing file too.
    pub fn delete(&self, name: &str) -> Result<()> {
        match &self.place {
            FolderStore::Directory(root) => {
                self.about(name, unless_missing(fs::remove_file(root.join(name)))).map(drop)
            }
            FolderStore::Bucket(store) => match wait(store.delete(&name.into()))? {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                deleted => Ok(deleted?),
            },
        }
    }

    /// Passes the name and the time of writing of each file in a subfolder, in any order.
    pub fn list(&self, subfolder: &str, visit: &mut dyn FnMut(String, SystemTime)) -> Result<()> {
        match &self.place {
            FolderStore::Directory(root) => {
                let entries = self.about(subfolder, unless_missing(fs::read_dir(root.join(subfolder))))?;
                for entry in entries.into_iter().flatten() {
                    let entry = entry?;
                    if let Some(details) = unless_missing(entry.metadata())?.filter(fs::Metadata::is_file) {
                        visit(format!("{subfolder}/{}", entry.file_name().display()), details.modified()?);
                    }
                }
            }
            FolderStore::Bucket(store) => {
                let mut objects = store.list(Some(&subfolder.into()));
                while let Some(object) = wait(objects.try_next())?? {
                    visit(object.location.to_string(), object.last_modified.into());
                }
            }
        }
        Ok(())
    }

    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<bool> {
        match &self.place {
            FolderStore::Directory(root) => self.about(name, put_file(&root.join(name), &bytes, &mode)),
            FolderStore::Bucket(store) => match wait(store.put_opts(&name.into(), bytes.into(), mode.into()))? {
                Ok(_) => Ok(true),
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(error.into()),
            },
        }
    }

    fn about<T>(&self, name: &str, outcome: io::Result<T>) -> Result<T> {
        outcome.map_err(|error| TableError::Passing(format!("{}: {error}", self.url_of(name))))
    }
}

fn client(bucket: &str) -> AmazonS3Builder {
    let mut builder =
        AmazonS3Builder::new().with_config(Key::Client(object_store::ClientConfigKey::Timeout), REQUEST_TIME_MAX);
    for (name, value) in std::env::vars_os() {
        let key =
            name.to_str().filter(|name| name.starts_with("AWS_")).and_then(|name| name.to_lowercase().parse().ok());
        // As in the broker, an empty variable counts as unset.
        if let Some((key, value)) = key.zip(value.to_str().filter(|value| !value.is_empty())) {
            builder = builder.with_config(key, value);
        }
    }
    let endpoint = [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    let retry = RetryConfig { backoff: BackoffConfig::default(), max_retries: 5, retry_timeout: RETRY_TIME_MAX };
    builder
        .with_allow_http(endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")))
        .with_bucket_name(bucket)
        .with_retry(retry)
}

fn wait<T>(request: impl Future<Output = T>) -> Result<T> {
    Ok(REQUESTS.as_ref()?.block_on(request))
}

fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// The free space of the directory's disk, without the part that belongs to messages.
///
/// # Errors
/// The directory is missing or closed.
pub fn usable_bytes(directory: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(directory)?;
    let spared_bytes = SPARED_BYTES_MAX.min(disk.f_blocks * disk.f_frsize / 10);
    Ok((disk.f_bavail * disk.f_frsize).saturating_sub(spared_bytes))
}

fn put_file(path: &Path, bytes: &[u8], mode: &PutMode) -> io::Result<bool> {
    let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
    make_directory(directory)?;
    if usable_bytes(directory)? < bytes.len() as u64 {
        return Err(io::Error::new(
            ErrorKind::StorageFull,
            "the disk is nearly full, and its rest belongs to messages",
        ));
    }
    let draft = directory.join(format!("{}.tmp", Uuid::new_v4()));
    let named = File::create_new(&draft).and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()?;
        // A link fails if the name is taken, and a rename does not.
        if *mode == PutMode::Create { fs::hard_link(&draft, path) } else { fs::rename(&draft, path) }
    });
    unless_missing(fs::remove_file(&draft))?;
    File::open(directory)?.sync_all()?;
    match named {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        named => named.map(|()| true),
    }
}

/// Creates a directory with its parents, so that they survive a power cut.
///
/// # Errors
/// The file system refuses.
pub fn make_directory(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.is_dir()) else { return Ok(()) };
    make_directory(parent)?;
    fs::create_dir_all(directory)?;
    File::open(parent)?.sync_all()
}
