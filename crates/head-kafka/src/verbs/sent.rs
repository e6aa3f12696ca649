// SPDX-License-Identifier: Apache-2.0
//! Matches a request's commands to positions in its response.
//!
//! A verb fills in the results that it knows at once, and sends one command for each other result. `P` holds the
//! result's position and any other context for the reply.

use super::context::Cx;
use kernel::Command;
use model::ShardId;

/// The commands of one request, and the count of missing replies.
pub struct PendingReplies<P> {
    places: Vec<P>,
    replies_left: usize,
}

impl<P> PendingReplies<P> {
    /// Allocates for `count` commands.
    pub fn with_capacity(count: usize) -> PendingReplies<P> {
        PendingReplies { places: Vec::with_capacity(count), replies_left: 0 }
    }

    /// Sends a command whose reply belongs to `place`.
    pub fn send(&mut self, cx: &mut Cx<'_>, place: P, command: (ShardId, Command)) {
        cx.send(self.places.len() as u32, command);
        self.places.push(place);
        self.replies_left += 1;
    }

    /// Counts the reply for `part` and returns its position. `None` if `part` is unknown.
    pub fn take(&mut self, part: u32) -> Option<&P> {
        let place = self.places.get(part as usize)?;
        self.replies_left = self.replies_left.saturating_sub(1);
        Some(place)
    }

    pub fn replies_left(&self) -> usize {
        self.replies_left
    }

    /// Whether no reply is outstanding.
    pub fn all_replied(&self) -> bool {
        self.replies_left == 0
    }
}
