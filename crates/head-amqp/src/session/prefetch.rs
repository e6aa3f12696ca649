// SPDX-License-Identifier: Apache-2.0
//! Prefetch limits on unacknowledged deliveries, per consumer and per channel. This module tracks the limits; the
//! kernel enforces them.
//!
//! `basic.qos` follows RabbitMQ. Without `global`, the limit applies separately to each later consumer. With `global`,
//! all consumers of the channel share the limit immediately. Both limits apply together, and 0 means unlimited.
//! Lowering a limit recalls no delivery. A `no_ack` consumer takes no place, but waits while the shared limit is
//! reached. `basic.get` and direct reply-to are exempt.

use std::num::NonZeroU16;

/// The limit that a channel's consumers share. `None` if the limit was lifted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shared(pub Option<NonZeroU16>);

/// A channel's current `basic.qos` settings.
#[derive(Debug, Default)]
pub struct Prefetch {
    for_new: Option<NonZeroU16>,
    shared: Option<Shared>,
}

/// The effect of a `basic.qos`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QosEffect {
    /// Existing consumers are unaffected.
    ForNew,
    /// The shared limit changed. With `is_first`, existing consumers must join the pool.
    Shared { shared: Shared, is_first: bool },
}

impl Prefetch {
    /// Applies `basic.qos`.
    pub fn set(&mut self, count: u16, global: bool) -> QosEffect {
        let limit = NonZeroU16::new(count);
        if !global {
            self.for_new = limit;
            return QosEffect::ForNew;
        }
        let is_first = self.shared.is_none();
        if is_first && limit.is_none() {
            return QosEffect::ForNew;
        }
        let shared = Shared(limit);
        self.shared = Some(shared);
        QosEffect::Shared { shared, is_first }
    }

    /// The individual and the shared limit for a new consumer.
    pub fn of_new(&self) -> (Option<NonZeroU16>, Option<Shared>) {
        (self.for_new, self.shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_for_consumers_that_come_after_it_and_a_global_one_for_all() {
        let mut prefetch = Prefetch::default();
        let two = NonZeroU16::new(2);
        let five = NonZeroU16::new(5);
        assert_eq!(prefetch.of_new(), (None, None));
        assert_eq!(prefetch.set(2, false), QosEffect::ForNew);
        assert_eq!(prefetch.of_new(), (two, None));
        assert_eq!(prefetch.set(0, true), QosEffect::ForNew, "no limit where there was none");
        assert_eq!(prefetch.set(5, true), QosEffect::Shared { shared: Shared(five), is_first: true });
        assert_eq!(prefetch.of_new(), (two, Some(Shared(five))));
        assert_eq!(prefetch.set(0, true), QosEffect::Shared { shared: Shared(None), is_first: false });
        assert_eq!(prefetch.set(0, false), QosEffect::ForNew);
        assert_eq!(prefetch.of_new(), (None, Some(Shared(None))));
    }
}
