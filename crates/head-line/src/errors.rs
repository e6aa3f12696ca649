// SPDX-License-Identifier: Apache-2.0
//! Translates the kernel's errors for clients.

/// This protocol has no error codes, so clients see the name of the error.
pub fn named(error: impl std::fmt::Debug) -> String {
    format!("{error:?}")
}
