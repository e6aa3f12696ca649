// SPDX-License-Identifier: Apache-2.0
//! A node whose SQL worker is a shell script. The script only reports its launch; the test plays the worker's part.

use super::process::{LONG, Node, TestDir, until};
use serde_json::Value;
use sql_api::query::Request;
use sql_api::worker::Launch;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::process::Command;

const SCRIPT: &str = r#"#!/bin/sh
read -r launch
printf '%s %s\n' $$ "$launch" > "$0.new" && mv "$0.new" "$0.launch"
printf '2026-01-01T00:00:00Z  WARN hello\033[2J\n' >&2
read -r never
"#;

pub struct StandIn {
    pub node: Node,
    pub dir: TestDir,
}

impl StandIn {
    /// Starts a node whose worker's program does not exist yet.
    pub fn without_program(env: &[(&str, &str)]) -> StandIn {
        let dir = TestDir::new();
        let program = dir.path().join("worker");
        let own = [
            ("POLYLOG_SQL_ENABLED", "true"),
            ("POLYLOG_SQL_PROGRAM", program.to_str().unwrap()),
            ("POLYLOG_AUTH_FAILURE_DELAY_MS", "0"),
        ];
        StandIn { node: Node::start_with(&dir.data(), &[&own[..], env].concat()), dir }
    }

    /// Another process writes the script. A file that this process holds open during a fork cannot be executed.
    pub fn install(&self) {
        let line = r#"printf %s "$1" > draft && chmod +x draft && mv draft worker"#;
        let status = Command::new("sh").args(["-c", line, "sh", SCRIPT]).current_dir(self.dir.path()).status();
        assert!(status.unwrap().success());
    }

    pub fn start() -> (StandIn, Launch) {
        let stand_in = StandIn::without_program(&[]);
        stand_in.install();
        let (_, launch) = stand_in.next_launch();
        (stand_in, launch)
    }

    /// Waits for the worker's next start, and returns its process id and its first line.
    pub fn next_launch(&self) -> (u32, Launch) {
        let path = self.dir.path().join("worker.launch");
        until(|| path.exists());
        let text = fs::read_to_string(&path).unwrap();
        fs::remove_file(path).unwrap();
        let (pid, launch) = text.split_once(' ').unwrap();
        (pid.parse().unwrap(), serde_json::from_str(launch).unwrap())
    }
}

/// The worker's socket for queries.
pub struct Socket(UnixListener);

impl Socket {
    pub fn bind(launch: &Launch) -> Socket {
        Socket(UnixListener::bind_addr(&SocketAddr::from_abstract_name(&launch.socket).unwrap()).unwrap())
    }

    pub fn accept(&self) -> (Request, UnixStream) {
        let stream = self.0.accept().unwrap().0;
        let mut line = String::new();
        stream.set_read_timeout(Some(LONG)).unwrap();
        BufReader::new(&stream).read_line(&mut line).unwrap();
        (serde_json::from_str(&line).unwrap(), stream)
    }
}

/// Writes the events of a JSON array, one on each line.
pub fn emit(stream: &mut UnixStream, events: &Value) {
    events.as_array().unwrap().iter().for_each(|event| stream.write_all(format!("{event}\n").as_bytes()).unwrap());
}

/// Waits until the node has closed the query's socket.
pub fn await_close(stream: &mut UnixStream) {
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}

/// Sends `VERB path [body]`. `login` is `user:password`, or else a bearer token.
pub fn call(address: impl std::net::ToSocketAddrs, login: &str, request: &str) -> (u16, Value) {
    let mut words = request.splitn(3, ' ');
    let verb = words.next().unwrap();
    let path = words.next().unwrap();
    let body = words.next().unwrap_or("");
    let proof = match login.contains(':') {
        true => format!("Basic {}", model::base64::write(login.as_bytes())),
        false => format!("Bearer {login}"),
    };
    let mut stream = TcpStream::connect(address).unwrap();
    let mut text = String::new();
    stream.set_read_timeout(Some(LONG)).unwrap();
    let head = format!("{verb} {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {proof}\r\nConnection: close\r\n");
    write!(stream, "{head}Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    stream.read_to_string(&mut text).unwrap();
    (text[9..12].parse().unwrap(), serde_json::from_str(text.split_once("\r\n\r\n").unwrap().1).unwrap_or_default())
}
