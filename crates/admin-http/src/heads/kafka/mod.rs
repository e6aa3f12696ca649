// SPDX-License-Identifier: Apache-2.0
//! Kafka's administration: the dialect of topics and consumer groups, and the metrics of those groups.

pub(super) mod definitions;
mod dialect;
pub(super) mod exporter_names;
mod letters;
pub(super) mod metrics;
mod share;

use crate::host::dialects::Dialect;
use crate::plug::Plug;
use dialect::KafkaDialect;

pub const PLUG: Plug = Plug {
    dialects: |_, node| {
        let dialect = KafkaDialect { node_id: node.node_id, has_bucket: node.has_bucket };
        vec![Dialect::Logs(Box::new(dialect))]
    },
    exporter: Some(|_| Box::new(metrics::KafkaExporter)),
    ..Plug::NONE
};
