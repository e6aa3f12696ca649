// SPDX-License-Identifier: Apache-2.0
//! Finds the bytes of a queue's records, and keeps the records of volatile queues in memory or in scratch files.

pub(super) mod payloads;
pub(super) mod records;
pub(super) mod scratch;
pub(super) mod volatile_capacity;
