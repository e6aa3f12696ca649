// SPDX-License-Identifier: Apache-2.0
//! Documents: small texts by kind and name, which are durable and which the catalog carries to every node.
//!
//! Owns: the table and its bound. Must not know: what a text means. The writer of a kind validates its texts, and logs
//! its changes; the registry does neither.
//!
//! To compare and set, pass [`Documents::seen`] among the `seen` entries of a request, and [`change`] among its
//! changes. A text has at most the registry's `ENTRY_BYTES_MAX`, which is 64 KiB.

use super::access::check_name;
use super::entries::{AuthEntry, AuthEntryKey};
use rpds::RedBlackTreeMapSync;
use std::sync::Arc;

/// The registry refuses a change that takes one kind beyond this size. The code fixes the kinds, never a client.
const KIND_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The estimated memory of a document beside its name and its text.
const ROW_BYTES: usize = 256;

/// The kind and the name.
type Key = (Arc<str>, Arc<str>);

/// A snapshot of all documents. A clone is O(1). A text may hold secrets, so never log this table.
#[derive(Clone, Debug, Default)]
pub struct Documents {
    texts: RedBlackTreeMapSync<Key, Arc<str>>,
    bytes_by_kind: RedBlackTreeMapSync<Arc<str>, usize>,
}

/// Returns the change that stores a document. Without a `text`, the change removes the document.
pub fn change(kind: &str, name: &str, text: Option<&str>) -> (AuthEntryKey, Option<AuthEntry>) {
    (AuthEntryKey::Document(kind.into(), name.into()), text.map(|text| AuthEntry::Document(text.into())))
}

impl Documents {
    pub fn get(&self, kind: &str, name: &str) -> Option<&Arc<str>> {
        self.texts.get(&(Arc::from(kind), Arc::from(name)))
    }

    /// The names and texts of one kind, sorted by name.
    pub fn of_kind<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<str>)> {
        let documents = self.texts.range((Arc::from(kind), Arc::from(""))..);
        documents.map_while(move |((there, name), text)| (**there == *kind).then_some((name, text)))
    }

    /// Returns the precondition that a document is still as in this snapshot, or still absent.
    pub fn seen(&self, kind: &str, name: &str) -> (AuthEntryKey, Option<AuthEntry>) {
        (AuthEntryKey::Document(kind.into(), name.into()), self.get(kind, name).cloned().map(AuthEntry::Document))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = AuthEntryKey> {
        self.texts.keys().map(|(kind, name)| AuthEntryKey::Document(kind.clone(), name.clone()))
    }

    pub(super) fn put(&mut self, kind: Arc<str>, name: Arc<str>, text: Arc<str>) {
        self.bytes_by_kind.insert_mut(kind.clone(), self.bytes_without(&kind, &name) + row_bytes(&name, &text));
        self.texts.insert_mut((kind, name), text);
    }

    pub(super) fn remove(&mut self, kind: Arc<str>, name: Arc<str>) {
        self.bytes_by_kind.insert_mut(kind.clone(), self.bytes_without(&kind, &name));
        self.texts.remove_mut(&(kind, name));
    }

    /// The size of all other documents of the kind.
    fn bytes_without(&self, kind: &str, name: &str) -> usize {
        self.bytes_by_kind.get(kind).map_or(0, |all| all - self.get(kind, name).map_or(0, |text| row_bytes(name, text)))
    }

    /// Checks the names, and that the kind has room for this text in place of the document's present text.
    pub fn check(&self, kind: &str, name: &str, text: &str) -> Result<(), String> {
        check_name(kind)?;
        check_name(name)?;
        if self.bytes_without(kind, name) + row_bytes(name, text) > KIND_BYTES_MAX {
            return Err(format!("the limit of {KIND_BYTES_MAX} bytes for all documents of the kind {kind} is reached"));
        }
        Ok(())
    }
}

fn row_bytes(name: &str, text: &str) -> usize {
    ROW_BYTES + name.len() + text.len()
}
