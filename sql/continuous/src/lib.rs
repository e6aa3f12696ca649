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

pub use checkpoint::{STATE_KEY_PREFIX, STATE_VALUE_BYTES_MAX};
pub use errors::{Refusal, Stop};
pub use functions::register;
pub use job::{Epoch, Job, Read, Reject, Rows};
pub use plan::{Input, Options, compile};
pub use syntax::{Dialect, duration_us, lower, parse};
