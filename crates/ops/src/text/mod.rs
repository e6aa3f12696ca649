// SPDX-License-Identifier: Apache-2.0
//! Text forms that settings, the HTTP API and the command line share.
//!
//! Must not know: a running node.

pub mod moment;
pub mod nearest;
