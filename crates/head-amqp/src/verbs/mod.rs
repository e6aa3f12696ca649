// SPDX-License-Identifier: Apache-2.0
//! Translates methods to kernel commands and replies to answers, one verb per file.
//!
//! A verb either answers at once or sends a command and is *running* until the reply. Omitted and server-generated
//! names are resolved here, in method order.
//!
//! This file passes each method to its verb. A verb builds on `context.rs`, `names.rs` and `steps.rs`, and imports
//! nothing that this file defines.

pub mod basic_consume;
pub mod basic_get;
pub mod bind;
mod context;
pub mod exchange_declare;
pub mod exchange_delete;
mod names;
pub mod queue_declare;
pub mod queue_delete;
pub mod queue_purge;
mod steps;

pub use context::Cx;
pub use names::Names;
pub use steps::{Finished, Running, Started, UNEXPECTED_REPLY};

use crate::errors::Refusal;
use crate::wire::Method;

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
