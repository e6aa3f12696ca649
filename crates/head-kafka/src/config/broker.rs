// SPDX-License-Identifier: Apache-2.0
//! Broker configs: which are read-only, and which are dynamic per broker or cluster-wide.
//!
//! Owns: which configs can change, and the values derived from the node's settings.
//! Must not know: where dynamic values are stored (`coordinator/configs.rs`), or how the node loads its settings.
//!
//! Precedence follows Apache Kafka: per-broker value, cluster-wide value (the unnamed resource), node setting, default.
//! Unknown names are stored unchecked, as Kafka does for plugins. Their values are never shown, because they might be
//! secrets.

pub use super::broker_table::TABLE;
use super::change::ConfigError;
use super::{Definition, Kind};
use crate::Settings;
use crate::wire::ErrorCode;
use contract::login::Mechanism;
use std::collections::BTreeMap;

/// Kafka's update mode of a config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Cannot change at runtime.
    ReadOnly,
    /// Can be set for one broker id.
    PerBroker,
    /// Can be set for one broker or as the cluster default.
    ClusterWide,
}

/// Looks up a config by name.
pub fn find(name: &str) -> Option<&'static (Definition, Mode)> {
    TABLE.binary_search_by(|(definition, _)| definition.name.cmp(name)).ok().map(|at| &TABLE[at])
}

/// Looks up a config to alter, for one broker or for all. `None` for an unknown name, which is stored unchecked.
///
/// # Errors
/// The config cannot be altered at this level.
pub fn find_changeable(name: &str, for_all: bool) -> Result<Option<&'static Definition>, ConfigError> {
    let refuse = |message: String| Err((ErrorCode::InvalidRequest, message));
    match find(name) {
        // Kafka renews certificates this way. INVALID_CONFIG still lets a client delete a value stored earlier.
        None if name.starts_with("listener.name.") => {
            Err((ErrorCode::InvalidConfig, format!("Listeners take their settings from the node, and not from {name}")))
        }
        None => Ok(None),
        Some((_, Mode::ReadOnly)) => refuse(format!("Cannot update these configs dynamically: {name}")),
        Some((_, Mode::PerBroker)) if for_all => {
            refuse(format!("Cannot update these configs at default cluster level: {name}"))
        }
        Some((Definition { kind: Kind::Password, .. }, _)) => {
            refuse(format!("Cannot store a secret that this broker does not use: {name}"))
        }
        Some((definition, _)) => Ok(Some(definition)),
    }
}

/// The config values derived from the node's settings.
pub fn values_of(settings: &Settings) -> BTreeMap<&str, String> {
    let address = format!("PLAINTEXT://{}:{}", settings.advertised_host, settings.advertised_port);
    let mut values: BTreeMap<&str, String> = BTreeMap::new();
    values.insert("advertised.listeners", address.clone());
    values.insert("listeners", address);
    values.insert("auto.create.topics.enable", settings.auto_create_topics.to_string());
    values.insert("broker.id", settings.node_id.to_string());
    values.insert("connections.max.idle.ms", settings.idle_ms_max.to_string());
    values.insert("fetch.max.bytes", settings.fetch_bytes_max.to_string());
    values.insert("log.dir", settings.log_dir.to_string());
    values.insert("log.dirs", settings.log_dir.to_string());
    values.insert("node.id", settings.node_id.to_string());
    values.insert("num.partitions", settings.default_partitions.to_string());
    values.insert("process.roles", "broker,controller".to_owned());
    values.insert("sasl.enabled.mechanisms", Mechanism::ALL.map(Mechanism::name).join(","));
    values.insert("socket.request.max.bytes", settings.request_bytes_max.to_string());
    // Values from the driver take precedence.
    values.extend(settings.broker_config.iter().map(|(name, value)| (&**name, value.to_string())));
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_enabled_mechanisms_are_the_mechanisms_of_the_handshake() {
        let settings = Settings::default();
        assert_eq!(values_of(&settings)["sasl.enabled.mechanisms"], "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER");
    }

    #[test]
    fn every_default_is_valid() {
        assert!(TABLE.is_sorted_by(|a, b| a.0.name < b.0.name));
        for (definition, mode) in TABLE {
            if let (Some(default), false) = (definition.default, *mode == Mode::ReadOnly) {
                assert_eq!(definition.check(default), Ok(()));
            }
        }
        assert!(values_of(&Settings::default()).keys().all(|name| find(name).is_some()));
    }

    #[test]
    fn read_only_and_secret_configs_cannot_be_altered() {
        let code = |name, for_all| find_changeable(name, for_all).map(|_| ()).map_err(|(code, _)| code.number());
        assert_eq!(code("advertised.listeners", false), Err(42));
        assert_eq!(code("listeners", false), Err(42));
        assert_eq!(code("ssl.keystore.password", false), Err(42));
        assert_eq!(code("sasl.kerberos.min.time.before.relogin", false), Ok(()));
        assert_eq!(code("sasl.kerberos.min.time.before.relogin", true), Err(42));
        assert_eq!(code("background.threads", true), Ok(()));
        assert_eq!(code("a.plug.in", false), Ok(()));
        assert_eq!(code("listener.name.ssl.ssl.keystore.location", false), Err(40));
    }
}
