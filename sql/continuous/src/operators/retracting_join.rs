// SPDX-License-Identifier: Apache-2.0
//! A join whose result changes: one side is a table, or an outer join has no bound on time.
//!
//! Owns: the rows of both sides, and each row's number of matches. Must not know: event times.
//!
//! A preserved row without a match appears with nulls at once. Its first match takes that row back, and the retraction of
//! its last match brings that row again.

use super::pairing::{Candidate, Cursor, Pairing, RowIndex};
use crate::checkpoint::{Chunks, Store};
use crate::flow::{Flow, Sign, take, true_rows};
use crate::graph::{Durable, Next, Operator};
use crate::internals::layout_of;
use crate::state::{Keyed, NEVER, split_number, unknown_row, with_number};
use crate::{Refusal, Stop};
use spill::Budget;

pub(crate) struct RetractingJoin {
    pairing: Pairing,
    sides: [RowIndex; 2],
}

impl RetractingJoin {
    pub fn new(pairing: Pairing, budget: &Budget) -> Result<RetractingJoin, Refusal> {
        let [left, right] = pairing.columns.each_ref().map(|columns| RowIndex::new(columns, Keyed::new(budget)));
        Ok(RetractingJoin { pairing, sides: [left?, right?] })
    }

    /// Counts a match of a stored row of `side`. True if that match is the row's first, or was its last.
    fn count_match(&mut self, side: usize, candidate: &Candidate, sign: Sign) -> Result<bool, Stop> {
        let entries = &mut self.sides[side].entries;
        let value = entries.get(&candidate.entry)?.ok_or_else(unknown_row)?;
        let (note, count) = split_number(&value);
        let before = split_number(note).1;
        let after = before + sign.change();
        entries.put(&candidate.entry, &with_number(&with_number(&[], after), count), NEVER)?;
        Ok(before == 0 || after == 0)
    }

    /// Emits the changes that the candidates cause, and adds the matches of each row of `flow` to `match_counts`.
    fn join(
        &mut self,
        side: usize,
        flow: &Flow,
        candidates: &[Candidate],
        match_counts: &mut [i64],
        next: &mut Next,
    ) -> Result<(), Stop> {
        let other = 1 - side;
        let sign = flow.sign();
        let stored = self.sides[other].codec.decode(candidates.iter().map(Candidate::stored_row))?;
        let own = take(flow.batch.columns(), &candidates.iter().map(|it| it.row).collect::<Vec<_>>())?;
        let pairs = self.pairing.pairs(side, &own, &stored, sign.tags(candidates.len()))?;
        let mut matches = Vec::new();
        let mut toggled = Vec::new();
        for at in true_rows(&next.context.test(&self.pairing.condition, &pairs)?.is_true) {
            let candidate = &candidates[at];
            match_counts[candidate.row as usize] += candidate.count as i64;
            matches.push((at, candidate.count));
            if self.pairing.is_preserved[other] && self.count_match(other, candidate, sign)? {
                toggled.push((at, candidate.count));
            }
        }
        let unmatched = |sign: Sign| self.pairing.unmatched(other, &stored, sign.tags(candidates.len()));
        // The retractions come first, because a pair and the row with nulls can have the same key.
        let changes = match sign {
            Sign::Insert => [(unmatched(Sign::Retract)?, toggled), (pairs, matches)],
            Sign::Retract => [(pairs, matches), (unmatched(Sign::Insert)?, toggled)],
        };
        changes.into_iter().try_for_each(|(flow, rows)| next.emit_copies(&flow, rows.into_iter()))
    }
}

impl Operator for RetractingJoin {
    fn push(&mut self, side: usize, flow: Flow, next: &mut Next) -> Result<(), Stop> {
        let (flow, keys) = self.pairing.keys_of(side, flow, next.context)?;
        let mut match_counts = vec![0; flow.tags.len()];
        let mut cursor = Cursor::default();
        while cursor.row < flow.tags.len() {
            let candidates = self.sides[1 - side].candidates(&flow, &keys, &mut cursor)?;
            self.join(side, &flow, &candidates, &mut match_counts, next)?;
        }
        if !self.pairing.is_preserved[side] {
            return self.sides[side].apply(&flow, &keys, None);
        }
        self.sides[side].apply(&flow, &keys, Some(&match_counts))?;
        let unmatched = flow.filter(&match_counts.iter().map(|count| Some(*count == 0)).collect())?;
        next.emit(self.pairing.unmatched(side, unmatched.batch.columns(), unmatched.tags)?)
    }

    fn durable(&mut self) -> Option<&mut dyn Durable> {
        Some(self)
    }

    fn state_bytes(&self) -> usize {
        self.sides.iter().map(|side| side.entries.bytes()).sum()
    }
}

impl Durable for RetractingJoin {
    fn layout(&self) -> String {
        let Pairing { is_preserved, key_codec, schema, .. } = &self.pairing;
        format!("retracting join {is_preserved:?} by {} of {}", layout_of(&key_codec.schema), layout_of(schema))
    }

    fn checkpoint(&mut self, store: &mut Store) -> Result<(), Stop> {
        self.sides[0].entries.checkpoint(store, 0)?;
        self.sides[1].entries.checkpoint(store, 1)
    }

    fn restore(&mut self, chunks: &mut Chunks, _: i64) -> Result<(), Stop> {
        self.sides[0].entries.restore(chunks, 0)?;
        self.sides[1].entries.restore(chunks, 1)
    }
}
