// SPDX-License-Identifier: Apache-2.0
//! The kill loop: `kill -9` under load, restart, and check that no acknowledged or observed data is missing.
//!
//! Owns: the rounds, the kill times, the verdict. The `checker` crate has the rules for records and commits; `keep/`
//! covers topics, settings and groups.
//! Must not know: the broker's internals.
//!
//! Rounds run in groups, each with its own settings and data directory. Groups cover one and two shards, with default
//! sizes and with a tiny tail that spills every round. After each *stretch* of rounds, the loop reads everything and
//! checks the group's whole history.
//!
//! In each round the broker starts, serves, creates one more topic and is killed at a random time. One start in eight
//! is also killed. Idempotent and plain senders, readers, committers and keepers keep running across kills.
//!
//! Together the clients send every advertised Kafka request and every AMQP channel method. From [`ALL_ASKED_ROUNDS`]
//! rounds on, an unsent request is a failure. The loop must also detect planted bugs ([`control`]).

pub mod committer;
mod control;
pub mod keep;
pub mod load;
pub mod mqtt;
pub mod reader;
pub mod rocketmq;
pub mod sender;
pub mod shared;
pub mod verdict;

use bytes::Bytes;
use checker::Report;
use checker::history::{Event, History};
use checker::rng::Rng;
use checker::value;
use keep::channel;
use model::batch::{self, NewRecord, Numbering};
use rig::broker::{Broker, BrokerPlan, KEY_SETTING, SMALL_SETTINGS};
use rig::kafka::{self, Code, Connection, WireError};
use rig::now_ms;
use rig::process;
use shared::Shared;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use verdict::{Findings, Tally, percentile, show, tell};

/// Rounds between full checks.
const STRETCH_ROUNDS_MAX: u64 = 25;
const TIMEOUT: Duration = Duration::from_secs(30);
/// A run of this many rounds must send every advertised request.
const ALL_ASKED_ROUNDS: u64 = 20;
/// The keys of logins, ACLs, quotas and credentials, which the integration tests send through restarts.
const ACCESS_KEYS: [i16; 9] = [17, 29, 30, 31, 36, 48, 49, 50, 51];
/// Time range from the broker's first response to the kill.
const LOAD_MS: std::ops::Range<u64> = 80..1_100;

/// Options of the kill loop.
pub struct KillPlan {
    pub rounds: u64,
    pub seed: u64,
    pub program: PathBuf,
    /// A bug to enable in a broker built with planted bugs.
    pub planted: Option<String>,
    /// Holds the data directories and the evidence of failures.
    pub folder: PathBuf,
}

struct Group {
    name: &'static str,
    arguments: &'static [&'static str],
    environment: &'static [(&'static str, &'static str)],
}

const GROUPS: [Group; 5] = [
    Group { name: "default settings", arguments: &[], environment: &[] },
    Group { name: "encrypted, two shards, small tail", arguments: &["--shards", "2"], environment: ENCRYPTED },
    Group { name: "small tail", arguments: &[], environment: SMALL_SETTINGS },
    Group { name: "two shards", arguments: &["--shards", "2"], environment: &[] },
    Group { name: "two shards, small tail", arguments: &["--shards", "2"], environment: SMALL_SETTINGS },
];

const ENCRYPTED: &[(&str, &str)] = &[SMALL_SETTINGS[0], SMALL_SETTINGS[1], SMALL_SETTINGS[2], KEY_SETTING];

/// The combined result of all groups.
#[derive(Default)]
struct KillVerdict {
    tally: Tally,
    kills: u64,
    kills_while_starting: u64,
    restart_ms: Vec<f64>,
    served: Duration,
    data_bytes_max: u64,
    /// The API keys that the broker advertises.
    announced: BTreeSet<i16>,
}

/// Runs all rounds and prints the verdict last. Returns `true` if all checks passed, or if the planted bug was
/// detected.
///
/// # Errors
/// The loop could not run, or the broker failed to restart.
pub fn run(plan: &KillPlan) -> Result<bool, String> {
    println!("kill loop: {} rounds, seed {}", plan.rounds, plan.seed);
    match &plan.planted {
        None => honest(plan),
        Some(bug) => control::run(plan, bug),
    }
}

fn honest(plan: &KillPlan) -> Result<bool, String> {
    let mut verdict = KillVerdict::default();
    let count = GROUPS.len() as u64;
    for (index, group) in (0..).zip(&GROUPS) {
        let rounds = plan.rounds / count + u64::from(index < plan.rounds % count);
        if rounds > 0 {
            run_group(plan, index, group, rounds, &mut verdict)?;
        }
        if !verdict.tally.clean() {
            break;
        }
    }
    let never = verdict.never_sent(plan.rounds);
    if verdict.kills_while_starting > 0 {
        println!("{} more kills happened during startup", verdict.kills_while_starting);
    }
    let restarts = &verdict.restart_ms;
    println!(
        "restart to first response p50/p99 {:.0}/{:.0} ms over {} starts, {} clients, {:.0} records acknowledged per \
         second of uptime, data up to {} MB",
        percentile(restarts, 0.5),
        percentile(restarts, 0.99),
        restarts.len(),
        load::CLIENTS_AND_KEEPERS,
        verdict.tally.acked as f64 / verdict.served.as_secs_f64().max(1e-3),
        verdict.data_bytes_max / 1_000_000
    );
    println!("{} records were compacted away", verdict.tally.compacted);
    println!("{} kills, {}", verdict.kills, verdict.tally);
    Ok(verdict.tally.clean() && never.is_empty())
}

impl KillVerdict {
    /// Prints request counts and returns the advertised requests that were never sent.
    fn never_sent(&self, rounds: u64) -> Vec<String> {
        let sent = kafka::sent();
        let words: Vec<String> =
            sent.iter().filter(|(_, count)| *count > 0).map(|(api, count)| format!("{api:?} {count}")).collect();
        println!("sent: {}", words.join(", "));
        let methods: Vec<String> = channel::sent().map(|(name, count)| format!("{name} {count}")).collect();
        println!("sent over AMQP: {}", methods.join(", "));
        let was_sent = |key: &i16| sent.iter().any(|(api, count)| api.key_and_version().0 == *key && *count > 0);
        let never =
            self.announced.iter().filter(|key| !was_sent(key) && !ACCESS_KEYS.contains(key)).map(i16::to_string);
        let never_asked = channel::sent().filter(|(_, count)| *count == 0).map(|(name, _)| name.to_owned());
        let never: Vec<String> = never.chain(never_asked).collect();
        if !never.is_empty() {
            println!("supported requests that were never sent: {}", never.join(", "));
        }
        if rounds < ALL_ASKED_ROUNDS { Vec::new() } else { never }
    }
}

/// A topic created in one round, which must survive all later kills.
struct ExtraTopic {
    name: String,
    /// The history's number for the first partition.
    first: u64,
    partitions: i32,
}

fn run_group(plan: &KillPlan, index: u64, group: &Group, rounds: u64, verdict: &mut KillVerdict) -> Result<(), String> {
    let folder = plan.folder.join(format!("seed-{}-group-{index}", plan.seed));
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let mut broker = BrokerPlan::new(&plan.program, &folder.join("data")).with_amqp();
    broker.arguments.extend(group.arguments.iter().map(|word| word.to_string()));
    broker.environment = group.environment.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    broker.environment.extend(plan.planted.iter().map(|bug| ("POLYLOG_PLANTED".to_owned(), bug.clone())));
    let mut run = GroupRun {
        begin: Instant::now(),
        rng: Rng::of(plan.seed, index),
        broker,
        history: History::default(),
        extra: Vec::new(),
        next_client: 1,
    };
    let mut left = rounds;
    // Each report covers the whole history, but findings cover only one stretch.
    let mut last = Tally::default();
    let mut kept = Findings::default();
    while left > 0 {
        let stretch = left.min(STRETCH_ROUNDS_MAX);
        left -= stretch;
        let (report, findings) = run.stretch(stretch, verdict)?;
        kept.changes += findings.changes;
        kept.compacted += findings.compacted;
        last = Tally::of(&report, &Findings { changes: kept.changes, compacted: kept.compacted, ..findings.clone() });
        if !tell(&format!("{}: {} of {rounds} rounds", group.name, rounds - left), &report, &findings) {
            let evidence = folder.join("history.txt");
            fs::write(&evidence, run.history.to_text()).map_err(|error| error.to_string())?;
            println!("evidence: {} and the data directory beside it", evidence.display());
            break;
        }
    }
    verdict.tally.add(&last);
    if !last.clean() {
        return Ok(());
    }
    fs::remove_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))
}

struct GroupRun {
    begin: Instant,
    rng: Rng,
    broker: BrokerPlan,
    /// The history of all ranges, without their final reads.
    history: History,
    extra: Vec<ExtraTopic>,
    next_client: u32,
}

impl GroupRun {
    /// Some rounds, then everything is read and judged. The broker is down before and after.
    fn stretch(&mut self, rounds: u64, verdict: &mut KillVerdict) -> Result<(Report, Findings), String> {
        let shared = Shared::new(std::mem::take(&mut self.history), self.begin);
        let first_client = self.next_client;
        // One more for the topic maker.
        self.next_client += load::CLIENTS_AND_KEEPERS + 1;
        let seed = self.rng.bits();
        let outcome = std::thread::scope(|scope| {
            load::start_with_keepers(scope, &shared, seed, first_client);
            let outcome = self.rounds(rounds, &shared, self.next_client - 1, verdict);
            if outcome.is_err() {
                // The threads must not wait for a broker that does not come.
                shared.abandon();
            }
            outcome
        });
        let broker = match outcome {
            Ok(broker) => broker,
            Err(why) => {
                let (history, findings) = shared.into_parts();
                show(&Report::default(), &findings);
                let _ = fs::write(self.broker.data_dir.with_file_name("history.txt"), history.to_text());
                return Err(why);
            }
        };
        let (history, findings) = shared.into_parts();
        self.history = history.clone();
        let drained = Shared::new(history, self.begin);
        drained.record(|push| push(Event::Drain));
        self.drain(&broker, &drained).map_err(|error| format!("the last full reading failed: {error}"))?;
        broker.kill().map_err(|error| error.to_string())?;
        let (judged, _) = drained.into_parts();
        Ok((checker::check(&judged), findings))
    }

    /// Runs the rounds. Returns the restarted broker after all sends have completed.
    fn rounds(
        &mut self,
        rounds: u64,
        shared: &Shared,
        client: u32,
        verdict: &mut KillVerdict,
    ) -> Result<Broker, String> {
        let mut extra_number = value::first_of_client(client);
        for _ in 0..rounds {
            let mut broker = self.start(shared, verdict)?;
            let serves = Instant::now();
            let until = serves + Duration::from_millis(self.rng.within(LOAD_MS));
            match self.make_topic(&broker, shared, client, &mut extra_number) {
                Ok(()) => {}
                Err(WireError::Io(error)) => return Err(format!("a connection broke before the kill: {error}")),
                // A throttled creation has no effect, so the round has no topic. After any other error, the topic may
                // exist.
                Err(WireError::Refused { code: Code::THROTTLING_QUOTA_EXCEEDED, .. }) => {}
                Err(error) => shared.refuse(format!("the round's own topic: {error}")),
            }
            std::thread::sleep(until.saturating_duration_since(Instant::now()));
            if broker.has_ended() {
                return Err(format!("the broker exited unexpectedly:\n{}", process::tail_of(&self.broker.log)));
            }
            verdict.served += serves.elapsed();
            shared.gone();
            broker.kill().map_err(|error| error.to_string())?;
            shared.record(|push| push(Event::Restart { power_lost: false }));
            verdict.kills += 1;
            verdict.data_bytes_max = verdict.data_bytes_max.max(process::folder_bytes(&self.broker.data_dir));
        }
        let broker = self.start(shared, verdict)?;
        shared.end();
        Ok(broker)
    }

    /// Starts the broker and waits for its first answer about data.
    fn start(&mut self, shared: &Shared, verdict: &mut KillVerdict) -> Result<Broker, String> {
        if self.rng.once_in(8) && self.broker.data_dir.exists() {
            let starting = Broker::spawn(&self.broker).map_err(|error| error.to_string())?;
            std::thread::sleep(Duration::from_micros(self.rng.within(0..60_000)));
            starting.kill();
            shared.record(|push| push(Event::Restart { power_lost: false }));
            verdict.kills_while_starting += 1;
        }
        let restart = self.broker.data_dir.exists();
        let broker = Broker::start(&self.broker, TIMEOUT).map_err(|error| error.to_string())?;
        let answer =
            load::first_answer(&broker, TIMEOUT).map_err(|error| format!("no response after the start: {error}"))?;
        if restart {
            verdict.restart_ms.push(answer.as_secs_f64() * 1e3);
        }
        if verdict.announced.is_empty() {
            let spoken = Connection::open(broker.address, TIMEOUT).map_err(WireError::Io);
            let spoken = spoken.and_then(|mut connection| connection.api_versions());
            let spoken = spoken.map_err(|error| format!("ApiVersions: {error}"))?;
            verdict.announced.extend(spoken.into_iter().map(|(key, _, _)| key));
        }
        shared.serve_at(&broker);
        Ok(broker)
    }

    /// Creates a topic with a few records, so kills also test the catalog.
    fn make_topic(&mut self, broker: &Broker, shared: &Shared, client: u32, number: &mut u64) -> Result<(), WireError> {
        let mut connection = Connection::open(broker.address, TIMEOUT)?;
        let round = self.extra.len() as u64 + 1;
        let partitions = self.rng.within(1..4) as i32;
        let topic = ExtraTopic { name: format!("made-in-round-{round}"), first: round * 1_000, partitions };
        connection.create_topic(&topic.name, partitions, &[])?;
        for partition in 0..partitions {
            let first = *number;
            let count = self.rng.within(1..5) as u32;
            *number += u64::from(count);
            let timestamp_ms = now_ms();
            let records: Vec<NewRecord> = (first..*number)
                .map(|number| {
                    let value = Some(Bytes::from(value::payload(number, 40)));
                    NewRecord { value, timestamp_ms, ..NewRecord::default() }
                })
                .collect();
            let batch = batch::build(&records, Numbering::NONE);
            let op = shared.next_op();
            let named = topic.first + partition as u64;
            shared.record(|push| push(Event::Send { op, client, partition: named, first, count, producer: None }));
            connection.send_produce(&topic.name, -1, &[(partition, batch.bytes())])?;
            let mut produced = Vec::new();
            connection.receive_produce(&mut produced)?;
            match produced.first() {
                Some(answer) if answer.error == Code::NONE && answer.base_offset >= 0 => {
                    shared.record(|push| push(Event::SendOk { op, offset: answer.base_offset as u64 }));
                }
                Some(answer) if answer.error.retriable() => shared.record(|push| push(Event::SendInfo { op })),
                answer => {
                    shared.record(|push| push(Event::SendInfo { op }));
                    shared.refuse(format!("unexpected response to a batch for {}: {answer:?}", topic.name));
                }
            }
        }
        self.extra.push(topic);
        Ok(())
    }

    fn drain(&self, broker: &Broker, shared: &Shared) -> Result<(), WireError> {
        let mut connection = Connection::open(broker.address, TIMEOUT)?;
        for topic in &self.extra {
            reader::drain(&mut connection, shared, &topic.name, topic.first, topic.partitions)?;
        }
        load::read_everything(&mut connection, shared, self.next_client)
    }
}
