// SPDX-License-Identifier: Apache-2.0
//! Keeps simulated crates deterministic: their code may not use clocks, threads, sockets, files or randomness. Each
//! also needs a `clippy.toml` that says so.

use super::source::{code_only, find_word, without_tests};
use super::{Findings, Text};

/// Folders that are fenced. The last two stand for every head and every service.
const FENCED: &[&str] =
    &["crates/model/", "crates/kernel/", "crates/cluster/", "crates/contract/", "crates/head-", "crates/service-"];

/// Forbidden names and their replacements.
const FORBIDDEN: &[(&str, &str)] = &[
    ("std::time", "time is an argument: `now: model::Now`, durations are integers with their unit in the name"),
    ("std::thread", "machines never spawn: return `Effect::Work` and let the driver run it"),
    ("std::net", "bytes come in through `handle_input` and go out through `poll_output`"),
    ("std::fs", "request storage operations through `model::storage`"),
    ("std::env", "settings are arguments"),
    ("std::process", "return an error or an effect and let the driver decide"),
    ("Instant::now", "time is an argument: `now: model::Now`"),
    ("SystemTime", "time is an argument: `now: model::Now`"),
    ("rand", "random bits are arguments (`seed`)"),
    ("tokio", "state machines must not depend on a runtime"),
    ("RandomState", "BTreeMap, or hashbrown with a fixed foldhash seed"),
];

/// Required entries of each `clippy.toml`.
const CLIPPY_ENTRIES: &[&str] =
    &["std::time::Instant::now", "std::time::SystemTime::now", "std::thread::spawn", "std::collections::HashMap"];

/// Scans the sources for forbidden names.
pub fn check(texts: &[Text]) -> Findings {
    let mut findings = Vec::new();
    for text in texts.iter().filter(|text| fenced_source(&text.path)) {
        let code = without_tests(&code_only(&text.text));
        for (word, instead) in FORBIDDEN {
            if let Some(at) = find_word(&code, word) {
                let line = 1 + code[..at].matches('\n').count();
                findings.push(format!("{}:{line}: `{word}`: {instead}", text.path));
            }
        }
    }
    findings
}

/// Checks that each fenced crate's `clippy.toml` has the required entries, each with a reason.
pub fn clippy_files(texts: &[Text]) -> Findings {
    let mut findings = Vec::new();
    let manifests = texts.iter().filter(|text| {
        FENCED.iter().any(|folder| text.path.starts_with(folder))
            && text.path.ends_with("/Cargo.toml")
            && text.path.matches('/').count() == 2
    });
    for manifest in manifests {
        let path = manifest.path.replace("Cargo.toml", "clippy.toml");
        let Some(fence) = texts.iter().find(|text| text.path == path) else {
            findings.push(format!("{path}: missing"));
            continue;
        };
        for entry in CLIPPY_ENTRIES {
            let quoted = format!("\"{entry}\"");
            let reasoned = fence.text.lines().any(|line| line.contains(&quoted) && line.contains("reason = \""));
            if !reasoned {
                findings.push(format!("{path}: no entry for {entry} with its reason"));
            }
        }
    }
    findings
}

fn fenced_source(path: &str) -> bool {
    FENCED.iter().any(|folder| path.starts_with(folder))
        && path.contains("/src/")
        && path.ends_with(".rs")
        && !path.ends_with("/tests.rs")
        && !path.contains("/tests/")
}

#[cfg(test)]
mod tests {
    use super::super::made_up;
    use super::*;

    #[test]
    fn a_clock_in_the_kernel_is_found_with_its_line() {
        let text = made_up(
            "crates/kernel/src/log/mod.rs",
            "//! std::time in prose is fine.\nfn a() {}\nuse std::time::Instant;\n",
        );
        let findings = check(&[text]);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].starts_with("crates/kernel/src/log/mod.rs:3: `std::time`"), "{findings:?}");
    }

    #[test]
    fn tests_and_unfenced_crates_may_use_a_clock() {
        let clock = "fn x() { std::thread::spawn(|| {}); }\n";
        let in_tests = format!("#[cfg(test)]\nmod tests {{ {clock} }}\n");
        assert_eq!(check(&[made_up("crates/node/src/main.rs", clock)]), Findings::new());
        assert_eq!(check(&[made_up("crates/kernel/src/tests.rs", clock)]), Findings::new());
        assert_eq!(check(&[made_up("crates/kernel/src/log/mod.rs", &in_tests)]), Findings::new());
        assert_eq!(check(&[made_up("crates/head-mqtt/src/lib.rs", clock)]).len(), 1);
    }

    #[test]
    fn a_fence_that_lost_an_entry_or_its_reason_is_found() {
        let manifest = || made_up("crates/kernel/Cargo.toml", "");
        assert_eq!(clippy_files(&[manifest()]), ["crates/kernel/clippy.toml: missing"]);
        let lines: Vec<String> =
            CLIPPY_ENTRIES.iter().map(|entry| format!("{{ path = \"{entry}\", reason = \"why\" }},")).collect();
        let whole = made_up("crates/kernel/clippy.toml", &lines.join("\n"));
        assert_eq!(clippy_files(&[manifest(), whole]), Findings::new());
        let bare = made_up("crates/kernel/clippy.toml", &lines.join("\n").replacen("reason", "note", 1));
        assert_eq!(clippy_files(&[manifest(), bare]).len(), 1);
    }
}
