// SPDX-License-Identifier: Apache-2.0
//! Copies the records that clients append to a topic into the queues that are bound to that topic.

pub(super) mod appended;
pub(super) mod pending;
pub(super) mod spread;
