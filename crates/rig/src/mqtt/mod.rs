// SPDX-License-Identifier: Apache-2.0
//! A raw MQTT 3.1.1 client that drives many connections from one thread.
//!
//! Must not know: the head's codec.

pub mod fleet;
pub mod packets;
