// SPDX-License-Identifier: Apache-2.0
//! The key filters of rules: words between dots, with `*` for one word and a final `#` for any number of words.
//!
//! Owns: the comparison of a rule's filter with a key or with a binding's filter. Must not know: rules or topics.
//!
//! A word may contain `{username}` and `{client_id}`. A value never adds a word or a wildcard: its dots appear in a key
//! as slashes, and its stars as plus signs. A value with `/`, `+` or `#` would be ambiguous, and counts as unknown.

/// The keys that a client wants to use.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted<'a> {
    /// One key, without wildcards.
    Key(&'a [u8]),
    /// Every key that matches this filter.
    Every(&'a [u8]),
    /// At least one key that matches this filter.
    Some(&'a [u8]),
}

/// The values of a filter's variables.
#[derive(Clone, Copy, Debug)]
pub(super) struct Variables<'a> {
    pub username: &'a str,
    pub client_id: Option<&'a str>,
    /// A word with an unknown value matches every word if this is set, and otherwise no word.
    pub unknown_matches: bool,
}

/// True if `#` appears only as the last word.
pub(super) fn is_valid(filter: &str) -> bool {
    filter.rsplit('.').skip(1).all(|word| word != "#")
}

/// True if a filter without variables matches a key.
pub fn key_matches(filter: &str, key: &[u8]) -> bool {
    matches(filter, Wanted::Key(key), Variables { username: "", client_id: None, unknown_matches: true })
}

/// True if `filter` matches the wanted keys.
pub(super) fn matches(filter: &str, wanted: Wanted<'_>, variables: Variables<'_>) -> bool {
    let (Wanted::Key(text) | Wanted::Every(text) | Wanted::Some(text)) = wanted;
    let mut own_words = filter.as_bytes().split(|byte| *byte == b'.');
    let mut wanted_words = text.split(|byte| *byte == b'.');
    loop {
        match (own_words.next(), wanted_words.next(), wanted) {
            (Some(b"#"), ..) | (None, None, _) | (_, Some(b"#"), Wanted::Some(_)) => return true,
            (None, ..) | (_, None, _) | (_, Some(b"#"), Wanted::Every(_)) => return false,
            (Some(b"*"), ..) | (_, Some(b"*"), Wanted::Some(_)) => {}
            (Some(own), Some(word), _) if word_matches(own, word, variables) => {}
            _ => return false,
        }
    }
}

fn word_matches(mut own: &[u8], word: &[u8], variables: Variables<'_>) -> bool {
    let mut word = word.iter().copied();
    while let Some((first, after_first)) = own.split_first() {
        let (value, rest) = if let Some(rest) = own.strip_prefix(b"{username}") {
            (Some(variables.username), rest)
        } else if let Some(rest) = own.strip_prefix(b"{client_id}") {
            (variables.client_id, rest)
        } else if word.next() == Some(*first) {
            own = after_first;
            continue;
        } else {
            return false;
        };
        let Some(value) = value.filter(|value| !value.is_empty() && !value.contains(['/', '+', '#'])) else {
            return variables.unknown_matches;
        };
        if !value.bytes().all(|byte| word.next() == Some(within_word(byte))) {
            return false;
        }
        own = rest;
    }
    word.next().is_none()
}

fn within_word(byte: u8) -> u8 {
    match byte {
        b'.' => b'/',
        b'*' => b'+',
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: Variables<'_> = Variables { username: "ann", client_id: Some("a.1"), unknown_matches: false };

    #[test]
    fn a_filter_matches_a_key_covers_a_filter_or_overlaps_a_filter() {
        for (filter, text, [key, every, some]) in [
            ("a.#", "a", [true, true, true]),
            ("a.#", "a.*.c", [true, true, true]),
            ("a.#", "#", [false, false, true]),
            ("a.*", "a.#", [true, false, true]),
            ("a.*", "a.b.c", [false, false, false]),
            ("a.*", "a", [false, false, false]),
            ("a.b", "a.*", [false, false, true]),
            ("a", "a.#", [false, false, true]),
            ("a.b", "b.#", [false, false, false]),
            ("u-{username}.{client_id}", "u-ann.a/1", [true, true, true]),
            ("{client_id}.#", "a.1", [false, false, false]),
            ("{username}", "anna", [false, false, false]),
        ] {
            let wanted = [Wanted::Key(text.as_bytes()), Wanted::Every(text.as_bytes()), Wanted::Some(text.as_bytes())];
            assert_eq!(wanted.map(|wanted| matches(filter, wanted, ANN)), [key, every, some], "{filter} {text}");
        }
    }

    #[test]
    fn a_client_id_is_no_wildcard_and_cannot_pose_as_another_id() {
        for id in ["#", "*", "+", "a/1", ""] {
            let variables = Variables { client_id: Some(id), ..ANN };
            assert!(!matches("{client_id}", Wanted::Every(id.as_bytes()), variables), "{id}");
            assert!(!matches("{client_id}", Wanted::Key(b"a/1"), variables), "{id}");
        }
    }
}
