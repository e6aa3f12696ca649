// SPDX-License-Identifier: Apache-2.0
//! A raw client of the HTTP head, on one lasting connection.

use super::process::{LONG, Node};
use model::base64;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

pub struct WebClient<S = TcpStream> {
    pub stream: BufReader<S>,
    /// Every request has these headers.
    pub headers: BTreeMap<String, String>,
}

#[derive(Debug)]
pub struct Answer {
    /// 0 if the broker has closed the connection.
    pub status: u16,
    headers: BTreeMap<String, String>,
    pub body: String,
}

/// A server-sent event. An event without data only moves the id.
#[derive(Debug, Default)]
pub struct Sent {
    pub kind: String,
    pub id: String,
    pub data: Value,
}

pub fn address(node: &Node) -> SocketAddr {
    node.ready["web"][0]["address"].as_str().unwrap().parse().unwrap()
}

impl WebClient {
    pub fn connect(node: &Node) -> WebClient {
        let stream = TcpStream::connect(address(node)).unwrap();
        stream.set_read_timeout(Some(LONG)).unwrap();
        WebClient::over(stream)
    }

    pub fn log_in(node: &Node, user: &str, password: &str) -> WebClient {
        let pair = base64::write(format!("{user}:{password}").as_bytes());
        WebClient::connect(node).with("Authorization", &format!("Basic {pair}"))
    }
}

impl<S: Read + Write> WebClient<S> {
    pub fn over(stream: S) -> WebClient<S> {
        WebClient { stream: BufReader::new(stream), headers: BTreeMap::new() }.with("Host", "localhost")
    }

    pub fn with(mut self, name: &str, value: &str) -> WebClient<S> {
        self.headers.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Sends `METHOD TARGET [BODY]`.
    pub fn say(&mut self, request: &str) {
        let mut words = request.splitn(3, ' ');
        let method = words.next().unwrap();
        let target = words.next().unwrap();
        let body = words.next().unwrap_or("");
        let headers: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        self.write(&format!("{method} {target} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len()));
    }

    pub fn write(&mut self, text: &str) {
        self.stream.get_mut().write_all(text.as_bytes()).unwrap();
    }

    /// Reads a response, or the head of a stream.
    pub fn hear(&mut self) -> Answer {
        let status = self.line().split(' ').nth(1).map_or(0, |status| status.parse().unwrap());
        let headers = fields(std::iter::repeat_with(|| self.line()));
        let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
        self.stream.read_exact(&mut body).unwrap();
        Answer { status, headers, body: String::from_utf8(body).unwrap() }
    }

    pub fn ask(&mut self, request: &str) -> Answer {
        self.say(request);
        self.hear()
    }

    /// The JSON of a request that must succeed.
    #[track_caller]
    pub fn ok(&mut self, request: &str) -> Value {
        let answer = self.ask(request);
        assert_eq!(answer.outcome(), Ok(()), "{request:.100}");
        answer.body.parse().unwrap_or_default()
    }

    /// The next block of a stream. The id is empty once the broker has closed the connection.
    pub fn block(&mut self) -> Sent {
        // A chunk holds whole lines, and only the lines of its frame end with CR LF.
        let mut fields = fields(std::iter::repeat_with(|| self.line()).filter(|line| !line.ends_with("\r\n")));
        let data = fields.get("data").map_or(Value::Null, |data| data.parse().unwrap());
        Sent { kind: fields.remove("event").unwrap_or_default(), id: fields.remove("id").unwrap_or_default(), data }
    }

    /// The next event that has data.
    pub fn event(&mut self) -> Sent {
        std::iter::repeat_with(|| self.block()).find(|sent| sent.id.is_empty() || !sent.data.is_null()).unwrap()
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.stream.read_line(&mut line).unwrap();
        line
    }
}

/// Reads up to the first line without a colon.
fn fields(lines: impl Iterator<Item = String>) -> BTreeMap<String, String> {
    let field = |line: String| line.split_once(':').map(|(name, value)| (name.to_owned(), value.trim().to_owned()));
    lines.map_while(field).collect()
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// `Err` holds the status and the body of a refusal.
    pub fn outcome(&self) -> Result<(), String> {
        if (200..300).contains(&self.status) { Ok(()) } else { Err(format!("{} {}", self.status, self.body)) }
    }

    /// The status and the word in `error`, such as `404 not_found`.
    pub fn error(&self) -> String {
        let body: Value = self.body.parse().unwrap_or_default();
        format!("{} {}", self.status, body["error"].as_str().unwrap_or_default())
    }
}
