// SPDX-License-Identifier: Apache-2.0
//! A parsed JSON text as one flat list of tokens, for schemas and for payloads.
//!
//! Owns: the tokens, their bounds, and the ways to write them again.
//! Must not know: what a key means.
//!
//! Unlike `serde_json::Value`, a document keeps the order of keys, borrows its strings, and allocates once.

use crate::events::{Scalar, Visitor};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess};
use serde_json::Value;
use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt::{self, Write};

/// 48 MB of tokens. A longer text is refused, and serde_json refuses one that is deeper than 127 levels.
const TOKENS_MAX: usize = 2_000_000;
/// Deeper lines are indented no further, which keeps an indented text within 25 times the plain one.
const INDENT_LEVELS_MAX: usize = 20;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Number {
    Signed(i64),
    Unsigned(u64),
    Float(f64),
}

pub(crate) enum Token<'a> {
    Null,
    Boolean(bool),
    Number(Number),
    Text(Cow<'a, str>),
    /// `span` counts this token and all tokens inside.
    List {
        span: u32,
        count: u32,
    },
    /// Keys and values alternate inside.
    Object {
        span: u32,
        count: u32,
    },
}

pub(crate) struct Document<'a>(Vec<Token<'a>>);

/// One value: its own token and all tokens inside.
#[derive(Clone, Copy)]
pub(crate) struct Item<'a>(&'a [Token<'a>]);

/// How to write a value without white space.
#[derive(Clone, Copy)]
pub(crate) enum Style {
    AsGiven,
    /// Sorts the keys, except for these keys, which come first in their given order.
    Sorted(&'static [&'static str]),
    /// Two values are equal under JSON Schema if their texts are equal: keys are sorted, and 1.0 is 1.
    Identity,
}

impl<'a> Document<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Document<'a>, serde_json::Error> {
        let mut tokens = Vec::with_capacity((text.len() / 8).min(4096));
        let mut reader = serde_json::Deserializer::from_str(text);
        Appender(&mut tokens).deserialize(&mut reader)?;
        reader.end()?;
        Ok(Document(tokens))
    }

    pub(crate) fn root(&self) -> Item<'_> {
        Item(&self.0)
    }
}

impl<'a> Item<'a> {
    pub(crate) fn token(self) -> &'a Token<'a> {
        &self.0[0]
    }

    /// Differs between all values of all living documents.
    pub(crate) fn address(self) -> usize {
        self.0.as_ptr().addr()
    }

    pub(crate) fn as_text(self) -> Option<&'a str> {
        if let Token::Text(text) = self.token() { Some(text) } else { None }
    }

    pub(crate) fn as_number(self) -> Option<Number> {
        if let Token::Number(number) = self.token() { Some(*number) } else { None }
    }

    pub(crate) fn as_count(self) -> Option<usize> {
        usize::try_from(self.as_number()?.as_integer()?).ok()
    }

    pub(crate) fn is_list(self) -> bool {
        matches!(self.token(), Token::List { .. })
    }

    pub(crate) fn is_object(self) -> bool {
        matches!(self.token(), Token::Object { .. })
    }

    fn parts(self, is_wanted: bool) -> impl Iterator<Item = Item<'a>> {
        let mut rest = if is_wanted { &self.0[1..] } else { &[] };
        std::iter::from_fn(move || {
            let span = match rest.first()? {
                Token::List { span, .. } | Token::Object { span, .. } => *span as usize,
                _ => 1,
            };
            rest.split_off(..span).map(Item)
        })
    }

    /// The items of a list. Other values have none.
    pub(crate) fn items(self) -> impl Iterator<Item = Item<'a>> {
        self.parts(self.is_list())
    }

    /// The entries of an object. Other values have none.
    pub(crate) fn entries(self) -> impl Iterator<Item = (&'a str, Item<'a>)> {
        let mut parts = self.parts(self.is_object());
        std::iter::from_fn(move || Some((parts.next()?.as_text()?, parts.next()?)))
    }

    /// The keys of an object, as values.
    pub(crate) fn keys(self) -> impl Iterator<Item = Item<'a>> {
        self.parts(self.is_object()).step_by(2)
    }

    /// The last entry with this key, found in linear time.
    pub(crate) fn get(self, key: &str) -> Option<Item<'a>> {
        self.entries().filter(|(name, _)| *name == key).last().map(|(_, value)| value)
    }

    pub(crate) fn to_text(self, style: Style) -> String {
        let mut text = String::new();
        self.write(style, &mut text);
        text
    }

    pub(crate) fn write(self, style: Style, out: &mut String) {
        match self.token() {
            Token::Null => out.push_str("null"),
            Token::Boolean(value) => out.push_str(if *value { "true" } else { "false" }),
            Token::Number(number) => match (style, number.as_integer()) {
                (Style::Identity, Some(integer)) => out.push_str(&integer.to_string()),
                _ => out.push_str(&number.to_string()),
            },
            Token::Text(text) => write_text(text, out),
            Token::List { .. } => {
                out.push('[');
                for item in self.items() {
                    item.write(style, out);
                    out.push(',');
                }
                close(']', out);
            }
            Token::Object { .. } => {
                let mut entries: Vec<_> = self.entries().collect();
                match style {
                    Style::AsGiven => {}
                    Style::Sorted(first) => entries.sort_by_key(|(key, _)| (!first.contains(key)).then_some(*key)),
                    Style::Identity => entries.sort_by_key(|(key, _)| *key),
                }
                out.push('{');
                for (key, value) in entries {
                    write_text(key, out);
                    out.push(':');
                    value.write(style, out);
                    out.push(',');
                }
                close('}', out);
            }
        }
    }

    pub(crate) fn visit(self, visitor: &mut dyn Visitor) {
        match self.token() {
            Token::Null => visitor.scalar(Scalar::Null),
            Token::Boolean(value) => visitor.scalar(Scalar::Boolean(*value)),
            Token::Number(Number::Signed(value)) => visitor.scalar(Scalar::Long(*value)),
            Token::Number(Number::Unsigned(value)) => visitor.scalar(Scalar::Unsigned(*value)),
            Token::Number(Number::Float(value)) => visitor.scalar(Scalar::Double(*value)),
            Token::Text(text) => visitor.scalar(Scalar::Text(text)),
            Token::List { .. } => {
                visitor.begin_list();
                self.items().for_each(|item| item.visit(visitor));
                visitor.end_list();
            }
            Token::Object { .. } => {
                visitor.begin_object();
                for (key, value) in self.entries() {
                    if visitor.field(key, None) {
                        value.visit(visitor);
                    }
                }
                visitor.end_object();
            }
        }
    }
}

impl Number {
    pub(crate) fn as_float(self) -> f64 {
        match self {
            Number::Signed(value) => value as f64,
            Number::Unsigned(value) => value as f64,
            Number::Float(value) => value,
        }
    }

    /// `None` for a fraction, and for a float far beyond 64 bits.
    pub(crate) fn as_integer(self) -> Option<i128> {
        match self {
            Number::Signed(value) => Some(value.into()),
            Number::Unsigned(value) => Some(value.into()),
            Number::Float(value) => (value.fract() == 0.0 && value.abs() < 1e20).then_some(value as i128),
        }
    }

    pub(crate) fn compare(self, other: Number) -> Ordering {
        match (self.as_integer(), other.as_integer()) {
            (Some(one), Some(other)) => one.cmp(&other),
            _ => self.as_float().total_cmp(&other.as_float()),
        }
    }

    /// `divisor` is positive. Binary floats miss most decimal fractions, so a quotient may be off by its last bits.
    pub(crate) fn is_multiple_of(self, divisor: Number) -> bool {
        if let (Some(value), Some(divisor)) = (self.as_integer(), divisor.as_integer()) {
            return value % divisor == 0;
        }
        let quotient = self.as_float() / divisor.as_float();
        (quotient - quotient.round()).abs() <= 2.0 * f64::EPSILON * quotient.abs()
    }
}

impl fmt::Display for Number {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Number::Signed(value) => write!(formatter, "{value}"),
            Number::Unsigned(value) => write!(formatter, "{value}"),
            Number::Float(value) => write!(formatter, "{}", Value::from(*value)),
        }
    }
}

/// Ends a list or an object, each of whose parts ends with a comma.
pub(crate) fn close(bracket: char, out: &mut String) {
    if out.ends_with(',') {
        out.pop();
    }
    out.push(bracket);
}

pub(crate) fn write_text(text: &str, out: &mut String) {
    if text.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        // Writing to a string cannot fail.
        let _ = write!(out, "{}", Value::from(text));
    } else {
        out.extend(["\"", text, "\""]);
    }
}

/// Writes a canonical text again in another style.
pub(crate) fn restyle(canonical: &str, style: Style) -> String {
    Document::parse(canonical).map_or_else(|_| canonical.to_owned(), |document| document.root().to_text(style))
}

/// Spreads a text without white space over many lines.
pub(crate) fn indent(compact: &str) -> String {
    let mut out = String::new();
    let mut level = 0_usize;
    let mut in_text = false;
    let mut is_escaped = false;
    let mut previous = ' ';
    for letter in compact.chars() {
        if in_text {
            in_text = is_escaped || letter != '"';
            is_escaped = !is_escaped && letter == '\\';
            out.push(letter);
            continue;
        }
        let has_opened = matches!(previous, '{' | '[');
        let closes = matches!(letter, '}' | ']');
        level = (level + usize::from(has_opened)).saturating_sub(usize::from(closes));
        if has_opened != closes || previous == ',' {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", level.min(INDENT_LEVELS_MAX)));
        } else if previous == ':' {
            out.push(' ');
        }
        out.push(letter);
        (in_text, previous) = (letter == '"', letter);
    }
    out + "\n"
}

struct Appender<'t, 'a>(&'t mut Vec<Token<'a>>);

impl<'a> Appender<'_, 'a> {
    fn push<E: de::Error>(&mut self, token: Token<'a>) -> Result<(), E> {
        if self.0.len() == TOKENS_MAX {
            return Err(E::custom(format_args!("more than {TOKENS_MAX} keys and values")));
        }
        self.0.push(token);
        Ok(())
    }
}

impl<'a> DeserializeSeed<'a> for Appender<'_, 'a> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'a>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'a> de::Visitor<'a> for Appender<'_, 'a> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(mut self) -> Result<(), E> {
        self.push(Token::Null)
    }

    fn visit_bool<E: de::Error>(mut self, value: bool) -> Result<(), E> {
        self.push(Token::Boolean(value))
    }

    fn visit_i64<E: de::Error>(mut self, value: i64) -> Result<(), E> {
        self.push(Token::Number(Number::Signed(value)))
    }

    fn visit_u64<E: de::Error>(mut self, value: u64) -> Result<(), E> {
        self.push(Token::Number(i64::try_from(value).map_or(Number::Unsigned(value), Number::Signed)))
    }

    fn visit_f64<E: de::Error>(mut self, value: f64) -> Result<(), E> {
        self.push(Token::Number(Number::Float(value)))
    }

    fn visit_borrowed_str<E: de::Error>(mut self, text: &'a str) -> Result<(), E> {
        self.push(Token::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E: de::Error>(mut self, text: &str) -> Result<(), E> {
        self.push(Token::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut items: A) -> Result<(), A::Error> {
        let start = self.0.len();
        let mut count = 0;
        self.push::<A::Error>(Token::Null)?;
        while items.next_element_seed(Appender(self.0))?.is_some() {
            count += 1;
        }
        self.0[start] = Token::List { span: (self.0.len() - start) as u32, count };
        Ok(())
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut entries: A) -> Result<(), A::Error> {
        let start = self.0.len();
        let mut count = 0;
        self.push::<A::Error>(Token::Null)?;
        while entries.next_key_seed(Appender(self.0))?.is_some() {
            entries.next_value_seed(Appender(self.0))?;
            count += 1;
        }
        self.0[start] = Token::Object { span: (self.0.len() - start) as u32, count };
        Ok(())
    }
}
