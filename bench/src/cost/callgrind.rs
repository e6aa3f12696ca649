// SPDX-License-Identifier: Apache-2.0
//! Runs an ordinary broker under callgrind, and counts the instructions and allocations of all its threads.
//!
//! Owns: the conditions under which a count repeats, and reading a profile.
//! Must not know: any protocol.
//!
//! - The broker's clocks stand still (`stopped_clock.c`). No timer fires and no time budget ends, so a slow run does
//!   the same work as a fast run.
//! - The broker sees one processor, and so starts the same threads on every machine and migrates no connection.
//! - No thread preempts the thread that woke it (`SCHED_BATCH`), so other load does not change the order of threads.
//! - A client acts only while every thread sleeps ([`Counted::rest`]), so the broker always finds the same batches.

use super::Outcome;
use rig::broker::{Broker, BrokerPlan};
use rig::process;
use rustix::thread::{CpuSet, gettid, sched_getcpu, sched_setaffinity};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The time limit of every step. Callgrind slows the broker down about fifty times.
pub const TIMEOUT: Duration = Duration::from_secs(300);
/// The reading of all the broker's clocks: 2100-01-01.
pub const STOPPED_AT_S: i64 = 4_102_444_800;

const POLL: Duration = Duration::from_micros(500);
/// The functions of the C library that Rust's allocator calls for new memory.
const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];

/// The work of a broker during one count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work {
    pub instructions: u64,
    pub allocations: u64,
}

/// A broker under callgrind. Dropping the value kills the broker.
pub struct Counted {
    pub broker: Broker,
    folder: PathBuf,
}

impl Counted {
    /// Empties `folder`, and starts a broker there. Binds the calling thread to one processor, for good.
    ///
    /// # Errors
    /// Valgrind, `chrt` or the C compiler is missing, or the broker does not start.
    pub fn start(program: &Path, folder: &Path) -> Outcome<Counted> {
        let valgrind = process::find_program("valgrind").ok_or("the count needs valgrind, which is not in PATH")?;
        if folder.exists() {
            fs::remove_dir_all(folder)?;
        }
        fs::create_dir_all(folder)?;
        let mut processor = CpuSet::new();
        processor.set(sched_getcpu());
        sched_setaffinity(None, &processor)?;
        // The broker inherits this policy.
        run(Command::new("chrt").args(["--batch", "--pid", "0", &gettid().as_raw_nonzero().to_string()]))?;

        let plan = BrokerPlan::new(program, &folder.join("data"));
        let mut plan = plan.with_amqp().with_listener("rocketmq").with_listener("mqtt");
        plan.launcher = vec![valgrind.into(), format!("--callgrind-out-file={}/profile", folder.display()).into()];
        plan.launcher.extend(["--tool=callgrind", "--instr-atstart=no", "--compress-strings=no"].map(Into::into));
        // A killed valgrind leaves its pipes behind, so they must not lie in `/tmp`.
        plan.launcher.push(pipes(folder).into());
        plan.environment = vec![
            ("LD_PRELOAD".to_owned(), build_stopped_clock(folder)?.display().to_string()),
            // The default follows the machine's memory, and sets the sizes of the memory tail and the WAL's slots.
            ("POLYLOG_MEMORY_BYTES_MAX".to_owned(), "1GiB".to_owned()),
        ];
        let counted = Counted { broker: Broker::start(&plan, TIMEOUT)?, folder: folder.to_owned() };
        counted.order("instrumentation on")?;
        Ok(counted)
    }

    /// Waits until the broker has nothing left to do.
    pub fn rest(&self) -> Outcome {
        let began = Instant::now();
        while !process::is_asleep(self.broker.pid())? {
            if began.elapsed() > TIMEOUT {
                return Err("the broker does not come to rest".into());
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Counts the broker's work during `load`, and keeps the profile as `profile.1`. Call once for each broker.
    pub fn count(&self, load: impl FnOnce() -> Outcome) -> Outcome<Work> {
        self.order("zero")?;
        load()?;
        self.order("dump")?;
        read_profile(&fs::read_to_string(self.folder.join("profile.1"))?)
    }

    /// Makes callgrind carry out a command while the broker rests.
    fn order(&self, command: &str) -> Outcome {
        self.rest()?;
        let mut vgdb = Command::new("vgdb");
        run(vgdb.arg(format!("--pid={}", self.broker.pid())).arg(pipes(&self.folder)).args(command.split(' ')))?;
        self.rest()
    }
}

fn pipes(folder: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", folder.display())
}

fn build_stopped_clock(folder: &Path) -> Outcome<PathBuf> {
    let source = folder.join("stopped_clock.c");
    let library = folder.join("stopped_clock.so");
    fs::write(&source, include_str!("stopped_clock.c"))?;
    let mut cc = Command::new("cc");
    cc.args(["-O2", "-shared", "-fPIC", &format!("-DSTOPPED_AT_S={STOPPED_AT_S}")]);
    run(cc.arg(&source).arg("-ldl").arg("-o").arg(&library))?;
    Ok(library)
}

fn run(command: &mut Command) -> Outcome {
    let done = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let said = String::from_utf8_lossy(&done.stderr);
    if done.status.success() { Ok(()) } else { Err(format!("{command:?}: {said}").into()) }
}

/// Source: "Callgrind Format Specification", in valgrind's manual. A line `calls=COUNT TARGET` counts the calls from
/// one place to the function that the last line `cfn=NAME` named.
fn read_profile(profile: &str) -> Outcome<Work> {
    let mut work = Work { instructions: 0, allocations: 0 };
    let mut callee = "";
    let first_number = |text: &str| text.split_whitespace().next().unwrap_or_default().parse::<u64>();
    for line in profile.lines() {
        if let Some(name) = line.strip_prefix("cfn=") {
            callee = name;
        } else if let Some(calls) = line.strip_prefix("calls=").filter(|_| ALLOCATORS.contains(&callee)) {
            work.allocations += first_number(calls)?;
        } else if let Some(totals) = line.strip_prefix("totals:") {
            work.instructions = first_number(totals)?;
        }
    }
    match work {
        Work { instructions: 0, .. } => Err("the profile has no total".into()),
        Work { allocations: 0, .. } => Err("the profile shows no call of malloc; has the allocator changed?".into()),
        _ => Ok(work),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROFILE: &str = "events: Ir\nfn=publish\n0 40\ncfn=malloc\ncalls=7 0\n0 300\ncfn=free\ncalls=9 0\n0 200\n\
                           fn=malloc\n0 100\ncfn=_int_malloc\ncalls=2 0\n0 200\n\
                           fn=grow\ncfn=realloc\ncalls=3 0\n0 90\n\ntotals: 630\n";

    #[test]
    fn a_profile_gives_its_total_and_the_calls_of_the_allocator() {
        assert_eq!(read_profile(PROFILE).unwrap(), Work { instructions: 630, allocations: 10 });
    }

    #[test]
    fn a_truncated_profile_or_a_hidden_allocator_does_not_pass_for_a_cheap_path() {
        assert!(read_profile(&PROFILE.replace("totals: 630\n", "")).is_err());
        assert!(read_profile(&PROFILE.replace("alloc", "other")).is_err());
    }
}
