// SPDX-License-Identifier: Apache-2.0
//! Why a page of the management API is not given, as RabbitMQ's tells it: a status, and `{"error", "reason"}`.

use crate::shards::asker::Unanswered;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    status: StatusCode,
    error: &'static str,
    reason: String,
}

impl Refusal {
    pub fn wrong(reason: impl Into<String>) -> Refusal {
        Refusal { status: StatusCode::BAD_REQUEST, error: "bad_request", reason: reason.into() }
    }

    pub fn missing() -> Refusal {
        Refusal { status: StatusCode::NOT_FOUND, error: "Object Not Found", reason: "Not Found".to_owned() }
    }

    /// It is not known who asks, or they may not.
    pub fn stranger(reason: &str) -> Refusal {
        Refusal { status: StatusCode::UNAUTHORIZED, error: "not_authorized", reason: reason.to_owned() }
    }

    /// Asking again later may help.
    pub fn late() -> Refusal {
        Refusal::failed("the node did not answer in time")
    }

    pub fn failed(reason: impl Into<String>) -> Refusal {
        Refusal { status: StatusCode::SERVICE_UNAVAILABLE, error: "unavailable", reason: reason.into() }
    }

    /// What a client would have been told by a close with this code.
    pub fn of_amqp(code: u16, text: &str) -> Refusal {
        match code {
            404 => Refusal { reason: text.to_owned(), ..Refusal::missing() },
            403 => Refusal::stranger(text),
            541 => Refusal::failed(text),
            code => Refusal::wrong(format!("{code} {text}")),
        }
    }
}

impl From<Unanswered> for Refusal {
    fn from(_: Unanswered) -> Refusal {
        Refusal::late()
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let body = json!({ "error": self.error, "reason": self.reason }).to_string();
        let mut response = (self.status, [(header::CONTENT_TYPE, "application/json")], body).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            let realm = header::HeaderValue::from_static("Basic realm=\"RabbitMQ Management\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, realm);
        }
        response
    }
}
