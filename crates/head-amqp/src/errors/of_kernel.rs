// SPDX-License-Identifier: Apache-2.0
//! Maps kernel errors exhaustively to RabbitMQ's errors.

use super::{Kind, Object, Refusal};
use crate::wire::ShortString;
use kernel::api::error::{DeclareError, DeleteError, Full, PublishError};
use kernel::api::queue::{Denied, QueueError};
use kernel::auth::Action;
use kernel::auth::quotas::Party;
use kernel::routing::BindError;
use std::sync::Arc;

/// The names from a request that its error text may mention.
#[derive(Clone, Debug, Default)]
pub struct ErrorContext {
    pub vhost: ShortString,
    pub user: ShortString,
    /// For a binding, the source exchange.
    pub exchange: ShortString,
    pub queue: ShortString,
    /// The destination of an exchange-to-exchange binding.
    pub destination: ShortString,
    pub routing_key: ShortString,
}

impl ErrorContext {
    fn object(&self, kind: Kind, name: &ShortString) -> Box<Object> {
        Box::new(Object { kind, name: name.clone(), vhost: self.vhost.clone() })
    }

    pub fn queue(&self) -> Box<Object> {
        self.object(Kind::Queue, &self.queue)
    }

    pub fn exchange(&self) -> Box<Object> {
        self.object(Kind::Exchange, &self.exchange)
    }

    /// The queue if the request named one, otherwise the exchange.
    fn subject(&self) -> Box<Object> {
        if self.queue.is_empty() { self.exchange() } else { self.queue() }
    }
}

/// Maps a queue error to the error that the client sees.
pub fn of_kernel(error: QueueError, about: &ErrorContext) -> Refusal {
    match error {
        QueueError::NoTopic => Refusal::None { object: about.exchange() },
        QueueError::NoQueue => Refusal::None { object: about.queue() },
        QueueError::Denied { what } => denied(&what, about),
        QueueError::Locked => Refusal::Locked { queue: about.queue() },
        QueueError::Leased => Refusal::Leased { queue: about.queue() },
        QueueError::Unsupported if about.exchange.is_empty() => Refusal::DefaultExchange,
        QueueError::Unsupported => Refusal::InternalExchange { exchange: about.exchange() },
        QueueError::Ordered => Refusal::Ordered { queue: about.queue() },
        QueueError::LeaseEnded => Refusal::DeliveryEnded,
        QueueError::InUse => Refusal::InUse { object: about.subject() },
        QueueError::NotEmpty => Refusal::NotEmpty { queue: about.queue() },
        QueueError::Bind(error) => unbound(error, about),
        QueueError::ConsumerExists => Refusal::Internal { what: "duplicate consumer id" },
        QueueError::ConsumerExclusive => Refusal::ExclusiveUse { queue: about.queue() },
        QueueError::Overloaded { .. } => Refusal::Busy,
        QueueError::Full(Full::Queues { party: Party::Namespace, max }) => {
            Refusal::QueueLimit { queue: about.queue.clone(), vhost: about.vhost.clone(), limit: max }
        }
        QueueError::Full(full) => Refusal::Full(full),
        QueueError::Invalid(rejection) => Refusal::Schema { reason: rejection.to_string() },
        QueueError::TooCostly => Refusal::TooCostly,
        QueueError::TooLarge { bytes_max } => Refusal::TooMany { what: "octets per message", max: bytes_max as usize },
        QueueError::StorageFull => Refusal::StorageFull,
        QueueError::LogFailed => Refusal::Internal { what: contract::IN_DOUBT },
        QueueError::Unreadable => Refusal::Internal { what: "the next message cannot be read" },
        QueueError::NotOwner => Refusal::NotOwner,
    }
}

/// Translates a topic's refusal of a publish into a queue's refusal. Returns `None` if queues have no such refusal.
pub fn of_publish(error: PublishError, name: Arc<str>) -> Option<QueueError> {
    Some(match error {
        PublishError::NotOwner => QueueError::NotOwner,
        PublishError::NotFound => QueueError::NoQueue,
        PublishError::Denied => QueueError::Denied { what: Denied::Queue { name, action: Action::Write } },
        PublishError::TooLarge { bytes_max } => QueueError::TooLarge { bytes_max },
        PublishError::Overloaded { retry_after_ms } => QueueError::Overloaded { retry_after_ms: Some(retry_after_ms) },
        PublishError::QueueFull => QueueError::Overloaded { retry_after_ms: None },
        PublishError::Full(full) => QueueError::Full(full),
        PublishError::Invalid(rejection) => QueueError::Invalid(rejection),
        PublishError::StorageFull => QueueError::StorageFull,
        PublishError::LogFailed => QueueError::LogFailed,
        // This head sends no sequence numbers, transactional batches or epochs.
        PublishError::Epoch(_)
        | PublishError::OutOfSequence { .. }
        | PublishError::DuplicateForgotten
        | PublishError::ProducerFenced
        | PublishError::KeysUnknown
        | PublishError::KeyMissing { .. }
        | PublishError::Malformed
        | PublishError::Timestamp { .. }
        | PublishError::NotStored
        | PublishError::UnknownTransactionalId
        | PublishError::NotInTransaction => return None,
    })
}

/// Maps a failure to create a stream's topic.
pub fn of_declare(error: DeclareError, about: &ErrorContext) -> Refusal {
    let denied = |name: Arc<str>| QueueError::Denied { what: Denied::Queue { name, action: Action::Create } };
    of_kernel(
        match error {
            DeclareError::Name(why) => return Refusal::StreamName { queue: about.queue(), why },
            DeclareError::Setting(why) => return Refusal::StreamName { queue: about.queue(), why },
            DeclareError::Denied => denied(about.queue.to_string().into()),
            DeclareError::Overloaded { retry_after_ms } => {
                QueueError::Overloaded { retry_after_ms: Some(retry_after_ms) }
            }
            DeclareError::Full(full) => QueueError::Full(full),
            DeclareError::StorageFull => QueueError::StorageFull,
            DeclareError::LogFailed => QueueError::LogFailed,
            // The caller handles `Exists` by comparing settings, and one partition is always a valid count.
            DeclareError::Exists | DeclareError::PartitionCount { .. } => {
                return Refusal::Internal { what: "the stream cannot be created" };
            }
            DeclareError::NotOwner => QueueError::NotOwner,
        },
        about,
    )
}

/// Maps a failure to delete a stream's topic.
pub fn of_delete(error: DeleteError, name: &ShortString) -> QueueError {
    match error {
        DeleteError::NotFound => QueueError::NoTopic,
        DeleteError::Denied => {
            QueueError::Denied { what: Denied::Queue { name: name.to_string().into(), action: Action::Delete } }
        }
        DeleteError::LogFailed => QueueError::LogFailed,
        DeleteError::NotOwner => QueueError::NotOwner,
    }
}

fn unbound(error: BindError, about: &ErrorContext) -> Refusal {
    match error {
        BindError::NoSource => Refusal::None { object: about.exchange() },
        BindError::NoDestination => Refusal::None { object: about.object(Kind::Exchange, &about.destination) },
        BindError::KeyTooLong { bytes_max } => Refusal::TooMany { what: "octets per binding key", max: bytes_max },
        BindError::TooManyWildcards { max } => Refusal::TooMany { what: "arrangements of wildcards per user", max },
        BindError::TooManyHeaders { max } => Refusal::TooMany { what: "headers per binding", max },
        BindError::NotAWeight { max } => Refusal::BindingWeight { key: about.routing_key.clone(), weight_max: max },
        BindError::TooMany { max } => Refusal::TooMany { what: "bindings of this kind", max },
    }
}

fn denied(what: &Denied, about: &ErrorContext) -> Refusal {
    let user = about.user.clone();
    // Permission errors call the default exchange `amq.default`.
    let exchange = |name: &str| match name {
        "" => about.object(Kind::Exchange, &"amq.default".into()),
        name => about.object(Kind::Exchange, &name.into()),
    };
    match what {
        Denied::Topic { name, action } => {
            Refusal::Access { permission: permission(*action), object: exchange(name), user }
        }
        Denied::Queue { name, action } => {
            let object = about.object(Kind::Queue, &(&**name).into());
            Refusal::Access { permission: permission(*action), object, user }
        }
        Denied::Key { topic, key, action } => Refusal::TopicAccess {
            permission: permission(*action),
            key: ShortString::clipped(&String::from_utf8_lossy(key)),
            exchange: exchange(topic),
            user,
        },
    }
}

/// RabbitMQ's three permissions.
fn permission(action: Action) -> &'static str {
    match action {
        Action::Create | Action::Delete | Action::Alter | Action::DescribeSettings | Action::AlterSettings => {
            "configure"
        }
        Action::Write | Action::InitProducer => "write",
        Action::Read | Action::Browse | Action::Describe | Action::Replicate => "read",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_after_the_end_of_a_lease_blames_no_exchange() {
        let refusal = of_kernel(QueueError::LeaseEnded, &ErrorContext::default());
        assert_eq!((refusal.code().number(), refusal.code().is_hard()), (406, false));
        assert!(refusal.reply_text().to_string().contains("delivery"));
    }
}
