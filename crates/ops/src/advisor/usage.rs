// SPDX-License-Identifier: Apache-2.0
//! Judges whether anybody still uses a topic, a queue or a group.

use super::{Code, Finding, Object, ObjectKind, Severity, command};
use crate::text::span;

/// The default of `unused_ms_min`, and its largest value: the history reaches one day further.
pub const UNUSED_MS: u64 = 7 * 86_400_000;

/// An object that the node has watched for at least `unused_ms_min`.
#[derive(Clone, Debug)]
pub struct Usage {
    pub object: Object,
    /// The object has had no traffic and no reader for at least this long.
    pub unused_ms: u64,
    /// A topic's stored bytes, or a queue's messages.
    pub contents: u64,
}

/// Finds an object that has been unused for `unused_ms_min`.
pub fn unused(usage: Usage, unused_ms_min: u64) -> Option<Finding> {
    let Usage { object, unused_ms, contents } = usage;
    if unused_ms < unused_ms_min {
        return None;
    }
    let time = span(unused_ms_min);
    let (code, stat, evidence, command) = match object.kind {
        ObjectKind::Topic => {
            let size = crate::text::bytes(contents);
            let evidence = format!("Nobody has written or read a record for {time}. The topic holds {size}.");
            (Code::UnusedTopic, Some("stored_bytes"), evidence, command::on(&object, "topic delete", &object.name, &[]))
        }
        ObjectKind::Queue => {
            let evidence = format!("The queue has had no traffic and no consumer for {time}. Messages: {contents}.");
            let command = command::on(&object, "queue delete --if-unused", &object.name, &[]);
            (Code::UnusedQueue, Some("messages"), evidence, command)
        }
        ObjectKind::Group => {
            let evidence = format!("The group has had no member and no new commit for {time}.");
            (Code::UnusedGroup, None, evidence, command::on_group(&object, "group delete"))
        }
        _ => return None,
    };
    let stats: Vec<_> = stat.map(|name| (name, contents)).into_iter().chain([("unused_ms", unused_ms_min)]).collect();
    let remedy = "If no application needs it, delete it. The command asks first.";
    Some(Finding::new(code, Severity::Notice, object, &stats, evidence).mended(remedy, command))
}
