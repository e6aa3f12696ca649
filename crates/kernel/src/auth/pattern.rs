// SPDX-License-Identifier: Apache-2.0
//! Which names a right is about.
//!
//! Owns: the kinds of patterns and how each is matched. Must not know: what the names are of.
//!
//! Expressions are regular ones that may match anywhere in a name (`^` and `$` tie them down). They are matched in time that is linear in the name,
//! so they know no look-around and no references to groups; but `^(?!this)that`, which RabbitMQ's users write to leave out `amq.`, is understood. A letter beyond
//! ASCII is several to them. The commonest are seen for what they are and cost nothing.

use regex::bytes::{Regex, RegexBuilder};
use std::fmt;
use std::sync::Arc;

/// Longest expression.
const EXPRESSION_BYTES_MAX: usize = 4096;
/// What one may take in memory when it is compiled.
const COMPILED_BYTES_MAX: usize = 256 * 1024;

/// See the module.
#[derive(Clone)]
pub enum Pattern {
    Any,
    None,
    /// This name alone.
    Name(Arc<str>),
    /// Names that begin so.
    Prefix(Arc<str>),
    Expression(Arc<Regex>),
    /// What matches the first and not the second.
    Except(Arc<Regex>, Arc<Regex>),
}

/// Why a text is no pattern, for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatternError(pub String);

impl fmt::Display for PatternError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Pattern {
    /// Reads a regular expression. The empty one matches no name.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn expression(text: &str) -> Result<Pattern, PatternError> {
        match text {
            "" | "^$" => return Ok(Pattern::None),
            ".*" | "^.*$" | "^.*" | ".*$" => return Ok(Pattern::Any),
            _ => {}
        }
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(PatternError(format!("an expression has at most {EXPRESSION_BYTES_MAX} bytes")));
        }
        match exception(text) {
            Some((not, then)) => {
                Ok(Pattern::Except(compiled(&format!("^(?:{then})"))?, compiled(&format!("^(?:{not})"))?))
            }
            None => compiled(text).map(Pattern::Expression),
        }
    }

    pub fn matches(&self, name: &[u8]) -> bool {
        match self {
            Pattern::Any => true,
            Pattern::None => false,
            Pattern::Name(only) => only.as_bytes() == name,
            Pattern::Prefix(prefix) => name.starts_with(prefix.as_bytes()),
            Pattern::Expression(regex) => regex.is_match(name),
            Pattern::Except(then, not) => then.is_match(name) && !not.is_match(name),
        }
    }
}

fn compiled(text: &str) -> Result<Arc<Regex>, PatternError> {
    let regex = RegexBuilder::new(text).unicode(false).size_limit(COMPILED_BYTES_MAX).build();
    regex.map(Arc::new).map_err(|error| PatternError(error.to_string()))
}

/// The two parts of `^(?!not)then`.
fn exception(text: &str) -> Option<(&str, &str)> {
    let rest = text.strip_prefix("^(?!")?;
    let (end, _) = outer_letters(rest).find(|(_, letter)| *letter == ')')?;
    let (not, then) = (&rest[..end], &rest[end + 1..]);
    // An alternative would not be tied to the beginning.
    outer_letters(then).all(|(_, letter)| letter != '|').then_some((not, then))
}

/// Letters that stand in no group and no class, and are not escaped.
fn outer_letters(text: &str) -> impl Iterator<Item = (usize, char)> {
    let (mut depth, mut is_escaped, mut in_class) = (0u32, false, false);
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
            (Pattern::Name(one), Pattern::Name(other)) | (Pattern::Prefix(one), Pattern::Prefix(other)) => one == other,
            (Pattern::Expression(one), Pattern::Expression(other)) => one.as_str() == other.as_str(),
            (Pattern::Except(then, not), Pattern::Except(other_then, other_not)) => {
                then.as_str() == other_then.as_str() && not.as_str() == other_not.as_str()
            }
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
            Pattern::Name(name) => write!(f, "={name}"),
            Pattern::Prefix(prefix) => write!(f, "{prefix}…"),
            Pattern::Expression(regex) => write!(f, "/{}/", regex.as_str()),
            Pattern::Except(then, not) => write!(f, "/{}/ and not /{}/", then.as_str(), not.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_match_anywhere_unless_they_are_tied_down() {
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
            ("^(a|b)$", "ab", false),
            ("^sys\\.gen", "sysXgen", false),
            (r"^(?!sys\.).*", "orders", true),
            (r"^(?!sys\.).*", "sys.gen-1", false),
            (r"^(?!(a[)]|b)x)(a|b)", "a)x", false),
            (r"^(?!(a[)]|b)x)(a|b)", "ax", true),
        ] {
            assert_eq!(matches(expression, name), is_match, "{expression:?} {name:?}");
        }
        assert!(Pattern::Prefix("a.".into()).matches(b"a.b") && !Pattern::Prefix("a.".into()).matches(b"ab"));
        assert!(Pattern::Name("a".into()).matches(b"a") && !Pattern::Name("a".into()).matches(b"ab"));
    }

    #[test]
    fn what_cannot_be_matched_in_bounded_time_and_memory_is_refused() {
        let too_long = "a".repeat(EXPRESSION_BYTES_MAX + 1);
        for expression in ["(", "(?=a)", "^(?!a)b|c", "b(?!a)", "(a)\\1", "((a{1000}){1000}){1000}", &too_long] {
            assert!(Pattern::expression(expression).is_err(), "{expression:.20}");
        }
    }
}
