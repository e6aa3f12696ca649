// SPDX-License-Identifier: Apache-2.0
//! Lets the ready connections of one event loop share a drain of each shard.
//!
//! Owns: the shards that hold mail of this thread's connections, and the moment of their drain.
//! Must not know: the work of a connection.
//!
//! A *round* runs the connections that are ready. The first connection after a pause drains at once, so a lone request
//! waits for nothing. The other connections only post their commands. A task behind them in the loop's queue then
//! drains each shard once. In a long round, the next connection to end a step after `SHARED_US_MAX` drains earlier.
//!
//! Nobody can pay for a shared drain (`long_steps.rs`). After a long step or drain, each connection therefore drains by
//! itself for a while, and the cause of the next long drain pays.
//!
//! Invariant: after a [`flush`], the list is empty or that task is scheduled. The task belongs to the loop, so a
//! connection may end, panic or migrate without stranding mail. Bound: one entry for each shard.

use crate::net::long_steps::LONG_US;
use kernel::Command;
use model::ShardId;
use std::cell::{Cell, RefCell};

/// Commands collect for this long after the start of a drain: the time to read some forty sockets.
const SHARED_US_MAX: u64 = 200;
/// Four long steps fit into this time, so a steady cause keeps the sharing off.
const ALONE_US: u64 = 4 * LONG_US;

thread_local! {
    static ROUND: LoopRound = const {
        LoopRound {
            shards: RefCell::new(Vec::new()),
            shared_until_us: Cell::new(None),
            alone_until_us: Cell::new(0),
            has_task: Cell::new(false),
        }
    };
}

/// The shards of a node.
pub trait Shards: Clone + Send + 'static {
    /// Handles the mail of one shard, unless another thread does so.
    fn drain(&self, shard: ShardId);

    fn mono_us(&self) -> u64;
}

/// When the commands of a step must run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drain {
    /// Together with the commands of the loop's other ready connections.
    Shared,
    /// Within the step, whose owner then pays for the time.
    Own,
}

impl Drain {
    /// Only the commands that move records share a drain. Their counted bytes mostly bound their work.
    #[inline]
    pub fn of(command: &Command) -> Drain {
        use Command::{Credit, Publish, PublishIf, PublishVia, Read, Route, Settle};
        match command {
            Publish(_) | PublishIf { .. } | PublishVia { .. } | Route(_) | Read(_) | Credit(_) | Settle(_) => {
                Drain::Shared
            }
            _ => Drain::Own,
        }
    }
}

struct LoopRound {
    shards: RefCell<Vec<ShardId>>,
    /// The monotonic time until which commands may wait for a shared drain. `None` without an event loop.
    shared_until_us: Cell<Option<u64>>,
    /// No commands wait before this monotonic time.
    alone_until_us: Cell<u64>,
    has_task: Cell<bool>,
}

/// The calling thread's loop starts, or has run out of work, so the next commands run at once.
pub fn pause() {
    ROUND.with(|round| round.shared_until_us.set(Some(0)));
}

/// A long step or drain has ended at this monotonic time.
pub fn track_long_work(ended_us: u64) {
    ROUND.with(|round| round.alone_until_us.set(ended_us + ALONE_US));
}

/// Lists a shard whose mailbox has got mail. Call [`flush`] before the task waits.
pub fn track_mail(shard: ShardId) {
    ROUND.with(|round| {
        let mut shards = round.shards.borrow_mut();
        if !shards.contains(&shard) {
            shards.push(shard);
        }
    });
}

/// Ends a step that began at `now_us`. Drains the listed shards, or leaves them to the end of the round.
/// A thread without an event loop has no rounds, and always drains.
pub fn flush(node: &impl Shards, now_us: u64, drain: Drain) {
    ROUND.with(|round| {
        if round.shards.borrow().is_empty() {
            return;
        }
        let until_us = round.shared_until_us.get();
        let is_alone = drain == Drain::Own || now_us < round.alone_until_us.get();
        if is_alone || until_us.is_none_or(|until_us| until_us <= now_us) {
            round.shared_until_us.set(until_us.map(|_| now_us + SHARED_US_MAX));
            drain_listed(node);
        } else if !round.has_task.replace(true) {
            let node = node.clone();
            tokio::spawn(async move {
                ROUND.with(|round| round.has_task.set(false));
                let began_us = node.mono_us();
                drain_listed(&node);
                let ended_us = node.mono_us();
                if ended_us - began_us >= LONG_US {
                    track_long_work(ended_us);
                }
            });
        }
    });
}

/// Drains the listed shards now.
pub fn drain_listed(node: &impl Shards) {
    while let Some(shard) = ROUND.with(|round| round.shards.borrow_mut().pop()) {
        node.drain(shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::loops::Loops;
    use crate::node::Node;
    use crate::shards::mailbox::Mail;
    use crate::shards::mailbox::tests::{Rig, rig_with};
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    /// A node whose shard is past its first mail. Without the rig's runtime, no task drains behind the test's back.
    fn quiet_node() -> Arc<Node> {
        let Rig { node, runtime } = rig_with(Loops::start(1).unwrap());
        drop(runtime);
        node.shards[0].put(Mail::Timeout);
        while node.shards[0].has_mail() {
            node.shards[0].drain(&node);
        }
        node
    }

    /// Posts mail in a step, and returns whether the mail still waits after that step.
    fn step(node: &Arc<Node>, now_us: u64, drain: Drain) -> bool {
        node.shards[0].put(Mail::Timeout);
        track_mail(ShardId(0));
        flush(node, now_us, drain);
        node.shards[0].has_mail()
    }

    /// Runs `work` as the only ready task of the loop, and returns the result.
    fn on_loop<T: Send + 'static>(node: &Arc<Node>, work: impl Future<Output = T> + Send + 'static) -> T {
        let (sender, result) = mpsc::channel();
        node.loops.carry(async move { sender.send(work.await).unwrap() });
        result.recv_timeout(Duration::from_secs(30)).unwrap()
    }

    #[test]
    fn only_the_quick_followers_of_a_drain_wait() {
        let node = quiet_node();
        let steps = [(0, Drain::Shared), (1, Drain::Shared), (199, Drain::Shared), (200, Drain::Shared)];
        let steps = steps.into_iter().chain([(201, Drain::Own), (202, Drain::Shared)]);
        assert!(steps.clone().all(|(now_us, drain)| !step(&node, now_us, drain)), "this thread has no rounds");
        let own = node.clone();
        let waits = on_loop(&node, async move {
            let mut waits: Vec<bool> = steps.map(|(now_us, drain)| step(&own, now_us, drain)).collect();
            pause();
            waits.push(step(&own, 203, Drain::Shared));
            waits
        });
        assert_eq!(waits[..6], [false, true, true, false, false, true]);
        assert!(!waits[6], "a lone request waits for nothing");
    }

    #[test]
    fn each_connection_drains_by_itself_after_long_work() {
        let node = quiet_node();
        let own = node.clone();
        let waits = on_loop(&node, async move {
            track_long_work(0);
            [0, 1, ALONE_US - 1, ALONE_US].map(|now_us| step(&own, now_us, Drain::Shared))
        });
        assert_eq!(waits, [false, false, false, true]);
    }

    #[test]
    fn a_loop_that_never_pauses_drains_the_mail_of_a_panicked_task() {
        let node = quiet_node();
        let own = node.clone();
        on_loop(&node, async move {
            step(&own, 0, Drain::Own);
            for _ in 0..2 {
                // A busy machine may have made the last drain long.
                ROUND.with(|round| round.alone_until_us.set(0));
                let node = own.clone();
                let mut task = tokio::spawn(async move { assert!(!step(&node, 1, Drain::Shared), "a planned panic") });
                let end = std::future::poll_fn(|context| {
                    context.waker().wake_by_ref();
                    std::pin::Pin::new(&mut task).poll(context)
                });
                assert!(end.await.is_err(), "the mail has waited");
                while own.shards[0].has_mail() {
                    tokio::task::yield_now().await;
                }
            }
        });
    }
}
