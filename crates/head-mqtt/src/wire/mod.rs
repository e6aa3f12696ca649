// SPDX-License-Identifier: Apache-2.0
//! The codec: decodes a client's packets in place, and encodes the server's packets.
//!
//! Owns: every rule that one packet can break by itself.
//! Must not know: the state of a session.
//! Invariant: decoding allocates nothing.
//! Source: MQTT 3.1.1 and MQTT 5.0 (OASIS), chapters 1.5, 2 and 3.

pub mod decode;
pub mod encode;
mod fields;
pub mod properties;
mod reason;

pub use fields::{Put, Reader, as_text};
pub use properties::Properties;
pub use reason::{Fault, Reason};

/// The protocol level in CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    V31 = 3,
    V311 = 4,
    V5 = 5,
}

/// The quality of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Qos {
    AtMostOnce = 0,
    AtLeastOnce = 1,
    ExactlyOnce = 2,
}

impl Qos {
    /// Reads the two lowest bits.
    pub fn from_bits(bits: u8) -> Result<Qos, Fault> {
        match bits & 3 {
            0 => Ok(Qos::AtMostOnce),
            1 => Ok(Qos::AtLeastOnce),
            2 => Ok(Qos::ExactlyOnce),
            _ => Err(Fault::malformed("QoS 3 does not exist")),
        }
    }
}

/// The packets that answer a PUBLISH, by their first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckKind {
    Puback = 0x40,
    Pubrec = 0x50,
    Pubrel = 0x62,
    Pubcomp = 0x70,
}
