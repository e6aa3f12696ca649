// SPDX-License-Identifier: Apache-2.0
//! The AMQP head: speaks AMQP 0-9-1 as RabbitMQ 4 does.
//!
//! A driver runs one [`connection::Connection`] per client. `docs/internals/amqp-head.md` describes the files and the
//! known gaps.
//!
//! Must not know: sockets, threads, clocks, random sources, other heads.

pub mod admin;
pub mod connection;
pub mod dry_run;
pub mod errors;
mod head;
pub mod json;
mod map;
mod random;
pub mod session;
mod settings;
pub mod stored_policies;
mod traces;
mod verbs;
pub mod wire;

#[cfg(test)]
mod tests;

pub use head::Amqp;
pub use map::ORIGIN;
pub use map::guests::GuestArguments;
pub use map::policy::{Applied, Policies, Policy, WrittenPolicy, usable_key};
pub use map::support;
pub use settings::Settings;

use wire::Table;

/// The type and the arguments that a queue was declared with.
pub fn queue_arguments(settings: &kernel::api::queue::QueueSettings) -> (&'static str, Table) {
    let (queue_type, arguments) = map::queue::declared(settings);
    (map::queue::type_name(queue_type), arguments)
}

/// The arguments that a stream was declared with. `None` if the topic is not a stream.
pub fn stream_arguments(settings: &kernel::api::command::TopicSettings) -> Option<Table> {
    map::queue::log_arguments(settings)
}

/// The policies that apply to a queue.
pub fn policies_of_queue<'a>(policies: &'a Policies, queue: &kernel::api::queue::Queue) -> Applied<'a> {
    policies.of_queue(queue.name.as_bytes(), map::queue::declared(&queue.settings).0)
}

/// The policies that apply to a stream.
pub fn policies_of_stream<'a>(policies: &'a Policies, name: &str) -> Applied<'a> {
    policies.of_queue(name.as_bytes(), errors::QueueType::Stream)
}

/// The type and the arguments that an exchange was declared with.
pub fn exchange_arguments(settings: &kernel::api::queue::ExchangeSettings) -> (wire::ShortString, Table) {
    map::exchange_stored(settings)
}
