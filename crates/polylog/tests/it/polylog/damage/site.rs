// SPDX-License-Identifier: Apache-2.0
//! A node's directory and bucket with known records, and the operator's commands on them.

use crate::polylog::golden::fixture::{Files, read_files, write_files};
use crate::support::amqp_client::AmqpClient;
use crate::support::kafka_client::{Client, FETCH_VERSION, fetch_request};
use crate::support::process::{Node, TestDir, polylog, serve, until};
use crate::support::s3::memory::{MemoryBucket, URL};
use model::batch::{self, Header, Records};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use storage::bucket::names;
use storage::bucket::objects::Head;

/// Two segments hold two records each, and the log holds the last two records.
pub const RECORD_COUNT: i64 = 6;
const CORRUPT_MESSAGE: i16 = 2;
const NO_LEADER: [i16; 2] = [5, 6];
const UNKNOWN_TOPIC: i16 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Local,
    Tiered,
    Bucket,
}

pub struct Site {
    pub mode: Mode,
    pub dir: TestDir,
    pub bucket: MemoryBucket,
}

/// The offsets that a node does not serve.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    /// A read gets an error.
    pub closed: BTreeSet<i64>,
    /// A read finds nothing.
    pub absent: BTreeSet<i64>,
}

pub fn value(offset: i64) -> String {
    format!("record {offset}")
}

impl Site {
    pub fn empty(mode: Mode) -> Site {
        Site { mode, dir: TestDir::new(), bucket: MemoryBucket::with(Files::new()) }
    }

    /// The remains of a node that has stopped twice, and was then killed at rest.
    pub fn filled(mode: Mode) -> Site {
        static FILLED: [OnceLock<(Files, Files)>; 3] = [const { OnceLock::new() }; 3];
        let contents = FILLED[mode as usize].get_or_init(|| Site::empty(mode).fill());
        Site::of(mode, contents)
    }

    pub fn copy(&self) -> Site {
        Site::of(self.mode, &self.contents())
    }

    fn of(mode: Mode, (files, objects): &(Files, Files)) -> Site {
        let site = Site { mode, dir: TestDir::new(), bucket: MemoryBucket::with(objects.clone()) };
        write_files(&site.dir.data(), files);
        site
    }

    fn contents(&self) -> (Files, Files) {
        (read_files(&self.dir.data()), self.bucket.objects())
    }

    fn fill(&self) -> (Files, Files) {
        for first in (0..RECORD_COUNT).step_by(2) {
            let mut node = self.start(&[]).unwrap();
            if first == 0 {
                let mut amqp = AmqpClient::connect(node.amqp());
                amqp.declare("q");
                amqp.publish("q", b"oldest");
            }
            let mut client = Client::connect(node.kafka);
            client.make_topic("t");
            for offset in first..first + 2 {
                assert_eq!(client.produce("t", &[value(offset).as_bytes()]), offset);
            }
            if first + 2 < RECORD_COUNT {
                assert_eq!(node.terminate(), 0);
                continue;
            }
            until(|| self.has_recorded_the_end());
            node.kill();
        }
        // The copies have other locks, and would watch the dead node's pulse.
        self.bucket.change(|objects| objects.remove(storage::tiered::formats::PULSE));
        self.contents()
    }

    /// Whether a heartbeat, a backup or a proof frame vouches for the last record.
    fn has_recorded_the_end(&self) -> bool {
        let objects = self.bucket.objects();
        let last = value(RECORD_COUNT - 1);
        let below = |prefix: &'static str| objects.iter().filter(move |(key, _)| key.starts_with(prefix));
        match self.mode {
            Mode::Local => read_files(&self.dir.data().join("wal")).values().any(|slot| {
                let frames = storage::local::wal::offline::inspect_slot(slot, None).frames;
                holds(slot, &last) && frames.last().is_some_and(|frame| frame.durable == frame.lsn)
            }),
            Mode::Tiered => {
                below("tier/backup/").all(|(_, backup)| holds(backup, &last)) && below("tier/claim/").count() == 1
            }
            Mode::Bucket => {
                let next = below("0000/wal/").filter_map(|(_, object)| Some(Head::decode(object)?.next())).max();
                below(names::NODES)
                    .any(|(_, beat)| cluster::members::log_ends(beat, 1).first().map(|end| end.next()) == next)
            }
        }
    }

    pub fn serve(&self, name: &str) -> Command {
        let mut command = serve(&self.dir.path().join(name));
        command.args(["--storage", ["local", "tiered", "bucket"][self.mode as usize], "--shards", "1"]).envs([
            ("POLYLOG_WAL_SLOT_BYTES", "1MiB"),
            ("POLYLOG_TIER_COPY_AGE_MAX", "1s"),
            ("POLYLOG_INVENTORY_CHECK_MS", "200ms"),
            ("POLYLOG_ROCKETMQ_STOP_DELAY_MS", "0"),
            ("POLYLOG_SHUTDOWN_DRAIN_MS", "0"),
            // The table knows which records each file holds, and in which record the log ends.
            ("POLYLOG_TRACE_ENABLED", "false"),
        ]);
        if self.mode != Mode::Local {
            command.envs(self.bucket.env());
        }
        command
    }

    /// Starts a node on the site's own directory.
    pub fn start(&self, flags: &[&str]) -> Result<Node, String> {
        self.start_in("data", flags)
    }

    /// Returns the log if the node exits, or cannot open its shard.
    pub fn start_in(&self, name: &str, flags: &[&str]) -> Result<Node, String> {
        let log = File::create(self.log_path(name)).unwrap();
        let mut child = self.serve(name).args(flags).stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let has = |words: &str| self.log(name).contains(words);
        until(|| has("\"serving\"") || has("cannot open the shard") || child.try_wait().unwrap().is_some());
        if has("\"serving\"") {
            return Ok(Node::attach(child));
        }
        child.kill().and_then(|()| child.wait()).unwrap();
        Err(self.log(name))
    }

    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_path(name)).unwrap()
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(format!("{name}.log"))
    }

    /// Runs a tool, in whose words `URL` stands for the bucket. Returns the exit code and everything printed.
    pub fn tool(&self, words: &str) -> (i32, String) {
        let words = words.split(' ').map(|word| if word == "URL" { URL } else { word });
        let output = polylog().args(words).current_dir(self.dir.path()).envs(self.bucket.env()).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }
}

pub fn holds(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Reads each offset of a topic by itself. A record that is served must have its own value.
pub fn gaps(node: &Node, topic: &str) -> Gaps {
    let mut gaps = Gaps::default();
    for offset in 0..RECORD_COUNT {
        let fetch = || Client::connect(node.kafka).call(FETCH_VERSION, &fetch_request(topic, offset));
        until(|| !NO_LEADER.contains(&fetch().responses[0].partitions[0].error_code));
        let partition = fetch().responses.remove(0).partitions.remove(0);
        let records = partition.records.unwrap_or_default();
        let found = Header::read(&records).and_then(|header| {
            let skipped = usize::try_from(offset - header.base_offset.0 as i64).ok()?;
            Records::of(&records[batch::HEADER_BYTES..header.bytes], &header).nth(skipped)
        });
        match (partition.error_code, found) {
            (CORRUPT_MESSAGE, _) => _ = gaps.closed.insert(offset),
            (0, Some(record)) => assert_eq!(record.unwrap().value.unwrap(), value(offset).as_bytes()),
            // 1 means that the offset is out of range.
            (0 | 1 | UNKNOWN_TOPIC, _) => _ = gaps.absent.insert(offset),
            (code, _) => panic!("offset {offset}: error {code}"),
        }
    }
    gaps
}
