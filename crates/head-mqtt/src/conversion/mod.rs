// SPDX-License-Identifier: Apache-2.0
//! The two ways between MQTT and the topics of log clients: a recording, and a topic of commands.
//!
//! Each way is one converting binding, so the kernel routes, stores, authorizes and deletes it like any binding.
//! Both ways use the same text headers, and a recorded message is therefore a valid command.
//!
//! ```text
//! way         source         binding key   destination    stored options
//! recording   the exchange   the filter    the log        1 | the choice of the key, as text
//! commands    the topic      `#`           the exchange   2 | the filter of the permitted names
//! ```
//! Must not know: sessions, or where retained messages are kept.

pub(crate) mod commands;
pub(crate) mod recording;

pub use commands::CommandTopic;
pub use recording::{RecordKey, Recording};

use crate::topic;
use kernel::routing::Arguments;

/// The coordinator that converts, for [`kernel::api::query::QueueQuery::Conversions`].
pub const CONVERTER: u8 = crate::coordinator::WHICH;

/// Only the broker writes headers with this prefix into a recording, and commands never pass them on.
const PREFIX: &str = "mqtt-";
pub const TOPIC: &str = "mqtt-topic";
const CLIENT_ID: &str = "mqtt-client-id";
const USER: &str = "mqtt-user";
const QOS: &str = "mqtt-qos";
const RETAIN: &str = "mqtt-retain";
const EXPIRY: &str = "mqtt-expiry";

/// Keeps the list of a vhost's recordings within about a megabyte.
const FILTER_BYTES_MAX: usize = 1_024;

const RECORDING: u8 = 1;
const COMMANDS: u8 = 2;

/// The stored options of a binding.
pub(crate) enum Options<'a> {
    Recording(RecordKey),
    Commands { filter: &'a str },
}

impl Options<'_> {
    pub(crate) fn decode(stored: &[u8]) -> Option<Options<'_>> {
        let (kind, text) = stored.split_first()?;
        match (*kind, str::from_utf8(text).ok()?) {
            (RECORDING, key) => key.parse().ok().map(Options::Recording),
            (COMMANDS, filter) => Some(Options::Commands { filter }),
            _ => None,
        }
    }

    fn arguments(&self) -> Arguments {
        let stored = match self {
            Options::Recording(key) => [&[RECORDING], key.to_string().as_bytes()].concat(),
            Options::Commands { filter } => [&[COMMANDS], filter.as_bytes()].concat(),
        };
        Arguments { stored: stored.into(), converter: Some(CONVERTER), ..Arguments::default() }
    }
}

/// Some readers ignore the case of header names.
fn is_reserved(header: &[u8]) -> bool {
    header.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX.as_bytes()))
}

fn check_filter(filter: &str) -> Result<(), String> {
    if !topic::is_filter(filter) || filter.contains('\0') {
        return Err(format!("{filter:?} is no MQTT filter: + stands for one whole level, and # for all last levels"));
    }
    if filter.len() > FILTER_BYTES_MAX {
        return Err(format!("the filter has more than {FILTER_BYTES_MAX} bytes"));
    }
    if topic::shared(filter).is_some() || filter.starts_with("$delayed/") {
        return Err("no message keeps the prefix $share, $queue or $delayed: name the levels behind it".to_owned());
    }
    Ok(())
}
