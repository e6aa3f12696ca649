// SPDX-License-Identifier: Apache-2.0
//! The `web.*` settings.

use contract::settings::{DAY, KIB, Kind, MIB, NEW_CONNECTIONS, OWN_ADDRESS, SECOND, Values};
use core::net::SocketAddr;

contract::declare_settings! {
    pub struct Settings;

    #[scope(Local, OWN_ADDRESS)]
    bind: Option<SocketAddr> = "web.bind", Kind::AddressOrOff, "127.0.0.1:7080", Some(("web", "ADDR")),
        "Address for messages over HTTP and SQS, or off. If unset and the default port is taken, the node starts \
         without this listener.";
    #[scope(Live, NEW_CONNECTIONS)]
    origins: String = "web.origins", Kind::Text, "", None,
        "Origins of the web pages that may send and receive messages, separated by spaces: https://shop.example.";
    #[scope(Live, NEW_CONNECTIONS)]
    body_bytes_max: u64 = "web.body_bytes_max", Kind::Size { min: KIB, max: 15 * MIB }, "4MiB", None,
        "Largest body of a request. A larger request gets the status 413.";
    #[scope(Live, NEW_CONNECTIONS)]
    idle_ms_max: u64 = "web.idle_ms_max", Kind::Time { min_ms: SECOND, max_ms: DAY }, "2m", None,
        "The broker closes a connection that has had no request for this long.";
    #[scope(Live, NEW_CONNECTIONS)]
    heartbeat_ms: u64 = "web.heartbeat_ms", Kind::Time { min_ms: 100, max_ms: 600 * SECOND }, "15s", None,
        "Time between the heartbeats of a stream of events. Each heartbeat also checks the client's credentials again.";
}

impl Default for Settings {
    fn default() -> Settings {
        let defaults = Settings::LIST
            .iter()
            .map(|setting| (setting.name, setting.kind.read(setting.default).expect("a declared default is valid")));
        Settings::from_values(&Values(defaults.collect()))
    }
}
