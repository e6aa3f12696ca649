// SPDX-License-Identifier: Apache-2.0
//! The head's tests.

mod any_bytes;
mod broker;
mod errors;
mod golden;
mod lines;
mod records;
mod session;
mod session_script;
mod support;
mod tables;
mod test_kernel;
