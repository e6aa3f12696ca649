// SPDX-License-Identifier: Apache-2.0
//! Durable access-control state: one entry per namespace, per user, per grant of a user in a namespace, and per rule.
//!
//! Owns: the entries and their layout as key-value pairs.
//! Must not know: how entries are changed or looked up (`registry.rs`, `access.rs`), or how a credential is checked.
//! Credentials and settings are opaque text here.
//!
//! Layout of a pair (little-endian; text = varint length, then UTF-8; list = varint count, then the items):
//! ```text
//! key                                          value
//! 0                                            first namespace id that was never assigned, u64
//! 1 | name text                                namespace: id u64, shard u32, settings list { name text, value text }
//! 2 | name text                                user: credentials list { text }, tags list { text }, settings as above
//! 3 | namespace id u64 BE | user text          grant: 0, or 1 and 4 texts { change, write, read, default topic },
//!                                              keys list { topic text, write text, read text }
//!                                              The first byte also has 2 for a viewer, or 4 for a developer.
//! 8 | namespace id u64 BE | rule (`rule.rs`)   empty
//! 12 | subject and measure                     one quota, as `quotas.rs` lays it out
//! 13 | kind text | name text                   document: text
//! ```

use super::quotas::{self, Amount, Measure, Subject};
use super::roles::Role;
use super::rule::Rule;
use crate::format::v1::fields::{Fields, put_text};
use bytes::Bytes;
use model::{NamespaceId, ShardId, varint};
use std::collections::BTreeMap;
use std::sync::Arc;

const NAMESPACE_NEXT: u8 = 0;
const NAMESPACE: u8 = 1;
const USER: u8 = 2;
const GRANT: u8 = 3;
const RULE: u8 = 8;
const QUOTA: u8 = 12;
const DOCUMENT: u8 = 13;
/// The flags of a grant.
const HAS_NAMES: u8 = 1;
const VIEWER: u8 = 2;
const DEVELOPER: u8 = 4;

/// Opaque setting values by name.
pub type Settings = BTreeMap<Arc<str>, Arc<str>>;

/// An isolated set of topic and queue names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespace {
    pub id: NamespaceId,
    /// The namespace's home shard. The registry chooses `id` and `shard` once and ignores both fields in a request. A
    /// request states its wish as the setting [`crate::catalog::pools::SHARD`] or [`crate::catalog::pools::POOL`],
    /// which is not stored.
    pub shard: ShardId,
    pub settings: Settings,
}

/// A user account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserDefinition {
    /// Any one credential authenticates the user. A user without credentials cannot log in.
    pub credentials: Vec<Arc<str>>,
    pub tags: Vec<Arc<str>>,
    pub settings: Settings,
}

/// A user's permissions in one namespace, as regular expressions over names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// `None` leaves the user with its rules alone.
    pub names: Option<NameGrant>,
    /// Sorted by topic, one entry per topic.
    pub keys: Vec<KeyGrant>,
    /// A viewer or a developer. Needs format 5.
    pub role: Option<Role>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameGrant {
    /// Covers create, alter and delete.
    pub change: Arc<str>,
    pub write: Arc<str>,
    pub read: Arc<str>,
    /// The name under which the three expressions match the default (unnamed) topic.
    pub nameless_topic: Arc<str>,
}

/// Permitted routing keys of one topic. `{username}` in an expression expands to the user's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyGrant {
    pub topic: Arc<str>,
    pub write: Arc<str>,
    pub read: Arc<str>,
}

/// Identifies an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuthEntryKey {
    /// The namespace id counter. Only the registry changes it.
    NamespaceNext,
    Namespace(Arc<str>),
    Quota(Subject, Measure),
    User(Arc<str>),
    Grant(NamespaceId, Arc<str>),
    Rule(NamespaceId, Arc<Rule>),
    /// The kind and the name of a document (`documents.rs`).
    Document(Arc<str>, Arc<str>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthEntry {
    NamespaceNext(u64),
    Namespace(Namespace),
    Quota(Amount),
    User(UserDefinition),
    Grant(Grant),
    /// The key holds the whole rule.
    Rule,
    Document(Arc<str>),
}

impl Rule {
    /// Returns the change that adds this rule to a namespace.
    pub fn put(&self, namespace: NamespaceId) -> (AuthEntryKey, Option<AuthEntry>) {
        (AuthEntryKey::Rule(namespace, Arc::new(self.clone())), Some(AuthEntry::Rule))
    }

    /// Returns the change that removes this rule from a namespace.
    pub fn remove(&self, namespace: NamespaceId) -> (AuthEntryKey, Option<AuthEntry>) {
        (self.put(namespace).0, None)
    }
}

impl AuthEntryKey {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            AuthEntryKey::NamespaceNext => out.push(NAMESPACE_NEXT),
            AuthEntryKey::Namespace(name) => {
                out.push(NAMESPACE);
                put_text(&mut out, name);
            }
            AuthEntryKey::Quota(subject, measure) => {
                out.push(QUOTA);
                quotas::put_key(&mut out, subject, *measure);
            }
            AuthEntryKey::User(name) => {
                out.push(USER);
                put_text(&mut out, name);
            }
            AuthEntryKey::Rule(namespace, rule) => {
                out.push(RULE);
                out.extend_from_slice(&namespace.0.to_be_bytes());
                rule.encode(&mut out);
            }
            AuthEntryKey::Grant(namespace, user) => {
                out.push(GRANT);
                out.extend_from_slice(&namespace.0.to_be_bytes());
                put_text(&mut out, user);
            }
            AuthEntryKey::Document(kind, name) => {
                out.push(DOCUMENT);
                put_text(&mut out, kind);
                put_text(&mut out, name);
            }
        }
        out.into()
    }

    /// Returns `None` if the key is malformed.
    pub fn decode(key: &[u8]) -> Option<AuthEntryKey> {
        let mut fields = Fields::of(key);
        let key = match fields.u8() {
            NAMESPACE_NEXT => AuthEntryKey::NamespaceNext,
            NAMESPACE => AuthEntryKey::Namespace(fields.text()),
            QUOTA => quotas::read_key(&mut fields).map(|(subject, measure)| AuthEntryKey::Quota(subject, measure))?,
            USER => AuthEntryKey::User(fields.text()),
            RULE => AuthEntryKey::Rule(NamespaceId(fields.u64().swap_bytes()), Arc::new(Rule::decode(&mut fields)?)),
            GRANT => AuthEntryKey::Grant(NamespaceId(fields.u64().swap_bytes()), fields.text()),
            DOCUMENT => AuthEntryKey::Document(fields.text(), fields.text()),
            _ => return None,
        };
        fields.end().ok().map(|()| key)
    }
}

impl AuthEntry {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            AuthEntry::NamespaceNext(id) => out.extend_from_slice(&id.to_le_bytes()),
            AuthEntry::Namespace(namespace) => {
                out.extend_from_slice(&namespace.id.0.to_le_bytes());
                out.extend_from_slice(&namespace.shard.0.to_le_bytes());
                put_settings(&mut out, &namespace.settings);
            }
            AuthEntry::Quota(amount) => out.extend_from_slice(&amount.0.to_le_bytes()),
            AuthEntry::User(account) => {
                put_texts(&mut out, &account.credentials);
                put_texts(&mut out, &account.tags);
                put_settings(&mut out, &account.settings);
            }
            AuthEntry::Rule => {}
            AuthEntry::Document(text) => put_text(&mut out, text),
            AuthEntry::Grant(Grant { names, keys, role }) => {
                let role = role.map_or(0, |role| if role == Role::Viewer { VIEWER } else { DEVELOPER });
                out.push(u8::from(names.is_some()) | role);
                if let Some(names) = names {
                    [&names.change, &names.write, &names.read, &names.nameless_topic]
                        .into_iter()
                        .for_each(|text| put_text(&mut out, text));
                }
                varint::write_u64(&mut out, keys.len() as u64);
                for key in keys {
                    [&key.topic, &key.write, &key.read].into_iter().for_each(|text| put_text(&mut out, text));
                }
            }
        }
        out.into()
    }

    /// Decodes the value stored under `key`. Returns `None` if the value is malformed.
    pub fn decode(key: &AuthEntryKey, value: &[u8]) -> Option<AuthEntry> {
        let mut fields = Fields::of(value);
        let entry = match key {
            AuthEntryKey::NamespaceNext => AuthEntry::NamespaceNext(fields.u64()),
            AuthEntryKey::Namespace(_) => AuthEntry::Namespace(Namespace {
                id: NamespaceId(fields.u64()),
                shard: ShardId(fields.u32()),
                settings: read_settings(&mut fields),
            }),
            AuthEntryKey::Quota(..) => AuthEntry::Quota(Amount(fields.u64())),
            AuthEntryKey::User(_) => AuthEntry::User(UserDefinition {
                credentials: read_texts(&mut fields),
                tags: read_texts(&mut fields),
                settings: read_settings(&mut fields),
            }),
            AuthEntryKey::Rule(..) => AuthEntry::Rule,
            AuthEntryKey::Document(..) => AuthEntry::Document(fields.text()),
            AuthEntryKey::Grant(..) => {
                let flags = fields.u8();
                let role = match flags & !HAS_NAMES {
                    0 => None,
                    VIEWER => Some(Role::Viewer),
                    DEVELOPER => Some(Role::Developer),
                    _ => return None,
                };
                let names = match flags & HAS_NAMES {
                    0 => None,
                    _ => Some(NameGrant {
                        change: fields.text(),
                        write: fields.text(),
                        read: fields.text(),
                        nameless_topic: fields.text(),
                    }),
                };
                let keys = (0..fields.count(3))
                    .map(|_| KeyGrant { topic: fields.text(), write: fields.text(), read: fields.text() })
                    .collect();
                AuthEntry::Grant(Grant { names, keys, role })
            }
        };
        fields.end().ok().map(|()| entry)
    }
}

fn put_texts(out: &mut Vec<u8>, texts: &[Arc<str>]) {
    varint::write_u64(out, texts.len() as u64);
    texts.iter().for_each(|text| put_text(out, text));
}

fn read_texts(fields: &mut Fields<'_>) -> Vec<Arc<str>> {
    (0..fields.count(1)).map(|_| fields.text()).collect()
}

fn put_settings(out: &mut Vec<u8>, settings: &Settings) {
    varint::write_u64(out, settings.len() as u64);
    for (name, value) in settings {
        put_text(out, name);
        put_text(out, value);
    }
}

fn read_settings(fields: &mut Fields<'_>) -> Settings {
    (0..fields.count(2)).map(|_| (fields.text(), fields.text())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn entries_are_read_as_they_were_written() {
        let settings: Settings = [("tracing".into(), "false".into()), ("a".into(), "ä".into())].into();
        let names =
            NameGrant { change: "".into(), write: ".*".into(), read: "^a".into(), nameless_topic: "default".into() };
        let keys = vec![KeyGrant { topic: "t".into(), write: "^{username}".into(), read: ".*".into() }];
        let account = UserDefinition {
            credentials: vec!["$x$1".into(), "y".into()],
            tags: vec!["administrator".into()],
            settings,
        };
        let namespace = Namespace { id: NamespaceId(258), shard: ShardId(3), settings: account.settings.clone() };
        for (key, entry) in [
            (AuthEntryKey::NamespaceNext, AuthEntry::NamespaceNext(5)),
            (AuthEntryKey::Namespace("/".into()), AuthEntry::Namespace(namespace)),
            (AuthEntryKey::User("guest".into()), AuthEntry::User(account)),
            (AuthEntryKey::Document("kind".into(), "name".into()), AuthEntry::Document("{}".into())),
            (
                AuthEntryKey::Grant(NamespaceId(258), "guest".into()),
                AuthEntry::Grant(Grant { names: Some(names), keys, role: Some(Role::Developer) }),
            ),
            (AuthEntryKey::Grant(NamespaceId(0), "".into()), AuthEntry::Grant(Grant::default())),
        ] {
            assert_eq!(AuthEntryKey::decode(&key.encode()), Some(key.clone()));
            assert_eq!(AuthEntry::decode(&key, &entry.encode()), Some(entry));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in any::<Vec<u8>>()) {
            AuthEntryKey::decode(&bytes);
            for key in
                [
                    AuthEntryKey::User("".into()),
                    AuthEntryKey::Namespace("".into()),
                    AuthEntryKey::Grant(NamespaceId(0), "".into()),
                ]
            {
                AuthEntry::decode(&key, &bytes);
            }
        }
    }
}
