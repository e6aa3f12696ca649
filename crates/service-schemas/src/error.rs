// SPDX-License-Identifier: Apache-2.0
//! The reasons for which the registry refuses a request.
//!
//! Owns: their words. Must not know: the status codes of any API.

use borsh::{BorshDeserialize, BorshSerialize};
use kernel::api::error::CoordinatorError;
use std::fmt;

/// A refused request has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum RegistryError {
    /// The text names the missing right.
    Denied(String),
    SubjectNotFound(String),
    VersionNotFound(u32),
    SchemaNotFound,
    SubjectSoftDeleted(String),
    SubjectNotSoftDeleted(String),
    VersionSoftDeleted(String, u32),
    VersionNotSoftDeleted(String, u32),
    InvalidSubject,
    InvalidSchema(String),
    /// The mode or a limit forbids the change.
    NotPermitted(String),
    /// The schemas with these ids refer to this version of the subject.
    Referenced {
        subject: String,
        version: u32,
        ids: Vec<u32>,
    },
    /// The subject has changed since the caller read its stamp. The caller should check again.
    Stale,
    /// The shard has not passed the request to the registry, or has refused the registry's decision.
    Shard(CoordinatorError),
    /// The bytes are no request or no answer of this version.
    Malformed,
}

impl fmt::Display for RegistryError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Denied(text) | Self::InvalidSchema(text) | Self::NotPermitted(text) => out.write_str(text),
            Self::SubjectNotFound(subject) => write!(out, "Subject '{subject}' not found."),
            Self::VersionNotFound(version) => write!(out, "Version {version} not found."),
            Self::SchemaNotFound => write!(out, "Schema not found"),
            Self::SubjectSoftDeleted(subject) => {
                write!(out, "Subject '{subject}' was soft deleted. Only a permanent delete is left.")
            }
            Self::SubjectNotSoftDeleted(subject) => {
                write!(out, "Subject '{subject}' needs a soft delete before a permanent delete.")
            }
            Self::VersionSoftDeleted(subject, version) => {
                write!(out, "Version {version} of '{subject}' was soft deleted. Only a permanent delete is left.")
            }
            Self::VersionNotSoftDeleted(subject, version) => {
                write!(out, "Version {version} of '{subject}' needs a soft delete before a permanent delete.")
            }
            Self::InvalidSubject => {
                let bytes_max = crate::shapes::SUBJECT_BYTES_MAX;
                write!(out, "A subject's name needs 1 to {bytes_max} bytes without control characters.")
            }
            Self::Referenced { subject, version, ids } => {
                write!(out, "The schemas with the ids {ids:?} refer to version {version} of '{subject}'.")
            }
            Self::Stale => write!(out, "The subject keeps changing. Try again."),
            Self::Shard(CoordinatorError::Full(full)) => write!(out, "The registry has no room: {full}"),
            Self::Shard(CoordinatorError::StorageFull) => write!(out, "The disk is full."),
            Self::Shard(error) => write!(out, "The registry is not available at the moment ({error:?})."),
            Self::Malformed => write!(out, "The registry's node runs another version."),
        }
    }
}
