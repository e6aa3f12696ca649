// SPDX-License-Identifier: Apache-2.0
//! A minimal HTTP client for the administration commands.
//!
//! Owns: one connection per request, and parsing of plain and chunked responses.
//! Must not know: endpoints.
//! Bounds: `ANSWER_BYTES_MAX`, and the caller's timeout for each read and write.

use super::credentials::Credentials;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

const ANSWER_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// An HTTP status and body.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub body: Vec<u8>,
}

/// Sends one request to `server` (`host:port`).
///
/// # Errors
/// The server is unreachable, or its response is not HTTP.
pub fn ask(
    server: &str,
    login: &Credentials,
    time_limit: Duration,
    (method, path): (&str, &str),
    body: Option<&[u8]>,
) -> io::Result<Answer> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name did not resolve");
    for address in server.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, time_limit) {
            Ok(stream) => return talk(stream, (server, login, time_limit), (method, path), body),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn talk(
    mut stream: TcpStream,
    (server, login, time_limit): (&str, &Credentials, Duration),
    (method, path): (&str, &str),
    body: Option<&[u8]>,
) -> io::Result<Answer> {
    stream.set_read_timeout(Some(time_limit))?;
    stream.set_write_timeout(Some(time_limit))?;
    let body = body.unwrap_or_default();
    let (credentials, length) = (login.authorization(), body.len());
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {server}\r\nAuthorization: {credentials}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
    )?;
    stream.write_all(body)?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    read(&answer).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the response is not valid HTTP"))
}

fn read(answer: &[u8]) -> Option<Answer> {
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
    let (head, rest) = (std::str::from_utf8(&answer[..end]).ok()?, &answer[end + 4..]);
    let status = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    let in_pieces = head.lines().any(|line| line.eq_ignore_ascii_case("transfer-encoding: chunked"));
    let body = if in_pieces { joined(rest)? } else { rest.to_vec() };
    Some(Answer { status, body })
}

/// Decodes a chunked body.
fn joined(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let end = rest.windows(2).position(|bytes| bytes == b"\r\n")?;
        let size = std::str::from_utf8(&rest[..end]).ok()?.split(';').next()?;
        let size = usize::from_str_radix(size.trim(), 16).ok()?;
        rest = &rest[end + 2..];
        if size == 0 {
            return Some(body);
        }
        body.extend_from_slice(rest.get(..size)?);
        rest = rest.get(size.checked_add(2)?..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_and_chunked_responses_are_parsed() {
        let answer = |status, body: &[u8]| Some(Answer { status, body: body.to_vec() });
        assert_eq!(read(b"HTTP/1.1 204 No Content\r\n\r\n"), answer(204, b""));
        assert_eq!(read(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]"), answer(200, b"[]"));
        let pieces = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: \
            chunked\r\n\r\n3\r\n[1,\r\nA;x=y\r\n2222222222\r\n1\r\n]\r\n0\r\n\r\n";
        assert_eq!(read(pieces), answer(200, b"[1,2222222222]"));
        for wrong in [&b""[..], b"SSH-2.0\r\n\r\n", b"HTTP/1.1\r\n\r\n", &pieces[..60]] {
            assert_eq!(read(wrong), None);
        }
    }
}
