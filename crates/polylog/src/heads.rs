// SPDX-License-Identifier: Apache-2.0
//! The table of the protocols that this binary serves. `docs/internals/adding-a-protocol.md` explains how to add one.
//!
//! Settings, listeners, coordinators, metrics and start lines all derive from this table.

use crate::net::accept::{self, Shared};
use crate::net::listener::Bound;
use contract::settings::Values;
use contract::{Head, Protocol};
use kernel::Command;
use kernel::coordinator::Coordinator;
use std::sync::Arc;

#[rustfmt::skip]
pub static HEADS: &[Row] = &[
    Row::of::<head_kafka::Kafka>(),
    Row::of::<head_amqp::Amqp>(),
    Row::of::<crate::net::grpc::WithGrpc<head_rocketmq::RocketMq>>(),
    Row::of::<head_mqtt::Mqtt>(),
    #[cfg(debug_assertions)]
    Row { serve: crate::net::calls::serve::<head_line::Line>, ..Row::of::<head_line::Line>() },
];

/// One head with its type erased. Connections still run on the concrete type, without dynamic dispatch.
pub struct Row {
    pub protocol: &'static Protocol,
    coordinators: fn(&Values) -> Vec<Box<dyn Coordinator>>,
    purge: fn() -> Option<Command>,
    pub serve: Serve,
}

/// Configures a head and starts to accept clients on its listeners. An error says why a listener is unsuitable.
type Serve = fn(&Values, Vec<Bound>, &Arc<Shared>) -> Result<(), String>;

impl Row {
    const fn of<H: Head>() -> Row {
        Row {
            protocol: H::PROTOCOL,
            coordinators: H::coordinators,
            purge: H::purge,
            serve: |values, listeners, shared| {
                accept::spawn(&H::new(values, &shared.info), listeners, shared);
                Ok(())
            },
        }
    }
}

pub fn protocols() -> impl Iterator<Item = &'static Protocol> {
    HEADS.iter().map(|row| row.protocol)
}

/// Makes the coordinators of all heads for one shard.
pub fn coordinators(values: &Values) -> Vec<Box<dyn Coordinator>> {
    HEADS.iter().flat_map(|row| (row.coordinators)(values)).collect()
}

/// The commands that make all heads forget a namespace.
pub fn purges() -> Vec<Command> {
    HEADS.iter().filter_map(|row| (row.purge)()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{self, Sources};
    use std::collections::BTreeSet;

    fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
        let mut seen = BTreeSet::new();
        items.all(|item| seen.insert(item))
    }

    #[test]
    fn heads_share_no_name_origin_coordinator_or_setting() {
        assert!(are_distinct(protocols().map(|protocol| protocol.name)));
        assert!(are_distinct(protocols().map(|protocol| protocol.origin.0)));
        assert!(are_distinct(coordinators(&settings::defaults()).iter().map(|coordinator| coordinator.which())));
        for protocol in protocols() {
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
        settings::load(&Sources { env, ..Sources::default() }).unwrap()
    }

    #[test]
    fn deploy_serves_every_protocol_of_the_binary() {
        let containerfile = include_str!("../../../../deploy/Containerfile");
        let container = deployed(containerfile);
        let unit = deployed(include_str!("../../../../deploy/systemd/polylog.service"));
        for Protocol { name, .. } in protocols().filter(|protocol| !protocol.is_example) {
            assert!(unit.listeners_of(name).next().is_some(), "the systemd unit does not serve {name}");
            assert!(container.listeners_of(name).next().is_some(), "the container does not serve {name}");
        }
        let http = [container.settings.http_bind].into_iter().chain(container.settings.amqp_management_bind);
        let mut bound = BTreeSet::new();
        for address in container.listeners.iter().map(|listener| listener.bind).chain(http) {
            assert!(address.ip().is_unspecified(), "{address} is unreachable from outside the container");
            bound.insert(address.port());
        }
        let exposed = containerfile.lines().filter_map(|line| line.strip_prefix("EXPOSE "));
        assert_eq!(bound, exposed.flat_map(str::split_whitespace).map(|port| port.parse().unwrap()).collect());
    }
}
