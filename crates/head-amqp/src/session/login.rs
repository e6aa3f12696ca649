// SPDX-License-Identifier: Apache-2.0
//! Parses SASL responses: PLAIN, AMQPLAIN, ANONYMOUS, and EXTERNAL for clients with a TLS certificate. No mechanism
//! has a challenge, so `connection.secure` is never sent. The driver checks the credentials.
//!
//! PLAIN is `0 | user | 0 | password`. AMQPLAIN, a legacy mechanism and still OpenStack's default, is a field table
//! without its length, holding `LOGIN` and `PASSWORD`.

use crate::errors::Refusal;
use crate::wire::{ShortString, Table, Value};
use bytes::Bytes;
use contract::login::Secret;

/// The mechanisms offered, in order.
pub const MECHANISMS: &str = "PLAIN AMQPLAIN ANONYMOUS";
/// The mechanisms offered to a client with a TLS certificate.
pub const MECHANISMS_WHEN_VOUCHED: &str = "PLAIN AMQPLAIN ANONYMOUS EXTERNAL";

/// The identity that a client claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    pub user: ShortString,
    /// `None` for EXTERNAL and ANONYMOUS: the driver decides by certificate and address.
    pub password: Option<Secret>,
}

/// Parses a SASL response. `vouched` is the user from the client's certificate.
///
/// # Errors
/// The mechanism was not offered, or the response is malformed.
pub fn credentials(
    mechanism: &ShortString,
    response: &Bytes,
    vouched: Option<&ShortString>,
) -> Result<Credentials, Refusal> {
    if let (b"EXTERNAL", Some(user)) = (mechanism.as_bytes(), vouched) {
        return Ok(Credentials { user: user.clone(), password: None });
    }
    let (mechanism, credentials) = match mechanism.as_bytes() {
        b"PLAIN" => ("PLAIN", plain(response)),
        b"AMQPLAIN" => ("AMQPLAIN", amqplain(response)),
        b"ANONYMOUS" => return Ok(Credentials { user: ShortString::default(), password: None }),
        _ => return Err(Refusal::UnknownMechanism { mechanism: mechanism.clone() }),
    };
    credentials.ok_or(Refusal::LoginResponse { mechanism })
}

fn plain(response: &Bytes) -> Option<Credentials> {
    let user_and_password = response.strip_prefix(&[0])?;
    let user_bytes = user_and_password.iter().position(|byte| *byte == 0)?;
    let user = ShortString::new(response.slice(1..=user_bytes))?;
    Some(Credentials { user, password: Some(Secret(response.slice(user_bytes + 2..))) })
}

fn amqplain(response: &Bytes) -> Option<Credentials> {
    let fields = Table::new(response.clone()).ok()?;
    let (Some(Value::String(user)), Some(Value::String(password))) = (fields.get("LOGIN"), fields.get("PASSWORD"))
    else {
        return None;
    };
    Some(Credentials { user: ShortString::new(user)?, password: Some(Secret(password)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::TableWriter;
    use proptest::prelude::*;

    fn read(mechanism: &str, response: &[u8]) -> Option<(String, Bytes)> {
        let read = credentials(&mechanism.into(), &Bytes::copy_from_slice(response), None);
        read.ok().map(|credentials| (credentials.user.to_string(), credentials.password.unwrap().0))
    }

    fn guest(password: &'static str) -> Option<(String, Bytes)> {
        Some(("guest".to_string(), Bytes::from_static(password.as_bytes())))
    }

    #[test]
    fn both_mechanisms_are_read() {
        assert_eq!(read("PLAIN", b"\0guest\0secret"), guest("secret"));
        assert_eq!(read("PLAIN", b"\0guest\0"), guest(""));
        assert_eq!(read("PLAIN", b"\0guest\0a\0b"), guest("a\0b"));
        let fields = TableWriter::new().string("LOGIN", "guest").string("PASSWORD", "secret").table();
        assert_eq!(read("AMQPLAIN", fields.as_bytes()), guest("secret"));
        let fields =
            TableWriter::new().string("PASSWORD", "secret").string("OTHER", "x").string("LOGIN", "guest").table();
        assert_eq!(read("AMQPLAIN", fields.as_bytes()), guest("secret"));
    }

    #[test]
    fn malformed_responses_and_unknown_mechanisms_are_rejected() {
        for response in [&b""[..], b"\0", b"\0guest", b"guest\0secret", b"x\0guest\0secret"] {
            assert_eq!(read("PLAIN", response), None, "{response:?}");
        }
        let fields = TableWriter::new().string("LOGIN", "guest").table();
        assert_eq!(read("AMQPLAIN", fields.as_bytes()), None);
        let fields = TableWriter::new().string("LOGIN", "guest").field("PASSWORD", &Value::I32(5)).table();
        assert_eq!(read("AMQPLAIN", fields.as_bytes()), None);
        for mechanism in ["", "plain", "EXTERNAL", "SCRAM-SHA-256"] {
            assert_eq!(read(mechanism, b"\0guest\0secret"), None, "{mechanism}");
        }
    }

    #[test]
    fn external_needs_only_a_certificate() {
        let ann = ShortString::from("ann");
        let vouched = credentials(&"EXTERNAL".into(), &Bytes::new(), Some(&ann)).unwrap();
        assert_eq!(vouched, Credentials { user: ann, password: None });
    }

    proptest! {
        #[test]
        fn any_response_is_read_or_refused(response in any::<Vec<u8>>()) {
            read("PLAIN", &response);
            read("AMQPLAIN", &response);
        }
    }

    #[test]
    fn a_password_is_not_shown() {
        assert_eq!(format!("{:?}", Secret(Bytes::from_static(b"secret"))), "***");
    }
}
