// SPDX-License-Identifier: Apache-2.0
//! Secrets at rest: password hashes, the master key, access keys, tokens, the keys of encrypted data, random bits.
//!
//! Owns: every stored form of a credential, and the files that only their owner may read.
//! Must not know: connections, settings, or who may do what.

mod fingerprint_file;
pub mod key_ring;
pub mod keys;
pub mod operator_token;
pub mod outer_keys;
pub mod passwords;
pub mod private_file;
pub mod random;
