// SPDX-License-Identifier: Apache-2.0
//! Writes a file that only the broker's own system user can read.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Replaces `path` atomically. If `is_durable`, the new file also survives a power cut.
pub fn write(path: &Path, content: impl AsRef<[u8]>, is_durable: bool) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let draft = path.with_extension("new");
    // A leftover draft could have wider permissions.
    if draft.exists() {
        fs::remove_file(&draft)?;
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
    file.write_all(content.as_ref())?;
    if is_durable {
        file.sync_all()?;
    }
    fs::rename(&draft, &path)?;
    path.parent().filter(|_| is_durable).map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}
