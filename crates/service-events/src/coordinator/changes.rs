// SPDX-License-Identifier: Apache-2.0
//! Decides the requests that change a definition.
//!
//! Owns: their rights, their bounds, and the search for circles. Must not know: how queues come to be (`saving.rs`).
//!
//! Invariants:
//! - Every change gives the definition a new revision, so no round of an earlier revision passes.
//! - Only [`SetOwner`] gives an existing definition another owner.

use super::queries::not_found;
use super::store::{Body, Definition, Entry, Id, Run, cursors_key, pair_bytes};
use super::{Call, Decided, Events, cut};
use crate::definitions::{Cause, Destination, Kind, Owner, PARTITIONS_MAX, PER_NAMESPACE_MAX, Pause, Secrets};
use crate::definitions::{OAuthClient, TARGETS_MAX, TRIGGERS_PER_TOPIC_MAX, Trigger, Webhook, check_name};
use crate::group::Grouping;
use crate::pattern::Pattern;
use crate::requests::{Delete, EventsError, Position, Purge, PutTrigger, PutWebhook, Replay, Request, Resume, Rotate};
use crate::requests::{SetOwner, SetPause};
use crate::watch::system_ctx;
use kernel::api::account::Account;
use kernel::api::coordinator::{Decision, InlineCommand, KvPair, PaidBy};
use kernel::auth::{Action, Resource};
use kernel::catalog::Topic;
use kernel::{Command, Ctx};
use model::shares::Usage;
use model::{NamespaceId, Now, RequestId, TopicId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The stored size of a definition. A pattern and five transforms of the greatest lengths fit.
const DEFINITION_BYTES_MAX: usize = 128 * 1024;

/// Adds the deletion of a definition and of its queues. The caller has checked the right.
fn add_deletion(decision: &mut Decision, ctx: &Ctx, id: &Id) {
    decision.pairs.push(KvPair { key: id.key(), value: None });
    if id.kind == Kind::Schedule {
        decision.pairs.push(KvPair { key: id.progress_key(), value: None });
    }
    decision.inline_commands.extend(id.queues().into_iter().map(|name| queue_deletion(ctx, name.into())));
}

pub(super) fn queue_deletion(ctx: &Ctx, name: Arc<str>) -> InlineCommand {
    let command = Command::DeleteQueue { name, if_unused: false, if_empty: false };
    InlineCommand { ctx: ctx.clone(), request_id: RequestId(0), command }
}

/// Checks that the caller may configure both queues of a definition.
fn check_right(call: &Call, id: &Id, action: Action) -> Result<(), EventsError> {
    let is_closed = |name: &String| !call.ctx.may(Resource::Queue { namespace: id.namespace, name }, action);
    match id.guarded_names().into_iter().find(is_closed) {
        Some(name) => Err(EventsError::Denied(format!("changing the {id} needs the right to configure queue {name}"))),
        None => Ok(()),
    }
}

pub(super) fn require_rights(call: &Call, id: &Id, missing: Option<String>) -> Result<(), EventsError> {
    let Some(right) = missing else { return Ok(()) };
    call.ctx.refused(id, "permission", format_args!("access denied: the user lacks the right to {right}"));
    Err(EventsError::Denied(format!("the {id} needs the right to {right}")))
}

fn set_owner_hint(id: &Id) -> String {
    format!("`polylog {} set-owner {}` chooses another owner", id.kind, id.name)
}

fn needs_other_owner(id: &Id, pause: &Pause) -> EventsError {
    EventsError::Conflict(format!("the {id} cannot work: {}; {}", pause.reason, set_owner_hint(id)))
}

/// A later user with the name of a deleted owner is another user.
fn check_owner_exists(id: &Id, definition: &Definition) -> Result<(), EventsError> {
    let pause = definition.pause.as_ref().filter(|pause| pause.cause == Cause::OwnerDeleted);
    pause.map_or(Ok(()), |pause| Err(needs_other_owner(id, pause)))
}

fn check_trigger(trigger: &Trigger) -> Result<(), String> {
    Pattern::parse(&trigger.pattern).map_err(|error| error.to_string())?;
    if !(1..=TARGETS_MAX).contains(&trigger.targets.len()) {
        return Err(format!("a trigger has 1 to {TARGETS_MAX} targets"));
    }
    for target in &trigger.targets {
        target.to.check()?;
        Grouping::of(&trigger.name, &target.to)?;
        if let Some(Err(error)) = target.transform.as_ref().map(|text| text.compile()) {
            return Err(format!("the transform for {} is invalid: {error}", target.to));
        }
    }
    Ok(())
}

/// Fills in the stored client secret. Another address or scope needs the secret again: otherwise a user who never knew
/// the secret could collect it, or its tokens, at an endpoint of the user's own.
fn keep_client_secret(webhook: &mut Webhook, old: Option<&Webhook>) -> Result<(), EventsError> {
    let Some(client) = webhook.oauth.as_deref_mut().filter(|client| client.secret.is_none()) else { return Ok(()) };
    let stored = old.filter(|old| old.url == webhook.url).and_then(|old| old.oauth.as_deref());
    let stored = stored.filter(|stored| *client == OAuthClient { secret: None, ..(*stored).clone() });
    let text = "a new URL, token URL, client id or scope needs the OAuth client secret";
    client.secret.clone_from(&stored.ok_or_else(|| EventsError::Invalid(text.to_owned()))?.secret);
    Ok(())
}

/// The topics that get a trigger's copies. A topic also gets the records of the exchange and the queue of its name.
fn fed_topics(trigger: &Trigger) -> impl Iterator<Item = String> {
    trigger.targets.iter().map(|target| target.to.queue().unwrap_or_else(|| target.to.name().to_owned()))
}

impl Events {
    pub(super) fn put_trigger(&mut self, call: &Call, request: PutTrigger) -> Decided {
        let PutTrigger { trigger, ends, may_change } = request;
        let id = Id { namespace: call.ctx.namespace, kind: Kind::Trigger, name: trigger.name.clone() };
        let before = self.admit(call, &id, may_change)?;
        check_trigger(&trigger).map_err(EventsError::Invalid)?;
        require_rights(call, &id, trigger.missing_right(&call.ctx))?;
        let topic = self.topic(call, &trigger.topic)?;
        for target in &trigger.targets {
            self.find_target(call, &target.to)?;
        }
        self.check_circles(id.namespace, &trigger)?;
        // A trigger whose topic was deleted begins anew at the end of a later topic with the same name.
        let lacks_topic = before.as_ref().is_some_and(|it| self.maintenance.lacks_topic(&self.catalog, &id, it));
        let former = before.as_ref().and_then(Definition::trigger);
        let run = match former.filter(|(former, _)| !lacks_topic || former.topic != trigger.topic) {
            Some((_, run)) if run.topic == topic.id.0 && !lacks_topic => run.clone(),
            Some(_) => {
                return Err(EventsError::Invalid("a trigger keeps its topic; create another trigger".to_owned()));
            }
            None if ends.topic != topic.id => {
                return Err(EventsError::Conflict(format!("the topic {} has just been replaced", topic.name)));
            }
            None => self.first_run(call, &topic, &ends.offsets)?,
        };
        self.begin_saving(call, id, before, Body::Trigger(trigger, run))
    }

    pub(super) fn put_webhook(&mut self, call: &Call, request: PutWebhook) -> Decided {
        let PutWebhook { mut webhook, secret, replaces_secret, headers, may_change } = request;
        let id = Id { namespace: call.ctx.namespace, kind: Kind::Webhook, name: webhook.name.clone() };
        let before = self.admit(call, &id, may_change)?;
        webhook.check().map_err(EventsError::Invalid)?;
        require_rights(call, &id, webhook.missing_right(&call.ctx))?;
        if let Some(name) = &webhook.reply_topic {
            self.topic(call, name)?;
        }
        let mut secrets = Secrets { current: secret, previous: None, headers: Vec::new(), headers_giver: None };
        if let Some((old, kept)) = before.as_ref().and_then(Definition::webhook) {
            // Otherwise a user could send another user's credentials to an endpoint of the user's own.
            let is_other_user = call.ctx.user().is_some_and(|user| kept.headers_giver.as_deref() != Some(user));
            if headers.is_none() && !kept.headers.is_empty() && old.url != webhook.url && is_other_user {
                let text = "only the user who gave the headers may keep them for another URL; give the headers again";
                return Err(EventsError::Denied(text.to_owned()));
            }
            let Secrets { current, previous, .. } = if replaces_secret { secrets } else { kept.clone() };
            secrets = Secrets { current, previous, ..kept.clone() };
        }
        if let Some(headers) = headers {
            (secrets.headers, secrets.headers_giver) = (headers, Owner::of(&call.ctx).user);
        }
        if webhook.oauth.is_some() && secrets.headers.iter().any(|(name, _)| name == "authorization") {
            return Err(EventsError::Invalid("OAuth sets the header authorization, so remove that header".to_owned()));
        }
        keep_client_secret(&mut webhook, before.as_ref().and_then(Definition::webhook).map(|(old, _)| old))?;
        self.begin_saving(call, id, before, Body::Webhook(webhook, secrets))
    }

    pub(super) fn delete(&mut self, call: &Call, Delete(kind, name): Delete) -> Decided {
        let (id, _) = self.changeable(call, kind, name, Action::Delete)?;
        let mut decision = Decision::default();
        add_deletion(&mut decision, &call.ctx, &id);
        Ok(call.answer::<Delete>((), decision))
    }

    pub(super) fn purge(&mut self, call: &Call) -> Decided {
        if !call.ctx.may(Resource::Node, Action::Write) {
            return Err(EventsError::Denied("only an administrator deletes all triggers and webhooks".to_owned()));
        }
        let mut decision = Decision::default();
        for kind in [Kind::Trigger, Kind::Webhook, Kind::Schedule, Kind::InboundWebhook] {
            for (id, _) in self.store.starting_at(call.ctx.namespace, kind, "") {
                add_deletion(&mut decision, &call.ctx, id);
            }
        }
        Ok(call.answer::<Purge>((), decision))
    }

    pub(super) fn set_pause(&mut self, call: &Call, request: SetPause) -> Decided {
        let SetPause { kind, name, pause, revision } = request;
        let (id, entry) = self.changeable(call, kind, name, Action::AlterSettings)?;
        let mut definition = entry.definition.clone();
        let is_ownerless = definition.pause.as_ref().is_some_and(|pause| pause.cause == Cause::OwnerDeleted);
        if is_ownerless || revision.is_some_and(|revision| revision != definition.revision) {
            return Ok(call.answer::<SetPause>((), Decision::default()));
        }
        let cause = if call.is_broker() { pause.cause } else { Cause::User };
        definition.pause = Some(Pause { cause, reason: cut(pause.reason) });
        // A pause adds only its reason, and must pass while memory is full.
        Ok(self.keep::<SetPause>(call, &id, definition))
    }

    pub(super) fn resume(&mut self, call: &Call, Resume(kind, name): Resume) -> Decided {
        let (id, entry) = self.changeable(call, kind, name, Action::AlterSettings)?;
        let mut definition = entry.definition.clone();
        check_owner_exists(&id, &definition)?;
        if let Body::Schedule(_, start) = &mut definition.body {
            start.resumed_ms = call.now.wall_ms;
        }
        match entry.authorized_owner.as_ref().err() {
            None if definition.pause.take().is_none() => Ok(call.answer::<Resume>((), Decision::default())),
            None => Ok(self.keep::<Resume>(call, &id, definition)),
            Some(Pause { cause: Cause::Topic, reason }) => Err(EventsError::Invalid(reason.clone())),
            Some(Pause { cause: Cause::Mirror, .. }) => {
                Err(EventsError::Invalid(format!("resume the {kind} at the home site")))
            }
            Some(pause) => Err(needs_other_owner(&id, pause)),
        }
    }

    pub(super) fn set_owner(&mut self, call: &Call, SetOwner { kind, name, user }: SetOwner) -> Decided {
        let (id, entry) = self.changeable(call, kind, name, Action::AlterSettings)?;
        let mut definition = entry.definition.clone();
        let mut owner = Owner::of(&call.ctx);
        if user.is_some() && user != owner.user {
            if !call.ctx.may(Resource::Node, Action::Alter) {
                return Err(EventsError::Denied(format!("only an administrator gives the {id} to another user")));
            }
            owner = Owner { user, address: None };
        }
        let former = std::mem::replace(&mut definition.owner, owner);
        definition.pause.take_if(|pause| pause.cause == Cause::OwnerDeleted);
        self.check_owner_rights(&id, &definition).map_err(|pause| EventsError::Denied(pause.reason))?;
        self.check_capacity(&id, &definition, 0)?;
        Ok(call.answer::<SetOwner>(former, self.charged_to_owner(call, &id, definition)))
    }

    /// Lets a changed definition keep the owner that it had `before`.
    ///
    /// Only an administrator changes another user's definition. The targets of any other user would go on getting
    /// events under the owner's rights after a denial of that user.
    pub(super) fn keep_owner(
        &self,
        call: &Call,
        id: &Id,
        before: Definition,
        body: Body,
    ) -> Result<Definition, EventsError> {
        check_owner_exists(id, &before)?;
        let caller = Owner::of(&call.ctx);
        if caller.user == before.owner.user {
            return Ok(Definition { owner: caller, body, ..before });
        }
        if !call.ctx.may(Resource::Node, Action::Alter) {
            let text = format!("only the owner and administrators change the {id}; {}", set_owner_hint(id));
            return Err(EventsError::Denied(text));
        }
        let changed = Definition { body, ..before };
        self.check_owner_rights(id, &changed).map_err(|pause| needs_other_owner(id, &pause))?;
        Ok(changed)
    }

    fn check_owner_rights(&self, id: &Id, definition: &Definition) -> Result<(), Pause> {
        match self.maintenance.authorized_owner(&self.access, &self.catalog, id, definition) {
            Err(pause) if pause.cause == Cause::Rights => Err(pause),
            _ => Ok(()),
        }
    }

    pub(super) fn replay(&mut self, call: &Call, Replay { name, from }: Replay) -> Decided {
        let (id, entry) = self.changeable(call, Kind::Trigger, name, Action::AlterSettings)?;
        let mut definition = entry.definition.clone();
        let Body::Trigger(trigger, run) = &mut definition.body else { return Err(not_found(&id)) };
        if TopicId(run.topic) != from.topic {
            return Err(EventsError::Conflict(format!("the topic {} has just been replaced", trigger.topic)));
        }
        let cursors = self.store.cursors(run);
        run.replay_ends.resize(cursors.len(), 0);
        for (partition, cursor) in cursors.into_iter().enumerate() {
            let start = from.offsets.get(partition).map_or(cursor, |offset| cursor.min(Position::at(*offset)));
            run.starts[partition] = (start.offset, start.target);
            run.replay_ends[partition] = run.replay_ends[partition].max(cursor.offset);
        }
        run.number = self.next_revision(call.now);
        self.check_capacity(&id, &definition, 0)?;
        Ok(self.keep::<Replay>(call, &id, definition))
    }

    pub(super) fn rotate(&mut self, call: &Call, Rotate { name, secret, overlap_ms }: Rotate) -> Decided {
        let (id, entry) = self.changeable(call, Kind::Webhook, name, Action::AlterSettings)?;
        let mut definition = entry.definition.clone();
        let Body::Webhook(_, secrets) = &mut definition.body else { return Err(not_found(&id)) };
        let old = std::mem::replace(&mut secrets.current, secret);
        secrets.previous = (overlap_ms > 0).then(|| (old, call.now.wall_ms.saturating_add(overlap_ms)));
        self.check_capacity(&id, &definition, 0)?;
        Ok(self.keep::<Rotate>(call, &id, definition))
    }

    /// The clock keeps revisions apart when a restart has forgotten a deleted definition.
    fn next_revision(&self, now: Now) -> u64 {
        now.wall_ms.max(self.store.revision_max + 1)
    }

    /// The key-value pair of a changed definition.
    pub(super) fn revised(&mut self, now: Now, id: &Id, definition: Definition) -> KvPair {
        self.store.revision_max = self.next_revision(now);
        Definition { revision: self.store.revision_max, changed_ms: now.wall_ms, ..definition }.pair(id)
    }

    /// Stores a change for which the owner goes on paying.
    fn keep<R: Request<Answer = ()>>(&mut self, call: &Call, id: &Id, definition: Definition) -> Decision {
        let pairs = vec![self.revised(call.now, id, definition)];
        let accounts = BTreeMap::from([(id.key(), PaidBy::AccountOf(id.key()))]);
        call.answer::<R>((), Decision { pairs, accounts, ..Decision::default() })
    }

    pub(super) fn charged_to_owner(&mut self, call: &Call, id: &Id, definition: Definition) -> Decision {
        let account = Account { namespace: id.namespace, user: definition.owner.user.as_deref().map(Arc::from) };
        let accounts = BTreeMap::from([(id.key(), PaidBy::Account(account))]);
        Decision { pairs: vec![self.revised(call.now, id, definition)], accounts, ..Decision::default() }
    }

    /// Checks the definition's size, and the caller's capacity for the growth and for this many
    /// key-value pairs of cursors.
    pub(super) fn check_capacity(&self, id: &Id, definition: &Definition, cursors: usize) -> Result<(), EventsError> {
        let KvPair { key, value } = definition.pair(id);
        let value = value.unwrap_or_default();
        if value.len() > DEFINITION_BYTES_MAX {
            return Err(EventsError::Invalid(format!("a definition has at most {DEFINITION_BYTES_MAX} bytes")));
        }
        let is_paid = self.store.entries.get(id).is_some_and(|it| it.definition.owner.user == definition.owner.user);
        let paid_bytes = self.store.pairs.get(&key).filter(|_| is_paid).map_or(0, |old| pair_bytes(&key, old));
        let bytes = pair_bytes(&key, &value) + cursors as u64 * pair_bytes(&cursors_key(TopicId::NONE, 0), &[]);
        self.capacity.check(id, bytes.saturating_sub(paid_bytes)).map_err(EventsError::Full)
    }

    fn changeable(&self, call: &Call, kind: Kind, name: String, action: Action) -> Result<(Id, &Entry), EventsError> {
        let id = Id { namespace: call.ctx.namespace, kind, name };
        check_right(call, &id, action)?;
        let entry = self.store.entries.get(&id).ok_or_else(|| not_found(&id))?;
        Ok((id, entry))
    }

    /// Checks the name of a definition that the caller wants to save. Returns the present definition.
    pub(super) fn admit(&self, call: &Call, id: &Id, may_change: bool) -> Result<Option<Definition>, EventsError> {
        check_name(&id.name).map_err(EventsError::Invalid)?;
        check_right(call, id, Action::Create)?;
        // A topic with the name of one of the queues gets that queue's records, and so its sources.
        let broker = system_ctx(id.namespace, call.ctx.connection);
        for name in id.queues() {
            if self.catalog.by_name(&broker, &name).is_some_and(|topic| !topic.may_add_sources(&call.ctx)) {
                return Err(EventsError::Denied(format!("the {id} needs the right to configure topic {name}")));
            }
        }
        match self.store.entries.get(id) {
            Some(_) if !may_change => Err(EventsError::Conflict(format!("the {id} exists already"))),
            Some(entry) => check_right(call, id, Action::AlterSettings).map(|()| Some(entry.definition.clone())),
            None => {
                let usage = usage_of(call, self.store.starting_at(id.namespace, id.kind, "").map(|(_, entry)| entry));
                let checked = PER_NAMESPACE_MAX.check(usage, format_args!("{}s of a namespace", id.kind));
                checked.map(|()| None).map_err(|bound| too_many(call, id, bound))
            }
        }
    }

    /// Only an inline command finds a queue or an exchange, so `saving.rs` looks for those.
    pub(super) fn find_target(&self, call: &Call, to: &Destination) -> Result<(), EventsError> {
        match to {
            Destination::Topic(name) => self.topic(call, name).map(drop),
            Destination::Webhook(name) => {
                let webhook = Id { namespace: call.ctx.namespace, kind: Kind::Webhook, name: name.clone() };
                let missing = || EventsError::Invalid(not_found(&webhook).to_string());
                self.store.entries.get(&webhook).map(drop).ok_or_else(missing)
            }
            Destination::Queue(_) | Destination::GroupedQueue { .. } | Destination::Exchange { .. } => Ok(()),
        }
    }

    pub(super) fn topic(&self, call: &Call, name: &str) -> Result<Arc<Topic>, EventsError> {
        let topic = self.catalog.by_name(&call.ctx, name).cloned();
        topic.ok_or_else(|| EventsError::Invalid(format!("the topic {name} does not exist")))
    }

    fn first_run(&self, call: &Call, topic: &Topic, ends: &[u64]) -> Result<Run, EventsError> {
        let object = format_args!("topic {}", topic.name);
        if topic.partitions.len() > PARTITIONS_MAX {
            return Err(too_many(call, object, format!("a trigger's topic has at most {PARTITIONS_MAX} partitions")));
        }
        let triggers = self.store.buses.get(&topic.id).into_iter().flat_map(|bus| &bus.triggers);
        let usage = usage_of(call, triggers.filter_map(|id| self.store.entries.get(id)));
        TRIGGERS_PER_TOPIC_MAX.check(usage, "triggers of a topic").map_err(|bound| too_many(call, object, bound))?;
        let starts = (0..topic.partitions.len()).map(|index| (ends.get(index).copied().unwrap_or(0), 0)).collect();
        Ok(Run { topic: topic.id.0, number: self.next_revision(call.now), starts, replay_ends: Vec::new() })
    }

    /// Bindings and replies can close a circle later, so only `hops` ends those circles.
    fn check_circles(&self, namespace: NamespaceId, trigger: &Trigger) -> Result<(), EventsError> {
        let mut edges: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let all =
            self.store.starting_at(namespace, Kind::Trigger, "").filter_map(|(_, entry)| entry.definition.trigger());
        for (other, _) in all.filter(|(other, _)| other.name != trigger.name) {
            edges.entry(&other.topic).or_default().extend(fed_topics(other));
        }
        for first in fed_topics(trigger) {
            let mut open = vec![first.clone()];
            while let Some(topic) = open.pop() {
                if topic == trigger.topic {
                    let text = format!("the target {first} leads back to the topic {topic}, which forms a circle");
                    return Err(EventsError::Invalid(text));
                }
                open.extend(edges.remove(&*topic).into_iter().flatten());
            }
        }
        Ok(())
    }
}

/// Counts the definitions, and those among them that the caller owns.
fn usage_of<'a>(call: &Call, entries: impl Iterator<Item = &'a Entry>) -> Usage {
    Usage::count(entries.map(|entry| &entry.definition.owner.user), &Owner::of(&call.ctx).user)
}

fn too_many(call: &Call, object: impl std::fmt::Display, bound: String) -> EventsError {
    call.ctx.refused(object, "triggers and webhooks", format_args!("refused: {bound}"));
    EventsError::Invalid(bound)
}
