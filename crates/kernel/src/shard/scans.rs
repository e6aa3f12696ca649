// SPDX-License-Identifier: Apache-2.0
//! Looks into batches that are under way off the shard, and who waits for them: publishes whose keys are looked for, searches by time.
//!
//! Owns: their bounds, and how it goes on when they come back. Must not know: how a batch is looked into (`log/look.rs`), on which thread.
//!
//! Bounds: `KEYS_BYTES_MAX` of batches (or one) have their keys looked for; beyond, a publish is refused for now. `SEARCHES_MAX` searches
//! are under way, each with one block or batch in hand; `WAITING_MAX` wait; beyond, one is answered with the storage error, which
//! clients try again.

use crate::command::{Ctx, Publish};
use crate::effect::Effect;
use crate::error::{LocateError, PublishError};
use crate::log::append;
use crate::log::locate::{Found, Time};
use crate::log::scan::{Findings, Look, LookFor, Looked};
use crate::reply::{Located, Reply};
use crate::shard::Shard;
use crate::spill::Work;
use model::batch::Keys;
use model::media::MediaError;
use model::{HolderId, Now, Offset, PartitionId, Ticket};
use std::collections::{BTreeMap, VecDeque};

/// Batches whose keys are looked for.
const KEYS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// When a publish that found no room there should come again.
const RETRY_AFTER_MS: u32 = 100;
const SEARCHES_MAX: usize = 16;
const WAITING_MAX: usize = 100_000;

/// A search by time, and who asked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Search {
    pub holder: HolderId,
    pub ticket: Ticket,
    pub partition: PartitionId,
}

/// What a look is for.
#[derive(Debug)]
enum Purpose {
    Publish {
        ctx: Ctx,
        ticket: Ticket,
        publish: Box<Publish>,
    },
    /// If it finds nothing, the search goes on at `end`, unless it cannot.
    Search {
        search: Search,
        end: Offset,
        stopped: Option<MediaError>,
    },
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Looks {
    next: u64,
    under_way: BTreeMap<u64, Purpose>,
    keys_bytes: usize,
    searches: usize,
    waiting: VecDeque<(Search, Time)>,
}

impl Looks {
    pub(super) fn is_idle(&self) -> bool {
        self.under_way.is_empty() && self.waiting.is_empty()
    }
}

impl Shard {
    fn look(&mut self, purpose: Purpose, task: LookFor) {
        let number = self.looks.next;
        self.looks.next += 1;
        self.looks.under_way.insert(number, purpose);
        self.effects.push_back(Effect::Work(Work::Look(Look { number, task })));
    }

    /// Publishes a batch if each of its records has a key.
    pub(super) fn publish_keyed(&mut self, now: Now, ctx: &Ctx, ticket: Ticket, publish: Box<Publish>) {
        let partition = self.state.partitions.get(publish.partition);
        let decision = partition.map(|partition| append::decide(partition, self.epoch, ctx, &publish));
        // It is a repeat, or refused for another reason, or nobody asks for keys any more.
        if decision != Some(append::Decision::Refuse(PublishError::KeysUnknown)) {
            return self.publish(now, ctx, ticket, *publish);
        }
        let keys_bytes = self.looks.keys_bytes + publish.batch.bytes().len();
        if self.looks.keys_bytes > 0 && keys_bytes > KEYS_BYTES_MAX {
            return self.refuse(ctx, ticket, &publish, PublishError::Overloaded { retry_after_ms: RETRY_AFTER_MS });
        }
        self.looks.keys_bytes = keys_bytes;
        let task = LookFor::Keys(publish.batch.clone());
        self.look(Purpose::Publish { ctx: ctx.clone(), ticket, publish }, task);
    }

    pub(super) fn looked(&mut self, now: Now, looked: Looked) {
        match (self.looks.under_way.remove(&looked.number), looked.findings) {
            (Some(Purpose::Publish { ctx, ticket, publish }), Findings::Keys(keys)) => {
                self.looks.keys_bytes -= publish.batch.bytes().len();
                let error = match keys {
                    Keys::All => return self.publish(now, &ctx, ticket, Publish { has_keys: true, ..*publish }),
                    Keys::Missing { offset_delta } => PublishError::KeyMissing { record: offset_delta },
                    Keys::Malformed => PublishError::Malformed,
                };
                self.reply_now(ctx.holder, ticket, Reply::Published(Err(error)));
            }
            (Some(Purpose::Search { search, end, stopped }), Findings::Time { time, found, malformed }) => {
                self.figures.malformed_batches += malformed;
                match (found, stopped) {
                    (None, None) => self.search(search, time, end),
                    (None, Some(error)) => self.search_stopped(search, error),
                    (found, _) => self.answer_search(search, found),
                }
            }
            (purpose, findings) => debug_assert!(false, "{purpose:?} was answered with {findings:?}"),
        }
    }

    /// Begins a search by time, or lets it wait for its turn.
    pub(super) fn begin_search(&mut self, search: Search, time: Time) {
        if self.looks.searches < SEARCHES_MAX {
            self.looks.searches += 1;
            self.search(search, time, Offset(0));
        } else if self.looks.waiting.len() < WAITING_MAX {
            self.looks.waiting.push_back((search, time));
        } else {
            self.reply_now(search.holder, search.ticket, Reply::Located(Err(LocateError::Storage)));
        }
    }

    /// Some may have been answered since the last drain.
    pub(super) fn begin_waiting_searches(&mut self) {
        while self.looks.searches < SEARCHES_MAX
            && let Some((search, time)) = self.looks.waiting.pop_front()
        {
            self.begin_search(search, time);
        }
    }

    /// Looks into batches that were found for a search.
    pub(super) fn look_for_time(&mut self, search: Search, task: LookFor, end: Offset, stopped: Option<MediaError>) {
        self.look(Purpose::Search { search, end, stopped }, task);
    }

    pub(super) fn answer_search(&mut self, search: Search, found: Option<Found>) {
        let current = self.state.partitions.get(search.partition).map(|partition| partition.leader_epoch(self.epoch));
        let located = Located {
            offset: found.map(|found| found.offset),
            timestamp_ms: found.map(|found| found.timestamp_ms),
            leader_epoch: found.map(|found| found.leader_epoch).or(current).unwrap_or_default(),
        };
        self.end_search(search, Ok(located));
    }

    /// What would have to be looked into next is damaged, or does not come.
    pub(super) fn search_stopped(&mut self, search: Search, error: MediaError) {
        let error = match error {
            MediaError::Corrupt(corrupt) => {
                self.figures.corrupt_reads += 1;
                LocateError::Corrupt(corrupt)
            }
            _ => LocateError::Storage,
        };
        self.end_search(search, Err(error));
    }

    /// Answers a search that was begun.
    pub(super) fn end_search(&mut self, search: Search, result: Result<Located, LocateError>) {
        self.looks.searches -= 1;
        // That something is gone is told once it is gone for good.
        let after = if result == Err(LocateError::NotFound) { self.state.placement_lsn } else { model::Lsn(0) };
        self.reply_after(after, search.holder, search.ticket, Reply::Located(result));
    }
}
