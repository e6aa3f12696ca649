// SPDX-License-Identifier: Apache-2.0
//! The folder of a topic's Iceberg table: `TABLES_URL/NAMESPACE/TOPIC-ID`, and the REST catalog's namespaces.
//!
//! Invariants: ids alone keep folders apart, so a recreated topic or namespace never meets older files. A name only
//! helps a person to find the folder, and gives a path nothing but letters, digits, `-` and `_`.
//! Must not know: the contents of a table.

use super::{Admin, Result, Right, Scope};
use kernel::auth::registry::DEFAULT_NAMESPACE;
use model::{NamespaceId, TopicId};
use std::collections::BTreeMap;

/// The name of the namespace `/`, as a folder and in the REST catalog.
pub const DEFAULT_NAME: &str = "default";
/// A file system allows 255 bytes for a name, and the id needs 23.
const NAME_LETTERS_MAX: usize = 100;

/// Returns the URL of the folder, `file:///…` or `s3://…`, without a final slash. Checks no right.
pub fn location(scope: &Scope, topic: &str, id: TopicId) -> String {
    format!("{}/{}", scope.host.tables_url(), folder(&scope.name, scope.ctx.namespace, topic, id))
}

impl Admin {
    /// The namespaces in which the caller has a permission, by their names in the REST catalog.
    ///
    /// The namespace `/` has the name `default`, unless the caller has another namespace of that name.
    pub fn catalog_namespaces(&self) -> Result<BTreeMap<String, String>> {
        self.require(Right::Connect)?;
        let catalog = self.host.catalog();
        let permitted = catalog.access.namespaces().filter(|(name, namespace)| {
            let is_granted = self.granted_namespace().is_none_or(|granted| *granted == ***name);
            is_granted
                && (self.is_operator() || self.principal_in(namespace.id, kernel::auth::Admission::Member).is_some())
        });
        let mut names: BTreeMap<_, _> = permitted.map(|(name, _)| (name.to_string(), name.to_string())).collect();
        if !names.contains_key(DEFAULT_NAME)
            && let Some(root) = names.remove(DEFAULT_NAMESPACE)
        {
            names.insert(DEFAULT_NAME.to_owned(), root);
        }
        Ok(names)
    }
}

fn folder(namespace: &str, namespace_id: NamespaceId, topic: &str, id: TopicId) -> String {
    format!("{}/{}-{id}", namespace_folder(namespace, namespace_id), plain(topic))
}

pub(super) fn namespace_folder(name: &str, id: NamespaceId) -> String {
    if id == NamespaceId::DEFAULT { DEFAULT_NAME.to_owned() } else { format!("{}-{}", plain(name), id.0) }
}

fn plain(name: &str) -> String {
    let letters = name.chars().take(NAME_LETTERS_MAX);
    letters.map(|letter| if letter.is_ascii_alphanumeric() || letter == '-' { letter } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leads_to_the_folder_of_another_namespace() {
        let id = TopicId([0; 16]);
        assert_eq!(folder("/", NamespaceId::DEFAULT, "orders", id), format!("default/orders-{id}"));
        assert_eq!(folder("default", NamespaceId(7), "orders", id), format!("default-7/orders-{id}"));
        assert_eq!(folder("../a", NamespaceId(7), "../%2e é", id), format!("___a-7/____2e__-{id}"));
    }
}
