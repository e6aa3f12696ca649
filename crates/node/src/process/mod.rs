// SPDX-License-Identifier: Apache-2.0
//! The operating system as the node sees it: clocks, random bits, limits, signals, logging and the service manager.
//!
//! Must not know: shards, sockets, protocols.

pub mod clock;
pub mod failure;
pub mod logging;
pub mod machine;
pub mod notify;
pub mod spare_memory;
pub mod supervisor;
