// SPDX-License-Identifier: Apache-2.0
//! Publishes over MQTT 3.1.1 with QoS 0, in a clean session without keep-alive.
//!
//! Must not know: the source of messages. Source: MQTT 3.1.1, sections 2.2, 3.1 to 3.3 and 3.14.

use super::kafka::CLIENT_ID;
use super::security::Credentials;
use crate::outcome::CommandError;
use kafka_client::socket::Socket;
use kafka_client::{ClientError, Tls};
use std::time::{Duration, Instant};

const CONNECT: u8 = 0x10;
const PUBLISH: u8 = 0x30;
const DISCONNECT: u8 = 0xe0;
const CONNACK: u8 = 0x20;
const LEVEL: u8 = 4;
const CLEAN_SESSION: u8 = 0x02;
const USER_AND_PASSWORD: u8 = 0xc0;

pub struct Publisher(Socket);

impl Publisher {
    /// `server` is `host:port`. Without credentials, the listener decides who the client is.
    pub fn connect(
        server: &str,
        tls: Option<&Tls>,
        credentials: Option<Credentials>,
        timeout: Duration,
    ) -> Result<Publisher, CommandError> {
        let (flags, login) = match credentials {
            None => (CLEAN_SESSION, Vec::new()),
            Some(Credentials::Password { user, password }) => {
                (CLEAN_SESSION | USER_AND_PASSWORD, [string(&user)?, string(&password)?].concat())
            }
            Some(Credentials::Token(token)) => {
                (CLEAN_SESSION | USER_AND_PASSWORD, [string("")?, string(&token)?].concat())
            }
        };
        // A second client with the same id would end this session.
        let client_id = string(&format!("{CLIENT_ID}-{}", std::process::id()))?;
        let mut publisher = Publisher(Socket::connect(server, tls, timeout).map_err(of_socket)?);
        publisher.send(CONNECT, &[&string("MQTT")?, &[LEVEL, flags, 0, 0], &client_id, &login])?;
        let mut answer = [0; 4];
        let mut length = 0;
        let deadline = Instant::now() + timeout;
        while length < answer.len() && Instant::now() < deadline {
            let left = deadline.saturating_duration_since(Instant::now());
            length += publisher.0.receive(&mut answer[length..], left).map_err(of_socket)?;
        }
        match (answer, length) {
            ([CONNACK, 2, _, 0], 4) => Ok(publisher),
            ([CONNACK, 2, _, code], 4) => Err(CommandError::failed(format!("{server} refused the login: code {code}"))),
            _ => Err(CommandError::failed(format!("{server} did not answer as an MQTT listener does"))),
        }
    }

    pub fn publish(&mut self, topic: &str, payload: &[u8]) -> Result<(), CommandError> {
        self.send(PUBLISH, &[&string(topic)?, payload])
    }

    /// Says goodbye, so that the broker logs no lost connection.
    pub fn close(&mut self) -> Result<(), CommandError> {
        self.send(DISCONNECT, &[])
    }

    fn send(&mut self, kind: u8, parts: &[&[u8]]) -> Result<(), CommandError> {
        let body = parts.concat();
        let mut head = vec![kind];
        let mut length = body.len();
        while length >= 0x80 {
            head.push(length as u8 | 0x80);
            length >>= 7;
        }
        head.push(length as u8);
        self.0.send(&[[head, body].concat()]).map_err(of_socket)
    }
}

fn string(text: &str) -> Result<Vec<u8>, CommandError> {
    let length = u16::try_from(text.len()).map_err(|_| CommandError::usage("MQTT takes no text over 65,535 bytes"))?;
    Ok([&length.to_be_bytes(), text.as_bytes()].concat())
}

fn of_socket(error: ClientError) -> CommandError {
    CommandError::of_client(error, "the broker's MQTT listener")
}
