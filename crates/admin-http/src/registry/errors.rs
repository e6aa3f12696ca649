// SPDX-License-Identifier: Apache-2.0
//! The failures of Confluent's API. The first three digits of a code are the status.

use crate::answer::Refused;
use axum::http::StatusCode;
use kernel::api::error::CoordinatorError;
use ops::admin::AdminError;
use ops::admin::schemas::SchemaError;
use serde::Serialize;
use service_schemas::RegistryError;

pub const SCHEMA_NOT_FOUND: u32 = 40403;
pub const CONFIG_NOT_SET: u32 = 40408;
pub const MODE_NOT_SET: u32 = 40409;
pub const INVALID_SCHEMA: u32 = 42201;
pub const INVALID_VERSION: u32 = 42202;
pub const INVALID_LEVEL: u32 = 42203;
pub const INVALID_MODE: u32 = 42204;

#[derive(Debug, Serialize)]
pub struct Failure {
    pub error_code: u32,
    pub message: String,
}

impl Failure {
    pub fn new(error_code: u32, message: impl Into<String>) -> Failure {
        Failure { error_code, message: message.into() }
    }

    pub fn status(&self) -> StatusCode {
        let status = if self.error_code < 1000 { self.error_code } else { self.error_code / 100 };
        StatusCode::from_u16(status as u16).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}

impl From<Refused> for Failure {
    fn from(Refused { status, detail }: Refused) -> Failure {
        let code = match status {
            StatusCode::UNAUTHORIZED => 40101,
            StatusCode::FORBIDDEN => 40301,
            _ => status.as_u16().into(),
        };
        Failure::new(code, detail)
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Failure {
        Refused::from(error).into()
    }
}

impl From<SchemaError> for Failure {
    fn from(error: SchemaError) -> Failure {
        use RegistryError::*;
        let refusal = match error {
            SchemaError::Refused(refusal) => refusal,
            SchemaError::Admin(error) => return error.into(),
            SchemaError::Incompatible(reasons) => {
                let details = reasons.join("; ");
                return Failure::new(
                    409,
                    format!("Schema being registered is incompatible with an earlier schema: {details}"),
                );
            }
        };
        let code = match refusal {
            Denied(_) | Shard(CoordinatorError::Denied) => 40301,
            SubjectNotFound(_) => 40401,
            VersionNotFound(_) => 40402,
            SchemaNotFound => SCHEMA_NOT_FOUND,
            SubjectSoftDeleted(_) => 40404,
            SubjectNotSoftDeleted(_) => 40405,
            VersionSoftDeleted(..) => 40406,
            VersionNotSoftDeleted(..) => 40407,
            InvalidSchema(_) => INVALID_SCHEMA,
            NotPermitted(_) | Shard(CoordinatorError::Full(_) | CoordinatorError::TooLarge) => 42205,
            Referenced { .. } => 42206,
            InvalidSubject => 42208,
            Stale | Shard(_) | Malformed => 50301,
        };
        Failure::new(code, refusal.to_string())
    }
}
