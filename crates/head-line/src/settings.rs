// SPDX-License-Identifier: Apache-2.0
//! The `line.*` settings.

use contract::settings::Kind;

contract::declare_settings! {
    pub struct Settings;

    bind: Option<core::net::SocketAddr> = "line.bind", Kind::AddressOrOff, "off", None,
        "The address for clients of the example protocol.";
    calls_max: u64 = "line.calls_max", Kind::Count { min: 1, max: 1_000 }, "64", None,
        "Open calls of one client. The broker refuses further calls.";
}
