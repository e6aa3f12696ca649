// SPDX-License-Identifier: Apache-2.0
//! DescribeLogDirs: the single log directory and the size of each partition that this broker leads.
//!
//! A partition's size covers its stored records in both the memory tail and segments.

use super::context::Cx;
use super::outcome::{Outcome, Started};
use super::partition_walk::Walk;
use crate::errors;
use crate::map;
use crate::wire::messages::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult,
    DescribeLogDirsTopic,
};
use crate::wire::{ErrorCode, Text};
use kernel::api::error::DescribeError;
use kernel::api::reply::Described;
use kernel::auth::Action;
use std::sync::atomic::Ordering;

/// A DescribeLogDirs request in flight.
pub struct Running {
    walk: Walk,
}

pub fn start(cx: &mut Cx<'_>, request: DescribeLogDirsRequest) -> Started<Running> {
    if !map::may_cluster(cx.who, Action::Describe) {
        let code = ErrorCode::ClusterAuthorizationFailed.number();
        // Before version 3, the empty result signals the error.
        return Started::Done(
            cx.answer(&DescribeLogDirsResponse { throttle_time_ms: 0, error_code: code, results: Vec::new() }, code),
        );
    }
    let mut walk = Walk::new(0);
    match request.topics {
        None => walk.add_all(cx),
        Some(topics) => topics.into_iter().for_each(|topic| walk.add(cx, topic.topic, &topic.partitions)),
    }
    walk.keep_reported(cx);
    let mut running = Running { walk };
    match running.walk.advance(cx) {
        false => Started::Running(running),
        true => Started::Done(running.answer(cx)),
    }
}

impl Running {
    pub fn reply(&mut self, cx: &mut Cx<'_>, part: u32, result: Result<Described, DescribeError>) -> Option<Outcome> {
        self.walk.reply(cx, part, result, errors::describe).then(|| self.answer(cx))
    }

    /// Omits unknown partitions.
    fn answer(&mut self, cx: &Cx<'_>) -> Outcome {
        let mut topics = Vec::new();
        for visited in std::mem::take(&mut self.walk.topics) {
            let partition = |(index, described): (i32, Result<Described, ErrorCode>)| {
                Some(DescribeLogDirsPartition {
                    partition_index: index,
                    partition_size: i64::try_from(described.ok()?.stored_bytes).unwrap_or(i64::MAX),
                    offset_lag: 0,
                    is_future_key: false,
                })
            };
            let partitions: Vec<_> = visited.partitions.into_iter().filter_map(partition).collect();
            if !partitions.is_empty() {
                topics.push(DescribeLogDirsTopic { name: visited.name, partitions });
            }
        }
        let volume = &cx.settings.volume;
        let result = DescribeLogDirsResult {
            error_code: 0,
            log_dir: Text::from(&*cx.settings.log_dir),
            topics,
            total_bytes: volume.total_bytes.load(Ordering::Relaxed),
            usable_bytes: volume.usable_bytes.load(Ordering::Relaxed),
            is_cordoned: false,
        };
        cx.answer(&DescribeLogDirsResponse { throttle_time_ms: 0, error_code: 0, results: vec![result] }, 0)
    }
}
