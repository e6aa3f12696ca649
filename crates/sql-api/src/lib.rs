// SPDX-License-Identifier: Apache-2.0
//! The messages between the broker and `polylog-sql`. Both programs compile this crate, and exchange JSON.
//!
//! Owns: the shapes alone. Must not know: SQL, sockets, the kernel.
//! Invariant: a new field has a default, because a worker on another machine may have another version.
//!
//! | module | travels |
//! |---|---|
//! | [`worker`] | on the standard input of the broker's own worker, and to `/v1/sql/logins` and `/v1/sql/token` |
//! | [`query`] | on the Unix socket of the broker's own worker, and to `/v1/sql/inserts` |
//! | [`job`] | to `/v1/sql/objects`, `/v1/sql/workers` and `/v1/topics/{topic}/table` |
//! | [`lookup`] | to `/v1/sql/lookups` |

pub mod job;
pub mod lookup;
pub mod query;
pub mod worker;

/// The answer of every SQL command while the broker has no worker.
pub const NO_WORKER: &str =
    "SQL needs the program polylog-sql beside the broker's binary. Build it with: cargo xtask sql";
