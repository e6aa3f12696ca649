// SPDX-License-Identifier: Apache-2.0
//! A topic's settings, as commands, catalogs and links carry them.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The stored setting that makes one topic of a home namespace a mirror. Only a link writes it, and
/// keeps a value that the request brings ([`crate::mirror::logs::Request::PutTopic`]).
pub const MIRROR_SETTING: &str = "polylog.mirror";

/// The stored setting that holds a topic's [`Ack`]. Nothing derives this setting from another one.
pub const ACK_SETTING: &str = "polylog.ack";

/// A stored setting with this prefix holds a default of the broker that the topic has inherited. The user has not set
/// that value, so an export and the list of a topic's own settings leave it out.
pub const INHERITED_PREFIX: &str = "polylog.inherited.";

/// A stored setting with this prefix names one of [`TopicSettings::sources`].
pub const SOURCE_PREFIX: &str = "polylog.source.";
/// A topic stores [`ANY_SOURCE`] in place of further sources. The longest names take half of a topic's 64 KiB.
const SOURCES_MAX: usize = 120;
/// Stands for every topic, so that any limit on reading closes the copy.
pub(crate) const ANY_SOURCE: &str = "*";

/// The moment at which a topic acknowledges a publish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ack {
    /// After the sync. The record survives a power cut.
    #[default]
    Synced,
    /// Once the operating system has the record. The record survives the death of the process, but not a power cut.
    Written,
}

impl Ack {
    /// Reads [`ACK_SETTING`] from [`TopicSettings::stored`].
    pub fn of(stored: &[(Arc<str>, Arc<str>)]) -> Ack {
        let is_written = |(name, value): &(Arc<str>, Arc<str>)| **name == *ACK_SETTING && value.trim() == "written";
        if stored.iter().any(is_written) { Ack::Written } else { Ack::Synced }
    }

    /// The value of [`ACK_SETTING`].
    pub fn as_str(self) -> &'static str {
        match self {
            Ack::Synced => "synced",
            Ack::Written => "written",
        }
    }
}

/// A topic's settings: those that the kernel enforces, and those that it stores for the head.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TopicSettings {
    /// Retention removes records older than this. `None`: no age limit.
    pub retention_ms: Option<u64>,
    /// Retention removes a partition's oldest records beyond this size. `None`: no size limit.
    pub retention_bytes: Option<u64>,
    /// Maximum batch size.
    pub batch_bytes_max: u32,
    /// Compaction keeps only the last record of each key. `None`: no compaction.
    pub compaction: Option<Compaction>,
    /// The topic was declared as a stream: a queue that retains its records. A stream is bound to exchanges like a
    /// queue. Any other topic joins the exchange of the same name.
    pub is_queue: bool,
    /// New segments index the keys and message ids of the records, which makes [`crate::Command::Find`] cheap.
    pub is_indexed: bool,
    /// Opaque name-value pairs as the user wrote them, sorted by name.
    pub stored: Arc<[(Arc<str>, Arc<str>)]>,
}

/// When and how a topic's partitions are compacted (`journal/spill/compaction.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Compaction {
    /// Records younger than this are never compacted away.
    pub lag_ms_min: u64,
    /// A record older than this triggers compaction regardless of the dirty ratio.
    pub lag_ms_max: u64,
    /// A record older than this in the tail triggers a spill, because compaction works only on segments.
    pub tail_ms_max: u64,
    /// How long a tombstone (a record without a value) stays after compaction first finds it to be its key's last
    /// record.
    pub tombstone_ms: u64,
    /// The uncompacted share of the stored bytes, in thousandths, that triggers compaction.
    pub dirty_permille_min: u32,
}

impl Default for Compaction {
    /// Kafka's defaults, which its users expect.
    fn default() -> Compaction {
        Compaction {
            lag_ms_min: 0,
            lag_ms_max: i64::MAX as u64,
            tail_ms_max: 7 * 24 * 60 * 60 * 1000,
            tombstone_ms: 24 * 60 * 60 * 1000,
            dirty_permille_min: 500,
        }
    }
}

impl TopicSettings {
    pub fn ack(&self) -> Ack {
        Ack::of(&self.stored)
    }

    /// The stored settings and the inherited defaults, each under its plain name.
    #[inline]
    pub fn in_force(&self) -> impl Iterator<Item = (&str, &str)> {
        self.stored.iter().map(|(name, value)| (name.strip_prefix(INHERITED_PREFIX).unwrap_or(name), &**value))
    }

    /// The topics whose records the broker writes into this topic. A limit on reading one of them closes this topic.
    pub fn sources(&self) -> impl Iterator<Item = &str> {
        self.stored.iter().filter_map(|(name, _)| name.strip_prefix(SOURCE_PREFIX))
    }

    /// Returns these settings with further [`TopicSettings::sources`].
    #[must_use]
    pub fn with_sources<'a>(&self, sources: impl IntoIterator<Item = &'a str>) -> TopicSettings {
        let mut all = BTreeSet::from_iter(self.sources());
        let count_before = all.len();
        for source in sources {
            all.insert(if all.len() < SOURCES_MAX || all.contains(source) { source } else { ANY_SOURCE });
        }
        if all.len() == count_before {
            return self.clone();
        }
        let added = all.into_iter().map(|source| (format!("{SOURCE_PREFIX}{source}").into(), "true".into()));
        let stored = BTreeMap::from_iter(self.stored.iter().cloned().chain(added));
        TopicSettings { stored: stored.into_iter().collect(), ..self.clone() }
    }

    /// For a topic that takes the name of one of its sources. A circle would close it to every user with a denial.
    pub(crate) fn without_source(mut self, source: &str) -> TopicSettings {
        let others = self.stored.iter().filter(|(name, _)| name.strip_prefix(SOURCE_PREFIX) != Some(source));
        self.stored = others.cloned().collect();
        self
    }

    /// See [`crate::catalog::Topic::is_mirror`].
    pub fn is_mirror(&self) -> bool {
        self.stored.iter().any(|(name, _)| **name == *MIRROR_SETTING)
    }
}

impl Default for TopicSettings {
    /// Seven days, any size, batches up to 1 MiB and 12 bytes: Kafka's defaults, which its users expect.
    fn default() -> TopicSettings {
        TopicSettings {
            retention_ms: Some(7 * 24 * 60 * 60 * 1000),
            retention_bytes: None,
            batch_bytes_max: 1024 * 1024 + 12,
            compaction: None,
            is_queue: false,
            is_indexed: false,
            stored: Arc::from([]),
        }
    }
}
