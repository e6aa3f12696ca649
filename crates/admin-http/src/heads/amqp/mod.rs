// SPDX-License-Identifier: Apache-2.0
//! AMQP's administration: the dialect of queues, and the management API, definitions and metrics of RabbitMQ.

mod dialect;
mod management;
pub(super) mod metrics;
mod records;

use crate::host::dialects::Dialect;
use crate::metrics::{Form, scrape};
use crate::plug::{ForeignApi, Plug};
use crate::v1::call::ANY_NAMESPACE;
use crate::v1::table::{Endpoint, Text, endpoints};
use dialect::AmqpDialect;
use head_amqp::stored_policies::PolicyCache;
use management::definitions;
use ops::api::shapes::{Document, Imported};
use std::sync::Arc;

pub const PLUG: Plug = Plug {
    dialects: |_, _| vec![queues(), Dialect::Messages(Box::new(records::AmqpRecords))],
    endpoints: ENDPOINTS,
    foreign_api: Some(ForeignApi {
        title: "the RabbitMQ management API",
        bind_setting: Some("amqp.management_bind"),
        router: management::router,
    }),
    exporter: Some(|_| Box::new(metrics::RabbitMqExporter)),
};

const ENDPOINTS: &[Endpoint] = endpoints! { |call|
    /// Like `/metrics`, with `rabbitmq_queue_…` for each queue in place of the sums.
    per_object_metrics: GET "/metrics/per-object", Remote, [] -> Text = Ok(Text(scrape(call, Form::PerObject).await));
    /// Returns only `rabbitmq_detailed_queue_…`, for each queue.
    detailed_metrics: GET "/metrics/detailed", Remote, [] -> Text =
        Ok(Text(scrape(call, Form::Only(metrics::detailed)).await));
    /// Exports the definitions in RabbitMQ's format. The export of one namespace has no users.
    export_definitions: GET "/v1/definitions", Manage, [ANY_NAMESPACE] -> Document =
        definitions::export(call.admin()?, call.any_namespace()).await.map(Document);
    /// Imports definitions in RabbitMQ's format.
    import_definitions: POST "/v1/definitions", Administer, [ANY_NAMESPACE] (document: Document) -> Imported =
        definitions::import(call.admin()?, call.any_namespace(), &document.0).await,
        loss = definitions::loss(call.admin()?, call.any_namespace(), &call.body()?).await;
};

fn queues() -> Dialect {
    let cache = PolicyCache::default();
    Dialect::Queues(Box::new(move |namespace| {
        let policies = cache.of(namespace, |cause| tracing::warn!(cause, "skipping an unreadable policy"));
        Arc::new(AmqpDialect { policies })
    }))
}
