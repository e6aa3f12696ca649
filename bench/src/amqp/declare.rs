// SPDX-License-Identifier: Apache-2.0
//! Times the declaration of many durable queues.
//!
//! Must not know: the broker under test.

use crate::outcome::{LoadOutcome, histogram};
use rig::amqp::connection::{Connection, LinkError};
use rig::amqp::queue::{self, Queue};
use std::time::{Duration, Instant};

/// Declares durable queues sequentially for `time`.
pub fn one_by_one(connection: &mut Connection, names: &str, time: Duration) -> Result<LoadOutcome, LinkError> {
    let begin = Instant::now();
    let mut answer_us = histogram();
    let mut count = 0;
    while begin.elapsed() < time {
        let at = Instant::now();
        Queue::Classic.declare(connection, &queue::name(names, count))?;
        answer_us.saturating_record(at.elapsed().as_micros() as u64);
        count += 1;
    }
    Ok(LoadOutcome { records: count, seconds: begin.elapsed().as_secs_f64(), answer_us })
}

/// Pipelines `count` declarations, and times them as one request.
pub fn at_once(connection: &mut Connection, names: &str, count: u64) -> Result<LoadOutcome, LinkError> {
    let begin = Instant::now();
    let mut answer_us = histogram();
    queue::declare_at_once(connection, names, count)?;
    answer_us.saturating_record(begin.elapsed().as_micros() as u64);
    Ok(LoadOutcome { records: count, seconds: begin.elapsed().as_secs_f64(), answer_us })
}
