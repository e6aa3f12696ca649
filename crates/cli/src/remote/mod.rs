// SPDX-License-Identifier: Apache-2.0
//! The ways to a broker: `/v1` for administration, Kafka for topics, and AMQP for publishing to queues.

pub mod amqp;
pub mod api;
pub mod clients;
pub mod contexts;
pub mod http;
pub mod kafka;
pub mod mqtt;
pub mod security;

use std::time::Duration;

/// The heading in a command's help under which the flags of this folder appear.
const HEADING: &str = "Connection";

/// Parses a time that is greater than zero, such as `30s`.
pub fn read_timeout(text: &str) -> Result<Duration, String> {
    match ops::text::moment::read_duration_ms(text)? {
        0 => Err("must be greater than 0".to_owned()),
        ms => Ok(Duration::from_millis(ms.unsigned_abs())),
    }
}
