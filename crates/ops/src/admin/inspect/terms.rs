// SPDX-License-Identifier: Apache-2.0
//! The terms of a search, and the test of a record against all of them.
//!
//! Owns: the syntax of a term. Must not know: where records come from.
//!
//! Each term has *needles*: bytes that every matching record contains. A batch or a record without the needles fails at
//! the speed of a substring search, without an allocation and without parsing.

use super::stored::{delivery_of, dialect_of, shared_headers, text_of};
use crate::admin::dialect::MessageDialect;
use crate::admin::{AdminError, Result};
use crate::text::body::unescaped;
use kernel::api::find::{ID_HEADER, KEYS_HEADER, TermKind};
use kernel::api::origin::Origin;
use memchr::memmem::Finder;
use model::batch::Record;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;
use std::ops::RangeInclusive;

const TERMS_MAX: usize = 8;
const TERM_BYTES_MAX: usize = 4 * 1024;
/// Bounds the recursion of [`Walk`].
const PATH_STEPS_MAX: usize = 16;

pub(super) struct Terms<'a> {
    terms: Vec<Term>,
    needles: Vec<Finder<'static>>,
    pub times_ms: RangeInclusive<i64>,
    dialects: &'a [Box<dyn MessageDialect>],
}

enum Term {
    /// The key as typed, and as each head would store that key.
    Key {
        key: String,
        stored: Vec<(Origin, Vec<u8>)>,
    },
    Id(String),
    /// An empty value accepts any value. A head may store a number or a truth value in binary.
    Header {
        name: String,
        value: String,
        may_be_binary: bool,
    },
    Json {
        path: Vec<String>,
        value: String,
    },
    Text(Box<Finder<'static>>),
}

/// Splits a typed line into terms at spaces. Double quotes keep spaces, and a backslash keeps a following quote.
pub fn split_terms(line: &str) -> Vec<String> {
    let mut terms = Vec::new();
    let mut term = String::new();
    let mut is_quoted = false;
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' if letters.next_if_eq(&'"').is_some() => term.push('"'),
            '"' => is_quoted = !is_quoted,
            _ if letter.is_whitespace() && !is_quoted => terms.push(std::mem::take(&mut term)),
            _ => term.push(letter),
        }
    }
    terms.push(term);
    terms.retain(|term| !term.is_empty());
    terms
}

impl<'a> Terms<'a> {
    /// # Errors
    /// `Invalid` for a malformed term, and beyond the bounds.
    pub fn read(
        texts: &[String],
        times_ms: RangeInclusive<i64>,
        dialects: &'a [Box<dyn MessageDialect>],
    ) -> Result<Terms<'a>> {
        if texts.len() > TERMS_MAX || texts.iter().any(|text| text.len() > TERM_BYTES_MAX) {
            return Err(AdminError::invalid(format!(
                "a search has at most {TERMS_MAX} terms of {TERM_BYTES_MAX} bytes"
            )));
        }
        let terms = texts.iter().map(|text| Term::read(text, dialects)).collect::<Result<Vec<_>>>()?;
        let needles = terms.iter().flat_map(Term::needles).filter(|needle| !needle.is_empty());
        let needles = needles.map(|needle| Finder::new(needle).into_owned()).collect();
        Ok(Terms { terms, needles, times_ms, dialects })
    }

    /// Accepts every record.
    pub fn none() -> Terms<'a> {
        Terms { terms: Vec::new(), needles: Vec::new(), times_ms: i64::MIN..=i64::MAX, dialects: &[] }
    }

    /// The first term that an index can answer.
    pub fn indexed(&self) -> Option<(TermKind, &str)> {
        self.terms.iter().find_map(|term| match term {
            Term::Key { key, .. } => Some((TermKind::Key, key.as_str())),
            Term::Id(id) => Some((TermKind::Id, id.as_str())),
            Term::Header { .. } | Term::Json { .. } | Term::Text(_) => None,
        })
    }

    /// False if no record within these encoded bytes can match.
    pub fn may_match(&self, bytes: &[u8]) -> bool {
        self.needles.iter().all(|needle| needle.find(bytes).is_some())
    }

    pub fn matches(&self, record: &Record<'_>, origin: Origin) -> bool {
        self.may_match(record.fields) && self.matches_each(record, origin)
    }

    /// Like [`Terms::matches`], also for a record whose body differs from its encoded fields.
    pub fn matches_each(&self, record: &Record<'_>, origin: Origin) -> bool {
        self.times_ms.contains(&record.timestamp_ms)
            && self.terms.iter().all(|term| term.matches(record, origin, self.dialects))
    }

    pub fn reads_body(&self) -> bool {
        self.terms.iter().any(|term| matches!(term, Term::Json { .. } | Term::Text(_)))
    }
}

impl Term {
    fn read(text: &str, dialects: &[Box<dyn MessageDialect>]) -> Result<Term> {
        let wrong = |form: &str| Err(AdminError::invalid(format!("the term {text:?} needs the form {form}")));
        let plain = |text: &str| Ok(Term::Text(Box::new(Finder::new(text).into_owned())));
        let (field, value) = text.split_once(':').map_or((text, None), |(field, value)| (field, Some(value)));
        if let Some(path) = field.strip_prefix("$.").or(field.strip_prefix("$[")) {
            let path: Vec<_> = path.split(['.', '[', ']']).filter(|step| !step.is_empty()).map(str::to_owned).collect();
            return match value {
                Some(value) if (1..=PATH_STEPS_MAX).contains(&path.len()) => {
                    Ok(Term::Json { path, value: value.into() })
                }
                _ => wrong(&format!("$.PATH:VALUE, with at most {PATH_STEPS_MAX} steps")),
            };
        }
        match (field, field.strip_prefix("header."), value) {
            ("key" | "id" | "text", _, Some("")) => wrong(&format!("{field}:VALUE")),
            ("key", _, Some(key)) => {
                let stored = dialects.iter().filter_map(|dialect| Some((dialect.origin(), dialect.stored_key(key)?)));
                Ok(Term::Key { key: key.to_owned(), stored: stored.collect() })
            }
            ("id", _, Some(id)) => Ok(Term::Id(id.to_owned())),
            ("text", _, Some(text)) => plain(text),
            (_, Some(""), Some(_)) => wrong("header.NAME:VALUE"),
            (_, Some(name), Some(value)) => {
                let may_be_binary = value.parse::<f64>().is_ok() || value.parse::<bool>().is_ok();
                Ok(Term::Header { name: name.to_owned(), value: value.to_owned(), may_be_binary })
            }
            _ => plain(text),
        }
    }

    fn needles(&self) -> [&[u8]; 2] {
        match self {
            Term::Key { key, stored } if stored.iter().all(|(_, stored)| stored == key.as_bytes()) => {
                [key.as_bytes(), &[]]
            }
            Term::Key { key, .. } => [plain_run(key), &[]],
            Term::Id(id) => [id.as_bytes(), &[]],
            Term::Header { name, may_be_binary: true, .. } => [name.as_bytes(), &[]],
            Term::Header { name, value, .. } => [value.as_bytes(), name.as_bytes()],
            Term::Json { path, value } => {
                let name = path.iter().rfind(|step| step.parse::<usize>().is_err());
                [plain_run(value), name.map_or(&[], |name| plain_run(name))]
            }
            Term::Text(text) => [str::from_utf8(text.needle()).map_or(&[], plain_run), &[]],
        }
    }

    fn matches(&self, record: &Record<'_>, origin: Origin, dialects: &[Box<dyn MessageDialect>]) -> bool {
        let values_of =
            |wanted: &'static [u8]| record.headers().filter(move |(name, _)| *name == wanted).filter_map(|it| it.1);
        match self {
            Term::Key { key, stored } => {
                record.key == Some(key.as_bytes())
                    || stored.iter().any(|(writer, stored)| *writer == origin && record.key == Some(&stored[..]))
                    || values_of(KEYS_HEADER)
                        .any(|keys| keys.split(|byte| *byte == b' ').any(|it| it == key.as_bytes()))
            }
            Term::Id(id) => values_of(ID_HEADER).any(|found| found == id.as_bytes()),
            Term::Header { name, value, may_be_binary } => {
                let named = || shared_headers(record, origin).filter(|(found, _)| *found == name.as_bytes());
                let typed = || {
                    let decoded = dialect_of(dialects, origin)?.decode(&delivery_of(0, record, origin))?;
                    decoded.headers?.get(name).map(text_of)
                };
                named().any(|(_, found)| value.is_empty() || found == Some(value.as_bytes()))
                    || (*may_be_binary && named().next().is_some() && typed().as_ref() == Some(value))
            }
            Term::Json { path, value } => {
                let mut body = serde_json::Deserializer::from_slice(record.value.unwrap_or_default());
                Walk { path, value }.deserialize(&mut body).unwrap_or(false)
            }
            Term::Text(text) => {
                let values = shared_headers(record, origin).map(|(_, value)| value);
                [record.value, record.key].into_iter().chain(values).flatten().any(|part| {
                    let escaped = || memchr::memchr(b'\\', part).and_then(|_| str::from_utf8(part).ok());
                    text.find(part).or_else(|| text.find(unescaped(escaped()?).as_bytes())).is_some()
                })
            }
        }
    }
}

/// The longest part of a text that no JSON writer escapes and no head rewrites.
fn plain_run(text: &str) -> &[u8] {
    let runs = text.as_bytes().split(|byte| !byte.is_ascii_alphanumeric() && !matches!(byte, b'-' | b'_'));
    runs.max_by_key(|run| run.len()).unwrap_or_default()
}

/// Follows a path through a JSON document without building the document. The step `*` takes every member.
#[derive(Clone, Copy)]
struct Walk<'a> {
    path: &'a [String],
    value: &'a str,
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> std::result::Result<bool, D::Error> {
        let found = <&RawValue as serde::Deserialize>::deserialize(deserializer)?.get();
        Ok(match (self.path, found.as_bytes().first()) {
            ([], Some(b'"')) => serde_json::from_str::<String>(found).is_ok_and(|found| found == self.value),
            ([], _) => found == self.value,
            (_, Some(b'{' | b'[')) => serde_json::Deserializer::from_str(found).deserialize_any(self).unwrap_or(false),
            _ => false,
        })
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = bool;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> std::result::Result<bool, A::Error> {
        let Some((step, path)) = self.path.split_first() else { return Ok(false) };
        let mut is_found = false;
        while let Some(name) = members.next_key::<String>()? {
            if name == *step || step == "*" {
                is_found |= members.next_value_seed(Walk { path, ..self })?;
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(is_found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> std::result::Result<bool, A::Error> {
        let Some((step, path)) = self.path.split_first() else { return Ok(false) };
        let wanted = step.parse::<usize>().ok();
        let mut index = 0;
        let mut is_found = false;
        loop {
            let item = if wanted == Some(index) || step == "*" {
                items.next_element_seed(Walk { path, ..self })?
            } else {
                items.next_element::<IgnoredAny>()?.map(|_| false)
            };
            let Some(holds) = item else { return Ok(is_found) };
            is_found |= holds;
            index += 1;
        }
    }
}
