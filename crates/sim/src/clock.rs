// SPDX-License-Identifier: Apache-2.0
//! Virtual time and the trace of a run.
//!
//! Owns: the shared clock, and a running hash of all events (optionally with text) for comparing two runs of a seed.
//! Must not know: the meaning of events.

use crate::rng::scatter;
use model::Now;
use std::cell::{Cell, RefCell};
use std::fmt::Arguments;
use std::rc::Rc;

/// The wall clock starts at an arbitrary time in 2026.
const WALL_START_MS: u64 = 1_780_000_000_000;

/// The virtual clock. Clones share the same time and trace.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    inner: Rc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    mono_us: Cell<u64>,
    wall_jump_ms: Cell<i64>,
    hash: Cell<u64>,
    tracing: Cell<bool>,
    site: Cell<Option<usize>>,
    lines: RefCell<Vec<String>>,
}

impl Clock {
    /// Microseconds since the run began.
    pub fn us(&self) -> u64 {
        self.inner.mono_us.get()
    }

    /// Reads the monotonic and wall clocks.
    pub fn now(&self) -> Now {
        let wall_ms = WALL_START_MS.saturating_add_signed(self.inner.wall_jump_ms.get()) + self.us() / 1000;
        Now { mono_us: self.us(), wall_ms }
    }

    /// Advances the clock. Ignores times in the past.
    pub fn advance_to(&self, mono_us: u64) {
        self.inner.mono_us.set(self.us().max(mono_us));
    }

    /// Steps the wall clock forward or back.
    pub fn jump_wall_ms(&self, by: i64) {
        self.inner.wall_jump_ms.set(self.inner.wall_jump_ms.get() + by);
    }

    /// The sum of all steps of the wall clock.
    pub fn wall_jump_ms(&self) -> i64 {
        self.inner.wall_jump_ms.get()
    }

    /// Names the site of the following events in the text trace, in a run with several sites.
    pub fn set_site(&self, site: Option<usize>) {
        self.inner.site.set(site);
    }

    /// Enables the text trace.
    pub fn trace_lines(&self) {
        self.inner.tracing.set(true);
    }

    /// Records an event: hashes `what` and `numbers`, and formats `text` only if the text trace is on.
    pub fn record(&self, what: u8, numbers: [u64; 3], text: Arguments<'_>) {
        let mut hash = self.inner.hash.get() ^ u64::from(what) ^ self.us().rotate_left(8);
        for number in numbers {
            hash = scatter(hash ^ number);
        }
        self.inner.hash.set(hash);
        if self.inner.tracing.get() {
            let site = self.inner.site.get().map(|site| format!("site {site}: ")).unwrap_or_default();
            self.inner.lines.borrow_mut().push(format!("{:>9} {site}{text}", self.us()));
        }
    }

    /// The hash of everything so far.
    pub fn trace_hash(&self) -> u64 {
        self.inner.hash.get()
    }

    /// Takes the text trace.
    pub fn take_lines(&self) -> Vec<String> {
        self.inner.lines.take()
    }
}
