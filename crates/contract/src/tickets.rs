// SPDX-License-Identifier: Apache-2.0
//! What a connection has asked and not been answered, by the ticket that comes back with the answer.
//!
//! A ticket is a place in a list, and is used again once it was given back. Bound: the session's on what is under way.

use model::Ticket;

/// See the module.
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
    /// For what is not answered.
    pub const NONE: Ticket = Ticket(u64::MAX);

    pub fn put(&mut self, asked: T) -> Ticket {
        let at = self.free.pop().unwrap_or(self.places.len() as u32);
        match self.places.get_mut(at as usize) {
            Some(place) => *place = Some(asked),
            None => self.places.push(Some(asked)),
        }
        Ticket(u64::from(at))
    }

    /// What was asked with it. `None`: nothing, or it was answered before.
    pub fn take(&mut self, ticket: Ticket) -> Option<T> {
        let at = u32::try_from(ticket.0).ok()?;
        let asked = self.places.get_mut(at as usize)?.take()?;
        self.free.push(at);
        if self.free.len() == self.places.len() {
            // Nothing is under way: a burst's memory is not kept.
            self.places.truncate(KEPT_MAX);
            self.places.shrink_to(KEPT_MAX);
            self.free.retain(|at| (*at as usize) < KEPT_MAX);
            self.free.shrink_to(KEPT_MAX);
        }
        Some(asked)
    }
}

/// Places that an idle connection keeps.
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
