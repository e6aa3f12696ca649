// SPDX-License-Identifier: Apache-2.0
//! Binds and unbinds queues and exchanges. Unbinding succeeds even if the binding or either end is missing.

use super::context::Cx;
use super::names::Names;
use super::steps::{Finished, Running, Started, done};
use crate::errors::{ErrorContext, Refusal, of_kernel};
use crate::map;
use crate::wire::methods::{
    ExchangeBind, ExchangeBindOk, ExchangeUnbind, ExchangeUnbindOk, QueueBind, QueueBindOk, QueueUnbind, QueueUnbindOk,
};
use crate::wire::{Method, ShortString, Table};
use kernel::api::queue::{Bind, BindTo, QueueError};
use kernel::routing::BindError;
use kernel::{Command, Reply};
use std::sync::Arc;

#[derive(Debug)]
struct Binding {
    about: ErrorContext,
    is_unbind: bool,
    answer: Method,
}

/// # Errors
/// As [`super::start`].
pub fn exchange_bind(cx: &mut Cx<'_>, method: ExchangeBind) -> Result<Started, Refusal> {
    let ExchangeBind { destination, source, routing_key, arguments, .. } = method;
    let about = ErrorContext { exchange: source, destination, routing_key, ..cx.about() };
    start(about, false, &arguments, ExchangeBindOk {}.into())
}

/// # Errors
/// As [`super::start`].
pub fn exchange_unbind(cx: &mut Cx<'_>, method: ExchangeUnbind) -> Result<Started, Refusal> {
    let ExchangeUnbind { destination, source, routing_key, arguments, .. } = method;
    let about = ErrorContext { exchange: source, destination, routing_key, ..cx.about() };
    start(about, true, &arguments, ExchangeUnbindOk {}.into())
}

/// # Errors
/// As [`super::start`].
pub fn queue_bind(cx: &mut Cx<'_>, names: &Names, method: QueueBind) -> Result<Started, Refusal> {
    let QueueBind { queue, exchange, routing_key, arguments, .. } = method;
    let about = ErrorContext { exchange, ..of_queue(cx, names, &queue, routing_key)? };
    start(about, false, &arguments, QueueBindOk {}.into())
}

/// # Errors
/// As [`super::start`].
pub fn queue_unbind(cx: &mut Cx<'_>, names: &Names, method: QueueUnbind) -> Result<Started, Refusal> {
    let QueueUnbind { queue, exchange, routing_key, arguments } = method;
    let about = ErrorContext { exchange, ..of_queue(cx, names, &queue, routing_key)? };
    start(about, true, &arguments, QueueUnbindOk {}.into())
}

/// Resolves the queue. If both queue and key are empty, the key defaults to the queue's name.
fn of_queue(cx: &Cx<'_>, names: &Names, named: &ShortString, key: ShortString) -> Result<ErrorContext, Refusal> {
    let queue = names.queue(named)?;
    let routing_key = if named.is_empty() && key.is_empty() { queue.clone() } else { key };
    Ok(ErrorContext { queue, routing_key, ..cx.about() })
}

fn start(about: ErrorContext, is_unbind: bool, arguments: &Table, answer: Method) -> Result<Started, Refusal> {
    let is_to_queue = !about.queue.is_empty();
    if about.exchange.is_empty() || (!is_to_queue && about.destination.is_empty()) {
        return Err(Refusal::DefaultExchange);
    }
    let destination = match is_to_queue {
        true => BindTo::Queue(map::name(&about.queue)?),
        false => BindTo::Topic(map::name(&about.destination)?),
    };
    let bind = Bind {
        source: map::name(&about.exchange)?,
        destination,
        key: Arc::from(about.routing_key.as_bytes()),
        arguments: map::binding_arguments(arguments)?,
    };
    let command = if is_unbind { Command::Unbind(bind) } else { Command::Bind(bind) };
    Ok(Started::Asked(command, Box::new(Binding { about, is_unbind, answer })))
}

impl Running for Binding {
    fn finish(self: Box<Self>, _cx: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal> {
        match done(reply)? {
            Ok(_) => Ok(Finished::Answer(self.answer)),
            Err(
                QueueError::NoTopic
                | QueueError::NoQueue
                | QueueError::Bind(BindError::NoSource | BindError::NoDestination),
            ) if self.is_unbind => Ok(Finished::Answer(self.answer)),
            Err(error) => Err(of_kernel(error, &self.about)),
        }
    }
}
