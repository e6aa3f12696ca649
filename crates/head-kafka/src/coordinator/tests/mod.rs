// SPDX-License-Identifier: Apache-2.0
//! Tests of the group coordinator. `harness.rs` stands in for the kernel and checks invariants after every decision.
//! `script.rs` runs the scripts in `../testdata/`, `lives.rs` is a property test, and `bounds.rs` reaches every limit.
//! `consumers.rs` and the property test `owners.rs` do the same for KIP-848, with the model clients of `clients.rs`.

mod bounds;
mod clients;
mod consumers;
mod harness;
mod lives;
mod owners;
mod script;
