// SPDX-License-Identifier: Apache-2.0
//! The name and the settings under which the connections of links appear beside those of clients.

use contract::Protocol;
use contract::settings::{Kind, OWN_ADDRESS};
use kernel::api::origin::Origin;

contract::declare_settings! {
    pub struct Settings;

    #[scope(Local, OWN_ADDRESS)]
    bind: Option<core::net::SocketAddr> = "links.bind", Kind::AddressOrOff, "off", Some(("links", "ADDR")),
        "Address at which other sites dial their mirrors and copies, or off. A site that only dials needs none.";
}

pub const PROTOCOL: &Protocol = &Protocol {
    name: "links",
    title: "Link",
    // A link keeps the origin of each record, so no record has this origin.
    origin: Origin::of_head(service_links::requests::LINKS),
    settings: Settings::LIST,
    is_example: false,
    start_remark: "for other sites",
    try_it: &[],
};
