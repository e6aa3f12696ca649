// SPDX-License-Identifier: Apache-2.0
//! The user's side of a command: standard input, standard output, questions and Ctrl-C.

pub mod interrupt;
pub mod lines;
pub mod list;
pub mod output;
pub mod prompt;
