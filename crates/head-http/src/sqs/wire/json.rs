// SPDX-License-Identifier: Apache-2.0
//! Bounds a JSON request before `serde_json` reads that request.
//!
//! A list of empty strings takes eight times its size once parsed, so the body's size alone bounds too little.
//! Must not know: JSON's grammar beyond strings and brackets. The parser refuses the rest.

use super::{DEPTH_MAX, VALUES_MAX};

/// Whether the document has at most [`DEPTH_MAX`] levels and [`VALUES_MAX`] values.
pub(crate) fn is_within_bounds(json: &[u8]) -> bool {
    let mut depth = 0;
    let mut value_count = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match (is_in_string, byte) {
            (_, b'"') => is_in_string = !is_in_string,
            (true, b'\\') => _ = bytes.next(),
            (false, b'[' | b'{') if depth == DEPTH_MAX => return false,
            (false, b'[' | b'{') => (depth, value_count) = (depth + 1, value_count + 1),
            (false, b']' | b'}') => depth = usize::saturating_sub(depth, 1),
            (false, b',') => value_count += 1,
            _ => {}
        }
    }
    value_count <= VALUES_MAX
}
