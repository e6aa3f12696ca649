// SPDX-License-Identifier: Apache-2.0
//! Passes a client's request about SNS's topics and subscriptions to administration, under the client's own name and
//! address.
//!
//! Must not know: what a subscription is made of.

use crate::node::Node;
use contract::sns::{SnsFailure, SnsReply, SnsRequest};
use ops::admin::Admin;
use std::net::IpAddr;

pub async fn run(node: &Node, peer: IpAddr, request: SnsRequest) -> SnsReply {
    let host = node.administration.get().ok_or_else(|| SnsFailure::Unavailable("the node is starting".to_owned()))?;
    match request {
        SnsRequest::Of(by, verb) => {
            let namespace = node.catalog.load().access.namespace_name(by.namespace).cloned();
            let (Some(user), Some(namespace)) = (by.user(), namespace) else {
                return Err(SnsFailure::Denied("this action needs a user with an account".to_owned()));
            };
            Admin::new(host.clone(), user.clone(), peer)
                .entitled(by.principal.entitlements().cloned())
                .serve_sns(&namespace, verb)
                .await
        }
        // The endpoint has no account. Its token opens only this one change, and the subscription keeps its owner.
        SnsRequest::Confirm { token } => Admin::operator(host.clone(), peer).confirm_subscription(&token.0).await,
    }
}
