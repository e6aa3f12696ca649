// SPDX-License-Identifier: Apache-2.0
//! Bounds the two lists that every reader of the kernel meets first: its modules, and the methods of `Coordinator`.
//!
//! Each feature is tempted to add one entry to both. They once grew to 61 modules and 49 methods that way.

use super::source::{code_only, without_tests};
use super::{Findings, Text};

const ROOT: &str = "crates/kernel/src/lib.rs";
const MODULES_MAX: usize = 18;
const COORDINATOR: &str = "crates/kernel/src/api/coordinator.rs";
const METHODS_MAX: usize = 20;

/// Reports a list that is too long, and a list that has moved away and can no longer be counted.
pub fn check(texts: &[Text]) -> Findings {
    let code_of = |path| {
        let file = texts.iter().find(|text| text.path == path);
        file.map(|file| without_tests(&code_only(&file.text))).unwrap_or_default()
    };
    let count = |code: &str, keyword| code.split_whitespace().filter(|word| *word == keyword).count();
    let mut findings = Vec::new();

    let modules = count(&code_of(ROOT), "mod");
    if !(1..=MODULES_MAX).contains(&modules) {
        findings.push(format!("{ROOT}: {modules} top-level modules, and 1 to {MODULES_MAX} are allowed"));
    }

    let code = code_of(COORDINATOR);
    let body = code.split_once("pub trait Coordinator:").and_then(|(_, rest)| rest.split_once("\n}"));
    let methods = body.map_or(0, |(body, _)| count(body, "fn"));
    if !(1..=METHODS_MAX).contains(&methods) {
        findings
            .push(format!("{COORDINATOR}: `Coordinator` has {methods} methods, and 1 to {METHODS_MAX} are allowed"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::made_up;
    use super::*;

    #[test]
    fn one_module_or_method_too_many_is_found() {
        let count = |modules, methods| {
            let root = "pub mod a;\n".repeat(modules) + "#[cfg(test)]\nmod tests;\n";
            let coordinator =
                format!("pub trait Coordinator: B {{\n{}}}\nfn c() {{}}", "  fn a() {}\n".repeat(methods));
            check(&[made_up(ROOT, &root), made_up(COORDINATOR, &coordinator)]).len()
        };
        assert_eq!(count(MODULES_MAX, METHODS_MAX), 0);
        assert_eq!(count(MODULES_MAX + 1, METHODS_MAX), 1);
        assert_eq!(count(MODULES_MAX, METHODS_MAX + 1), 1);
        assert_eq!(check(&[]).len(), 2);
    }
}
