// SPDX-License-Identifier: Apache-2.0
//! Writes responses. Invariant: no value of a header can end its line.

use super::head::ResponseMode;
use crate::message::Response;
use bytes::Bytes;
use chrono::DateTime;
use std::fmt::Write;

/// The interim response for a client that sent `Expect: 100-continue`.
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
/// A body up to this size joins its head in one chunk.
const COPIED_BYTES_MAX: usize = 2048;

/// The framing of a streamed body. Without chunks, Python's `requests` holds an event back until its buffer is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Coding {
    /// The body ends with the connection, because HTTP/1.0 has no chunks.
    #[default]
    Plain,
    Chunked,
}

impl Coding {
    pub fn of(mode: ResponseMode) -> Coding {
        if mode.is_http_1_0 { Coding::Plain } else { Coding::Chunked }
    }

    /// Frames one chunk of the body. An empty chunk ends the body.
    pub fn frame(self, chunk: Bytes) -> Bytes {
        match self {
            Coding::Plain => chunk,
            Coding::Chunked => [format!("{:x}\r\n", chunk.len()).as_bytes(), &chunk[..], b"\r\n"].concat().into(),
        }
    }
}

/// Passes the response to `put` in one or two chunks.
pub fn write_response(response: Response, mode: ResponseMode, now_ms: u64, mut put: impl FnMut(Bytes)) {
    let mut head = head(&response, mode, now_ms);
    if response.status != 204 {
        // Writing to a string cannot fail.
        let _ = write!(head, "content-length: {}\r\n", response.body.len());
    }
    let mut head = (head + "\r\n").into_bytes();
    let body = if mode.omits_body { Bytes::new() } else { response.body };
    if body.len() <= COPIED_BYTES_MAX {
        head.extend_from_slice(&body);
        return put(head.into());
    }
    put(head.into());
    put(body);
}

/// The head of a streamed response, which is the last one of its connection.
pub fn write_stream_head(response: &Response, coding: Coding, now_ms: u64) -> Bytes {
    let end = match coding {
        Coding::Plain => "\r\n",
        Coding::Chunked => "transfer-encoding: chunked\r\n\r\n",
    };
    (head(response, ResponseMode::default(), now_ms) + end).into()
}

fn head(response: &Response, mode: ResponseMode, now_ms: u64) -> String {
    let status = response.status;
    let date = DateTime::from_timestamp_millis(now_ms as i64).unwrap_or_default();
    let mut head = String::with_capacity(256);
    // Writing to a string cannot fail.
    let _ = write!(head, "HTTP/1.1 {status} {}\r\ndate: {}\r\n", reason(status), date.format("%a, %d %b %Y %T GMT"));
    for (name, value) in &response.headers {
        head.extend([name, ": "]);
        head.extend(value.chars().map(|letter| if letter.is_control() { ' ' } else { letter }));
        head += "\r\n";
    }
    // A browser must never run a message as a page or a script.
    head += "x-content-type-options: nosniff\r\n";
    match (mode.keeps_alive, mode.is_http_1_0) {
        (false, _) => head + "connection: close\r\n",
        (true, true) => head + "connection: keep-alive\r\n",
        (true, false) => head,
    }
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        202 => "Accepted",
        204 => "No Content",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        413 => "Content Too Large",
        415 => "Unsupported Media Type",
        422 => "Unprocessable Content",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        507 => "Insufficient Storage",
        _ => "",
    }
}
