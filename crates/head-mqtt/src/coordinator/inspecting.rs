// SPDX-License-Identifier: Apache-2.0
//! Serves operators: lists sessions, subscriptions, shares and retained messages, and removes some of them.
//!
//! Owns: the rights for each row, and the bounds of a page. Must not know: pages, or the stats of queues.

use super::pairs::{self, IN_USE, Key, MessageValue, NEVER, RETAINED, SESSION, SHARE, SUBSCRIPTION};
use super::replay::next_candidate;
use super::store::Table;
use super::{Request, Sessions};
use crate::inspect::{self, Deleted, Ended, Inquiry, PAYLOAD_BYTES_MAX, Position, Removal, RowPage, Totals, encode};
use crate::topic;
use crate::wire::Reason;
use crate::wire::decode::Options;
use kernel::Ctx;
use kernel::auth::{Action, Resource};
use model::NamespaceId;

/// A page ends at the first of these bounds. A step looks at one key-value pair.
const PAGE_ROWS_MAX: usize = 256;
const CHUNK_BYTES_MAX: usize = 256 * 1024;
const PAGE_STEPS_MAX: usize = 2_048;

/// The key-value pairs of a list.
#[derive(Clone, Copy)]
enum Pairs<'a> {
    All,
    OfClient(&'a str),
    Matching(&'a str),
}

/// The work and the size of a page so far. A row adds its own share beyond its key.
#[derive(Default)]
struct Cost {
    steps: usize,
    bytes: usize,
}

fn may_describe(ctx: &Ctx, queue: &str) -> bool {
    ctx.allows(Resource::Queue { namespace: ctx.namespace, name: queue }, Action::Describe)
}

/// Cuts a text between characters, so that its start is still a text.
fn start_of(payload: &[u8]) -> &[u8] {
    let start = &payload[..payload.len().min(PAYLOAD_BYTES_MAX)];
    match str::from_utf8(start) {
        Err(error) if error.error_len().is_none() && start.len() < payload.len() => &start[..error.valid_up_to()],
        _ => start,
    }
}

impl Sessions {
    pub(super) fn inspect(&mut self, request: &Request, inquiry: &Inquiry) {
        let ctx = &request.ctx;
        let namespace = request.ctx.namespace;
        let answer =
            match inquiry {
                Inquiry::Totals => encode(&self.totals(namespace)),
                Inquiry::Sessions { client_id, from } => {
                    let pairs = client_id.as_deref().map_or(Pairs::All, Pairs::OfClient);
                    encode(&self.page(Key::new(SESSION, namespace, from), pairs, |key, _, cost| {
                        self.session_row(ctx, key, cost)
                    }))
                }
                Inquiry::SessionsNamed { part, from } => {
                    encode(&self.page(Key::new(SESSION, namespace, from), Pairs::All, |key, _, cost| {
                        let is_wanted = self.session_pair(key)?.client_id(key).contains(part.as_str());
                        if is_wanted { self.session_row(ctx, key, cost) } else { None }
                    }))
                }
                Inquiry::Subscriptions { client_id, from } => {
                    let pairs = client_id.as_deref().map_or(Pairs::All, Pairs::OfClient);
                    encode(&self.page(Key::new(SUBSCRIPTION, namespace, from), pairs, |key, value, cost| {
                        self.subscription_row(ctx, key, value, cost)
                    }))
                }
                Inquiry::Shares { from } => {
                    encode(
                        &self.page(Key::new(SHARE, namespace, from), Pairs::All, |key, _, _| self.share_row(ctx, key)),
                    )
                }
                Inquiry::WholeRetained { filter, from } => {
                    encode(&self.page(Key::new(RETAINED, namespace, from), Pairs::Matching(filter), |key, _, cost| {
                        self.whole_retained_row(ctx, key, cost)
                    }))
                }
                Inquiry::Retained { filter, from } => {
                    let pairs = filter.as_deref().map_or(Pairs::All, Pairs::Matching);
                    encode(&self.page(Key::new(RETAINED, namespace, from), pairs, |key, _, cost| {
                        self.retained_row(ctx, key, cost)
                    }))
                }
            };
        self.answer(request, Reason::SUCCESS, &answer);
    }

    pub(super) fn carry_out(&mut self, request: &Request, removal: &Removal) {
        let answer = match removal {
            Removal::Session { client_id } => encode(&self.end_for_operator(&request.ctx, client_id)),
            Removal::Retained { filter, from } => encode(&self.delete_retained(&request.ctx, filter, from)),
        };
        self.answer(request, Reason::SUCCESS, &answer);
    }

    /// Walks the key-value pairs of one kind and namespace, from the key `first` on.
    fn page<T>(
        &self,
        first: Key,
        pairs: Pairs<'_>,
        mut row: impl FnMut(&Key, &[u8], &mut Cost) -> Option<T>,
    ) -> RowPage<T> {
        let kind = first.kind();
        let namespace = first.namespace();
        let prefix = match pairs {
            Pairs::OfClient(client_id) => Key::session(namespace, &topic::session_queue(client_id)).sibling(kind, &[]),
            Pairs::All | Pairs::Matching(_) => Key::new(kind, namespace, &[]),
        };
        let mut rows = Vec::new();
        let mut cost = Cost::default();
        let mut next = Some(first.max(prefix.clone()).name().to_vec());
        while rows.len() < PAGE_ROWS_MAX
            && cost.bytes < CHUNK_BYTES_MAX
            && cost.steps < PAGE_STEPS_MAX
            && let Some(from) = next.take()
            && let Some((key, value)) = self.store.onward(Key::new(kind, namespace, &from)).next()
            && key.0.starts_with(&prefix.0)
        {
            cost.steps += 1;
            cost.bytes += key.0.len();
            let behind = [key.name(), &[0]].concat();
            if let Pairs::Matching(filter) = pairs
                && !topic::matches(filter.as_bytes(), key.name())
            {
                next = next_candidate(filter.as_bytes(), key.name());
                continue;
            }
            rows.extend(row(key, value, &mut cost).map(|row| (behind.clone(), row)));
            next = Some(behind);
        }
        RowPage { rows, next }
    }

    fn totals(&self, namespace: NamespaceId) -> Totals {
        let counts = self.store.counts(namespace);
        let stats = self.stats.get(&namespace);
        Totals {
            sessions: counts.sessions as u64,
            connected: stats.map_or(0, |stats| stats.connected as u64),
            subscriptions: counts.subscriptions as u64,
            shared_subscriptions: counts.shared_subscriptions as u64,
            retained: counts.retained as u64,
            retained_payload_bytes: counts.retained_payload_bytes as u64,
            dropped: stats.map_or(0, |stats| stats.dropped),
            waiting_events: self.events.waiting_count(namespace) as u64,
        }
    }

    fn session_row(&self, ctx: &Ctx, session: &Key, cost: &mut Cost) -> Option<inspect::Session> {
        let queue = session.queue();
        let pair = self.session_pair(session).filter(|_| may_describe(ctx, &queue))?;
        let connection = self.online.get(session).map(|online| (online.link, online.connected_ms));
        let absent = connection.is_none().then(|| self.departed(session, pair.clone()));
        let subscription_count = self.store.of_session(session, SUBSCRIPTION).count();
        let client_id = pair.client_id(session);
        let will_topic = self.will(session).map(|will| will.message.topic);
        cost.steps += subscription_count;
        cost.bytes += client_id.len() + will_topic.map_or(0, str::len);
        Some(inspect::Session {
            client_id: client_id.into(),
            queue: queue.to_string(),
            user: pair.user.into(),
            connection,
            disconnected_ms: absent.as_ref().map(|pair| pair.departed_ms).filter(|departed_ms| *departed_ms != 0),
            expiry_s: pair.expiry_s,
            expires_ms: absent.map(|pair| pair.due_ms).filter(|due_ms| !matches!(*due_ms, IN_USE | NEVER)),
            will_topic: will_topic.map(Into::into),
            subscription_count: subscription_count as u64,
        })
    }

    fn subscription_row(&self, ctx: &Ctx, key: &Key, value: &[u8], cost: &mut Cost) -> Option<inspect::Subscription> {
        let queue = Some(key.queue()).filter(|queue| may_describe(ctx, queue))?;
        let session = Key::session(ctx.namespace, &queue);
        let client_id = self.session_pair(&session)?.client_id(&session);
        let (subscription, _) = pairs::decode_subscription(key, value)?;
        cost.bytes += client_id.len();
        Some(inspect::Subscription {
            client_id: client_id.into(),
            filter: subscription.filter.into(),
            qos: subscription.options.qos() as u8,
            no_local: subscription.options.has(Options::NO_LOCAL),
            retain_as_published: subscription.options.has(Options::RETAIN_AS_PUBLISHED),
            retain_handling: subscription.options.retain_handling(),
            id: Some(subscription.id).filter(|id| *id != 0),
        })
    }

    fn share_row(&self, ctx: &Ctx, share: &Key) -> Option<inspect::Share> {
        let queue = topic::share_queue(share.filter());
        let member_count = self.store.member_count(share);
        let row = || inspect::Share { filter: share.filter().into(), queue: queue.to_string(), member_count };
        (member_count > 0 && may_describe(ctx, &queue)).then(row)
    }

    /// A client's retained message that has not expired. The broker's own stats are volatile, and stay out.
    fn retained(&self, key: &Key) -> Option<MessageValue<'_>> {
        MessageValue::decode(self.store.get(Table::Durable, key)?).filter(|pair| pair.due_ms > self.now.wall_ms)
    }

    fn retained_row(&self, ctx: &Ctx, key: &Key, cost: &mut Cost) -> Option<inspect::Retained> {
        let message = self.retained(key)?.message;
        let payload = start_of(message.payload);
        cost.bytes += payload.len();
        topic::allows(ctx, message.topic, Action::Browse).then(|| inspect::Retained {
            topic: message.topic.into(),
            qos: message.qos as u8,
            payload: payload.to_vec(),
            payload_bytes: message.payload.len() as u64,
            published_ms: message.since_ms,
            expires_ms: message.expires_ms(),
        })
    }

    fn whole_retained_row(&self, ctx: &Ctx, key: &Key, cost: &mut Cost) -> Option<inspect::WholeRetained> {
        let message = self.retained(key)?.message;
        cost.bytes += message.bytes();
        topic::allows(ctx, message.topic, Action::Browse).then(|| inspect::WholeRetained {
            topic: message.topic.into(),
            qos: message.qos as u8,
            properties: message.properties.0.to_vec(),
            payload: message.payload.to_vec(),
            publisher: message.publisher,
            published_ms: message.since_ms,
        })
    }

    fn end_for_operator(&mut self, ctx: &Ctx, client_id: &str) -> Ended {
        let queue = topic::session_queue(client_id);
        let session = Key::session(ctx.namespace, &queue);
        let Some(pair) = self.session_pair(&session).filter(|_| may_describe(ctx, &queue)) else {
            return Ended::NoSession;
        };
        if !ctx.may(Resource::Queue { namespace: ctx.namespace, name: &queue }, Action::Delete) {
            return Ended::Denied;
        }
        ctx.audit(format_args!("MQTT session {client_id}"), "ended");
        self.cut_short(&session, pair);
        Ended::Done
    }

    /// Subscribers get no message about the deletion.
    fn delete_retained(&mut self, ctx: &Ctx, filter: &str, from: &Position) -> Deleted {
        let mut kept_count = 0;
        let RowPage { rows, next } =
            self.page(Key::new(RETAINED, ctx.namespace, from), Pairs::Matching(filter), |key, _, _| {
                let name = self.retained(key)?.message.topic;
                let may_delete = topic::may(ctx, name, Action::Write);
                kept_count += u64::from(!may_delete && topic::allows(ctx, name, Action::Browse));
                may_delete.then(|| key.clone())
            });
        let count = rows.len() as u64;
        if count > 0 {
            ctx.audit(format_args!("retained messages {filter}"), format_args!("deleted {count}"));
        }
        rows.into_iter().for_each(|(_, key)| self.remove(Table::Durable, key));
        Deleted { count, kept_count, next }
    }
}
