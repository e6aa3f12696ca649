// SPDX-License-Identifier: Apache-2.0
//! Just enough HTTP to stand between a node and a store, or in a store's place.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// Amazon S3 repeats the session token in some errors.
pub const ECHOED_TOKEN: &str = "the-session-token";

/// A request or a response. The head ends with its empty line.
pub struct Message {
    pub head: String,
    pub body: Vec<u8>,
}

impl Message {
    pub fn response(status: u16, body: &str) -> Message {
        let len = body.len();
        let head = format!("HTTP/1.1 {status} -\r\nETag: \"1\"\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n");
        Message { head, body: body.into() }
    }

    pub fn error(status: u16, code: &str) -> Message {
        let fields = format!("<Code>{code}</Code><Message>Not today.</Message><Token-0>{ECHOED_TOKEN}</Token-0>");
        Message::response(status, &format!("<Error>{fields}</Error>"))
    }

    pub fn status(&self) -> u16 {
        self.head[9..12].parse().unwrap()
    }

    /// Sends this request on a new connection. The response's body keeps its transfer encoding.
    pub fn send_to(&self, server: SocketAddr) -> Option<Message> {
        let mut stream = TcpStream::connect(server).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(60))).ok()?;
        let head = self.head.replacen("\r\n", "\r\nConnection: close\r\n", 1);
        stream.write_all(&[head.as_bytes(), &self.body].concat()).ok()?;
        read(&stream, u64::MAX).filter(|response| response.head.starts_with("HTTP/"))
    }
}

/// Answers one request on each connection, until the process ends. `None` closes the connection without a response.
pub fn serve(respond: impl Fn(Message) -> Option<Message> + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let respond = Arc::new(respond);
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let respond = respond.clone();
            std::thread::spawn(move || {
                let response = respond(read(&stream, 0)?)?;
                stream.write_all(&[response.head.as_bytes(), &response.body].concat()).ok()
            });
        }
    });
    address
}

fn read(stream: &TcpStream, len_default: u64) -> Option<Message> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    let mut body = Vec::new();
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|count| *count > 0)?;
    }
    let len = head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(len.unwrap_or(len_default)).read_to_end(&mut body).ok()?;
    // A killed node leaves half a put, and a store would lock the key while waiting for the rest.
    (!head.starts_with("PUT") || len == Some(body.len() as u64)).then_some(Message { head, body })
}
