// SPDX-License-Identifier: Apache-2.0
//! Kafka's administration: the dialect of topics and consumer groups, and the metrics of those groups.

pub(super) mod definitions;
mod dialect;
mod letters;
pub(super) mod metrics;
mod share;

use crate::host::dialects::Dialect;
use crate::plug::Plug;
use dialect::KafkaDialect;

pub const PLUG: Plug = Plug {
    dialects: |values, node| {
        let default_partition_count = values.get::<u64>("kafka.default_partitions") as u32;
        vec![Dialect::Logs(Box::new(KafkaDialect { node_id: node.node_id, default_partition_count }))]
    },
    exporter: Some(|_| Box::<metrics::LagExporter>::default()),
    ..Plug::NONE
};
