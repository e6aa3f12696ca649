// SPDX-License-Identifier: Apache-2.0
//! The permission checks for a publish, a binding and a dead-letter target.
//!
//! Owns: the choice of the resource for each path. Must not know: rules or their precedence.

use crate::api::command::{Ctx, Publish};
use crate::api::queue::{DeadLetter, Denied, QueueError};
use crate::auth::{Action, Resource};
use crate::routing::{Arguments, Kind};
use crate::shard::queues::QueueOps;
use crate::shard::queues::feed::appended::subject_of;
use model::batch::{self, Records};
use std::sync::Arc;

fn require(is_allowed: bool, what: impl FnOnce() -> Denied) -> Result<(), QueueError> {
    if is_allowed { Ok(()) } else { Err(QueueError::Denied { what: what() }) }
}

impl QueueOps<'_> {
    pub(super) fn may_use_topic(&self, ctx: &Ctx, name: &Arc<str>, action: Action) -> Result<(), QueueError> {
        let route = Resource::Route { namespace: ctx.namespace, name };
        require(ctx.may(route, action), || Denied::Topic { name: name.clone(), action })
    }

    pub(super) fn may_look_up_topic(&self, ctx: &Ctx, name: &Arc<str>) -> Result<(), QueueError> {
        let route = Resource::Route { namespace: ctx.namespace, name };
        let action = Action::Describe;
        require(ctx.may_unless_denied(route, action), || Denied::Topic { name: name.clone(), action })
    }

    /// Authorizes a publish with these routing keys.
    pub(super) fn may_publish(&self, ctx: &Ctx, topic: &Arc<str>, keys: &[impl AsRef<[u8]>]) -> Result<(), QueueError> {
        if keys.is_empty() {
            return self.may_use_topic(ctx, topic, Action::Write);
        }
        keys.iter().map(AsRef::as_ref).try_for_each(|key| match topic.is_empty() {
            true => self.may_address_queue(ctx, topic, std::str::from_utf8(key).unwrap_or_default()),
            false => {
                let resource = Resource::Key { namespace: ctx.namespace, topic, key };
                self.may_use_key(ctx, resource, topic, key, Action::Write)?;
                let is_allowed = !ctx.principal.has_limits()
                    || !self.has_alias_readers(ctx, topic)
                    || self.may_write_aliases(ctx, topic, key);
                require(is_allowed, || Denied::Key { topic: topic.clone(), key: key.into(), action: Action::Write })
            }
        })
    }

    /// False if a batch for a log holds a record that subscribers would get under a name which the writer is denied.
    ///
    /// A stored record does not name its writer, so the shard must decide before the append. Only the home shard knows
    /// the subscribers, so on another shard any binding counts.
    #[cold]
    pub(in crate::shard) fn may_feed_aliases(&self, ctx: &Ctx, publish: &Publish) -> bool {
        let Some(partition) = self.journal.state().partitions.get(publish.partition) else { return true };
        let hosted = &partition.hosted;
        let header = publish.batch.header();
        let has_readers = match hosted.home(partition.id) == self.journal.config().shard {
            true => self.has_alias_readers(ctx, &hosted.name),
            false => self.has_bindings(hosted, partition.id),
        };
        if !has_readers || !publish.feeds_queues || !ctx.allows_topic(&hosted.name, Action::Write) {
            return true;
        }
        // A batch that does not inflate feeds no queue.
        let Ok(inflated) = batch::inflate(publish.batch.bytes(), header) else { return true };
        let mut records = Records::of(&inflated, header).map_while(Result::ok);
        records.all(|record| self.may_write_aliases(ctx, &hosted.name, subject_of(&record)))
    }

    fn has_alias_readers(&self, ctx: &Ctx, topic: &Arc<str>) -> bool {
        self.leads_on(ctx.namespace, topic).is_some()
            && self.journal.state().converters().any(|converter| converter.awaits_topic(ctx.namespace, topic))
    }

    fn may_write_aliases(&self, ctx: &Ctx, topic: &str, key: &[u8]) -> bool {
        self.journal.state().converters().filter_map(|converter| converter.alias(topic, key)).all(|alias| {
            let alias = Resource::Alias { namespace: ctx.namespace, topic: alias.topic, key: &alias.key };
            ctx.may_as(alias, Action::Write, format_args!("topic {topic}, which subscribers read as {alias}"))
        })
    }

    /// Authorizes the source of a binding.
    pub(super) fn may_bind_from(&self, ctx: &Ctx, source: &Arc<str>, filter: &[u8]) -> Result<(), QueueError> {
        // Only a pattern exchange guarantees that a binding receives just the keys that match its filter. Any other
        // kind needs read permission on the whole exchange.
        if !self.matches_patterns(ctx, source) {
            return self.may_use_topic(ctx, source, Action::Read);
        }
        let resource = Resource::EveryKey { namespace: ctx.namespace, topic: source, filter };
        self.may_use_key(ctx, resource, source, filter, Action::Read)
    }

    /// Authorizes the exchange at the end of a binding. A converting binding may need only some keys.
    pub(super) fn may_bind_to(&self, ctx: &Ctx, topic: &Arc<str>, arguments: &Arguments) -> Result<(), QueueError> {
        let Some(filter) = self.converted_keys(arguments) else { return self.may_use_topic(ctx, topic, Action::Write) };
        let resource = Resource::EveryKey { namespace: ctx.namespace, topic, filter: &filter };
        self.may_use_key(ctx, resource, topic, &filter, Action::Write)
    }

    pub(super) fn converted_keys(&self, arguments: &Arguments) -> Option<Vec<u8>> {
        self.journal.state().coordinator(arguments.converter?)?.as_converter()?.converted_keys(&arguments.stored)
    }

    /// Authorizes the publishes that a queue will make for the declaring user.
    pub(super) fn may_dead_letter(&self, ctx: &Ctx, target: &DeadLetter) -> Result<(), QueueError> {
        self.may_publish(ctx, &target.topic, target.key.as_slice())
    }

    /// Authorizes a publish through the default exchange. Write permission on that exchange covers every queue, and
    /// every log that was declared as a queue. Any other topic of this name needs its own write permission.
    fn may_address_queue(&self, ctx: &Ctx, default_topic: &Arc<str>, name: &str) -> Result<(), QueueError> {
        let namespace = ctx.namespace;
        let action = Action::Write;
        let is_allowed = ctx.may(Resource::QueueByKey { namespace, name }, action);
        require(is_allowed, || Denied::Topic { name: default_topic.clone(), action })?;
        let catalog = &self.journal.state().topics.catalog;
        let has_log = || catalog.named(namespace, name).is_some_and(|log| !log.settings.is_queue);
        let is_allowed = ctx.allows_topic(name, action) || !has_log() || ctx.may_topic(name, action);
        require(is_allowed, || Denied::Queue { name: name.into(), action })
    }

    fn may_use_key(
        &self,
        ctx: &Ctx,
        resource: Resource<'_>,
        topic: &Arc<str>,
        key: &[u8],
        action: Action,
    ) -> Result<(), QueueError> {
        if ctx.allows(resource, action) {
            return Ok(());
        }
        if let Some(object) = self.journal.describe_key(ctx, topic, key) {
            let is_allowed = ctx.may_as(resource, action, object);
            return require(is_allowed, || Denied::Key { topic: topic.clone(), key: key.into(), action });
        }
        self.may_use_topic(ctx, topic, action)?;
        // The user may use the exchange, so it was a rule on routing keys that refused. Such rules apply only to
        // pattern exchanges.
        let is_allowed = !self.matches_patterns(ctx, topic) || ctx.may(resource, action);
        require(is_allowed, || Denied::Key { topic: topic.clone(), key: key.into(), action })
    }

    /// A log without routing state acts as a pattern topic.
    fn matches_patterns(&self, ctx: &Ctx, topic: &Arc<str>) -> bool {
        let routed = self.journal.state().routes.named(ctx.namespace, topic);
        routed.is_none_or(|routed| routed.settings.kind == Kind::Pattern)
    }
}
