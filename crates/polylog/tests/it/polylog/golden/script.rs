// SPDX-License-Identifier: Apache-2.0
//! Plays the scripts that write and read the fixtures. `clients.rs` has the steps.
//!
//! ```text
//! [section]
//! STEP                    the step must succeed
//! STEP => JSON            the answer must match; an indented line continues the previous line
//! await STEP => JSON      repeats the step until the answer matches
//! keep NAME POINTER       later lines get this part of the last answer in place of NAME
//! ```
//! `RUN` is the name of the run, and `LARGE` is a text of 200,000 bytes. An answer may have more fields than the
//! expectation, so a later version can add fields. A text that ends with `*` matches by its beginning.

use super::clients::{Clients, Connections};
use crate::support::process::{LONG, Node};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub struct Player<'a> {
    clients: Clients<'a>,
    words: BTreeMap<String, String>,
}

impl<'a> Player<'a> {
    /// `now_ms` is the time on the node's clock.
    pub fn new(node: &'a Node, now_ms: i64) -> Player<'a> {
        let clients = Clients { node, now_ms, connections: Connections::default() };
        Player { clients, words: BTreeMap::from([("LARGE".to_owned(), "0123456789".repeat(20_000))]) }
    }

    pub fn into_connections(self) -> Connections {
        self.clients.connections
    }

    /// Plays one section, and then fails with all answers that did not match.
    pub fn play(&mut self, script: &str, section: &str, run: &str) {
        let script = script.replace("\n ", " ").replace("RUN", run);
        let lines = script.lines().skip_while(|line| *line != format!("[{section}]")).skip(1);
        let lines = lines.take_while(|line| !line.starts_with('['));
        let mut answer = None;
        let mut mismatches = Vec::new();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if let Some((name, pointer)) = line.strip_prefix("keep ").and_then(|rest| rest.split_once(' ')) {
                let part = answer.as_ref().and_then(|answer: &Value| answer.pointer(pointer)).expect(line);
                self.words.insert(name.to_owned(), part.as_str().map_or_else(|| part.to_string(), str::to_owned));
                continue;
            }
            let (found, is_expected) = self.step(line);
            if !is_expected {
                let shown = found.to_string().replace(&self.words["LARGE"], "LARGE");
                mismatches.push(format!("{line}\n    found {shown}"));
            }
            answer = Some(found);
        }
        assert!(answer.is_some(), "the script lacks [{section}]");
        assert!(mismatches.is_empty(), "[{section}] of the run {run}:\n{}", mismatches.join("\n"));
    }

    fn step(&mut self, line: &str) -> (Value, bool) {
        let full = self.words.iter().fold(line.to_owned(), |line, (name, text)| line.replace(name, text));
        let (step, expected) = match full.split_once(" =>") {
            Some((step, expected)) => (step.trim_end(), Some(serde_json::from_str(expected).expect(line))),
            None => (full.as_str(), None),
        };
        let awaited = step.strip_prefix("await ");
        let began = Instant::now();
        loop {
            let answer = self.clients.perform(awaited.unwrap_or(step));
            let is_expected = match &expected {
                Some(expected) => matches(&answer, expected),
                None => answer.get("error").is_none(),
            };
            if is_expected || awaited.is_none() || began.elapsed() > LONG {
                return (answer, is_expected);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

fn matches(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            expected.iter().all(|(name, part)| matches(found.get(name).unwrap_or(&Value::Null), part))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(found, part)| matches(found, part))
        }
        (Value::String(found), Value::String(expected)) => {
            expected.strip_suffix('*').map_or(found == expected, |beginning| found.starts_with(beginning))
        }
        _ => found == expected,
    }
}
