// SPDX-License-Identifier: Apache-2.0
//! `queue.declare`: creates a queue, or checks that the existing queue is equivalent. Creation errors count only if the
//! queue is missing.
//!
//! A stream is a topic with one partition, which Kafka clients can also use. Any topic acts as a stream unless a queue
//! has its name.

use super::context::Cx;
use super::names::{Names, is_reserved, strip_newlines};
use super::steps::{Finished, Running, Started, UNEXPECTED_REPLY};
use crate::errors::{ErrorContext, Kind, QueueType, Refusal, of_declare, of_kernel};
use crate::map;
use crate::map::queue::{DeclaredSettings, REPLY_TO};
use crate::wire::methods::{QueueDeclare, QueueDeclareOk};
use kernel::api::command::{DeclareTopic, TopicSettings};
use kernel::api::error::DeclareError;
use kernel::api::queue::{Alter, DeclareQueue, Lifetime, QueueError};
use kernel::{Command, Reply};
use std::sync::Arc;

#[derive(Debug)]
struct Declaring {
    declare: QueueDeclare,
    about: ErrorContext,
    /// The next step if the queue does not exist.
    missing: IfMissing,
}

#[derive(Debug)]
enum IfMissing {
    Refused(Refusal),
    Log(TopicSettings),
}

/// # Errors
/// As [`super::start`].
pub fn start(cx: &mut Cx<'_>, names: &mut Names, mut declare: QueueDeclare) -> Result<Started, Refusal> {
    declare.queue = strip_newlines(&declare.queue);
    let is_long_lived = declare.durable && !declare.exclusive && !declare.auto_delete;
    if is_long_lived && !cx.policies.queue_type.is_empty() && declare.arguments.get("x-queue-type").is_none() {
        declare.arguments = map::queue::with_argument(&declare.arguments, "x-queue-type", &cx.policies.queue_type);
    }
    if declare.queue == REPLY_TO {
        names.queue = Some(declare.queue.detached());
        return Ok(Started::Answered(
            QueueDeclareOk { queue: declare.queue, message_count: 0, consumer_count: 1 }.into(),
        ));
    }
    // A responder declares a reply queue only to check that the requester is still connected.
    declare.passive |= declare.queue.as_bytes().starts_with(REPLY_TO.as_bytes());
    let is_server_named = declare.queue.is_empty() && !declare.passive;
    if is_server_named {
        match map::queue::queue_type(&declare.arguments) {
            Ok(queue_type @ (QueueType::Quorum | QueueType::Stream)) => {
                return Err(Refusal::ServerNamed { queue_type });
            }
            _ => declare.queue = crate::random::name(cx.random, "amq.gen-").as_str().into(),
        }
    } else {
        declare.queue = names.queue(&declare.queue)?;
    }
    names.queue = Some(declare.queue.detached());
    let about = cx.about_queue(&declare.queue);
    let (settings, missing) = match settings(cx, &declare, is_server_named, &about) {
        Ok(DeclaredSettings::Queue(settings)) => {
            (Some(Arc::new(settings)), IfMissing::Refused(Refusal::None { object: about.queue() }))
        }
        Ok(DeclaredSettings::Log(settings)) => (None, IfMissing::Log(settings)),
        Err(refusal) => (None, IfMissing::Refused(refusal)),
    };
    let name = map::name(&declare.queue)?;
    let by_policy = declare.arguments.get("x-dead-letter-exchange").is_none();
    if settings.is_none() && !declare.passive {
        cx.may_create(Kind::Queue, &name)?;
    }
    let command = Command::DeclareQueue(DeclareQueue { name, settings, by_policy });
    Ok(Started::Asked(command, Box::new(Declaring { declare, about, missing })))
}

/// # Errors
/// The error to send if the queue does not exist.
fn settings(
    cx: &Cx<'_>,
    declare: &QueueDeclare,
    is_server_named: bool,
    about: &ErrorContext,
) -> Result<DeclaredSettings, Refusal> {
    if declare.passive {
        return Err(Refusal::None { object: about.queue() });
    }
    if is_reserved(&declare.queue) && !is_server_named {
        return Err(Refusal::ReservedName { kind: Kind::Queue, name: declare.queue.clone() });
    }
    map::queue::settings(declare, &about.queue(), cx.who.connection, cx.policies)
}

impl Running for Declaring {
    fn finish(self: Box<Self>, cx: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal> {
        let Declaring { declare, about, missing } = *self;
        let declared = match reply {
            Reply::Queue(declared) => declared,
            // This client or a concurrent one created the stream.
            Reply::Declared(Ok(_) | Err(DeclareError::Exists)) => return stream(cx, declare, &about),
            Reply::Declared(Err(error)) => return Err(of_declare(error, &about)),
            _ => return Err(UNEXPECTED_REPLY),
        };
        let is_reply_to = declare.queue.as_bytes().starts_with(REPLY_TO.as_bytes());
        let declared = match declared {
            Ok(declared) => declared,
            Err(QueueError::NoQueue) => {
                return match missing {
                    IfMissing::Refused(Refusal::None { .. }) if cx.log_or_stream(&declare.queue).is_some() => {
                        stream(cx, declare, &about)
                    }
                    IfMissing::Refused(refusal) => Err(refusal),
                    IfMissing::Log(_) if cx.log(&declare.queue).is_some() => stream(cx, declare, &about),
                    IfMissing::Log(settings) => make(cx, declare, about, settings),
                };
            }
            Err(QueueError::Locked) if is_reply_to => {
                let answer = QueueDeclareOk { queue: declare.queue, message_count: 0, consumer_count: 1 };
                return Ok(Finished::Answer(answer.into()));
            }
            Err(error) => return Err(of_kernel(error, &about)),
        };
        let settings = &declared.object.settings;
        if declared.existed && !declare.passive {
            map::queue::compare(settings, &declare, &about.queue(), cx.who.connection)?;
        }
        if let Lifetime::Connection(owner) = settings.life
            && owner != cx.who.connection
            && !is_reply_to
        {
            return Err(Refusal::Locked { queue: about.queue() });
        }
        let count = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        let answer = QueueDeclareOk {
            queue: declare.queue,
            message_count: count(declared.ready),
            consumer_count: count(declared.consumers),
        };
        let name = &declared.object.name;
        if declared.existed
            && !declare.passive
            && let Some(upgraded) = cx.policies.upgraded_queue(name, settings)
        {
            let alter = Alter { name: name.clone(), seen: settings.clone(), settings: Arc::new(upgraded) };
            return Ok(Finished::Asked(Command::AlterQueue(alter), Box::new(Upgrading(answer))));
        }
        Ok(Finished::Answer(answer.into()))
    }
}

/// Holds the answer while a queue of an earlier version gets its new settings.
#[derive(Debug)]
struct Upgrading(QueueDeclareOk);

impl Running for Upgrading {
    /// The declaration itself has succeeded, so a full disk must not fail it. The next declaration tries again.
    fn finish(self: Box<Self>, _: &mut Cx<'_>, _: Reply) -> Result<Finished, Refusal> {
        Ok(Finished::Answer(self.0.into()))
    }
}

/// Creates a stream's topic.
fn make(
    cx: &mut Cx<'_>,
    declare: QueueDeclare,
    about: ErrorContext,
    settings: TopicSettings,
) -> Result<Finished, Refusal> {
    let command = Command::DeclareTopic(DeclareTopic {
        topic: map::topic_id(cx.random),
        name: map::name(&declare.queue)?,
        partition_count: 1,
        settings: settings.clone(),
        validate_only: false,
    });
    Ok(Finished::Asked(command, Box::new(Declaring { declare, about, missing: IfMissing::Log(settings) })))
}

/// Answers for an existing stream, after checking equivalence.
fn stream(cx: &Cx<'_>, declare: QueueDeclare, about: &ErrorContext) -> Result<Finished, Refusal> {
    if let Some(log) = cx.log(&declare.queue)
        && !declare.passive
    {
        map::queue::compare_log(&log.settings, &declare, &about.queue())?;
    }
    Ok(Finished::Answer(QueueDeclareOk { queue: declare.queue, message_count: 0, consumer_count: 0 }.into()))
}
