// SPDX-License-Identifier: Apache-2.0
//! The rows of the matrix for `/v1` and the management API. Each row spells out its request.

use super::{Case, SECRET, check, start};
use crate::support::process::{LONG, Node};
use model::base64;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Sends `VERB path [body]` with the login `user:password`, and returns status and body.
pub fn send(node: &Node, login: &str, request: &str) -> (u16, String) {
    let mut words = request.splitn(3, ' ');
    let verb = words.next().unwrap();
    let path = words.next().unwrap();
    let body = words.next().unwrap_or("");
    let login = base64::write(login.as_bytes());
    let length = body.len();
    let request = format!(
        "{verb} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Basic {login}\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let mut stream = TcpStream::connect(node.http).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    (text[9..12].parse().unwrap(), text.split_once("\r\n\r\n").unwrap().1.to_owned())
}

pub(super) fn attempt(case: &Case<'_>) -> Result<bool, String> {
    let request = case.operation.replace("NAME", case.name).replace("OWN", case.own);
    let (status, body) = send(case.node, &format!("{}:{SECRET}", case.user), &request);
    match status {
        200 if request.contains("?contains=") => Ok(body.contains(case.name)),
        200..300 => Ok(true),
        // An object that a user may not see does not exist for that user.
        403 | 404 => Ok(false),
        // RabbitMQ has one status for a wrong password and for a missing right.
        401 if request.contains(" /api/") && !body.contains("Login failed") => Ok(false),
        _ => Err(format!("{status} {body}")),
    }
}

#[test]
fn every_user_gets_the_verdicts_of_the_table() {
    let (_dir, node) = start();
    check(&node, "http", attempt);
}
