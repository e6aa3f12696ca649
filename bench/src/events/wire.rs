// SPDX-License-Identifier: Apache-2.0
//! HTTP/1.1 with little work of its own, because the load shares two cores with the broker.
//!
//! Owns: one kept connection, AWS's signature, and an endpoint for webhooks. Must not know: the workloads.

use hmac::{Hmac, KeyInit, Mac};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Connection {
    host: SocketAddr,
    stream: BufReader<TcpStream>,
    call_count: u64,
}

impl Connection {
    pub fn open(host: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(host)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Connection { host, stream: BufReader::new(stream), call_count: 0 })
    }

    /// Sends a `POST`. Each line of `headers` ends with CR LF.
    pub fn send(&mut self, path: &str, headers: &str, body: &str) -> io::Result<()> {
        let host = self.host;
        let bytes = body.len();
        let request = format!("POST {path} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {bytes}\r\n{headers}\r\n{body}");
        self.stream.get_mut().write_all(request.as_bytes())
    }

    /// Returns the body of the next response.
    ///
    /// # Errors
    /// The connection fails, or the status is no success.
    pub fn receive(&mut self) -> io::Result<String> {
        match read_message(&mut self.stream)? {
            (line, body) if line.starts_with("HTTP/1.1 2") => Ok(body),
            (line, body) => Err(io::Error::other(format!("{}: {body}", line.trim_end()))),
        }
    }

    pub fn post(&mut self, path: &str, headers: &str, body: &str) -> io::Result<String> {
        self.send(path, headers, body)?;
        self.receive()
    }

    /// Calls SQS as an SDK does, for a user whose access key has the user's name as its secret.
    pub fn sqs(&mut self, user: &str, operation: &str, input: &Value) -> io::Result<Value> {
        const SIGNED: &str = "amz-sdk-invocation-id;amz-sdk-request;host;x-amz-date;x-amz-target";
        self.call_count += 1;
        let now = chrono::DateTime::from_timestamp_millis(rig::now_ms()).unwrap_or_default();
        let time = now.format("%Y%m%dT%H%M%SZ").to_string();
        let body = input.to_string();
        let id = format!("{}-{}", self.stream.get_ref().local_addr()?.port(), self.call_count);
        let before_host = format!("amz-sdk-invocation-id:{id}\namz-sdk-request:attempt=1\n");
        let after_host = format!("x-amz-date:{time}\nx-amz-target:AmazonSQS.{operation}\n");
        let host = self.host;
        let body_hash = hex(&Sha256::digest(&body));
        let canonical = format!("POST\n/\n\n{before_host}host:{host}\n{after_host}\n{SIGNED}\n{body_hash}");
        let scope = format!("{}/us-east-1/sqs/aws4_request", &time[..8]);
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex(&Sha256::digest(canonical)));
        let signature = hex(&scope.split('/').chain([&*signed]).fold(format!("AWS4{user}").into_bytes(), sign));
        let headers = format!(
            "{before_host}{after_host}content-type:application/x-amz-json-1.0\n\
             authorization:AWS4-HMAC-SHA256 Credential={user}/{scope}, SignedHeaders={SIGNED}, Signature={signature}\n"
        );
        Ok(serde_json::from_str(&self.post("/", &headers.replace('\n', "\r\n"), &body)?)?)
    }
}

/// Opens an endpoint that answers 204, and returns its address and the arrival time of each request.
///
/// The endpoint's threads end with their connections, and the listener ends with the process.
pub fn endpoint() -> io::Result<(SocketAddr, Receiver<Instant>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (sender, arrivals) = channel();
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let sender = sender.clone();
            std::thread::spawn(move || answer_all(stream, &sender));
        }
    });
    Ok((address, arrivals))
}

fn answer_all(stream: TcpStream, arrivals: &Sender<Instant>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        read_message(&mut stream)?;
        arrivals.send(Instant::now()).map_err(io::Error::other)?;
        stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
    }
}

/// Returns the first line and the body. The broker frames every message of these workloads by its length.
fn read_message(stream: &mut BufReader<TcpStream>) -> io::Result<(String, String)> {
    let mut first = String::new();
    let mut line = String::new();
    let mut body = String::new();
    let mut bytes = 0;
    stream.read_line(&mut first)?;
    while line != "\r\n" {
        line.clear();
        if stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(length) = line.strip_prefix("content-length:") {
            bytes = length.trim().parse().map_err(io::Error::other)?;
        }
    }
    stream.take(bytes).read_to_string(&mut body)?;
    Ok((first, body))
}

fn sign(key: Vec<u8>, text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes a key of any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}
