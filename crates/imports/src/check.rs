// SPDX-License-Identifier: Apache-2.0
//! The request and the findings of `polylog migrate check`. The file `check.rs` of each source reads that source, and
//! judges by the table of the protocol's head.
//!
//! Invariants: a check sends only requests that change nothing. Whatever it cannot read or judge is a finding with the
//! verdict [`Verdict::Unknown`]. No finding shows the value of an unknown setting, which may be a secret.

pub use crate::logs::Access;

use crate::logs::Choice;
use contract::support::Support;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The kinds of source, spelled as for a link.
pub const KINDS: [&str; 3] = ["kafka", "rabbitmq", "rocketmq"];
const UNREAD: &str = "not read";

/// The source and the part of it to check, as the command's flags give them.
pub struct Request<'a> {
    /// One of [`KINDS`].
    pub kind: &'a str,
    pub addresses: &'a [String],
    /// Kafka's SASL mechanism.
    pub mechanism: Option<&'a str>,
    /// RabbitMQ's vhost. `None` means all vhosts.
    pub namespace: Option<&'a str>,
    /// Patterns, as for a link. Without a pattern that selects names, `*` applies.
    pub topics: &'a [String],
    pub groups: &'a [String],
}

/// The gravest verdict comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Polylog would refuse the object or the setting.
    Refused,
    /// The source has not told, or the table lacks the setting.
    Unknown,
    /// The operator has to set or do something here, or the behaviour differs.
    Differs,
    /// The setting changes nothing here, and no application can tell.
    Harmless,
    /// The setting has its effect here.
    Acts,
}

/// The part of a finding that several objects can share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Finding {
    pub verdict: Verdict,
    /// A noun such as `topic`.
    pub kind: &'static str,
    /// The name of a setting, or of another aspect of the object.
    pub setting: String,
    pub reason: String,
}

/// One object that has a finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Object {
    pub name: String,
    pub value: Option<String>,
}

#[derive(Debug)]
pub struct Report {
    pub findings: BTreeMap<Finding, Vec<Object>>,
    /// The number of objects that the check has looked at, by kind.
    pub checked: BTreeMap<&'static str, u64>,
    /// The parts of such a source that no check looks at.
    pub not_checked: &'static str,
}

/// Adds the findings about one object to a report.
pub(crate) struct Judged<'a> {
    report: &'a mut Report,
    kind: &'static str,
    name: &'a str,
}

impl Request<'_> {
    /// # Errors
    /// The rule that the flags break. No rule repeats an address, because a URL may hold a password.
    pub fn validate(&self) -> Result<(), &'static str> {
        let is_rabbitmq = self.kind == "rabbitmq";
        let is_url = |address: &String| address.contains(['/', '@']) || !address.contains(':');
        let rules = [
            (self.addresses.iter().any(is_url), "--from is HOST:PORT, and no URL"),
            (is_rabbitmq && self.addresses.len() > 1, "--from is one address of RabbitMQ's management API"),
            (is_rabbitmq && self.topics.len() + self.groups.len() > 0, "RabbitMQ has no --topic or --group"),
            (!is_rabbitmq && self.namespace.is_some(), "only RabbitMQ has a --remote-namespace"),
            (self.kind != "kafka" && self.mechanism.is_some(), "only Kafka has --sasl"),
        ];
        rules.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, rule)| Err(rule))
    }

    /// Blocks until the source is read. `get` returns the JSON of a path at the source's HTTP API, or a sentence.
    ///
    /// # Errors
    /// The source cannot be reached, refuses the login, or does not even list its brokers or topics.
    pub fn run(&self, access: Access, get: impl Fn(&str) -> Result<Value, String>) -> Result<Report, String> {
        let patterns = |given: &[String]| {
            let mut patterns = given.to_vec();
            // Patterns that only leave names out would select nothing, and an empty check would pass.
            if patterns.iter().all(|pattern| pattern.starts_with('!')) {
                patterns.push("*".to_owned());
            }
            patterns
        };
        let choice = Choice { topics: patterns(self.topics), groups: patterns(self.groups) };
        match self.kind {
            "kafka" => crate::kafka::check::run(access, self.mechanism, &choice),
            "rabbitmq" => crate::rabbitmq::check::run(get, self.namespace),
            "rocketmq" => crate::rocketmq::check::run(access, &choice),
            other => Err(format!("no check exists for {other}")),
        }
    }
}

impl Report {
    pub(crate) fn new(not_checked: &'static str) -> Report {
        Report { findings: BTreeMap::new(), checked: BTreeMap::new(), not_checked }
    }

    /// True if nothing is refused or unknown.
    pub fn passes(&self) -> bool {
        self.findings.keys().all(|finding| finding.verdict > Verdict::Unknown)
    }

    /// Counts an object as checked.
    pub(crate) fn object<'a>(&'a mut self, kind: &'static str, name: &'a str) -> Judged<'a> {
        *self.checked.entry(kind).or_default() += 1;
        Judged { report: self, kind, name }
    }

    /// Records that the source has not shown an object, or a list of objects.
    pub(crate) fn unread(&mut self, kind: &'static str, name: &str, reason: impl ToString) {
        Judged { report: self, kind, name }.add(Verdict::Unknown, UNREAD, None, reason);
    }

    pub(crate) fn has_unread(&self, kind: &str) -> bool {
        self.findings.keys().any(|finding| finding.kind == kind && finding.setting == UNREAD)
    }
}

impl Judged<'_> {
    pub fn add(&mut self, verdict: Verdict, setting: &str, value: Option<&str>, reason: impl ToString) {
        let finding = Finding { verdict, kind: self.kind, setting: setting.to_owned(), reason: reason.to_string() };
        let object = Object { name: self.name.to_owned(), value: value.map(str::to_owned) };
        self.report.findings.entry(finding).or_default().push(object);
    }

    /// Adds the answer of a table for a setting that does not have its default. `None` if the table lacks the setting.
    pub fn add_support(&mut self, setting: &str, value: Option<&str>, support: Option<Support>) {
        match support {
            Some(Support::Implemented(effect)) => self.add(Verdict::Acts, setting, value, effect),
            Some(Support::Harmless(reason)) => self.add(Verdict::Harmless, setting, value, reason),
            Some(Support::Refused(reason)) => self.add(Verdict::Refused, setting, value, reason),
            None => {
                let reason = "Polylog does not know this setting, which may belong to a plugin or to another version.";
                self.add(Verdict::Unknown, setting, None, reason);
            }
        }
    }
}
