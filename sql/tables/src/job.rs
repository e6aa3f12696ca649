// SPDX-License-Identifier: Apache-2.0
//! The process of a table's job: the pace of commits and of maintenance.
//!
//! Must not know: the contents of a table.

use crate::draft::now_ms;
use crate::error::{Result, TableError};
use crate::keeper::Keeper;
use crate::maintenance::Reach;
use crate::records::day_of;
use spill::Budget;
use sql_api::job::{End, Object, Status};
use sql_api::worker::Limits;
use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime};
use topics::Broker;

const BUFFER_BYTES_MAX: u64 = 128 << 20;
/// A commit holds the buffer, a file and the writer's pages at once, and a rewrite also the file that it reads.
const BUFFERS_IN_MEMORY: u64 = 8;
const FETCH_WAIT: Duration = Duration::from_millis(250);
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(3600);

/// Records wait this long for further records, and during a backlog this long for the first commit of a run.
const GATHER_TIME: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Each commit leaves about 30 KB for a day. So a trickle commits every 20 s, and a flow every 60 s.
const SMALL_COMMIT_COST: Duration = Duration::from_secs(20);
const SMALL_COMMIT_BYTES_MAX: u64 = 1 << 20;
/// A quiet table saves this much time, which buys 30 prompt commits.
const SAVED_TIME_MAX: Duration = Duration::from_secs(600);

/// Keeps the topic `name` as a table, for the job `id`. Blocks until the job ends, and reports about once a second.
pub fn keep(
    broker: &Broker,
    name: &str,
    id: u64,
    limits: &Limits,
    budget: &Budget,
    report: &mut dyn FnMut(&Status),
) -> End {
    let buffer_bytes_max = BUFFER_BYTES_MAX.min(limits.child_memory_bytes_max / BUFFERS_IN_MEMORY);
    loop {
        let Err(error) = run(broker, name, id, buffer_bytes_max, budget, report);
        match error {
            // One of two writers always wins, so the table advances until the broker stops one of them.
            TableError::Overtaken => {
                tracing::info!(topic = name, "another writer has changed the table; reading it again")
            }
            TableError::Passing(why) => return End::Crashed(why),
            TableError::Lasting(why) => return End::Failed(why),
        }
    }
}

fn run(
    broker: &Broker,
    name: &str,
    id: u64,
    bytes_max: u64,
    budget: &Budget,
    report: &mut dyn FnMut(&Status),
) -> Result<Infallible> {
    let job: Object = broker.get(&format!("/v1/topics/{}/table", topics::escape(name)))?;
    if job.id != id {
        return Err(TableError::Passing("another job has replaced this job".to_owned()));
    }
    let mut keeper = Keeper::open(broker, name, &job.definition.plan, bytes_max, budget)?;
    report(&keeper.status());
    let started = Instant::now();
    let mut pace = Pace { saved: SAVED_TIME_MAX, committed: None, waiting_since: None };
    // A job that restarts often still gets its maintenance.
    let mut look_at = started;
    let mut check_at = started + CHECK_INTERVAL;
    let mut maintenance_at = started + CHECK_INTERVAL;
    loop {
        keeper.read(FETCH_WAIT)?;
        let now = Instant::now();
        if now >= look_at {
            report(&keeper.status());
            keeper.look()?;
            look_at = now + LOOK_INTERVAL;
        } else if now >= check_at {
            keeper.check()?;
            check_at = now + CHECK_INTERVAL;
        }
        if pace.takes_commit(&keeper, now) {
            keeper.commit()?;
            report(&keeper.status());
            keeper.merge(Reach::Recent)?;
        }
        if now >= maintenance_at && keeper.buffered_bytes() == 0 {
            let has_merged = keeper.merge(Reach::All { today: day_of(now_ms()).unwrap_or(0) })?;
            keeper.sweep(SystemTime::now())?;
            maintenance_at = Instant::now() + if has_merged { MAINTENANCE_INTERVAL / 6 } else { MAINTENANCE_INTERVAL };
        }
    }
}

/// A token bucket of time.
struct Pace {
    /// The time that was left after the last commit.
    saved: Duration,
    committed: Option<Instant>,
    waiting_since: Option<Instant>,
}

impl Pace {
    /// Returns whether a commit is due, and then charges for the commit.
    fn takes_commit(&mut self, keeper: &Keeper, now: Instant) -> bool {
        if !keeper.has_news() {
            return false;
        }
        let waited = now - *self.waiting_since.get_or_insert(now);
        let saved = SAVED_TIME_MAX.min(self.saved + self.committed.map_or(Duration::ZERO, |then| now - then));
        let cost = if keeper.buffered_bytes() <= SMALL_COMMIT_BYTES_MAX { SMALL_COMMIT_COST } else { WAIT_MAX };
        let is_prompt = waited >= GATHER_TIME && saved >= cost && (self.committed.is_none() || keeper.is_caught_up());
        if !is_prompt && waited < WAIT_MAX && !keeper.is_full() {
            return false;
        }
        // A full buffer is free, so that the end of a backlog shows at once.
        let saved = if keeper.is_full() { saved } else { saved.saturating_sub(cost) };
        *self = Pace { saved, committed: Some(now), waiting_since: None };
        true
    }
}
