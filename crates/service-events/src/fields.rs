// SPDX-License-Identifier: Apache-2.0
//! JSON in the form that patterns read: borrowed, bounded, with sorted members and without dotted names.
//!
//! Owns: the bounds on an event's data. Must not know: patterns, or records.
//! Invariant: `{"a.b": 1}` and `{"a": {"b": 1}}` give the same field, as in EventBridge.

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::Number;
use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;

/// The deepest field that a pattern can name. Deeper names keep their dots.
pub(crate) const DEPTH_MAX: usize = 32;
/// Data with more values and dots is [`Unreadable::TooComplex`]. Each takes at most 240 bytes, so a tree has 16 MB.
pub(crate) const VALUES_MAX: usize = 65_536;
/// Data with deeper arrays and objects is [`Unreadable::TooComplex`]. The parser's own limit of 128 comes later.
pub(crate) const NESTING_MAX: usize = 100;

pub(crate) type Member<'a> = (Cow<'a, str>, Field<'a>);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Field<'a> {
    Null,
    Bool(bool),
    Number(Number),
    Text(Cow<'a, str>),
    /// An attribute or a header. Most protocols carry those as text, so `5` equals both the number and the text.
    Untyped(Cow<'a, str>),
    List(Vec<Field<'a>>),
    /// Sorted by name. Names are unique.
    Object(Vec<Member<'a>>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unreadable {
    NotJson,
    /// A number exceeds 64-bit floats, or a text is no UTF-8.
    BadValue,
    TooComplex,
}

impl<'a> Field<'a> {
    pub(crate) fn parse(json: &'a [u8]) -> Result<Field<'a>, Unreadable> {
        match Field::parse_strictly(json) {
            // The text has the form of JSON, but a value does not decode. Such an event must not pass as plain text.
            Err(Unreadable::NotJson) if serde_json::from_slice::<de::IgnoredAny>(json).is_ok() => {
                let mended = without_lone_surrogates(json).ok_or(Unreadable::BadValue)?;
                Field::parse_strictly(&mended).map(Field::into_owned).map_err(|why| why.max(Unreadable::BadValue))
            }
            parsed => parsed,
        }
    }

    fn parse_strictly(json: &'a [u8]) -> Result<Field<'a>, Unreadable> {
        let values_left = Cell::new(Some(VALUES_MAX));
        let mut parser = serde_json::Deserializer::from_slice(json);
        let parsed = Reader { values_left: &values_left, nesting: 0, depth: 1 }.deserialize(&mut parser);
        let fault = |_| if values_left.get().is_none() { Unreadable::TooComplex } else { Unreadable::NotJson };
        parsed.and_then(|field| parser.end().map(|()| field)).map_err(fault)
    }

    /// Makes an object below `depth` names. Members with the same first name become one member.
    pub(crate) fn object(mut members: Vec<Member<'a>>, depth: usize) -> Field<'a> {
        let splits = depth < DEPTH_MAX;
        members.sort_by(|(one, _), (other, _)| first_name(one, splits).cmp(first_name(other, splits)));
        let is_dotted = members.iter().any(|(name, _)| first_name(name, splits).len() < name.len());
        if !is_dotted && members.windows(2).all(|pair| pair[0].0 != pair[1].0) {
            return Field::Object(members);
        }
        let mut groups: Vec<(Cow<'a, str>, Vec<Member<'a>>, Vec<Field<'a>>)> = Vec::new();
        for (name, field) in members {
            let (first, rest) = split(name, splits);
            if groups.last().is_none_or(|(last, ..)| *last != first) {
                groups.push((first, Vec::new(), Vec::new()));
            }
            let (_, inner, others) = groups.last_mut().expect("the group was just made");
            match (rest, field) {
                (Some(rest), field) => inner.push((rest, field)),
                (None, Field::Object(members)) if splits => inner.extend(members),
                (None, field) => others.push(field),
            }
        }
        let merge = |(name, inner, mut fields): (_, Vec<_>, Vec<_>)| {
            if !inner.is_empty() {
                fields.push(Field::object(inner, depth + 1));
            }
            (name, if fields.len() == 1 { fields.remove(0) } else { Field::List(fields) })
        };
        Field::Object(groups.into_iter().map(merge).collect())
    }

    pub(crate) fn into_owned(self) -> Field<'static> {
        match self {
            Field::Null => Field::Null,
            Field::Bool(value) => Field::Bool(value),
            Field::Number(number) => Field::Number(number),
            Field::Text(text) => Field::Text(text.into_owned().into()),
            Field::Untyped(text) => Field::Untyped(text.into_owned().into()),
            Field::List(items) => Field::List(items.into_iter().map(Field::into_owned).collect()),
            Field::Object(members) => {
                let owned = |(name, field): Member<'_>| (name.into_owned().into(), field.into_owned());
                Field::Object(members.into_iter().map(owned).collect())
            }
        }
    }

    /// The member of an object.
    pub(crate) fn get(&self, name: &str) -> Option<&Field<'a>> {
        let Field::Object(members) = self else { return None };
        members.binary_search_by(|(own, _)| (**own).cmp(name)).ok().map(|at| &members[at].1)
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Field::Text(text) | Field::Untyped(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn number(&self) -> Option<Number> {
        match self {
            Field::Number(number) => Some(number.clone()),
            Field::Untyped(text) if text.len() <= 32 => text.parse().ok(),
            _ => None,
        }
    }

    pub(crate) fn boolean(&self) -> Option<bool> {
        match self {
            Field::Bool(value) => Some(*value),
            Field::Untyped(text) => text.parse().ok(),
            _ => None,
        }
    }
}

/// The content of a JSON string. `None` for any other value.
pub(crate) fn string(json: &str) -> Option<Cow<'_, str>> {
    let mended = || serde_json::from_slice::<String>(&without_lone_surrogates(json.as_bytes())?).ok();
    serde_json::from_str(json).map(|Name(text)| text).ok().or_else(|| mended().map(Cow::from))
}

/// Replaces each escaped half of a surrogate pair that stands alone with U+FFFD. `None` if the JSON has no such half.
///
/// JavaScript writes such a half after cutting a text inside an emoji. JSON allows the half, but the parser does not.
fn without_lone_surrogates(json: &[u8]) -> Option<Vec<u8>> {
    const ESCAPE_BYTES: usize = 6;
    let unit_at = |at: usize| {
        let digits = json.get(at..at + ESCAPE_BYTES)?.strip_prefix(br"\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut mended = None;
    let mut at = 0;
    while let Some(distance) = json.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == b'\\')) {
        at += distance;
        at += match (unit_at(at), unit_at(at + ESCAPE_BYTES)) {
            (Some(0xD800..0xDC00), Some(0xDC00..0xE000)) => 2 * ESCAPE_BYTES,
            (Some(0xD800..0xE000), _) => {
                mended.get_or_insert_with(|| json.to_vec())[at..at + ESCAPE_BYTES].copy_from_slice(br"\ufffd");
                ESCAPE_BYTES
            }
            _ => 2,
        };
    }
    mended
}

fn first_name(name: &str, splits: bool) -> &str {
    name.split_once('.').filter(|_| splits).map_or(name, |(first, _)| first)
}

fn split(name: Cow<'_, str>, splits: bool) -> (Cow<'_, str>, Option<Cow<'_, str>>) {
    let Some(dot) = name.find('.').filter(|_| splits) else { return (name, None) };
    match name {
        Cow::Borrowed(name) => (name[..dot].into(), Some(name[dot + 1..].into())),
        Cow::Owned(name) => (name[..dot].to_owned().into(), Some(name[dot + 1..].to_owned().into())),
    }
}

#[derive(Clone, Copy)]
struct Reader<'c> {
    /// `None` once a bound is exceeded.
    values_left: &'c Cell<Option<usize>>,
    /// The number of enclosing arrays and objects.
    nesting: usize,
    /// The number of names above the value.
    depth: usize,
}

impl Reader<'_> {
    fn spend<E: de::Error>(&self, count: usize) -> Result<(), E> {
        let left = self.values_left.get().and_then(|left| left.checked_sub(count));
        self.values_left.set(left.filter(|_| self.nesting <= NESTING_MAX));
        self.values_left.get().map(|_| ()).ok_or_else(|| E::custom("the data is too complex"))
    }
}

impl<'a> DeserializeSeed<'a> for Reader<'_> {
    type Value = Field<'a>;

    fn deserialize<D: de::Deserializer<'a>>(self, parser: D) -> Result<Field<'a>, D::Error> {
        self.spend(1)?;
        parser.deserialize_any(self)
    }
}

impl<'a> Visitor<'a> for Reader<'_> {
    type Value = Field<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Field<'a>, E> {
        Ok(Field::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Field<'a>, E> {
        Ok(Field::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Field<'a>, E> {
        Ok(Field::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Field<'a>, E> {
        Ok(Field::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Field<'a>, E> {
        Ok(Number::from_f64(value).map_or(Field::Null, Field::Number))
    }

    fn visit_borrowed_str<E>(self, text: &'a str) -> Result<Field<'a>, E> {
        Ok(Field::Text(text.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Field<'a>, E> {
        Ok(Field::Text(text.to_owned().into()))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<Field<'a>, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(Reader { nesting: self.nesting + 1, ..self })? {
            list.push(item);
        }
        Ok(Field::List(list))
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Field<'a>, A::Error> {
        let mut members = Vec::new();
        while let Some(Name(name)) = map.next_key()? {
            let dots = name.matches('.').take(DEPTH_MAX).count();
            self.spend(dots)?;
            let inner = Reader { nesting: self.nesting + 1, depth: self.depth + 1 + dots, ..self };
            members.push((name, map.next_value_seed(inner)?));
        }
        Ok(Field::object(members, self.depth))
    }
}

/// A JSON string, which is borrowed unless it has escapes.
#[derive(serde::Deserialize)]
pub(crate) struct Name<'a>(#[serde(borrow)] pub Cow<'a, str>);
