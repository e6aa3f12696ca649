// SPDX-License-Identifier: Apache-2.0
//! A process must sync the names that it finds and relies on, because their creator may not have done so.
//! The journal of a real file system hides most omissions from a power cut, so these tests read the system calls.

use crate::node::cluster_members::member;
use crate::support::kafka_client::Client;
use crate::support::process::{Node, TestDir, polylog, serve};
use crate::support::s3::Bucket;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The file in which `strace` lists the syncs of one process.
struct Trace(PathBuf);

impl Trace {
    fn new(dir: &TestDir) -> Option<Trace> {
        if !Command::new("strace").arg("true").output().is_ok_and(|output| output.status.success()) {
            eprintln!("skipped: strace cannot trace a process on this system");
            return None;
        }
        Some(Trace(dir.path().join("trace")))
    }

    /// With `-D`, the traced program is still the direct child, and gets the test's signals.
    fn wrap(&self, plain: &Command) -> Command {
        let mut command = Command::new("strace");
        command.args(["-D", "-f", "-y", "-e", "trace=fsync", "-o"]).arg(&self.0);
        command.arg(plain.get_program()).args(plain.get_args());
        for (name, value) in plain.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    #[track_caller]
    fn assert_synced(&self, dir: &Path) {
        let calls = fs::read_to_string(&self.0).unwrap();
        let descriptor = format!("<{}>", dir.canonicalize().unwrap().display());
        assert!(calls.contains(&descriptor), "no sync of {descriptor} in:\n{calls}");
    }
}

#[test]
fn a_start_syncs_the_paths_of_a_data_directory_and_a_key_that_an_operator_has_made() {
    let dir = TestDir::new();
    let Some(trace) = Trace::new(&dir) else { return };
    let data = dir.path().join("var/lib/data");
    let key = dir.path().join("keys/master.key");
    fs::create_dir_all(&data).unwrap();
    fs::create_dir(dir.path().join("keys")).unwrap();
    fs::write(&key, model::base64::write(&[7; 32])).unwrap();
    let mut node = Node::from(trace.wrap(serve(&data).env("POLYLOG_AUTH_KEY_FILE", &key)));
    assert_eq!(node.terminate(), 0);
    for folder in ["var", "var/lib", "keys"] {
        trace.assert_synced(&dir.path().join(folder));
    }
}

#[test]
fn a_backup_syncs_the_names_that_a_killed_backup_has_left() {
    let dir = TestDir::new();
    let Some(trace) = Trace::new(&dir) else { return };
    let Some(bucket) = Bucket::new() else { return };
    let node = Node::from(member(&bucket, &dir, "a", 1));
    Client::connect(node.kafka).make_topic("t");
    let target = dir.path().join("volume/backups");
    let mut backup = polylog();
    backup.args(["backup", &bucket.url(), "--to"]).arg(&target).envs(bucket.env());
    assert!(backup.output().unwrap().status.success());
    // The next backup writes nothing into this folder.
    let left = target.join("0007/seg");
    fs::create_dir_all(&left).unwrap();
    fs::write(left.join("00000001-00000001"), "segment").unwrap();
    assert!(trace.wrap(&backup).output().unwrap().status.success());
    trace.assert_synced(&left);
    trace.assert_synced(&dir.path().join("volume"));
}
