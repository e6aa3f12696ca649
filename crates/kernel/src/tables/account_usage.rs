// SPDX-License-Identifier: Apache-2.0
//! The payer of every note and of all volatile state of the coordinators.
//!
//! Owns: the sums by namespace and user, and the notes that store each note's payer.
//! Must not know: what a note means, or the limits (`journal/limits/capacity.rs`).
//!
//! ```text
//! key:   coordinator u8 | the note's key
//! value: namespace u64 | user, to the end
//! ```
//! Invariants:
//! - [`crate::state::State::apply`] enters every note here, so no coordinator can store a note that nobody counts.
//! - A payer follows its note, in the log and in a checkpoint, and ends with that note.
//! - A note of an older version has no payer until a client writes that note again.

use crate::api::account::Payer;
use crate::api::command::Ctx;
use crate::api::coordinator::{Coordinator, Decision, Mirroring, Note};
use crate::api::live_state::Parting;
use crate::limits::footprint::Tally;
use bytes::Bytes;
use model::{Now, Ticket};
use std::collections::BTreeMap;
use std::ops::Bound;

/// The coordinator number of the holdings, as stored. A checkpoint loads in this order, so no payer precedes its note.
pub const HOLDINGS: u8 = 192;

/// One entry in a tree node that may be half empty, and the allocation of its key.
const ENTRY_BYTES: usize = 128;

/// Whether a holding is a note, or memory that a restart frees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Life {
    Durable,
    Volatile,
}

#[derive(Debug, Default)]
pub(crate) struct Holdings {
    books: BTreeMap<u8, Book>,
    /// The memory of the books themselves.
    bytes: u64,
}

/// The holdings of one coordinator.
#[derive(Debug, Default)]
struct Book {
    by_life: [BTreeMap<Box<[u8]>, Holding>; 2],
    tally: Tally,
}

#[derive(Debug)]
struct Holding {
    payer: Option<Payer>,
    bytes: u64,
}

impl Holdings {
    /// The key of the note that stores the payer of a note.
    pub(crate) fn key(which: u8, key: &[u8]) -> Bytes {
        [&[which], key].concat().into()
    }

    /// The price of `bytes` of a coordinator's memory, which includes the entry here.
    pub(crate) fn price(key: &[u8], bytes: u64) -> u64 {
        bytes + (ENTRY_BYTES + key.len()) as u64
    }

    pub(crate) fn tally(&self, which: u8) -> Option<&Tally> {
        self.books.get(&which).map(|book| &book.tally)
    }

    pub(crate) fn tallies(&self) -> impl Iterator<Item = &Tally> {
        self.books.values().map(|book| &book.tally)
    }

    /// The price of a holding, or 0.
    pub(crate) fn bytes(&self, which: u8, life: Life, key: &[u8]) -> u64 {
        self.get(which, life, key).map_or(0, |holding| holding.bytes)
    }

    /// The payer of the note with this key, or else of the volatile state with this key.
    pub(crate) fn payer(&self, which: u8, key: &[u8]) -> Option<&Payer> {
        [Life::Durable, Life::Volatile].into_iter().find_map(|life| self.payer_of(which, life, key))
    }

    pub(crate) fn payer_of(&self, which: u8, life: Life, key: &[u8]) -> Option<&Payer> {
        self.get(which, life, key)?.payer.as_ref()
    }

    /// The coordinator and the key of the first note behind `after`. `None` begins with the first note of `which`.
    pub(crate) fn next_note(&self, which: u8, after: Option<&[u8]>) -> Option<(u8, &[u8])> {
        self.books.range(which..).find_map(|(of, book)| {
            let from = after.filter(|_| *of == which).map_or(Bound::Unbounded, Bound::Excluded);
            let (key, _) = book.by_life[Life::Durable as usize].range::<[u8], _>((from, Bound::Unbounded)).next()?;
            Some((*of, &**key))
        })
    }

    /// The note that gives an existing note this payer. `None` if nothing would change.
    pub(crate) fn assignment(&self, which: u8, key: &[u8], payer: &Payer) -> Option<Note> {
        let is_other = self.get(which, Life::Durable, key)?.payer.as_ref() != Some(payer);
        is_other.then(|| Note { key: Holdings::key(which, key), value: Some(payer.encode()) })
    }

    /// Enters or resizes a holding, which keeps its payer. `bytes` is the coordinator's own memory.
    pub(crate) fn put(&mut self, which: u8, life: Life, key: &[u8], bytes: u64) {
        let Book { by_life, tally } = self.books.entry(which).or_default();
        let bytes = Holdings::price(key, bytes);
        let Some(holding) = by_life[life as usize].get_mut(key) else {
            self.bytes += Holdings::price(key, 0);
            by_life[life as usize].insert(key.into(), Holding { payer: None, bytes });
            return;
        };
        let before_bytes = std::mem::replace(&mut holding.bytes, bytes);
        if let Some(payer) = &holding.payer {
            payer.resize(tally, before_bytes, bytes);
        }
    }

    /// Removes a holding, and returns its payer.
    pub(crate) fn remove(&mut self, which: u8, life: Life, key: &[u8]) -> Option<Payer> {
        let Book { by_life, tally } = self.books.get_mut(&which)?;
        let Holding { payer, bytes } = by_life[life as usize].remove(key)?;
        self.bytes -= Holdings::price(key, 0);
        payer.inspect(|payer| payer.resize(tally, bytes, 0))
    }

    pub(crate) fn assign(&mut self, which: u8, life: Life, key: &[u8], mut payer: Payer) {
        let Some(Book { by_life, tally }) = self.books.get_mut(&which) else { return };
        let Some(holding) = by_life[life as usize].get_mut(key) else { return };
        if let Some(before) = &holding.payer {
            before.resize(tally, holding.bytes, 0);
        }
        payer.resize(tally, 0, holding.bytes);
        payer.user = tally.shared_name(payer.namespace, payer.user.as_ref());
        holding.payer = Some(payer);
    }

    fn get(&self, which: u8, life: Life, key: &[u8]) -> Option<&Holding> {
        self.books.get(&which)?.by_life[life as usize].get(key)
    }
}

impl Coordinator for Holdings {
    fn which(&self) -> u8 {
        HOLDINGS
    }

    /// A mirrored note brings its payer along.
    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn hand_over(&self) -> Parting {
        Parting::default()
    }

    /// The journal writes the notes, so a request changes nothing.
    fn handle(&mut self, _now: Now, ctx: &Ctx, ticket: Ticket, _input: &Bytes) -> Decision {
        Decision { replies: vec![(ctx.holder, ticket, Bytes::new())], ..Decision::default() }
    }

    fn held_bytes(&self) -> u64 {
        self.bytes
    }

    fn apply(&mut self, note: &Note) {
        if let Some(((which, key), payer)) = note.key.split_first().zip(note.value.as_deref().and_then(Payer::decode)) {
            self.assign(*which, Life::Durable, key, payer);
        }
    }

    fn snapshot(&self, emit: &mut dyn FnMut(Note)) {
        for (which, book) in &self.books {
            for (key, holding) in &book.by_life[Life::Durable as usize] {
                if let Some(payer) = &holding.payer {
                    emit(Note { key: Holdings::key(*which, key), value: Some(payer.encode()) });
                }
            }
        }
    }

    fn note(&self, key: &Bytes) -> Option<Bytes> {
        let (which, key) = key.split_first()?;
        self.payer_of(*which, Life::Durable, key).map(Payer::encode)
    }
}

/// False for the node's own notes: users and grants, transfers, fan-outs, standings, lineages, and the payers.
pub(crate) fn has_payers(which: u8) -> bool {
    !matches!(
        which,
        crate::auth::ACCESS
            | crate::tables::outbox::OUTBOX
            | crate::tables::fanouts::FANOUTS
            | crate::tables::lineages::LINEAGES
            | crate::mirror::table::SITES
            | HOLDINGS
    )
}

/// The charge for a piece of a coordinator's volatile state: its key, the coordinator's own bytes, and the payer.
pub(crate) type Charge = (Vec<u8>, u64, Option<Payer>);

impl Holdings {
    pub(crate) fn volatile_charges(&self, which: u8) -> Vec<Charge> {
        let volatile = self.books.get(&which).into_iter().flat_map(|book| &book.by_life[Life::Volatile as usize]);
        volatile.map(|(key, held)| (key.to_vec(), held.bytes - Holdings::price(key, 0), held.payer.clone())).collect()
    }
}
