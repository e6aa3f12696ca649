// SPDX-License-Identifier: Apache-2.0
//! What each method means for the kernel: what is asked for it, and what its client is told of the answer. A verb a file.
//!
//! A verb is started with its method, and has an answer at once or is *running*: a command was sent, and its reply comes back to it. Names
//! that are left out, and those that are for us to choose, are put in here, in the order in which methods came.

pub mod basic_consume;
pub mod basic_get;
pub mod bind;
pub mod exchange_declare;
pub mod exchange_delete;
pub mod queue_declare;
pub mod queue_delete;
pub mod queue_purge;

use crate::errors::{About, Refusal};
use crate::map::policy::Policies;
use crate::wire::{Method, ShortString};
use kernel::catalog::Topic;
use kernel::queue::QueueError;
use kernel::{Catalog, Command, Ctx, Reply};
use model::random::Random;
use std::fmt::Debug;
use std::sync::Arc;

/// What a verb sees of its connection.
pub struct Cx<'a> {
    pub who: &'a Ctx,
    pub vhost: &'a ShortString,
    pub user: &'a ShortString,
    /// Of the vhost.
    pub policies: &'a Policies,
    pub random: &'a mut Random,
    /// With an answer only.
    pub catalog: Option<&'a Catalog>,
}

impl Cx<'_> {
    /// No queue is called so; but a topic with partitions may be, which is a stream then.
    pub fn log(&self, name: &ShortString) -> Option<&Arc<Topic>> {
        self.catalog?.by_name(self.who, name.as_str()?)
    }

    /// For the words of a refusal.
    pub fn about(&self) -> About {
        About { vhost: self.vhost.clone(), user: self.user.clone(), ..About::default() }
    }

    pub fn about_queue(&self, queue: &ShortString) -> About {
        About { queue: queue.clone(), ..self.about() }
    }

    pub fn about_exchange(&self, exchange: &ShortString) -> About {
        About { exchange: exchange.clone(), ..self.about() }
    }
}

/// What a channel's methods mean by names that they leave out.
#[derive(Debug, Default)]
pub struct Names {
    /// Declared last.
    pub queue: Option<ShortString>,
    /// Stands for `amq.rabbitmq.reply-to`, and the consumer that it is for.
    pub reply_to: Option<(ShortString, u64)>,
}

impl Names {
    /// The queue that is meant.
    ///
    /// # Errors
    /// None is named, and none was declared.
    pub fn queue(&self, named: &ShortString) -> Result<ShortString, Refusal> {
        if !named.is_empty() {
            return Ok(named.clone());
        }
        self.queue.clone().ok_or(Refusal::NoneDeclared)
    }
}

/// How a verb begins.
pub enum Started {
    /// Its answer is known.
    Answered(Method),
    Asked(Command, Box<dyn Running>),
}

/// A verb that waits for the kernel.
pub trait Running: Debug + Send {
    /// # Errors
    /// The method is refused.
    fn finish(self: Box<Self>, cx: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal>;
}

/// How a verb goes on.
pub enum Finished {
    Answer(Method),
    /// `basic.get` was given a record, or none is ready.
    Got(Option<Box<kernel::queue::TakenRecord>>),
    /// Something else is to be done first.
    Asked(Command, Box<dyn Running>),
}

/// The kernel answered with something else than what was asked.
pub const STRANGE_REPLY: Refusal = Refusal::Internal { what: "a command was answered as if it were another" };

/// The count that a reply tells, for those that tell no more.
///
/// # Errors
/// What the kernel refuses, for the caller to put into words.
pub fn done(reply: Reply) -> Result<Result<u64, QueueError>, Refusal> {
    match reply {
        Reply::Done(done) => Ok(done),
        _ => Err(STRANGE_REPLY),
    }
}

/// Starts a method that concerns exchanges, queues, bindings, or takes a message.
///
/// # Errors
/// It is refused without the kernel.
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

/// Nobody waits for the answer.
pub fn is_silent(method: &Method) -> bool {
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

/// Names are declared without line ends, as by RabbitMQ.
pub fn one_line(name: &ShortString) -> ShortString {
    let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    if !name.as_bytes().iter().any(is_end) {
        return name.clone();
    }
    let kept: Vec<u8> = name.as_bytes().iter().copied().filter(|byte| !is_end(byte)).collect();
    ShortString::new(kept.into()).unwrap_or_default()
}

/// Such names are the broker's to give.
pub fn is_reserved(name: &ShortString) -> bool {
    name.as_bytes().starts_with(b"amq.")
}
