// SPDX-License-Identifier: Apache-2.0
//! The library below `bench` and `torture`: raw clients, and the real broker as a child process.
//!
//! Owns: everything that both programs need.
//! Must not know: the broker's internals. The rig sees only sockets, files and `/proc`.
//!
//! - `kafka`, `amqp`, `rocketmq`, `mqtt` and `http` are clients. They share no code with the heads, so a mistake in a
//!   head cannot hide itself.
//! - `samples` has a request for every verb of every protocol.
//! - `broker` starts and stops the program under test, and `process` reads its statistics.
//! - `bucket` runs several nodes on one MinIO.
//! - `report` writes results to files and pages.

pub mod amqp;
pub mod broker;
pub mod bucket;
pub mod http;
pub mod kafka;
pub mod mqtt;
pub mod process;
pub mod report;
pub mod rocketmq;
pub mod samples;

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

/// The current time as a record timestamp. A broker may expire records whose timestamps are old.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The workspace that contains the current directory.
///
/// # Errors
/// The current directory lies outside the repository.
pub fn workspace_root() -> Result<PathBuf, String> {
    let here = std::env::current_dir().map_err(|error| error.to_string())?;
    here.ancestors()
        .find(|folder| folder.join("crates").join("rig").is_dir())
        .map(PathBuf::from)
        .ok_or_else(|| "run the program inside the repository".to_owned())
}
