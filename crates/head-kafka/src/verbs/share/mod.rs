// SPDX-License-Identifier: Apache-2.0
//! The verbs of share groups (KIP-932). The kernel's timed leases hold the state of every record.
//!
//! Source: `docs/internals/share-groups.md`.

pub mod acknowledge;
pub mod describe;
pub mod fetch;
pub mod heartbeat;
pub mod offsets;
mod opening;
pub mod session;
