// SPDX-License-Identifier: Apache-2.0
//! Stores a new or changed definition in one frame with its queues.
//!
//! ```text
//! look the queues and targets up -> declare or alter the queues -> store the definition, or delete the new queues
//! ```
//! Owns: that chain of decisions. Must not know: whether the definition is valid (`changes.rs`).

use super::changes::queue_deletion;
use super::store::{Body, Definition, Id, cursors_pair};
use super::{Acting, Call, Decided, Events};
use crate::definitions::{Destination, Owner, Trigger, dead_queue_settings};
use crate::requests::{EventsError, PutTrigger, Saved};
use kernel::api::coordinator::{Decision, InlineCommand, InlineResult};
use kernel::api::error::CoordinatorError;
use kernel::api::queue::{Alter, DeclareExchange, DeclareQueue, Lifetime, QueueError, QueueSettings};
use kernel::auth::NoSources;
use kernel::{Command, Reply};
use model::{RequestId, TopicId};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) struct Saving {
    call: Call,
    id: Id,
    definition: Definition,
    is_created: bool,
    /// False while the lookups run.
    is_declaring: bool,
}

/// The queues of a definition. The queue of dead letters comes first, because the other queue refers to that name.
pub(super) fn queues_of(id: &Id, body: &Body) -> Vec<(Arc<str>, Arc<QueueSettings>)> {
    let settings = match body {
        Body::Trigger(..) => Trigger::queue_settings(),
        Body::Webhook(webhook, _) => webhook.queue_settings(),
        Body::Schedule(..) | Body::Inbound(..) => return Vec::new(),
    };
    let dead_queue = (id.kind.dead_queue(&id.name).into(), dead_queue_settings().into());
    vec![dead_queue, (id.kind.queue(&id.name).into(), settings.into())]
}

pub(super) fn declare(name: Arc<str>, settings: Option<Arc<QueueSettings>>) -> Command {
    Command::DeclareQueue(DeclareQueue { name, settings, by_policy: false })
}

fn error_of(reply: &Reply) -> Option<&QueueError> {
    match reply {
        Reply::Queue(Err(error)) | Reply::Exchange(Err(error)) | Reply::Done(Err(error)) => Some(error),
        _ => None,
    }
}

fn refusal(object: impl std::fmt::Display, error: &QueueError) -> EventsError {
    match error {
        QueueError::NoQueue | QueueError::NoTopic => EventsError::Invalid(format!("the {object} does not exist")),
        QueueError::Locked => EventsError::Conflict(format!("the {object} is exclusive to a connection")),
        QueueError::Full(full) => EventsError::Full(*full),
        QueueError::StorageFull => EventsError::Shard(CoordinatorError::StorageFull),
        QueueError::LogFailed => EventsError::Shard(CoordinatorError::LogFailed),
        QueueError::NotOwner => EventsError::Shard(CoordinatorError::NotOwner),
        QueueError::Overloaded { retry_after_ms: Some(ms) } => {
            EventsError::Shard(CoordinatorError::Overloaded { retry_after_ms: *ms })
        }
        error => EventsError::Invalid(format!("the shard refuses the {object} ({error:?})")),
    }
}

impl Saving {
    /// The targets that the catalog does not show.
    fn hidden_targets(&self) -> impl Iterator<Item = &Destination> {
        let targets = self.definition.trigger().into_iter().flat_map(|(trigger, _)| &trigger.targets);
        let scheduled = self.definition.schedule().map(|(schedule, _)| &schedule.target);
        targets
            .map(|target| &target.to)
            .chain(scheduled)
            .filter(|to| !matches!(to, Destination::Topic(_) | Destination::Webhook(_)))
    }

    fn lookups(&self) -> Vec<Command> {
        let own = queues_of(&self.id, &self.definition.body).into_iter().map(|(name, _)| declare(name, None));
        let targets = self.hidden_targets().map(|to| match to {
            Destination::Exchange { name, .. } => {
                let id = TopicId::NONE;
                let name = name.as_str().into();
                let lookup = DeclareExchange { id, name, settings: None, by_policy: false, is_given: false };
                Command::DeclareExchange(lookup)
            }
            _ => declare(to.name().into(), None),
        });
        own.chain(targets).collect()
    }

    /// The commands that bring the queues into shape.
    /// A change comes last, because no inline command could undo the change.
    fn declarations(&self, found: &[InlineResult]) -> Result<Vec<Command>, EventsError> {
        let own = queues_of(&self.id, &self.definition.body);
        for (to, found) in self.hidden_targets().zip(found.iter().skip(own.len())) {
            error_of(&found.reply).map_or(Ok(()), |error| Err(refusal(to, error)))?;
        }
        let mut declares = Vec::new();
        let mut changes = Vec::new();
        for ((name, settings), found) in own.into_iter().zip(found) {
            match &found.reply {
                Reply::Queue(Ok(found)) if found.object.settings == settings => {}
                Reply::Queue(Ok(found)) if found.object.settings.life == Lifetime::Durable => {
                    changes.push(Command::AlterQueue(Alter { name, seen: found.object.settings.clone(), settings }));
                }
                Reply::Queue(Err(QueueError::NoQueue)) => declares.push(declare(name, Some(settings))),
                Reply::Queue(Err(error)) => return Err(refusal(format_args!("queue {name}"), error)),
                _ => return Err(EventsError::Conflict(format!("a queue {name} exists, and is not durable"))),
            }
        }
        declares.append(&mut changes);
        Ok(declares)
    }
}

impl Events {
    pub(super) fn begin_saving(&mut self, call: &Call, id: Id, before: Option<Definition>, body: Body) -> Decided {
        let is_created = before.is_none();
        let now_ms = call.now.wall_ms;
        let owner = Owner::of(&call.ctx);
        let definition = match before {
            Some(before) => self.keep_owner(call, &id, before, body)?,
            None => Definition { owner, pause: None, revision: now_ms, created_ms: now_ms, changed_ms: now_ms, body },
        };
        let new_run = definition.trigger().filter(|(_, run)| !self.store.buses.contains_key(&TopicId(run.topic)));
        self.check_capacity(&id, &definition, new_run.map_or(0, |(_, run)| run.starts.len()))?;
        let saving = Box::new(Saving { call: call.clone(), id, definition, is_created, is_declaring: false });
        let lookups = saving.lookups();
        Ok(if lookups.is_empty() { self.end_saving(*saving) } else { self.run_inline(lookups, saving) })
    }

    pub(super) fn continue_saving(&mut self, mut saving: Box<Saving>, results: Vec<InlineResult>) -> Decision {
        if !std::mem::replace(&mut saving.is_declaring, true) {
            return match saving.declarations(&results) {
                Ok(commands) if commands.is_empty() => self.end_saving(*saving),
                Ok(commands) => self.run_inline(commands, saving),
                Err(error) => saving.call.refuse(&error),
            };
        }
        let Some(error) = results.iter().find_map(|result| error_of(&result.reply)) else {
            return self.end_saving(*saving);
        };
        let mut decision = saving.call.refuse(&refusal(format_args!("queues of the {}", saving.id), error));
        for result in results {
            if let Reply::Queue(Ok(declared)) = result.reply {
                // Unchecked: this request has just made the queue.
                decision
                    .inline_commands
                    .push(queue_deletion(&saving.call.ctx.unchecked(), declared.object.name.clone()));
            }
        }
        decision
    }

    fn run_inline(&mut self, commands: Vec<Command>, saving: Box<Saving>) -> Decision {
        // Unchecked: `changes.rs` has checked the rights on the queues and the targets.
        let ctx = saving.call.ctx.unchecked().declaring(NoSources::NamedByDefinition);
        self.acting = Some(Acting::Saving(saving));
        let inline_commands =
            commands.into_iter().map(|command| InlineCommand { ctx: ctx.clone(), request_id: RequestId(0), command });
        Decision { inline_commands: inline_commands.collect(), ..Decision::default() }
    }

    fn end_saving(&mut self, Saving { call, id, definition, is_created, .. }: Saving) -> Decision {
        let has_cursors = |topic: &TopicId| self.store.buses.get(topic).is_some_and(|bus| bus.cursors.contains_key(&0));
        let first_cursors = definition.topic().filter(|topic| !has_cursors(topic));
        let mut decision = self.charged_to_owner(&call, &id, definition);
        decision.pairs.extend(first_cursors.map(|topic| cursors_pair(topic, 0, &BTreeMap::new())));
        // The requests of all kinds have the same answer.
        call.answer::<PutTrigger>(Saved { is_created }, decision)
    }
}
