// SPDX-License-Identifier: Apache-2.0
//! The table of the services in this binary. A service keeps state for each namespace, and has no client of its own.
//!
//! The node and the offline tools get these coordinators together with those of the heads (`heads.rs`).

use contract::numbers::CoordinatorNumber;
use node::heads::Service;

const _: () = assert!(service_schemas::SCHEMAS == CoordinatorNumber::Schemas as u8);
const _: () = assert!(service_links::requests::LINKS == CoordinatorNumber::Links as u8);
const _: () = assert!(service_sql::SQL_JOBS == CoordinatorNumber::SqlJobs as u8);
const _: () = assert!(service_events::definitions::EVENTS == CoordinatorNumber::Events as u8);

#[rustfmt::skip]
pub const SERVICES: &[Service] = &[
    Service::of(service_schemas::coordinator, service_schemas::purge),
    Service::of(service_links::coordinator, service_links::purge),
    Service::of(service_sql::coordinator, service_sql::purge),
    Service {
        sessions: &[service_events::router::open, service_events::sender::open],
        ..Service::of(service_events::coordinator, service_events::purge)
    },
];
