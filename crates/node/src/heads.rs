// SPDX-License-Identifier: Apache-2.0
//! The form in which a node receives its protocols. The binary fills the table.
//!
//! Settings, listeners, coordinators, metrics and start lines all derive from that table.

use crate::net::accept::{self, Shared};
use crate::net::listener::Bound;
use crate::settings::Settings;
use contract::settings::{Declaration, Values};
use contract::{Head, Protocol};
use kernel::Command;
use kernel::coordinator::Coordinator;
use std::fmt;
use std::sync::Arc;

/// One head with its type erased. Connections still run on the concrete type, without dynamic dispatch.
#[derive(Clone, Copy)]
pub struct Row {
    pub protocol: &'static Protocol,
    pub coordinators: fn(&Values) -> Vec<Box<dyn Coordinator>>,
    pub purge: fn() -> Option<Command>,
    pub serve: Serve,
}

/// Configures a head and starts to accept clients on its listeners. An error says why a listener is unsuitable.
pub type Serve = fn(&Values, Vec<Bound>, &Arc<Shared>) -> Result<(), String>;

impl Row {
    pub const fn of<H: Head>() -> Row {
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

/// The table of the protocols that a node serves.
#[derive(Clone, Copy)]
pub struct Heads(pub &'static [Row]);

impl Heads {
    pub fn protocols(self) -> impl Iterator<Item = &'static Protocol> {
        self.0.iter().map(|row| row.protocol)
    }

    /// Every setting: the node's own, then those of each head.
    pub fn settings(self) -> impl Iterator<Item = &'static Declaration> {
        Settings::LIST.iter().chain(self.protocols().flat_map(|protocol| protocol.settings))
    }

    /// Makes the coordinators of all heads for one shard.
    pub fn coordinators(self, values: &Values) -> Vec<Box<dyn Coordinator>> {
        self.0.iter().flat_map(|row| (row.coordinators)(values)).collect()
    }

    /// The commands that make all heads forget a namespace.
    pub fn purges(self) -> Vec<Command> {
        self.0.iter().filter_map(|row| (row.purge)()).collect()
    }
}

impl fmt::Debug for Heads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.protocols().map(|protocol| protocol.name)).finish()
    }
}
