// SPDX-License-Identifier: Apache-2.0
//! One connection's path to real shards. On this path, a test can see commands, inject replies and hold replies back.

use super::client::WALL_MS;
use crate::coordinator::{self, CONFIGS, GroupSettings};
use contract::{Event, Submission};
use kernel::catalog::Topic;
use kernel::shard::ShardConfig;
use kernel::{Catalog, Command, Ctx, Reply};
use model::nodes::NodeTable;
use model::{ConnectionId, Now};
use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use testkit::Shards;

/// The leader epoch of every partition of [`TestKernel::at_epoch`]. No default and no other field has this value.
pub const EPOCH: i32 = 3;

const START: Now = Now { mono_us: 1, wall_ms: WALL_MS };

pub struct TestKernel {
    shards: Rc<RefCell<Shards>>,
    pub ctx: Ctx,
    /// Canned replies for the next commands, which then reach no shard.
    pub instead: VecDeque<Reply>,
    /// Withholds replies while set. The commands take effect, and watches fire.
    pub holding: bool,
    /// The session's commands, for assertions.
    pub asked: Vec<Command>,
}

impl TestKernel {
    /// Starts empty shards, and returns connection 1.
    pub fn new(shard_count: u32) -> TestKernel {
        let config = ShardConfig { shard_count, tail_bytes_max: 8 << 20, ..ShardConfig::default() };
        let mut shards = Shards::new(START, config, || coordinator::machines(&GroupSettings::default()));
        shards.run(START);
        TestKernel::of(Rc::new(RefCell::new(shards)), ConnectionId(1))
    }

    /// One empty shard, restarted until its epoch is [`EPOCH`].
    pub fn at_epoch() -> TestKernel {
        let kernel = TestKernel::new(1);
        (1..EPOCH).for_each(|_| kernel.restart(START));
        kernel
    }

    /// Another connection to the same shards.
    pub fn connect(&self, connection: ConnectionId) -> TestKernel {
        TestKernel::of(self.shards.clone(), connection)
    }

    fn of(shards: Rc<RefCell<Shards>>, connection: ConnectionId) -> TestKernel {
        let ctx = testkit::anonymous(connection);
        TestKernel { shards, ctx, instead: VecDeque::new(), holding: false, asked: Vec::new() }
    }

    pub fn shards(&self) -> RefMut<'_, Shards> {
        self.shards.borrow_mut()
    }

    pub fn catalog(&self) -> Catalog {
        self.shards().catalog.clone()
    }

    pub fn set_nodes(&self, nodes: NodeTable) {
        let catalog = self.catalog().with_nodes(Arc::new(nodes));
        self.shards().catalog = catalog;
    }

    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.catalog().by_name(&self.ctx, name).cloned()
    }

    pub fn submit(&mut self, now: Now, submission: Submission) {
        let Submission { shard, request_id, command, .. } = submission;
        // Several verbs look up the broker's dynamic configs first. A canned reply is meant for the command after that.
        if !matches!(command, Command::Coordinator { which: CONFIGS, .. }) {
            self.asked.push(command.clone());
            if let Some(reply) = self.instead.pop_front() {
                return self.inject(Event::Reply(request_id, reply));
            }
        }
        self.shards()[shard].submit(now, &self.ctx, request_id, command);
    }

    /// Queues an event for this connection, as if a shard had sent it.
    pub fn inject(&self, event: Event) {
        self.shards().events.push_back((self.ctx.connection, event));
    }

    /// Runs the shards, and takes this connection's oldest event that is not withheld.
    pub fn next_event(&self, now: Now) -> Option<Event> {
        let mut shards = self.shards();
        shards.run(now);
        let is_withheld = |event: &Event| self.holding && matches!(event, Event::Reply(..));
        let at = shards.events.iter().position(|(to, event)| *to == self.ctx.connection && !is_withheld(event))?;
        shards.events.remove(at).map(|(_, event)| event)
    }

    /// Releases the withheld replies.
    pub fn release(&mut self) {
        self.holding = false;
    }

    /// Reopens all shards from their storage. Every client must reconnect.
    pub fn restart(&self, now: Now) {
        let mut shards = self.shards();
        shards.restart(now);
        shards.run(now);
    }

    /// Tells the shards that the client has disconnected.
    pub fn leave(&self, now: Now) {
        self.shards().disconnect(now, &self.ctx);
    }
}
