// SPDX-License-Identifier: Apache-2.0
//! Puts one request to every node, for the facts that only each node knows, such as its connections.
//!
//! A new request is a type that implements [`PeerRequest`], and one name in `answering.rs`. An operation passes the
//! request to [`Admin::ask_all`], joins the answers, and lists `missing_nodes` in its own answer. The console and the
//! command line name the nodes of that field by themselves.
//!
//! Owns: the encoding, which is JSON, and the rule for missing nodes. Must not know: how bytes reach another node.
//! Invariant: each node answers as the caller, and checks the caller's rights against its own tables.

use super::node_state::NodeWord;
use super::{Admin, AdminError, Observed, Result};
use model::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::net::IpAddr;

pub(super) use super::listing::Answers;

pub(super) trait PeerRequest: Serialize + DeserializeOwned + Sync {
    /// Names the request between nodes. A node that lacks the name counts as missing.
    const NAME: &'static str;
    type Answer: Serialize + DeserializeOwned + Send;

    /// Checks the caller's rights, and answers for this node alone.
    fn answer(&self, admin: &Admin) -> impl Future<Output = Result<Self::Answer>> + Send;
}

#[derive(Serialize, Deserialize)]
pub(super) struct Envelope {
    pub user: String,
    #[serde(default)]
    pub entitlements: Option<String>,
    pub skips_permissions: bool,
    pub observes: Option<Observed>,
    pub address: IpAddr,
    pub name: String,
    #[serde(rename = "question")]
    pub request: Box<RawValue>,
}

impl Admin {
    /// Asks every node, including this node. A node without a cluster asks only itself, and encodes nothing.
    ///
    /// # Errors
    /// The error of this node's own answer.
    pub(super) async fn ask_all<Q: PeerRequest>(&self, request: &Q) -> Result<Answers<Q::Answer>> {
        let others = self.host.cluster().nodes.into_iter().filter(|node| !node.is_local);
        let others: Vec<_> = others.filter(|node| node.state != NodeWord::Left).map(|node| NodeId(node.id)).collect();
        let asked = if others.is_empty() { None } else { Some(self.host.ask_nodes(others, &self.envelope(request)?)) };
        let mut answers = Answers { given: vec![request.answer(self).await?], missing_nodes: Vec::new() };
        let Some(asked) = asked else { return Ok(answers) };
        for (node, answer) in asked.await {
            match decoded(node, answer.as_deref()) {
                Ok(answer) => answers.given.push(answer),
                Err(_) => answers.missing_nodes.push(node.0),
            }
        }
        Ok(answers)
    }

    /// Asks one node, which may be this node.
    ///
    /// # Errors
    /// The node's own error. `NotFound` for an unknown or stopped node, and `Unavailable` without an answer.
    pub(super) async fn ask_one<Q: PeerRequest>(&self, id: u32, request: &Q) -> Result<Q::Answer> {
        let node = self.host.cluster().nodes.into_iter().find(|node| node.id == id && node.state != NodeWord::Left);
        if node.ok_or_else(|| AdminError::not_found("node", &id.to_string()))?.is_local {
            return request.answer(self).await;
        }
        let answers = self.host.ask_nodes(vec![NodeId(id)], &self.envelope(request)?).await;
        decoded(NodeId(id), answers.first().and_then(|(_, answer)| answer.as_deref()))
    }

    fn envelope<Q: PeerRequest>(&self, request: &Q) -> Result<Vec<u8>> {
        let Admin { skips_permissions, observes, address, .. } = *self;
        let request = serde_json::value::to_raw_value(request).map_err(|_| unreadable())?;
        let user = self.user.to_string();
        let name = Q::NAME.to_owned();
        let entitlements = self.entitlements.as_ref().map(|it| it.as_str().to_owned());
        serde_json::to_vec(&Envelope { user, entitlements, skips_permissions, observes, address, name, request })
            .map_err(|_| unreadable())
    }
}

fn decoded<T: DeserializeOwned>(node: NodeId, answer: Option<&[u8]>) -> Result<T> {
    let answer = answer.ok_or_else(|| AdminError::unavailable(format!("node {node} did not answer")))?;
    serde_json::from_slice::<Result<T>>(answer).map_err(|_| unreadable())?
}

pub(super) fn unreadable() -> AdminError {
    AdminError::unavailable("two nodes do not understand each other: check that their versions match")
}
