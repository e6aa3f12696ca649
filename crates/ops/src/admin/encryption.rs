// SPDX-License-Identifier: Apache-2.0
//! The state of encryption at rest, and the rotation of its keys.
//!
//! ```text
//! read the source -> every living node has its first key -> store the next ring -> every node reads that ring
//! ```
//! Owns: the shapes, the rights and the order of these steps. Must not know: any key, or where the ring is stored.
//! Invariant: no rotation starts unless each living node can open the next ring.

use super::host::NodeKeys;
use super::node_state::NodeWord;
use super::peer_requests::{Answers, PeerRequest};
use super::{Admin, AdminError, Result, Right};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request lasts 2 s, and a node's key command may take longer. A later request finds the command's result.
const ROUNDS_MAX: usize = 8;

/// The encryption of the stored data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Encryption {
    /// The state, which names the next step.
    pub state: EncryptionWord,
    /// Whether users may keep topics as Iceberg tables, whose files are not encrypted.
    pub allows_tables: bool,
    /// The keys of each node; empty without encryption.
    pub nodes: Vec<NodeKeys>,
    /// The nodes that did not answer.
    pub missing_nodes: Vec<u32>,
}

/// The state of encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EncryptionWord {
    /// The data is stored in clear text, or only in memory.
    Off,
    /// All answering nodes and the bucket have the newest key ring.
    On,
    /// A node or the bucket still has an older key ring, so the previous outer key is still needed.
    Rotating,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ReadKeys;

/// Asks whether a node has the outer key with this fingerprint.
#[derive(Serialize, Deserialize)]
pub(super) struct FindKey(String);

#[derive(Serialize, Deserialize)]
pub(super) struct FollowKeys;

impl PeerRequest for ReadKeys {
    const NAME: &'static str = "read-keys";
    type Answer = Option<NodeKeys>;

    async fn answer(&self, admin: &Admin) -> Result<Option<NodeKeys>> {
        admin.require(Right::Monitor)?;
        Ok(admin.host.keys().own())
    }
}

impl PeerRequest for FindKey {
    const NAME: &'static str = "find-key";
    /// The reason why the node lacks the key.
    type Answer = Option<String>;

    async fn answer(&self, admin: &Admin) -> Result<Option<String>> {
        admin.require(Right::Administer)?;
        let id = admin.host.keys().own().map_or(0, |own| own.id);
        Ok(match admin.host.keys().reread(Some(self.0.clone())).await {
            Ok(offered) if offered.contains(&self.0) => None,
            Ok(offered) => Some(format!("node {id} has only {}", offered.join(" and "))),
            Err(error) => Some(format!("node {id} says: {error}")),
        })
    }
}

impl PeerRequest for FollowKeys {
    const NAME: &'static str = "follow-keys";
    type Answer = ();

    async fn answer(&self, admin: &Admin) -> Result<()> {
        admin.require(Right::Administer)?;
        admin.host.keys().follow().await
    }
}

impl Admin {
    pub async fn encryption(&self) -> Result<Encryption> {
        self.require(Right::Monitor)?;
        let allows_tables = self.host.keys().allows_tables();
        if self.host.keys().own().is_none() {
            return Ok(Encryption {
                state: EncryptionWord::Off,
                allows_tables,
                nodes: Default::default(),
                missing_nodes: Default::default(),
            });
        }
        let Answers { given, missing_nodes } = self.ask_all(&ReadKeys).await?;
        let mut nodes: Vec<NodeKeys> = given.into_iter().flatten().collect();
        nodes.sort_by_key(|node| node.id);
        let newest = nodes.iter().map(|node| node.key_version).max().unwrap_or(0);
        // A bucket without any ring needs no older key.
        let is_behind = |node: &NodeKeys| node.bucket_key_version.unwrap_or(node.key_version).max(1) < newest;
        let state = if nodes.iter().any(is_behind) { EncryptionWord::Rotating } else { EncryptionWord::On };
        Ok(Encryption { state, allows_tables, nodes, missing_nodes })
    }

    /// Starts a new data key, and wraps all keys by the first key that this node's key file or key command now gives.
    ///
    /// A node that misses the news reads the new ring within 10 s.
    ///
    /// # Errors
    /// `Conflict` without encryption, or if a node lacks that key. `Unavailable` if a node or the storage fails.
    pub async fn rotate_keys(&self) -> Result<Encryption> {
        self.require(Right::Administer)?;
        let keys = self.host.keys();
        let fingerprint = match keys.own() {
            Some(_) => keys.reread(None).await?.into_iter().next(),
            None => None,
        };
        let fingerprint = fingerprint.ok_or_else(|| {
            AdminError::conflict("this broker stores no encrypted data. Only a new broker can set encryption.key_file")
        })?;
        self.check_nodes_have(&fingerprint).await?;
        keys.rotate(fingerprint.clone()).await?;
        self.trusted("").requester().changed(format_args!("encryption key {fingerprint}"), "rotated");
        self.ask_all(&FollowKeys).await?;
        self.encryption().await
    }

    async fn check_nodes_have(&self, fingerprint: &str) -> Result<()> {
        let mut silent = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let Answers { given, missing_nodes } = self.ask_all(&FindKey(fingerprint.to_owned())).await?;
            let lacks: Vec<String> = given.into_iter().flatten().collect();
            if !lacks.is_empty() {
                return Err(AdminError::conflict(format!(
                    "every node needs the key with the fingerprint {fingerprint}, but {}. Nothing was changed",
                    lacks.join(", and ")
                )));
            }
            // A dead node names the missing key at its next start.
            let living = self.host.cluster().nodes.into_iter().filter(|node| node.state != NodeWord::Dead);
            silent = living.filter(|node| missing_nodes.contains(&node.id)).map(|node| node.id.to_string()).collect();
            if silent.is_empty() {
                return Ok(());
            }
        }
        Err(AdminError::unavailable(format!("node {} did not answer, so nothing was changed", silent.join(" and "))))
    }
}
