// SPDX-License-Identifier: Apache-2.0
//! The administration of the HTTP head: its groups on topics, and the name of its records' protocol.

mod groups;

use crate::host::dialects::Dialect;
use crate::plug::Plug;
use kernel::api::origin::Origin;
use kernel::api::queue::Delivery;
use ops::admin::dialect::{Decoded, MessageDialect};

pub const PLUG: Plug = Plug {
    dialects: |_, _| vec![Dialect::Groups(Box::new(groups::WebGroups)), Dialect::Messages(Box::new(WebRecords))],
    ..Plug::NONE
};

struct WebRecords;

impl MessageDialect for WebRecords {
    fn protocol(&self) -> &'static str {
        head_http::NAME
    }

    fn origin(&self) -> Origin {
        head_http::ORIGIN
    }

    /// The key and the headers are stored as the client wrote them.
    fn decode(&self, _delivery: &Delivery) -> Option<Decoded> {
        Some(Decoded::default())
    }
}
