// SPDX-License-Identifier: Apache-2.0
//! Binds a subscription `T/REST` to the topic or exchange `T` of another protocol, whichever of them comes first.
//!
//! A binding needs a subscription, a topic and a right. SUBSCRIBE binds if the other two exist. Otherwise a *sweep*
//! over the namespace's subscriptions binds later:
//!
//! | Event | Sweep |
//! |---|---|
//! | a new topic that some filter names | at once and to the end, so that the topic's first record finds its bindings |
//! | new rights, where a missing right withholds records | in slices |
//! | a start, or a binding that the shard had no room for | in slices |
//!
//! Binding twice changes nothing, so a sweep stores no position.

use super::pairs::{Key, SUBSCRIPTION, SWEEP};
use super::store::Table;
use super::subscribing::foreign_binding;
use super::{Sequel, Sessions, TIMER_BYTES_MAX};
use crate::topic::{self, EXCHANGE, LOG};
use bytes::Bytes;
use kernel::api::queue::{Bind, BindTo, DeclareExchange, QueueError};
use kernel::auth::{Action, Admission, Principal};
use kernel::routing::Arguments;
use kernel::{Command, Ctx, Reply};
use model::{ConnectionId, NamespaceId, TopicId};
use std::ops::Bound::Included;
use std::sync::Arc;

/// One decision looks at this many subscriptions.
const SLICE_SUBSCRIPTIONS_MAX: usize = 256;
/// The pause before another attempt to bind on a full shard.
const RETRY_MS: u64 = 1_000;

impl Sessions {
    /// Most first levels name no topic, so the inline command may fail.
    pub(super) fn bind_foreign(&mut self, ctx: &Ctx, queue: Arc<str>, filter: &str) {
        let Some(bind) = foreign_binding(queue, filter) else { return };
        let namespace = ctx.namespace;
        let whole = topic::key(filter);
        if ctx.allows(topic::records_under(ctx, &bind.source, &bind.key, &whole), Action::Read) {
            // Unchecked: a filter may be wider than the user's rights, because the session asks about each delivery.
            let inline = self.run_inline_as(ctx.unchecked(), Command::Bind(bind));
            return self.sequels.push(Sequel::BoundForeign { namespace, inline });
        }
        let name = bind.source;
        let look = DeclareExchange { id: TopicId::NONE, name, settings: None, by_policy: false, is_given: false };
        let inline = self.run_inline(namespace, Command::DeclareExchange(look));
        self.sequels.push(Sequel::Withheld { ctx: ctx.clone(), filter: filter.into(), inline });
    }

    pub(super) fn bound_foreign(&mut self, namespace: NamespaceId, reply: &Reply) {
        match reply {
            Reply::Done(Err(QueueError::Overloaded { retry_after_ms: Some(_) } | QueueError::StorageFull)) => {
                // Aligned times merge the timers of many failures.
                self.store.wake_at((self.now.wall_ms + 1).next_multiple_of(RETRY_MS), Key::new(SWEEP, namespace, &[]));
            }
            // The kernel has logged the quota, which changes with the rights.
            Reply::Done(Err(QueueError::Full(_))) => {
                self.withheld.insert(namespace);
            }
            _ => {}
        }
    }

    /// Logs a missing right, if `reply` says that the topic exists.
    pub(super) fn report_withheld(&mut self, ctx: &Ctx, filter: &str, reply: &Reply) {
        if let (Reply::Exchange(Ok(_)), Some((source, _))) = (reply, topic::foreign(filter)) {
            let outcome =
                format_args!("access denied: the MQTT filter {filter} gets no records without the right Read");
            ctx.refused(format_args!("topic {source}"), "permission", outcome);
            self.withheld.insert(ctx.namespace);
        }
    }

    pub(super) fn rights_changed(&mut self) {
        let mut namespaces = std::mem::take(&mut self.withheld);
        if !std::mem::replace(&mut self.has_seen_rights, true) {
            namespaces.extend(self.store.namespaces_with_first_levels());
        }
        namespaces.into_iter().for_each(|namespace| self.store.wake(Key::new(SWEEP, namespace, &[])));
    }

    /// Binds one slice of the subscriptions to a new topic.
    pub(super) fn bind_new_topic(&mut self, namespace: NamespaceId, name: &str, position: &mut Option<Bytes>) {
        if name == LOG {
            return self.end_recording_of_everything(namespace);
        }
        let from = position.take().unwrap_or_default();
        if self.store.has_first_level(namespace, name) {
            *position = self.sweep(namespace, &from, |source| source == name);
        }
    }

    /// The timer's name is the position of the sweep.
    pub(super) fn continue_sweep(&mut self, timer: &Key) {
        self.decision_bytes += TIMER_BYTES_MAX;
        if let Some(next) = self.sweep(timer.namespace(), timer.name(), |_| true) {
            self.store.wake(Key::new(SWEEP, timer.namespace(), &next));
        }
    }

    /// Binds the subscriptions of one slice whose first level is wanted. Returns the position of the next slice.
    fn sweep(&mut self, namespace: NamespaceId, from: &[u8], is_wanted: impl Fn(&str) -> bool) -> Option<Bytes> {
        let first = Key::new(SUBSCRIPTION, namespace, from);
        let slice_of = |table| {
            let keys = self.store.table(table).iter_from(Included(&first)).map(|(key, _)| key);
            let keys = keys.take_while(|key| (key.kind(), key.namespace()) == (SUBSCRIPTION, namespace));
            keys.take(SLICE_SUBSCRIPTIONS_MAX + 1)
        };
        let mut slice: Vec<&Key> = slice_of(Table::Durable).chain(slice_of(Table::Volatile)).collect();
        slice.sort();
        let next = slice.get(SLICE_SUBSCRIPTIONS_MAX).map(|key| Bytes::copy_from_slice(key.name()));
        let wanted = slice.into_iter().take(SLICE_SUBSCRIPTIONS_MAX).filter_map(|key| {
            let shared = topic::shared(key.filter());
            let filter = shared.unwrap_or(key.filter());
            topic::foreign(filter).filter(|(source, _)| is_wanted(source))?;
            let queue = if shared.is_some() { topic::share_queue(key.filter()) } else { key.queue() };
            Some((self.subscriber(namespace, &key.queue())?, queue, filter.to_owned()))
        });
        for (ctx, queue, filter) in wanted.collect::<Vec<_>>() {
            self.bind_foreign(&ctx, queue, &filter);
        }
        next
    }

    /// The user of a session, without an address. `None` if that user no longer exists.
    fn subscriber(&self, namespace: NamespaceId, queue: &str) -> Option<Ctx> {
        let session = Key::session(namespace, queue);
        let pair = self.session_pair(&session)?;
        let entitlements = self.online.get(&session).and_then(|online| online.entitlements.as_ref());
        let principal = match &*pair.user {
            "" => Principal::Anonymous,
            user if pair.needs_no_account => self.access.enter(namespace, user, entitlements, Admission::Certified)?,
            user => self.access.enter(namespace, user, entitlements, Admission::Visitor)?,
        };
        let principal = principal.with_client_id(&pair.client_id(&session));
        Some(Ctx { principal, namespace, connection: ConnectionId(0) })
    }

    /// Earlier versions left two bindings that would make a new topic of this name record every message.
    fn end_recording_of_everything(&mut self, namespace: NamespaceId) {
        for (source, destination) in [(EXCHANGE, LOG), (LOG, EXCHANGE)] {
            let source = source.into();
            let destination = BindTo::Topic(destination.into());
            let bind = Bind { source, destination, key: Arc::from(*b"#"), arguments: Arguments::default() };
            self.run_inline(namespace, Command::Unbind(bind));
        }
    }
}
