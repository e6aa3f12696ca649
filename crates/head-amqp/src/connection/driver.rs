// SPDX-License-Identifier: Apache-2.0
//! The side of a connection that its driver sees: the contract's traits, login verdicts and request metrics.
//!
//! Must not know: the meaning of a method.

use super::Connection;
use crate::errors::Refusal;
use crate::map;
use crate::session::{ChannelKey, Opened};
use crate::verbs::basic_consume::{concerns_reply_queue, is_reply_queue};
use crate::wire::methods::BasicConsume;
use crate::wire::{MethodId, ShortString};
use bytes::{Bytes, BytesMut};
use contract::login::{self, DriverReply, DriverRequest, Revocation};
use contract::view::{ClientView, ConsumerView};
use contract::{Activity, Close, Event, Limits, Served, Stream, Submission};
use kernel::api::queue::{Denied, Notice, QueueError, SettleAction};
use kernel::auth::{Action, NoSources, Principal, Resource};
use kernel::{Catalog, Command, Ctx, Reply};
use model::{Now, PartitionId, RequestId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// RabbitMQ's close reason when the broker stops.
const STOPPING: &str = "broker forced connection closure with reason 'shutdown'";

/// The error code in the metrics for a nacked publish, which has no reply code.
pub(super) const NACKED: i32 = -1;

impl Stream for Connection {
    fn handle_input(&mut self, now: Now, catalog: &Catalog, input: &mut BytesMut) {
        loop {
            self.session.handle_input(now, input);
            if !self.serve(now, Some(catalog)) {
                return;
            }
        }
    }

    fn poll_output(&mut self, now: Now) -> Option<Bytes> {
        self.session.poll_output(now)
    }
}

impl contract::Session for Connection {
    fn ctx(&self) -> &Arc<Ctx> {
        &self.ctx
    }

    fn handle_event(&mut self, now: Now, catalog: &Catalog, event: Event) {
        match event {
            Event::Reply(request_id, reply) => {
                if let Some(reason) = contract::site_refusal(catalog, self.ctx.namespace, &reply) {
                    self.session.handle_forced_close(now, reason);
                }
                return self.handle_reply(now, catalog, request_id, reply);
            }
            Event::Wake(watch) => self.log_grew(PartitionId(watch)),
            Event::Records(deliveries) => {
                let unwanted = deliveries.into_iter().filter_map(|delivery| self.deliver(now, delivery)).collect();
                self.settle(unwanted, SettleAction::Release);
            }
            Event::Notice(notice) => self.handle_notice(now, notice),
            Event::Certificate(name) => {
                if let Some(user) = ShortString::new(Bytes::copy_from_slice(name.as_bytes())) {
                    self.session.handle_vouched(user);
                }
            }
            Event::DriverReply(verdict) => self.handle_driver_reply(now, catalog, verdict),
            Event::Access(Ok(ctx)) => {
                self.adopt(catalog, ctx);
                self.end_forbidden_consumers(now);
            }
            Event::Access(Err(Revocation::UserDeleted)) => {
                let reason = format!("user '{}' is deleted", self.session.user());
                self.session.handle_forced_close(now, &reason);
            }
            Event::Access(Err(Revocation::AccessWithdrawn)) => {
                self.session.handle_forced_close(now, "access to the vhost was withdrawn");
            }
            Event::Access(Err(Revocation::Expired)) => self.session.handle_forced_close(now, "credential expired"),
            Event::Disconnect(reason) => self.session.handle_forced_close(now, &reason),
            // Outside its home shard, a connection holds only the watches of its stream consumers.
            Event::ShardLost(shard) if shard != self.home_shard => self.renew_watches(),
            Event::ShardLost(_) => self.lose_home_shard(now),
            // Deliveries never wait for more records.
            Event::MemoryPressure => {}
        }
        self.serve(now, Some(catalog));
    }

    fn handle_timeout(&mut self, now: Now, catalog: &Catalog) {
        while let Some(&(deadline_us, closing)) = self.release_deadlines_us.front()
            && deadline_us <= now.mono_us
        {
            self.finish_release(now, closing);
        }
        self.session.handle_timeout(now);
        self.serve(now, Some(catalog));
    }

    fn handle_stop(&mut self, now: Now) -> bool {
        self.session.handle_forced_close(now, STOPPING);
        self.serve(now, None);
        true
    }

    fn handle_throttle(&mut self, until_us: u64) {
        self.session.throttled_until_us = until_us;
    }

    fn handle_limits(&mut self, limits: Limits) {
        self.session.channel_quota = limits.channels_max;
    }

    fn client_id(&self) -> &str {
        &self.session.name
    }

    fn poll_driver_request(&mut self) -> Option<DriverRequest> {
        self.driver_requests.pop_front()
    }

    fn poll_command(&mut self) -> Option<Submission> {
        if let Some(trace) = self.tracer.ready.pop_front() {
            return Some(trace);
        }
        if self.commands.is_empty() {
            self.return_credit();
        }
        let (shard, request_id, command) = self.commands.pop_front()?;
        // Unchecked: direct reply-to needs no permission in RabbitMQ, and the queue is exclusive to its connection.
        let ctx = if concerns_reply_queue(&command) {
            Arc::new(self.ctx.unchecked().declaring(NoSources::FilledByClients))
        } else {
            self.ctx.clone()
        };
        Some(Submission { shard, ctx, request_id, command })
    }

    fn poll_served(&mut self) -> Option<Served> {
        self.served.pop_front()
    }

    fn poll_timeout(&self) -> Option<u64> {
        let release_us = self.release_deadlines_us.front().map(|(deadline_us, _)| *deadline_us);
        self.session.poll_timeout().into_iter().chain(release_us).min()
    }

    fn poll_close(&self) -> Option<Close> {
        self.session.poll_close().map(|close| match close.reason.as_str() {
            "closed" => Close::Done,
            reason => Close::Fault(reason.to_owned()),
        })
    }

    fn wants_input(&self) -> bool {
        self.session.wants_input()
    }

    fn is_established(&self) -> bool {
        self.has_entered
    }

    fn view(&self) -> ClientView {
        let consumers = self.consumers.iter().filter_map(|(id, channel, number)| {
            let (tag, arguments) = self.session.consumer(channel, number)?;
            let tag = tag.to_string();
            let arguments = arguments.clone().into_bytes();
            Some(ConsumerView { id, channel: channel.number, tag, arguments, reader: self.reader_view(id) })
        });
        let mut view = ClientView { consumers: consumers.collect(), ..self.session.view() };
        view.client_stats.polls = self.poll_count;
        view
    }

    fn activity(&self) -> Option<Activity> {
        Some(Activity {
            channels: self.session.channel_count() as u64,
            publishers: self.publishers.len() as u64,
            channels_opened: self.session.channels_opened(),
            ..self.activity
        })
    }

    fn arriving_bytes(&self) -> usize {
        self.session.arriving_bytes()
    }

    fn unfinished_bytes(&self) -> usize {
        self.session.unfinished_bytes()
    }

    fn held_bytes(&self) -> usize {
        self.session.output_bytes() + self.logs.waiting_bytes() + self.tracer.bytes
    }
}

impl Connection {
    fn handle_reply(&mut self, now: Now, catalog: &Catalog, request_id: RequestId, reply: Reply) {
        let Some(in_flight) = self.asked.take(request_id) else { return };
        self.began_us = in_flight.began_us;
        self.open_publishes -= usize::from(in_flight.asked.is_publish());
        if contract::is_outage(catalog, &reply) {
            self.handle_outage(now, catalog, in_flight, reply);
        } else {
            self.track_lifetimes(&in_flight, &reply);
            self.answer(now, catalog, in_flight.asked, reply);
        }
        self.serve(now, Some(catalog));
        self.leave(now);
    }

    fn handle_notice(&mut self, now: Now, notice: Notice) {
        match notice {
            Notice::Demand(_) => {}
            Notice::ConsumerGone(consumer) => self.consumer_gone(consumer),
            // The driver stops and resumes the reading.
            Notice::Pause { .. } | Notice::Resume { .. } => {}
            Notice::Late { lease, lease_ms_max, .. } => {
                if let Some(channel) = self.session.channel_with(lease) {
                    let refusal = Refusal::ConsumerTimeout { channel: channel.number, ms: lease_ms_max };
                    self.session.handle_refusal(now, channel, MethodId::NONE, refusal);
                }
            }
        }
    }

    fn handle_driver_reply(&mut self, now: Now, catalog: &Catalog, verdict: DriverReply) {
        let opened = match verdict {
            DriverReply::LoggedIn { expires_at_ms, .. } => {
                self.session.set_has_token(expires_at_ms.is_some());
                return self.session.handle_login(now, true);
            }
            // This head edits no users.
            DriverReply::Edited(_) | DriverReply::Redriven(_) | DriverReply::Verified(_) | DriverReply::Sns(_) => {
                return;
            }
            // No mechanism that this head announces has a challenge.
            DriverReply::Challenge(_) | DriverReply::Refused(login::Refusal::Credentials) => {
                return self.session.handle_login(now, false);
            }
            DriverReply::Granted(ctx) => {
                self.has_entered = true;
                self.failover.is_possible = catalog.nodes().is_cluster();
                self.home_shard = catalog.home_shard(ctx.namespace);
                self.adopt(catalog, ctx);
                let commands: Vec<Command> = map::predeclare(&mut self.random, &self.policies).collect();
                commands.into_iter().for_each(|command| self.probe(command));
                Opened::Yes
            }
            DriverReply::Refused(login::Refusal::NoSuchNamespace) => Opened::NoSuchVhost,
            DriverReply::Refused(login::Refusal::NoAccess) => Opened::NoAccess,
            DriverReply::Refused(login::Refusal::NamespaceFull { limit }) => Opened::VhostFull { limit },
            DriverReply::Refused(login::Refusal::UserFull { limit }) => Opened::UserFull { limit },
            DriverReply::Refused(login::Refusal::NodeFull) => Opened::NodeFull,
        };
        self.session.handle_open(now, opened);
    }

    /// Applies the user's current rights and the vhost's current policies to every later command.
    fn adopt(&mut self, catalog: &Catalog, ctx: Arc<Ctx>) {
        let authority = ctx.user().and_then(|user| catalog.access.authority(user, ctx.principal.entitlements()));
        self.session.set_may_impersonate(authority.is_some_and(|it| it.tags().any(|tag| tag == "impersonator")));
        if let Principal::User(user) = &ctx.principal {
            self.session.set_user((&*user.name).into());
        }
        (self.ctx, self.format) = (ctx, Some(catalog.format().clone()));
        if let Some(vhost) = catalog.access.namespace(&self.session.virtual_host().to_string()) {
            self.tracer.is_on = vhost.settings.get("tracing").is_some_and(|value| &**value == "true");
            // The node logs unreadable policies when it applies them.
            self.policies = self.policy_cache.of(vhost, |_| {});
        }
    }

    /// Closes each channel that consumes from a queue which the user may no longer read.
    fn end_forbidden_consumers(&mut self, now: Now) {
        let may_read = |name: &str| self.ctx.may(Resource::Queue { namespace: self.ctx.namespace, name }, Action::Read);
        let queues =
            self.consumers.iter().filter_map(|(id, channel, _)| Some((channel, self.consumers.queue(id)?.to_string())));
        let forbidden: BTreeMap<_, _> = queues.filter(|(_, name)| !is_reply_queue(name) && !may_read(name)).collect();
        for (channel, queue) in forbidden {
            self.session.handle_refusal(now, channel, BasicConsume::ID, self.read_refusal(queue.into()));
        }
    }

    pub(super) fn read_refusal(&self, name: Arc<str>) -> Refusal {
        let what = Denied::Queue { name, action: Action::Read };
        crate::errors::of_kernel(QueueError::Denied { what }, &self.about())
    }

    /// Refuses a method and counts the refusal.
    pub(super) fn refuse(&mut self, now: Now, channel: ChannelKey, method: MethodId, refusal: Refusal) {
        self.count(now, method, 1, refusal.code().number().into());
        self.session.handle_refusal(now, channel, method, refusal);
    }

    /// Counts finished methods. Methods that began and ended together share one entry, which keeps publishing cheap.
    pub(super) fn count(&mut self, now: Now, method: MethodId, count: u32, error_code: i32) {
        let served =
            Served { api: method.name(), error_code, count, took_us: now.mono_us.saturating_sub(self.began_us) };
        match self.served.back_mut() {
            Some(last) if Served { count, ..*last } == served => last.count = last.count.saturating_add(count),
            _ => self.served.push_back(served),
        }
    }
}
