// SPDX-License-Identifier: Apache-2.0
//! RocketMQ's administration: the dialect of its consumer groups, and the metrics of `rocketmq-exporter`.

pub(super) mod census;
mod count;
pub(super) mod definitions;
mod dialect;
mod letters;
mod records;
mod runner;

use crate::host::dialects::Dialect;
use crate::plug::Plug;
use count::CensusExporter;
use dialect::RocketMqDialect;
use runner::Runner;

pub const PLUG: Plug = Plug {
    dialects: |values, _| {
        vec![
            Dialect::Groups(Box::new(RocketMqDialect::new(Runner::new(values)))),
            Dialect::Messages(Box::new(records::RocketMqRecords)),
        ]
    },
    exporter: Some(|values| Box::new(CensusExporter::new(Runner::new(values)))),
    ..Plug::NONE
};
