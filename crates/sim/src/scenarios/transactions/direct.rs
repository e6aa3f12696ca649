// SPDX-License-Identifier: Apache-2.0
//! Holders that send the kernel's commands without a head, each from one process.
//!
//! Owns: tickets, and the end of a holder with its process. Must not know: the meaning of the commands.

use crate::broker::Seat;
use crate::process::Output;
use crate::world::World;
use kernel::auth::Principal;
use kernel::{Command, Ctx, Reply};
use model::{HolderId, NamespaceId, ShardId, Ticket};
use std::collections::BTreeMap;

/// Each kind of client has its own range of holders, of this size.
pub const HOLDERS: u64 = 1 << 20;
/// The range of these holders. Kafka's connections have range 0.
pub const RANGE: u64 = 1;

pub type Submission = (ShardId, Command);

struct Line {
    seat: Seat,
    /// Commands wait here while the process is frozen.
    unsent: Vec<(Ticket, Submission)>,
    replies: BTreeMap<Ticket, Option<Reply>>,
    /// The holder leaves once its commands have their replies.
    is_abandoned: bool,
}

#[derive(Default)]
pub struct Direct {
    lines: BTreeMap<HolderId, Line>,
    last_number: u64,
}

pub enum Heard {
    Nothing,
    /// The replies to all commands, in the order of the commands.
    Replies(Vec<Reply>),
    /// The holder has ended with its process.
    Lost,
}

pub fn ctx(holder: HolderId) -> Ctx {
    Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, holder }
}

impl Direct {
    /// Without a seat, the new holder is lost at once.
    pub fn open(&mut self, seat: Option<Seat>) -> HolderId {
        self.last_number += 1;
        let holder = HolderId(RANGE * HOLDERS + self.last_number);
        let line = |seat| Line { seat, unsent: Vec::new(), replies: BTreeMap::new(), is_abandoned: false };
        self.lines.extend(seat.map(|seat| (holder, line(seat))));
        holder
    }

    pub fn send(&mut self, holder: HolderId, submissions: Vec<Submission>) {
        let Some(line) = self.lines.get_mut(&holder) else { return };
        for submission in submissions {
            self.last_number += 1;
            line.replies.insert(Ticket(self.last_number), None);
            line.unsent.push((Ticket(self.last_number), submission));
        }
    }

    /// Like `send`, for commands whose replies nobody reads.
    pub fn send_last(&mut self, holder: HolderId, submissions: Vec<Submission>) {
        self.send(holder, submissions);
        self.lines.entry(holder).and_modify(|line| line.is_abandoned = true);
    }

    pub fn close(&mut self, holder: HolderId) {
        self.lines.entry(holder).and_modify(|line| line.replies.clear());
        self.send_last(holder, Vec::new());
    }

    pub fn hear(&mut self, holder: HolderId) -> Heard {
        match self.lines.get_mut(&holder) {
            None => Heard::Lost,
            Some(line) if line.replies.values().any(Option::is_none) => Heard::Nothing,
            Some(line) => Heard::Replies(std::mem::take(&mut line.replies).into_values().flatten().collect()),
        }
    }

    /// Submits the waiting commands. Returns whether anything has changed.
    pub fn serve(&mut self, world: &mut World) -> bool {
        let mut is_busy = false;
        self.lines.retain(|holder, line| {
            let is_frozen = world.paused() || world.fleet.as_ref().is_some_and(|fleet| fleet.is_paused(line.seat));
            let Some(broker) = world.broker(line.seat) else {
                is_busy = true;
                return false;
            };
            if is_frozen {
                return true;
            }
            let leaves = line.is_abandoned && line.replies.values().all(Option::is_some);
            is_busy |= leaves || !line.unsent.is_empty();
            for (ticket, (shard, command)) in line.unsent.drain(..) {
                broker.submit(shard, &ctx(*holder), ticket, command);
            }
            if leaves {
                broker.leave(&ctx(*holder));
            }
            !leaves
        });
        is_busy
    }

    pub fn deliver(&mut self, world: &mut World, output: Output) {
        let Some(line) = self.lines.get_mut(&output.holder()) else { return };
        let replies = match output {
            Output::Reply { ticket, reply, .. } => vec![(ticket, reply)],
            Output::Lost { holder, shard } => {
                world.broker(line.seat).map(|broker| broker.take_loss(holder, shard)).unwrap_or_default()
            }
            _ => return,
        };
        for (ticket, reply) in replies {
            line.replies.entry(ticket).and_modify(|slot| *slot = Some(reply));
        }
    }

    pub fn died(&mut self) {
        self.lines.clear();
    }
}
