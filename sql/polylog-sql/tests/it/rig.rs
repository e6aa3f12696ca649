// SPDX-License-Identifier: Apache-2.0
//! The real broker with the real worker beside it. `POLYLOG` names the broker's binary.

use sql_api::worker::{Addresses, Secret};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use topics::{Broker, Credentials};

const READY: Duration = Duration::from_secs(60);

pub struct Running {
    process: Child,
    folder: PathBuf,
    ready: serde_json::Value,
}

/// Links both programs into one folder, and returns the broker there.
fn program() -> &'static Path {
    static PAIRED: OnceLock<PathBuf> = OnceLock::new();
    PAIRED.get_or_init(|| {
        let broker = std::env::var("POLYLOG").expect("set POLYLOG, or run: cargo xtask test --only sql");
        let folder = fresh_folder("programs");
        for (from, name) in [(broker.as_str(), "polylog"), (env!("CARGO_BIN_EXE_polylog-sql"), "polylog-sql")] {
            let to = folder.join(name);
            std::fs::hard_link(from, &to).or_else(|_| std::fs::copy(from, &to).map(drop)).unwrap();
        }
        folder.join("polylog")
    })
}

fn fresh_folder(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("rig").join(name);
    if folder.exists() {
        std::fs::remove_dir_all(&folder).unwrap();
    }
    std::fs::create_dir_all(&folder).unwrap();
    folder
}

impl Running {
    /// The broker's log stays in `target/tmp/rig/NAME/`.
    pub fn start(name: &str) -> Running {
        Running::start_with(name, Command::new(program()))
    }

    /// Runs no job, for a test that takes a job's steps itself.
    pub fn without_worker(name: &str) -> Running {
        let mut command = Command::new(program());
        command.env("POLYLOG_SQL_ENABLED", "false");
        Running::start_with(name, command)
    }

    fn start_with(name: &str, mut command: Command) -> Running {
        let folder = fresh_folder(name);
        command.args(["serve", "--ready-json", "1", "--data-dir"]).arg(folder.join("data"));
        for door in ["--kafka", "--amqp", "--mqtt", "--rocketmq", "--http"] {
            command.args([door, "127.0.0.1:0"]);
        }
        command.env("POLYLOG_AMQP_MANAGEMENT_BIND", "off").env("POLYLOG_SQL_BIND", "127.0.0.1:0");
        let log = std::fs::File::create(folder.join("log")).unwrap();
        let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
        let ready = lines.find_map(|line| serde_json::from_str(&line).ok());
        Running { ready: ready.unwrap_or_else(|| panic!("no broker: see {}", folder.display())), process, folder }
    }

    /// The way of a worker to this broker, as `guest`.
    pub fn broker(&self) -> Broker {
        let addresses = Addresses {
            api_url: format!("http://{}", self.ready["http"].as_str().unwrap()),
            kafka: self.ready["kafka"][0]["address"].as_str().unwrap().to_owned(),
            kafka_uses_tls: false,
            kafka_ignores_leaders: false,
            ca_file: None,
        };
        let password = Secret("guest".to_owned());
        Broker::new(&addresses, Credentials::Password { user: "guest".to_owned(), password }).unwrap()
    }

    /// Logs in as `guest` over PostgreSQL's protocol, as soon as the worker listens.
    pub fn connect(&self) -> postgres::Client {
        let (host, port) = self.ready["sql"].as_str().and_then(|address| address.rsplit_once(':')).unwrap();
        let settings = format!("host={host} port={port} user=guest password=guest");
        let began = Instant::now();
        loop {
            match postgres::Client::connect(&settings, postgres::NoTls) {
                Ok(client) => return client,
                Err(why) => assert!(began.elapsed() < READY, "{why:?}: see {}", self.folder.display()),
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Runs a shell line in which `polylog` reaches this broker, and `$API` is the URL of its HTTP port.
    pub fn shell(&self, line: &str, input: &str) -> Result<String, String> {
        let path = format!("{}:{}", program().parent().unwrap().display(), std::env::var("PATH").unwrap());
        let kafka = self.ready["kafka"][0]["address"].as_str().unwrap();
        let api = self.ready["http"].as_str().unwrap();
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", line]).env("PATH", path).env("API", format!("http://{api}"));
        command.env("POLYLOG_SERVER", kafka).env("POLYLOG_API", api).env("POLYLOG_DATA_DIR", self.folder.join("data"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let written = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() && written.is_ok() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        std::fs::remove_dir_all(self.folder.join("data")).unwrap();
    }
}
