// SPDX-License-Identifier: Apache-2.0
//! `exchange.declare`: creates an exchange, or checks that the existing exchange is equivalent. Creation errors count
//! only if the exchange is missing.

use super::context::Cx;
use super::names::{is_reserved, strip_newlines};
use super::steps::{Finished, Running, Started, UNEXPECTED_REPLY};
use crate::errors::{Compared, ErrorContext, Kind, Refusal, of_kernel};
use crate::map;
use crate::wire::methods::{ExchangeDeclare, ExchangeDeclareOk};
use crate::wire::{ShortString, Value};
use kernel::api::queue::{DeclareExchange, ExchangeSettings, Lifetime, QueueError};
use kernel::{Command, Reply};
use std::sync::Arc;

#[derive(Debug)]
struct Declaring {
    declare: ExchangeDeclare,
    about: ErrorContext,
    /// The error to send if the exchange does not exist.
    missing: Refusal,
}

/// # Errors
/// As [`super::start`].
pub fn start(cx: &mut Cx<'_>, mut declare: ExchangeDeclare) -> Result<Started, Refusal> {
    if !declare.passive {
        map::exchange_kind(&declare.kind, &declare.arguments)?;
    }
    declare.exchange = strip_newlines(&declare.exchange);
    if declare.exchange.is_empty() {
        return Err(Refusal::DefaultExchange);
    }
    let about = cx.about_exchange(&declare.exchange);
    let (settings, missing) = match settings(cx, &declare, &about) {
        Ok(settings) => (Some(Arc::new(settings)), Refusal::None { object: about.exchange() }),
        Err(refusal) => (None, refusal),
    };
    let name = map::name(&declare.exchange)?;
    if settings.is_none() && !declare.passive {
        cx.may_create(Kind::Exchange, &name)?;
    }
    let id = map::topic_id(cx.random);
    let by_policy = declare.arguments.get("alternate-exchange").is_none();
    let command = Command::DeclareExchange(DeclareExchange { id, name, settings, by_policy, is_given: false });
    Ok(Started::Asked(command, Box::new(Declaring { declare, about, missing })))
}

/// # Errors
/// The error to send if the exchange does not exist.
fn settings(cx: &Cx<'_>, declare: &ExchangeDeclare, about: &ErrorContext) -> Result<ExchangeSettings, Refusal> {
    if declare.passive {
        return Err(Refusal::None { object: about.exchange() });
    }
    if is_reserved(&declare.exchange) {
        return Err(Refusal::ReservedName { kind: Kind::Exchange, name: declare.exchange.clone() });
    }
    let alternate = declare.arguments.get("alternate-exchange");
    if let Some(other) = alternate.filter(|value| !matches!(value, Value::String(_))) {
        let argument = "alternate-exchange";
        let got = other.type_name();
        return Err(Refusal::ArgumentType { argument, queue: about.exchange(), got });
    }
    map::exchange_settings(declare, cx.policies)
}

impl Running for Declaring {
    fn finish(self: Box<Self>, _: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal> {
        let Reply::Exchange(declared) = reply else { return Err(UNEXPECTED_REPLY) };
        let declared = match declared {
            Ok(declared) => declared,
            Err(QueueError::NoTopic) => return Err(self.missing),
            Err(error) => return Err(of_kernel(error, &self.about)),
        };
        if declared.existed && !self.declare.passive {
            compare(&declared.object.settings, &self.declare, &self.about)?;
        }
        Ok(Finished::Answer(ExchangeDeclareOk {}.into()))
    }
}

/// Checks that an existing exchange is equivalent to the declaration, in RabbitMQ's order.
fn compare(settings: &ExchangeSettings, declare: &ExchangeDeclare, about: &ErrorContext) -> Result<(), Refusal> {
    let (kind, arguments) = map::exchange_stored(settings);
    let differs = |argument, received, current| {
        Err(Refusal::Inequivalent { argument, object: about.exchange(), received, current })
    };
    let text = |kind: &ShortString| Compared::Property(kind.to_string());
    if kind != declare.kind {
        return differs("type", text(&declare.kind), text(&kind));
    }
    let flags = [
        ("durable", declare.durable, settings.life == Lifetime::Durable),
        ("auto_delete", declare.auto_delete, settings.auto_delete),
        ("internal", declare.internal, settings.internal),
    ];
    for (argument, received, current) in flags {
        if received != current {
            return differs(argument, map::queue::flag(received), map::queue::flag(current));
        }
    }
    // RabbitMQ compares no other argument.
    let argument = "alternate-exchange";
    match map::queue::differs(declare.arguments.get(argument), arguments.get(argument)) {
        Some((received, current)) => differs(argument, received, current),
        None => Ok(()),
    }
}
