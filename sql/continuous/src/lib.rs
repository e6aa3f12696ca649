// SPDX-License-Identifier: Apache-2.0
//! Continuous SQL: the syntax of windows, the compiler from a query to operators, and the state of those operators.
//!
//! Owns: the results of a job, its watermark and the format of its checkpoints. Must not know: topics, offsets to
//! resume from, transactions, clocks or threads.
//!
//! A batch query takes [`parse`], [`lower`] and a context after [`register`]. A job takes [`parse`] and [`compile`];
//! [`Job`] describes the driver's loop. The user's reference is `docs/user/continuous-sql.md`.

mod checkpoint;
mod errors;
mod flow;
mod functions;
mod graph;
mod internals;
mod job;
mod operators;
mod plan;
mod state;
mod syntax;
mod watermark;
mod zones;

pub use checkpoint::{STATE_KEY_PREFIX, STATE_VALUE_BYTES_MAX, StateChange};
pub use errors::{Refusal, Stop};
pub use flow::Version;
pub use functions::register;
pub use job::{Epoch, Job, Read, Reject, Rows};
pub use operators::table::Table;
pub use plan::{Input, Options, compile, not_a_table};
pub use syntax::{Dialect, duration_us, lookup_tables, lower, parse};
