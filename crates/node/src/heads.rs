// SPDX-License-Identifier: Apache-2.0
//! The form in which a node receives its protocols. The binary fills the table.
//!
//! Settings, listeners, coordinators, metrics and start lines all derive from that table.

use crate::settings::Settings;
use contract::arguments::QueueArguments;
use contract::service::Open;
use contract::settings::{Conflict, Declaration, Values};
use contract::{Head, Protocol};
use kernel::Command;
use kernel::api::coordinator::Coordinator;
use std::fmt;
use std::sync::Arc;

/// One head with its type erased.
#[derive(Clone, Copy)]
pub struct Description {
    pub protocol: &'static Protocol,
    pub coordinators: fn(&Values) -> Vec<Box<dyn Coordinator>>,
    pub conflicts: fn(&Values) -> Vec<Conflict>,
    pub purge: fn() -> Option<Command>,
    pub queue_arguments: fn() -> Option<Arc<dyn QueueArguments>>,
}

impl Description {
    pub const fn of<H: Head>() -> Description {
        Description {
            protocol: H::PROTOCOL,
            coordinators: H::coordinators,
            conflicts: H::conflicts,
            purge: H::purge,
            queue_arguments: H::queue_arguments,
        }
    }
}

/// A part without a protocol, which keeps its state in one coordinator on every shard.
#[derive(Clone, Copy)]
pub struct Service {
    pub coordinator: fn() -> Box<dyn Coordinator>,
    /// The command that makes the coordinator forget a namespace.
    pub purge: fn() -> Command,
    /// The node runs each of these sessions once for every shard that the node owns.
    pub sessions: &'static [Open],
    pub settings: &'static [Declaration],
}

impl Service {
    /// A service without sessions and settings.
    pub const fn of(coordinator: fn() -> Box<dyn Coordinator>, purge: fn() -> Command) -> Service {
        Service { coordinator, purge, sessions: &[], settings: &[] }
    }
}

/// The tables of the protocols and of the services that a node runs.
#[derive(Clone, Copy)]
pub struct Heads(pub &'static [Description], pub &'static [Service]);

impl Heads {
    pub fn protocols(self) -> impl Iterator<Item = &'static Protocol> {
        self.0.iter().map(|head| head.protocol)
    }

    /// Every setting: the node's own, then those of each head and service.
    pub fn settings(self) -> impl Iterator<Item = &'static Declaration> {
        Settings::LIST
            .iter()
            .chain(self.protocols().flat_map(|protocol| protocol.settings))
            .chain(self.service_settings())
    }

    pub fn service_settings(self) -> impl Iterator<Item = &'static Declaration> {
        self.1.iter().flat_map(|service| service.settings)
    }

    pub fn conflicts(self, values: &Values) -> Vec<Conflict> {
        self.0.iter().flat_map(|head| (head.conflicts)(values)).collect()
    }

    /// Makes the coordinators of all heads and services for one shard.
    pub fn coordinators(self, values: &Values) -> Vec<Box<dyn Coordinator>> {
        let services = self.1.iter().map(|service| (service.coordinator)());
        self.0.iter().flat_map(|head| (head.coordinators)(values)).chain(services).collect()
    }

    /// The commands that make all heads and services forget a namespace.
    pub fn purges(self) -> Vec<Command> {
        self.0.iter().filter_map(|head| (head.purge)()).chain(self.1.iter().map(|service| (service.purge)())).collect()
    }
}

impl fmt::Debug for Heads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.protocols().map(|protocol| protocol.name)).finish()
    }
}
