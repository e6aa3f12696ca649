// SPDX-License-Identifier: Apache-2.0
//! A verb's view of its connection.
//!
//! Must not know: any one verb.

use crate::errors::ErrorContext;
use crate::map::policy::Policies;
use crate::wire::ShortString;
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
