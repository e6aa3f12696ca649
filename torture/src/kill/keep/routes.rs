// SPDX-License-Identifier: Apache-2.0
//! Keeper of exchanges, queues and bindings: it creates, deletes and recreates them, and probes them with messages.
//!
//! Checked across every fault:
//! - Declared objects exist and deleted ones do not.
//! - Bindings route correctly, also through other exchanges, and are deleted with either end.
//! - Each queue holds exactly one copy of each message routed to it.
//! - Unroutable messages are returned.

use super::super::shared::Shared;
use super::Keeper;
use super::channel::{Channel, exchange_arguments, messages_in, queue_arguments};
use checker::rng::Rng;
use rig::amqp::connection::LinkError;
use rig::amqp::frames::{self, Arguments};
use std::collections::BTreeSet;

const KINDS: [&str; 4] = ["direct", "fanout", "topic", "direct"];
const FANOUT: usize = 1;
const TOPIC: usize = 2;
const QUEUES: usize = 4;
const KEYS: u64 = 3;
const BODY_BYTES: usize = 64;

/// The destination of a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Exchange(usize),
    Queue(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Binding {
    from: usize,
    to: End,
    key: u64,
}

/// The state that passive declares reveal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct VisibleState {
    exchanges: [bool; KINDS.len()],
    /// The message count of each queue that exists.
    queues: [Option<u32>; QUEUES],
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Topology {
    shown: VisibleState,
    bindings: BTreeSet<Binding>,
}

impl Topology {
    fn has(&self, end: End) -> bool {
        match end {
            End::Exchange(at) => self.shown.exchanges[at],
            End::Queue(at) => self.shown.queues[at].is_some(),
        }
    }

    fn loses(&mut self, end: End) {
        match end {
            End::Exchange(at) => self.shown.exchanges[at] = false,
            End::Queue(at) => self.shown.queues[at] = None,
        }
        self.bindings.retain(|binding| binding.to != end && End::Exchange(binding.from) != end);
    }

    /// Routes a message in the model. Returns the number of queues that received it.
    fn lead(&mut self, from: usize, key: u64) -> usize {
        let mut exchanges = vec![from];
        let mut queues = BTreeSet::new();
        let mut at = 0;
        while let Some(from) = exchanges.get(at).copied() {
            at += 1;
            for binding in self.bindings.iter().filter(|binding| binding.from == from) {
                match binding.to {
                    _ if from != FANOUT && binding.key != key => {}
                    End::Exchange(to) if exchanges.contains(&to) => {}
                    End::Exchange(to) => exchanges.push(to),
                    End::Queue(to) => drop(queues.insert(to)),
                }
            }
        }
        for queue in &queues {
            self.shown.queues[*queue] = self.shown.queues[*queue].map(|count| count + 1);
        }
        queues.len()
    }
}

/// The keeper of exchanges, queues and bindings.
pub struct Routes {
    exchanges: [String; KINDS.len()],
    queues: [String; QUEUES],
    there: Topology,
    /// The state if the change with an unknown outcome was applied.
    or: Option<Topology>,
    next: u64,
}

impl Routes {
    pub fn new(named: u32) -> Routes {
        Routes {
            exchanges: std::array::from_fn(|at| format!("routes-{named}-{at}")),
            queues: std::array::from_fn(|at| format!("routed-{named}-{at}")),
            there: Topology::default(),
            or: None,
            next: 1,
        }
    }

    fn told(&mut self, shared: &Shared) {
        shared.changed();
        if let Some(then) = self.or.take() {
            self.there = then;
        }
    }

    fn shown(&self, channel: &mut Channel) -> Result<VisibleState, LinkError> {
        let mut shown = VisibleState::default();
        for (at, name) in self.exchanges.iter().enumerate() {
            let ask = exchange_arguments(name, KINDS[at], true);
            shown.exchanges[at] = channel.find(frames::EXCHANGE_DECLARE, &ask, frames::EXCHANGE_DECLARE_OK)?.is_some();
        }
        for (at, name) in self.queues.iter().enumerate() {
            let ask = queue_arguments(name, true, &[]);
            let answer = channel.find(frames::QUEUE_DECLARE, &ask, frames::QUEUE_DECLARE_OK)?;
            shown.queues[at] =
                answer.map(|answer| messages_in(answer.get(1 + name.len()..).unwrap_or(&[]))).transpose()?;
        }
        Ok(shown)
    }

    /// Bindings whose existence is unknown, each with its intended state. AMQP cannot list bindings.
    fn doubtful(&self, shown: &VisibleState) -> Vec<(Binding, bool)> {
        match &self.or {
            Some(or) if or.shown == self.there.shown && or.shown == *shown => {
                let differing = or.bindings.symmetric_difference(&self.there.bindings);
                differing.map(|binding| (*binding, or.bindings.contains(binding))).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Resolves the model from the observed state.
    fn decide(&mut self, shown: VisibleState, shared: &Shared) {
        match self.or.take() {
            Some(or) if or.shown == shown => self.there = or,
            _ if shown == self.there.shown => {}
            or => {
                let there = &self.there.shown;
                shared.broken(format!("{}: found {shown:?}, expected {there:?} or {or:?}", self.exchanges[0]));
                self.there.shown = shown;
            }
        }
    }

    fn bind(&self, channel: &mut Channel, binding: Binding, is_there: bool) -> Result<(), LinkError> {
        let from = &self.exchanges[binding.from];
        let key = if binding.from == TOPIC { format!("#.{}", binding.key) } else { word(binding.key) };
        let (to, of_queue) = match binding.to {
            End::Exchange(to) => (&self.exchanges[to], false),
            End::Queue(to) => (&self.queues[to], true),
        };
        let arguments = Arguments::default().u16(0).short(to).short(from).short(&key);
        let (method, answer) = match (of_queue, is_there) {
            (true, true) => (frames::QUEUE_BIND, frames::QUEUE_BIND_OK),
            (true, false) => (frames::QUEUE_UNBIND, frames::QUEUE_UNBIND_OK),
            (false, true) => (frames::EXCHANGE_BIND, frames::EXCHANGE_BIND_OK),
            (false, false) => (frames::EXCHANGE_UNBIND, frames::EXCHANGE_UNBIND_OK),
        };
        // Only `queue.unbind` has no no-wait flag.
        let arguments = if method == frames::QUEUE_UNBIND { arguments } else { arguments.u8(0) };
        channel.call(method, &arguments.table(&[]), answer).map(drop)
    }

    /// Creates the object if it is missing, and deletes it otherwise.
    fn turn(&mut self, channel: &mut Channel, shared: &Shared, end: End, rng: &mut Rng) -> Result<(), LinkError> {
        let mut then = self.there.clone();
        match end {
            End::Exchange(at) if then.has(end) => {
                then.loses(end);
                self.or = Some(then);
                let delete = Arguments::default().u16(0).short(&self.exchanges[at]).u8(0);
                channel.call(frames::EXCHANGE_DELETE, &delete, frames::EXCHANGE_DELETE_OK)?;
            }
            End::Exchange(at) => {
                then.shown.exchanges[at] = true;
                self.or = Some(then);
                let declare = exchange_arguments(&self.exchanges[at], KINDS[at], false);
                channel.call(frames::EXCHANGE_DECLARE, &declare, frames::EXCHANGE_DECLARE_OK)?;
            }
            End::Queue(at) => match self.there.shown.queues[at] {
                Some(count) => {
                    then.loses(end);
                    self.or = Some(then);
                    let delete = Arguments::default().u16(0).short(&self.queues[at]).u8(0);
                    let answer = channel.call(frames::QUEUE_DELETE, &delete, frames::QUEUE_DELETE_OK)?;
                    self.counted(shared, at, messages_in(&answer)?, count);
                }
                None => {
                    then.shown.queues[at] = Some(0);
                    self.or = Some(then);
                    let kind = rng.pick(&["classic", "quorum"]);
                    let declare = queue_arguments(&self.queues[at], false, &[("x-queue-type", kind)]);
                    channel.call(frames::QUEUE_DECLARE, &declare, frames::QUEUE_DECLARE_OK)?;
                }
            },
        }
        self.told(shared);
        Ok(())
    }

    fn counted(&self, shared: &Shared, queue: usize, gone: u32, there: u32) {
        if gone != there {
            shared.broken(format!("{gone} messages were removed from {}, expected {there}", self.queues[queue]));
        }
    }

    fn purge(&mut self, channel: &mut Channel, shared: &Shared, at: usize, count: u32) -> Result<(), LinkError> {
        let mut then = self.there.clone();
        then.shown.queues[at] = Some(0);
        self.or = Some(then);
        let purge = Arguments::default().u16(0).short(&self.queues[at]).u8(0);
        let answer = channel.call(frames::QUEUE_PURGE, &purge, frames::QUEUE_PURGE_OK)?;
        self.counted(shared, at, messages_in(&answer)?, count);
        self.told(shared);
        Ok(())
    }

    fn probe(&mut self, channel: &mut Channel, shared: &Shared, from: usize, key: u64) -> Result<(), LinkError> {
        let mut then = self.there.clone();
        let taken = then.lead(from, key);
        self.or = Some(then);
        channel.publish(&self.exchanges[from], &word(key), self.next, BODY_BYTES);
        self.next += 1;
        let came_back = channel.confirmed()? > 0;
        if came_back != (taken == 0) {
            let what = if came_back { "came back" } else { "did not come back" };
            let name = &self.exchanges[from];
            shared.broken(format!(
                "a message for {name} with key {key} {what}, but {taken} queues match: {:?}",
                self.there
            ));
        }
        self.told(shared);
        Ok(())
    }
}

/// The routing key for a key number.
fn word(key: u64) -> String {
    format!("a.{key}")
}

impl Keeper for Routes {
    type Link = Channel;

    fn verify(&mut self, channel: &mut Channel, shared: &Shared) -> Result<(), LinkError> {
        channel.confirms()?;
        let shown = self.shown(channel)?;
        // Keep the outcome unresolved until every binding is enforced, because this verification may be interrupted
        // too.
        for (binding, is_there) in self.doubtful(&shown) {
            self.bind(channel, binding, is_there)?;
        }
        self.decide(shown, shared);
        Ok(())
    }

    fn change(&mut self, channel: &mut Channel, shared: &Shared, rng: &mut Rng) -> Result<(), LinkError> {
        let exchange = rng.below(KINDS.len() as u64) as usize;
        let queue = rng.below(QUEUES as u64) as usize;
        let from = rng.below(KINDS.len() as u64) as usize;
        let key = rng.below(KEYS);
        let to = if rng.once_in(4) { End::Exchange(exchange) } else { End::Queue(queue) };
        let binding = Binding { from, to, key };
        let both = self.there.shown.exchanges[from] && self.there.has(to);
        match (rng.below(100), self.there.shown.queues[queue]) {
            (0..5, _) => self.turn(channel, shared, End::Exchange(exchange), rng),
            (5..12, _) => self.turn(channel, shared, End::Queue(queue), rng),
            (12..17, Some(count)) => self.purge(channel, shared, queue, count),
            (17..40, _) if both => {
                let mut then = self.there.clone();
                let is_new = then.bindings.insert(binding);
                if !is_new {
                    then.bindings.remove(&binding);
                }
                self.or = Some(then);
                self.bind(channel, binding, is_new)?;
                self.told(shared);
                Ok(())
            }
            _ if self.there.shown.exchanges[from] => self.probe(channel, shared, from, key),
            _ => self.turn(channel, shared, End::Exchange(from), rng),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use checker::history::History;
    use std::time::Instant;

    #[test]
    fn a_binding_stays_unresolved_until_a_verification_completes() {
        let shared = Shared::new(History::default(), Instant::now());
        let mut routes = Routes::new(1);
        let binding = Binding { from: TOPIC, to: End::Queue(0), key: 0 };
        routes.there.shown = VisibleState { exchanges: [true; 4], queues: [Some(1); 4] };
        routes.or = Some(Topology { bindings: [binding].into(), ..routes.there.clone() });
        let shown = routes.there.shown.clone();
        // The first verification is interrupted here.
        assert_eq!(routes.doubtful(&shown), [(binding, true)]);
        assert_eq!(routes.doubtful(&shown), [(binding, true)]);
        routes.decide(shown.clone(), &shared);
        assert!(routes.there.bindings.contains(&binding));
        assert_eq!(routes.doubtful(&shown), []);
        assert_eq!(routes.there.lead(TOPIC, 0), 1);
        assert!(shared.into_parts().1.broken.is_empty());
    }
}
