// SPDX-License-Identifier: Apache-2.0
//! A connection's commands in flight, indexed by the request id that each reply carries.
//!
//! A request id is a slab index and is reused after its reply. The session's in-flight limits bound the slab.

use model::RequestId;

/// A slab of reply contexts.
#[derive(Debug)]
pub struct RequestIds<T> {
    places: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for RequestIds<T> {
    fn default() -> RequestIds<T> {
        RequestIds { places: Vec::new(), free: Vec::new() }
    }
}

impl<T> RequestIds<T> {
    /// The request id for commands that have no reply.
    pub const NONE: RequestId = RequestId(u64::MAX);

    pub fn put(&mut self, asked: T) -> RequestId {
        let at = self.free.pop().unwrap_or(self.places.len() as u32);
        match self.places.get_mut(at as usize) {
            Some(place) => *place = Some(asked),
            None => self.places.push(Some(asked)),
        }
        RequestId(u64::from(at))
    }

    /// Removes a request id's context. `None` if the request id is unknown or already answered.
    pub fn take(&mut self, request_id: RequestId) -> Option<T> {
        let at = u32::try_from(request_id.0).ok()?;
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
        let mut request_ids = RequestIds::default();
        let all: Vec<RequestId> = (0..1000).map(|number| request_ids.put(number)).collect();
        assert_eq!(request_ids.take(RequestIds::<u32>::NONE), None);
        assert_eq!(request_ids.take(all[5]), Some(5));
        assert_eq!(request_ids.take(all[5]), None);
        assert_eq!(request_ids.put(5000), all[5]);
        for request_id in &all {
            assert!(request_ids.take(*request_id).is_some());
        }
        assert_eq!(request_ids.places.len(), KEPT_MAX);
        let again: std::collections::BTreeSet<RequestId> = (0..1000).map(|number| request_ids.put(number)).collect();
        assert_eq!(again.len(), 1000);
    }
}
