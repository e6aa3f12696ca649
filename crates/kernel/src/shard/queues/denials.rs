// SPDX-License-Identifier: Apache-2.0
//! Applies deny rules to the records that the broker routes on behalf of a user who need not be connected.
//!
//! Owns: the effect of a denial on bindings, alternates, dead-letter targets, and delayed publishes.
//! Must not know: the precedence of rules.
//!
//! A withdrawn grant or a deleted user changes nothing, because deployment tools and rotating credentials declare
//! routes that other users rely on. For the same reason only a denial that names the user ends a route. A waiting
//! publish is the user's own message, so every denial that would refuse the publish now stops it.

use crate::api::command::Ctx;
use crate::api::queue::{DeadLetter, Denied, Exchange, ExchangeSettings, Queue, QueueError, VOLATILE_FROM};
use crate::auth::{Access, Action, Principal, Resource, Sender};
use crate::routing::{Binding, Destination};
use crate::shard::queues::QueueOps;
use crate::state::routes::RouteChange;
use crate::telemetry::refusal::Requester;
use bytes::Bytes;
use model::{ConnectionId, NamespaceId, PartitionId};
use std::sync::Arc;

impl QueueOps<'_> {
    /// Removes the bindings and alternates that new denials forbid their makers. After a start, every denial is new.
    pub(in crate::shard) fn unbind_denied(&mut self, before: &Access) {
        if self.journal.has_failed() {
            return;
        }
        let access = &self.journal.state().published_access;
        let routes = &self.journal.state().routes;
        let mut denied = Vec::new();
        for namespace in access.namespaces_with_new_denials(before) {
            for source in routes.of(namespace) {
                let bindings = routes.router().from(source.id);
                for binding in bindings.filter(|binding| self.is_denied(namespace, &source.name, binding)) {
                    denied.push(RouteChange::Unbind(binding.clone()));
                    if binding.arguments.converter.is_some() {
                        let maker = Requester { user: binding.user.as_deref(), ..Requester::default() };
                        let object = format!("topic {}", self.converted_topic(binding));
                        maker.changed(object, "its route to or from another protocol ends: a rule denies the maker");
                    }
                }
                if self.is_alternate_denied(namespace, source) {
                    let settings = Arc::new(ExchangeSettings { alternate: None, ..(*source.settings).clone() });
                    denied.push(RouteChange::Put(namespace, Arc::new(Exchange { settings, ..(**source).clone() })));
                }
            }
        }
        for change in denied {
            self.journal.change_routes(vec![change]);
        }
    }

    /// Binds a restored topic as it was bound at its deletion, in the names of the same authors.
    pub(in crate::shard) fn restore_bindings(&mut self, ctx: &Ctx, topic: &Arc<str>, mut bindings: Vec<Binding>) {
        let Some(destination) = self.log_id(ctx.namespace, topic).map(Destination::Queue) else { return };
        bindings.sort_by_key(|binding| binding.number);
        for kept in bindings {
            let routes = &self.journal.state().routes;
            let Some(source) = routes.get(kept.source).map(|exchange| exchange.name.clone()) else { continue };
            let router = routes.router();
            let binding = Binding { destination, number: router.number_next(), ..kept };
            let fits = router.check(binding.source, destination, &binding.key, &binding.arguments) == Ok(false)
                && router.check_cost(&binding).is_ok();
            if fits && !self.is_denied(ctx.namespace, &source, &binding) {
                self.journal.change_routes(vec![RouteChange::Bind(Arc::new(binding))]);
                self.subscribe_mirrored(ctx.namespace, &source);
            } else {
                let object = format_args!("binding of exchange {source} to topic {topic}");
                ctx.audit(object, "not restored: a rule denies its author, or a limit is reached");
            }
        }
    }

    /// True from startup until the access tables arrive. Deny rules are unknown until then, so records that are routed
    /// on a user's behalf must wait.
    pub(super) fn awaits_access(&self) -> bool {
        self.journal.state().published_access.is_empty()
    }

    /// Checks a deferred publish, such as a delayed message, against the deny rules that apply to its sender now.
    ///
    /// # Errors
    /// `Denied` means that the caller must drop the record. `Overloaded` asks for another attempt.
    pub(super) fn check_sender(
        &self,
        namespace: NamespaceId,
        sender: &Sender,
        topic: &Arc<str>,
        keys: &[Bytes],
    ) -> Result<(), QueueError> {
        if self.awaits_access() {
            return Err(QueueError::Overloaded { retry_after_ms: None });
        }
        let Some(principal) = self.journal.state().published_access.of_sender(namespace, sender) else { return Ok(()) };
        let ctx = absent(principal, namespace);
        let is_allowed = match &sender.original {
            Some(original) => ctx.may(Resource::Copy { namespace, name: topic, original }, Action::Write),
            None => self.may_publish(&ctx, topic, keys).is_ok(),
        };
        if is_allowed {
            return Ok(());
        }
        Err(QueueError::Denied { what: Denied::Topic { name: topic.clone(), action: Action::Write } })
    }

    /// Drops the destinations of a dead letter that the queue's owner must not reach.
    pub(super) fn keep_permitted(
        &self,
        namespace: NamespaceId,
        queue: &Queue,
        target: &DeadLetter,
        keys: &[Bytes],
        destinations: &mut Vec<PartitionId>,
    ) {
        let owner = self.under_denials(namespace, queue.owner.as_ref());
        let is_denied = |owner: Ctx| {
            !owner.may(Resource::Queue { namespace, name: &queue.name }, Action::Read)
                || self.may_publish(&owner, &target.topic, keys).is_err()
        };
        if owner.is_some_and(is_denied) {
            destinations.clear();
        } else if target.topic.is_empty() && target.key.is_none() {
            // With the default exchange and no dead-letter key, the message's own routing keys name the destinations.
            // The publisher chose them, and its right to write a topic of such a name was never checked. Keep only
            // queues.
            destinations.retain(|id| self.queue(*id).is_some());
        } else if target.topic.is_empty() {
            destinations.retain(|id| !self.is_forbidden_log(queue, *id));
        }
    }

    /// True if `id` is a log that the queue's owner may not write. Logs that existed when the queue was declared were
    /// checked then, so only newer ones are checked here. Ids grow with time, but a volatile queue's id cannot be
    /// compared, so for such a queue every log counts as newer.
    fn is_forbidden_log(&self, queue: &Queue, id: PartitionId) -> bool {
        let state = self.journal.state();
        let may_be_younger = id > queue.id || queue.id.0 >= VOLATILE_FROM;
        let log = state.topics.of_log(id).filter(|log| may_be_younger && !log.settings.is_queue);
        let (Some(log), Some(owner)) = (log, &queue.owner) else { return false };
        let owner = state.published_access.absent_owner(log.namespace, owner);
        owner.is_none_or(|owner| !absent(owner, log.namespace).may_topic(&log.name, Action::Write))
    }

    pub(in crate::shard) fn is_denied(&self, namespace: NamespaceId, source: &Arc<str>, binding: &Binding) -> bool {
        let Some(maker) = self.under_denials(namespace, binding.user.as_ref()) else { return false };
        let state = self.journal.state();
        let keys = self.converted_keys(&binding.arguments);
        let destination = match binding.destination {
            Destination::Topic(id) => state.routes.get(id).map(|topic| match &keys {
                Some(filter) => Resource::EveryKey { namespace, topic: &topic.name, filter },
                None => Resource::Route { namespace, name: &topic.name },
            }),
            Destination::Queue(id) => match self.queue(id).map(|live| &live.queue.name) {
                // The head that owns this queue checks permissions on each delivery, so the binding may be wider than
                // the user's rights, and stays.
                Some(name) if state.published_access.is_unfiltered(name) => return false,
                Some(name) => Some(Resource::Queue { namespace, name }),
                None => state.topics.of_log(id).map(|log| Resource::Topic { namespace, name: &log.name }),
            },
        };
        if binding.arguments.converter.is_some() {
            // Use `allows`, which logs nothing. The caller writes an audit line that names the topic, whereas a logged
            // denial would name the other protocol's exchange.
            let source = Resource::EveryKey { namespace, topic: source, filter: &binding.key };
            return !maker.allows(source, Action::Read)
                || destination.is_some_and(|destination| !maker.allows(destination, Action::Write));
        }
        self.may_bind_from(&maker, source, &binding.key).is_err()
            || destination.is_some_and(|destination| !maker.may(destination, Action::Write))
    }

    /// Repeats the permission checks of declaring an exchange with an alternate, against its owner's deny rules.
    pub(in crate::shard) fn is_alternate_denied(&self, namespace: NamespaceId, source: &Exchange) -> bool {
        let Some(alternate) = &source.settings.alternate else { return false };
        self.under_denials(namespace, source.owner.as_ref()).is_some_and(|maker| {
            self.may_use_topic(&maker, &source.name, Action::Read).is_err()
                || self.may_use_topic(&maker, alternate, Action::Write).is_err()
        })
    }

    fn under_denials(&self, namespace: NamespaceId, user: Option<&Arc<str>>) -> Option<Ctx> {
        Some(absent(self.journal.state().published_access.under_denials(namespace, user?)?, namespace))
    }
}

/// The context of a user without a connection, for permission checks only.
pub(super) fn absent(principal: Principal, namespace: NamespaceId) -> Ctx {
    Ctx { principal, namespace, connection: ConnectionId(0) }
}
