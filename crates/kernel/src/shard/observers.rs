// SPDX-License-Identifier: Apache-2.0
//! Holds a command that looks at a partition's end, until the partition's acknowledged records are durable.
//!
//! Owns: those commands. Must not know: what the commands do.
//!
//! Only a topic with [`crate::api::command::Ack::Written`] acknowledges a record that readers cannot see yet.
//! A command waits once, for the records that were acknowledged before the command arrived.
//!
//! Bound: an entry stands for one open command, and the sessions bound those commands.

use crate::api::command::{Command, Ctx};
use crate::api::lease::Source;
use crate::api::reply::Reply;
use crate::journal::Journal;
use model::{ConnectionId, Lsn, PartitionId, RequestId};
use std::collections::BTreeMap;

type Observer = (Ctx, RequestId, Command);

/// The waiting commands, by the frame whose sync releases them.
#[derive(Debug, Default)]
pub(super) struct Observers(BTreeMap<Lsn, Vec<Observer>>);

impl Observers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a command that need not wait. After a failure of the WAL, no sync follows, so the command is refused.
    pub(super) fn hold(
        &mut self,
        journal: &mut Journal,
        ctx: &Ctx,
        request_id: RequestId,
        command: Command,
    ) -> Option<Command> {
        let Some(frame) = awaited_frame(journal, &command) else { return Some(command) };
        let observer = (ctx.clone(), request_id, command);
        if journal.has_failed() {
            refuse(journal, &observer);
        } else {
            self.0.entry(frame).or_default().push(observer);
        }
        None
    }

    /// Takes the commands whose frames are durable. After a failure of the WAL, refuses all commands instead.
    pub(super) fn take_due(&mut self, journal: &mut Journal) -> Vec<Observer> {
        if journal.has_failed() {
            std::mem::take(&mut self.0).values().flatten().for_each(|observer| refuse(journal, observer));
        }
        let later = self.0.split_off(&journal.durable_lsn().next());
        std::mem::replace(&mut self.0, later).into_values().flatten().collect()
    }

    /// Refuses the commands of a connection that has left, because they must not leave a watch or a lease behind.
    pub(super) fn connection_gone(&mut self, journal: &mut Journal, connection: ConnectionId) {
        for line in self.0.values_mut() {
            line.extract_if(.., |(ctx, ..)| ctx.connection == connection)
                .for_each(|observer| refuse(journal, &observer));
        }
    }
}

fn awaited_frame(journal: &Journal, command: &Command) -> Option<Lsn> {
    let frame_of = |id: &PartitionId| journal.frame_of_unsynced_acks(*id);
    match command {
        Command::Read(read) => frame_of(&read.partition),
        Command::Locate(locate) => frame_of(&locate.partition),
        Command::Find(find) => frame_of(&find.partition),
        Command::Trim(trim) => frame_of(&trim.partition),
        Command::Ledgers(manage) => manage.partitions.iter().filter_map(frame_of).max(),
        // The sync wakes a poll that may wait.
        Command::Acquire(acquire) if acquire.wait_ms == 0 => {
            let frame_of_source = |source: &Source| match source {
                Source::Partition(id) => frame_of(id),
                Source::Queue(_) => None,
            };
            acquire.sources.iter().filter_map(frame_of_source).max()
        }
        _ => None,
    }
}

fn refuse(journal: &mut Journal, (ctx, request_id, command): &Observer) {
    if let Some(reply) = Reply::in_doubt(command) {
        journal.reply_now(ctx.connection, *request_id, reply);
    }
}
