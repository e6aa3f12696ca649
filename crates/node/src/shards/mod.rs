// SPDX-License-Identifier: Apache-2.0
//! The drivers of the kernel's shards: recovery, the shard token, the WAL thread, blocking jobs and timers.
//!
//! Must not know: sockets, protocols.

pub mod budgets;
pub mod client;
pub mod damage;
pub mod directory_watch;
pub mod disk_usage;
pub mod inventory;
pub mod jobs;
pub mod mailbox;
pub mod read_budget;
mod read_pool;
pub mod storage;
pub mod table;
pub mod timers;
pub mod volume;
pub mod wal_thread;
