// SPDX-License-Identifier: Apache-2.0
//! HTTP answers: JSON for a success, and one problem shape (RFC 9457) for every failure.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ops::admin::{AdminError, ErrorKind};
use ops::api::Problem;
use ops::api::document::PROBLEM_TYPE;
use serde::Serialize;

pub const JSON_TYPE: &str = "application/json";

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    pub status: StatusCode,
    pub detail: String,
}

impl Refused {
    pub fn new(status: StatusCode, detail: impl Into<String>) -> Refused {
        Refused { status, detail: detail.into() }
    }
}

impl From<AdminError> for Refused {
    fn from(error: AdminError) -> Refused {
        let status = match error.kind {
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::Unauthenticated => StatusCode::UNAUTHORIZED,
            ErrorKind::Forbidden => StatusCode::FORBIDDEN,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Conflict => StatusCode::CONFLICT,
            ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        Refused::new(status, error.text)
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let problem = Problem {
            r#type: "about:blank".to_owned(),
            title: self.status.canonical_reason().unwrap_or("Unknown").to_owned(),
            status: self.status.as_u16(),
            detail: self.detail,
        };
        serialized(self.status, PROBLEM_TYPE, &problem)
    }
}

pub fn json(value: &impl Serialize) -> Response {
    serialized(StatusCode::OK, JSON_TYPE, value)
}

pub fn serialized(status: StatusCode, media_type: &'static str, value: &impl Serialize) -> Response {
    let mut response = match serde_json::to_string(value) {
        Ok(text) => (status, [(header::CONTENT_TYPE, media_type)], text + "\n").into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    };
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Polylog\""));
    }
    response
}
