// SPDX-License-Identifier: Apache-2.0
//! Tries declarations and bindings by the head's and the router's own rules, without a shard.
//!
//! Owns: no rule of its own. Must not know: rights, quotas or memory, which depend on the node.

use crate::errors::{ErrorContext, Kind, Object, Refusal, of_kernel};
use crate::wire::methods::{ExchangeDeclare, QueueDeclare};
use crate::wire::{ShortString, Table};
use crate::{Policies, map};
use kernel::Command;
use kernel::api::queue::{ExchangeSettings, QueueError};
use kernel::routing::{BindError, Binding, Destination, Router};
use model::{ConnectionId, NamespaceId, PartitionId, TopicId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Refusals show this text in place of every name, so that equal refusals have equal texts.
const ANY_NAME: &str = "...";

/// One vhost without policies.
pub struct DryRun {
    router: Router,
    exchanges: BTreeMap<Arc<str>, TopicId>,
    queues: BTreeMap<Arc<str>, PartitionId>,
}

/// The end of a binding that gets the messages.
#[derive(Clone, Copy)]
pub enum Target<'a> {
    Queue(&'a str),
    Exchange(&'a str),
}

/// A vhost with the predeclared exchanges.
impl Default for DryRun {
    fn default() -> DryRun {
        let mut vhost = DryRun { router: Router::default(), exchanges: BTreeMap::new(), queues: BTreeMap::new() };
        for command in crate::admin::built_in_exchanges(&Policies::default(), 0) {
            if let Command::DeclareExchange(declare) = command
                && let Some(settings) = declare.settings
            {
                vhost.add_exchange(declare.name, &settings);
            }
        }
        vhost
    }
}

impl DryRun {
    /// # Errors
    /// The refusal that a client would get.
    pub fn declare_queue(&mut self, declare: &QueueDeclare) -> Result<(), Refusal> {
        let object = Object { kind: Kind::Queue, name: ANY_NAME.into(), vhost: ANY_NAME.into() };
        map::queue::settings(declare, &object, ConnectionId(0), &Policies::default())?;
        let id = PartitionId(self.queues.len() as u64);
        self.queues.insert(map::name(&declare.queue)?, id);
        Ok(())
    }

    /// # Errors
    /// The refusal that a client would get.
    pub fn declare_exchange(&mut self, declare: &ExchangeDeclare) -> Result<(), Refusal> {
        let settings = map::exchange_settings(declare, &Policies::default())?;
        self.add_exchange(map::name(&declare.exchange)?, &settings);
        Ok(())
    }

    /// All bindings count as those of one user.
    ///
    /// # Errors
    /// The refusal that a client would get, also if the declaration of either end has failed.
    pub fn bind(&mut self, source: &str, target: Target<'_>, key: &str, arguments: &Table) -> Result<(), Refusal> {
        let any = || ShortString::from(ANY_NAME);
        let about = ErrorContext {
            vhost: any(),
            queue: any(),
            exchange: any(),
            destination: any(),
            routing_key: any(),
            ..ErrorContext::default()
        };
        let refused = |error: BindError| of_kernel(QueueError::Bind(error), &about);
        let source = *self.exchanges.get(source).ok_or_else(|| refused(BindError::NoSource))?;
        let destination = match target {
            Target::Queue(name) => {
                Destination::Queue(*self.queues.get(name).ok_or_else(|| Refusal::None { object: about.queue() })?)
            }
            Target::Exchange(name) => {
                Destination::Topic(*self.exchanges.get(name).ok_or_else(|| refused(BindError::NoDestination))?)
            }
        };
        let key = Arc::from(key.as_bytes());
        let arguments = map::binding_arguments(arguments)?;
        self.router.check(source, destination, &key, &arguments).map_err(refused)?;
        let binding = Binding { source, destination, key, arguments, user: None, number: self.router.number_next() };
        self.router.check_cost(&binding).map_err(refused)?;
        self.router.bind(Arc::new(binding));
        Ok(())
    }

    fn add_exchange(&mut self, name: Arc<str>, settings: &ExchangeSettings) {
        let id = TopicId((self.exchanges.len() as u128 + 1).to_be_bytes());
        self.router.put_topic(id, NamespaceId::DEFAULT, &name, settings.kind.clone(), None);
        self.exchanges.insert(name, id);
    }
}
