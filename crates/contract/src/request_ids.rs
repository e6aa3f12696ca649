// SPDX-License-Identifier: Apache-2.0
//! A connection's commands in flight, indexed by the ticket that each reply carries.
//!
//! A ticket is a slab index and is reused after its reply. The session's in-flight limits bound the slab.

use model::Ticket;

/// A slab of reply contexts.
#[derive(Debug)]
pub struct Tickets<T> {
    places: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Tickets<T> {
    fn default() -> Tickets<T> {
        Tickets { places: Vec::new(), free: Vec::new() }
    }
}

impl<T> Tickets<T> {
    /// The ticket for commands that have no reply.
    pub const NONE: Ticket = Ticket(u64::MAX);

    pub fn put(&mut self, asked: T) -> Ticket {
        let at = self.free.pop().unwrap_or(self.places.len() as u32);
        match self.places.get_mut(at as usize) {
            Some(place) => *place = Some(asked),
            None => self.places.push(Some(asked)),
        }
        Ticket(u64::from(at))
    }

    /// Removes a ticket's context. `None` if the ticket is unknown or already answered.
    pub fn take(&mut self, ticket: Ticket) -> Option<T> {
        let at = u32::try_from(ticket.0).ok()?;
        let asked = self.places.get_mut(at as usize)?.take()?;
        self.free.push(at);
        if self.free.len() == self.places.len() {
            // Nothing is in flight, so free the memory of the last burst.
            self.places.truncate(KEPT_MAX);
            self.places.shrink_to(KEPT_MAX);
            self.free.retain(|at| (*at as usize) < KEPT_MAX);
            self.free.shrink_to(KEPT_MAX);
        }
        Some(asked)
    }
}

/// Slots that an idle connection keeps allocated.
const KEPT_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_answered_once_and_places_are_used_again() {
        let mut tickets = Tickets::default();
        let all: Vec<Ticket> = (0..1000).map(|number| tickets.put(number)).collect();
        assert_eq!(tickets.take(Tickets::<u32>::NONE), None);
        assert_eq!(tickets.take(all[5]), Some(5));
        assert_eq!(tickets.take(all[5]), None);
        assert_eq!(tickets.put(5000), all[5]);
        for ticket in &all {
            assert!(tickets.take(*ticket).is_some());
        }
        assert_eq!(tickets.places.len(), KEPT_MAX);
        let again: std::collections::BTreeSet<Ticket> = (0..1000).map(|number| tickets.put(number)).collect();
        assert_eq!(again.len(), 1000);
    }
}
