// SPDX-License-Identifier: Apache-2.0
//! The rows of the matrix for the HTTP head. Each row spells out its request.

use super::{Case, SECRET, check, start};
use crate::support::web_client::WebClient;

/// A request of SQS reads `OPERATION BODY`.
pub(super) fn attempt(case: &Case<'_>) -> Result<bool, String> {
    let request =
        case.operation.replace("URL", r#""QueueUrl":"http://localhost/000000000000/NAME""#).replace("NAME", case.name);
    let mut client = WebClient::log_in(case.node, case.user, SECRET);
    let answer = match request.split_once(' ').unwrap() {
        ("GET" | "POST", _) => client.ask(&request),
        (operation, body) => client
            .with("X-Amz-Target", &format!("AmazonSQS.{operation}"))
            .with("Content-Type", "application/x-amz-json-1.0")
            .ask(&format!("POST / {body}")),
    };
    if answer.status == 403 { Ok(false) } else { answer.outcome().map(|()| true) }
}

#[test]
fn every_request_over_http_obeys_the_table() {
    let (_dir, node) = start();
    check(&node, "web", attempt);
}
