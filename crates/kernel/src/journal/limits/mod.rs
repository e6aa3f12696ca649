// SPDX-License-Identifier: Apache-2.0
//! Enforces a shard's bounds on memory and disk space: for declared objects, for stored records, and for replies.

pub(super) mod capacity;
pub(super) mod declared;
pub(super) mod demands;
pub(super) mod full_disk;
pub(super) mod starved;
pub(super) mod stored;
