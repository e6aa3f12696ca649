// SPDX-License-Identifier: Apache-2.0
//! The token with which the command line administers the node on the node's own machine.
//!
//! Owns: the file `operator.token` in the data directory: the HTTP address, a space, the token.
//! Each start makes a new token, so a backup holds no lasting secret.

use crate::private_file;
use std::net::SocketAddr;
use std::path::Path;

const FILE: &str = "operator.token";

/// Writes the file. `http` is the address at which this machine reaches the node.
///
/// A full disk must not stop the start, so a failure only causes a warning.
pub fn publish(data_dir: &Path, http: SocketAddr, token: &str) {
    let line = format!("{http} {token}\n");
    if let Err(error) = private_file::write(&data_dir.join(FILE), &line, false) {
        tracing::warn!(%error, "cannot write {FILE}: the command line needs --login");
    }
}

/// Returns the node's HTTP address and the token, if the caller may read the file.
pub fn read(data_dir: &Path) -> Option<(SocketAddr, String)> {
    let line = std::fs::read_to_string(data_dir.join(FILE)).ok()?;
    let (address, token) = line.trim_end().split_once(' ')?;
    Some((address.parse().ok()?, token.to_owned()))
}
