// SPDX-License-Identifier: Apache-2.0
//! The table of the protocols that this binary serves. `docs/internals/adding-a-protocol.md` explains how to add one.
//!
//! Settings, listeners, coordinators, start lines, dialects, endpoints and metrics all derive from this table.

use admin_http::Plug;
use admin_http::heads::{amqp, kafka, mqtt, rocketmq, web};
use contract::Head;
use node::heads::{Description, Heads};
use node::net::accept::{self, Serve};
use node::net::grpc::WithGrpc;
use sql_api::worker::Addresses;
use std::net::SocketAddr;

// Only a build with assertions has this head. Cargo would otherwise warn of an unused dependency in a user's build.
#[cfg(not(debug_assertions))]
use head_line as _;

#[rustfmt::skip]
pub const TABLE: &[Row] = &[
    row::<head_kafka::Kafka>(kafka::PLUG),
    row::<head_amqp::Amqp>(amqp::PLUG),
    row::<WithGrpc<head_rocketmq::RocketMq>>(rocketmq::PLUG),
    row::<head_mqtt::Mqtt>(mqtt::PLUG),
    row::<head_http::Web>(web::PLUG),
    Row { serve: node::links::serve, ..row::<node::links::Sites>(Plug::NONE) },
    #[cfg(debug_assertions)]
    row::<head_line::Line>(Plug::NONE),
];

/// Everything that one head brings.
pub struct Row {
    pub head: Description,
    /// The head's wire.
    pub serve: Serve,
    /// The head's administration.
    plug: Plug,
}

const fn row<H: Head>(plug: Plug) -> Row {
    Row { head: Description::of::<H>(), serve: accept::serve::<H>, plug }
}

/// The table's column for `node`, which knows no HTTP.
pub const HEADS: Heads = Heads(
    &const {
        let mut heads = [TABLE[0].head; TABLE.len()];
        let mut at = 0;
        while at < TABLE.len() {
            heads[at] = TABLE[at].head;
            at += 1;
        }
        heads
    },
    crate::services::SERVICES,
);

/// The protocol through which SQL workers read and write records.
pub const SQL_LINK: &str = "kafka";
/// The protocol whose original broker names a certificate by its distinguished name.
pub const WITH_DISTINGUISHED_NAMES: &str = "kafka";
/// The protocol whose clients create no object that acts with its owner's rights.
pub const WITHOUT_OWNED_OBJECTS: &str = "mqtt";

/// The way of the node's own SQL worker to its private listeners. The node forwards to the owners of partitions.
pub fn private_addresses(link: SocketAddr, http: SocketAddr) -> Addresses {
    let kafka = link.to_string();
    let api_url = format!("http://{http}");
    Addresses { api_url, kafka, kafka_uses_tls: false, kafka_ignores_leaders: true, ca_file: None }
}

/// Returns the table's column for `admin-http`.
pub fn plugs() -> Vec<Plug> {
    TABLE.iter().map(|row| row.plug).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use contract::Protocol;
    use contract::settings::{Declaration, Kind};
    use node::settings::{self, Sources};
    use std::collections::BTreeSet;

    fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
        let mut seen = BTreeSet::new();
        items.all(|item| seen.insert(item))
    }

    #[test]
    fn heads_share_no_name_origin_coordinator_or_setting() {
        assert!(are_distinct(HEADS.protocols().map(|protocol| protocol.name)));
        assert!(are_distinct(HEADS.protocols().map(|protocol| protocol.origin.0)));
        assert!(are_distinct(
            HEADS.coordinators(&settings::defaults(HEADS)).iter().map(|coordinator| coordinator.which())
        ));
        for protocol in HEADS.protocols() {
            assert!(protocol.setting("bind").is_some(), "{}", protocol.name);
            for setting in protocol.settings {
                assert!(setting.name.starts_with(&format!("{}.", protocol.name)), "{}", setting.name);
            }
        }
    }

    /// Loads the settings that the variables in a file of `deploy/` produce.
    fn deployed(file: &str) -> settings::Loaded {
        let words = file.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace);
        let variables = words.filter_map(|word| word.trim_start_matches("Environment=").split_once('='));
        let env = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        settings::load(HEADS, &Sources { env, ..Sources::default() }).unwrap()
    }

    #[test]
    fn deploy_serves_every_protocol_of_the_binary() {
        let containerfile = include_str!("../../../deploy/Containerfile");
        let container = deployed(containerfile);
        let unit = deployed(include_str!("../../../deploy/systemd/polylog.service"));
        let is_on = |protocol: &&Protocol| protocol.setting("bind").is_some_and(|bind| bind.default != "off");
        for Protocol { name, .. } in HEADS.protocols().filter(is_on) {
            assert!(unit.listeners_of(name).next().is_some(), "the systemd unit does not serve {name}");
            assert!(container.listeners_of(name).next().is_some(), "the container does not serve {name}");
        }
        let further = plugs().into_iter().filter_map(|plug| plug.http_address(&container.values));
        let http = further.chain([container.settings.http_bind]).chain(container.settings.sql_bind);
        let mut bound = BTreeSet::new();
        for address in container.listeners.iter().map(|listener| listener.bind).chain(http) {
            assert!(address.ip().is_unspecified(), "{address} is unreachable from outside the container");
            bound.insert(address.port());
        }
        let exposed = containerfile.lines().filter_map(|line| line.strip_prefix("EXPOSE "));
        assert_eq!(bound, exposed.flat_map(str::split_whitespace).map(|port| port.parse().unwrap()).collect());
    }

    #[test]
    fn every_default_is_a_value_of_its_kind() {
        for setting in HEADS.settings() {
            let value = setting.kind.read(setting.default).unwrap_or_else(|why| panic!("{} {why}", setting.name));
            assert_eq!(setting.kind.write(&value), setting.default, "{}", setting.name);
        }
    }

    #[test]
    fn names_flags_and_variables_are_unique_and_bounds_say_so() {
        let mut names: Vec<String> = HEADS.settings().map(Declaration::env).collect();
        names.extend(HEADS.settings().filter_map(|setting| setting.flag).map(|(flag, _)| flag.to_owned()));
        let count = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), count);
        for setting in HEADS.settings() {
            assert!(setting.meaning.ends_with('.'), "{}", setting.name);
            let says_unit = |unit: &str| setting.name.split(['.', '_']).any(|word| word == unit);
            match setting.kind {
                Kind::Size { .. } | Kind::SizeOrAuto { .. } => assert!(says_unit("bytes"), "{}", setting.name),
                Kind::Time { .. } => assert!(says_unit("ms") || says_unit("age"), "{}", setting.name),
                _ => {}
            }
        }
    }
}
