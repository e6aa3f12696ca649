// SPDX-License-Identifier: Apache-2.0
//! The values of the setting `storage`.

use contract::settings::{FromValue, Value};
use std::fmt;

/// The place of a node's log, segments and checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageMode {
    /// Everything lies on the disk.
    Local,
    /// The log lies on the disk, and a bucket holds old segments and a backup.
    Tiered,
    /// Everything lies in a bucket, which any number of nodes share.
    Bucket,
    /// Everything lies on the disks of three or five nodes, which together act as a bucket.
    Replicated,
    /// Nothing outlasts the process.
    Memory,
}

impl StorageMode {
    const ALL: [StorageMode; 5] =
        [StorageMode::Local, StorageMode::Tiered, StorageMode::Bucket, StorageMode::Replicated, StorageMode::Memory];
    /// The names in the order of the variants.
    pub const NAMES: &[&str] = &["local", "tiered", "bucket", "replicated", "memory"];

    /// The name in settings and in the APIs.
    pub fn name(self) -> &'static str {
        StorageMode::NAMES[self as usize]
    }

    /// True if the mode needs `bucket.url`.
    pub fn uses_bucket(self) -> bool {
        matches!(self, StorageMode::Tiered | StorageMode::Bucket)
    }

    /// True if the node keeps files in `data_dir`.
    pub fn uses_directory(self) -> bool {
        self != StorageMode::Memory
    }
}

impl FromValue for StorageMode {
    fn from_value(value: Value) -> StorageMode {
        let name = String::from_value(value);
        StorageMode::ALL.into_iter().find(|mode| mode.name() == name).expect("the setting allows only these names")
    }
}

impl fmt::Display for StorageMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
