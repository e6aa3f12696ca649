// SPDX-License-Identifier: Apache-2.0
//! The guarantees of triggers and webhooks, as checks on the contents of topics and queues at the end of a run.
//!
//! Owns: the published events. Must not know: how the contents are read.
//! The bus itself says which events exist, because a publish without an answer may or may not have happened.

use super::endpoints::Endpoints;
use super::plan::Colour;
use crate::scenarios::drive::Checked;
use crate::sometimes::Sightings;
use service_events::definitions::HOPS_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// An event, whose number is its index in [`Judge::events`].
#[derive(Clone, Copy, Debug)]
pub struct Published {
    pub topic: &'static str,
    pub key: u8,
    pub colour: Colour,
    pub is_confirmed: bool,
}

/// The numbers of the events in each partition of a topic, or in the one list of a queue.
pub type Contents = BTreeMap<&'static str, Vec<Vec<usize>>>;

/// The topics that the checks need.
pub const TOPICS: [&str; 4] = ["bus", "out", "spin", "loop"];
/// The queues that the checks need.
pub const QUEUES: [&str; 14] = [
    "whole",
    "bound",
    "again",
    "small",
    "drained",
    "trigger.all.dead",
    "trigger.red.dead",
    "trigger.blue.dead",
    "trigger.spin.dead",
    "trigger.loop.dead",
    "webhook.ordered.dead",
    "webhook.plain.dead",
    "webhook.silent.dead",
    "webhook.echo.dead",
];

#[derive(Default)]
pub struct Judge {
    pub events: Vec<Published>,
    /// The first offset of each replay that was asked for.
    pub replays: Vec<u64>,
}

/// The contents at the end of a run, with the place of each event on the bus.
struct Ending<'a> {
    events: &'a [Published],
    contents: &'a Contents,
    /// Partition and offset by number.
    places: BTreeMap<usize, (usize, usize)>,
}

impl Judge {
    /// Checks the length of the topic `spin`, at any time.
    pub fn check_spin(&self, end: u64) -> Checked {
        let started_count = self.events.iter().filter(|event| event.topic == "spin").count() as u64;
        if end > started_count * u64::from(HOPS_MAX) {
            return Err(format!("a circle does not end: {started_count} events have become {end} records"));
        }
        Ok(())
    }

    /// Checks a run whose last replay began at the first record.
    pub fn check(&self, contents: &Contents, endpoints: &Endpoints, seen: &mut Sightings) -> Checked {
        let partitions = contents["bus"].iter().enumerate();
        let places = partitions.flat_map(|(index, all)| (0..).zip(all).map(move |(at, number)| (*number, (index, at))));
        let ending = Ending { events: &self.events, contents, places: places.collect() };
        for (number, event) in self.events.iter().enumerate().filter(|(_, event)| event.is_confirmed) {
            if !ending.all(event.topic).any(|stored| stored == number) {
                return Err(format!("a confirmed event is lost: event {number} on topic {}", event.topic));
            }
        }
        ending.check_targets(seen)?;
        ending.check_replays(&self.replays, seen)?;
        ending.check_circles(endpoints, seen)?;
        for (webhook, colour) in [("ordered", Colour::Red), ("plain", Colour::Blue), ("silent", Colour::Blue)] {
            ending.check_webhook(webhook, colour, endpoints, seen)?;
        }
        ending.check_key_order(endpoints)
    }
}

impl Ending<'_> {
    fn all(&self, name: &str) -> impl Iterator<Item = usize> {
        self.contents[name].iter().flatten().copied()
    }

    /// The events on the bus, by partition and offset. `None` selects every colour.
    fn matching(&self, colour: Option<Colour>) -> impl Iterator<Item = usize> {
        self.all("bus").filter(move |number| colour.is_none_or(|colour| self.events[*number].colour == colour))
    }

    fn check_targets(&self, seen: &mut Sightings) -> Checked {
        let lists = |name: &str| self.contents[name].clone();
        // The queue `drained` holds the earlier records of `small`.
        let small = self.all("drained").chain(self.all("small")).collect();
        let red_dead: Vec<usize> = self.all("trigger.red.dead").collect();
        seen.saw_if(!red_dead.is_empty(), "copy for a full target");
        self.check_target("topic out", None, &lists("out"))?;
        self.check_target("queue whole", None, &lists("whole"))?;
        self.check_target("queue bound", Some(Colour::Red), &lists("bound"))?;
        self.check_target("queue small and its dead letters", Some(Colour::Red), &[small, red_dead])?;
        match self.all("trigger.all.dead").chain(self.all("trigger.blue.dead")).next() {
            Some(number) => Err(format!("a copy for a sound target is a dead letter: event {number}")),
            None => Ok(()),
        }
    }

    /// The lists together hold each matching event once, and each list keeps the order of the bus's partitions.
    fn check_target(&self, target: &str, colour: Option<Colour>, lists: &[Vec<usize>]) -> Checked {
        let mut missing: BTreeSet<usize> = self.matching(colour).collect();
        let mut found = BTreeSet::new();
        for list in lists {
            let mut last_offsets = BTreeMap::new();
            for number in list {
                if !found.insert(*number) {
                    return Err(format!("an event has reached its target twice: event {number} in {target}"));
                }
                if !missing.remove(number) {
                    return Err(format!("an event that matches nothing has arrived: event {number} in {target}"));
                }
                let (partition, offset) = self.places[number];
                if last_offsets.insert(partition, offset) > Some(offset) {
                    return Err(format!("an event has been overtaken: event {number} in {target}"));
                }
            }
        }
        missing
            .first()
            .map_or(Ok(()), |number| Err(format!("an event has missed its target: event {number} in {target}")))
    }

    /// The copies of a partition follow each other without a gap, and go back only to the start of a replay.
    fn check_replays(&self, replays: &[u64], seen: &mut Sightings) -> Checked {
        for (index, partition) in self.contents["bus"].iter().enumerate() {
            let places = self.all("again").filter_map(|number| self.places.get(&number).copied());
            let offsets: Vec<usize> = places.filter(|(own, _)| *own == index).map(|(_, offset)| offset).collect();
            let mut next = 0;
            let mut unused = replays.to_vec();
            for offset in offsets.iter().copied() {
                let replay = unused.iter().position(|from| *from == offset as u64).filter(|_| offset < next);
                match replay {
                    Some(at) => drop(unused.remove(at)),
                    None if offset == next => {}
                    None => return Err(format!("a trigger jumps without a replay: from offset {next} to {offset}")),
                }
                next = offset + 1;
            }
            seen.saw_if(unused.len() + 1 < replays.len(), "replay repeated events");
            let whole: Vec<usize> = (0..partition.len()).collect();
            if !offsets.ends_with(&whole) || offsets.len() < 2 * whole.len() {
                return Err(format!("a replay has left events out: partition {index} gave {offsets:?}"));
            }
        }
        Ok(())
    }

    fn check_circles(&self, endpoints: &Endpoints, seen: &mut Sightings) -> Checked {
        let count = |name, number| self.all(name).filter(|other| *other == number).count();
        for number in self.all("spin").collect::<BTreeSet<_>>() {
            let counts @ (_, dead_count) = (count("spin", number), count("trigger.spin.dead", number));
            seen.saw_if(dead_count > 0, "circle ended");
            if counts != (HOPS_MAX as usize, 1) {
                return Err(format!("a circle has the wrong length: event {number} has {counts:?} passes and letters"));
            }
        }
        for number in self.all("loop").collect::<BTreeSet<_>>() {
            let is_heard = endpoints.heard.contains_key(&("echo".to_owned(), number));
            if !is_heard || count("trigger.loop.dead", number) + count("webhook.echo.dead", number) == 0 {
                return Err(format!("a circle of replies has ended without a dead letter: event {number}"));
            }
        }
        Ok(())
    }

    /// Each matching event has had a 2xx, or is a dead letter for a reason.
    fn check_webhook(&self, webhook: &str, colour: Colour, endpoints: &Endpoints, seen: &mut Sightings) -> Checked {
        let dead: Vec<usize> = self.all(&format!("webhook.{webhook}.dead")).collect();
        let matching: BTreeSet<usize> = self.matching(Some(colour)).collect();
        let called = endpoints.heard.keys().filter(|(name, _)| name == webhook).map(|(_, number)| number);
        if let Some(number) = called.chain(&dead).find(|number| !matching.contains(number)) {
            return Err(format!("a webhook has an event that matches nothing: event {number} at {webhook}"));
        }
        for number in matching {
            let heard = endpoints.heard.get(&(webhook.to_owned(), number));
            let may_die = webhook == "silent" || heard.is_some_and(|heard| heard.is_refused);
            match dead.iter().filter(|other| **other == number).count() {
                0 if heard.is_some_and(|heard| heard.first_success.is_some()) => {}
                0 => return Err(format!("an event has missed its webhook: event {number} at {webhook}")),
                1 if may_die => seen.saw("webhook gave a record up"),
                count => {
                    return Err(format!("a webhook has needless dead letters: {count} of event {number} at {webhook}"));
                }
            }
        }
        Ok(())
    }

    /// The first request for an event follows the end of the key's previous event.
    fn check_key_order(&self, endpoints: &Endpoints) -> Checked {
        let mut previous = BTreeMap::new();
        for number in self.matching(Some(Colour::Red)) {
            let Some(heard) = endpoints.heard.get(&("ordered".to_owned(), number)) else { continue };
            let Some((earlier, before)) = previous.insert(self.events[number].key, (number, heard)) else { continue };
            let has_ended = match before.first_success {
                _ if before.is_refused => before.first_request < heard.first_request,
                success => success.is_some_and(|position| position < heard.first_request),
            };
            if !has_ended {
                return Err(format!(
                    "an ordered webhook got a key out of order: event {number} before event {earlier}"
                ));
            }
        }
        Ok(())
    }
}
