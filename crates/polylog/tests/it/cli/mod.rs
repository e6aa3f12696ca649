// SPDX-License-Identifier: Apache-2.0
//! Runs the client commands as a script would, and checks their output and exit codes.

mod addresses;
mod contexts;
mod definitions;
mod demo;
mod groups;
mod help;
mod lists;
mod losses;
mod messages;
mod migrate;
mod mqtt_sessions;
mod mqtt_words;
mod queues;
mod records;
mod restore;
mod schemas;
mod sql;
mod status;
mod tls;
mod topics;
mod transactions;
mod users;
mod written;

use crate::support::process::{Node, TestDir, polylog};
use serde_json::Value;
use std::io::Write;
use std::process::{Child, Command, Stdio};

/// A command's exit code and output.
#[derive(Debug, PartialEq, Eq)]
struct CommandOutput {
    code: i32,
    out: String,
    err: String,
}

impl CommandOutput {
    #[track_caller]
    fn ok(self) -> String {
        assert_eq!(self.code, 0, "{}", self.err);
        self.out
    }

    /// Asserts the exit code and a part of the message.
    #[track_caller]
    fn fails(&self, code: i32, part: &str) {
        assert!(self.code == code && self.err.contains(part), "{self:?}");
    }

    fn json(self) -> Value {
        serde_json::from_str(&self.ok()).unwrap()
    }

    /// Parses one JSON object per line.
    fn json_lines(self) -> Vec<Value> {
        self.ok().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

/// A broker and its command line.
struct Cli {
    node: Node,
    dir: TestDir,
}

impl Cli {
    fn new() -> Cli {
        let dir = TestDir::new();
        Cli { node: Node::start(&dir.data()), dir }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = polylog();
        command.args(line.split_whitespace()).env("POLYLOG_SERVER", self.node.kafka.to_string());
        command.env("POLYLOG_API", self.node.http.to_string()).env("POLYLOG_AMQP_SERVER", self.node.amqp().to_string());
        command
    }

    /// Splits `line` at whitespace and runs the command.
    fn run(&self, line: &str) -> CommandOutput {
        self.run_with(line, "")
    }

    fn run_with(&self, line: &str, input: &str) -> CommandOutput {
        finish(self.command(line), input)
    }

    /// Appends arguments that may hold spaces or be empty.
    fn run_names(&self, line: &str, names: &[&str], input: &str) -> CommandOutput {
        let mut command = self.command(line);
        command.args(names);
        finish(command, input)
    }

    /// Sends `VERB path [body]` as `guest`, and expects success.
    #[track_caller]
    fn http(&self, request: &str) -> Value {
        let (status, answer) = crate::support::stand_in::call(self.node.http, "guest:guest", request);
        assert!(status < 300, "{request}: {status} {answer}");
        answer
    }

    /// Lists only the topic names, because ids are random.
    fn topics(&self) -> Vec<String> {
        let list = self.run("topic list --json").json();
        list["topics"].as_array().unwrap().iter().map(|topic| topic["name"].as_str().unwrap().to_owned()).collect()
    }
}

fn finish(mut command: Command, input: &str) -> CommandOutput {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_owned();
    // The command may exit before reading all input.
    let writer = std::thread::spawn(move || stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output().unwrap();
    let _ = writer.join().unwrap();
    CommandOutput {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

fn interrupt(child: &Child) {
    crate::support::process::signal(child.id(), "-INT");
}

fn polylog_with(arguments: &[&str]) -> Command {
    let mut command = polylog();
    command.args(arguments);
    command
}
