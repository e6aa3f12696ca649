// SPDX-License-Identifier: Apache-2.0
//! Commands that wait behind an earlier command of their holder, which waits for a verdict or for a fan-out.
//!
//! Owns: one line for each such holder. Must not know: the questions, or how a command is carried out.
//!
//! Invariant: a holder's commands leave in their order. No holder waits for another holder.
//! Bound: a holder pauses beyond `LINE_BYTES_MAX`, and pays for its line as for parked commands.

use crate::api::command::{Command, Ctx};
use crate::limits::backpressure::batch_bytes;
use model::{HolderId, Ticket};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) const LINE_BYTES_MAX: u64 = 1024 * 1024;
const COMMAND_OVERHEAD_BYTES: u64 = 256;

pub(super) type Waiting = (Ctx, Ticket, Command);

#[derive(Debug, Default)]
pub(super) struct WaitingRoom {
    /// Each line with its size.
    lines: BTreeMap<HolderId, (VecDeque<Waiting>, u64)>,
    /// The holders whose first command may go on.
    ready: BTreeSet<HolderId>,
    bytes: u64,
}

fn weight_bytes(command: &Command) -> u64 {
    let other_bytes = match command {
        Command::Coordinator { input, .. } | Command::CoordinatorIn { input, .. } => input.len(),
        Command::PublishIf { publish, .. } => publish.batch.bytes().len(),
        _ => 0,
    };
    batch_bytes(command).unwrap_or(other_bytes) as u64 + COMMAND_OVERHEAD_BYTES
}

impl WaitingRoom {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn has(&self, holder: HolderId) -> bool {
        self.lines.contains_key(&holder)
    }

    /// Appends a command to its holder's line. Returns the size of that line.
    pub(super) fn push(&mut self, waiting: Waiting) -> u64 {
        let bytes = weight_bytes(&waiting.2);
        let (line, line_bytes) = self.lines.entry(waiting.0.holder).or_default();
        self.bytes += bytes;
        *line_bytes += bytes;
        line.push_back(waiting);
        *line_bytes
    }

    /// Returns a command of `pop` to the front, where the command waits for the next verdicts.
    pub(super) fn put_back(&mut self, waiting: Waiting) {
        let holder = waiting.0.holder;
        self.push(waiting);
        self.lines.entry(holder).or_default().0.rotate_right(1);
        self.ready.remove(&holder);
    }

    pub(super) fn wake(&mut self, holder: HolderId) {
        if self.has(holder) {
            self.ready.insert(holder);
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.ready.extend(self.lines.keys());
    }

    /// Takes the first command of a woken holder.
    pub(super) fn pop(&mut self) -> Option<Waiting> {
        self.pop_unless(|_| false)
    }

    /// Like `pop`, and skips the blocked holders.
    pub(super) fn pop_unless(&mut self, is_blocked: impl Fn(HolderId) -> bool) -> Option<Waiting> {
        self.pop_of(self.ready.iter().copied().find(|holder| !is_blocked(*holder))?)
    }

    pub(super) fn pop_of(&mut self, holder: HolderId) -> Option<Waiting> {
        let (line, line_bytes) = self.lines.get_mut(&holder)?;
        let waiting = line.pop_front()?;
        *line_bytes -= weight_bytes(&waiting.2);
        self.bytes -= weight_bytes(&waiting.2);
        if line.is_empty() {
            self.lines.remove(&holder);
            self.ready.remove(&holder);
        }
        Some(waiting)
    }
}
