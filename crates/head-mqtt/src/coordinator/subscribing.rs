// SPDX-License-Identifier: Apache-2.0
//! Turns subscriptions into bindings, and keeps one queue for each shared subscription.
//!
//! A filter is bound to its exchange. If the first level names a topic of another protocol, the rest of the filter is
//! bound to that topic too (`foreign.rs`). A surplus binding is harmless, because the session matches every delivery.
//!
//! Source: MQTT 5.0, sections 3.8.4, 3.10.4 and 4.8.2.

use super::pairs::{IN_USE, Key, SHARE, SUBSCRIPTION};
use super::replay::Cursor;
use super::store::{PAIR_BYTES, Table};
use super::{Request, Sequel, Sessions, first_failure};
use crate::subscription::Subscription;
use crate::topic;
use crate::wire::Reason;
use kernel::api::coordinator::InlineResult;
use kernel::api::origin::Origin;
use kernel::api::queue::{Bind, BindTo};
use kernel::routing::Arguments;
use kernel::{Command, Ctx};
use std::ops::Range;
use std::sync::Arc;

/// A subscription whose inline commands are under way.
#[derive(Debug)]
pub(super) struct Binding {
    subscription: Subscription,
    is_new: bool,
    /// The inline commands that must succeed. `None` if the node's budget refused the subscription.
    inline_commands: Option<Range<usize>>,
}

impl Sessions {
    pub(super) fn subscribe(&mut self, request: Request, session: Key, subscriptions: Vec<Subscription>) {
        if subscriptions.iter().any(|subscription| topic::reaches_stats(&subscription.filter)) {
            self.prepare_system_topics(session.namespace());
        }
        let table = self.store.table_of(&session);
        let mut bindings = Vec::with_capacity(subscriptions.len());
        for subscription in subscriptions {
            let key = session.sibling(SUBSCRIPTION, subscription.filter.as_bytes());
            let is_new = self.store.get(table, &key).is_none();
            let has_capacity = self.has_log_capacity_for(&session, &subscription)
                && (!is_new || self.reserve(PAIR_BYTES + key.0.len()));
            let inline_commands = has_capacity.then(|| self.bind(&request.ctx, &session, &subscription));
            bindings.push(Binding { subscription, is_new, inline_commands });
        }
        if self.decision.inline_commands.is_empty() {
            return self.bound(request, session, bindings, &[]);
        }
        self.sequels.push(Sequel::Bound { request, session, bindings });
    }

    fn bind(&mut self, ctx: &Ctx, session: &Key, subscription: &Subscription) -> Range<usize> {
        let queue = if subscription.is_shared() { self.open_share(ctx, &subscription.filter) } else { session.queue() };
        let first = self.decision.inline_commands.len();
        if subscription.is_shared() {
            self.declare_queue(ctx, queue.clone(), Table::Durable);
        }
        // Unchecked: a filter may be wider than the user's rights, because the session asks about each delivery.
        let last =
            self.run_inline_as(ctx.unchecked(), Command::Bind(own_binding(queue.clone(), subscription.pattern())));
        self.bind_foreign(ctx, queue, subscription.pattern());
        first..last + 1
    }

    /// The key-value pair precedes the queue, and its timer removes a share that gets no member.
    fn open_share(&mut self, ctx: &Ctx, filter: &str) -> Arc<str> {
        let share = Key::new(SHARE, ctx.namespace, filter.as_bytes());
        let queue = topic::share_queue(filter);
        if !self.store.has_members(&share) {
            self.delete_queue(ctx.namespace, queue.clone());
            self.put(Table::Durable, share, IN_USE.to_be_bytes().to_vec());
        }
        queue
    }

    pub(super) fn bound(&mut self, request: Request, session: Key, bindings: Vec<Binding>, results: &[InlineResult]) {
        if results.iter().any(|result| crate::errors::of_reply(&result.reply) == Reason::SERVER_BUSY) {
            return self.answer(&request, Reason::SERVER_BUSY, &[]);
        }
        self.renew_limits(session.namespace(), results);
        let cursors = bindings.into_iter().map(|Binding { subscription, is_new, inline_commands }| {
            if let Some(reason) = inline_commands
                .map_or(Some(Reason::QUOTA_EXCEEDED), |inline_commands| first_failure(&results[inline_commands]))
            {
                return Err(reason);
            }
            let replays = subscription.options.wants_retained(is_new) && !subscription.is_shared();
            let unfinished = || self.cursor(&session, &subscription.filter)?.from;
            Ok(Cursor { from: replays.then(Vec::new).or_else(unfinished), next: None, subscription })
        });
        let cursors = cursors.collect();
        self.send_page(request, session, cursors, true);
    }

    pub(super) fn unsubscribe(&mut self, request: &Request, session: &Key, subscriptions: &[Subscription]) {
        let table = self.store.table_of(session);
        for subscription in subscriptions {
            self.remove(table, session.sibling(SUBSCRIPTION, subscription.filter.as_bytes()));
            if !subscription.is_shared() {
                let own = own_binding(session.queue(), &subscription.filter);
                for bind in [own].into_iter().chain(foreign_binding(session.queue(), &subscription.filter)) {
                    self.run_inline(session.namespace(), Command::Unbind(bind));
                }
            }
        }
        self.answer(request, Reason::SUCCESS, &[]);
    }

    pub(super) fn end_share_if_unused(&mut self, share: Key) {
        if !self.store.has_members(&share) && self.store.get(Table::Durable, &share).is_some() {
            self.delete_queue(share.namespace(), topic::share_queue(share.filter()));
            self.remove(Table::Durable, share);
        }
    }
}

/// The binding to the filter's exchange.
fn own_binding(queue: Arc<str>, filter: &str) -> Bind {
    bind_to(queue, topic::exchange(filter.as_bytes()), filter, None)
}

/// The binding to the topic that the filter's first level may name.
pub(super) fn foreign_binding(queue: Arc<str>, filter: &str) -> Option<Bind> {
    let (source, rest) = topic::foreign(filter)?;
    Some(bind_to(queue, source, rest, Some(crate::ORIGIN)))
}

fn bind_to(queue: Arc<str>, source: &str, filter: &str, reader: Option<Origin>) -> Bind {
    Bind {
        source: source.into(),
        destination: BindTo::Queue(queue),
        key: topic::key(filter).into(),
        arguments: Arguments { reader, ..Arguments::default() },
    }
}
