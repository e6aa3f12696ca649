// SPDX-License-Identifier: Apache-2.0
//! The `mqtt.*` settings.

use contract::settings::{DAY, GUARDS_ACCESS, KIB, Kind, MIB, NEW_CONNECTIONS, OWN_ADDRESS, SECOND, TIB, Values};
use core::net::SocketAddr;

/// Unreleased QoS 2 publishes of one client. The bound keeps the end of a session within one decision.
pub(crate) const RECEIVED_MAX: u64 = 16_384;

/// The smallest limit of a queue holds two of the largest packets.
pub(crate) const QUEUE_BYTES_MIN: u64 = 16 * MIB;

/// The values of `mqtt.client_ids`.
const FIRST_USER: &str = "first-user";
pub(crate) const USER_NAME: &str = "user-name";
pub(crate) const SHARED: &str = "shared";

contract::declare_settings! {
    pub struct Settings;

    #[scope(Local, OWN_ADDRESS)]
    bind: Option<SocketAddr> = "mqtt.bind", Kind::AddressOrOff, "127.0.0.1:1883", Some(("mqtt", "ADDR")),
        "Address of the first MQTT listener, or off. Every MQTT listener also accepts WebSocket. If unset and the \
         default port is taken, the node starts without MQTT.";
    #[scope(Local, GUARDS_ACCESS)]
    admit_unknown_users: bool = "mqtt.admit_unknown_users", Kind::Switch, "true", None,
        "A login with an unknown user name counts as a login without credentials, as a new device needs.";
    #[scope(Live, NEW_CONNECTIONS)]
    packet_bytes_max: u64 = "mqtt.packet_bytes_max", Kind::Size { min: KIB, max: 7 * MIB }, "2MiB", None,
        "Largest packet that a client may send.";
    #[scope(Live, NEW_CONNECTIONS)]
    receive_max: u64 = "mqtt.receive_max", Kind::Count { min: 1, max: RECEIVED_MAX }, "1024", None,
        "QoS 1 and 2 publishes that a client may have in flight: the server's Receive Maximum.";
    #[scope(Live, NEW_CONNECTIONS)]
    inflight_max: u64 = "mqtt.inflight_max", Kind::Count { min: 1, max: 16_384 }, "1024", None,
        "Unacknowledged messages on the way to one client. An MQTT 5 client can ask for fewer.";
    #[scope(Live, NEW_CONNECTIONS)]
    keep_alive_ms_max: u64 = "mqtt.keep_alive_ms_max", Kind::Time { min_ms: 0, max_ms: 65_535 * SECOND }, "0", None,
        "An MQTT 5 client that asks for a longer keep alive gets this one. Older clients keep their own. 0 = no limit.";
    #[scope(Live, NEW_CONNECTIONS)]
    session_expiry_ms_max: u64 = "mqtt.session_expiry_ms_max", Kind::Time { min_ms: 0, max_ms: 36_500 * DAY }, "0",
        None, "Longest time that a session outlives its connection. 0 = no limit.";
    #[scope(Local, GUARDS_ACCESS)]
    client_ids: String = "mqtt.client_ids", Kind::Choice(&[FIRST_USER, USER_NAME, SHARED]), "first-user", None,
        "Who may use a client id. first-user: only the user of its session. user-name: also, the id must be the \
         user's name, or begin with that name and a slash. shared: any user, who takes the session over.";
    #[scope(Local, "A full queue drops messages, and a starting node fills queues before it knows central values.")]
    queue_messages_max: Option<u64> = "mqtt.queue_messages_max", Kind::CountOrAuto { min: 1_000, max: 1 << 40 }, "auto",
        None, "Messages that wait for one session or shared subscription. auto = one for each 128 bytes of \
               mqtt.queue_bytes_max.";
    #[scope(Local, "A full queue drops messages, and a starting node fills queues before it knows central values.")]
    queue_bytes_max: Option<u64> = "mqtt.queue_bytes_max", Kind::SizeOrAuto { min: QUEUE_BYTES_MIN, max: TIB }, "auto",
        None, "Size of the payloads that wait for one session or shared subscription. A full queue drops its oldest \
               message, but never for QoS 0. auto = a tenth of the disk.";
    #[scope(Local, "Decides which messages a queue drops, even before a starting node knows the central values.")]
    queue_qos0: bool = "mqtt.queue_qos0", Kind::Switch, "false", None,
        "A returning client also gets the messages that the client missed and would get at QoS 0.";
    #[scope(Live, "A lower limit removes no retained message.")]
    retained_bytes_max: u64 = "mqtt.retained_bytes_max", Kind::Size { min: 0, max: TIB }, "256MiB", None,
        "Memory for retained messages. At the limit the broker refuses retained publishes that need more.";
    #[scope(Live, "Acts after the next update. Open connections report their counts at the old interval.")]
    sys_interval_ms: u64 = "mqtt.sys_interval_ms", Kind::Time { min_ms: SECOND, max_ms: DAY }, "10s", None,
        "Time between updates of the $SYS topics.";
}

impl Default for Settings {
    fn default() -> Settings {
        let defaults = Settings::LIST
            .iter()
            .map(|setting| (setting.name, setting.kind.read(setting.default).expect("a declared default is valid")));
        Settings::from_values(&Values(defaults.collect()))
    }
}
