// SPDX-License-Identifier: Apache-2.0
//! The difference between two texts, line by line.
//!
//! Owns: the longest common subsequence of lines, and its bound.
//! Must not know: how a difference is shown.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// 2,000 lines against 2,000, in 8 MB. A larger changed range appears as wholly removed and wholly added.
const CELLS_MAX: usize = 4_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    Same,
    Removed,
    Added,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub change: Change,
    pub text: &'a str,
}

/// Every line of both texts, in order. Removed lines precede the lines that replace them.
pub fn line_difference<'a>(old: &'a str, new: &'a str) -> Vec<Line<'a>> {
    let old: Vec<_> = old.lines().collect();
    let new: Vec<_> = new.lines().collect();
    let head = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let tail = old[head..].iter().rev().zip(new[head..].iter().rev()).take_while(|(old, new)| old == new).count();
    let removed = &old[head..old.len() - tail];
    let added = &new[head..new.len() - tail];

    let mut lines = Vec::new();
    let mut push = |change, texts: &[&'a str]| lines.extend(texts.iter().map(|text| Line { change, text }));
    push(Change::Same, &old[..head]);
    let mut old_at = 0;
    let mut new_at = 0;
    for (old_index, new_index) in common_lines(removed, added) {
        push(Change::Removed, &removed[old_at..old_index]);
        push(Change::Added, &added[new_at..new_index]);
        push(Change::Same, &removed[old_index..=old_index]);
        (old_at, new_at) = (old_index + 1, new_index + 1);
    }
    push(Change::Removed, &removed[old_at..]);
    push(Change::Added, &added[new_at..]);
    push(Change::Same, &old[old.len() - tail..]);
    lines
}

/// The positions of a longest common subsequence, or none beyond the bound.
fn common_lines(old: &[&str], new: &[&str]) -> Vec<(usize, usize)> {
    let width = new.len() + 1;
    if (old.len() + 1).saturating_mul(width) > CELLS_MAX {
        return Vec::new();
    }
    // Numbers stand for the lines, so that a cell costs the same for lines of any length.
    let numbers: BTreeMap<&str, usize> = old.iter().chain(new).copied().zip(0..).collect();
    let [old, new] = [old, new].map(|lines| lines.iter().map(|line| numbers[line]).collect::<Vec<_>>());
    let mut lengths = vec![0_u16; (old.len() + 1) * width];
    for (row, old_line) in old.iter().enumerate().rev() {
        for (column, new_line) in new.iter().enumerate().rev() {
            let at = row * width + column;
            lengths[at] = if old_line == new_line {
                lengths[at + width + 1] + 1
            } else {
                lengths[at + 1].max(lengths[at + width])
            };
        }
    }
    let mut common = Vec::new();
    let mut row = 0;
    let mut column = 0;
    while row < old.len() && column < new.len() {
        let at = row * width + column;
        if old[row] == new[column] {
            common.push((row, column));
            (row, column) = (row + 1, column + 1);
        } else if lengths[at + width] >= lengths[at + 1] {
            row += 1;
        } else {
            column += 1;
        }
    }
    common
}
