// SPDX-License-Identifier: Apache-2.0
//! Secrets at rest: password hashes, the master key, access keys, tokens, and the random bits behind them.
//!
//! Owns: every stored form of a credential, and the files that only their owner may read.
//! Must not know: connections, settings, or who may do what.

pub mod keys;
pub mod operator_token;
pub mod passwords;
pub mod private_file;
pub mod random;
