// SPDX-License-Identifier: Apache-2.0
//! A parsed condition, and its value in SQL's three-valued logic.
//!
//! Every property is text. A comparison converts the text to the type of the other side.
//! A missing property, or text that does not convert, makes the comparison unknown.
//! Must not know: the syntax.

use std::cmp::Ordering;

#[derive(Clone, Debug, PartialEq)]
pub enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    Not(Box<Condition>),
    Compare(Operand, Comparison, Operand),
    IsNull(Operand),
    /// The property equals one of these sorted texts.
    In(Box<str>, Vec<Box<str>>),
    /// The property has this text at a place.
    Has(Box<str>, Anchor, Box<str>),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Operand {
    Property(Box<str>),
    Text(Box<str>),
    Number(Number),
    Bool(bool),
    Null,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anchor {
    Start,
    Anywhere,
    End,
}

/// Integers stay exact, because 64-bit ids do not fit into a float.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    Integer(i64),
    Float(f64),
}

#[derive(Clone, Copy)]
enum Value<'a> {
    Text(&'a str),
    Number(Number),
    Bool(bool),
}

impl Condition {
    pub fn one_of(property: Box<str>, mut texts: Vec<Box<str>>) -> Condition {
        texts.sort_unstable();
        Condition::In(property, texts)
    }

    /// `None` is SQL's unknown.
    pub fn evaluate<'a>(&self, property: &dyn Fn(&str) -> Option<&'a str>) -> Option<bool> {
        match self {
            Condition::All(parts) => decided_by(false, parts.iter().map(|part| part.evaluate(property))),
            Condition::Any(parts) => decided_by(true, parts.iter().map(|part| part.evaluate(property))),
            Condition::Not(inner) => inner.evaluate(property).map(|truth| !truth),
            Condition::Compare(left, comparison, right) => {
                left.value(property)?.compare(right.value(property)?).map(|order| comparison.accepts(order))
            }
            Condition::IsNull(operand) => Some(operand.value(property).is_none()),
            Condition::In(name, texts) => {
                property(name).map(|value| texts.binary_search_by(|text| (**text).cmp(value)).is_ok())
            }
            Condition::Has(name, place, text) => property(name).map(|value| match place {
                Anchor::Start => value.starts_with(&**text),
                Anchor::Anywhere => value.contains(&**text),
                Anchor::End => value.ends_with(&**text),
            }),
        }
    }
}

/// One `decisive` part decides the whole. Otherwise one unknown part makes the whole unknown.
fn decided_by(decisive: bool, parts: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut whole = Some(!decisive);
    for part in parts {
        match part {
            Some(truth) if truth == decisive => return part,
            Some(_) => {}
            None => whole = None,
        }
    }
    whole
}

impl Operand {
    fn value<'v, 'a: 'v>(&'v self, property: &dyn Fn(&str) -> Option<&'a str>) -> Option<Value<'v>> {
        match self {
            Operand::Property(name) => property(name).map(Value::Text),
            Operand::Text(text) => Some(Value::Text(text)),
            Operand::Number(number) => Some(Value::Number(*number)),
            Operand::Bool(truth) => Some(Value::Bool(*truth)),
            Operand::Null => None,
        }
    }
}

impl Comparison {
    fn accepts(self, order: Ordering) -> bool {
        match self {
            Comparison::Equal => order.is_eq(),
            Comparison::Unequal => order.is_ne(),
            Comparison::Less => order.is_lt(),
            Comparison::AtMost => order.is_le(),
            Comparison::Greater => order.is_gt(),
            Comparison::AtLeast => order.is_ge(),
        }
    }
}

impl Number {
    /// Reads a finite decimal number.
    pub fn parse(text: &str) -> Option<Number> {
        let float = || text.parse::<f64>().ok().filter(|float| float.is_finite()).map(Number::Float);
        text.parse().ok().map(Number::Integer).or_else(float)
    }

    fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(left), Number::Integer(right)) => Some(left.cmp(&right)),
            _ => self.float().partial_cmp(&other.float()),
        }
    }

    fn float(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Float(float) => float,
        }
    }
}

impl Value<'_> {
    fn compare(self, other: Value<'_>) -> Option<Ordering> {
        match (self, other) {
            (Value::Text(left), Value::Text(right)) => Some(left.cmp(right)),
            (Value::Text(left), Value::Number(right)) => Number::parse(left)?.compare(right),
            (Value::Text(left), Value::Bool(right)) => Some(left.eq_ignore_ascii_case("true").cmp(&right)),
            (_, Value::Text(_)) => other.compare(self).map(Ordering::reverse),
            (Value::Number(left), Value::Number(right)) => left.compare(right),
            (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(&right)),
            (Value::Number(_), Value::Bool(_)) | (Value::Bool(_), Value::Number(_)) => None,
        }
    }
}
