// SPDX-License-Identifier: Apache-2.0
//! Records the results of a run in a file, and shows them on a page.
//!
//! Must not know: how anything was measured.

pub mod page;
pub mod results;
