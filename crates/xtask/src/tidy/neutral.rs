// SPDX-License-Identifier: Apache-2.0
//! Code that all protocols share names no protocol. Comments may cite a protocol as a source.
//!
//! - The kernel and the crates below it name none in an identifier or a literal. The rule covers their tests too.
//! - The shared crates above the kernel name none in an identifier. Their messages and their tests may name one.

use super::source::{code_only, without_comments, without_tests};
use super::{Findings, Text};

const NEUTRAL: &[&str] = &["crates/model/", "crates/storage/", "crates/kernel/"];
const SHARED: &[&str] =
    &["crates/contract/src/", "crates/ops/src/", "crates/node/src/", "crates/admin-http/src/", "crates/polylog/src/"];
/// The places in shared crates where heads plug in: the table, each head's folder, and the list of stored numbers.
/// The kinds of links name other brokers, and no head: in their table, and in the two files of their shape.
const PLUGS: &[&str] = &[
    "crates/polylog/src/heads.rs",
    "crates/admin-http/src/heads/",
    "crates/contract/src/numbers.rs",
    "crates/polylog/src/links.rs",
    "crates/ops/src/admin/links/definitions.rs",
    "crates/ops/src/admin/links/shapes.rs",
];
/// The check ignores case and also finds these names inside longer words.
const PROTOCOLS: &[&str] = &["kafka", "amq", "rabbit", "mqtt", "rocket"];

/// Reports each line of neutral or shared code that names a protocol.
pub fn check(texts: &[Text]) -> Findings {
    let mut findings = Vec::new();
    for Text { path, text } in texts.iter().filter(|text| text.path.ends_with(".rs")) {
        let is_in = |places: &[&str]| places.iter().any(|place| path.starts_with(place));
        let (code, advice) = if is_in(NEUTRAL) {
            (without_comments(text), "let the head state a property")
        } else if is_in(SHARED) && !is_in(PLUGS) && !path.ends_with("/tests.rs") {
            (without_tests(&code_only(text)), "let the head's row bring this part")
        } else {
            continue;
        };
        for (number, line) in (1..).zip(code.to_lowercase().lines()) {
            if let Some(name) = PROTOCOLS.iter().find(|name| line.contains(*name)) {
                findings.push(format!("{path}:{number}: `{name}` names a protocol; {advice}"));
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
        assert_eq!(check(&[made_up("crates/cli/src/a.rs", text)]), Findings::new());
    }

    #[test]
    fn shared_code_names_a_protocol_only_in_literals_tests_and_plugs() {
        let text = "let a = \"Kafka\";\n#[cfg(test)]\nmod tests {\n use head_mqtt;\n}\nstruct Pages { rocketmq: u8 }\n";
        let findings = check(&[made_up("crates/admin-http/src/pages.rs", text)]);
        let lines: Vec<_> = findings.iter().filter_map(|finding| finding.split(':').nth(1)).collect();
        assert_eq!(lines, ["6"]);
        assert_eq!(check(&[made_up("crates/admin-http/src/heads/rocketmq/mod.rs", text)]), Findings::new());
    }
}
