// SPDX-License-Identifier: Apache-2.0
//! The kernel and the crates below it name no protocol, neither in an identifier nor in a literal.
//!
//! The rule covers tests too. Comments may cite a protocol as a source.

use super::source::without_comments;
use super::{Findings, Text};

const NEUTRAL: &[&str] = &["crates/model/", "crates/storage/", "crates/kernel/"];
/// The check ignores case and also finds these names inside longer words.
const PROTOCOLS: &[&str] = &["kafka", "amq", "rabbit", "mqtt", "rocket"];

/// Reports each line of neutral code that names a protocol.
pub fn check(texts: &[Text]) -> Findings {
    let is_neutral = |path: &str| path.ends_with(".rs") && NEUTRAL.iter().any(|folder| path.starts_with(folder));
    let mut findings = Vec::new();
    for Text { path, text } in texts.iter().filter(|text| is_neutral(&text.path)) {
        for (number, line) in (1..).zip(without_comments(text).to_lowercase().lines()) {
            if let Some(name) = PROTOCOLS.iter().find(|name| line.contains(*name)) {
                findings.push(format!("{path}:{number}: `{name}` names a protocol; let the head state a property"));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::made_up;
    use super::*;

    #[test]
    fn a_protocol_is_found_in_identifiers_and_literals_but_not_in_comments() {
        let text = "// As Kafka does.\nlet a = Origin::RocketMq;\nlet b = \"//amq.default\";\nlet is_mqtts = 1;\n";
        let findings = check(&[made_up("crates/kernel/src/a.rs", text)]);
        let lines: Vec<_> = findings.iter().filter_map(|finding| finding.split(':').nth(1)).collect();
        assert_eq!(lines, ["2", "3", "4"]);
        assert_eq!(check(&[made_up("crates/node/src/a.rs", text)]), Findings::new());
    }
}
