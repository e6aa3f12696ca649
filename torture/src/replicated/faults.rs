// SPDX-License-Identifier: Apache-2.0
//! The faults. Each one is injected, shown to have taken effect, held until the clients are served, and then repaired.
//!
//! Owns: the promises about service during a fault. Must not know: the protocols, or the rules about lost data.

use super::clients::{self, Clients};
use super::machines::{self, FOUNDERS, Machines, Port, SPARE, ask, others, wait_health};
use super::network::{Network, isolate};
use super::workloads::ROAMING;
use super::{Variant, name_of};
use crate::fuse::files::{Call, FileRole, Files};
use crate::fuse::{self, Rule};
use crate::kill::shared::Shared;
use checker::rng::Rng;
use clap::ValueEnum;
use rig::bucket::trial::{POLL, eventually, lasting};
use rig::bucket::{Outcome, TIMEOUT};
use rustix::process::Signal;
use serde_json::json;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// The clients of the other machines are served again within this time.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Nodes without a majority get this long to acknowledge something: time for an election and a take-over.
const MINORITY_TIME: Duration = Duration::from_secs(6);
/// Less than half of `cluster.dead_after_ms`.
const SHORT_PAUSE_MS: Range<u64> = 100..900;
const LONG_PAUSE_MS: Range<u64> = 1_000..5_000;
/// One take-over, and the move back.
const OWNER_CHANGES_MAX: u64 = 2;
/// Far beyond every lease and timeout. Kafka refuses records that are an hour ahead of the broker.
const CLOCK_JUMP_S: i64 = 50 * 60;
/// The syncs that further power cuts interrupt, each with the number of such syncs that pass first.
const INTERRUPTED_SYNCS: &[(Call, FileRole, u64)] = &[
    // A chunk, and its name.
    (Call::Sync, FileRole::Segments, 0),
    (Call::SyncDir, FileRole::Segments, 0),
    // A snapshot, and its name.
    (Call::Sync, FileRole::Checkpoints, 0),
    (Call::SyncDir, FileRole::Checkpoints, 0),
    // The log's new start, which a purge writes after its snapshot.
    (Call::Sync, FileRole::Checkpoints, 1),
    (Call::SyncDir, FileRole::Checkpoints, 1),
];
pub const LOG_REFUSED: &str = "a node refuses its log after a mere power cut";

/// The victim of a fault owns shard 0, which holds the queues, sessions and groups.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// SIGTERM and a start of each node in turn
    Restart,
    /// SIGKILL
    Kill,
    /// SIGKILL of all nodes but one
    KillMajority,
    /// SIGSTOP until the other nodes serve, twice
    Pause,
    /// Random nodes stop for less than a second
    ShortPauses,
    /// Random nodes stop for up to five seconds
    LongPauses,
    /// The victim loses its peers, and keeps its clients
    Cut,
    /// The victim hears no peer
    CutInbound,
    /// No peer hears the victim
    CutOutbound,
    /// Two nodes lose each other, and both reach the third
    CutLink,
    /// Each sync takes 300 ms
    SlowDisk,
    /// No sync returns
    StalledDisk,
    /// Another program takes all free space
    FullDisk,
    /// The same on every machine
    FullDisks,
    /// The victim returns with an empty disk, and at first reaches only a node that lags
    WipedDisk,
    /// The victim returns with an earlier snapshot of its disk
    RolledBackDisk,
    /// One bit changes in each chunk, then in the snapshot, then in each file of the log
    FlippedBit,
    /// The same files lose their ends
    TruncatedFile,
    /// All machines lose their unsynced writes at once: in the log, in a chunk, in a snapshot and in a purge
    PowerCut,
    /// The victim loses its unsynced writes, and then forms a majority with a node that lags
    PowerCutOfOne,
    /// The victim's wall clock jumps ahead, and then behind; the victim then dies
    ClockJump,
}

/// A running cluster under load.
pub struct Injector<'a> {
    pub machines: &'a mut Machines,
    pub network: &'a mut Network,
    pub clients: &'a Clients,
    pub shared: &'a Shared,
    pub rng: Rng,
    pub variant: Variant,
    /// The power is cut only once, and a long wait is only printed: a busy machine may cause it.
    pub is_short: bool,
    pub victim: u64,
    /// The voters after the latest change of members, and those of a change that has not begun.
    pub voters: Vec<u64>,
    pub next_voters: Option<Vec<u64>>,
}

impl Injector<'_> {
    /// Returns once the cluster has recovered. A broken promise is reported to `shared`.
    ///
    /// # Errors
    /// The fault did not take effect, or the cluster did not recover.
    pub fn run(&mut self, fault: Fault) -> Outcome {
        self.choose_victim(fault)?;
        let victim = self.victim;
        let since = Instant::now();
        println!("  {} of node {victim}", name_of(&fault));
        match fault {
            Fault::Restart => return FOUNDERS.into_iter().try_for_each(|node| self.restart(node)),
            Fault::Kill => self.kill().and_then(|()| self.machines.start(&[victim]))?,
            Fault::KillMajority => self.kill_majority()?,
            Fault::Pause => self.pause_twice()?,
            Fault::ShortPauses => self.short_pauses()?,
            Fault::LongPauses => self.random_pauses(6, LONG_PAUSE_MS)?,
            Fault::Cut => self.cut(isolate(victim))?,
            Fault::CutInbound => self.cut(isolate(victim).into_iter().filter(|(_, to)| *to == victim).collect())?,
            Fault::CutOutbound => self.cut(isolate(victim).into_iter().filter(|(_, to)| *to != victim).collect())?,
            Fault::CutLink => self.cut_link()?,
            Fault::SlowDisk => self.hinder_syncs(fuse::Fault::Delayed(Duration::from_millis(300)))?,
            Fault::StalledDisk => self.hinder_syncs(fuse::Fault::Stalls)?,
            Fault::FullDisk => self.fill_disks(&[victim])?,
            Fault::FullDisks => self.fill_disks(&self.machines.nodes.ids())?,
            Fault::WipedDisk => self.wipe()?,
            Fault::RolledBackDisk => self.roll_back()?,
            Fault::FlippedBit => self.damage(flip_bit)?,
            Fault::TruncatedFile => self.damage(|file, at| Ok(file.set_len(at)?))?,
            Fault::PowerCut => self.cut_all_power()?,
            Fault::PowerCutOfOne => self.cut_power_of_one()?,
            Fault::ClockJump => self.jump_clock()?,
        }
        self.wait_recovered()?;
        let wait_max = if fault.hits_one_machine() { WAIT_MAX } else { Duration::MAX };
        self.report_waits(&others(self.victim), since, wait_max);
        // Only its own timeout frees the client of a paused node.
        if fault.hits_one_machine() && fault != Fault::Pause {
            self.report_waits(&[ROAMING], since, WAIT_MAX);
        }
        Ok(())
    }

    fn choose_victim(&mut self, fault: Fault) -> Outcome {
        let leader = eventually(|| Ok(machines::members(0, &["leader"])?.pop().ok_or("no member leads")?))?;
        self.victim = match self.variant {
            Variant::Leader => leader,
            Variant::Follower => self.rng.pick(&others(leader)),
            Variant::Change => self.rng.pick(&FOUNDERS),
        };
        if self.variant == Variant::Change {
            let candidates = if fault.needs_voter() { others(self.victim) } else { FOUNDERS.to_vec() };
            let voters = [others(self.rng.pick(&candidates)), vec![SPARE]].concat();
            self.machines.nodes.set_peers(&machines::peers(&voters))?;
            self.machines.start(&[SPARE])?;
            self.next_voters = Some(voters);
        }
        self.machines.give_first_shard(self.victim)?;
        self.clients.wait_served(&FOUNDERS)?;
        self.clients.gather_at(self.victim)
    }

    /// Begins the case's change of members, if that is still due. Each fault calls this just before it strikes.
    fn begin_change(&mut self) -> Outcome {
        let Some(voters) = self.next_voters.take() else {
            // The pause varies the phase of the heartbeats.
            return lasting(Duration::from_millis(self.rng.below(700)))();
        };
        self.voters = voters;
        let body = json!({"peers": machines::peers(&self.voters)}).to_string();
        eventually(|| ask(self.victim, "PUT /v1/cluster/peers", &body))?;
        // The fault meets a random step. In the last step, the spare votes, and the former voter has not left yet.
        let deadline = Instant::now() + Duration::from_millis(self.rng.pick(&[0, 500, 1_000, 10_000, 10_000]));
        loop {
            let learners = machines::members(self.victim, &["learner"])?;
            let leaving = machines::members(self.victim, &["leaving"])?;
            if !leaving.is_empty() || (!learners.is_empty() && Instant::now() > deadline) {
                println!("    changing to the voters {:?}: learning {learners:?}, leaving {leaving:?}", self.voters);
                return Ok(());
            }
            ensure(deadline.elapsed() < TIMEOUT, "no change of members is under way")?;
            sleep(POLL);
        }
    }

    /// Waits for the end of a change of members.
    fn wait_voters(&self) -> Outcome {
        let informant = self.voters[usize::from(self.voters[0] == self.victim)];
        eventually(|| match machines::members(informant, &["leader", "follower", "leaving"])? {
            members if members == self.voters => Ok(()),
            members => Err(format!("the members are {members:?}, not {:?}", self.voters).into()),
        })
    }

    fn wait_recovered(&self) -> Outcome {
        self.wait_voters()?;
        self.machines.nodes.wait_ready()?;
        self.machines.nodes.wait_balanced()?;
        self.clients.wait_served(&FOUNDERS)
    }

    /// `ids` are nodes, or [`ROAMING`].
    fn report_waits(&self, ids: &[u64], since: Instant, wait_max: Duration) {
        let whose =
            if ids == [ROAMING] { "of the roaming clients".to_owned() } else { format!("at the nodes {ids:?}") };
        let waits = self.clients.workloads.iter().map(|it| (name_of(it), self.clients.longest_wait(*it, ids, since)));
        let words: Vec<_> = waits.clone().map(|(name, wait)| format!("{name} {:.1}", wait.as_secs_f64())).collect();
        println!("    longest wait {whose}, in s: {}", words.join(", "));
        if let Some((name, wait)) = waits.max_by_key(|(_, wait)| *wait).filter(|(_, wait)| *wait > wait_max)
            && !self.is_short
        {
            self.shared.broken(format!("the longest wait {whose} is {wait:.2?}, for {name}"));
        }
    }

    fn expect_no_acknowledgement(&self, nodes: &[u64], since: Instant) {
        for client in self.clients.served(nodes, since) {
            self.shared.broken(format!("{client} got an acknowledgement from a node that cannot store"));
        }
    }

    /// Waits until the other nodes serve, have taken shard 0, and have ended a change without the victim.
    fn wait_take_over(&self) -> Outcome {
        self.clients.wait_served(&others(self.victim))?;
        eventually(|| match ask(others(self.victim)[0], "GET /v1/shards", "")?["shards"][0]["node"].as_u64() {
            Some(owner) if owner != self.victim => Ok(()),
            _ => Err("no other node has taken the victim's shard".into()),
        })?;
        self.wait_voters()
    }

    fn restart(&mut self, node: u64) -> Outcome {
        self.begin_change()?;
        let since = Instant::now();
        self.machines.nodes.stop(node)?;
        self.clients.wait_served(&others(node))?;
        self.machines.start(&[node])?;
        self.wait_recovered()?;
        for error in self.clients.errors(&others(node), since) {
            self.shared.refuse(format!("in the planned restart of node {node}, {error}"));
        }
        self.report_waits(&others(node), since, WAIT_MAX);
        Ok(())
    }

    fn kill(&mut self) -> Outcome {
        self.begin_change()?;
        self.machines.nodes.kill(self.victim)?;
        self.wait_take_over()
    }

    fn kill_majority(&mut self) -> Outcome {
        self.begin_change()?;
        let dead: Vec<u64> = self.machines.nodes.ids().into_iter().filter(|node| *node != self.victim).collect();
        dead.iter().try_for_each(|node| self.machines.nodes.kill(*node))?;
        let since = Instant::now();
        sleep(MINORITY_TIME);
        self.expect_minority(since)?;
        self.machines.start(&dead)
    }

    fn expect_minority(&self, since: Instant) -> Outcome {
        clients::expect_no_read(self.victim).unwrap_or_else(|why| self.shared.broken(why.to_string()));
        wait_health(self.victim, "503 Service Unavailable: waiting: no majority")?;
        self.expect_no_acknowledgement(&[self.victim], since);
        Ok(())
    }

    /// A failure detector that has seen a node return must not wait longer for that node the next time.
    fn pause_twice(&mut self) -> Outcome {
        self.while_paused(self.victim, || self.wait_take_over())?;
        self.wait_recovered()?;
        self.machines.give_first_shard(self.victim)?;
        self.begin_change()?;
        self.while_paused(self.victim, || self.wait_take_over())
    }

    fn while_paused(&self, node: u64, hold: impl FnOnce() -> Outcome) -> Outcome {
        self.machines.nodes.signal(node, Signal::STOP)?;
        let since = Instant::now();
        hold()?;
        ensure(self.clients.served(&[node], since).is_empty(), "the node has not paused")?;
        self.machines.nodes.signal(node, Signal::CONT)
    }

    fn random_pauses(&mut self, count: u64, pause_ms: Range<u64>) -> Outcome {
        self.begin_change()?;
        let mut node = self.victim;
        for _ in 0..count {
            let pause = Duration::from_millis(self.rng.within(pause_ms.clone()));
            self.while_paused(node, lasting(pause))?;
            sleep(Duration::from_millis(self.rng.within(300..1_000)));
            node = self.rng.pick(&FOUNDERS);
        }
        Ok(())
    }

    fn short_pauses(&mut self) -> Outcome {
        let before = self.machines.epoch_sum()?;
        self.random_pauses(20, SHORT_PAUSE_MS)?;
        let changes = self.machines.epoch_sum()? - before;
        println!("    {changes} changes of an owner");
        if changes > OWNER_CHANGES_MAX {
            self.shared.broken(format!("short pauses changed an owner {changes} times"));
        }
        Ok(())
    }

    fn cut(&mut self, cuts: Vec<(u64, u64)>) -> Outcome {
        self.begin_change()?;
        let since = self.network.set_cuts(cuts)?;
        self.wait_take_over()?;
        self.expect_minority(since)?;
        self.clients.wait_served(&[ROAMING])?;
        self.network.heal()
    }

    /// The owner of shard 0 stays, so the other end of the link becomes the victim.
    fn cut_link(&mut self) -> Outcome {
        let owner = self.victim;
        self.victim = self.rng.pick(&others(owner));
        self.clients.gather_at(self.victim)?;
        self.begin_change()?;
        self.network.set_cuts(vec![(owner, self.victim), (self.victim, owner)])?;
        wait_health(self.victim, "503")?;
        self.clients.wait_served(&[others(self.victim), vec![ROAMING]].concat())?;
        self.network.heal()
    }

    fn hinder_syncs(&mut self, fault: fuse::Fault) -> Outcome {
        self.begin_change()?;
        let mount = &self.machines.mounts[&self.victim];
        let before = mount.hits();
        for place in [FileRole::Log, FileRole::Segments, FileRole::Checkpoints, FileRole::Elsewhere] {
            mount.plant(Rule { call: Call::Sync, place, after: 0, times: u64::MAX, fault });
        }
        ensure(mount.wait_hits(before, 1, TIMEOUT), "the node never syncs")?;
        sleep(2 * WAIT_MAX);
        self.clients.wait_served(&others(self.victim))?;
        mount.release();
        Ok(())
    }

    fn fill_disks(&mut self, full: &[u64]) -> Outcome {
        self.begin_change()?;
        full.iter().for_each(|machine| self.machines.disks[machine].with_files(Files::fill));
        for machine in full {
            // Our disk frees a deleted file at the sync of its directory, which a real journal does by itself.
            let reserve = self.machines.replica(*machine, "reserve");
            eventually(|| ensure(!reserve.exists(), "the node keeps its reserve on a full disk"))?;
            self.machines.sync_replica(*machine)?;
        }
        wait_health(self.victim, "full")?;
        sleep(WAIT_MAX);
        if full.len() == 1 {
            self.clients.wait_served(&FOUNDERS)?;
        } else {
            let since = Instant::now();
            sleep(WAIT_MAX);
            self.expect_no_acknowledgement(&FOUNDERS, since);
        }
        full.iter().for_each(|machine| self.machines.disks[machine].with_files(Files::recount));
        Ok(())
    }

    fn shuffled_others(&mut self) -> [u64; 2] {
        let mut others = others(self.victim);
        self.rng.shuffle(&mut others);
        [others[0], others[1]]
    }

    /// Cuts one node off until it lacks acknowledged records. Returns that node, and the victim's partner.
    fn let_one_lag(&mut self) -> Outcome<[u64; 2]> {
        let mut others = self.shuffled_others();
        // The cluster refuses to replace a healthy voter while another one is silent, so the one that leaves lags.
        others.sort_by_key(|node| self.next_voters.as_ref().is_some_and(|voters| voters.contains(node)));
        let [lagging, partner] = others;
        self.network.set_cuts(isolate(lagging))?;
        self.clients.wait_served(&[self.victim, partner])?;
        self.begin_change().map(|()| [lagging, partner])
    }

    /// If the empty disk voted, it would elect the lagging node, and both would overwrite the last copy.
    fn wipe(&mut self) -> Outcome {
        let victim = self.victim;
        let [_, partner] = self.let_one_lag()?;
        self.machines.nodes.kill(victim)?;
        self.machines.remount(victim, |disk| disk.with_files(|files| *files = Files::default()))?;
        ensure(!self.machines.replica(victim, "").exists(), "the disk is not empty")?;
        let since = self.network.set_cuts(isolate(partner))?;
        let served = thread::scope(|scope| {
            let starting = scope.spawn(|| self.machines.start(&[victim]));
            sleep(MINORITY_TIME);
            let served = self.clients.served(&FOUNDERS, since);
            self.network.heal()?;
            starting.join().map_err(|_| "a thread panicked")?.map(|()| served)
        })?;
        // After a change, the spare and the lagging node may be a true majority.
        if !served.is_empty() && self.variant != Variant::Change {
            self.shared.broken(format!("an empty and a lagging disk have served {served:?}"));
        }
        Ok(())
    }

    fn roll_back(&mut self) -> Outcome {
        let snapshot = self.machines.disks[&self.victim].with_files(|files| files.clone());
        self.clients.wait_served(&FOUNDERS)?;
        self.kill()?;
        self.machines.remount(self.victim, |disk| disk.with_files(|files| *files = snapshot))?;
        self.start_with_refused_log()
    }

    /// Starts the victim, which must set its log aside.
    fn start_with_refused_log(&self) -> Outcome {
        let refused = self.machines.replica(self.victim, "raft.refused");
        match self.machines.start(&[self.victim]) {
            // A node that learns of its loss from a peer exits, and its supervisor starts it again.
            Err(why) if why.to_string().contains("rolled back") => self.machines.start(&[self.victim])?,
            started => started?,
        }
        ensure(refused.exists(), "the node goes on with a log that has lost data")?;
        fs::remove_dir_all(refused)?;
        self.machines.sync_replica(self.victim)
    }

    /// `spoil` damages a file at a position.
    fn damage(&mut self, spoil: fn(&File, u64) -> Outcome) -> Outcome {
        let [chunks, snapshot, log] =
            ["chunks", "raft/snapshot", "raft/wal/00"].map(|path| self.machines.replica(self.victim, path));
        eventually(|| ensure(snapshot.exists(), "the load causes no snapshot"))?;
        // The node can delete chunks before its scrub reads them, so a round may show no repair.
        eventually(|| {
            let mut damaged = self.spoil_all(&chunks, spoil)?;
            let is_pending = |(path, intact): &(PathBuf, Vec<u8>)| fs::read(path).is_ok_and(|now| now != *intact);
            eventually(|| ensure(!damaged.iter().any(is_pending), "a damaged chunk is not fetched again"))?;
            damaged.retain(|(path, _)| path.exists());
            ensure(!damaged.is_empty(), "no chunk lives until its repair")
        })?;
        for path in [snapshot, log] {
            self.kill()?;
            self.spoil_all(&path, spoil)?;
            self.start_with_refused_log()?;
            self.wait_recovered()?;
        }
        Ok(())
    }

    /// Damages a file, or each finished file of a directory. Returns the former contents.
    fn spoil_all(&mut self, path: &Path, spoil: fn(&File, u64) -> Outcome) -> Outcome<Vec<(PathBuf, Vec<u8>)>> {
        let paths = match path.is_dir() {
            true => fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<Outcome<_>>()?,
            false => vec![path.to_owned()],
        };
        let mut damaged = Vec::new();
        for path in paths.into_iter().filter(|path| path.extension().is_none_or(|extension| extension != "new")) {
            // A running node may have deleted the file.
            let Ok(mut file) = File::options().read(true).write(true).open(&path) else { continue };
            let mut intact = Vec::new();
            std::io::Read::read_to_end(&mut file, &mut intact)?;
            // The zeros of a prepared log file hold no data.
            let used: Vec<u64> = (0..).zip(&intact).filter(|(_, byte)| **byte != 0).map(|(at, _)| at).collect();
            if !used.is_empty() {
                spoil(&file, self.rng.pick(&used))?;
                damaged.push((path, intact));
            }
        }
        Ok(damaged)
    }

    fn cut_power(&mut self, machines: &[u64]) -> Outcome {
        // With stalled syncs, the logs have unsynced writes at the cut, and an early acknowledgement has time to leave.
        self.stall(machines, (Call::Sync, FileRole::Log, 0));
        let is_dirty = |machine| self.machines.disks[machine].with_files(|files| files.has_unsynced(FileRole::Log));
        eventually(|| ensure(machines.iter().any(is_dirty), "no log has unsynced writes"))?;
        sleep(Duration::from_millis(self.rng.within(100..300)));
        machines.iter().try_for_each(|machine| self.machines.nodes.signal(*machine, Signal::STOP))?;
        machines.iter().for_each(|machine| self.machines.mounts[machine].power_off());
        for machine in machines {
            self.machines.nodes.kill(*machine)?;
            self.machines.remount(*machine, |disk| disk.lose_power(&mut self.rng))?;
        }
        Ok(())
    }

    fn stall(&self, machines: &[u64], (call, place, after): (Call, FileRole, u64)) {
        let rule = Rule { call, place, after, times: u64::MAX, fault: fuse::Fault::Stalls };
        machines.iter().for_each(|machine| self.machines.mounts[machine].plant(rule));
    }

    fn cut_all_power(&mut self) -> Outcome {
        let all = self.machines.nodes.ids();
        self.begin_change()?;
        self.cut_power(&all)?;
        self.start_with_intact_logs(&all)?;
        for sync in if self.is_short { &[] } else { INTERRUPTED_SYNCS } {
            self.wait_recovered()?;
            let hits = || self.machines.mounts.values().map(fuse::Mounted::hits).sum::<u64>();
            let before = hits();
            self.stall(&all, *sync);
            eventually(|| ensure(hits() >= before + 2, &format!("no majority reaches {sync:?}")))?;
            self.cut_power(&all)?;
            self.start_with_intact_logs(&all)?;
        }
        Ok(())
    }

    fn start_with_intact_logs(&self, machines: &[u64]) -> Outcome {
        let started = self.machines.start(machines);
        let has = |path| machines.iter().any(|machine| self.machines.replica(*machine, path).exists());
        ensure(!has("raft.refused") && !has("raft/refused"), LOG_REFUSED).and(started)
    }

    fn cut_power_of_one(&mut self) -> Outcome {
        let [lagging, partner] = self.let_one_lag()?;
        self.cut_power(&[self.victim])?;
        self.network.set_cuts(isolate(partner))?;
        self.start_with_intact_logs(&[self.victim])?;
        self.clients.wait_served(&[self.victim, lagging])?;
        self.network.heal()
    }

    fn jump_clock(&mut self) -> Outcome {
        self.begin_change()?;
        for offset_s in [CLOCK_JUMP_S, -CLOCK_JUMP_S] {
            self.machines.set_clock(self.victim, offset_s)?;
            eventually(|| ensure((clock_offset_s(self.victim)? - offset_s).abs() < 60, "the clock has not jumped"))?;
            sleep(WAIT_MAX);
            self.clients.wait_served(&FOUNDERS)?;
        }
        self.kill()?;
        self.machines.start(&[self.victim])
    }
}

impl Fault {
    /// The fault waits for snapshots, so the load must fill the log quickly.
    pub fn needs_snapshots(self) -> bool {
        matches!(self, Fault::FlippedBit | Fault::TruncatedFile | Fault::PowerCut)
    }

    /// The other machines stay well and connected, so [`WAIT_MAX`] holds for their clients.
    fn hits_one_machine(self) -> bool {
        use Fault::*;
        !matches!(self, KillMajority | LongPauses | FullDisks | WipedDisk | PowerCut | PowerCutOfOne)
    }

    /// The fault would miss a node that only serves, so a change must replace another machine than the victim.
    fn needs_voter(self) -> bool {
        use Fault::*;
        !matches!(self, Restart | Kill | Pause | ShortPauses | LongPauses | Cut | CutInbound | CutOutbound | CutLink)
    }
}

fn flip_bit(file: &File, at: u64) -> Outcome {
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    Ok(file.write_all_at(&[byte[0] ^ (1 << (at % 8))], at)?)
}

/// The node stamps a message that arrives over HTTP with its own wall clock.
fn clock_offset_s(node: u64) -> Outcome<i64> {
    let topic = format!("clock-{}", rig::now_ms());
    let mut connection = super::workloads::connect_kafka(node)?;
    connection.create_topic(&topic, 1, &[])?;
    rig::http::call(Some(Port::Web.at(node)), &format!("POST /topics/{topic}"), "0")?;
    let (_, timestamp_ms) = connection.list_offset(&topic, 0, rig::kafka::MAX_TIMESTAMP)?;
    Ok((timestamp_ms - rig::now_ms()) / 1_000)
}

fn ensure(holds: bool, otherwise: &str) -> Outcome {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}
