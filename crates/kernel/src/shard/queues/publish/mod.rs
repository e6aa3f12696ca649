// SPDX-License-Identifier: Apache-2.0
//! The way of a published record into its queues: routing, validation, delays and fan-out. Start with `intake.rs`.

pub(super) mod admission;
pub(super) mod all_or_none;
mod checked_ids;
pub(super) mod checks;
pub(super) mod conversions;
pub(super) mod copies;
mod deduplication;
pub(super) mod delays;
pub(super) mod early;
pub(super) mod fanout;
pub(super) mod inline_commands;
pub(super) mod intake;
pub(super) mod logs;
mod overflow;
pub(super) mod shedding;
pub(super) mod waits;
