// SPDX-License-Identifier: Apache-2.0
//! `exchange.delete`. Deleting a missing exchange succeeds.

use super::context::Cx;
use super::names::is_reserved;
use super::steps::{Finished, Running, Started, done};
use crate::errors::{ErrorContext, Refusal, of_kernel};
use crate::map;
use crate::wire::methods::{ExchangeDelete, ExchangeDeleteOk};
use kernel::api::queue::QueueError;
use kernel::{Command, Reply};

#[derive(Debug)]
struct Deleting(ErrorContext);

/// # Errors
/// As [`super::start`].
pub fn start(cx: &mut Cx<'_>, delete: ExchangeDelete) -> Result<Started, Refusal> {
    if delete.exchange.is_empty() {
        return Err(Refusal::DefaultExchange);
    }
    let about = cx.about_exchange(&delete.exchange);
    if is_reserved(&delete.exchange) {
        return Err(Refusal::SystemExchange { exchange: about.exchange() });
    }
    let command = Command::DeleteExchange { name: map::name(&delete.exchange)?, if_unused: delete.if_unused };
    Ok(Started::Asked(command, Box::new(Deleting(about))))
}

impl Running for Deleting {
    fn finish(self: Box<Self>, _: &mut Cx<'_>, reply: Reply) -> Result<Finished, Refusal> {
        match done(reply)? {
            Ok(_) | Err(QueueError::NoTopic) => Ok(Finished::Answer(ExchangeDeleteOk {}.into())),
            Err(error) => Err(of_kernel(error, &self.0)),
        }
    }
}
