// SPDX-License-Identifier: Apache-2.0
//! Splits an SQL92 expression into tokens, and skips white space and comments.
//!
//! Must not know: the grammar, or which words are keywords.

use super::condition::{Comparison, Number};
use std::fmt;

#[derive(Clone, Debug, PartialEq)]
pub enum Token<'a> {
    Word(&'a str),
    Text(Box<str>),
    Number(Number),
    Compare(Comparison),
    Open,
    Close,
    Comma,
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    pub position: usize,
    pub expected: &'static str,
}

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid SQL92 expression: expected {} at byte {}", self.expected, self.position)
    }
}

/// A symbol precedes its own prefixes.
const SYMBOLS: [(&str, Token<'static>); 9] = [
    ("<>", Token::Compare(Comparison::Unequal)),
    ("<=", Token::Compare(Comparison::AtMost)),
    (">=", Token::Compare(Comparison::AtLeast)),
    ("<", Token::Compare(Comparison::Less)),
    (">", Token::Compare(Comparison::Greater)),
    ("=", Token::Compare(Comparison::Equal)),
    ("(", Token::Open),
    (")", Token::Close),
    (",", Token::Comma),
];

/// Returns each token with its byte position. The last token is [`Token::End`].
pub fn split(expression: &str) -> Result<Vec<(usize, Token<'_>)>, SyntaxError> {
    let mut tokens = Vec::new();
    let mut rest = skip_blanks(expression);
    while !rest.is_empty() {
        let position = expression.len() - rest.len();
        let (token, behind) = first(rest).map_err(|expected| SyntaxError { position, expected })?;
        tokens.push((position, token));
        rest = skip_blanks(behind);
    }
    tokens.push((expression.len(), Token::End));
    Ok(tokens)
}

fn skip_blanks(mut rest: &str) -> &str {
    loop {
        rest = rest.trim_start();
        if rest.starts_with("--") {
            rest = rest.split_once('\n').map_or("", |(_, behind)| behind);
        } else if let Some((_, behind)) = rest.strip_prefix("/*").and_then(|comment| comment.split_once("*/")) {
            rest = behind;
        } else {
            return rest;
        }
    }
}

/// A token and the text behind the token, or the name of the expected thing.
type Scanned<'a> = Result<(Token<'a>, &'a str), &'static str>;

fn first(rest: &str) -> Scanned<'_> {
    if let Some(found) = SYMBOLS.into_iter().find_map(|(symbol, token)| Some((token, rest.strip_prefix(symbol)?))) {
        return Ok(found);
    }
    if let Some(quoted) = rest.strip_prefix('\'') {
        return text(quoted);
    }
    if rest.starts_with(|letter: char| letter.is_ascii_digit() || "+-.".contains(letter)) {
        return number(rest);
    }
    let behind = rest.trim_start_matches(|letter: char| letter.is_alphanumeric() || "_$.".contains(letter));
    match &rest[..rest.len() - behind.len()] {
        "" => Err("a name, a constant or an operator"),
        word => Ok((Token::Word(word), behind)),
    }
}

/// Two quotes in a row stand for one quote.
fn text(mut rest: &str) -> Scanned<'_> {
    let mut text = String::new();
    loop {
        let (part, behind) = rest.split_once('\'').ok_or("a closing quote for the text")?;
        text.push_str(part);
        let Some(more) = behind.strip_prefix('\'') else { return Ok((Token::Text(text.into()), behind)) };
        text.push('\'');
        rest = more;
    }
}

/// An integer may end in `L`, as in Java.
fn number(rest: &str) -> Scanned<'_> {
    let behind = rest.trim_start_matches(|letter: char| letter.is_ascii_digit() || "+-.eE".contains(letter));
    let number = Number::parse(&rest[..rest.len() - behind.len()]).ok_or("a number")?;
    Ok((Token::Number(number), behind.strip_prefix(['l', 'L']).unwrap_or(behind)))
}
