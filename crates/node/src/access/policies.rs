// SPDX-License-Identifier: Apache-2.0
//! The policies of each vhost, as administration reads and changes them.

use head_amqp::Policies;
use head_amqp::stored_policies::PolicyCache;
use kernel::auth::facts::Namespace;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct VhostPolicies {
    cache: PolicyCache,
    /// Serializes changes to vhost settings, because each change reads the settings and writes them back.
    pub turn: tokio::sync::Mutex<()>,
}

impl VhostPolicies {
    pub fn of(&self, namespace: &Arc<Namespace>) -> Arc<Policies> {
        self.cache.of(namespace, |why| tracing::warn!(why, "skipping a policy that another version wrote"))
    }
}
