// SPDX-License-Identifier: Apache-2.0
//! Keeps what a former primary created or changed while its link was down, and creates it at the new primary.
//!
//! ```text
//! the forced promotion   stores digests of each definition's state, and of its id: the change that would delete it
//! the comparison         names each definition of the mirror that differs, in a state that the promotion has not seen
//! the former primary     stores those definitions as orphans, before the first round deletes or replaces them
//! ```
//! Invariants:
//! 1. An object that the new primary has deleted does not return.
//! 2. A restored definition replaces nothing unasked. The former primary may itself come from a backup, so a state
//!    that the new primary has not seen is not always the newer one.

use super::walk::{Object, Objects};
use super::{Held, ReplicationOps, decode};
use crate::api::command::Ctx;
use crate::api::coordinator::KvPair;
use crate::api::queue::Queue;
use crate::catalog::Topic;
use crate::format::v1::change::{Change, History, NamedDestination, QueueName};
use crate::format::v1::entry::Entry;
use crate::limits::footprint::Footprint;
use crate::mirror::SiteId;
use crate::mirror::state::{Answer, Error, OrphanDefinition, RECORD_DEFINITIONS_FROM};
use crate::routing::Binding;
use crate::shard::coordinators::CoordinatorOps;
use crate::tables::lineages::Key;
use bytes::Bytes;
use model::{NamespaceId, RequestId, TopicId};
use std::sync::Arc;

/// A page ends with the definition that reaches one of these bounds.
const PAGE_ROWS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 256 * 1024;
/// An orphan's number begins with its rank, and ends with this many bits of its digest.
const RANK_SHIFT: u32 = 54;

fn queue_id(name: &QueueName) -> Option<Change> {
    (!name.is_delay).then(|| Change::QueueGone { name: name.clone(), fork: 0, orphans_from: None })
}

fn user_id(name: &Arc<str>) -> Change {
    Change::User { name: name.clone(), chunk: Bytes::new() }
}

fn changed(base: Option<u64>, inner: &Change) -> Change {
    Change::Changed { base, inner: inner.encode().into() }
}

/// A restored topic gives new offsets to its records, so it needs another id. Its bindings derive the same id.
fn restored_id(id: TopicId) -> TopicId {
    TopicId(u128::from_be_bytes(id.0).wrapping_add(1 << 64).to_be_bytes())
}

fn require_same(is_same: bool) -> Result<(), Error> {
    if is_same { Ok(()) } else { Err(Error::Conflict("this site has another definition under that name".into())) }
}

fn require_allowed(is_allowed: bool) -> Result<(), Error> {
    if is_allowed { Ok(()) } else { Err(Error::Conflict("a rule of this site denies its author".into())) }
}

impl Objects<'_> {
    /// `None` for an object that is no definition.
    pub fn definition_id(self, object: &Object<'_>) -> Option<Change> {
        match *object {
            Object::Queue(id) => queue_id(&self.queue(id)?.2),
            Object::Ledger(..) => None,
            Object::User(name) => self.users()?.is_mirrored(name).then(|| user_id(name)),
            Object::KvPair(which, key) if self.state.store(which)?.definition_name(key).is_none() => None,
            Object::Topic(_) | Object::Routed(_) | Object::Binding(_) | Object::KvPair(..) => match self.row(object)? {
                Change::Has { deletion, .. } => Some(*deletion),
                _ => None,
            },
        }
    }

    /// The change that creates this site's object with the given id.
    fn definition_of(self, id: &Change) -> Option<Change> {
        match id {
            Change::TopicGone { id, .. } => Some(Objects::topic_change(self.topic(*id)?, 0)),
            Change::RoutedGone(name) => Some(Change::Routed((**self.routed(name)?).clone())),
            Change::QueueGone { name, .. } => self.definition(self.queue_named(name)?, History::Keeps),
            Change::Unbound(named) => self.binding(named).map(|_| Change::Bound(named.clone())),
            Change::KvPair { which, pair, .. } => {
                let key = self.key_in(self.namespace, *which, &pair.key).filter(|key| self.owns_pair(*which, key))?;
                self.pair_value(*which, &key).and_then(|_| self.pair(*which, &key))
            }
            _ => None,
        }
    }

    fn has_had(self, digest: u64) -> bool {
        self.state.lineages().has_had(self.namespace, digest)
    }

    /// The id of the definition in a row of a mirror's inventory, if this site has never had it in that state.
    pub fn unseen_definition(self, row: &Change) -> Option<Change> {
        let (id, is_same) = match row {
            Change::HasUser { name, digest } => return self.unseen_user(name, Some(*digest)),
            Change::HasQueue(row) => {
                let is_same = self.queue_named(&row.name).is_some_and(|id| self.lineage(id).uid == row.lineage.uid);
                (queue_id(&row.name)?, is_same)
            }
            Change::Has { digest, deletion } => {
                let own = || self.definition_of(deletion).map(|own| own.digest());
                let is_same = match &**deletion {
                    Change::Ledger { .. } => return None,
                    Change::TopicGone { .. } => return self.unseen_state(deletion, Some(*digest), own()),
                    Change::KvPair { which, pair, .. } => {
                        let hosted = self.state.stores.get(which)?;
                        hosted.store().definition_name(&pair.key)?;
                        if !hosted.properties.rewrites_definitions || self.is_message(*which, &pair.key) {
                            return self.unseen_state(deletion, Some(*digest), own());
                        }
                        own() == Some(*digest)
                    }
                    Change::RoutedGone(name) => {
                        self.routed(name).and_then(|own| self.row(&Object::Routed(own))).as_ref() == Some(row)
                    }
                    _ => own() == Some(*digest),
                };
                ((**deletion).clone(), is_same)
            }
            _ => return None,
        };
        (!is_same && !self.has_had(id.digest())).then_some(id)
    }

    /// `theirs` is the digest of the mirror's user, if the mirror has one. No link changes an administrator.
    pub fn unseen_user(self, name: &Arc<str>, theirs: Option<u64>) -> Option<Change> {
        let users = self.users().filter(|users| !users.is_administrator(name))?;
        self.unseen_state(&user_id(name), theirs, users.digest(name))
    }

    /// Compares both sites' digests of an object with the promotion's. `None` stands for a missing object.
    fn unseen_state(self, id: &Change, theirs: Option<u64>, own: Option<u64>) -> Option<Change> {
        let is_unchanged = |state: Option<u64>| state.map_or(!self.has_had(id.digest()), |digest| self.has_had(digest));
        let is_message = matches!(id, Change::KvPair { which, pair, .. } if self.is_message(*which, &pair.key));
        match own {
            _ if theirs == own || is_unchanged(theirs) => None,
            None if is_unchanged(own) => Some(id.clone()),
            // This site has deleted the object. An acknowledged message becomes an orphan all the same.
            None if !is_message => None,
            _ => Some(changed(own.filter(|_| is_unchanged(own)), id)),
        }
    }

    /// A definition's rank in the order of creation, and its name for people. `None` for any other change.
    fn describe(self, definition: &Change) -> Option<(u64, String)> {
        Some(match definition.unwrapped()? {
            Change::User { name, .. } if name.is_empty() => (0, "the namespace's policies, rules and quotas".into()),
            Change::User { name, .. } => (0, format!("user {name}")),
            Change::Topic { topic, .. } => (1, format!("topic {}", topic.name)),
            Change::Routed(exchange) => (2, format!("exchange {}", exchange.name)),
            Change::Queue(definition) if !definition.is_delay => (3, format!("queue {}", definition.queue.name)),
            Change::Bound(named) => (4, format!("a binding of exchange {}", named.source)),
            Change::KvPair { which, pair, .. } => (5, self.state.store(which)?.definition_name(&pair.key)?),
            _ => return None,
        })
    }

    /// The number and the definition with which this site keeps its object as an orphan.
    fn orphan(self, id: &Change, site: SiteId) -> Option<(u64, Change)> {
        let mut definition = match id.unwrapped()? {
            Change::User { name, .. } => Change::User { chunk: self.users()?.at(&site.0).chunk_of(&name)?, name },
            id => self.definition_of(&id)?,
        };
        let mut number = (self.describe(&definition)?.0 << RANK_SHIFT) | (definition.digest() >> (64 - RANK_SHIFT));
        if let Change::KvPair { which, pair, .. } = &mut definition {
            let key = self.key_in(self.namespace, *which, &pair.key)?;
            let (rank, value) = self.state.store(*which)?.orphaned(&key, pair.value.take()?);
            pair.value = Some(value);
            number += u64::from(rank) << RANK_SHIFT;
            if self.precedes_records(*which) {
                number += RECORD_DEFINITIONS_FROM;
            }
        }
        Some((number, if let Change::Changed { base, .. } = id { changed(*base, &definition) } else { definition }))
    }

    fn local_topic(self, id: TopicId) -> Option<TopicId> {
        [id, restored_id(id)].into_iter().find(|id| self.topic(*id).is_some())
    }
}

impl ReplicationOps<'_> {
    pub(super) fn keep_definition(&mut self, ctx: &Ctx, id: &Bytes, fork: u64, site: SiteId) -> Result<(), Error> {
        let objects = self.objects(ctx);
        // A mirror on the primary's fork is merely behind, and so is a mirror that has no fork yet.
        if [0, fork].contains(&objects.fork()) {
            return Ok(());
        }
        let id = decode(id)?;
        let Some((number, definition)) = objects.orphan(&id, site) else { return Ok(()) };
        // The id is small, but the definition may be large. After a refusal, the next comparison names it again.
        self.check_log_capacity()?;
        let mut entries = Vec::new();
        // The first copy stays. An interrupted failback may have replaced the objects to which the definition refers.
        let key = Key::Definition(ctx.namespace, number);
        if !objects.state.lineages().has(key) {
            entries.push(key.entry(Some(definition.encode().into())));
        }
        // Delete a message's pair, or `keep_message` would make a second orphan of it.
        if let Some(Change::KvPair { which, pair, .. }) = id.unwrapped()
            && objects.is_message(which, &pair.key)
        {
            let key = objects.key_in(ctx.namespace, which, &pair.key).ok_or(Error::Malformed)?;
            entries.push(Entry::KvPair { which, pair: KvPair { key, value: None } });
        }
        for entry in entries {
            self.journal.log(entry);
        }
        Ok(())
    }

    pub(super) fn orphan_definitions(&self, ctx: &Ctx, from: u64) -> Answer {
        let lineages = self.journal.state().lineages();
        let mut page = Vec::new();
        let mut bytes = 0;
        for (number, chunk) in lineages.definitions(ctx.namespace, from).take(PAGE_ROWS_MAX) {
            bytes += chunk.len();
            let chunk = Bytes::copy_from_slice(chunk);
            let (_, name) = decode(&chunk).ok().and_then(|it| self.objects(ctx).describe(&it)).unwrap_or_default();
            page.push(OrphanDefinition { number, name, chunk });
            if bytes >= PAGE_BYTES_MAX {
                break;
            }
        }
        Answer::OrphanDefinitions { page, count: lineages.definitions(ctx.namespace, 0).count() as u64 }
    }

    pub(super) fn forget_definitions(&mut self, namespace: NamespaceId) {
        let definitions = self.journal.state().lineages().definitions(namespace, 0);
        for number in Vec::from_iter(definitions.map(|(number, _)| number)) {
            self.journal.log(Key::Definition(namespace, number).removal());
        }
    }

    pub(super) fn restore_definition(
        &mut self,
        ctx: &Ctx,
        request_id: RequestId,
        chunk: &Bytes,
        applies_changes: bool,
    ) -> Result<(), Error> {
        self.check_primary(ctx)?;
        let definition = decode(chunk)?;
        let (_, name) = self.objects(ctx).describe(&definition).ok_or(Error::Malformed)?;
        let topics =
            if let Change::Topic { topic, .. } = &definition { vec![restored_id(topic.id)] } else { Vec::new() };
        self.journal.begin_group(0);
        let created = match definition {
            Change::Changed { base, inner } => self.replace(ctx, &inner, base, applies_changes),
            definition => self.create(ctx, definition),
        };
        self.journal.end_group();
        created?;
        ctx.audit(name, "restored from the orphans");
        let to = (ctx.connection, request_id);
        let after = self.journal.state().applied;
        self.replication.held.push(Held {
            to,
            answer: Answer::Done,
            after,
            transfer: self.journal.last_transfer(),
            topics,
        });
        Ok(())
    }

    /// Only a message takes the place of this site's state. Other changes need the checks of their own operations.
    fn replace(&mut self, ctx: &Ctx, chunk: &Bytes, base: Option<u64>, applies_changes: bool) -> Result<(), Error> {
        let objects = self.objects(ctx);
        let definition = decode(chunk)?;
        let (own, is_message) = match &definition {
            Change::Topic { topic, .. } => (objects.definition_of(&Change::TopicGone { id: topic.id, fork: 0 }), false),
            Change::KvPair { which, pair, .. } => {
                (objects.definition_of(&definition), objects.is_message(*which, &pair.key))
            }
            _ => return Err(Error::Malformed),
        };
        let why = match own.map(|own| own.digest()) {
            None => "this site has deleted it",
            Some(own) if own == definition.digest() => return Ok(()),
            // The object exists, so this only compares.
            _ if !is_message => return self.create(ctx, definition),
            own if own != base => "this site has a newer value",
            _ if !applies_changes => "this site has the value from before the promotion; --apply-changes replaces it",
            _ => return self.apply_change(ctx, definition),
        };
        Err(Error::Conflict(why.into()))
    }

    fn create(&mut self, ctx: &Ctx, definition: Change) -> Result<(), Error> {
        let objects = self.objects(ctx);
        match definition {
            Change::Topic { topic, partition_count, fork } => {
                if let Some(own) = objects.state.topics.catalog.named(ctx.namespace, &topic.name) {
                    if own.settings == topic.settings && own.partitions.len() == partition_count as usize {
                        return Ok(());
                    }
                    let theirs = format!("{partition_count} partitions and the settings {:?}", topic.settings.stored);
                    return Err(Error::Conflict(format!("the topic differs here; the other site had {theirs}")));
                }
                let topic = Topic { id: restored_id(topic.id), ..topic };
                if objects.state.topics.get(topic.id).is_some() {
                    return Err(Error::Conflict("this site has restored the topic before".into()));
                }
                let name = topic.name.clone();
                self.apply_change(ctx, Change::Topic { topic, partition_count, fork })?;
                let mut coordinators =
                    CoordinatorOps { journal: self.journal, placements: self.placements, queues: self.queues };
                coordinators.handle_new_topic(self.now, ctx.namespace, &name);
                Ok(())
            }
            Change::Routed(exchange) => match objects.state.routes.named(ctx.namespace, &exchange.name) {
                Some(own) => require_same(own.settings == exchange.settings),
                None => {
                    require_allowed(!self.queues.with(self.journal).is_alternate_denied(ctx.namespace, &exchange))?;
                    self.apply_change(ctx, Change::Routed(exchange))
                }
            },
            Change::Queue(definition) => self.create_queue(ctx, definition.queue),
            Change::Bound(mut named) => {
                if let NamedDestination::Log(id) = &mut named.destination {
                    *id = objects.local_topic(*id).unwrap_or(*id);
                }
                let (source, destination) = objects
                    .ends(&named)
                    .ok_or_else(|| Error::Conflict("this site lacks an end of the binding".into()))?;
                let binding = Binding { source, destination, ..Binding::clone(&named.binding) };
                require_allowed(!self.queues.with(self.journal).is_denied(ctx.namespace, &named.source, &binding))?;
                self.apply_change(ctx, Change::Bound(named))
            }
            Change::KvPair { which, pair: KvPair { key, value: Some(value) }, account } => {
                let key = objects.key_in(ctx.namespace, which, &key).ok_or(Error::Malformed)?;
                let store = objects.state.store(which).ok_or(Error::Malformed)?;
                let own = store.get(&key);
                let pairs = store.restored(key, value, &|id| objects.local_topic(id)).map_err(Error::Conflict)?;
                if own.is_some() {
                    return require_same(pairs.first().is_some_and(|pair| pair.value == own));
                }
                let change = |pair| Change::KvPair { which, pair, account: account.clone() };
                pairs.into_iter().try_for_each(|pair| self.apply_change(ctx, change(pair)))
            }
            _ => Err(Error::Malformed),
        }
    }

    fn create_queue(&mut self, ctx: &Ctx, queue: Queue) -> Result<(), Error> {
        if let Some(id) = self.queues.id_of(self.journal.state(), ctx.namespace, &queue.name) {
            return require_same(
                self.objects(ctx).queue(id).is_some_and(|(_, own, _)| own.queue.settings == queue.settings),
            );
        }
        self.check_capacity(
            ctx,
            format_args!("queue {}", queue.name),
            Footprint::of_queue(&queue.name, &queue.settings),
        )?;
        let mut queues = self.queues.with(self.journal);
        let id = queues.create_mirrored(ctx.namespace, queue).ok_or_else(|| Error::Unfit("more queues".into()))?;
        queues.wake_mirrored(self.now, &[id]);
        Ok(())
    }
}
