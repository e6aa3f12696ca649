// SPDX-License-Identifier: Apache-2.0
//! Creates, describes, changes, purges and deletes a queue.
//!
//! Owns: the checks of a redrive policy against its dead-letter queue. Must not know: an attribute's range.
//! Invariant: a change replaces only the settings that the change has seen, so two changes never undo each other.

use super::{Outcome, Service, invalid, require};
use crate::sqs::addresses::{check_new_name, name_in_url};
use crate::sqs::attributes::{self, Attributes, PREFIX};
use crate::sqs::errors;
use crate::sqs::queue::{Queue, Use};
use crate::sqs::table::{self, DELAY_S, ENCRYPTS, FIFO_QUEUE, MODIFIED, OF_QUEUES, REDRIVE_POLICY};
use crate::sqs::wire::{
    Code, CreateQueue, GetQueueAttributes, Output, SetQueueAttributes, TagQueue, Texts, UntagQueue,
};
use kernel::api::queue::{Alter, DeclareQueue, QueueError, QueueSettings};
use kernel::auth::{Action, Resource};
use kernel::{Command, Reply};
use std::sync::Arc;

/// A change that meets this many other changes fails, and the SDK repeats the request.
const ATTEMPTS_MAX: usize = 8;

impl Service {
    pub(super) async fn create_queue(&self, request: CreateQueue) -> Outcome<Output> {
        let CreateQueue { queue_name: name, attributes: given, tags } = request;
        let ctx = &self.call.ctx;
        let now_ms = self.call.now().wall_ms;
        let mut wanted =
            Attributes::new(given.get(FIFO_QUEUE).is_some_and(|it| it.eq_ignore_ascii_case("true")), now_ms);
        wanted.set(&given, &self.call.node)?;
        wanted.tag(&tags)?;
        wanted.stamp(MODIFIED, now_ms);
        check_new_name(&name, wanted.is_fifo())?;
        if !ctx.may(Resource::Queue { namespace: ctx.namespace, name: &name }, Action::Create) {
            return Err(Code::AccessDenied.because(format!("The user may not create the queue {name}.")));
        }
        wanted.set_redrive_author(ctx.user().map(|user| &**user));
        self.check_redrive(&name, &wanted, &given).await?;
        let settings = Some(self.settings(&name, None, &wanted)?);
        // Only a policy gives a new queue a dead-letter exchange.
        let declare = DeclareQueue { name: name.as_str().into(), settings, by_policy: true };
        let Reply::Queue(declared) = self.call.ask(self.call.home_shard(), Command::DeclareQueue(declare)).await else {
            return Err(errors::wrong_reply());
        };
        if declared.map_err(errors::of)?.existed {
            let existing = Queue::find(&self.call, &name).await.map_err(errors::of)?;
            let existing = existing.attributes.shown(&self.call.node);
            let wanted = wanted.shown(&self.call.node);
            // All queues of a broker have the same encryption, whatever they show.
            let differs = |name: &&String| *name != ENCRYPTS && existing.get(*name) != wanted.get(*name);
            if let Some(other) = given.keys().find(differs) {
                let why =
                    format!("A queue already exists with the same name and a different value for attribute {other}.");
                return Err(Code::QueueNameExists.because(why));
            }
        }
        Ok(Output::QueueUrl { queue_url: self.endpoint.url(&name) })
    }

    pub(super) async fn queue_attributes(&self, request: GetQueueAttributes) -> Outcome<Output> {
        let queue = self.queue_at(&request.queue_url, Use::See).await?;
        let stats = &queue.stats;
        let mut all = queue.attributes.shown(&self.call.node);
        let counts = [
            (table::VISIBLE_COUNT, stats.depth.ready),
            (table::IN_FLIGHT_COUNT, stats.depth.leased + stats.depth.held),
            (table::DELAYED_COUNT, stats.delayed),
        ];
        all.extend(counts.map(|(name, count)| (name.to_owned(), count.to_string())));
        all.insert(table::ARN.to_owned(), self.endpoint.arn(queue.name()));
        let asked = &request.attribute_names;
        if let Some(unknown) = asked.iter().find(|it| *it != "All" && table::find(OF_QUEUES, it).is_none()) {
            return Err(attributes::unknown_name(unknown));
        }
        all.retain(|name, _| asked.iter().any(|asked| asked == "All" || asked == name));
        Ok(Output::Attributes { attributes: all })
    }

    pub(super) async fn set_attributes(&self, request: SetQueueAttributes) -> Outcome<Output> {
        let SetQueueAttributes { queue_url, attributes: given } = request;
        let now_ms = self.call.now().wall_ms;
        let edit = |attributes: &mut Attributes| {
            attributes.stamp(MODIFIED, now_ms);
            attributes.set(&given, &self.call.node)
        };
        self.change(&queue_url, &given, "attributes", edit).await
    }

    pub(super) async fn tag_queue(&self, request: TagQueue) -> Outcome<Output> {
        self.change(&request.queue_url, &Texts::new(), "tags", |attributes| attributes.tag(&request.tags)).await
    }

    pub(super) async fn untag_queue(&self, request: UntagQueue) -> Outcome<Output> {
        let edit = |attributes: &mut Attributes| {
            attributes.untag(&request.tag_keys);
            Ok(())
        };
        self.change(&request.queue_url, &Texts::new(), "tags", edit).await
    }

    pub(super) async fn delete_queue(&self, url: &str) -> Outcome<Output> {
        let command = Command::DeleteQueue { name: name_in_url(url)?.into(), if_unused: false, if_empty: false };
        self.count_done(command).await.map(|_| Output::Done {})
    }

    pub(super) async fn purge_queue(&self, url: &str) -> Outcome<Output> {
        self.count_done(Command::Purge { queue: name_in_url(url)?.into() }).await.map(|_| Output::Done {})
    }

    /// `given` holds the attributes that `edit` sets, and `noun` names the change in the audit log.
    async fn change(
        &self,
        url: &str,
        given: &Texts,
        noun: &str,
        edit: impl Fn(&mut Attributes) -> Outcome<()>,
    ) -> Outcome<Output> {
        for _ in 0..ATTEMPTS_MAX {
            let Queue { stats, mut attributes } = self.queue_at(url, Use::Configure).await?;
            let name = stats.queue.name.clone();
            let seen = stats.queue.settings.clone();
            let delay_s = attributes.number(&DELAY_S);
            let target = attributes.redrive_policy().map(|policy| policy.target);
            edit(&mut attributes)?;
            // Tools send all attributes again to change one. That must not lend an administrator's rights to a policy
            // that has stopped because its author has lost the queue.
            if attributes.redrive_policy().map(|policy| policy.target) != target {
                attributes.set_redrive_author(self.call.ctx.user().map(|user| &**user));
            }
            if attributes.is_fifo() && stats.delayed > 0 && attributes.number(&DELAY_S) < delay_s {
                let why = "New messages would overtake the delayed messages. Lower DelaySeconds once none is delayed.";
                return Err(Code::InvalidAttributeValue.because(why));
            }
            self.check_redrive(&name, &attributes, given).await?;
            let settings = self.settings(&name, Some(&seen), &attributes)?;
            if self.count_done(Command::AlterQueue(Alter { name: name.clone(), seen, settings })).await? > 0 {
                self.call.ctx.audit(format_args!("queue {name}"), format_args!("{noun} changed"));
                return Ok(Output::Done {});
            }
        }
        Err(Code::RequestThrottled.because("Other requests keep changing the queue."))
    }

    /// Checks a redrive policy among the `given` attributes. Such a policy reads and writes.
    async fn check_redrive(&self, name: &str, attributes: &Attributes, given: &Texts) -> Outcome<()> {
        let Some((text, policy)) = given.get(REDRIVE_POLICY).zip(attributes.redrive_policy()) else { return Ok(()) };
        require(&self.call.ctx, name, Use::Receive)?;
        require(&self.call.ctx, &policy.target, Use::Send)?;
        let why = match Queue::find(&self.call, &policy.target).await {
            _ if policy.target == name => "A queue cannot be its own dead-letter queue.",
            Err(QueueError::NoQueue) => "Dead letter target does not exist.",
            Err(error) => return Err(errors::of(error)),
            Ok(target) if target.attributes.is_fifo() != attributes.is_fifo() => {
                "Dead-letter queue must be same type of queue as the source."
            }
            Ok(target) if !target.attributes.admits_letters_of(name) => {
                "The RedriveAllowPolicy of the dead-letter queue does not allow this queue."
            }
            Ok(_) => return Ok(()),
        };
        Err(invalid(REDRIVE_POLICY, text, why))
    }

    fn settings(&self, name: &str, seen: Option<&QueueSettings>, own: &Attributes) -> Outcome<Arc<QueueSettings>> {
        let access = &self.call.catalog().access;
        let namespace = access.namespace_name(self.call.ctx.namespace).and_then(|name| access.namespace(name));
        let namespace = namespace.cloned().unwrap_or_default();
        let settings =
            self.call.node.queue_arguments.as_ref().and_then(|it| it.write(PREFIX, (&namespace, name), seen, &own.0));
        let why = "The broker manages the settings of this queue.";
        settings.map(Arc::new).ok_or_else(|| Code::UnsupportedOperation.because(why))
    }

    async fn count_done(&self, command: Command) -> Outcome<u64> {
        match self.call.ask(self.call.home_shard(), command).await {
            Reply::Done(done) => done.map_err(errors::of),
            _ => Err(errors::wrong_reply()),
        }
    }
}
