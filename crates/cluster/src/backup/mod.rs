// SPDX-License-Identifier: Apache-2.0
//! The nodes' part in a backup: one instant of all shards, and blobs that stay until the backup has copied them.
//!
//! ```text
//! command --order--> bucket --> leader --Survey, Hold, Take--> every owner --images--> bucket
//!    ^---------------- bucket <--cut-- leader
//! ```
//! Must not know: the target of a backup, or the contents of frames and blobs.
//! Source: `docs/internals/backup.md`.

mod agent;
mod leader;
pub mod objects;
mod requests;
mod restraint;
#[cfg(test)]
mod tests;

pub use agent::{Agent, HOLD_US_MAX, ORDER_LIFE_US, Shards};
pub use requests::is_request;
pub use restraint::{Restraint, Withheld};
