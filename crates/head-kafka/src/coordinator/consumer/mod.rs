// SPDX-License-Identifier: Apache-2.0
//! The consumer groups of KIP-848, in which the coordinator assigns and each member reconciles on its own.
//!
//! ```text
//! values     the stored form of a member           state      members, and the indexes over them
//! turn       one request or timer, and its pairs   heartbeat  ConsumerGroupHeartbeat
//! target     when and what the assignor assigns    reconcile  a member's steps towards its target
//! patterns   subscriptions by regular expression   mixed      the classic members of such a group
//! convert    to and from a classic group           present    descriptions, and the checks of offsets
//! ```
//! The group's epoch and each member's partitions are durable. The target is not: after a restart the assignor starts
//! from the members' partitions, and so leaves a settled group as it is.
//!
//! Invariants:
//! 1. At most one member holds a partition. A member holds a partition from the pair that assigns the partition to the
//!    pair that confirms its revocation or removes the member. Replies wait for those pairs.
//! 2. A member's epoch rises whenever the member gains a partition or completes a revocation (`reconcile.rs`).
//! 3. A member's epoch is at most the group's epoch, which never falls.
//! 4. A refused request changes nothing, and a heartbeat without news writes nothing.

mod convert;
mod heartbeat;
mod mixed;
pub mod patterns;
pub mod present;
mod reconcile;
pub mod state;
mod target;
mod turn;
pub mod values;
