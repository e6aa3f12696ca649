// SPDX-License-Identifier: Apache-2.0
//! The stored forms of alerts: JSON in the documents of the registry, which the catalog carries to every node.
//!
//! | kind | name | text |
//! |---|---|---|
//! | `alert rule` | the rule's name | an own rule, or a changed built-in rule |
//! | `alert channel` | the channel's name | [`Channel`] |
//! | `alert delivery` | the channel's name | [`Deliveries`] |
//! | `alert silence` | the id | the silence |
//! | `alert` | the id | [`State`] |
//! | `alert history` | the time of the firing, and the id | a resolved [`State`], from format 5 on |
//!
//! Must not know: who may change a document. A reader skips a text that only a newer version understands.

use super::formats::ChannelKind;
use super::machine::State;
use super::rules::{AlertRule, AlertSeverity, AlertSilence, built_in_rules};
use kernel::auth::documents::{self, Documents};
use kernel::auth::registry::Change;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub trait Stored: Serialize + DeserializeOwned {
    const KIND: &'static str;

    fn all(documents: &Documents) -> BTreeMap<String, Self> {
        let read =
            |(name, text): (&_, &std::sync::Arc<str>)| Some((format!("{name}"), serde_json::from_str(text).ok()?));
        documents.of_kind(Self::KIND).filter_map(read).collect()
    }

    fn find(documents: &Documents, name: &str) -> Option<Self> {
        serde_json::from_str(documents.get(Self::KIND, name)?).ok()
    }

    fn put(&self, name: &str) -> Change {
        documents::change(Self::KIND, name, Some(&text_of(self)))
    }

    fn remove(name: &str) -> Change {
        documents::change(Self::KIND, name, None)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Channel {
    pub kind: ChannelKind,
    pub host: String,
    pub severity_min: AlertSeverity,
    pub is_signed: bool,
    /// The address and the secret as a JSON pair, encrypted with the master key.
    pub sealed: String,
}

/// The outcomes of a channel. The stored copy changes only with the error, so a heartbeat writes nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Deliveries {
    /// The end of the channel's `sealed`. A replaced channel thus starts without outcomes.
    pub version: String,
    pub success_ms: Option<u64>,
    pub error_ms: Option<u64>,
    pub error: Option<String>,
}

impl Stored for AlertRule {
    const KIND: &'static str = "alert rule";
}

impl Stored for Channel {
    const KIND: &'static str = "alert channel";
}

impl Stored for Deliveries {
    const KIND: &'static str = "alert delivery";
}

impl Stored for AlertSilence {
    const KIND: &'static str = "alert silence";
}

impl Stored for State {
    const KIND: &'static str = "alert";
}

impl Channel {
    pub fn version(&self) -> &str {
        self.sealed.get(self.sealed.len().saturating_sub(16)..).unwrap_or_default()
    }
}

impl Deliveries {
    pub fn is_failing(&self) -> bool {
        self.error_ms > self.success_ms
    }

    pub fn latest_ms(&self) -> Option<u64> {
        self.error_ms.max(self.success_ms)
    }
}

/// The stored rules, and the built-in rules that nobody has changed.
pub fn rules(documents: &Documents) -> BTreeMap<String, AlertRule> {
    built_in_rules().into_iter().map(|rule| (rule.name.clone(), rule)).chain(AlertRule::all(documents)).collect()
}

pub fn text_of(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("every key of these shapes is a text")
}
