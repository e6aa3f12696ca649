// SPDX-License-Identifier: Apache-2.0
//! The ends of the statements in a text.
//!
//! Owns: the quotes and comments that hide a semicolon. Must not know: the grammar.
//! Source: PostgreSQL's manual, "Lexical Structure". Backticks quote names too.

/// Each statement starts at its first word, and has no semicolon. An open quote or comment reaches to the text's end.
pub fn statements(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let mut start = None;
        let mut position = 0;
        while position < rest.len() {
            let tail = &rest.as_bytes()[position..];
            if tail[0] == b';' && start.is_some() {
                break;
            }
            let blank_bytes = blank_bytes(tail);
            if blank_bytes.is_none() {
                start.get_or_insert(position);
            }
            position += blank_bytes.unwrap_or_else(|| token_bytes(tail));
        }
        let statement = rest[start?..position].trim_end();
        rest = &rest[position..];
        Some(statement)
    })
}

/// The length of the space, comment or empty statement at the start of `text`.
fn blank_bytes(text: &[u8]) -> Option<usize> {
    match text {
        [b'-', b'-', ..] => Some(end_of(text, 2, b"\n")),
        [b'/', b'*', ..] => {
            let mut depth = 1;
            let mut position = 2;
            while depth > 0 {
                (depth, position) = match text[position..] {
                    // The parser reports the open comment.
                    [] => return None,
                    [b'/', b'*', ..] => (depth + 1, position + 2),
                    [b'*', b'/', ..] => (depth - 1, position + 2),
                    _ => (depth, position + 1),
                };
            }
            Some(position)
        }
        [first, ..] if first.is_ascii_whitespace() || *first == b';' => Some(1),
        _ => None,
    }
}

fn token_bytes(text: &[u8]) -> usize {
    let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_' || !byte.is_ascii();
    match text {
        [b'/', b'*', ..] => text.len(),
        [b'e' | b'E', b'\'', ..] => {
            let mut position = 2;
            loop {
                match text[position..] {
                    [] => return position,
                    [b'\\', _, ..] | [b'\'', b'\'', ..] => position += 2,
                    [b'\'', ..] => return position + 1,
                    _ => position += 1,
                }
            }
        }
        // A doubled quote reads as two tokens, which end at the same place.
        [b'\'' | b'"' | b'`', ..] => end_of(text, 1, &text[..1]),
        [b'$', tag @ ..] if !tag.first().is_some_and(u8::is_ascii_digit) => {
            let mark_bytes = tag.iter().take_while(|byte| is_letter(byte)).count() + 2;
            if text.get(mark_bytes - 1) == Some(&b'$') { end_of(text, mark_bytes, &text[..mark_bytes]) } else { 1 }
        }
        [first, ..] if is_letter(first) => text.iter().take_while(|byte| is_letter(byte) || **byte == b'$').count(),
        _ => 1,
    }
}

/// The position after the first `mark` at or after `from`.
fn end_of(text: &[u8], from: usize, mark: &[u8]) -> usize {
    text[from..].windows(mark.len()).position(|window| window == mark).map_or(text.len(), |at| from + at + mark.len())
}
