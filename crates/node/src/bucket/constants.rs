// SPDX-License-Identifier: Apache-2.0
//! The values that all nodes of a cluster share: a start checks them, and a running node puts them back.
//!
//! Owns: the source of the master key, and the schedule of the checks. Must not know: the layout of a value.
//! Invariant: a node never serves with another master key than the other nodes.

use crate::node::Node;
use crate::settings::Settings;
use crate::shards::damage;
use s3::Store;
use secrets::keys::{self, Keyring, MASTER_KEY_FILE, read_master_key};
use std::sync::Arc;
use std::time::Duration;
use storage::bucket::identity::{ClusterName, Constant, KeyPrint};
use storage::bucket::names;
use storage::bucket::store::{Answer, StoreError};
use storage::identity::Identity;

/// No node can start while a value is missing, so these checks are more frequent than those of a shard's inventory.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const TIMEOUT_US: u64 = 1_000_000;

/// The shared values, as this node found them at its start.
pub struct Constants {
    store: Store,
    identity: Identity,
    values: Vec<Constant>,
    pause: Duration,
}

impl Constants {
    /// Takes the master key from `auth.key_file`, or else from the key ring, or else from the bucket. Blocks.
    ///
    /// # Errors
    /// The master key is missing or unreadable, or differs from the key of the other nodes.
    pub fn agree(
        settings: &Settings,
        store: &Store,
        identity: Identity,
        in_ring: Option<[u8; 32]>,
    ) -> Result<(Constants, Keyring), String> {
        let in_ring = in_ring.filter(|_| settings.auth_key_file.is_empty());
        let is_key_in_bucket = settings.auth_key_file.is_empty() && in_ring.is_none();
        let (master, source) = if let Some(master) = in_ring {
            (master, "the key ring, in place of auth.key_file,".to_owned())
        } else if is_key_in_bucket {
            // A directory that was tiered before brings the key of its credentials along.
            let own = read_master_key(&settings.data_dir.join(MASTER_KEY_FILE))?;
            (store.master_key(own).map_err(|error| error.to_string())?, "the object `master.key`".to_owned())
        } else {
            (read_key_file(&settings.auth_key_file)?, format!("auth.key_file ({})", settings.auth_key_file))
        };
        let print = KeyPrint { hash: keys::fingerprint(&master), is_key_in_bucket };
        let print = store.check_key(print, &source).map_err(|error| error.to_string())?;
        let name = ClusterName(settings.cluster_name.clone());
        let mut values = vec![Constant::of(name), Constant::of(print)];
        if is_key_in_bucket {
            values.push(Constant::of(master));
        }
        let pause = Duration::from_millis(settings.inventory_check_ms).min(PAUSE_MAX);
        Ok((Constants { store: store.clone(), identity, values, pause }, Keyring::from_master(master)))
    }

    /// Mends the values until the runtime ends.
    pub async fn keep(self: Arc<Constants>, node: Arc<Node>) {
        loop {
            tokio::time::sleep(self.pause).await;
            self.mend(&node).await;
        }
    }

    /// Puts back each value that is missing or damaged.
    pub async fn mend(&self, node: &Node) {
        // The bucket's metrics report an outage, and the next check tries again.
        if let Err(error) = self.try_mend(node).await {
            return tracing::debug!(%error, "cannot check the shared values");
        }
        if node.encryption.cipher.is_on() {
            let encryption = node.encryption.clone();
            let metrics = node.metrics.clone();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || encryption.keep(&metrics)).await {
                tracing::error!(error, "cannot follow the key ring, so this node may fail to open shards");
            }
        }
    }

    async fn try_mend(&self, node: &Node) -> Result<(), StoreError> {
        let identity = Constant::of(Identity { format: node.format.get(), ..self.identity });
        for value in [&identity].into_iter().chain(&self.values) {
            let read = || self.store.ask(value.read(), TIMEOUT_US);
            let found = read().await?;
            if let (names::IDENTITY, Answer::Object { bytes, .. }) = (value.key, &found) {
                node.upgrade.follow(bytes, &node.failure);
            }
            // A read may be damaged on its way, so a second read must agree.
            if value.mend(&found).is_some()
                && let Some(put) = value.mend(&read().await?)
            {
                self.store.ask(put, TIMEOUT_US).await?;
                damage::mended(&node.metrics, value.key);
            }
        }
        Ok(())
    }
}

fn read_key_file(path: &str) -> Result<[u8; 32], String> {
    read_master_key(path.as_ref())?.ok_or_else(|| {
        format!(
            "{path} is missing, and all nodes need the same key: copy the file from another node. For a new cluster, \
             create the file with `openssl rand -base64 32`"
        )
    })
}
