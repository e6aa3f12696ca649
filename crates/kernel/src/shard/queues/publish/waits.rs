// SPDX-License-Identifier: Apache-2.0
//! Finds how long a routed publish may wait under overload (`limits/overload.rs`).
//!
//! Owns: the wait of each kind of destination.

use crate::api::command::{Command, Ctx};
use crate::api::queue::Route;
use crate::limits::overload::{self, Probe};
use crate::routing::Destination;
use crate::shard::queues::QueueOps;
use crate::shard::queues::routes::Publisher;
use bytes::Bytes;
use model::{Now, PartitionId};

impl QueueOps<'_> {
    /// The longest wait of the command's destinations, in milliseconds. `None` waits without a limit.
    pub(in crate::shard) fn wait_of(&mut self, now: Now, ctx: &Ctx, command: &Command) -> Option<u32> {
        match command {
            Command::PublishVia { which, input } => self.wait_of_request(now, ctx, *which, input),
            _ => self.wait_of_routes(ctx, overload::routes_of(command)),
        }
    }

    pub(in crate::shard::queues) fn probe(&mut self, now: Now, ctx: &Ctx, probe: &Probe) -> u64 {
        let wait_ms = match probe {
            Probe::Routes(routes) => self.wait_of_routes(ctx, routes),
            Probe::Via { which, input } => self.wait_of_request(now, ctx, *which, input),
        };
        wait_ms.map_or(overload::FOREVER, u64::from)
    }

    fn wait_of_request(&mut self, now: Now, ctx: &Ctx, which: u8, input: &Bytes) -> Option<u32> {
        let intent = self.journal.state().coordinator(which)?.intent(now, ctx, input)?;
        self.wait_of_routes(ctx, &[intent.route])
    }

    fn wait_of_routes(&mut self, ctx: &Ctx, routes: &[Route]) -> Option<u32> {
        if !overload::are_answered(routes) {
            return None;
        }
        let mut longest_ms = None;
        for route in routes {
            let chosen = self.chosen_partition(ctx.namespace, route).ok()?;
            let mut ids = self.destinations_with(ctx.namespace, Publisher::Client(ctx), route, chosen).ok()?;
            if ids.is_empty() {
                ids.extend(self.log_after(ctx, route));
            }
            for id in ids {
                longest_ms = longest_ms.max(Some(self.wait_of_destination(id)?));
            }
            // Without permission, report no limit: the configured wait would reveal something about the destinations.
            if longest_ms.is_some() {
                self.may_publish(ctx, &route.topic, &route.keys).ok()?;
            }
        }
        longest_ms
    }

    /// The topic that a publish to the default exchange names. Routing does not reach a topic with several partitions,
    /// but the sender then appends to it directly, so that topic's wait applies.
    fn log_after(&self, ctx: &Ctx, route: &Route) -> Option<PartitionId> {
        let name = route.keys.first().filter(|_| route.topic.is_empty())?;
        self.log_id(ctx.namespace, str::from_utf8(name).ok()?)
    }

    fn wait_of_destination(&self, id: PartitionId) -> Option<u32> {
        if let Some(live) = self.queue(id) {
            return live.ledger.settings().overload_wait_ms;
        }
        let state = self.journal.state();
        let log = match state.routes.router().conversion(id).map(|binding| binding.destination) {
            None => id,
            Some(Destination::Queue(log)) => log,
            // The converted records may reach any queue.
            Some(Destination::Topic(_)) => return None,
        };
        overload::wait_ms(&state.topics.of_log(log)?.settings.stored)
    }
}
