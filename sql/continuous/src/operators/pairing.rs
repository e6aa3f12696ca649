// SPDX-License-Identifier: Apache-2.0
//! The description of a join that its operators share, and the rows of one side by their keys.
//!
//! Owns: the order of a join's columns, and the search for partners. Must not know: when a row leaves.

use crate::flow::{Flow, Tag};
use crate::graph::Context;
use crate::internals::Expression;
use crate::state::{Codec, Encoded, Keyed, split_number, with_number};
use crate::{Refusal, Stop};
use datafusion::arrow::array::{ArrayRef, new_null_array};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::SchemaRef;
use spill::{Key, PAGE_ENTRIES_MAX};

pub(crate) const LEFT: usize = 0;
pub(crate) const RIGHT: usize = 1;

/// Rows of one key multiply, so only about this many bytes of pairs exist at a time.
const PAIRS_BYTES_MAX: usize = 4 << 20;

/// The condition and the output of a join, also of a lookup. Each array has the left side, then the right.
pub(crate) struct Pairing {
    /// Reads the columns of the output.
    pub condition: Expression,
    /// The left columns, then the right.
    pub schema: SchemaRef,
    pub columns: [SchemaRef; 2],
    /// The operands of the condition's equalities.
    pub keys: [Vec<Expression>; 2],
    pub key_codec: Codec,
    /// A row of this side that has no match appears with nulls.
    pub is_preserved: [bool; 2],
    pub null_equals_null: bool,
}

pub(crate) struct JoinKeys {
    pub encoded: Encoded,
    /// The rows that can match nothing.
    pub nulls: Option<NullBuffer>,
}

impl JoinKeys {
    pub fn get(&self, row: usize) -> Option<&[u8]> {
        self.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)).then(|| self.encoded.get(row))
    }
}

impl Pairing {
    /// Rejects the rows whose keys fail, and returns the others.
    pub fn keys_of(&self, side: usize, flow: Flow, context: &mut Context) -> Result<(Flow, JoinKeys), Stop> {
        let (flow, keys) = context.evaluate(&self.keys[side], flow)?;
        let nullable = keys.iter().filter(|_| !self.null_equals_null);
        let nulls = nullable.fold(None, |nulls, key| NullBuffer::union(nulls.as_ref(), key.logical_nulls().as_ref()));
        let encoded = self.key_codec.encode(&keys, flow.tags.len())?;
        Ok((flow, JoinKeys { encoded, nulls }))
    }

    /// `own` are the columns of `side`.
    pub fn pairs(&self, side: usize, own: &[ArrayRef], other: &[ArrayRef], tags: Vec<Tag>) -> Result<Flow, Stop> {
        let columns = if side == LEFT { [own, other] } else { [other, own] };
        Ok(Flow::new(&self.schema, columns.concat(), tags)?)
    }

    /// The rows of `side` with nulls for the other side.
    pub fn unmatched(&self, side: usize, own: &[ArrayRef], tags: Vec<Tag>) -> Result<Flow, Stop> {
        let nulls = self.columns[1 - side].fields().iter().map(|field| new_null_array(field.data_type(), tags.len()));
        self.pairs(side, own, &nulls.collect::<Vec<_>>(), tags)
    }
}

/// The rows of one side, which can be taken back.
///
/// ```text
/// key of the join | row -> the number of its matches, if the side is preserved | the number of such rows
/// ```
pub(crate) struct RowIndex {
    pub codec: Codec,
    pub entries: Keyed,
}

/// A stored row that has the key of a row in a flow.
pub(crate) struct Candidate {
    /// The position in the flow.
    pub row: u32,
    pub entry: Key,
    key_bytes: usize,
    /// The number of equal stored rows.
    pub count: usize,
}

impl Candidate {
    pub fn stored_row(&self) -> &[u8] {
        &self.entry[self.key_bytes..]
    }
}

/// The place at which the search for the candidates of a flow continues.
#[derive(Default)]
pub(crate) struct Cursor {
    /// All candidates of the earlier rows have been found.
    pub row: usize,
    entry: Option<Key>,
}

impl RowIndex {
    pub fn new(columns: &SchemaRef, entries: Keyed) -> Result<RowIndex, Refusal> {
        Ok(RowIndex { codec: Codec::new(columns.clone())?, entries })
    }

    /// Adds or removes the rows of `flow`. A row that can match nothing is not stored.
    pub fn apply(&mut self, flow: &Flow, keys: &JoinKeys, match_counts: Option<&[i64]>) -> Result<(), Stop> {
        for (row, bytes) in self.codec.encode_batch(&flow.batch)?.iter().enumerate() {
            let Some(key) = keys.get(row) else { continue };
            let note = match_counts.map_or_else(Key::new, |counts| with_number(&[], counts[row]));
            self.entries.add_with(&[key, bytes].concat(), flow.sign().change(), &note)?;
        }
        Ok(())
    }

    /// The next candidates of `flow`, in the order of its rows.
    pub fn candidates(&self, flow: &Flow, keys: &JoinKeys, cursor: &mut Cursor) -> Result<Vec<Candidate>, Stop> {
        let row_bytes = crate::flow::bytes_of(&flow.batch) / flow.tags.len();
        let mut found = Vec::new();
        let mut bytes = 0;
        while cursor.row < flow.tags.len() {
            if let Some(key) = keys.get(cursor.row) {
                let from = cursor.entry.take();
                self.entries.scan_from(key, from.as_deref().unwrap_or(key), |entry, value| {
                    let entry = Key::from(entry);
                    if found.len() >= PAGE_ENTRIES_MAX || bytes >= PAIRS_BYTES_MAX {
                        cursor.entry = Some(entry);
                        return false;
                    }
                    bytes += row_bytes + entry.len();
                    let count = split_number(value).1 as usize;
                    found.push(Candidate { row: cursor.row as u32, entry, key_bytes: key.len(), count });
                    true
                })?;
            }
            if cursor.entry.is_some() {
                break;
            }
            cursor.row += 1;
        }
        Ok(found)
    }
}
