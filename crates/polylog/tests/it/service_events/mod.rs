// SPDX-License-Identifier: Apache-2.0
//! The event bus in the real binary.

mod inbound;
mod schedules;
mod triggers;
