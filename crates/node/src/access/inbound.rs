// SPDX-License-Identifier: Apache-2.0
//! Passes a request to an inbound webhook to administration, which verifies the signature.
//!
//! Invariant: an unknown name and a wrong signature get their refusals after the delay of a wrong password. So the time
//! reveals no name, and one connection causes only a few lookups in a second. Must not know: any provider.

use crate::node::Node;
use contract::inbound::{InboundError, SignedRequest, Verdict};
use kernel::telemetry::refusal::Requester;
use model::ConnectionId;
use ops::admin::events::inbound::verify;

pub async fn run(node: &Node, connection: ConnectionId, who: Requester<'_>, request: &SignedRequest) -> Verdict {
    let refusal_time = node.logins.refusal_time();
    let host = node.administration.get().ok_or(InboundError::Unavailable("the node is starting"))?;
    let verdict = verify(host, connection, who, request).await;
    if verdict.is_err() {
        tokio::time::sleep_until(refusal_time).await;
    }
    verdict
}
