// SPDX-License-Identifier: Apache-2.0
//! Stores each vhost's policies in its settings and parses them for the head.
//!
//! Owns: the storage layout and the cache of parsed policies.
//! Must not know: the meaning of a policy, or the permissions to change one.
//!
//! Each policy is one setting, `policies/NAME` or `operator-policies/NAME`, named as in the management API. The value
//! is JSON with `pattern`, `apply-to`, `priority` and `definition`.

use crate::json;
use crate::wire::Table;
use crate::{Policies, Policy, WrittenPolicy};
use kernel::auth::entries::Namespace;
use model::NamespaceId;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

pub const OPERATORS: &str = "operator-policies";
pub const KINDS: [&str; 2] = ["policies", OPERATORS];

/// Cache capacity. A full cache is cleared.
const VHOSTS_MAX: usize = 10_000;

/// The name of the setting that stores a policy.
pub fn setting(of: &str, name: &str) -> String {
    format!("{of}/{name}")
}

/// The policies of one kind, by name.
pub fn kept<'a>(namespace: &'a Namespace, of: &str) -> impl Iterator<Item = (&'a str, Map<String, Value>)> {
    let prefix = setting(of, "");
    namespace.settings.iter().filter_map(move |(setting, value)| {
        // Only the broker writes these values, so they are valid JSON.
        Some((setting.strip_prefix(&*prefix)?, serde_json::from_str(value).ok()?))
    })
}

/// # Errors
/// A readable reason why the policy is invalid.
pub fn read(of: &str, name: &str, written: &Map<String, Value>) -> Result<Policy, String> {
    let text = |field: &str| written.get(field).and_then(Value::as_str);
    let definition = match written.get("definition") {
        Some(Value::Object(fields)) => json::from_json(fields),
        _ => Table::EMPTY,
    };
    Policy::read(&WrittenPolicy {
        name,
        pattern: text("pattern").ok_or("no pattern is given")?,
        applies_to: text("apply-to").unwrap_or("all"),
        priority: written.get("priority").and_then(Value::as_i64).unwrap_or(0),
        definition,
        is_operators: of == OPERATORS,
    })
}

/// Parsed policies and the vhost snapshot that they came from.
#[derive(Debug)]
struct Read {
    from: Arc<Namespace>,
    policies: Arc<Policies>,
}

/// Parses the policies of a vhost once per change instead of once per connection.
#[derive(Debug, Default)]
pub struct PolicyCache {
    read: Mutex<BTreeMap<NamespaceId, Read>>,
}

impl PolicyCache {
    /// Returns the policies of a vhost. `skipped` learns of each stored policy that this version cannot parse.
    pub fn of(&self, namespace: &Arc<Namespace>, skipped: fn(&str)) -> Arc<Policies> {
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Read { from, policies }) = read.get(&namespace.id)
            && Arc::ptr_eq(from, namespace)
        {
            return policies.clone();
        }
        if read.len() >= VHOSTS_MAX {
            read.clear();
        }
        let all = KINDS.iter().flat_map(|of| kept(namespace, of).map(|(name, written)| self::read(of, name, &written)));
        let good = all.filter_map(|policy| policy.inspect_err(|why| skipped(why)).ok());
        let queue_type = namespace.settings.get("default_queue_type").map_or("", |name| &**name);
        let policies = Arc::new(Policies::new(queue_type, good.collect()));
        read.insert(namespace.id, Read { from: namespace.clone(), policies: policies.clone() });
        policies
    }
}
