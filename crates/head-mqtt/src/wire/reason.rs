// SPDX-License-Identifier: Apache-2.0
//! Reason codes and reason strings.
//!
//! Source: MQTT 5.0, section 2.4; MQTT 3.1.1, section 3.2.2.3.

use borsh::{BorshDeserialize, BorshSerialize};
/// A reason code of MQTT 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Reason(pub u8);

impl Reason {
    pub const SUCCESS: Reason = Reason(0x00);
    pub const DISCONNECT_WITH_WILL: Reason = Reason(0x04);
    pub const NO_MATCHING_SUBSCRIBERS: Reason = Reason(0x10);
    pub const NO_SUBSCRIPTION_EXISTED: Reason = Reason(0x11);
    pub const CONTINUE_AUTHENTICATION: Reason = Reason(0x18);
    pub const REAUTHENTICATE: Reason = Reason(0x19);
    pub const UNSPECIFIED: Reason = Reason(0x80);
    pub const MALFORMED_PACKET: Reason = Reason(0x81);
    pub const PROTOCOL_ERROR: Reason = Reason(0x82);
    pub const IMPLEMENTATION_SPECIFIC: Reason = Reason(0x83);
    pub const UNSUPPORTED_VERSION: Reason = Reason(0x84);
    pub const CLIENT_ID_NOT_VALID: Reason = Reason(0x85);
    pub const BAD_USER_NAME_OR_PASSWORD: Reason = Reason(0x86);
    pub const NOT_AUTHORIZED: Reason = Reason(0x87);
    pub const SERVER_UNAVAILABLE: Reason = Reason(0x88);
    pub const SERVER_BUSY: Reason = Reason(0x89);
    pub const SERVER_SHUTTING_DOWN: Reason = Reason(0x8b);
    pub const BAD_AUTHENTICATION_METHOD: Reason = Reason(0x8c);
    pub const KEEP_ALIVE_TIMEOUT: Reason = Reason(0x8d);
    pub const SESSION_TAKEN_OVER: Reason = Reason(0x8e);
    pub const TOPIC_FILTER_INVALID: Reason = Reason(0x8f);
    pub const TOPIC_NAME_INVALID: Reason = Reason(0x90);
    pub const PACKET_ID_NOT_FOUND: Reason = Reason(0x92);
    pub const RECEIVE_MAXIMUM_EXCEEDED: Reason = Reason(0x93);
    pub const TOPIC_ALIAS_INVALID: Reason = Reason(0x94);
    pub const PACKET_TOO_LARGE: Reason = Reason(0x95);
    pub const QUOTA_EXCEEDED: Reason = Reason(0x97);
    pub const ADMINISTRATIVE_ACTION: Reason = Reason(0x98);
    pub const MAXIMUM_CONNECT_TIME: Reason = Reason(0xA0);
    pub const PAYLOAD_FORMAT_INVALID: Reason = Reason(0x99);
    pub const USE_ANOTHER_SERVER: Reason = Reason(0x9c);

    pub fn is_failure(self) -> bool {
        self.0 >= 0x80
    }

    pub const fn because(self, text: &'static str) -> Fault {
        Fault { reason: self, text }
    }

    /// The CONNACK return code of MQTT 3. `None` means that the server closes without a CONNACK.
    pub fn return_code(self) -> Option<u8> {
        match self {
            Reason::SUCCESS => Some(0),
            Reason::UNSUPPORTED_VERSION => Some(1),
            Reason::CLIENT_ID_NOT_VALID => Some(2),
            Reason::BAD_USER_NAME_OR_PASSWORD => Some(4),
            Reason::NOT_AUTHORIZED => Some(5),
            Reason::MALFORMED_PACKET | Reason::PROTOCOL_ERROR => None,
            Reason::TOPIC_NAME_INVALID | Reason::PACKET_TOO_LARGE => None,
            _ => Some(3),
        }
    }
}

/// A refusal: the code, and the text for the client and the log. The text never quotes the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub reason: Reason,
    pub text: &'static str,
}

impl Fault {
    pub const fn malformed(text: &'static str) -> Fault {
        Reason::MALFORMED_PACKET.because(text)
    }

    pub const fn protocol(text: &'static str) -> Fault {
        Reason::PROTOCOL_ERROR.because(text)
    }

    /// Fails with this fault unless `holds`.
    pub fn unless(self, holds: bool) -> Result<(), Fault> {
        if holds { Ok(()) } else { Err(self) }
    }
}

impl From<Reason> for Fault {
    /// Adds the general text of a code that came without details.
    fn from(reason: Reason) -> Fault {
        reason.because(match reason {
            Reason::NOT_AUTHORIZED => "the user has no permission for this topic",
            Reason::QUOTA_EXCEEDED => "the broker has reached a limit on memory, storage or subscriptions",
            Reason::SERVER_BUSY => "the broker is overloaded",
            Reason::SERVER_UNAVAILABLE => "a newer connection uses the same client identifier",
            Reason::SESSION_TAKEN_OVER => "another connection took over the session",
            Reason::TOPIC_FILTER_INVALID => "a topic filter is invalid",
            Reason::TOPIC_NAME_INVALID => "a delayed topic has the form $delayed/SECONDS/TOPIC",
            Reason::PACKET_ID_NOT_FOUND => "no publish with this packet identifier is in flight",
            Reason::IMPLEMENTATION_SPECIFIC => "the broker cannot route this message",
            Reason::PAYLOAD_FORMAT_INVALID => "the payload does not fit its schema",
            Reason::ADMINISTRATIVE_ACTION => "an operator ended the session",
            Reason::USE_ANOTHER_SERVER => "another node serves this namespace",
            _ => "the broker's storage refused the request",
        })
    }
}
