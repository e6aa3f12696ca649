// SPDX-License-Identifier: Apache-2.0
//! Stores SQL's sources, sinks, views and tables in the home shard of their namespace, and shares
//! the jobs among workers.
//!
//! Owns: the stored objects, and the worker of each job. Must not know: SQL, HTTP, tokens, or who may see an object.
//!
//! | module | story |
//! |---|---|
//! | [`message`] | the requests of administration, and their answers |
//! | `store` | the objects as key-value pairs |
//! | `workers` | the workers that the home shard has heard |
//! | `sharing` | the effect of one heartbeat on the jobs |
//! | `coordinator` | the answer to each request |

mod coordinator;
pub mod message;
mod sharing;
mod store;
#[cfg(test)]
mod tests;
mod workers;

pub use coordinator::SQL_JOBS;

use kernel::Command;
use kernel::api::coordinator::Coordinator;

/// Makes the coordinator of one shard.
pub fn coordinator() -> Box<dyn Coordinator> {
    Box::<coordinator::SqlJobs>::default()
}

/// The command that forgets the objects of its context's namespace.
pub fn purge() -> Command {
    Command::Coordinator { which: SQL_JOBS, input: message::Request::Purge.encode() }
}
