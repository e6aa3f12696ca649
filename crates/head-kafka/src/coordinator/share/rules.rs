// SPDX-License-Identifier: Apache-2.0
//! The configs of a share group, with their defaults, as a share session needs them.
//!
//! Must not know: members, or how a config takes effect.

use crate::config::{self, group::DEAD_LETTER_TOPIC};
use crate::coordinator::configs::GroupConfigs;
use crate::coordinator::pairs::GroupName;
use crate::wire::Text;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

crate::wire::field::messages! {
    Rules {
        /// False if no share group has the id.
        exists: bool,
        lock_ms: i32,
        deliveries_max: i32,
        locks_max: i32,
        retry_delay_ms: i32,
        /// See [`Rules::offset_reset`].
        offset_reset: i64,
        reads_committed: bool,
        may_renew: bool,
        is_ordered: bool,
        /// Empty if the group drops the records that it gives up.
        dead_letter_topic: Text,
    }
}

/// The first record that a group gets from a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Latest,
    Earliest,
    Ago { duration_ms: u64 },
}

/// A group's value of a config, or the default.
fn value<'a>(configs: &'a GroupConfigs, group: &GroupName, name: &str) -> &'a str {
    configs.get(group, name).or_else(|| config::group::find(name).ok()??.default).unwrap_or_default()
}

/// Like [`value`], for a count or a time. Every such config has a default, and fits the type.
pub(super) fn number(configs: &GroupConfigs, group: &GroupName, name: &str) -> i32 {
    value(configs, group, name).parse().unwrap_or(i32::MAX)
}

impl Rules {
    pub(super) fn of(configs: &GroupConfigs, group: &GroupName, exists: bool) -> Rules {
        let value = |name| value(configs, group, name);
        let number = |name| number(configs, group, name);
        let offset_reset = match value("share.auto.offset.reset") {
            "earliest" => EARLIEST,
            other => config::reset_duration_ms(other).map_or(LATEST, |ms| i64::try_from(ms).unwrap_or(i64::MAX)),
        };
        Rules {
            exists,
            lock_ms: number("share.record.lock.duration.ms"),
            deliveries_max: number("share.delivery.count.limit"),
            locks_max: number("share.partition.max.record.locks"),
            retry_delay_ms: number("share.retry.delay.ms"),
            offset_reset,
            reads_committed: value("share.isolation.level") == "read_committed",
            may_renew: value("share.renew.acknowledge.enable").eq_ignore_ascii_case("true"),
            is_ordered: value("share.order") == "key",
            dead_letter_topic: value(DEAD_LETTER_TOPIC).into(),
        }
    }

    pub fn lock_ms(&self) -> u64 {
        self.lock_ms.unsigned_abs().into()
    }

    pub fn retry_delay_ms(&self) -> u64 {
        self.retry_delay_ms.unsigned_abs().into()
    }

    pub fn deliveries_max(&self) -> u32 {
        self.deliveries_max.unsigned_abs()
    }

    pub fn offset_reset(&self) -> OffsetReset {
        match u64::try_from(self.offset_reset) {
            Ok(duration_ms) => OffsetReset::Ago { duration_ms },
            Err(_) if self.offset_reset == EARLIEST => OffsetReset::Earliest,
            Err(_) => OffsetReset::Latest,
        }
    }
}
