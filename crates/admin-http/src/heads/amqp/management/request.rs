// SPDX-License-Identifier: Apache-2.0
//! One request below `/api/`, and the answers that all nouns share. Must not know: any path.

use super::body::Body;
use super::listing::Listing;
use super::rates::{Moment, Rates, StatKind, Subject};
use crate::pages::Pages;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use ops::admin::{Admin, AdminError, ErrorKind, Result, Saved};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

pub struct Request<'a> {
    pub pages: &'a Pages,
    pub rates: &'a Rates,
    pub admin: &'a Admin,
    pub verb: &'a str,
    pub headers: &'a HeaderMap,
    pub listing: Listing,
    pub body: Body<'a>,
    /// The answer has a rate that only a second sample can give.
    pub lacks_sample: AtomicBool,
}

pub type Answer = Result<Response>;

impl Request<'_> {
    /// Lists each figure with its rate, and with its samples if the request names an age.
    pub fn with_rates(&self, subject: Subject, kind: StatKind, counters: &[(&str, u64)]) -> Value {
        let age = self.listing.seconds(if kind == StatKind::Lengths { "lengths_age" } else { "msg_rates_age" });
        let uptime = self.pages.about.started.elapsed();
        let started_at_ms = self.pages.about.started_at_ms;
        let (stats, lacks_sample) =
            self.rates.detailed((subject, kind), counters, Moment { uptime, started_at_ms, age });
        self.lacks_sample.fetch_or(lacks_sample, Ordering::Relaxed);
        stats
    }

    /// The name of the node that serves each vhost. A vhost is missing while no node serves that vhost.
    pub fn homes(&self) -> Result<BTreeMap<String, String>> {
        let name = |id| self.member_name(id);
        Ok(self.admin.namespace_nodes()?.into_iter().filter_map(|(vhost, id)| Some((vhost, name(id?)))).collect())
    }

    pub fn node_name(&self) -> String {
        let peers = self.pages.node.get().and_then(|node| node.peers.get());
        peers.map_or_else(|| self.default_name(), |peers| self.member_name(peers.node_id().0))
    }

    pub fn member_name(&self, id: u32) -> String {
        match self.pages.node.get().and_then(|node| node.peers.get()) {
            Some(_) => format!("polylog-{id}@{}", self.pages.about.cluster_id),
            None => self.default_name(),
        }
    }

    pub fn cluster_name(&self) -> String {
        self.pages.node.get().and_then(|node| crate::about::given_name(node)).unwrap_or_else(|| self.default_name())
    }

    fn default_name(&self) -> String {
        format!("polylog@{}", self.pages.about.cluster_id)
    }
}

pub fn not_found() -> AdminError {
    AdminError::new(ErrorKind::NotFound, "Not Found")
}

/// Refuses a request for something that RabbitMQ has and Polylog lacks. `instead` names the way around.
pub fn lacking(what: &str, instead: &str) -> AdminError {
    AdminError::invalid(format!("Polylog has no {what}: {instead}"))
}

pub fn saved(saved: Saved) -> Response {
    if saved.created { StatusCode::CREATED } else { StatusCode::NO_CONTENT }.into_response()
}

pub fn done((): ()) -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// Joins the fields of two JSON objects.
pub fn merged(mut row: Value, more: Value) -> Value {
    if let (Value::Object(row), Value::Object(more)) = (&mut row, more) {
        row.extend(more);
    }
    row
}
