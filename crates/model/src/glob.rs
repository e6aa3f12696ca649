// SPDX-License-Identifier: Apache-2.0
//! Matches a whole text against a pattern in which each `*` stands for any text, including the empty text.
//!
//! Bound: the matcher never backtracks, so the time is linear even for a hostile pattern.

/// True if all of `text` fits `pattern`. Only `*` is special, and nothing escapes a `*`.
pub fn matches(pattern: &str, text: &str) -> bool {
    matches_parts(pattern.split('*'), text)
}

/// Like [`matches()`], for a syntax with escapes. `parts` are the literal texts before, between and after the stars.
pub fn matches_parts<'a>(mut parts: impl DoubleEndedIterator<Item = &'a str>, text: &str) -> bool {
    let Some(first) = parts.next() else { return false };
    let Some(last) = parts.next_back() else { return first == text };
    let Some(middle) = text.strip_prefix(first).and_then(|rest| rest.strip_suffix(last)) else { return false };
    // The first occurrence of a part leaves the most text for the later parts, so no other occurrence needs a try.
    parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_the_whole_name() {
        let fitting = [("*", ""), ("a", "a"), ("a*", "ab"), ("*b", "ab"), ("a*b*c", "abxbc"), ("**", "x")];
        let others = [("a", "ab"), ("a*a", "a"), ("*b*a*", "ab"), ("a.*", "ab")];
        assert!(fitting.iter().all(|(pattern, name)| matches(pattern, name)));
        assert!(!others.iter().any(|(pattern, name)| matches(pattern, name)));
    }

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, name) in [("*", "a"), ("a*", "a"), ("a*c", "abc"), ("*b*d*", "abcde"), ("ab", "ab")] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("a*a", "a"), ("ab", "abc"), ("*d*b*", "abcde"), ("a*", "ba")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn a_star_inside_a_part_is_literal() {
        assert!(matches_parts(["a*", "c"].into_iter(), "a*bc"));
        assert!(!matches_parts(["a*", "c"].into_iter(), "abc"));
    }
}
