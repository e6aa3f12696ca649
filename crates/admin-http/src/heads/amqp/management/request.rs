// SPDX-License-Identifier: Apache-2.0
//! One request below `/api/`, and the answers that all nouns share. Must not know: any path.

use super::body::Body;
use super::listing::Listing;
use super::rates::Rates;
use crate::pages::Pages;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use ops::admin::{Admin, AdminError, ErrorKind, Result, Saved};
use serde_json::Value;

pub struct Request<'a> {
    pub pages: &'a Pages,
    pub rates: &'a Rates,
    pub admin: &'a Admin,
    pub verb: &'a str,
    pub headers: &'a HeaderMap,
    pub listing: Listing,
    pub body: Body<'a>,
}

pub type Answer = Result<Response>;

impl Request<'_> {
    pub fn node_name(&self) -> String {
        let peers = self.pages.node.get().and_then(|node| node.peers.get());
        peers.map_or_else(|| self.cluster_name(), |peers| self.member_name(peers.node_id().0))
    }

    pub fn member_name(&self, id: u32) -> String {
        format!("polylog-{id}@{}", self.pages.about.cluster_id)
    }

    pub fn cluster_name(&self) -> String {
        format!("polylog@{}", self.pages.about.cluster_id)
    }
}

pub fn not_found() -> AdminError {
    AdminError::new(ErrorKind::NotFound, "Not Found")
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
