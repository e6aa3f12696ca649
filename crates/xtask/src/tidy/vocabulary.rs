// SPDX-License-Identifier: Apache-2.0
//! Keeps invented words out of the product's identifiers, and keeps the glossary short.
//!
//! Each retired word once named a concept for which Kafka, RabbitMQ or the textbooks have a term. Comments, literals
//! and tests may use such a word in its plain English sense. An outside spelling, such as a field of `/v1`, stays a
//! literal: `#[serde(rename = "holder")]`.

use super::source::{code_only, is_product, without_tests};
use super::{Findings, Text};

/// Words that no identifier of the product may contain, each with the terms to use.
const RETIRED: &[(&str, &str)] = &[
    ("holder", "connection; a lease has a `lease_holder`"),
    ("payer holdings", "account, usage"),
    ("purse funds toll appetite", "budget, reservation, quota, readiness"),
    ("room", "capacity"),
    ("figure", "stats"),
    ("survey surveyed", "query, describe, scan"),
    ("question asker", "request, requester"),
    ("piece", "chunk, page"),
    ("fact", "change, entry, details"),
    ("standing resting follows", "status, suspended, replication"),
    ("routed_topic facet", "exchange, binding table"),
    ("expendable", "best effort"),
    ("owed", "pending"),
    ("parting tenure", "handover state, ownership"),
    ("stranger", "unauthenticated"),
    ("screened sift flaw", "validate, drop invalid, violation"),
    ("trouble fate patience stretch", "error, outcome, timeout, range"),
    ("upkeep steer steering hearing", "maintenance, control, last report"),
    ("wishes habits manner duty", "constraints, client stats, mode, assignment"),
];
/// Words with a proper meaning in the outer crates: a table's cell, a cloud's price, TLS's and AMQP's ticket.
const RETIRED_IN_CORE: &[(&str, &str)] = &[
    ("ticket", "request id"),
    ("cell", "home shard"),
    ("note noted", "key-value pair; as a verb: track, mark"),
    ("act acted", "inline command, inline result"),
    ("price priced", "memory bytes"),
    ("screen", "validate"),
    ("heard", "received, last seen"),
];
/// The crates that define the terms which all other crates use.
const CORE: [&str; 4] = ["crates/kernel/", "crates/contract/", "crates/cluster/", "crates/storage/"];
/// Standard terms that contain a retired word.
const STANDARD: [&str; 8] =
    ["lease_holder", "LeaseHolder", "RefCell", "cell::{Cell", "cell::Cell", "cell::", "Cell<", "Cell::"];

const GLOSSARY: &str = "docs/glossary.md";
const GLOSSARY_TERMS_MAX: usize = 80;

/// Reports each line of product code with a retired word, in the singular or the plural.
pub fn retired_words(texts: &[Text]) -> Findings {
    let mut findings = Vec::new();
    for Text { path, text } in texts.iter().filter(|text| is_product(&text.path)) {
        let is_core = CORE.iter().any(|folder| path.starts_with(folder));
        let code = STANDARD.iter().fold(without_tests(&code_only(text)), |code, term| code.replace(term, " "));
        let code = separate_words(&code);
        for (words, terms) in RETIRED.iter().chain(RETIRED_IN_CORE.iter().filter(|_| is_core)) {
            for word in words.split(' ') {
                for (at, found) in code.match_indices(&format!("_{word}")) {
                    let rest = &code[at + found.len()..];
                    if rest.starts_with('_') || rest.starts_with("s_") {
                        let number = 1 + code[..at].matches('\n').count();
                        findings.push(format!("{path}:{number}: `{word}` is a retired word; say {terms}"));
                    }
                }
            }
        }
    }
    findings
}

/// Reports a glossary with too many terms. Each term is written in bold.
pub fn glossary(texts: &[Text]) -> Findings {
    let Some(page) = texts.iter().find(|text| text.path == GLOSSARY) else {
        return vec![format!("{GLOSSARY}: missing")];
    };
    match page.text.matches("**").count() / 2 {
        ..=GLOSSARY_TERMS_MAX => Findings::new(),
        count => vec![format!("{GLOSSARY}: {count} terms, at most {GLOSSARY_TERMS_MAX}; use a term of the field")],
    }
}

/// Writes code in lower case, with an underscore on both sides of every word: `KvPair;` becomes `_kv_pair_ _`.
fn separate_words(code: &str) -> String {
    let mut words = String::from("_");
    let mut previous = ' ';
    for letter in code.chars() {
        match letter {
            'A'..='Z' if previous.is_ascii_lowercase() => words.extend(['_', letter.to_ascii_lowercase()]),
            'A'..='Z' | 'a'..='z' | '_' => words.push(letter.to_ascii_lowercase()),
            '\n' => words.push_str("_\n_"),
            _ if previous.is_ascii_alphabetic() => words.push_str("_ _"),
            _ => {}
        }
        previous = letter;
    }
    words
}

#[cfg(test)]
mod tests {
    use super::super::made_up;
    use super::*;

    fn count(path: &str, code: &str) -> usize {
        retired_words(&[made_up(path, code)]).len()
    }

    #[test]
    fn a_retired_word_is_found_in_every_spelling_of_an_identifier() {
        for code in ["let holder;", "struct HolderId;", "const HOLDERS_MAX;", "x.has_room()", "DeclareRoutedTopic;"] {
            assert_eq!(count("crates/node/src/a.rs", code), 1, "{code}");
        }
        let findings = retired_words(&[made_up("crates/kernel/src/a.rs", "\nlet ticket;")]);
        assert_eq!(findings, ["crates/kernel/src/a.rs:2: `ticket` is a retired word; say request id"]);
    }

    #[test]
    fn plain_english_and_standard_terms_pass() {
        let code =
            "// no room\nuse std::cell::Cell;\nlet lease_holder: Cell<Factor> = routed.topic(\"holder\", allowed);";
        assert_eq!(count("crates/kernel/src/a.rs", code), 0);
        assert_eq!(count("crates/console/src/a.rs", "let cell;"), 0);
        assert_eq!(count("crates/kernel/src/tests/a.rs", "let holder;"), 0);
    }

    #[test]
    fn the_glossary_has_a_limit() {
        let findings = |count| glossary(&[made_up(GLOSSARY, &"| **term** |\n".repeat(count))]).len();
        assert_eq!([GLOSSARY_TERMS_MAX, GLOSSARY_TERMS_MAX + 1].map(findings), [0, 1]);
    }
}
