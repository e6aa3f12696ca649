// SPDX-License-Identifier: Apache-2.0
//! The containers in which operators keep their state. Each counts its memory and writes its own changes.
//!
//! Owns: deltas and bases. Must not know: SQL.

mod codec;

pub(crate) use codec::Codec;
