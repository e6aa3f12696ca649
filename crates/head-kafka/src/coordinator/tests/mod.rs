// SPDX-License-Identifier: Apache-2.0
//! Tests of the group coordinator. `harness.rs` stands in for the kernel and checks invariants after every decision.
//! `script.rs` runs the scripts in `../testdata/`, `lives.rs` is a property test, and `bounds.rs` reaches every limit.

mod bounds;
mod harness;
mod lives;
mod script;
