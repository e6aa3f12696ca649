// SPDX-License-Identifier: Apache-2.0
//! Single HTTP requests to the broker, as the user guest.
//!
//! Must not know: the purpose of a request.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Encodes the head of a request such as `PUT /v1/users/ann`.
pub fn head(request: &str, body_bytes: usize) -> String {
    let login = model::base64::write(b"guest:guest");
    format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Basic {login}\r\n\
         Content-Type: application/json\r\nContent-Length: {body_bytes}\r\n\r\n"
    )
}

/// Sends one request.
///
/// # Errors
/// The connection failed, or the status is not a success.
pub fn call(address: Option<SocketAddr>, request: &str, body: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&address.ok_or(io::ErrorKind::NotConnected)?, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all((head(request, body.len()) + body).as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    if answer.starts_with("HTTP/1.1 2") { Ok(()) } else { Err(io::Error::other(format!("{request}: {answer}"))) }
}

/// Creates a user with every permission in the default vhost. The password equals the name.
pub fn add_user(address: Option<SocketAddr>, name: &str) -> io::Result<()> {
    call(address, &format!("PUT /v1/users/{name}"), &format!(r#"{{"password":"{name}"}}"#))?;
    call(address, &format!("PUT /v1/permissions/{name}"), r#"{"configure":".*","write":".*","read":".*"}"#)
}
