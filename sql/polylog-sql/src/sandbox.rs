// SPDX-License-Identifier: Apache-2.0
//! The sandbox of a child: its environment, its files and its TCP ports.
//!
//! Owns: everything that a child may reach. Must not know: SQL, or the front's protocol.
//!
//! A child runs a user's statement under the broker's account. Without a sandbox, a bug in the SQL engine would give
//! that user the data directory with the operator's token, and the ports on which a local client is an administrator.
//!
//! Source: Linux's `landlock(7)`. Linux 5.13 restricts files, 6.2 their truncation, 6.7 TCP ports, and 6.12 signals and
//! abstract sockets. An older kernel enforces the part that it knows.

use landlock::{
    ABI, Access, AccessFs, AccessNet, CompatLevel, Compatible, NetPort, Ruleset, RulesetAttr, RulesetCreatedAttr,
    RulesetError, Scope, path_beneath_rules,
};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const NEWEST_ABI: ABI = ABI::V6;

/// The resolver with its libraries, the certificate authorities, and the number of usable processors. The list avoids
/// all of `/etc` and `/usr`, where operators keep keys and data.
const SYSTEM_PATHS: [&str; 20] = [
    "/etc/gai.conf",
    "/etc/host.conf",
    "/etc/hosts",
    "/etc/ld.so.cache",
    "/etc/nsswitch.conf",
    "/etc/resolv.conf",
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
    "/etc/ca-certificates",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
    "/usr/local/share/ca-certificates",
    "/usr/share/ca-certificates",
    "/proc/self",
    "/sys/fs/cgroup",
];

/// A variable `TABLES_AWS_…` reaches a child as `AWS_…`, in place of the broker's own credentials.
const TABLES_PREFIX: &str = "TABLES_";

/// The things that a child may reach beside [`SYSTEM_PATHS`]. A path that does not exist yet stays closed.
pub struct Sandbox {
    pub readable: Vec<PathBuf>,
    pub writable: Vec<PathBuf>,
    /// The ports to which the child may connect. `None` allows every port.
    pub ports: Option<Vec<u16>>,
}

/// True if this kernel restricts at least the files of a child.
pub fn is_available() -> bool {
    let ruleset = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    ruleset.handle_access(AccessFs::from_all(ABI::V1)).and_then(Ruleset::create).is_ok()
}

/// Chooses a child's variables from those of the worker. Only a child with tables in a bucket gets any credentials.
pub fn environment(all: impl Iterator<Item = (OsString, OsString)>, uses_bucket: bool) -> BTreeMap<String, OsString> {
    let mut kept = BTreeMap::from_iter(all.filter_map(|(name, value)| Some((name.into_string().ok()?, value))));
    let renamed =
        kept.iter().filter_map(|(name, value)| Some((name.strip_prefix(TABLES_PREFIX)?.to_owned(), value.clone())));
    let for_tables = Vec::from_iter(renamed.filter(|(name, _)| uses_bucket && name.starts_with("AWS_")));
    kept.retain(|name, _| {
        let is_address = name.starts_with("AWS_ENDPOINT") || name.ends_with("_REGION");
        let is_for_bucket = (name.starts_with("AWS_") && (is_address || for_tables.is_empty()))
            || name.to_ascii_uppercase().ends_with("_PROXY");
        name.starts_with("SSL_CERT_") || name == "LD_LIBRARY_PATH" || (uses_bucket && is_for_bucket)
    });
    kept.extend(for_tables);
    kept
}

impl Sandbox {
    /// Confines the calling thread, and every thread that it starts later. Does nothing unless [`is_available`].
    ///
    /// # Errors
    /// The kernel has Landlock, but refuses these rules.
    pub fn enter(self) -> Result<(), RulesetError> {
        let network = if self.ports.is_some() { AccessNet::from_all(NEWEST_ABI) } else { AccessNet::BindTcp.into() };
        let ports = self.ports.into_iter().flatten().map(|port| Ok(NetPort::new(port, AccessNet::ConnectTcp)));
        let readable = SYSTEM_PATHS.iter().map(PathBuf::from).chain(paths_in_environment()).chain(self.readable);
        let read = AccessFs::ReadFile | AccessFs::ReadDir;
        // The broker serves the files of tables, so a child must not plant a symbolic link among them.
        let write = AccessFs::from_write(NEWEST_ABI) & !(AccessFs::MakeSym | AccessFs::MakeChar | AccessFs::MakeBlock);
        Ruleset::default()
            .handle_access(AccessFs::from_all(NEWEST_ABI))?
            .handle_access(network)?
            .scope(Scope::from_all(NEWEST_ABI))?
            .create()?
            .add_rules(path_beneath_rules(readable, read))?
            .add_rules(path_beneath_rules(self.writable, read | write))?
            .add_rules::<_, _, _, RulesetError>(ports)?
            .restrict_self()
            .map(drop)
    }
}

fn paths_in_environment() -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for list in ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().filter_map(std::env::var_os) {
        paths.extend(std::env::split_paths(&list));
    }
    // Kubernetes renews a token by replacing its file, and a rule holds only for the file that it has seen.
    for name in ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"] {
        paths.extend(std::env::var_os(name).and_then(|file| Path::new(&file).parent().map(Path::to_owned)));
    }
    paths
}
