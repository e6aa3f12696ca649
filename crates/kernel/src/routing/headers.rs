// SPDX-License-Identifier: Apache-2.0
//! Header routing: finds the bindings that a message satisfies without testing each binding.
//!
//! Owns: value equality, a binding's conditions, and the index.
//! Must not know: how a protocol encodes a table.
//!
//! Values compare as in RabbitMQ. Numbers compare by value, across widths and between integers and floats. Text and
//! bytes compare bytewise. Nested values are equal only if their encodings are, types included.
//!
//! A void value in a binding tests only for presence. Names starting with `x-` are ignored unless the binding opts in,
//! and `x-match` is always ignored. Without conditions, "all" matches every message and "any" matches none.
//!
//! An "all" binding is indexed under its rarest pair at bind time and checked in full on a hit. An "any" binding is
//! indexed under every pair. A route costs two lookups per message header, plus one check per candidate binding.
//! Like a fan-out, the worst case is linear in the bindings, so a header route has no step budget.

use crate::routing::{Binding, Destination};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use foldhash::fast::FixedState;
use model::varint;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};
use std::sync::Arc;

/// Maximum header conditions in one binding. Larger bindings are rejected.
pub const PAIRS_MAX: usize = 1_000;

/// A header's value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    Void,
    Bool(bool),
    /// An integer of any width, or a timestamp.
    Int(i64),
    Float(f64),
    /// Text or bytes.
    Bytes(&'a [u8]),
    /// A decimal, list or table: a type byte followed by the encoded value.
    Other(&'a [u8]),
}

const VOID: u8 = 0;
const BOOL: u8 = 1;
const INT: u8 = 2;
const FLOAT: u8 = 3;
const BYTES: u8 = 4;
const OTHER: u8 = 5;
/// Replaces the value in a presence test.
const PRESENT: u8 = 255;

impl Value<'_> {
    /// Writes a canonical encoding, so that equal values give equal bytes. NaN matches only a binding to the same NaN.
    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            Value::Void => out.push(VOID),
            Value::Bool(value) => out.extend_from_slice(&[BOOL, u8::from(value)]),
            Value::Int(value) => put_int(out, value),
            // 2^63 itself is out of range, and exact as a float.
            Value::Float(value)
                if value.trunc() == value
                    && (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&value) =>
            {
                put_int(out, value as i64);
            }
            Value::Float(value) => {
                out.push(FLOAT);
                out.extend_from_slice(&value.to_le_bytes());
            }
            Value::Bytes(value) => {
                out.push(BYTES);
                out.extend_from_slice(value);
            }
            Value::Other(value) => {
                out.push(OTHER);
                out.extend_from_slice(value);
            }
        }
    }
}

impl Value<'_> {
    /// The canonical encoding of the value.
    pub(super) fn as_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }
}

fn put_int(out: &mut Vec<u8>, value: i64) {
    out.push(INT);
    out.extend_from_slice(&value.to_le_bytes());
}

/// Encodes an index key from a name and a value. `None` stands for any value.
fn put_pair(out: &mut Vec<u8>, name: &[u8], value: Option<&Value<'_>>) {
    varint::write_u64(out, name.len() as u64);
    out.extend_from_slice(name);
    match value {
        Some(value) => value.put(out),
        None => out.push(PRESENT),
    }
}

/// Selects whether all or any conditions must match, and whether `x-` names count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Matching {
    #[default]
    All,
    Any,
    AllWithX,
    AnyWithX,
}

impl Matching {
    fn is_any(self) -> bool {
        matches!(self, Matching::Any | Matching::AnyWithX)
    }

    fn counts(self, name: &[u8]) -> bool {
        let with_x = matches!(self, Matching::AllWithX | Matching::AnyWithX);
        name != b"x-match" && (with_x || !name.starts_with(b"x-"))
    }
}

/// A binding's header conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HeaderConditions {
    is_any: bool,
    /// Encoded as index keys; sorted and unique.
    pairs: Box<[Bytes]>,
}

impl HeaderConditions {
    /// Builds the conditions from a binding's arguments.
    pub fn of<'a>(matching: Matching, arguments: impl Iterator<Item = (&'a [u8], Value<'a>)>) -> HeaderConditions {
        let mut pairs: Vec<Bytes> = Vec::new();
        let mut pair = Vec::new();
        for (name, value) in arguments.filter(|(name, _)| matching.counts(name)) {
            pair.clear();
            put_pair(&mut pair, name, if value == Value::Void { None } else { Some(&value) });
            pairs.push(Bytes::copy_from_slice(&pair));
        }
        pairs.sort();
        pairs.dedup();
        HeaderConditions { is_any: matching.is_any(), pairs: pairs.into() }
    }

    /// The inverse of `parts`. `None` if the pairs are not sorted and unique.
    pub(crate) fn of_parts(is_any: bool, pairs: Vec<Bytes>) -> Option<HeaderConditions> {
        pairs.is_sorted_by(|one, other| one < other).then(|| HeaderConditions { is_any, pairs: pairs.into() })
    }

    /// Returns whether one match suffices, and the encoded pairs.
    pub(crate) fn parts(&self) -> (bool, &[Bytes]) {
        (self.is_any, &self.pairs)
    }

    /// Number of conditions.
    pub fn len(&self) -> usize {
        self.pairs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }
}

/// A message's headers as index keys, each with and without its value.
struct MessageHeaders {
    bytes: Vec<u8>,
    /// Ranges of `bytes`, sorted by content.
    pairs: Vec<(usize, usize)>,
}

impl MessageHeaders {
    /// The last value of a repeated name wins.
    fn of(headers: &[(&[u8], Value<'_>)]) -> MessageHeaders {
        let mut by_name: Vec<usize> = (0..headers.len()).collect();
        by_name.sort_by_key(|at| headers[*at].0);
        let mut offered = MessageHeaders { bytes: Vec::new(), pairs: Vec::with_capacity(headers.len() * 2) };
        for (place, at) in by_name.iter().enumerate() {
            let (name, value) = &headers[*at];
            if by_name.get(place + 1).is_some_and(|next| headers[*next].0 == *name) {
                continue;
            }
            for value in [Some(value), None] {
                let from = offered.bytes.len();
                put_pair(&mut offered.bytes, name, value);
                offered.pairs.push((from, offered.bytes.len()));
            }
        }
        let MessageHeaders { bytes, pairs } = &mut offered;
        pairs.sort_unstable_by(|one, other| bytes[one.0..one.1].cmp(&bytes[other.0..other.1]));
        offered
    }

    fn all(&self) -> impl Iterator<Item = &[u8]> {
        self.pairs.iter().map(|(from, to)| &self.bytes[*from..*to])
    }

    fn has(&self, pair: &[u8]) -> bool {
        self.pairs.binary_search_by(|(from, to)| self.bytes[*from..*to].cmp(pair)).is_ok()
    }
}

type BindingSet = RedBlackTreeMapSync<u64, Arc<Binding>>;

/// The index of a topic's header bindings.
#[derive(Clone, Debug)]
pub(super) struct HeaderTable {
    by_pair: HashTrieMapSync<Bytes, BindingSet, FixedState>,
    /// "All" bindings without conditions, which match every message.
    always: BindingSet,
}

impl Default for HeaderTable {
    fn default() -> HeaderTable {
        let by_pair = HashTrieMapSync::new_with_hasher_and_ptr_kind(FixedState::with_seed(0));
        HeaderTable { by_pair, always: BindingSet::default() }
    }
}

impl HeaderTable {
    pub(super) fn add(&mut self, binding: &Arc<Binding>) {
        let asked = &binding.arguments.asked;
        if asked.is_any {
            asked.pairs.iter().for_each(|pair| self.put(pair, binding));
            return;
        }
        let binding_count = |pair: &&Bytes| self.by_pair.get(*pair).map_or(0, BindingSet::size);
        match asked.pairs.iter().min_by_key(binding_count) {
            Some(pair) => self.put(pair, binding),
            None => self.always.insert_mut(binding.number, binding.clone()),
        }
    }

    fn put(&mut self, pair: &Bytes, binding: &Arc<Binding>) {
        let mut found = self.by_pair.get(pair).cloned().unwrap_or_default();
        // Remove the entry first, so that it is copied only if a snapshot shares it.
        self.by_pair.remove_mut(pair);
        found.insert_mut(binding.number, binding.clone());
        self.by_pair.insert_mut(pair.clone(), found);
    }

    pub(super) fn remove(&mut self, binding: &Binding) {
        self.always.remove_mut(&binding.number);
        for pair in &binding.arguments.asked.pairs {
            let Some(found) = self.by_pair.get(pair).filter(|found| found.contains_key(&binding.number)) else {
                continue;
            };
            let mut found = found.clone();
            self.by_pair.remove_mut(pair);
            found.remove_mut(&binding.number);
            if !found.is_empty() {
                self.by_pair.insert_mut(pair.clone(), found);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.by_pair.is_empty() && self.always.is_empty()
    }

    /// Visits the destination of each matching binding, possibly more than once.
    pub(super) fn each(&self, headers: &[(&[u8], Value<'_>)], take: &mut impl FnMut(Destination)) {
        self.always.values().for_each(|binding| take(binding.destination));
        if self.by_pair.is_empty() {
            return;
        }
        let offered = MessageHeaders::of(headers);
        for pair in offered.all() {
            let Some(found) = self.by_pair.get(pair) else { continue };
            for binding in found.values() {
                let asked = &binding.arguments.asked;
                if asked.is_any || asked.pairs.iter().all(|pair| offered.has(pair)) {
                    take(binding.destination);
                }
            }
        }
    }
}
