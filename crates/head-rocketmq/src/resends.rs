// SPDX-License-Identifier: Apache-2.0
//! Submits a command again that a change of owner refused without any effect.
//!
//! A session's long polls end in doubt with every owner, and the commands behind those polls are refused. RocketMQ's
//! requests are independent of each other, and clients retry neither ordered sends nor acknowledgements.
//!
//! Invariant: only `NotOwner` leads to a resend, so no command takes effect twice.
//! Bound: one copy of each unanswered command, which shares its records with the original.

use contract::Submission;
use kernel::Reply;
use model::{Now, RequestId};
use std::collections::{BTreeMap, VecDeque};

/// One hand-over can refuse a command twice: at the old owner, and on the way to the new owner.
const RESENDS_MAX: u8 = 3;
/// An older command has already waited for an owner, and its client has most likely given up.
const AGE_MS_MAX: u64 = 5_000;

#[derive(Default)]
pub struct Resends {
    unanswered: BTreeMap<RequestId, Unanswered>,
    due: VecDeque<Submission>,
}

struct Unanswered {
    submission: Submission,
    until_us: u64,
    resend_count: u8,
}

impl Resends {
    pub fn submitted(&mut self, now: Now, submission: &Submission) {
        if submission.command.is_answered() {
            let submission = submission.clone();
            let until_us = now.mono_us_after_ms(AGE_MS_MAX);
            self.unanswered.insert(submission.request_id, Unanswered { submission, until_us, resend_count: 0 });
        }
    }

    /// Returns true if the command goes out again, so that the session must ignore this reply.
    pub fn absorbs(&mut self, now: Now, request_id: RequestId, reply: &Reply) -> bool {
        let Some(sent) = self.unanswered.remove(&request_id) else { return false };
        let is_refused = Reply::not_owner(&sent.submission.command).as_ref() == Some(reply);
        let is_resent = is_refused && sent.resend_count < RESENDS_MAX && now.mono_us < sent.until_us;
        if is_resent {
            self.due.push_back(sent.submission.clone());
            self.unanswered.insert(request_id, Unanswered { resend_count: sent.resend_count + 1, ..sent });
        }
        is_resent
    }

    pub fn poll_command(&mut self) -> Option<Submission> {
        self.due.pop_front()
    }
}
