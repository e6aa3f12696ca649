// SPDX-License-Identifier: Apache-2.0
//! The administrative half of a head's row in the binary's table.
//!
//! Must not know: which heads exist. `docs/internals/adding-a-protocol.md` explains how to write a plug.

use crate::exporter::Exporter;
use crate::host::dialects::Dialect;
use crate::pages::Pages;
use crate::v1::table::Endpoint;
use axum::Router;
use contract::NodeInfo;
use contract::settings::Values;
use std::net::SocketAddr;
use std::sync::Arc;

/// Everything that one head adds to administration. The node uses a plug even if the head has no listener.
#[derive(Clone, Copy)]
pub struct Plug {
    /// Makes the head's dialects, after recovery.
    pub(crate) dialects: fn(&Values, &NodeInfo) -> Vec<Dialect>,
    /// Further operations below `/v1`, which also appear in the OpenAPI document.
    pub(crate) endpoints: &'static [Endpoint],
    pub(crate) foreign_api: Option<ForeignApi>,
    pub(crate) exporter: Option<MakeExporter>,
}

type MakeExporter = fn(&Values) -> Box<dyn Exporter>;

/// Another product's HTTP API. Its requests pass the server's bounds and `guard.rs`.
#[derive(Clone, Copy)]
pub(crate) struct ForeignApi {
    /// The name in sentences.
    pub title: &'static str,
    /// The head's setting that gives the HTTP server a further address, where that product's tools look.
    pub bind_setting: Option<&'static str>,
    /// Returns the API's paths. Each handler calls [`Pages::log_in`] and [`Pages::turn`] itself.
    pub router: fn(Arc<Pages>) -> Router,
}

impl Plug {
    /// The plug of a head that adds nothing. Its connections, topics and request metrics appear all the same.
    pub const NONE: Plug = Plug { dialects: |_, _| Vec::new(), endpoints: &[], foreign_api: None, exporter: None };

    /// Returns the further HTTP address that the head's settings ask for.
    pub fn http_address(&self, values: &Values) -> Option<SocketAddr> {
        values.get(self.foreign_api?.bind_setting?)
    }
}
