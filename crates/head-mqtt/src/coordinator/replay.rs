// SPDX-License-Identifier: Apache-2.0
//! Copies retained messages into a subscriber's queue, one page at a time.
//!
//! The first page shares a frame with the bindings. The connection asks for each further page when its queue is short,
//! so a subscription to a million topics needs little memory and delays nobody.
//!
//! Invariant: a copy holds the topic's current message and joins the end of the queue. A subscriber therefore never
//! gets an older message after a newer one.

use super::pairs::{self, Key, MessageValue, RETAINED, SUBSCRIPTION};
use super::{Request, Sequel, Sessions};
use crate::message::Message;
use crate::record::Writer;
use crate::subscription::Subscription;
use crate::topic;
use crate::wire::Reason;
use kernel::auth::Action;
use kernel::{Command, Ctx};

/// A page ends at the first of these bounds. A step looks up one topic.
const PAGE_RECORDS_MAX: usize = 512;
const PAGE_BYTES_MAX: usize = 128 * 1024;
const PAGE_STEPS_MAX: usize = 1_024;

/// A subscription and its position among the retained topics. `None` means that no topic remains.
#[derive(Debug)]
pub(super) struct Cursor {
    pub subscription: Subscription,
    /// The position before the page.
    pub from: Option<Vec<u8>>,
    /// The position after the page.
    pub next: Option<Vec<u8>>,
}

/// A page on its way into the queue.
#[derive(Debug)]
pub(super) struct Page {
    request: Request,
    session: Key,
    /// One entry for each subscription of the request.
    cursors: Vec<Result<Cursor, Reason>>,
    is_first: bool,
}

#[derive(Default)]
struct Collector {
    records: Writer,
    steps: usize,
}

impl Collector {
    fn is_full(&self) -> bool {
        self.steps >= PAGE_STEPS_MAX
            || self.records.count() >= PAGE_RECORDS_MAX
            || self.records.bytes() >= PAGE_BYTES_MAX
    }
}

impl Sessions {
    pub(super) fn replay(&mut self, request: Request, session: Key, filter: &str) {
        let cursor = self.cursor(&session, filter).ok_or(Reason::NO_SUBSCRIPTION_EXISTED);
        self.send_page(request, session, vec![cursor], false);
    }

    pub(super) fn cursor(&self, session: &Key, filter: &str) -> Option<Cursor> {
        let key = session.sibling(SUBSCRIPTION, filter.as_bytes());
        let (subscription, from) =
            pairs::decode_subscription(&key, self.store.get(self.store.table_of(session), &key)?)?;
        Some(Cursor { from: subscription.is_replaying.then(|| from.to_vec()), next: None, subscription })
    }

    pub(super) fn send_page(
        &mut self,
        request: Request,
        session: Key,
        cursors: Vec<Result<Cursor, Reason>>,
        is_first: bool,
    ) {
        let mut page = Page { request, session, cursors, is_first };
        let mut collector = Collector::default();
        for cursor in page.cursors.iter_mut().flatten() {
            cursor.next = self.collect(&page.request.ctx, cursor, &mut collector);
        }
        if collector.records.count() == 0 {
            return self.paged(page, None);
        }
        let route = collector.records.address(&page.session.queue());
        self.run_inline(page.session.namespace(), Command::Route(Box::new(route)));
        self.decision.moves_messages = true;
        self.sequels.push(Sequel::Paged(page));
    }

    /// Stores the subscriptions with their positions. After a `failure` the connection asks for the same page again.
    pub(super) fn paged(&mut self, page: Page, failure: Option<Reason>) {
        let table = self.store.table_of(&page.session);
        let mut answer = Vec::new();
        for cursor in page.cursors {
            match cursor {
                Err(reason) => answer.extend([reason.0, 0]),
                Ok(Cursor { subscription, from, next }) => {
                    let next = if failure.is_some() { from } else { next };
                    answer.extend([subscription.options.qos() as u8, next.is_some().into()]);
                    let key = page.session.sibling(SUBSCRIPTION, subscription.filter.as_bytes());
                    self.put(table, key, pairs::encode_subscription(&subscription, next.as_deref()));
                }
            }
        }
        self.answer(&page.request, failure.filter(|_| !page.is_first).unwrap_or(Reason::SUCCESS), &answer);
    }

    /// Adds matching messages until the page is full, and returns the next position.
    fn collect(&self, ctx: &Ctx, cursor: &Cursor, collector: &mut Collector) -> Option<Vec<u8>> {
        let Subscription { filter, options, id, .. } = &cursor.subscription;
        let filter = filter.as_bytes();
        let mut from = cursor.from.clone()?;
        let seek = |from: &[u8]| self.store.onward(Key::new(RETAINED, ctx.namespace, from));
        let mut pairs = seek(&from);
        while !collector.is_full() {
            collector.steps += 1;
            let (mut key, mut value) = pairs.next()?;
            // Only a skip over other topics needs a search from the root.
            if *key.name() < *from {
                pairs = seek(&from);
                (key, value) = pairs.next()?;
            }
            if topic::matches(filter, key.name())
                && let Some(MessageValue { due_ms, message, .. }) = MessageValue::decode(value)
                && due_ms > self.now.wall_ms
                && topic::may(ctx, message.topic, Action::Read)
            {
                let copy = Message { qos: message.qos.min(options.qos()), ..message };
                collector.records.push(self.now.wall_ms, &topic::key(message.topic), &copy, Some(*id));
            }
            from = next_candidate(filter, key.name())?;
        }
        Some(from)
    }
}

/// A lower bound for the names after `name` that the filter can match. `None` if the filter matches no later name.
///
/// The bound skips whole subtrees, so `site/+/state` costs a few steps for each device and none for other sites.
pub(super) fn next_candidate(filter: &[u8], name: &[u8]) -> Option<Vec<u8>> {
    let mut wanted_levels = topic::levels(filter);
    let mut at = 0;
    for level in topic::levels(name) {
        let parent = &name[..at];
        // The byte `0` follows `/`, so this name follows all children of the parent.
        let after_parent = || Some([parent.strip_suffix(b"/")?, b"0"].concat());
        match wanted_levels.next() {
            Some(b"#") => break,
            Some(wanted) if wanted == b"+" || wanted == level => at += level.len() + 1,
            Some(wanted) => {
                let candidates = [[parent, wanted].concat(), [parent, wanted, b"/"].concat()];
                return candidates.into_iter().find(|candidate| **candidate > *name).or_else(after_parent);
            }
            None => return after_parent(),
        }
    }
    Some([name, &[0]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn skipping_finds_the_same_names_as_a_full_scan(
            names in prop::collection::btree_set("[a!0/]{1,5}", 0..200),
            filter in "((a|a!|0|\\+|)/){0,2}(a|!|\\+|#)",
        ) {
            let is_match = |name: &&String| topic::matches(filter.as_bytes(), name.as_bytes());
            let mut visited = Vec::new();
            let mut from = Some(Vec::new());
            while let Some(name) = from.and_then(|from| names.iter().find(|name| *name.as_bytes() >= *from)) {
                prop_assert!(visited.last() < Some(&name));
                visited.push(name);
                from = next_candidate(filter.as_bytes(), name.as_bytes());
            }
            prop_assert!(visited.into_iter().filter(is_match).eq(names.iter().filter(is_match)));
        }
    }

    #[test]
    fn skipping_leaves_out_other_trees() {
        let next = |name: &str| next_candidate(b"m/+/state", name.as_bytes());
        assert_eq!(next("a/1").unwrap(), b"m");
        assert_eq!(next("m/1/log/1").unwrap(), b"m/1/state");
        assert_eq!(next("m/1/time").unwrap(), b"m/10");
        assert_eq!(next("n"), None);
    }
}
