// SPDX-License-Identifier: Apache-2.0
//! Runs the heads' coordinators: hands them verbs and timeouts, logs their notes, and sends their replies.
//!
//! Owns: when a coordinator may decide, and which frame its replies wait for. Must not know: what a note means.
//! The machines themselves live in the journal's state, because `State::apply` folds their notes.

use crate::auth::{self, Action, Resource, Verdict};
use crate::command::Ctx;
use crate::coordinator::{Coordinator, DECISION_BYTES_MAX, Decision};
use crate::error::CoordinatorError;
use crate::format::v1::entry::{self, Record};
use crate::journal::Journal;
use crate::reply::Reply;
use crate::shard::peers::Peers;
use model::{HolderId, Lsn, Now, Ticket};

/// The coordinators with a borrowed journal, and with the peers, who publish the catalog when access rules change.
pub(super) struct CoordinatorOps<'a> {
    pub journal: &'a mut Journal,
    pub peers: &'a mut Peers,
}

impl CoordinatorOps<'_> {
    pub(super) fn coordinate(&mut self, now: Now, ctx: &Ctx, ticket: Ticket, which: u8, input: &bytes::Bytes) {
        let allowed = auth::decide(&ctx.principal, ctx.namespace, Resource::Node, Action::Write) == Verdict::Allow;
        let has_room = self.journal.has_room_for_notes();
        let has_failed = self.journal.has_failed();
        let is_full = self.journal.is_storage_full();
        let error = match self.journal.coordinator(which) {
            _ if !allowed => CoordinatorError::Denied,
            _ if has_failed => CoordinatorError::LogFailed,
            None => CoordinatorError::NotFound,
            Some(machine) if !has_room && !machine.only_reads(input) => match is_full {
                true => CoordinatorError::StorageFull,
                false => CoordinatorError::Overloaded { retry_after_ms: crate::quota::DELAY_MS_MAX as u32 },
            },
            Some(machine) => {
                let decision = machine.handle(now, ctx, ticket, input);
                return self.decided(which, decision);
            }
        };
        self.journal.reply_now(ctx.holder, ticket, Reply::Coordinated(Err(error)));
    }

    /// Logs a coordinator's decision in a single frame.
    fn decided(&mut self, which: u8, decision: Decision) {
        let Decision { notes, replies } = decision;
        let records: Vec<Record> = notes.into_iter().map(|note| Record::Note { which, note }).collect();
        let bytes: usize = records.iter().map(entry::put_bytes).sum();
        if bytes > DECISION_BYTES_MAX || (self.journal.has_failed() && !records.is_empty()) {
            let error =
                if self.journal.has_failed() { CoordinatorError::LogFailed } else { CoordinatorError::TooLarge };
            for (holder, ticket, _) in replies {
                self.journal.reply_now(holder, ticket, Reply::Coordinated(Err(error.clone())));
            }
            return;
        }
        let is_changed = !records.is_empty();
        self.journal.log_group(records);
        let hosted = self.journal.state().coordinators.get(&which);
        let after = hosted.map_or(Lsn(0), |hosted| hosted.last_lsn);
        let is_seen = is_changed && hosted.is_some_and(|hosted| hosted.machine.access().is_some());
        let replies =
            replies.into_iter().map(|(holder, ticket, reply)| (holder, ticket, Reply::Coordinated(Ok(reply))));
        if is_seen {
            return self.peers.with(self.journal).catalog_changed(replies.collect());
        }
        for (holder, ticket, reply) in replies {
            self.journal.reply_after(after, holder, ticket, reply);
        }
    }

    pub(super) fn holder_gone(&mut self, now: Now, holder: HolderId) {
        self.ask_each(|machine| Some(machine.handle_gone(now, holder)));
    }

    pub(super) fn handle_timeout(&mut self, now: Now) {
        self.ask_each(|machine| (machine.poll_timeout()? <= now.mono_us).then(|| machine.handle_timeout(now)));
    }

    fn ask_each(&mut self, mut ask: impl FnMut(&mut dyn Coordinator) -> Option<Decision>) {
        let numbers: Vec<u8> = self.journal.state().coordinators.keys().copied().collect();
        for which in numbers {
            if let Some(decision) = self.journal.coordinator(which).and_then(&mut ask) {
                self.decided(which, decision);
            }
        }
    }
}
