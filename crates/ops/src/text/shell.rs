// SPDX-License-Identifier: Apache-2.0
//! Words that a person may copy into a shell.

/// True for a character that hides itself or reorders its neighbours.
pub fn is_hidden(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
        || letter == '\u{feff}'
}

/// Quotes one word for a shell. A hostile name then cannot add a command to a copied line.
pub fn quoted(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-/=:,".contains(letter)) {
        return word.to_owned();
    }
    if !word.chars().any(is_hidden) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    let escaped = word.bytes().map(|byte| match byte.is_ascii_alphanumeric() {
        true => char::from(byte).to_string(),
        false => format!("\\x{byte:02x}"),
    });
    format!("$'{}'", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hostile_name_stays_one_word_of_a_command() {
        let words = ["a.b", "a; rm $x", "it's", "a\n'b", ""].map(quoted);
        assert_eq!(words, ["a.b", "'a; rm $x'", r"'it'\''s'", r"$'a\x0a\x27b'", "''"]);
    }
}
