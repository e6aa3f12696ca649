// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask`: all developer commands beyond `cargo run` and `cargo test`.
//!
//! Owns: the order of the test steps, the repository checks, and the installation of third-party clients.
//! Must not know: the broker's internals. It builds programs, runs them and reads their output.
//!
//! It uses only the standard library and serde_json, so that it compiles in a few seconds.

mod arm;
mod checked;
mod conformance;
mod deny;
mod deploy;
mod dist;
mod files;
mod fuzz;
mod missing;
mod mutants;
mod nightly;
mod process;
mod processor_time;
mod programs;
mod progress;
mod readme;
mod release;
mod report;
mod seeds;
mod site;
mod sql;
mod test;
mod tidy;
mod toolchain;
mod tools;
mod workspace;

use missing::Policy;
use report::counted;
use std::process::ExitCode;
use workspace::Workspace;

const USAGE: &str = "\
cargo xtask COMMAND [--install]

  test [--seed N]                     run the main checks, and name the checks that only --full runs
  test --full [--seed N]              run every check, as CI does; the last line counts the results
  test --only STEP[:PART]...          run some steps of --full; --list names the steps
  test --quick [PATH]...              run the checks that suit the changed files, or the named paths
  tidy                                check the repository's rules
  site                                build the documents into target/site; the broker serves them at /docs
  sql [--debug]                       build polylog-sql and put it beside the broker; --debug builds faster
  dist [--fresh]                      build the profile-optimized broker, and polylog-sql, in target/profiled/
  dist --target aarch64-unknown-linux-gnu
                                      build the broker for Arm, and test it under qemu-user
  release [--target TARGET] [--tag TAG]
                                      build an archive, a Debian package and an image in target/artifacts/
  release --programs DIR              the same from DIR/polylog and DIR/polylog-sql, without compiling
  deny                                check the dependencies' licences, sources and security advisories
  deployments [--quick | --artifacts DIR] [--only PART]
                                      run a release under systemd, Podman, Compose and Kubernetes (as root)
  sim [--release] [ARGS]              run the simulator (cargo xtask sim --help)
  torture kill --rounds N [ARGS]      check for data loss after kill -9; --planted BUG|all tests the check
  torture kill-rocketmq [--rounds N]  kill -9 while half messages, delays and leases are open
  torture power --cuts N [ARGS]       check for data loss after power cuts in QEMU
  torture kill-mqtt [--rounds N]      kill -9 with QoS 1 and 2, retained messages and offline queues in flight
  torture rot [--count N]             check that corruption on disk is detected or harmless
  torture disk [--rounds N] [--only PART]
                                      test full, failing and stalling disks (as root)
  torture replicated [--short] [--only FAULT]
                                      break the network, disks and clocks of three machines (as root)
  torture flood [--seconds N] [--only WAVE]
                                      flood a 512 MiB broker with hostile clients (as root)
  torture flood-table [--short] [--only CELL]
                                      send every verb in four hostile manners to such a broker (as root)
  torture soak [--minutes N]          run a mixed load with faults for an hour, and check for leaks
  torture bucket [--only PART] [--percent N]
                                      stop the store, kill owners and restart a cluster under load
  bench bucket [--only PART] [--percent N]
                                      measure tiered storage, the log in a bucket, the cluster and its costs
  bench encryption                    compare synced produce with and without encryption at rest
  bench events                        measure messages over HTTP, SQS, triggers and webhooks
  bench leases [--minutes N]          check 2,000 consumers that renew leases while a tenth die each minute
  bench replicated [--alone]          compare three nodes with three of Apache Kafka and of RabbitMQ
  bench terabyte [--only MODE]        measure a restart with 1 TB of invented segments in the bucket
  bench idle-queues                   measure the memory, the log lines and the CPU time of a million idle queues
  bench sustained [--quick]           measure ten minutes of RocketMQ sends beside all background work
  bench import [--gb N]               compare an import from Apache Kafka with MirrorMaker 2
  bench sites [--seconds N]           measure the lag and the switch of a mirror
  bench console                       measure lists among 100,000 objects, searches, and the price of the trace
  bench cost [--only PATH] [--record REASON]
                                      count instructions and allocations on the hot paths, and fail if they grew
  bench hardware                      divide the broker's CPU time among TCP, copies and syncs (as root, with perf)
  bench kafka [--quick|--trial] [--only ROW] [--bulk-gb N]
                                      compare with Apache Kafka and check the performance goals
  bench amqp [--quick] [--only ROW]   compare with RabbitMQ over AMQP 0-9-1 (as root)
  bench rocketmq [--quick] [--only ROW]
                                      compare with Apache RocketMQ
  bench fairness [--quick]            measure a light user beside a heavy user, and a burst under a quota
  bench mqtt [--quick] [--only ROW]   compare with Mosquitto, and measure large fleets
  bench nats [--quick|--trial] [--only ROW]
                                      compare with NATS JetStream, on one node and on three
  bench sql [--quick] [--only ROW]    compare SQL jobs with Flink, and check the goals of SQL, tables and schemas
  bench scale [--quick|--large]       measure 100,000 partitions, 10 GB of data, long queues and restarts
  conformance [SUITE] [--only TEXT] [--list] [--quick] [--rounds N] [--write-page] [--peer|--cluster] [--release]
                                      test the broker with real clients; results are in docs/compat/;
                                      --peer tests the original broker instead, and --cluster three nodes
  peer rabbitmq [--port N] [--management PORT] [--data DIR]
                                      install RabbitMQ and run it in the foreground (as root)
  stores                              run the bucket tests against a second S3 server and a broken one
  readme [PAGE] [--release]           run the code blocks of README.md and docs/user/
  fuzz [--seconds N] [TARGET]...      run the fuzz targets
  mutants [--count N] [--seed N] [--minutes N] [--fresh]
                                      mutation-test the WAL and spill code
  nightly [--only TEXT]... [--fresh] [--part N] [--list]
                                      run all data-loss tests for hours, or one Nth as long; resumes if
                                      interrupted; records each result in docs/reliability.md

--install lets a command install missing system packages. CI=true implies that, and fails on a missing client.
";

fn main() -> ExitCode {
    if checked::is_compiler_wrapper() {
        return checked::run_compiler();
    }
    let (install, arguments): (Vec<String>, Vec<_>) = std::env::args().skip(1).partition(|word| word == "--install");
    let policy = Policy::new(std::env::var("CI").ok().as_deref(), !install.is_empty());
    let Some((command, rest)) = arguments.split_first() else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };
    let outcome = Workspace::find(policy).and_then(|workspace| match command.as_str() {
        "test" => test::run(&workspace, rest),
        "tidy" => counted(policy, |report| tidy::run(&workspace, report)),
        "site" => site::command(&workspace),
        "stores" => counted(policy, |report| test::other_stores(&workspace, report)),
        "sql" => sql::command(&workspace, rest),
        "dist" => dist::command(&workspace, rest),
        "release" => release::command(&workspace, rest),
        "deny" => counted(policy, |report| deny::check(&workspace, deny::ALL, report)),
        "deployments" => deploy::parts::command(&workspace, rest),
        "sim" => programs::sim(&workspace, rest),
        "torture" => programs::torture(&workspace, rest),
        "bench" => programs::bench(&workspace, rest),
        "conformance" => conformance::command(&workspace, rest),
        "peer" => programs::peer(&workspace, rest),
        "readme" => readme::command(&workspace, rest),
        "fuzz" => fuzz::command(&workspace, rest),
        "mutants" => mutants::command(&workspace, rest),
        "nightly" => nightly::command(&workspace, rest),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(true)
        }
        other => Err(format!("unknown command {other:?}\n\n{USAGE}")),
    });
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("xtask: {why}");
            ExitCode::from(2)
        }
    }
}
