// SPDX-License-Identifier: Apache-2.0
//! The input and the output of every check.

/// One line per violation.
pub type Findings = Vec<String>;

/// A text file of the project.
pub struct Text {
    /// Relative to the root, separated by `/`.
    pub path: String,
    pub text: String,
}
