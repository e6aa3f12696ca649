// SPDX-License-Identifier: Apache-2.0
//! Name patterns for permission rules.
//!
//! Owns: the kinds of patterns and their matching.
//! Must not know: what the names refer to.
//!
//! A regular expression matches anywhere in a name unless `^` or `$` anchors it. Matching takes linear time, so
//! backreferences are unsupported. Look-around has its own matcher (`look_around.rs`), except for the frequent
//! `^(?!this)that`. Expressions match bytes, not Unicode characters. The most common expressions bypass the regex
//! engine.

use super::look_around::LookAround;
use regex::bytes::{Regex, RegexBuilder};
use std::fmt;
use std::sync::Arc;

/// Maximum length of an expression.
const EXPRESSION_BYTES_MAX: usize = 4096;
/// Memory limit of one compiled expression.
const COMPILED_BYTES_MAX: usize = 256 * 1024;
/// The same for a filter. A match costs up to the product of this size and the name's length.
const FILTER_BYTES_MAX: usize = 16 * 1024;

/// A set of names.
#[derive(Clone, Default)]
pub enum Pattern {
    Any,
    #[default]
    None,
    /// Names with this beginning. Most permissions have this form, which needs no regex engine.
    Prefix(Arc<str>),
    /// Whole names in which `*` stands for any text.
    Glob(Arc<str>),
    Expression(Arc<Regex>),
    /// Names that match the first expression but not the second.
    Except(Arc<Regex>, Arc<Regex>),
    LookAround(Arc<LookAround>),
}

/// A human-readable reason why a pattern is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatternError(pub String);

impl fmt::Display for PatternError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Pattern {
    /// Parses a regular expression. The empty expression matches no name.
    ///
    /// # Errors
    /// The expression is malformed, unsupported or too large.
    pub fn expression(text: &str) -> Result<Pattern, PatternError> {
        Pattern::within(text, COMPILED_BYTES_MAX)
    }

    /// Like [`Pattern::expression`], for an expression that any user may match against all names.
    ///
    /// # Errors
    /// The expression is malformed, unsupported or too large.
    pub fn filter(text: &str) -> Result<Pattern, PatternError> {
        Pattern::within(text, FILTER_BYTES_MAX)
    }

    pub(super) fn glob(text: &str) -> Pattern {
        if text == "*" { Pattern::Any } else { Pattern::Glob(text.into()) }
    }

    fn within(text: &str, bytes_max: usize) -> Result<Pattern, PatternError> {
        let compiled = |text: &str| compiled(text, bytes_max);
        if !Pattern::is_compiled(text) {
            return Ok(if Pattern::is_any(text) { Pattern::Any } else { Pattern::None });
        }
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(PatternError(format!("the expression exceeds {EXPRESSION_BYTES_MAX} bytes")));
        }
        if let Some(prefix) = literal_prefix(text) {
            return Ok(Pattern::Prefix(prefix.into()));
        }
        if let Some((not, then)) = exception(text)
            && let (Ok(then), Ok(not)) = (compiled(&format!("^(?:{then})")), compiled(&format!("^(?:{not})")))
        {
            return Ok(Pattern::Except(then, not));
        }
        match LookAround::compile(text, bytes_max).map_err(PatternError)? {
            Some(expression) => Ok(Pattern::LookAround(Arc::new(expression))),
            None => compiled(text).map(Pattern::Expression),
        }
    }

    /// True if the expression may need the regex engine.
    pub(super) fn is_compiled(text: &str) -> bool {
        !matches!(text, "" | "^$") && !Pattern::is_any(text)
    }

    /// True for the usual spellings of the expression that matches every name.
    pub(super) fn is_any(text: &str) -> bool {
        matches!(text, ".*" | "^.*$" | "^.*" | ".*$")
    }

    pub fn matches(&self, name: &[u8]) -> bool {
        match self {
            Pattern::Any => true,
            Pattern::None => false,
            Pattern::Prefix(prefix) => name.starts_with(prefix.as_bytes()),
            Pattern::Glob(glob) => str::from_utf8(name).is_ok_and(|name| model::glob::matches(glob, name)),
            Pattern::Expression(regex) => regex.is_match(name),
            Pattern::Except(then, not) => then.is_match(name) && !not.is_match(name),
            Pattern::LookAround(expression) => expression.matches(name),
        }
    }
}

fn compiled(text: &str, bytes_max: usize) -> Result<Arc<Regex>, PatternError> {
    let regex = RegexBuilder::new(text).unicode(false).size_limit(bytes_max).build();
    regex.map(Arc::new).map_err(|error| PatternError(error.to_string()))
}

/// The literal of `^literal` or `^literal.*`.
fn literal_prefix(text: &str) -> Option<String> {
    let body = text.strip_suffix(".*").unwrap_or(text).strip_prefix('^')?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_/:%".contains(&byte);
    body.split(r"\.").flat_map(str::bytes).all(is_plain).then(|| body.replace(r"\.", "."))
}

/// The two parts of `^(?!not)then`.
fn exception(text: &str) -> Option<(&str, &str)> {
    let rest = text.strip_prefix("^(?!")?;
    let (end, _) = outer_letters(rest).find(|(_, letter)| *letter == ')')?;
    let not = &rest[..end];
    let then = &rest[end + 1..];
    // A top-level alternative would escape the `^` anchor.
    outer_letters(then).all(|(_, letter)| letter != '|').then_some((not, then))
}

/// Unescaped characters outside all groups and character classes.
fn outer_letters(text: &str) -> impl Iterator<Item = (usize, char)> {
    let mut depth = 0u32;
    let mut is_escaped = false;
    let mut in_class = false;
    text.char_indices().filter(move |(_, letter)| {
        if std::mem::take(&mut is_escaped) {
            return false;
        }
        match letter {
            '\\' => is_escaped = true,
            ']' => in_class = false,
            '[' => in_class = true,
            _ if in_class => {}
            '(' => depth += 1,
            ')' if depth > 0 => depth -= 1,
            _ => return depth == 0,
        }
        false
    })
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        match (self, other) {
            (Pattern::Any, Pattern::Any) | (Pattern::None, Pattern::None) => true,
            (Pattern::Prefix(one), Pattern::Prefix(other)) | (Pattern::Glob(one), Pattern::Glob(other)) => one == other,
            (Pattern::Expression(one), Pattern::Expression(other)) => one.as_str() == other.as_str(),
            (Pattern::Except(then, not), Pattern::Except(other_then, other_not)) => {
                then.as_str() == other_then.as_str() && not.as_str() == other_not.as_str()
            }
            (Pattern::LookAround(one), Pattern::LookAround(other)) => one.text == other.text,
            _ => false,
        }
    }
}

impl Eq for Pattern {}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pattern::Any => f.write_str("any"),
            Pattern::None => f.write_str("none"),
            Pattern::Prefix(prefix) => write!(f, "prefix {prefix:?}"),
            Pattern::Glob(glob) => write!(f, "glob {glob:?}"),
            Pattern::Expression(regex) => write!(f, "/{}/", regex.as_str()),
            Pattern::Except(then, not) => write!(f, "/{}/ and not /{}/", then.as_str(), not.as_str()),
            Pattern::LookAround(expression) => write!(f, "/{}/", expression.text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_match_anywhere_unless_anchored() {
        let matches = |expression: &str, name: &str| Pattern::expression(expression).unwrap().matches(name.as_bytes());
        for (expression, name, is_match) in [
            ("", "q", false),
            ("^$", "q", false),
            (".*", "q", true),
            (".*", "", true),
            ("mail", "my.mail.in", true),
            ("^mail", "my.mail.in", false),
            ("^(guest-.*)$", "guest-1", true),
            ("^(guest-.*)$", "a guest-1", false),
            (r"^sys\.gen.*", "sys.gen-1", true),
            (r"^sys\.*", "system", true),
            ("^sys.gen", "sysXgen", true),
            ("^(a|b)$", "ab", false),
            ("^sys\\.gen", "sysXgen", false),
            (r"^(?!sys\.).*", "orders", true),
            (r"^(?!sys\.).*", "sys.gen-1", false),
            (r"^(?!(a[)]|b)x)(a|b)", "a)x", false),
            (r"^(?!(a[)]|b)x)(a|b)", "ax", true),
            ("^(?!a)b|c", "ac", true),
            ("^(?!a)(?!b).*", "b", false),
            ("^(?!a)(?!b).*", "c", true),
            ("b(?!a)", "bab", true),
            ("b(?!a)", "baba", false),
            ("^((?!dlq).)*$", "orders", true),
            ("^((?!dlq).)*$", "orders.dlq.1", false),
            ("^(.*(?<![E|e]rror))?$", "job_error", false),
            ("^(.*(?<![E|e]rror))?$", "error_job", true),
            ("^(.*(?<![E|e]rror))?$", "", true),
            (r"^(?=.*\.eu$)(?=.*order)", "new.orders.eu", true),
            (r"^(?=.*\.eu$)(?=.*order)", "new.orders.eu.1", false),
            (r"(?<=^a\b).", "a.", true),
            (r"(?<=^a\b).", "ab", false),
            ("(?i)^job.*(?<!_ERROR)$", "JOB_error", false),
            ("(?i)^job.*(?<!_ERROR)$", "JOB_1", true),
            (r"[](?=]\(?!(?=a)", "=!a", true),
        ] {
            assert_eq!(matches(expression, name), is_match, "{expression:?} {name:?}");
        }
    }

    #[test]
    fn unsupported_and_oversized_expressions_are_rejected() {
        let too_long = "a".repeat(EXPRESSION_BYTES_MAX + 1);
        for expression in [
            "(",
            "(?=a",
            "(?=a(?!b))",
            "a(?i)(?=b)",
            &"(?=a)".repeat(9),
            "(a)\\1",
            "((a{1000}){1000}){1000}",
            &too_long,
        ] {
            assert!(Pattern::expression(expression).is_err(), "{expression:.20}");
        }
    }
}
