// SPDX-License-Identifier: Apache-2.0
//! The operators of a pattern, each on one value.
//!
//! Owns: the meaning and the cost of each operator. Must not know: arrays, objects, or the syntax.

use crate::fields::Field;
use kernel::auth::Network;
use model::glob;
use serde_json::Number;
use std::ops::{Bound, RangeBounds};

const BYTES_PER_STEP: usize = 64;
/// The longest spelling of an IP address.
const ADDRESS_BYTES_MAX: usize = 45;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Comparison {
    Null,
    Bool(bool),
    Number(Number),
    Text(String),
    Prefix(String),
    Suffix(String),
    /// The three variants without case hold [`folded`] characters.
    TextWithoutCase(Vec<char>),
    PrefixWithoutCase(Vec<char>),
    SuffixWithoutCase(Vec<char>),
    /// The texts before, between and after the stars. At least one.
    Wildcard(Vec<String>),
    Range(Bound<f64>, Bound<f64>),
    Network(Network),
    Exists(bool),
    /// Holds no further `AnythingBut`.
    AnythingBut(Vec<Comparison>),
}

impl Comparison {
    /// Tests a value that is neither an array nor an object.
    pub(super) fn accepts(&self, value: &Field<'_>) -> bool {
        let text = |test: &dyn Fn(&str) -> bool| value.text().is_some_and(test);
        match self {
            Comparison::Null => *value == Field::Null,
            Comparison::Bool(own) => value.boolean() == Some(*own),
            Comparison::Number(own) => value.number().is_some_and(|number| are_equal(own, &number)),
            Comparison::Text(own) => value.text() == Some(own),
            Comparison::Prefix(own) => text(&|text| text.starts_with(own)),
            Comparison::Suffix(own) => text(&|text| text.ends_with(own)),
            Comparison::TextWithoutCase(own) => text(&|text| folded(text).eq(own.iter().copied())),
            Comparison::PrefixWithoutCase(own) => text(&|text| folded(text).take(own.len()).eq(own.iter().copied())),
            Comparison::SuffixWithoutCase(own) => {
                text(&|text| folded(text).rev().take(own.len()).eq(own.iter().rev().copied()))
            }
            Comparison::Wildcard(parts) => text(&|text| glob::matches_parts(parts.iter().map(String::as_str), text)),
            Comparison::Range(low, high) => {
                value.number().and_then(|number| number.as_f64()).is_some_and(|number| (*low, *high).contains(&number))
            }
            Comparison::Network(network) => {
                text(&|text| text.len() <= ADDRESS_BYTES_MAX && text.parse().is_ok_and(|ip| network.contains(ip)))
            }
            Comparison::Exists(exists) => *exists,
            Comparison::AnythingBut(list) => !list.iter().any(|comparison| comparison.accepts(value)),
        }
    }

    /// The most steps that [`Comparison::accepts`] takes.
    pub(super) fn steps(&self, value: &Field<'_>) -> u64 {
        let bytes = value.text().map_or(0, str::len);
        let steps = match self {
            Comparison::AnythingBut(list) => return list.iter().map(|comparison| comparison.steps(value)).sum(),
            Comparison::Text(own) | Comparison::Prefix(own) | Comparison::Suffix(own) => {
                own.len().min(bytes) / BYTES_PER_STEP
            }
            Comparison::TextWithoutCase(own)
            | Comparison::PrefixWithoutCase(own)
            | Comparison::SuffixWithoutCase(own) => own.len().min(bytes) / 4,
            Comparison::Wildcard(parts) => parts.len() + bytes / BYTES_PER_STEP,
            Comparison::Network(_) => 4,
            Comparison::Null
            | Comparison::Bool(_)
            | Comparison::Number(_)
            | Comparison::Range(..)
            | Comparison::Exists(_) => 0,
        };
        1 + steps as u64
    }
}

/// The characters of a text without their case. The way over upper case joins the two forms of the Greek sigma.
pub(super) fn folded(text: &str) -> impl DoubleEndedIterator<Item = char> {
    text.chars().flat_map(char::to_uppercase).flat_map(char::to_lowercase)
}

/// Integers compare exactly, because neighbouring ids of 64 bits share one float.
fn are_equal(one: &Number, other: &Number) -> bool {
    if one.is_f64() || other.is_f64() { one.as_f64() == other.as_f64() } else { one == other }
}
