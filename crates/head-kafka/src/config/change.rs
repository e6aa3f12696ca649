// SPDX-License-Identifier: Apache-2.0
//! Applies config changes, either incrementally (set, delete, append, subtract) or as a full replacement.
//!
//! Owns: the four operations and their error codes.
//! Must not know: which resource the configs belong to.
//! Source: the behaviour of Apache Kafka's `ConfigAdminManager` and `ConfigurationControlManager`.

use super::Definition;
use super::kind::items;
use crate::wire::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Longest value. A list that grows by appends must still fit a protocol string.
const VALUE_BYTES_MAX: usize = i16::MAX as usize;

/// Explicitly set values, by name.
pub type Overrides = BTreeMap<Arc<str>, Arc<str>>;

/// An operation on one config, with the protocol's numbering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Set = 0,
    Delete = 1,
    Append = 2,
    Subtract = 3,
}

impl Operation {
    pub fn from_number(number: i8) -> Option<Operation> {
        [Operation::Set, Operation::Delete, Operation::Append, Operation::Subtract]
            .into_iter()
            .find(|operation| *operation as i8 == number)
    }
}

/// One change from a request.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    pub name: &'a str,
    pub operation: Operation,
    /// Ignored by `Delete`.
    pub value: Option<&'a str>,
}

/// The error code and message that reject all changes to a resource.
pub type ConfigError = (ErrorCode, String);

/// The validation rules for one resource type.
#[derive(Clone, Copy)]
pub struct Rules<F> {
    /// Looks up a definition. A config without a definition accepts any value.
    pub find: F,
    /// The error code for an invalid value.
    pub wrong_value: ErrorCode,
}

/// Returns the explicit values after the changes. With `is_complete`, omitted configs revert to their defaults.
///
/// # Errors
/// The first invalid change. No change applies then.
pub fn apply<'a>(
    given: &Overrides,
    changes: &[Change<'a>],
    is_complete: bool,
    rules: &Rules<impl Fn(&str) -> Result<Option<&'static Definition>, ConfigError>>,
) -> Result<Overrides, ConfigError> {
    let mut after = if is_complete { Overrides::new() } else { given.clone() };
    let mut seen: BTreeSet<&'a str> = BTreeSet::new();
    for change in changes {
        let name = change.name;
        if !seen.insert(name) {
            return Err((ErrorCode::InvalidRequest, format!("Error due to duplicate config keys: {name}")));
        }
        let definition = match ((rules.find)(name), change.operation) {
            // Deleting an unknown config succeeds, because it cannot be set.
            (Err((ErrorCode::InvalidConfig, _)) | Ok(_), Operation::Delete) => {
                after.remove(name);
                continue;
            }
            (found, _) => found?,
        };
        let Some(value) = change.value else {
            return Err((ErrorCode::InvalidRequest, format!("Null value not supported for: {name}")));
        };
        let value: Arc<str> = match (change.operation, definition) {
            (Operation::Append | Operation::Subtract, Some(definition)) if definition.kind.is_list() => {
                let before = given.get(name).map(|value| &**value).or(definition.default).unwrap_or("");
                changed_list(before, value, change.operation == Operation::Append).into()
            }
            (Operation::Append | Operation::Subtract, _) => {
                let message = format!("Config value append and subtract are not allowed for config key: {name}");
                return Err((ErrorCode::InvalidConfig, message));
            }
            (_, _) => value.into(),
        };
        if value.len() > VALUE_BYTES_MAX {
            return Err((ErrorCode::InvalidConfig, format!("The value is too long for configuration {name}")));
        }
        if let Some(definition) = definition {
            definition.check(&value).map_err(|message| (rules.wrong_value, message))?;
        }
        after.insert(name.into(), value);
    }
    Ok(after)
}

fn changed_list(before: &str, change: &str, is_append: bool) -> String {
    let mut list: Vec<&str> = items(before).collect();
    if is_append {
        // Append the missing items in request order.
        let mut seen: BTreeSet<&str> = list.iter().copied().collect();
        list.extend(items(change).filter(|item| seen.insert(item)));
    } else {
        let taken: BTreeSet<&str> = items(change).collect();
        list.retain(|item| !taken.contains(item));
    }
    list.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::topic;

    fn given(pairs: &[(&str, &str)]) -> Overrides {
        pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
    }

    fn changed(before: &[(&str, &str)], changes: &[(&str, Operation, Option<&str>)]) -> Result<Overrides, i16> {
        let changes: Vec<Change<'_>> = changes
            .iter()
            .map(|(name, operation, value)| Change { name, operation: *operation, value: *value })
            .collect();
        apply(&given(before), &changes, false, &topic::RULES).map_err(|(code, _)| code.number())
    }

    #[test]
    fn values_are_set_deleted_appended_and_taken_away() {
        use Operation::*;
        let before = [("retention.ms", "1"), ("segment.ms", "2")];
        let after = changed(&before, &[("retention.ms", Set, Some("5")), ("segment.ms", Delete, Some("ignored"))]);
        assert_eq!(after, Ok(given(&[("retention.ms", "5")])));
        assert_eq!(changed(&[], &[("retention.md", Delete, None)]), Ok(given(&[])), "it is not there");
        let after = changed(&[], &[("cleanup.policy", Append, Some("compact"))]);
        assert_eq!(after, Ok(given(&[("cleanup.policy", "delete,compact")])), "appended to the default");
        let after = changed(&[("cleanup.policy", "delete,compact")], &[("cleanup.policy", Subtract, Some("delete"))]);
        assert_eq!(after, Ok(given(&[("cleanup.policy", "compact")])));
        let after = changed(&[], &[("cleanup.policy", Append, Some("delete"))]);
        assert_eq!(after, Ok(given(&[("cleanup.policy", "delete")])), "nothing stands in a list twice");
    }

    #[test]
    fn invalid_changes_get_kafkas_error_codes() {
        use Operation::*;
        let wrong = [
            (("retention.ms", Append, Some("1")), 40),
            (("retention.ms", Set, Some("soon")), 40),
            (("retention.md", Set, Some("1")), 40),
            (("cleanup.policy", Append, Some("shred")), 40),
            (("retention.ms", Set, None), 42),
        ];
        for (change, code) in wrong {
            assert_eq!(changed(&[], &[change]), Err(code), "{change:?}");
        }
        let long = "1:1,".repeat(6_000);
        let replicas = "leader.replication.throttled.replicas";
        assert_eq!(changed(&[(replicas, &long)], &[(replicas, Append, Some(&"2:2,".repeat(9_000)))]), Err(40));
        let twice = [("retention.ms", Set, Some("1")), ("retention.ms", Delete, None)];
        assert_eq!(changed(&[], &twice), Err(42));
    }

    #[test]
    fn a_full_replacement_drops_earlier_overrides() {
        let changes = [Change { name: "segment.ms", operation: Operation::Set, value: Some("3") }];
        let after = apply(&given(&[("retention.ms", "1")]), &changes, true, &topic::RULES);
        assert_eq!(after, Ok(given(&[("segment.ms", "3")])));
    }
}
