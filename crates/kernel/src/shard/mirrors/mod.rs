// SPDX-License-Identifier: Apache-2.0
//! Carries out the requests of links between sites (`mirror/`).
//!
//! Owns: the checks that all requests share. Must not know: the wire between sites.

pub(super) mod copies;

use super::Shard;
use crate::command::Ctx;
use crate::mirror::{MirrorError, Request};
use crate::reply::Reply;
use model::format::Format;
use model::{Now, Ticket};

impl Shard {
    #[inline(never)]
    pub(super) fn handle_mirror(&mut self, now: Now, ctx: &Ctx, ticket: Ticket, request: Request) {
        let error = if self.journal.has_failed() {
            MirrorError::LogFailed
        } else if !self.journal.config().format.allows(Format::V4) {
            MirrorError::Format
        } else {
            match request {
                Request::Copy(request) => {
                    return copies::handle(now, &mut self.journal, &mut self.queues, (ctx, ticket), &request);
                }
                Request::Logs(_) | Request::State(_) => MirrorError::Denied,
            }
        };
        self.journal.reply_now(ctx.holder, ticket, Reply::Mirror(Err(error)));
    }
}
