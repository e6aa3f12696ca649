// SPDX-License-Identifier: Apache-2.0
//! `POST /webhooks/NAME`: stores the body of a provider's signed request in the topic of an inbound webhook.
//!
//! The request needs no login. The driver verifies the signature, and lends the rights of the webhook's owner.
//! Invariant: the status 202 follows the sync, whatever the topic's own setting allows.

use crate::api::names::{decoded, find_topic};
use crate::api::publish::{append_one, stored};
use crate::errors::{Kind, Refusal};
use crate::login::VHOST;
use crate::record::Message;
use crate::{Call, Request, Response};
use bytes::Bytes;
use contract::inbound::{InboundError, SignedRequest, VerifiedRequest};
use contract::login::{DriverReply, DriverRequest};
use kernel::api::deduplication::{AWS_ID, window_ms};
use kernel::auth::Action;
use std::sync::Arc;

const PREFIX: &str = "/webhooks/";

pub(crate) fn is_inbound(request: &Request) -> bool {
    request.path.starts_with(PREFIX)
}

pub(crate) async fn serve(call: &Call, request: Request) -> Response {
    let mut response = receive(call, request).await.unwrap_or_else(|why| why.to_response());
    // No password opens this path.
    response.headers.retain(|(name, _)| *name != "www-authenticate");
    response.named("webhook")
}

async fn receive(call: &Call, request: Request) -> Result<Response, Refusal> {
    if request.method != "POST" {
        return Err(Kind::WrongMethod { allowed: "POST" }.because("this path takes only POST"));
    }
    let name = decoded(&request.path[PREFIX.len()..])?;
    let namespace = request.parameter(VHOST).map(Arc::from);
    let Request { headers, body, .. } = request;
    let signed = SignedRequest { namespace, name: name.clone(), headers, body: body.clone() };
    match call.ask_driver(DriverRequest::Verify(Box::new(signed))).await {
        DriverReply::Verified(Ok(verified)) => publish(call, &name, *verified, body).await,
        DriverReply::Verified(Err(InboundError::Unverified)) => {
            Err(Kind::Credentials.because("the signature is wrong or too old, or the inbound webhook does not exist"))
        }
        DriverReply::Verified(Err(InboundError::Unavailable(why))) => Err(Kind::Unavailable.because(why)),
        _ => Err(Refusal::unexpected()),
    }
}

/// The delivery id is the record's key, so a repeated delivery reaches the partition of the first delivery.
async fn publish(call: &Call, name: &str, verified: VerifiedRequest, body: Bytes) -> Result<Response, Refusal> {
    let VerifiedRequest { ctx, topic, delivery_id, headers } = verified;
    let owner = Call { task: call.acting_as(ctx), ..call.clone() };
    let topic = find_topic(&owner, &topic, Action::Write)?;
    let mut headers = Vec::from_iter(headers.into_iter().map(|(name, value)| (name.into(), value.into())));
    if let Some(id) = delivery_id.as_ref().filter(|_| window_ms(&topic.settings().stored).is_some()) {
        // An id in this header also holds for another body. Stripe changes a count in an event that it sends again.
        headers.push((AWS_ID.into(), format!("{name} {id}").into()));
    }
    let message = Message { key: delivery_id.map(Bytes::from), subject: None, headers, body };
    Ok(stored(&[append_one(&owner, &topic, message, &call.random(), true).await?]))
}
