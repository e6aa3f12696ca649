// SPDX-License-Identifier: Apache-2.0
//! Topic configs.
//!
//! Owns: the table, validation across configs, and typed access to the configs that have an effect.
//! Must not know: the kernel.

use super::change::{ConfigError, Overrides, Rules};
use super::kind::{INT, LONG, items};
use super::{Definition, Kind, named};
use crate::wire::ErrorCode;
use contract::support::Support::{self, Harmless, Implemented};
use model::limits::BATCH_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;

const SYNCED: Support = Harmless("Polylog syncs each write before it acknowledges.");
const NO_FOLLOWERS: Support = Harmless("The storage mode keeps the copies, so no follower fetches from a leader.");
const TIERED_BY_NODE: Support =
    Harmless("The node's tier settings decide what stays on its disk. Retention is the same.");
const SHARED_FILES: Support = Harmless("All partitions share the files and indexes of their shard.");

pub const CLEANUP_POLICY: &str = "cleanup.policy";
pub const MIN_IN_SYNC: &str = "min.insync.replicas";
pub const REMOTE_STORAGE: &str = "remote.storage.enable";

/// Every setting of a topic, sorted by name.
pub const TABLE: &[Definition] = &[
    Definition::new(
        CLEANUP_POLICY,
        Some("delete"),
        Kind::ListOf(&["compact", "delete"]),
        Implemented(
            "Without delete, retention removes nothing. With compact, every record needs a key and the latest \
             record per key is kept. Superseded records are removed once enough of them have moved from memory to \
             segments.",
        ),
    )
    .inheriting("log.cleanup.policy"),
    Definition::new(
        "compression.gzip.level",
        Some("-1"),
        Kind::GzipLevel,
        Implemented("The level for compression.type=gzip."),
    )
    .inheriting("compression.gzip.level"),
    Definition::new(
        "compression.lz4.level",
        Some("9"),
        Kind::Int(1, 17),
        Harmless("Polylog's lz4 has one level, so only the stored size differs."),
    )
    .inheriting("compression.lz4.level"),
    Definition::new(
        "compression.type",
        Some("producer"),
        Kind::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        Implemented(
            "The broker recompresses a Kafka producer's batch that has another codec. Records from other protocols \
             stay uncompressed.",
        ),
    )
    .inheriting("compression.type"),
    Definition::new(
        "compression.zstd.level",
        Some("3"),
        Kind::Int(-131_072, 22),
        Implemented("The level for compression.type=zstd. Levels above 9 compress like 9."),
    )
    .inheriting("compression.zstd.level"),
    Definition::new(
        "confluent.key.schema.validation",
        Some("false"),
        Kind::Bool,
        Implemented("Every key must carry the id of a schema in the subject TOPIC-key."),
    ),
    Definition::new(
        "confluent.value.schema.validation",
        Some("false"),
        Kind::Bool,
        Implemented("true demands at least schema.validation=id."),
    ),
    Definition::new(
        "deduplication.window.ms",
        Some("0"),
        Kind::Long(0, kernel::api::deduplication::WINDOW_MS_MAX as i64),
        Implemented(
            "A retried publish over AMQP, HTTP, MQTT or RocketMQ is stored once within this time; 0 is off. Kafka's \
             producers have their own idempotence.",
        ),
    ),
    Definition::new(
        "delete.retention.ms",
        Some("86400000"),
        Kind::Long(0, LONG),
        Implemented("How long a tombstone is kept after compaction first finds it to be its key's latest record."),
    )
    .inheriting("log.cleaner.delete.retention.ms"),
    Definition::new(
        "errors.deadletterqueue.group.enable",
        Some("false"),
        Kind::Bool,
        Harmless("Rights decide which topic may take dead letters."),
    ),
    Definition::new("file.delete.delay.ms", Some("60000"), Kind::Long(0, LONG), SHARED_FILES)
        .inheriting("log.segment.delete.delay.ms"),
    Definition::new("flush.messages", Some("9223372036854775807"), Kind::Long(1, LONG), SYNCED)
        .inheriting("log.flush.interval.messages"),
    Definition::new("flush.ms", Some("9223372036854775807"), Kind::Long(0, LONG), SYNCED)
        .inheriting("log.flush.interval.ms"),
    Definition::new("follower.replication.throttled.replicas", Some(""), Kind::Replicas, NO_FOLLOWERS),
    Definition::new("index.interval.bytes", Some("4096"), Kind::Int(0, INT), SHARED_FILES)
        .inheriting("log.index.interval.bytes"),
    Definition::new("leader.replication.throttled.replicas", Some(""), Kind::Replicas, NO_FOLLOWERS),
    Definition::new("local.retention.bytes", Some("-2"), Kind::Long(-2, LONG), TIERED_BY_NODE)
        .inheriting("log.local.retention.bytes"),
    Definition::new("local.retention.ms", Some("-2"), Kind::Long(-2, LONG), TIERED_BY_NODE)
        .inheriting("log.local.retention.ms"),
    Definition::new(
        "max.compaction.lag.ms",
        Some("9223372036854775807"),
        Kind::Long(1, LONG),
        Implemented("A record older than this forces a compaction, whatever the dirty ratio."),
    )
    .inheriting("log.cleaner.max.compaction.lag.ms"),
    Definition::new(
        "max.decompressed.message.bytes",
        Some("2147483639"),
        Kind::Int(1, 2_147_483_639),
        Implemented("The largest record in a compressed batch. A whole batch may decompress to 64 MiB."),
    )
    .inheriting("max.decompressed.message.bytes"),
    Definition::new(
        "max.message.bytes",
        Some("1048588"),
        Kind::Int(0, INT),
        Implemented(
            "The largest batch. A value above 16 MiB is accepted with a warning in the log, and acts like 16 MiB.",
        ),
    )
    .inheriting("message.max.bytes"),
    Definition::new(
        "message.timestamp.after.max.ms",
        Some("3600000"),
        Kind::Long(0, LONG),
        Implemented("How far ahead of the broker's clock a record's time may be."),
    )
    .inheriting("log.message.timestamp.after.max.ms"),
    Definition::new(
        "message.timestamp.before.max.ms",
        Some("9223372036854775807"),
        Kind::Long(0, LONG),
        Implemented("How far behind the broker's clock a record's time may be."),
    )
    .inheriting("log.message.timestamp.before.max.ms"),
    Definition::new(
        "message.timestamp.type",
        Some("CreateTime"),
        Kind::OneOf(&["CreateTime", "LogAppendTime"]),
        Implemented("Selects the producer's or the broker's clock for record timestamps."),
    )
    .inheriting("log.message.timestamp.type"),
    Definition::new(
        "min.cleanable.dirty.ratio",
        Some("0.5"),
        Kind::Double(0.0, 1.0),
        Implemented("The share of stored bytes that must be uncompacted before a compaction starts."),
    )
    .inheriting("log.cleaner.min.cleanable.ratio"),
    Definition::new(
        "min.compaction.lag.ms",
        Some("0"),
        Kind::Long(0, LONG),
        Implemented("A record younger than this is not compacted away."),
    )
    .inheriting("log.cleaner.min.compaction.lag.ms"),
    Definition::new(
        MIN_IN_SYNC,
        Some("1"),
        Kind::Int(1, INT),
        Implemented(
            "With --peers, a majority syncs each write, and a higher value is refused. Otherwise the disk or the \
             bucket has each write, whatever the value.",
        ),
    )
    .inheriting("min.insync.replicas"),
    Definition::new(
        "overload.wait.ms",
        Some("-1"),
        Kind::Int(-1, INT),
        Implemented("Under overload, a publish of any protocol is refused after this time; -1 waits without a limit."),
    ),
    Definition::new(
        "placement.pool",
        Some(""),
        Kind::Word,
        Implemented(
            "New partitions go to the shards of this pool; empty means the vhost's pool. Only administrators set \
             it.",
        ),
    ),
    Definition::new(
        "polylog.ack",
        Some("synced"),
        Kind::OneOf(&["synced", "written"]),
        Implemented(
            "With written, a publish of any protocol is acknowledged before the sync, so a power cut can lose the \
             newest records. Refused in bucket mode.",
        ),
    ),
    Definition::new("preallocate", Some("false"), Kind::Bool, SHARED_FILES).inheriting("log.preallocate"),
    Definition::new("remote.copy.lag.bytes", Some("-1"), Kind::Long(-1, LONG), TIERED_BY_NODE)
        .inheriting("log.remote.copy.lag.bytes"),
    Definition::new("remote.copy.lag.ms", Some("0"), Kind::Long(-1, LONG), TIERED_BY_NODE)
        .inheriting("log.remote.copy.lag.ms"),
    Definition::new("remote.log.copy.disable", Some("false"), Kind::Bool, TIERED_BY_NODE),
    Definition::new("remote.log.delete.on.disable", Some("false"), Kind::Bool, TIERED_BY_NODE),
    Definition::new(
        REMOTE_STORAGE,
        Some("false"),
        Kind::Bool,
        Implemented(
            "A node with a bucket accepts true, and moves the history of every topic there. Any other node refuses \
             true, as Kafka does without tiered storage.",
        ),
    ),
    Definition::new(
        "retention.bytes",
        Some("-1"),
        Kind::Long(i64::MIN, LONG),
        Implemented(
            "The oldest records of a partition beyond this size are removed; a negative value means no size limit.",
        ),
    )
    .inheriting("log.retention.bytes"),
    Definition::new(
        "retention.ms",
        Some("604800000"),
        Kind::Long(-1, LONG),
        Implemented("Records older than this are removed; -1 means no time limit."),
    )
    .inheriting("log.retention.ms"),
    Definition::new(
        "schema.subject",
        Some(""),
        Kind::Word,
        Implemented("The registry's subject for schema.validation; empty means TOPIC-value."),
    ),
    Definition::new(
        "schema.validation",
        Some("none"),
        Kind::OneOf(&["none", "id", "full"]),
        Implemented(
            "With id, a value from any protocol must carry the id of one of the subject's schemas. With full, a \
             value must fit that schema, or without an id the latest schema.",
        ),
    ),
    Definition::new("segment.bytes", Some("1073741824"), Kind::Int(1_048_576, INT), SHARED_FILES)
        .inheriting("log.segment.bytes"),
    Definition::new("segment.index.bytes", Some("10485760"), Kind::Int(4, INT), SHARED_FILES)
        .inheriting("log.index.size.max.bytes"),
    Definition::new("segment.jitter.ms", Some("0"), Kind::Long(0, LONG), SHARED_FILES).inheriting("log.roll.jitter.ms"),
    Definition::new(
        "segment.ms",
        Some("604800000"),
        Kind::Long(1, LONG),
        Implemented(
            "In a compacted topic, older records move from memory to segments, where they can be compacted. \
             Retention needs no such step.",
        ),
    )
    .inheriting("log.roll.ms"),
    Definition::new(
        "unclean.leader.election.enable",
        Some("false"),
        Kind::Bool,
        Harmless("Polylog never elects a replica that lacks acknowledged records."),
    )
    .inheriting("unclean.leader.election.enable"),
];

/// Looks up a topic config by name.
///
/// # Errors
/// The name is unknown.
pub fn find(name: &str) -> Result<Option<&'static Definition>, ConfigError> {
    match named(TABLE, name) {
        Some(definition) => Ok(Some(definition)),
        None => Err((ErrorCode::InvalidConfig, format!("Unknown topic config name: {name}"))),
    }
}

type Find = fn(&str) -> Result<Option<&'static Definition>, ConfigError>;

/// The rules for altering topic configs.
pub const RULES: Rules<Find> = Rules { find, wrong_value: ErrorCode::InvalidConfig };

/// The source of a value, with the protocol's numbering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Topic = 1,
    Broker = 2,
    AllBrokers = 3,
    Default = 5,
}

/// Defaults from dynamic broker configs, keyed by topic config name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Defaults(Arc<BTreeMap<&'static str, (Arc<str>, Source)>>);

impl Defaults {
    /// `broker` and `all_brokers` look up per-broker and cluster-wide values by broker config name.
    pub fn of<'a>(broker: impl Fn(&str) -> Option<&'a str>, all_brokers: impl Fn(&str) -> Option<&'a str>) -> Defaults {
        let given = |definition: &Definition| {
            let name = definition.broker_name?;
            let for_all = || all_brokers(name).map(|value| (Arc::from(value), Source::AllBrokers));
            Some((definition.name, broker(name).map(|value| (Arc::from(value), Source::Broker)).or_else(for_all)?))
        };
        Defaults(Arc::new(TABLE.iter().filter_map(given).collect()))
    }

    /// Whether altering this broker config changes how topics behave.
    pub fn are_changed_by(broker_setting: &str) -> bool {
        TABLE.iter().any(|definition| definition.is_implemented() && definition.broker_name == Some(broker_setting))
    }

    /// These defaults with another cleanup policy. `None` stands for Kafka's own default.
    #[must_use]
    pub fn with_cleanup_policy(&self, policy: Option<&str>) -> Defaults {
        let mut changed = self.clone();
        let values = Arc::make_mut(&mut changed.0);
        match policy {
            Some(policy) => values.insert(CLEANUP_POLICY, (policy.into(), Source::AllBrokers)),
            None => values.remove(CLEANUP_POLICY),
        };
        changed
    }
}

/// A topic's validated overrides, sorted by name, and the defaults for the other configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    given: Arc<[(Arc<str>, Arc<str>)]>,
    defaults: Defaults,
}

impl TopicConfig {
    /// Validates the names and values of a request.
    ///
    /// # Errors
    /// A message for the client.
    pub fn check<'a>(given: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Result<TopicConfig, String> {
        let mut checked = BTreeMap::new();
        for (name, value) in given {
            let Some(value) = value else {
                return Err(format!("Null value not supported for topic configs: {name}"));
            };
            let definition = find(name).map_err(|(_, message)| message)?;
            if let Some(definition) = definition {
                definition.check(value)?;
            }
            checked.insert(Arc::from(name), Arc::from(value));
        }
        TopicConfig::of(&checked)
    }

    /// Checks that individually valid values are consistent with each other.
    ///
    /// # Errors
    /// A message for the client.
    pub fn of(given: &Overrides) -> Result<TopicConfig, String> {
        let given = given.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
        let config = TopicConfig { given, defaults: Defaults::default() };
        let min_ms = config.number("min.compaction.lag.ms");
        let max_ms = config.number("max.compaction.lag.ms");
        if min_ms > max_ms {
            return Err(format!("min.compaction.lag.ms is {min_ms}, beyond max.compaction.lag.ms, which is {max_ms}"));
        }
        Ok(config)
    }

    /// A config without overrides.
    pub fn none() -> TopicConfig {
        TopicConfig { given: Arc::from([]), defaults: Defaults::default() }
    }

    /// Wraps stored overrides, which were validated when set.
    pub fn stored(stored: &Arc<[(Arc<str>, Arc<str>)]>) -> TopicConfig {
        TopicConfig { given: stored.clone(), defaults: Defaults::default() }
    }

    /// Replaces the defaults.
    pub fn under(self, defaults: &Defaults) -> TopicConfig {
        TopicConfig { defaults: defaults.clone(), ..self }
    }

    /// The explicit overrides.
    pub fn given(&self) -> &Arc<[(Arc<str>, Arc<str>)]> {
        &self.given
    }

    /// The broker's values for the configs that act and that the topic does not set.
    pub fn inherited(&self) -> impl Iterator<Item = (&'static str, &Arc<str>)> {
        let is_inherited =
            |name: &str| self.given_value(name).is_none() && named(TABLE, name).is_some_and(Definition::is_implemented);
        self.defaults.0.iter().filter(move |(name, _)| is_inherited(name)).map(|(name, (value, _))| (*name, value))
    }

    /// Every config with its effective value and source.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &str, Source)> {
        TABLE.iter().map(|definition| match (self.given_value(definition.name), self.defaults.0.get(definition.name)) {
            (Some(value), _) => (definition.name, value, Source::Topic),
            (None, Some((value, source))) => (definition.name, &**value, *source),
            (None, None) => (definition.name, definition.default.unwrap_or(""), Source::Default),
        })
    }

    /// The override for `name`, if any.
    pub fn given_value(&self, name: &str) -> Option<&str> {
        let at = self.given.binary_search_by(|(given, _)| (**given).cmp(name)).ok()?;
        Some(&self.given[at].1)
    }

    fn value(&self, name: &str) -> &str {
        let inherited = || self.defaults.0.get(name).map(|(value, _)| &**value);
        let default = || named(TABLE, name)?.default;
        self.given_value(name).or_else(inherited).or_else(default).unwrap_or("")
    }

    fn number(&self, name: &str) -> i64 {
        self.value(name).trim().parse().unwrap_or(-1)
    }

    fn has_policy(&self, policy: &str) -> bool {
        items(self.value(CLEANUP_POLICY)).any(|word| word == policy)
    }

    /// Whether the topic is compacted, so that every record needs a key.
    pub fn is_compacted(&self) -> bool {
        self.has_policy("compact")
    }

    /// The minimum age before a record may be compacted, and the age that forces compaction.
    pub fn compaction_lag_ms(&self) -> (u64, u64) {
        let ms = |name: &str| u64::try_from(self.number(name)).unwrap_or(0);
        (ms("min.compaction.lag.ms"), ms("max.compaction.lag.ms"))
    }

    /// How long a record may stay in the memory tail, where compaction cannot reach it.
    pub fn segment_ms(&self) -> u64 {
        u64::try_from(self.number("segment.ms")).unwrap_or(0)
    }

    /// How long compaction keeps a tombstone.
    pub fn delete_retention_ms(&self) -> u64 {
        u64::try_from(self.number("delete.retention.ms")).unwrap_or(0)
    }

    /// The uncompacted share of stored bytes, in thousandths, that triggers compaction.
    pub fn dirty_permille_min(&self) -> u32 {
        let ratio: f64 = self.value("min.cleanable.dirty.ratio").trim().parse().unwrap_or(0.5);
        (ratio.clamp(0.0, 1.0) * 1000.0) as u32
    }

    /// Retention time. `None` means forever.
    pub fn retention_ms(&self) -> Option<u64> {
        self.has_policy("delete").then(|| u64::try_from(self.number("retention.ms")).ok()).flatten()
    }

    /// Retention size per partition. `None` means unlimited.
    pub fn retention_bytes(&self) -> Option<u64> {
        self.has_policy("delete").then(|| u64::try_from(self.number("retention.bytes")).ok()).flatten()
    }

    /// The largest batch that the topic allows and Polylog can store.
    pub fn batch_bytes_max(&self) -> u32 {
        self.number("max.message.bytes").clamp(0, BATCH_BYTES_MAX as i64) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::broker;

    fn check(name: &str, value: &str) -> Result<TopicConfig, String> {
        TopicConfig::check([(name, Some(value))].into_iter())
    }

    #[test]
    fn every_default_is_valid() {
        for definition in TABLE {
            let default = definition.default.expect("every topic setting has a default");
            assert!(check(definition.name, default).is_ok(), "{}", definition.name);
        }
        assert!(TABLE.is_sorted_by(|a, b| a.name < b.name));
        for broker_name in TABLE.iter().filter_map(|definition| definition.broker_name) {
            assert!(broker::find(broker_name).is_some(), "{broker_name}");
        }
    }

    #[test]
    fn errors_name_the_unknown_or_invalid_config() {
        assert_eq!(check("retention.md", "1").unwrap_err(), "Unknown topic config name: retention.md");
        assert_eq!(
            check("retention.ms", "soon").unwrap_err(),
            "Invalid value soon for configuration retention.ms: expected a whole number from -1"
        );
        assert!(check("cleanup.policy", "delete,shred").is_err());
        assert_eq!(check("max.message.bytes", "99999999").unwrap().batch_bytes_max(), 16 << 20);
        assert!(check("segment.bytes", "1024").is_err());
        let lags = [("min.compaction.lag.ms", Some("9")), ("max.compaction.lag.ms", Some("5"))];
        assert!(TopicConfig::check(lags.into_iter()).is_err(), "together they make no sense");
        assert!(TopicConfig::check([("retention.ms", None)].into_iter()).unwrap_err().starts_with("Null value"));
    }

    #[test]
    fn retention_acts_only_where_records_are_deleted() {
        let default = TopicConfig::none();
        assert_eq!((default.retention_ms(), default.retention_bytes()), (Some(604_800_000), None));
        assert_eq!(check("retention.ms", "-1").unwrap().retention_ms(), None);
        assert_eq!(check("cleanup.policy", "compact").unwrap().retention_ms(), None);
        let both = check("cleanup.policy", "compact, delete").unwrap();
        assert!(both.is_compacted());
        assert_eq!(both.retention_ms(), Some(604_800_000));
    }

    #[test]
    fn all_settings_are_listed_with_where_they_come_from() {
        let config = check("retention.ms", "5").unwrap();
        assert_eq!(config.all().count(), 45);
        assert!(config.all().any(|row| row == ("retention.ms", "5", Source::Topic)));
        assert!(config.all().any(|row| row == ("retention.bytes", "-1", Source::Default)));
    }

    #[test]
    fn topics_inherit_dynamic_broker_defaults() {
        let broker = |name: &str| (name == "log.retention.bytes").then_some("7");
        let all_brokers = |name: &str| match name {
            "log.retention.bytes" => Some("8"),
            "log.retention.ms" => Some("9"),
            "log.cleanup.policy" => Some("compact,delete"),
            _ => None,
        };
        let defaults = Defaults::of(broker, all_brokers);
        let config = TopicConfig::none().under(&defaults);
        assert_eq!((config.retention_bytes(), config.retention_ms()), (Some(7), Some(9)));
        assert!(config.is_compacted());
        assert!(config.all().any(|row| row == ("retention.bytes", "7", Source::Broker)));
        assert!(config.all().any(|row| row == ("retention.ms", "9", Source::AllBrokers)));
        let config = check("retention.ms", "5").unwrap().under(&defaults);
        assert_eq!(config.retention_ms(), Some(5));
        assert!(Defaults::are_changed_by("log.cleanup.policy") && !Defaults::are_changed_by("log.preallocate"));
    }
}
