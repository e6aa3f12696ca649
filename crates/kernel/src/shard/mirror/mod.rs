// SPDX-License-Identifier: Apache-2.0
//! Carries out the requests of links between sites (`mirror/`).
//!
//! Owns: the checks that all requests share. Must not know: the wire between sites.

pub(super) mod copies;
pub(super) mod gate;
mod histories;
mod logs;
pub(super) mod objects;
mod orphans;
mod partitions;
mod roles;

use super::Shard;
use super::coordinators::CoordinatorOps;
use super::placements::{PlacementOps, Placements};
use super::queues::Queues;
use crate::api::command::Ctx;
use crate::api::reply::Reply;
use crate::journal::Journal;
use crate::limits::backpressure::DELAY_MS_MAX;
use crate::mirror::ancestry::{HistoryId, Position};
use crate::mirror::{self, Answer, MirrorError, Request};
use model::format::Format;
use model::{Now, Offset, RequestId};

/// The volatile state of a shard's mirrors.
#[derive(Debug)]
pub(super) struct Mirrors {
    pub roles: roles::Roles,
    /// The monotonic time of the next sweep (`orphans.rs`).
    sweep_us: u64,
    /// The start of this opening's history, until `histories.rs` has stored it.
    unstored_opening: Option<Position>,
}

impl Mirrors {
    pub(super) fn new(journal: &Journal) -> Mirrors {
        let start = Position { history: journal.config().history, offset: Offset(journal.durable_lsn().0) };
        let unstored_opening = (start.history != HistoryId::UNKNOWN).then_some(start);
        Mirrors { roles: roles::Roles::new(journal), sweep_us: 0, unstored_opening }
    }

    /// The opening joins the first frame, so that an idle shard writes nothing.
    #[inline]
    pub(super) fn must_store_opening(&self, journal: &Journal) -> bool {
        self.unstored_opening.is_some_and(|start| journal.state().applied.0 > start.offset.0)
    }

    #[inline]
    pub(super) fn poll_timeout(&self, journal: &Journal) -> Option<u64> {
        if journal.state().sites().has_no_orders() {
            return None;
        }
        Some(self.roles.poll_timeout().map_or(self.sweep_us, |at_us| at_us.min(self.sweep_us)))
    }
}

/// The mirrors with a borrowed journal, and with the parts that must learn of a mirrored or restored topic.
pub(super) struct MirrorOps<'a> {
    pub mirrors: &'a mut Mirrors,
    pub journal: &'a mut Journal,
    pub placements: &'a mut Placements,
    pub queues: &'a mut Queues,
}

impl MirrorOps<'_> {
    fn placements(&mut self) -> PlacementOps<'_> {
        self.placements.with(self.journal)
    }

    fn coordinators(&mut self) -> CoordinatorOps<'_> {
        CoordinatorOps { journal: self.journal, placements: self.placements, queues: self.queues }
    }
}

/// The reason why a request of `mirror/logs.rs` fails.
enum Failure {
    Shard(MirrorError),
    Request(mirror::logs::Error),
}

impl From<MirrorError> for Failure {
    fn from(error: MirrorError) -> Failure {
        Failure::Shard(error)
    }
}

impl From<mirror::logs::Error> for Failure {
    fn from(error: mirror::logs::Error) -> Failure {
        Failure::Request(error)
    }
}

impl Failure {
    fn reply(self) -> Reply {
        Reply::Mirror(match self {
            Failure::Shard(error) => Err(error),
            Failure::Request(error) => Ok(Box::new(Answer::Logs(Err(error)))),
        })
    }
}

fn check_log_capacity(journal: &Journal, has_capacity: bool) -> Result<(), MirrorError> {
    match has_capacity {
        true => Ok(()),
        false if journal.track_no_capacity() => Err(MirrorError::StorageFull),
        false => Err(MirrorError::Overloaded { retry_after_ms: DELAY_MS_MAX as u32 }),
    }
}

impl Shard {
    #[cfg(test)]
    pub(crate) fn hide_topic(&mut self, now: Now, topic: model::TopicId, why: mirror::logs::KeptFor) {
        self.placements().hide_topic(now, topic, why);
    }

    #[inline(never)]
    pub(super) fn handle_mirror(&mut self, now: Now, ctx: &Ctx, request_id: RequestId, request: Request) {
        let error = if self.journal.has_failed() {
            MirrorError::LogFailed
        } else if !self.journal.config().format.allows(Format::V4) {
            MirrorError::Format
        } else {
            match request {
                Request::Copy(request) => {
                    return copies::handle(now, &mut self.journal, &mut self.queues, ctx, request_id, &request);
                }
                Request::State(request) => return self.replication(now).handle(ctx, request_id, request),
                Request::Logs(request) => {
                    if let Some(request) = self.mirrors().handle_logs(now, ctx, request_id, request) {
                        self.change_role(now, ctx, request_id, request);
                    }
                    return;
                }
            }
        };
        self.journal.reply_now(ctx.connection, request_id, Reply::Mirror(Err(error)));
    }
}
