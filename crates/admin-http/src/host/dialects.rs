// SPDX-License-Identifier: Apache-2.0
//! Sorts the dialects that the heads bring into the roles that `ops::admin` asks for.

use kernel::auth::entries::Namespace;
use ops::admin::dialect::{GroupDialect, KeyDialect, LogDialect, MessageDialect, QueueDialect};
use std::sync::Arc;

/// Returns the queue dialect under the current policies of a namespace.
type QueueDialectOf = Box<dyn Fn(&Arc<Namespace>) -> Arc<dyn QueueDialect> + Send + Sync>;

/// A head's words for one kind of object.
pub enum Dialect {
    /// Queues, exchanges, bindings, messages and policies. Exactly one head brings this dialect.
    Queues(QueueDialectOf),
    /// Topics, and the head's own consumer groups. Exactly one head brings this dialect.
    Logs(Box<dyn LogDialect>),
    /// The consumer groups of any other head.
    Groups(Box<dyn GroupDialect>),
    /// The exchanges, keys and queues that the head's clients know under other names.
    Keys(Box<dyn KeyDialect>),
    /// The binary header in the records that the head writes.
    Messages(Box<dyn MessageDialect>),
}

pub struct Dialects {
    pub queues: QueueDialectOf,
    pub logs: Box<dyn LogDialect>,
    groups: Vec<Box<dyn GroupDialect>>,
    pub keys: Vec<Box<dyn KeyDialect>>,
    pub messages: Vec<Box<dyn MessageDialect>>,
}

impl Dialects {
    /// # Errors
    /// The dialect of queues or of logs is missing or occurs twice.
    pub fn sort(dialects: impl Iterator<Item = Dialect>) -> Result<Dialects, String> {
        let mut queues = Vec::new();
        let mut logs = Vec::new();
        let mut groups = Vec::new();
        let mut keys = Vec::new();
        let mut messages = Vec::new();
        for dialect in dialects {
            match dialect {
                Dialect::Queues(dialect) => queues.push(dialect),
                Dialect::Logs(dialect) => logs.push(dialect),
                Dialect::Groups(dialect) => groups.push(dialect),
                Dialect::Keys(dialect) => keys.push(dialect),
                Dialect::Messages(dialect) => messages.push(dialect),
            }
        }
        Ok(Dialects { queues: only(queues, "queues")?, logs: only(logs, "logs")?, groups, keys, messages })
    }

    /// Returns the dialect of logs first, and then the others in the order of the heads.
    pub fn of_groups(&self) -> Vec<&dyn GroupDialect> {
        let mut dialects: Vec<&dyn GroupDialect> = vec![&*self.logs];
        for dialect in &self.groups {
            dialects.push(&**dialect);
        }
        dialects
    }
}

fn only<T>(dialects: Vec<T>, noun: &str) -> Result<T, String> {
    match <[T; 1]>::try_from(dialects) {
        Ok([dialect]) => Ok(dialect),
        Err(dialects) => Err(format!("exactly one head must bring the dialect of {noun}, but {} do", dialects.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_repeated_dialect_is_named() {
        let error = |count| Dialects::sort((0..count).map(|_| Dialect::Queues(Box::new(|_| unreachable!())))).err();
        assert_eq!(error(2).unwrap(), "exactly one head must bring the dialect of queues, but 2 do");
        assert_eq!(error(1).unwrap(), "exactly one head must bring the dialect of logs, but 0 do");
    }
}
