// SPDX-License-Identifier: Apache-2.0
//! The command line.
//!
//! Owns: the flags of a worker on another machine, and their defaults. Must not know: SQL, processes.
//! Invariant: no flag carries a secret, because every user of a machine can read a command line.

use clap::{Args, Parser, Subcommand};
use sql_api::worker::{Addresses, Launch, Limits, Postgres, Secret};
use std::net::SocketAddr;
use std::path::PathBuf;
use topics::Credentials;

/// A worker's folder for spill files has this prefix, and then the worker's process id.
pub const SCRATCH_PREFIX: &str = "polylog-sql-";

const AFTER_HELP: &str = "A broker starts the polylog-sql that lies beside the broker's binary.
On another machine, run: POLYLOG_LOGIN=user:password polylog-sql --broker HOST";

/// Runs SQL queries and jobs for a Polylog broker.
#[derive(Parser)]
#[command(name = "polylog-sql", version, after_help = AFTER_HELP, arg_required_else_help = true)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct Arguments {
    #[command(subcommand)]
    pub mode: Option<Mode>,
    #[command(flatten)]
    pub remote: Remote,
}

#[derive(Subcommand)]
pub enum Mode {
    /// The broker's own worker.
    #[command(hide = true)]
    Supervised,
    /// One session or job.
    #[command(hide = true)]
    Child {
        /// Tells the children apart in a list of processes.
        label: String,
    },
}

#[derive(Args)]
pub struct Remote {
    /// The name or address of a broker
    #[arg(long, value_name = "HOST")]
    broker: Option<String>,
    /// The broker's HTTP port
    #[arg(long, value_name = "PORT", default_value_t = 7070)]
    http_port: u16,
    /// The broker's Kafka port
    #[arg(long, value_name = "PORT", default_value_t = 9092)]
    kafka_port: u16,
    /// Use TLS for both ports of the broker
    #[arg(long)]
    tls: bool,
    /// Trust these authorities in place of the system's; implies --tls
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The address for PostgreSQL clients, or off
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:5439")]
    postgres: String,
    /// The certificate for PostgreSQL clients, as PEM
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_certificate: Option<PathBuf>,
    /// The key of that certificate, as PEM
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
    /// The worker's name in the list of jobs [default: HOSTNAME-PID]
    #[arg(long)]
    name: Option<String>,
    /// The folder for spill files [default: the system's temporary folder]
    #[arg(long, value_name = "FOLDER")]
    scratch: Option<PathBuf>,
    /// The memory of all sessions and jobs [default: 4GiB]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    memory: Option<u64>,
    /// The memory of one session or job [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    child_memory: Option<u64>,
    /// The spill files of one session [default: 10GiB]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    spill: Option<u64>,
    /// The longest time of a query [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = milliseconds)]
    query_time: Option<u64>,
    /// The most sessions [default: 16]
    #[arg(long, value_name = "COUNT")]
    sessions: Option<u32>,
    /// The most jobs [default: 80]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<u32>,
}

impl Remote {
    /// Fills in the defaults, and reads the login from the environment. The launch has no token and no socket.
    pub fn resolve(self) -> Result<(Launch, Credentials), String> {
        let host = self.broker.ok_or("name the broker with --broker HOST")?;
        let host = if host.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{host}]") } else { host };
        if host.contains([':', '/']) && !host.ends_with(']') {
            return Err("--broker takes a host alone; name the ports with --http-port and --kafka-port".to_owned());
        }
        let login = std::env::var("POLYLOG_LOGIN").unwrap_or_default();
        let (user, password) = login.split_once(':').ok_or("set POLYLOG_LOGIN to user:password")?;
        let credentials = Credentials::Password { user: user.to_owned(), password: Secret(password.to_owned()) };

        let uses_tls = self.tls || self.ca_file.is_some();
        let broker = Addresses {
            api_url: format!("{}://{host}:{}", if uses_tls { "https" } else { "http" }, self.http_port),
            kafka: format!("{host}:{}", self.kafka_port),
            kafka_uses_tls: uses_tls,
            kafka_ignores_leaders: false,
            ca_file: self.ca_file,
        };
        let postgres = match self.postgres.as_str() {
            "off" => None,
            address => {
                let bind: SocketAddr =
                    address.parse().map_err(|_| "--postgres takes an address such as 0.0.0.0:5439, or off")?;
                Some(Postgres { bind, tls_certificate: self.tls_certificate, tls_key: self.tls_key })
            }
        };
        let usual = Limits::default();
        let limits = Limits {
            memory_bytes_max: self.memory.unwrap_or(usual.memory_bytes_max),
            child_memory_bytes_max: self.child_memory.unwrap_or(usual.child_memory_bytes_max),
            spill_bytes_max: self.spill.unwrap_or(usual.spill_bytes_max),
            query_ms_max: self.query_time.unwrap_or(usual.query_ms_max),
            sessions_max: self.sessions.unwrap_or(usual.sessions_max),
            jobs_max: self.jobs.unwrap_or(usual.jobs_max),
        };
        let process = std::process::id();
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let launch = Launch {
            name: self.name.unwrap_or_else(|| format!("{machine}-{process}")),
            broker,
            token: Secret::default(),
            socket: String::new(),
            postgres,
            limits,
            scratch: self.scratch.unwrap_or_else(std::env::temp_dir).join(format!("{SCRATCH_PREFIX}{process}")),
        };
        Ok((launch, credentials))
    }
}

fn bytes(text: &str) -> Result<u64, &'static str> {
    let units = [("", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];
    quantity(text, &units).ok_or("write a size such as 512MiB or 4GiB")
}

/// Reads a time such as `30s`. A number without a unit counts milliseconds.
pub fn milliseconds(text: &str) -> Result<u64, &'static str> {
    let units = [("", 1), ("ms", 1), ("s", 1000), ("m", 60_000), ("min", 60_000), ("h", 3_600_000)];
    quantity(text, &units).ok_or("write a time such as 30s or 5m")
}

fn quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()));
    let (_, factor) = units.iter().find(|(name, _)| *name == unit.trim())?;
    number.parse::<u64>().ok()?.checked_mul(*factor)
}
