// SPDX-License-Identifier: Apache-2.0
//! Translates the patterns that Kafka's clients send, which are RE2's, for the regex crate.
//!
//! Both dialects agree but for the text that RE2 reads literally, where the crate has an operator or an error.
//! Unicode classes such as `\pL` stay unsupported, and get the error for an invalid expression.
//! Source: RE2's page "Syntax", and KIP-848.

/// No longer expression compiles, and the search for the end of a class is not linear.
const PATTERN_BYTES_MAX: usize = 4096;

/// Returns an equivalent expression, at most twice as long. An invalid `pattern` stays invalid.
pub fn translate(pattern: &str) -> String {
    if pattern.len() > PATTERN_BYTES_MAX {
        return pattern.to_owned();
    }
    let mut out = String::with_capacity(pattern.len());
    let mut rest = pattern;
    // The position in `out` of the first member of the open character class.
    let mut class_start = None;
    while let Some(letter) = rest.chars().next() {
        let mut length = letter.len_utf8();
        let is_in_class = class_start.is_some();
        match letter {
            '\\' if !is_in_class && rest.starts_with(r"\Q") => {
                let (quoted, after) = rest[2..].split_once(r"\E").unwrap_or((&rest[2..], ""));
                quoted.chars().for_each(|letter| push_literal(&mut out, letter));
                length = rest.len() - after.len();
            }
            '\\' => length = push_escape(&mut out, rest),
            '[' if !is_in_class => {
                length = if rest.starts_with("[^") { 2 } else { 1 };
                out.push_str(&rest[..length]);
                class_start = Some(out.len());
            }
            '[' if rest.starts_with("[:") && rest.contains(":]") => {
                length = rest.find(":]").map_or(length, |end| end + 2);
                out.push_str(&rest[..length]);
            }
            ']' if class_start.is_some_and(|start| start < out.len()) => {
                out.push(']');
                class_start = None;
            }
            // The crate nests classes, and combines them with `&&`, `~~` and `--`.
            '[' | ']' | '&' | '~' if is_in_class => push_literal(&mut out, letter),
            '-' if is_in_class && out.ends_with('-') => push_literal(&mut out, letter),
            '{' if !is_in_class && !is_repetition(rest) => push_literal(&mut out, letter),
            _ => out.push(letter),
        }
        rest = &rest[length..];
    }
    out
}

/// Translates the escape at the start of `text`, and returns its length.
fn push_escape(out: &mut String, text: &str) -> usize {
    let octal_count = text[1..].bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
    // A single digit other than 0 would be a backreference.
    if (octal_count > 1 || text.starts_with(r"\0"))
        && let Ok(code @ ..0x80) = u8::from_str_radix(&text[1..=octal_count], 8)
    {
        out.push_str(&format!(r"\x{code:02x}"));
        return 1 + octal_count;
    }
    let length = match text[1..].chars().next() {
        // The crate reads these two as the edges of a word.
        Some(letter @ ('<' | '>')) => {
            out.push(letter);
            return 2;
        }
        Some('x' | 'p' | 'P') if text[2..].starts_with('{') => text.find('}').map_or(text.len(), |end| end + 1),
        next => 1 + next.map_or(0, char::len_utf8),
    };
    out.push_str(&text[..length]);
    length
}

fn push_literal(out: &mut String, letter: char) {
    if letter.is_ascii_punctuation() && !matches!(letter, '<' | '>') {
        out.push('\\');
    }
    out.push(letter);
}

/// True if `text` starts with `{n}`, `{n,}` or `{n,m}`.
fn is_repetition(text: &str) -> bool {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let after_min = text[1..].trim_start_matches(is_digit);
    let after_max = after_min.strip_prefix(',').map_or(after_min, |rest| rest.trim_start_matches(is_digit));
    text[1..].starts_with(is_digit) && after_max.starts_with('}')
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::auth::Pattern;
    use proptest::prelude::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Pattern::expression(&format!("^(?:{})$", translate(pattern))).unwrap().matches(name.as_bytes())
    }

    #[test]
    fn patterns_match_as_in_re2() {
        let rows = [
            (r"\Qapp.orders\E-.*", "app.orders-1", "appxorders-1"),
            (r"a\Q(b", "a(b", "ab"),
            (r"\Qab\E+", "abb", "abab"),
            (r"a\\Q", r"a\Q", "a"),
            (r"a{,2}", "a{,2}", "aa"),
            (r"{id}-a{2,3}", "{id}-aa", "{id}-a"),
            (r"\x{61}{2}", "aa", "a{2}"),
            (r"\<a\>", "<a>", "a"),
            (r"a\055b", "a-b", "ab"),
            (r"[a&&b]", "&", "c"),
            (r"[a~~b]", "~", "c"),
            (r"[a[b]", "[", "c"),
            (r"[]a]+", "]a", "b"),
            (r"[^]a]", "b", "]"),
            (r"[+--]", ",", "a"),
            (r"[[:digit:]_]+", "1_", "a"),
        ];
        for (pattern, matching, other) in rows {
            assert_eq!((matches(pattern, matching), matches(pattern, other)), (true, false), "{pattern}");
        }
        for invalid in ["(", "[a", "a\\", r"(a)\1", "*"] {
            assert!(Pattern::expression(&translate(invalid)).is_err(), "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn a_quoted_name_matches_itself(name in "[ -DF-~é]{1,20}") {
            let pattern = format!(r"\Q{name}\E");
            prop_assert!(matches(&pattern, &name), "{}", pattern);
        }

        #[test]
        fn any_text_is_translated_within_the_bound(pattern in r"[\\QEx0-9\[\]^:{},&<é-]{0,20}") {
            prop_assert!(translate(&pattern).len() <= 2 * pattern.len());
        }
    }
}
