// SPDX-License-Identifier: Apache-2.0
//! A running process as its sessions see it, on a disk (`process.rs`) or in a bucket (`fleet/`).

use crate::process::Process;
use kernel::{Catalog, Command, Ctx, Reply};
use model::{ConnectionId, RequestId, ShardId};

/// One process of one node. A restart gives the node another seat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seat {
    pub node: usize,
    pub life: u64,
}

pub trait Broker {
    /// The catalog that heads see.
    fn catalog(&self) -> &Catalog;

    /// Submits a command to any shard. The effects appear at the next pump.
    fn submit(&mut self, shard: ShardId, ctx: &Ctx, request_id: RequestId, command: Command);

    /// Tells the shards that a session has ended.
    fn leave(&mut self, ctx: &Ctx);

    /// Returns the error replies that belong to an `Output::Lost`.
    fn take_loss(&mut self, connection: ConnectionId, shard: ShardId) -> Vec<(RequestId, Reply)>;

    /// Asks every shard of this process to write a checkpoint.
    fn request_checkpoint(&mut self);
}

impl Broker for Process {
    fn catalog(&self) -> &Catalog {
        Process::catalog(self)
    }

    fn submit(&mut self, shard: ShardId, ctx: &Ctx, request_id: RequestId, command: Command) {
        Process::submit(self, shard, ctx, request_id, command);
    }

    fn leave(&mut self, ctx: &Ctx) {
        for shard in 0..self.shard_count() {
            Process::submit(self, ShardId(shard), ctx, RequestId(0), Command::Gone);
        }
    }

    fn take_loss(&mut self, _connection: ConnectionId, _shard: ShardId) -> Vec<(RequestId, Reply)> {
        unreachable!("a process on a disk never loses a shard")
    }

    fn request_checkpoint(&mut self) {
        Process::request_checkpoint(self);
    }
}
