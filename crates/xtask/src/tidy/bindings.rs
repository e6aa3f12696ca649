// SPDX-License-Identifier: Apache-2.0
//! One binding for each `let`: finds `let (a, b) = (x, y);`, in which the reader must match names
//! to values by position.
//!
//! Taking apart a tuple that a function returns is fine, and so is a `let ... else` that tests two values together.

use super::source::code_only;
use super::{Findings, Text};

/// Reports each `let` that builds a tuple only to take it apart.
pub fn check(texts: &[Text]) -> Findings {
    let mut findings = Vec::new();
    for Text { path, text } in texts.iter().filter(|text| text.path.ends_with(".rs")) {
        let code = code_only(text);
        for (at, _) in code.match_indices("let (").filter(|(at, _)| is_packed(&code[at + "let ".len()..])) {
            let number = 1 + code[..at].matches('\n').count();
            findings.push(format!("{path}:{number}: give each binding its own `let` (STYLE.md)"));
        }
    }
    findings
}

/// `statement` begins with the pattern.
fn is_packed(statement: &str) -> bool {
    let Some((_, value)) = after_tuple(statement).and_then(|rest| rest.split_once('=')) else { return false };
    let value = value.trim_start();
    value.starts_with("Default::default();") || after_tuple(value).is_some_and(|rest| rest.starts_with(';'))
}

/// The code behind the tuple with which `code` begins. `None` if it begins with something else.
fn after_tuple(code: &str) -> Option<&str> {
    let inside = code.strip_prefix('(')?;
    let mut depth = 0;
    let mut has_comma = false;
    for (at, letter) in inside.char_indices() {
        match letter {
            ')' if depth == 0 => return has_comma.then(|| &inside[at + 1..]),
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            ',' => has_comma |= depth == 0,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::made_up;
    use super::*;

    #[test]
    fn only_a_tuple_that_is_built_to_be_taken_apart_is_found() {
        let count = |code| check(&[made_up("a.rs", code)]).len();
        let packed =
            ["let (a, mut b) = (1, f(2));", "let (a, b): (u8, _) =\n (1, 2);", "let (a, b) = Default::default();"];
        assert_eq!(packed.map(count), [1; 3]);
        let plain = ["let (a, b) = f(1, 2);", "let (a, b) = (x, y).max(z);", "let (Some(a), Ok(b)) = (x, y) else {};"];
        assert_eq!(plain.map(count), [0; 3]);
    }
}
