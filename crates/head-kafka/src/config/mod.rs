// SPDX-License-Identifier: Apache-2.0
//! Kafka's topic, broker and group configs, with Kafka's names and defaults.
//!
//! Owns: the tables (`topic.rs`, `broker.rs`, `group.rs`), validation (`kind.rs`) and alteration (`change.rs`).
//! Must not know: the kernel, or where values are stored.
//!
//! Every config of Apache Kafka 4.4.0 is recognised, so admin tools work. Its `Definition::support` says whether the
//! config acts, is harmless or is refused. The checks, DescribeConfigs and `docs/user/kafka-settings.md` use it.

mod batch;
pub mod broker;
pub mod broker_support;
mod broker_table;
pub mod change;
pub mod group;
mod kind;
pub mod topic;

pub use batch::BatchConfig;
use contract::support::Support;
pub use kind::{Kind, reset_duration_ms};
pub use topic::TopicConfig;

/// The definition of one config.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    pub name: &'static str,
    /// `None` if the config has no default.
    pub default: Option<&'static str>,
    pub kind: Kind,
    pub support: Support,
    /// The broker config that provides the default of this topic config.
    pub broker_name: Option<&'static str>,
}

impl Definition {
    const fn new(name: &'static str, default: Option<&'static str>, kind: Kind, support: Support) -> Definition {
        Definition { name, default, kind, support, broker_name: None }
    }

    const fn inheriting(self, broker_name: &'static str) -> Definition {
        Definition { broker_name: Some(broker_name), ..self }
    }

    pub fn is_implemented(&self) -> bool {
        matches!(self.support, Support::Implemented(_))
    }

    /// Validates a value.
    ///
    /// # Errors
    /// A message that states the valid values, or the reason why Polylog refuses the config.
    pub fn check(&self, value: &str) -> Result<(), String> {
        let name = self.name;
        if !self.kind.takes(value) {
            return Err(format!("Invalid value {value} for configuration {name}: expected {}", self.kind));
        }
        match self.support {
            Support::Refused(reason) if self.default != Some(value.trim()) => {
                Err(format!("The configuration {name} would have no effect in Polylog. {reason}"))
            }
            Support::Implemented(_) | Support::Harmless(_) | Support::Refused(_) => Ok(()),
        }
    }
}

/// Looks up a definition in a table sorted by name.
fn named(table: &'static [Definition], name: &str) -> Option<&'static Definition> {
    table.binary_search_by(|definition| definition.name.cmp(name)).ok().map(|at| &table[at])
}
