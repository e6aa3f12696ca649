// SPDX-License-Identifier: Apache-2.0
//! Passes a client's request about redrive jobs to administration, under the client's own name and address.
//!
//! Must not know: how a job runs, or any protocol.

use crate::node::Node;
use contract::redrives::{RedriveError, RedriveRequest, Redrives};
use ops::admin::Admin;
use std::net::IpAddr;

pub async fn run(node: &Node, peer: IpAddr, request: RedriveRequest) -> Redrives {
    let RedriveRequest { by, queue, verb } = request;
    let host = node.administration.get().ok_or_else(|| RedriveError::Unavailable("the node is starting".to_owned()))?;
    let namespace = node.catalog.load().access.namespace_name(by.namespace).cloned();
    let (Some(user), Some(namespace)) = (by.user(), namespace) else {
        return Err(RedriveError::Denied("a job needs a user with an account".to_owned()));
    };
    Admin::new(host.clone(), user.clone(), peer)
        .entitled(by.principal.entitlements().cloned())
        .redrive_for_client(&namespace, &queue, verb)
        .await
}
