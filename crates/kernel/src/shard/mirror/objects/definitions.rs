// SPDX-License-Identifier: Apache-2.0
//! Keeps the objects that a former primary created while its link was down, and creates them at the new primary.
//!
//! ```text
//! the forced promotion   stores a digest of each definition's id, which is the change that would delete the object
//! the comparison         names each definition of the mirror that differs, and whose id the promotion has not seen
//! the former primary     stores those definitions as orphans, before the round deletes or replaces them
//! ```
//! Invariants:
//! 1. An object that the new primary has deleted is no orphan, and so does not return.
//! 2. A restored definition replaces nothing.

use super::walk::{Object, Objects};
use super::{Held, ReplicationOps, decode};
use crate::api::command::Ctx;
use crate::api::coordinator::KvPair;
use crate::api::queue::Queue;
use crate::catalog::Topic;
use crate::format::v1::change::{Change, History, NamedDestination, QueueName};
use crate::limits::footprint::Footprint;
use crate::mirror::SiteRole;
use crate::mirror::state::{Answer, Error, OrphanDefinition};
use crate::routing::Binding;
use crate::shard::coordinators::CoordinatorOps;
use crate::tables::lineages::Key;
use bytes::Bytes;
use model::{NamespaceId, RequestId, TopicId};

/// A page ends with the definition that reaches one of these bounds.
const PAGE_ROWS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 256 * 1024;

fn queue_id(name: &QueueName) -> Option<Change> {
    (!name.is_delay).then(|| Change::QueueGone { name: name.clone(), fork: 0, orphans_from: None })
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

    /// The encoded id of the definition in a row of a mirror's inventory, if this site has never had that definition.
    pub fn unseen_definition(self, row: &Change) -> Option<Bytes> {
        let (id, is_same) = match row {
            Change::HasQueue(row) => {
                let is_same = self.queue_named(&row.name).is_some_and(|id| self.lineage(id).uid == row.lineage.uid);
                (queue_id(&row.name)?, is_same)
            }
            Change::Has { digest, deletion } => {
                let is_same = match &**deletion {
                    Change::Ledger { .. } => return None,
                    Change::KvPair { which, pair, .. }
                        if self.state.store(*which)?.definition_name(&pair.key).is_none() =>
                    {
                        return None;
                    }
                    Change::RoutedGone(name) => {
                        self.routed(name).and_then(|own| self.row(&Object::Routed(own))).as_ref() == Some(row)
                    }
                    id => self.definition_of(id).is_some_and(|own| own.digest() == *digest),
                };
                ((**deletion).clone(), is_same)
            }
            _ => return None,
        };
        (!is_same && !self.state.lineages().has_had(self.namespace, id.digest())).then(|| id.encode().into())
    }

    /// A definition's rank in the order of creation, and its name for people. `None` for any other change.
    fn describe(self, definition: &Change) -> Option<(u64, String)> {
        Some(match definition {
            Change::Topic { topic, .. } => (0, format!("topic {}", topic.name)),
            Change::Routed(exchange) => (1, format!("exchange {}", exchange.name)),
            Change::Queue(definition) if !definition.is_delay => (2, format!("queue {}", definition.queue.name)),
            Change::Bound(named) => (3, format!("a binding of exchange {}", named.source)),
            // A key begins with its kind, and a store numbers an object before its parts.
            Change::KvPair { which, pair, .. } => {
                (4 + u64::from(*pair.key.first()?), self.state.store(*which)?.definition_name(&pair.key)?)
            }
            _ => return None,
        })
    }

    fn local_topic(self, id: TopicId) -> Option<TopicId> {
        [id, restored_id(id)].into_iter().find(|id| self.topic(*id).is_some())
    }
}

impl ReplicationOps<'_> {
    pub(super) fn keep_definition(&mut self, ctx: &Ctx, id: &Bytes, fork: u64) -> Result<(), Error> {
        let objects = self.objects(ctx);
        // A mirror on the primary's fork is merely behind, and so is a mirror before the end of its first round.
        let definition = objects.definition_of(&decode(id)?).filter(|_| ![0, fork].contains(&objects.fork()));
        if let Some(definition) = definition
            && let Some((rank, _)) = objects.describe(&definition)
        {
            // The id is small, but the definition may be large. After a refusal, the next comparison names it again.
            self.check_log_capacity()?;
            // The digest makes a repeat harmless.
            let number = (rank << 54) | (definition.digest() >> 10);
            self.journal.log(Key::Definition(ctx.namespace, number).entry(Some(definition.encode().into())));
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

    pub(super) fn restore_definition(&mut self, ctx: &Ctx, request_id: RequestId, chunk: &Bytes) -> Result<(), Error> {
        if self.journal.state().site_role(ctx.namespace) != SiteRole::Primary {
            return Err(Error::OutOfStep("this site is no longer home".into()));
        }
        self.check_log_capacity()?;
        let definition = decode(chunk)?;
        let (_, name) = self.objects(ctx).describe(&definition).ok_or(Error::Malformed)?;
        let topics =
            if let Change::Topic { topic, .. } = &definition { vec![restored_id(topic.id)] } else { Vec::new() };
        self.journal.begin_group(0);
        let created = self.create(ctx, definition);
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

    fn create(&mut self, ctx: &Ctx, definition: Change) -> Result<(), Error> {
        let objects = self.objects(ctx);
        match definition {
            Change::Topic { topic, partition_count, fork } => {
                if let Some(own) = objects.state.topics.catalog.named(ctx.namespace, &topic.name) {
                    return require_same(
                        own.settings == topic.settings && own.partitions.len() == partition_count as usize,
                    );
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
