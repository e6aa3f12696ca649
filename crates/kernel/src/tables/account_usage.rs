// SPDX-License-Identifier: Apache-2.0
//! The account of every key-value pair and of all volatile state of the coordinators.
//!
//! Owns: the sums by namespace and user, and the pairs that store each pair's account.
//! Must not know: what a pair means, or the limits (`journal/limits/capacity.rs`).
//!
//! ```text
//! key:   coordinator u8 | the pair's key
//! value: namespace u64 | user, to the end
//! ```
//! Invariants:
//! - [`crate::state::State::apply`] enters every pair here, so no coordinator can store a pair that nobody counts.
//! - An account follows its pair, in the log and in a checkpoint, and ends with that pair.
//! - A pair of an older version has no account until a client writes that pair again.

use crate::api::account::Account;
use crate::api::coordinator::{KvPair, Mirroring, StateStore};
use crate::collections::sorted_map::SortedMap;
use crate::limits::footprint::Tally;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The store number of the holdings, as stored.
/// A checkpoint loads in this order, so no account precedes its key-value pair.
pub const ACCOUNT_USAGE: u8 = 192;

/// One entry of a [`SortedMap`], which may take twice its size, and the allocation of its key.
const ENTRY_BYTES: usize = 128;

/// Whether a holding is a key-value pair, or memory that a restart frees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Life {
    Durable,
    Volatile,
}

#[derive(Debug, Default)]
pub(crate) struct AccountUsage {
    books: BTreeMap<u8, Book>,
    /// The memory of the books themselves.
    bytes: u64,
}

/// The holdings of one coordinator.
#[derive(Debug, Default)]
struct Book {
    by_life: [SortedMap<Box<[u8]>, Holding>; 2],
    tally: Tally,
}

#[derive(Clone, Debug)]
struct Holding {
    account: Option<Account>,
    bytes: u64,
}

impl AccountUsage {
    /// The key of the key-value pair that stores the account of a pair.
    pub(crate) fn key(which: u8, key: &[u8]) -> Bytes {
        [&[which], key].concat().into()
    }

    /// The memory charge of `bytes` of a coordinator's memory, which includes the entry here.
    pub(crate) fn memory_bytes(key: &[u8], bytes: u64) -> u64 {
        bytes + (ENTRY_BYTES + key.len()) as u64
    }

    pub(crate) fn tally(&self, which: u8) -> Option<&Tally> {
        self.books.get(&which).map(|book| &book.tally)
    }

    pub(crate) fn tallies(&self) -> impl Iterator<Item = &Tally> {
        self.books.values().map(|book| &book.tally)
    }

    /// The memory charge of a holding, or 0.
    pub(crate) fn bytes(&self, which: u8, life: Life, key: &[u8]) -> u64 {
        self.get(which, life, key).map_or(0, |holding| holding.bytes)
    }

    /// The account of the key-value pair with this key, or else of the volatile state with this key.
    pub(crate) fn account(&self, which: u8, key: &[u8]) -> Option<&Account> {
        [Life::Durable, Life::Volatile].into_iter().find_map(|life| self.account_of(which, life, key))
    }

    pub(crate) fn account_of(&self, which: u8, life: Life, key: &[u8]) -> Option<&Account> {
        self.get(which, life, key)?.account.as_ref()
    }

    /// The coordinator, the key and the account of each pair that follows the pair `after` of `which`, in order.
    /// `None` begins with the first pair of `which`.
    pub(crate) fn pairs_after<'a>(
        &'a self,
        which: u8,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (u8, &'a [u8], Option<&'a Account>)> {
        self.books.range(which..).flat_map(move |(of, book)| {
            let from = after.filter(|_| *of == which).map_or(Bound::Unbounded, Bound::Excluded);
            let pairs = book.by_life[Life::Durable as usize].iter_from(from);
            pairs.map(|(key, holding)| (*of, &**key, holding.account.as_ref()))
        })
    }

    /// The key-value pair that gives an existing pair this account. `None` if nothing would change.
    pub(crate) fn assignment(&self, which: u8, key: &[u8], account: &Account) -> Option<KvPair> {
        let is_other = self.get(which, Life::Durable, key)?.account.as_ref() != Some(account);
        is_other.then(|| KvPair { key: AccountUsage::key(which, key), value: Some(account.encode()) })
    }

    /// Enters or resizes a holding, which keeps its account. `bytes` is the coordinator's own memory.
    pub(crate) fn put(&mut self, which: u8, life: Life, key: &[u8], bytes: u64) {
        let Book { by_life, tally } = self.books.entry(which).or_default();
        let bytes = AccountUsage::memory_bytes(key, bytes);
        let Some(holding) = by_life[life as usize].get_mut(key) else {
            self.bytes += AccountUsage::memory_bytes(key, 0);
            by_life[life as usize].insert(key.into(), Holding { account: None, bytes });
            return;
        };
        let before_bytes = std::mem::replace(&mut holding.bytes, bytes);
        if let Some(account) = &holding.account {
            account.resize(tally, before_bytes, bytes);
        }
    }

    /// Removes a holding, and returns its account.
    pub(crate) fn remove(&mut self, which: u8, life: Life, key: &[u8]) -> Option<Account> {
        let Book { by_life, tally } = self.books.get_mut(&which)?;
        let Holding { account, bytes } = by_life[life as usize].remove(key)?;
        self.bytes -= AccountUsage::memory_bytes(key, 0);
        account.inspect(|account| account.resize(tally, bytes, 0))
    }

    pub(crate) fn assign(&mut self, which: u8, life: Life, key: &[u8], mut account: Account) {
        let Some(Book { by_life, tally }) = self.books.get_mut(&which) else { return };
        let Some(holding) = by_life[life as usize].get_mut(key) else { return };
        if let Some(before) = &holding.account {
            before.resize(tally, holding.bytes, 0);
        }
        account.resize(tally, 0, holding.bytes);
        account.user = tally.shared_name(account.namespace, account.user.as_ref());
        holding.account = Some(account);
    }

    fn get(&self, which: u8, life: Life, key: &[u8]) -> Option<&Holding> {
        self.books.get(&which)?.by_life[life as usize].get(key)
    }
}

impl StateStore for AccountUsage {
    fn which(&self) -> u8 {
        ACCOUNT_USAGE
    }

    /// A mirrored key-value pair brings its account along.
    fn mirroring(&self, _key: &[u8]) -> Mirroring {
        Mirroring::Stays
    }

    fn held_bytes(&self) -> u64 {
        self.bytes
    }

    fn apply(&mut self, pair: &KvPair) {
        if let Some(((which, key), account)) =
            pair.key.split_first().zip(pair.value.as_deref().and_then(Account::decode))
        {
            self.assign(*which, Life::Durable, key, account);
        }
    }

    fn snapshot(&self, emit: &mut dyn FnMut(KvPair)) {
        for (which, key, account) in self.pairs_after(0, None) {
            if let Some(account) = account {
                emit(KvPair { key: AccountUsage::key(which, key), value: Some(account.encode()) });
            }
        }
    }

    fn get(&self, key: &Bytes) -> Option<Bytes> {
        let (which, key) = key.split_first()?;
        self.account_of(*which, Life::Durable, key).map(Account::encode)
    }
}

/// False for the node's own key-value pairs: users and grants, transfers, fan-outs, site statuses,
/// lineages, histories, recoverable deletions, moves, the time, and the accounts.
pub(crate) fn has_accounts(which: u8) -> bool {
    !matches!(
        which,
        crate::auth::ACCESS
            | crate::tables::outbox::OUTBOX
            | crate::tables::fanouts::FANOUTS
            | crate::tables::lineages::LINEAGES
            | crate::tables::histories::OPENINGS
            | crate::tables::histories::ANCESTRIES
            | crate::tables::kept::KEPT_TRIMS
            | crate::tables::kept::KEPT_OFFSETS
            | crate::tables::clock::CLOCK
            | crate::tables::partition_moves::MOVE_RECORDS
            ..=crate::tables::partition_moves::EPOCH_FLOOR | crate::mirror::table::SITES | ACCOUNT_USAGE
    )
}

/// The charge for a chunk of a coordinator's volatile state: its key, the coordinator's own bytes, and the account.
pub(crate) type Charge = (Vec<u8>, u64, Option<Account>);

impl AccountUsage {
    pub(crate) fn volatile_charges(&self, which: u8) -> Vec<Charge> {
        let volatile = self.books.get(&which).into_iter().flat_map(|book| book.by_life[Life::Volatile as usize].iter());
        volatile
            .map(|(key, held)| (key.to_vec(), held.bytes - AccountUsage::memory_bytes(key, 0), held.account.clone()))
            .collect()
    }
}
