// SPDX-License-Identifier: Apache-2.0
//! Drives the kernel's [`SpreadPoll`] from a task.
//!
//! Invariant: a poll that is interrupted or dropped stops waiting on every shard.

use crate::errors::Error;
use crate::tasks::Broker;
use contract::tasks::Asked;
use kernel::Reply;
use kernel::catalog::Placement;
use kernel::lease::{Acquire, Acquired, LeaseError, Source};
use kernel::spread_poll::SpreadPoll;
use model::ShardId;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Polls `sources` by the rules of `acquire`. An interrupted poll returns nothing, and so does a poll
/// whose shard changes its owner: the client polls again, but would show an error to its application.
pub async fn run(
    broker: &Broker,
    acquire: Acquire,
    sources: &[Placement],
    mut interrupt: impl Future<Output = ()> + Unpin,
) -> Result<Acquired, Error> {
    let acquire = Acquire { poll: broker.unique_number(), ..acquire };
    let sources = sources.iter().map(|at| (at.shard, Source::Partition(at.partition))).collect();
    let mut running = Running { broker, spread: SpreadPoll::new(broker.now(), acquire, sources), asks: Vec::new() };
    running.submit();
    poll_fn(|context| match Pin::new(&mut interrupt).poll(context) {
        Poll::Ready(()) => Poll::Ready(Ok(Acquired::default())),
        Poll::Pending => running.advance(context),
    })
    .await
}

struct Running<'a> {
    broker: &'a Broker,
    spread: SpreadPoll,
    asks: Vec<(ShardId, Asked)>,
}

impl Running<'_> {
    fn advance(&mut self, context: &mut Context<'_>) -> Poll<Result<Acquired, Error>> {
        // Backwards, so that removing an ask moves none that is still to be polled.
        for index in (0..self.asks.len()).rev() {
            let Poll::Ready(reply) = Pin::new(&mut self.asks[index].1).poll(context) else { continue };
            let Reply::Acquired(reply) = reply else { return Poll::Ready(Err(Error::unexpected())) };
            let (shard, _) = self.asks.remove(index);
            let outcome = self.spread.handle(self.broker.now(), shard, reply);
            self.submit();
            if let Some(outcome) = outcome {
                return Poll::Ready(outcome.or_else(|error| self.excuse(error)));
            }
        }
        Poll::Pending
    }

    fn excuse(&self, error: LeaseError) -> Result<Acquired, Error> {
        let has_moved = error == LeaseError::LogFailed && self.broker.catalog().nodes().is_cluster();
        if has_moved { Ok(Acquired::default()) } else { Err(error.into()) }
    }

    fn submit(&mut self) {
        while let Some((shard, command)) = self.spread.next_command() {
            self.asks.push((shard, self.broker.ask(shard, command)));
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.spread.cancel();
        self.submit();
    }
}
