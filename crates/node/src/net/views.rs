// SPDX-License-Identifier: Apache-2.0
//! Lets operators list and close the connections of every protocol.
//!
//! Each connection describes itself when asked, so the hot path maintains no shared table. A connection renews its
//! label only when its user or its namespace changes.

use crate::net::mailbox::ConnectionMail;
use crate::node::Node;
use contract::view::ConnectionView;
use model::ConnectionId;
use ops::admin::labels::Label;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// Returns the labels of the established connections, in no particular order.
pub fn labels(node: &Node) -> Vec<Arc<Label>> {
    let mut labels = Vec::new();
    node.mailboxes.each(|mailbox| labels.extend(mailbox.label()));
    labels
}

/// Returns the views of established connections in no particular order, except those silent for `time_limit`.
pub async fn collect(node: &Node, connections: Vec<ConnectionId>, time_limit: Duration) -> Vec<ConnectionView> {
    let mut receiver = ask_all(node, connections);
    let deadline = Instant::now() + time_limit;
    let mut views = Vec::new();
    while let Ok(Some(view)) = timeout_at(deadline, receiver.recv()).await {
        views.push(view);
    }
    views
}

/// Closes a connection if it is still open. The client learns the reason if its protocol can carry one.
pub fn close(node: &Node, connection: ConnectionId, reason: &str) {
    if let Some(mailbox) = node.mailboxes.mailbox(connection) {
        mailbox.tell(ConnectionMail::Close(reason.into()));
    }
}

/// The channel closes after the last answer. Only clients are asked: an HTTP handler would wait for itself.
fn ask_all(node: &Node, connections: Vec<ConnectionId>) -> mpsc::UnboundedReceiver<ConnectionView> {
    let (sender, receiver) = mpsc::unbounded_channel();
    for mailbox in connections.into_iter().filter_map(|connection| node.mailboxes.mailbox(connection)) {
        if mailbox.is_established() {
            mailbox.tell(ConnectionMail::Describe(sender.clone()));
        }
    }
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shards::client::ShardClient;
    use crate::shards::mailbox::tests::{Rig, rig};
    use tokio::sync::mpsc::error::TryRecvError;

    #[test]
    fn collecting_views_does_not_wait_for_the_requester() {
        let Rig { node, .. } = rig();
        let _page = ShardClient::join_as_system(&node, Duration::from_secs(60));
        assert!(labels(&node).is_empty());
        assert!(matches!(
            ask_all(&node, (0..9).map(ConnectionId).collect()).try_recv(),
            Err(TryRecvError::Disconnected)
        ));
    }
}
