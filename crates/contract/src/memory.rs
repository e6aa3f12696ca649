// SPDX-License-Identifier: Apache-2.0
//! Charges the memory that a client makes a head or a transport hold to the node's budget.
//!
//! A head clones [`crate::NodeInfo::memory`] and keeps one [`Charge`] in each session. The session grows the charge
//! before it allocates, and answers a refusal with its protocol's resource error. The node itself charges socket
//! buffers, fetched records and the fixed size of a connection.
//!
//! Must not know: the content of the memory, or the other parts of the node's budget.
//! Invariants:
//! - The budget's usage equals the sum of its live charges.
//! - Large charges leave the last quarter of the budget free, so a few greedy clients cannot lock out the others.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// A charge up to this size may use the last quarter of the budget. An ordinary connection stays below this size.
pub const SMALL_BYTES_MAX: usize = 64 * 1024;

/// A number of bytes that many clients share. Clones share the same bytes. The default budget has no limit.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    bytes_max: usize,
    used_bytes: AtomicUsize,
    refusal_count: AtomicU64,
}

/// The budget has no room. The refused charge keeps its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exhausted;

/// One holder's part of a [`Budget`], two words in size. Dropping the charge returns its bytes.
#[derive(Debug, Default)]
pub struct Charge {
    budget: Budget,
    bytes: usize,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget::new(usize::MAX)
    }
}

impl Budget {
    pub fn new(bytes_max: usize) -> Budget {
        Budget(Arc::new(Counts { bytes_max, used_bytes: AtomicUsize::new(0), refusal_count: AtomicU64::new(0) }))
    }

    /// Opens a charge of zero bytes.
    pub fn charge(&self) -> Charge {
        Charge { budget: self.clone(), bytes: 0 }
    }

    /// Opens a charge of `bytes`.
    ///
    /// # Errors
    /// The budget has no room.
    pub fn try_charge(&self, bytes: usize) -> Result<Charge, Exhausted> {
        let mut charge = self.charge();
        charge.try_grow(bytes).map(|()| charge)
    }

    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    /// The number of times that the budget has answered [`Exhausted`].
    pub fn refusal_count(&self) -> u64 {
        self.0.refusal_count.load(Relaxed)
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `bytes` to the charge.
    ///
    /// # Errors
    /// The budget has no room.
    pub fn try_grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.try_resize(self.bytes.saturating_add(bytes))
    }

    /// Returns up to `bytes` to the budget.
    pub fn shrink(&mut self, bytes: usize) {
        self.resize(self.bytes.saturating_sub(bytes));
    }

    /// Sets the size of the charge. Shrinking always succeeds, and an unchanged size touches no shared state.
    ///
    /// # Errors
    /// The budget has no room.
    pub fn try_resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        if bytes <= self.bytes {
            self.resize(bytes);
            return Ok(());
        }
        let Counts { bytes_max, used_bytes, refusal_count } = &*self.budget.0;
        let ceiling = if bytes <= SMALL_BYTES_MAX { *bytes_max } else { bytes_max - bytes_max / 4 };
        let grow = |used: usize| used.checked_add(bytes - self.bytes).filter(|used| *used <= ceiling);
        if used_bytes.fetch_update(Relaxed, Relaxed, grow).is_err() {
            refusal_count.fetch_add(1, Relaxed);
            return Err(Exhausted);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Sets the size even beyond the budget, for memory that exists already and that the holder cannot refuse.
    pub fn resize(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.budget.0.used_bytes.fetch_add(bytes - self.bytes, Relaxed);
        } else if bytes < self.bytes {
            self.budget.0.used_bytes.fetch_sub(self.bytes - bytes, Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_charges_leave_a_quarter_to_small_charges() {
        let budget = Budget::new(4 * SMALL_BYTES_MAX);
        let mut large = budget.try_charge(3 * SMALL_BYTES_MAX).unwrap();
        assert_eq!((large.try_grow(1), large.bytes()), (Err(Exhausted), 3 * SMALL_BYTES_MAX));
        let small = budget.try_charge(SMALL_BYTES_MAX).unwrap();
        assert!(budget.try_charge(1).is_err() && budget.try_charge(usize::MAX).is_err());
        drop((large, small));
        assert_eq!((budget.used_bytes(), budget.refusal_count()), (0, 3));
    }

    #[test]
    fn an_overdrawn_budget_refuses_growth_and_allows_shrinking() {
        let budget = Budget::new(100);
        let mut charge = budget.charge();
        charge.resize(300);
        assert_eq!((charge.try_grow(1), charge.try_resize(200)), (Err(Exhausted), Ok(())));
        charge.shrink(500);
        assert_eq!(budget.used_bytes(), 0);
    }
}
