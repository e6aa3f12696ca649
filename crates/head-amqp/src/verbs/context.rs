// SPDX-License-Identifier: Apache-2.0
//! A verb's view of its connection.
//!
//! Must not know: any one verb.

use crate::errors::{ErrorContext, Kind, Refusal, of_kernel};
use crate::map::policy::Policies;
use crate::wire::ShortString;
use kernel::api::queue::{Denied, QueueError};
use kernel::auth::{Action, Resource};
use kernel::catalog::Topic;
use kernel::{Catalog, Ctx};
use model::random::Random;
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

    /// Like [`Cx::log`], but also finds a stream that the user has no grant for.
    pub fn log_or_stream(&self, name: &ShortString) -> Option<&Arc<Topic>> {
        // Unchecked: a lookup needs no grant, and the kernel has just asked whether a rule denies the name.
        let stream = || self.catalog?.by_name(&self.who.unchecked(), name.as_str()?);
        self.log(name).or_else(|| stream().filter(|topic| topic.settings.is_queue))
    }

    /// Authorizes an active declaration that reaches the kernel as a mere lookup.
    ///
    /// # Errors
    /// The user may not create the object.
    pub fn may_create(&self, kind: Kind, name: &Arc<str>) -> Result<(), Refusal> {
        let namespace = self.who.namespace;
        let action = Action::Create;
        let (resource, what) = match kind {
            Kind::Queue => (Resource::Queue { namespace, name }, Denied::Queue { name: name.clone(), action }),
            Kind::Exchange => (Resource::Route { namespace, name }, Denied::Topic { name: name.clone(), action }),
        };
        if self.who.may(resource, action) { Ok(()) } else { Err(of_kernel(QueueError::Denied { what }, &self.about())) }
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
