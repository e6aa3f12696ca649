// SPDX-License-Identifier: Apache-2.0
//! Formats a routing key for a log line in the terms of the client's own protocol.
//!
//! Must not know: any protocol's terms. The heads' coordinators supply them.

use crate::api::command::Ctx;
use crate::api::queue::Route;
use crate::journal::Journal;

impl Journal {
    /// Returns `None` unless the caller knows the key under another name.
    pub(crate) fn describe_key(&self, ctx: &Ctx, topic: &str, key: &[u8]) -> Option<String> {
        self.state.converters().find_map(|converter| converter.describe_key(ctx, topic, key))
    }

    /// The destination of the caller's publish.
    pub(crate) fn describe_route(&self, ctx: &Ctx, route: &Route) -> String {
        let own_words = route.keys.first().and_then(|key| self.describe_key(ctx, &route.topic, key));
        own_words.unwrap_or_else(|| format!("topic {}", route.topic))
    }

    /// Like [`Journal::describe_key`] for a publish whose client has left.
    pub(super) fn key_in_own_words(&self, topic: &str, route: &Route) -> Option<String> {
        let key = std::str::from_utf8(route.keys.first()?).ok()?;
        self.state.stores.values().find_map(|hosted| hosted.properties.key_words?(topic, key))
    }
}
