// SPDX-License-Identifier: Apache-2.0
//! The message group of a copy for a queue. The group is the copy's key, by which a FIFO queue orders its messages.
//!
//! Owns: the default group, and the form of a group. Must not know: how a queue keeps the order.
//! Source: Amazon EventBridge API Reference, `SqsParameters`.

use crate::definitions::Destination;
use crate::event::Event;
use crate::fields;
use crate::transform::Transform;
use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

/// SQS's bound of a `MessageGroupId`.
const GROUP_BYTES_MAX: usize = 128;
/// SQS demands this end of each FIFO queue's name, and allows it in no other name.
const FIFO_SUFFIX: &str = ".fifo";

/// The group that a target names.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageGroup {
    Fixed(String),
    /// A path such as `$.data.customer`.
    Path(String),
}

/// The compiled rule for the keys of one target's copies.
#[derive(Clone, Debug)]
pub enum Grouping {
    /// A copy keeps the key of its event.
    Keep,
    /// The group of the events without a key. Otherwise each of them would be a group of its own, and have no order.
    Fallback(String),
    Fixed(String),
    Path(Transform),
}

impl Grouping {
    /// # Errors
    /// The reason why the target's group or path is invalid.
    pub fn of(trigger: &str, to: &Destination) -> Result<Grouping, String> {
        match to {
            Destination::GroupedQueue { group: MessageGroup::Fixed(group), .. } => checked(group).map(Grouping::Fixed),
            Destination::GroupedQueue { group: MessageGroup::Path(path), .. } => {
                Transform::path(path).map(Grouping::Path).map_err(|error| error.to_string())
            }
            Destination::Queue(name) if name.ends_with(FIFO_SUFFIX) => Ok(Grouping::Fallback(trigger.to_owned())),
            _ => Ok(Grouping::Keep),
        }
    }

    /// The group that replaces the event's key, if any. Adds the bytes of JSON that a path has read to `read_bytes`.
    ///
    /// # Errors
    /// The reason why the path yields no group for this event.
    pub fn group(&self, event: &Event<'_>, has_key: bool, read_bytes: &mut usize) -> Result<Option<String>, String> {
        let path = match self {
            Grouping::Keep => return Ok(None),
            Grouping::Fallback(_) if has_key => return Ok(None),
            Grouping::Fallback(group) | Grouping::Fixed(group) => return Ok(Some(group.clone())),
            Grouping::Path(path) => path,
        };
        let (output, bytes) = path.apply_with_cost(event);
        *read_bytes += bytes;
        let body = output.map_err(|error| format!("the path to the message group failed: {error}"))?.body;
        let json = String::from_utf8_lossy(&body);
        if json == "null" || json.starts_with(['{', '[']) {
            return Err("the event has no text or number at the path to the message group".to_owned());
        }
        checked(fields::string(&json).as_deref().unwrap_or(&json)).map(Some)
    }
}

fn checked(group: &str) -> Result<String, String> {
    if !(1..=GROUP_BYTES_MAX).contains(&group.len()) || group.contains(char::is_control) {
        return Err(format!("a message group has 1 to {GROUP_BYTES_MAX} bytes, and no control character"));
    }
    Ok(group.to_owned())
}
