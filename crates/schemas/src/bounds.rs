// SPDX-License-Identifier: Apache-2.0
//! The bounds that all three formats share.
//!
//! Owns: the sizes of texts, and the steps that one payload may cost.
//! Must not know: any format.

use crate::errors::{Invalid, ParseError, Short};

/// A longer schema is refused.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// A schema that is longer together with its references is refused.
pub const TOTAL_TEXT_BYTES_MAX: usize = 4 << 20;
/// A schema with more references, direct or not, is refused.
pub const REFERENCES_MAX: usize = 200;
/// A longer full name or URL is refused: each member of a namespace holds a copy of that name.
pub(crate) const NAME_BYTES_MAX: usize = 512;
/// A deeper Avro or Protobuf value is invalid. Protobuf's own parsers have the same bound.
pub(crate) const VALUE_DEPTH_MAX: usize = 100;

pub(crate) fn check_texts<'a>(text: &'a str, references: impl Iterator<Item = &'a str>) -> Result<(), ParseError> {
    let sizes: Vec<usize> = references.chain([text]).map(str::len).collect();
    let reason = if sizes.len() > REFERENCES_MAX + 1 {
        format!("a schema has at most {REFERENCES_MAX} references")
    } else if sizes.iter().any(|bytes| *bytes > TEXT_BYTES_MAX) {
        format!("a schema has at most {TEXT_BYTES_MAX} bytes")
    } else if sizes.iter().sum::<usize>() > TOTAL_TEXT_BYTES_MAX {
        format!("a schema and its references have at most {TOTAL_TEXT_BYTES_MAX} bytes")
    } else {
        return Ok(());
    };
    Err(ParseError::TooComplex(reason))
}

pub(crate) fn check_name(name: &str) -> Result<(), ParseError> {
    if name.len() > NAME_BYTES_MAX {
        return Err(ParseError::TooComplex(format!("the name {} has over {NAME_BYTES_MAX} bytes", Short(name))));
    }
    Ok(())
}

/// The steps that a schema grants to a payload. A payload that needs more steps is invalid.
#[derive(Clone, Copy)]
pub(crate) struct Allowance {
    pub base: u64,
    pub per_byte: u64,
}

impl Allowance {
    pub(crate) fn steps(self, payload_bytes: usize) -> u64 {
        self.base.saturating_add(self.per_byte.saturating_mul(payload_bytes as u64))
    }
}

/// The steps that are left.
pub(crate) struct Steps(pub u64);

impl Steps {
    #[inline]
    pub(crate) fn spend(&mut self, count: usize) -> Result<(), Invalid> {
        let left = self.0.checked_sub(count as u64);
        self.0 = left.unwrap_or(0);
        match left {
            Some(_) => Ok(()),
            None => Err(Invalid::new("the value needs too many steps for its size")),
        }
    }
}

pub(crate) fn too_deep() -> Invalid {
    Invalid::new("the value is nested too deeply")
}
