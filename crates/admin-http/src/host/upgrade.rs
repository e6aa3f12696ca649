// SPDX-License-Identifier: Apache-2.0
//! Shows the versions of the nodes to administration, and carries out an operator's `finalize`.
//!
//! Must not know: who calls, or where the format is stored.

use super::nodes::node_word;
use cluster::Versions;
use cluster::members::NodeState;
use node::Node;
use node::upgrade::FinalizeError;
use ops::admin::upgrade::NodeVersions;
use ops::admin::{AdminError, Result};

pub fn versions(node: &Node) -> Vec<NodeVersions> {
    let row = |id, state, version: &str, Versions { link, format }| NodeVersions {
        id,
        state: node_word(state),
        version: version.to_owned(),
        link_version: link,
        format_max: format.0,
    };
    let Some(peers) = node.peers.get() else {
        return vec![row(0, NodeState::Active, crate::VERSION, node.upgrade.own)];
    };
    let nodes = peers.view().nodes.into_iter().filter(|(_, view)| view.state != NodeState::Left);
    nodes.map(|(id, view)| row(id.0, view.state, &view.profile.version, view.profile.versions())).collect()
}

pub async fn finalize(node: &Node) -> Result<()> {
    // This node would report success for its own, older format.
    if versions(node).iter().any(|other| other.format_max > node.upgrade.own.format.0) {
        let id = node.peers.get().map_or(0, |peers| peers.node_id().0);
        return Err(refusal(FinalizeError::OlderNodes(vec![id])));
    }
    node.upgrade.finalize().await.map_err(refusal)
}

pub async fn refresh(node: &Node) -> Result<()> {
    node.upgrade.refresh(&node.failure).await.map_err(refusal)
}

fn refusal(error: FinalizeError) -> AdminError {
    match error {
        FinalizeError::OlderNodes(_) => AdminError::conflict(error.to_string()),
        FinalizeError::Storage(_) => AdminError::unavailable(error.to_string()),
    }
}
