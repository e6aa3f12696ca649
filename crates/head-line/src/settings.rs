// SPDX-License-Identifier: Apache-2.0
//! The `line.*` settings.

use contract::settings::{Kind, OWN_ADDRESS};

contract::declare_settings! {
    pub struct Settings;

    #[scope(Local, OWN_ADDRESS)]
    bind: Option<core::net::SocketAddr> = "line.bind", Kind::AddressOrOff, "off", None,
        "The address for clients of the example protocol.";
    #[scope(Local, "The example protocol takes no central values.")]
    calls_max: u64 = "line.calls_max", Kind::Count { min: 1, max: 1_000 }, "64", None,
        "Open calls of one client. The broker refuses further calls.";
}
