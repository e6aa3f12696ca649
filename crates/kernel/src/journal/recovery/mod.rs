// SPDX-License-Identifier: Apache-2.0
//! Opens a shard: loads the newest checkpoint, replays the WAL, and takes over the live state after a planned move.

pub(super) mod known;
pub(super) mod load;
pub(super) mod moving;
pub(super) mod open;
