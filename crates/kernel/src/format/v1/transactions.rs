// SPDX-License-Identifier: Apache-2.0
//! The stored form of a partition's transactions (`log/transactions.rs`).
//!
//! Layout (little-endian; `text` = varint length, UTF-8; `opt` = u8 0 or 1, then u64):
//! ```text
//! in the partition's object:  open varint, each { producer u64, epoch i16, name text, first offset opt }
//!                             | pending varint, each { from u64, to u64 } | first aborted marker opt
//! a page of aborted entries:  each { producer u64, marker u64, marker - first varint, marker + 1 - stable varint }
//! ```
//! A page holds the entries whose markers lie in one range of offsets, so a delta rewrites only the last page.
//! No delta deletes a page. A load ignores the entries before the first aborted marker, and a base leaves them out.

use crate::format::v1::OFFSET_MAX;
use crate::format::v1::fields::{Fields, put_optional_u64, put_text};
use crate::log::transactions::{Aborted, Open, Transactions};
use model::{Offset, ProducerEpoch, ProducerId, varint};

/// An aborted transaction takes two offsets at least, so a page has at most 2,048 entries.
const PAGE_OFFSETS: u64 = 4_096;

/// The part of a partition's object that describes its transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionsObject {
    /// Without the aborted entries.
    pub lists: Transactions,
    pub aborted_from: Option<Offset>,
}

/// Encodes the lists of a partition that starts at `start`. Returns `None` if the lists hold nothing durable.
pub(crate) fn encode(transactions: &Transactions, start: Offset) -> Option<Vec<u8>> {
    let aborted_from = transactions.aborted().get(transactions.aborted_index(start)).map(|aborted| aborted.marker.0);
    if transactions.open().is_empty() && transactions.pending_feed.is_empty() && aborted_from.is_none() {
        return None;
    }
    let mut out = Vec::new();
    varint::write_u64(&mut out, transactions.open().len() as u64);
    for (producer, open) in transactions.open() {
        out.extend_from_slice(&producer.0.to_le_bytes());
        out.extend_from_slice(&open.epoch.0.to_le_bytes());
        put_text(&mut out, &open.name);
        put_optional_u64(&mut out, open.first.map(|first| first.0));
    }
    varint::write_u64(&mut out, transactions.pending_feed.len() as u64);
    for range in &transactions.pending_feed {
        out.extend_from_slice(&range.start.0.to_le_bytes());
        out.extend_from_slice(&range.end.0.to_le_bytes());
    }
    put_optional_u64(&mut out, aborted_from);
    Some(out)
}

/// Decodes the lists of a partition that ends at `next`.
pub(crate) fn read(fields: &mut Fields<'_>, next: Offset) -> TransactionsObject {
    let mut lists = Transactions::default();
    for _ in 0..fields.count(12) {
        let producer = ProducerId(fields.u64() as i64);
        let epoch = ProducerEpoch(fields.i16());
        let open = Open { epoch, name: fields.text(), first: fields.optional_u64().map(Offset) };
        fields.require(open.first.is_none_or(|first| first < next));
        lists.put_open(producer, open);
    }
    for _ in 0..fields.count(16) {
        let range = Offset(fields.u64())..Offset(fields.u64());
        let continues = lists.pending_feed.back().is_none_or(|last| last.end < range.start);
        fields.require(continues && range.start < range.end && range.end <= next);
        lists.pending_feed.push_back(range);
    }
    TransactionsObject { lists, aborted_from: fields.optional_u64().map(Offset) }
}

/// Encodes, by page number, the pages with an entry at or after `changed_from`. Entries before `start` are left out.
pub(crate) fn encode_pages(transactions: &Transactions, start: Offset, changed_from: Offset) -> Vec<(u64, Vec<u8>)> {
    let from = Offset(changed_from.0 / PAGE_OFFSETS * PAGE_OFFSETS).max(start);
    let mut pages: Vec<(u64, Vec<u8>)> = Vec::new();
    for aborted in transactions.aborted().range(transactions.aborted_index(from)..) {
        let number = aborted.marker.0 / PAGE_OFFSETS;
        let mut out = pages.pop_if(|(last, _)| *last == number).map_or_else(Vec::new, |(_, out)| out);
        out.extend_from_slice(&aborted.producer.0.to_le_bytes());
        out.extend_from_slice(&aborted.marker.0.to_le_bytes());
        varint::write_u64(&mut out, aborted.marker.0 - aborted.first.0);
        varint::write_u64(&mut out, aborted.marker.0 + 1 - aborted.stable.0);
        pages.push((number, out));
    }
    pages
}

pub(crate) fn read_page(fields: &mut Fields<'_>, number: u64) -> Vec<Aborted> {
    let mut entries: Vec<Aborted> = Vec::new();
    while !fields.failed() && !fields.is_empty() {
        let producer = ProducerId(fields.u64() as i64);
        let marker = fields.u64();
        let first = marker.checked_sub(fields.varint());
        let stable = marker.saturating_add(1).checked_sub(fields.varint());
        let continues = entries.last().is_none_or(|last| last.marker.0 < marker);
        fields.require(continues && marker < OFFSET_MAX && marker / PAGE_OFFSETS == number);
        match first.zip(stable) {
            Some((first, stable)) => {
                entries.push(Aborted { producer, first: Offset(first), marker: Offset(marker), stable: Offset(stable) })
            }
            None => fields.require(false),
        }
    }
    entries
}
