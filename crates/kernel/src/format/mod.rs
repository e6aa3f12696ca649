// SPDX-License-Identifier: Apache-2.0
//! On-disk formats, one folder per version. Each file starts with its layout. Fixtures in `testdata/` are never edited.
//!
//! Owns: layouts, encoders and decoders.
//! Must not know: where the bytes come from or what they are for.
//!
//! Decoders never panic: any input gives a value or a [`FormatError`]. They never allocate based on an announced
//! length.

pub mod v1;

use crate::api::error::OpenError;
use model::Corrupt;
use std::fmt;

/// The reason why stored bytes could not be decoded. The caller adds the file name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormatError {
    /// The bytes are damaged at this position in the file.
    Damaged { at: u64, why: String },
    /// A newer version wrote the bytes, using this unknown feature.
    Newer { feature: String },
}

impl FormatError {
    /// Converts to an open error that names the file.
    pub fn named(self, name: impl fmt::Display) -> OpenError {
        let name = name.to_string();
        match self {
            FormatError::Damaged { at, why } => OpenError::Corrupt(Corrupt { name, at, why }),
            FormatError::Newer { feature } => OpenError::Newer { name, feature },
        }
    }

    pub(crate) fn damaged(at: u64, why: impl Into<String>) -> FormatError {
        FormatError::Damaged { at, why: why.into() }
    }
}

impl fmt::Display for FormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FormatError::Damaged { at, why } => write!(f, "damaged at byte {at}: {why}"),
            FormatError::Newer { feature } => write!(f, "written by a newer version ({feature})"),
        }
    }
}

impl std::error::Error for FormatError {}
