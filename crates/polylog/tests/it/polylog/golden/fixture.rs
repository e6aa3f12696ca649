// SPDX-License-Identifier: Apache-2.0
//! A fixture is an archive with the folders `data` and `bucket`. A [`Site`] runs the broker on a copy of both.
//!
//! Half messages, leases and producers expire whatever the settings say. Every broker therefore runs at a fixed date,
//! and the fixtures never age.

use crate::support::process::{Node, TestDir, polylog, serve, until};
use crate::support::s3::memory::{MemoryBucket, Objects, URL};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

pub const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/testdata/golden");
/// The values of the setting `storage` that store anything. Each release has one fixture for each value.
pub const MODES: [&str; 3] = ["local", "tiered", "bucket"];
/// 2027-01-01T00:00:00Z.
const ORIGIN_S: i64 = 1_798_761_600;

/// The contents of files or objects by their relative names.
pub type Files = Objects;

pub struct Site {
    pub mode: &'static str,
    pub dir: TestDir,
    pub bucket: MemoryBucket,
}

/// The folders of all releases, oldest first.
pub fn releases() -> Vec<PathBuf> {
    let paths = fs::read_dir(FOLDER).unwrap().map(|entry| entry.unwrap().path());
    let mut folders: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    let numbers = |name: &str| name.split('.').map(|number| number.parse().unwrap()).collect::<Vec<u32>>();
    folders.sort_by_key(|folder| numbers(folder.file_name().unwrap().to_str().unwrap()));
    folders
}

/// The time that lies `minutes` after the fixtures' origin, in milliseconds since 1970.
pub fn time_ms(minutes: i64) -> i64 {
    (ORIGIN_S + minutes * 60) * 1000
}

impl Site {
    pub fn empty(mode: &'static str) -> Site {
        Site { mode, dir: TestDir::new(), bucket: MemoryBucket::with(Files::new()) }
    }

    pub fn unpack(release: &Path, mode: &'static str) -> Site {
        let dir = TestDir::new();
        succeed(Command::new("tar").arg("-xzf").arg(archive(release, mode)).arg("-C").arg(dir.path()));
        Site { mode, bucket: MemoryBucket::with(read_files(&dir.path().join("bucket"))), dir }
    }

    /// Needs GNU tar, which can leave out the names and times of this machine.
    pub fn pack(&self, release: &Path) {
        let bucket = self.dir.path().join("bucket");
        fs::create_dir(&bucket).unwrap();
        let mut objects = self.bucket.objects();
        objects.iter_mut().filter(|(key, _)| key.starts_with("node/")).for_each(|(_, object)| anonymize(object));
        write_files(&bucket, &objects);
        let mut tar = Command::new("tar");
        tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=2020-01-01", "-czf"]);
        succeed(tar.arg(archive(release, self.mode)).arg("-C").arg(self.dir.path()).args(["bucket", "data"]));
    }

    /// The files of the data directory, and the objects of the bucket.
    pub fn contents(&self) -> (Files, Files) {
        (read_files(&self.dir.data()), self.bucket.objects())
    }

    /// The command for a broker whose clock starts at [`time_ms`] of `minutes`.
    pub fn serve(&self, minutes: i64) -> Command {
        let clock = self.dir.path().join("clock.so");
        if !clock.exists() {
            let source = clock.with_extension("c");
            fs::write(&source, include_str!("clock.c")).unwrap();
            succeed(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&clock).arg(source));
        }
        let shift_s = time_ms(minutes) / 1000 - UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
        let mut command = serve(&self.dir.data());
        command.args(["--storage", self.mode, "--shards", "2"]).envs([
            ("POLYLOG_NODE_ID", "0"),
            ("POLYLOG_WAL_SLOT_BYTES", "1MiB"),
            ("POLYLOG_RETENTION_CHECK_MS", "100ms"),
            ("POLYLOG_RETENTION_RECOVERABLE_MS", "3h"),
            ("POLYLOG_TIER_COPY_AGE_MAX", "1s"),
            ("POLYLOG_ROCKETMQ_STOP_DELAY_MS", "0"),
            ("POLYLOG_SHUTDOWN_DRAIN_MS", "0"),
        ]);
        command.env("LD_PRELOAD", clock).env("CLOCK_SHIFT_S", shift_s.to_string());
        if self.mode != "local" {
            command.envs(self.bucket.env());
        }
        command
    }

    /// Starts the broker, and waits until both shards serve.
    pub fn start(&self, minutes: i64) -> Node {
        let mut command = self.serve(minutes);
        // The scripts let days pass between two starts, and expect everything that is due.
        command.env("POLYLOG_RETENTION_TRUST_CLOCK", "true");
        let node = Node::from(command);
        until(|| node.get("/v1/shards").1.matches("\"serving\"").count() == 2);
        node
    }

    /// The command that checks the log, wherever the log is.
    pub fn fsck(&self) -> Command {
        let mut command = polylog();
        let place = if self.mode == "bucket" { URL.into() } else { self.dir.data() };
        command.arg("fsck").arg(place).envs(self.bucket.env());
        command
    }

    pub fn salvage(&self, target: &Path) -> Command {
        let mut command = polylog();
        command.arg("salvage").arg(self.dir.data()).arg("--out").arg(target);
        command
    }

    pub fn restore(&self, target: &Path) -> Command {
        let mut command = polylog();
        command.args(["restore", URL, "--data-dir"]).arg(target).envs(self.bucket.env());
        command
    }
}

/// Replaces the host, the path and the boot id in a heartbeat, which is a checksum line and JSON.
fn anonymize(heartbeat: &mut Vec<u8>) {
    let mut parts: serde_json::Value = serde_json::from_slice(&heartbeat["00000000\n".len()..]).unwrap();
    parts[0]["home"] = "golden:data".into();
    parts[0]["lock"] = "golden".into();
    let json = parts.to_string();
    *heartbeat = format!("{:08x}\n{json}", model::crc::crc32c(json.as_bytes())).into();
}

fn archive(release: &Path, mode: &str) -> PathBuf {
    release.join(format!("{mode}.tar.gz"))
}

/// Returns the command's standard output.
#[track_caller]
pub fn succeed(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output.stdout
}

pub fn read_files(root: &Path) -> Files {
    let mut files = Files::new();
    let mut paths = vec![root.to_owned()];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            files.insert(path.strip_prefix(root).unwrap().to_str().unwrap().to_owned(), fs::read(&path).unwrap());
        }
    }
    files
}

pub fn write_files(root: &Path, files: &Files) {
    for (name, bytes) in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}
