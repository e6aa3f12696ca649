// SPDX-License-Identifier: Apache-2.0
//! The few facts about a connection that a node knows without waking the connection.
//!
//! A list chooses its page from labels, and asks only the connections of that page to describe themselves.

use model::{ConnectionId, NamespaceId};
use std::sync::Arc;

#[derive(Debug)]
pub struct Label {
    pub connection: ConnectionId,
    /// [`contract::view::ConnectionView::name`].
    pub name: Box<str>,
    pub protocol: &'static str,
    pub namespace: NamespaceId,
    pub user: Option<Arc<str>>,
    /// Only a connection with channels shows consumers in its view.
    pub has_channels: bool,
}
