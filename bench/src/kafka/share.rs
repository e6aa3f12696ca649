// SPDX-License-Identifier: Apache-2.0
//! A share group works off a topic: each member has a raw connection and a thread, and accepts every record.
//!
//! Owns: the members' requests, which follow the defaults of Java's share consumer.
//! Must not know: the broker under test, result storage.
//!
//! The clock runs from the moment when every member has its partitions, until the last acknowledgement is answered.

use super::TIMEOUT;
use crate::outcome::{LoadOutcome, histogram};
use hdrhistogram::Histogram;
use rig::kafka::admin::{Change, Resource};
use rig::kafka::share::{Acquired, Sharer};
use rig::kafka::{Api, Connection, WireError};
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const HEARTBEAT: Duration = Duration::from_secs(5);
const JOIN_PAUSE: Duration = Duration::from_millis(200);
/// Bounds only the end of a run, when members find nothing more.
const WAIT_MS: i32 = 100;

struct Progress {
    wanted: u64,
    accepted: AtomicU64,
    ended: OnceLock<Instant>,
}

/// Accepts the topic's `records` records with `member_count` members of a new group.
///
/// # Errors
/// A connection failed, a request was refused, or a member saw no progress for a minute.
pub fn work_off(address: SocketAddr, topic: &str, member_count: u32, records: u64) -> Result<LoadOutcome, WireError> {
    let members = join(address, topic, member_count)?;
    let begin = Instant::now();
    let progress = Progress { wanted: records, accepted: 0.into(), ended: OnceLock::new() };
    let times: Vec<_> = thread::scope(|scope| {
        let running: Vec<_> = members.into_iter().map(|member| scope.spawn(|| work(member, &progress))).collect();
        running.into_iter().map(|thread| thread.join().expect("a load thread does not panic")).collect()
    });
    let mut answer_us = histogram();
    for own in times {
        answer_us.add(own?).expect("the histograms have the same bounds");
    }
    let seconds = progress.ended.get().map_or(begin.elapsed(), |ended| *ended - begin).as_secs_f64();
    Ok(LoadOutcome { records: progress.accepted.into_inner(), seconds, answer_us })
}

/// Heartbeats until every member has partitions, and a whole round has changed nothing.
fn join(address: SocketAddr, topic: &str, member_count: u32) -> Result<Vec<(Connection, Sharer)>, WireError> {
    let open =
        |number| Ok((Connection::open(address, TIMEOUT)?, Sharer::new(topic, &format!("member-{number}"), topic)));
    let mut members = (0..member_count).map(open).collect::<Result<Vec<_>, WireError>>()?;
    members[0].0.change_setting(Resource::Group, topic, "share.auto.offset.reset", Change::Set("earliest"))?;
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        let mut is_stable = true;
        for (connection, sharer) in &mut members {
            let epoch = sharer.member_epoch;
            match connection.find_coordinator(topic).and_then(|_| connection.share_heartbeat(sharer)) {
                Err(WireError::Refused { code, .. }) if code.coordinator_busy() => is_stable = false,
                beaten => beaten?,
            }
            is_stable &= epoch == sharer.member_epoch && !sharer.partitions.is_empty();
        }
        if is_stable {
            return Ok(members);
        }
        thread::sleep(JOIN_PAUSE);
    }
    Err(WireError::Malformed { api: Api::ShareGroupHeartbeat, why: "the group does not become stable" })
}

fn work((mut connection, mut sharer): (Connection, Sharer), progress: &Progress) -> Result<Histogram<u64>, WireError> {
    let mut held = Acquired::default();
    let mut answer_us = histogram();
    let mut beaten = Instant::now();
    let mut seen = (0, Instant::now());
    while progress.ended.get().is_none() {
        if beaten.elapsed() >= HEARTBEAT {
            // The assignment is stable, so a copy takes the heartbeat and the session keeps its partitions.
            connection.share_heartbeat(&mut sharer.clone())?;
            beaten = Instant::now();
        }
        // A fetch that waits would delay the answer to its acknowledgements.
        let sent = Instant::now();
        let count = held.count();
        held = connection.share_fetch(&mut sharer, &held.ranges, if count == 0 { WAIT_MS } else { 0 })?;
        answer_us.saturating_record(sent.elapsed().as_micros() as u64);
        let accepted = progress.accepted.fetch_add(count, Ordering::Relaxed) + count;
        if accepted >= progress.wanted {
            progress.ended.get_or_init(Instant::now);
        } else if accepted > seen.0 {
            seen = (accepted, Instant::now());
        } else if seen.1.elapsed() > TIMEOUT {
            return Err(WireError::Malformed { api: Api::ShareFetch, why: "records are missing" });
        }
    }
    Ok(answer_us)
}
