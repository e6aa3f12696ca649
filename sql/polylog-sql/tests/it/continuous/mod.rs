// SPDX-License-Identifier: Apache-2.0
//! The engine of continuous SQL, without a broker. Batch is the oracle: a job equals its own text as a query.

mod changes;
mod checkpoints;
mod driver;
mod examples;
mod oracle;
mod records;
mod refusals;
mod rejects;

pub use driver::spilling;
pub use records::Dice;
