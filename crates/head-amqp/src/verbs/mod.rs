// SPDX-License-Identifier: Apache-2.0
//! Translates methods to kernel commands and replies to answers, one verb per file.
//!
//! A verb either answers at once or sends a command and is *running* until the reply. Omitted and server-generated
//! names are resolved here, in method order.

pub mod basic_consume;
pub mod basic_get;
pub mod bind;
pub mod exchange_declare;
pub mod exchange_delete;
pub mod queue_declare;
pub mod queue_delete;
pub mod queue_purge;

use crate::errors::{ErrorContext, Refusal};
use crate::map::policy::Policies;
use crate::wire::{Method, ShortString};
use kernel::catalog::Topic;
use kernel::queue::QueueError;
use kernel::{Catalog, Command, Ctx, Reply};
use model::random::Random;
use std::fmt::Debug;
use std::sync::Arc;

/// The connection state that a verb borrows.
pub struct Cx<'a> {
    pub who: &'a Ctx,
    pub vhost: &'a ShortString,
    pub user: &'a ShortString,
    /// The vhost's policies.
    pub policies: &'a Policies,
    pub random: &'a mut Random,
    /// Available only while handling a reply.
    pub catalog: Option<&'a Catalog>,
}

impl Cx<'_> {
    /// Looks up a topic, which acts as a stream when no queue has its name.
    pub fn log(&self, name: &ShortString) -> Option<&Arc<Topic>> {
        self.catalog?.by_name(self.who, name.as_str()?)
    }

    /// The context for an error text.
    pub fn about(&self) -> ErrorContext {
        ErrorContext { vhost: self.vhost.clone(), user: self.user.clone(), ..ErrorContext::default() }
    }

    pub fn about_queue(&self, queue: &ShortString) -> ErrorContext {
        ErrorContext { queue: queue.clone(), ..self.about() }
    }

    pub fn about_exchange(&self, exchange: &ShortString) -> ErrorContext {
        ErrorContext { exchange: exchange.clone(), ..self.about() }
    }
}

/// A channel's implicit names.
#[derive(Debug, Default)]
pub struct Names {
    /// The queue declared last.
    pub queue: Option<ShortString>,
    /// The queue behind `amq.rabbitmq.reply-to`, and its consumer.
    pub reply_to: Option<(ShortString, u64)>,
}

impl Names {
    /// Resolves an empty name to the queue declared last.
    ///
    /// # Errors
    /// The name is empty and the channel has declared no queue.
    pub fn queue(&self, named: &ShortString) -> Result<ShortString, Refusal> {
        if !named.is_empty() {
            return Ok(named.clone());
        }
        self.queue.clone().ok_or(Refusal::NoneDeclared)
    }
}

/// The result of starting a verb.
pub enum Started {
    /// The answer needs no command.
    Answered(Method),
    Asked(Command, Box<dyn Running>),
}

/// A verb that waits for the kernel.
pub trait Running: Debug + Send {
    /// # Errors
    /// The error for the client.
    fn finish(self: Box<Self>, cx: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal>;
}

/// The result of handling a reply.
pub enum Finished {
    Answer(Method),
    /// The record for `basic.get`, or `None` if the queue is empty.
    Got(ShortString, Option<Box<kernel::queue::TakenRecord>>),
    /// The verb needs another command.
    Asked(Command, Box<dyn Running>),
}

/// The reply's type does not match the command.
pub const UNEXPECTED_REPLY: Refusal = Refusal::Internal { what: "the kernel's reply does not match the command" };

/// Unwraps `Reply::Done`. The caller maps the inner kernel error.
///
/// # Errors
/// The reply has another type.
pub fn done(reply: Reply) -> Result<Result<u64, QueueError>, Refusal> {
    match reply {
        Reply::Done(done) => Ok(done),
        _ => Err(UNEXPECTED_REPLY),
    }
}

/// Starts an exchange, queue or binding method, or `basic.get`.
///
/// # Errors
/// The method fails validation.
pub fn start(cx: &mut Cx<'_>, names: &mut Names, method: Method) -> Result<Started, Refusal> {
    match method {
        Method::ExchangeDeclare(declare) => exchange_declare::start(cx, declare),
        Method::ExchangeDelete(delete) => exchange_delete::start(cx, delete),
        Method::ExchangeBind(method) => bind::exchange_bind(cx, method),
        Method::ExchangeUnbind(method) => bind::exchange_unbind(cx, method),
        Method::QueueBind(method) => bind::queue_bind(cx, names, method),
        Method::QueueUnbind(method) => bind::queue_unbind(cx, names, method),
        Method::QueueDeclare(declare) => queue_declare::start(cx, names, declare),
        Method::QueueDelete(delete) => queue_delete::start(cx, names, delete),
        Method::QueuePurge(purge) => queue_purge::start(cx, names, purge),
        Method::BasicGet(get) => basic_get::start(cx, names, get),
        _ => Err(Refusal::NotForServers),
    }
}

/// Whether the method has `nowait` set.
pub fn is_nowait(method: &Method) -> bool {
    match method {
        Method::ExchangeDeclare(method) => method.nowait,
        Method::ExchangeDelete(method) => method.nowait,
        Method::ExchangeBind(method) => method.nowait,
        Method::ExchangeUnbind(method) => method.nowait,
        Method::QueueDeclare(method) => method.nowait,
        Method::QueueBind(method) => method.nowait,
        Method::QueuePurge(method) => method.nowait,
        Method::QueueDelete(method) => method.nowait,
        _ => false,
    }
}

/// Strips CR and LF from a declared name, as RabbitMQ does.
pub fn strip_newlines(name: &ShortString) -> ShortString {
    let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    if !name.as_bytes().iter().any(is_end) {
        return name.clone();
    }
    let kept: Vec<u8> = name.as_bytes().iter().copied().filter(|byte| !is_end(byte)).collect();
    ShortString::new(kept.into()).unwrap_or_default()
}

/// Whether the name has the `amq.` prefix, which only the broker may use.
pub fn is_reserved(name: &ShortString) -> bool {
    name.as_bytes().starts_with(b"amq.")
}
