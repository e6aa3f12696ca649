// SPDX-License-Identifier: Apache-2.0
//! The progress of an upgrade, and the operator's command that allows the new stored format.
//!
//! Owns: the shapes and the rights of these operations. Must not know: where the format is stored.

pub use super::node_state::NodeVersions;
use super::peer_requests::PeerRequest;
use super::{Admin, Result, Right};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The stored format, and the versions of the nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Upgrade {
    /// The next step of the upgrade.
    pub state: UpgradeWord,
    /// The newest format that the data may have.
    pub format: u16,
    /// The newest format that any node reads.
    pub format_max: u16,
    /// All nodes that have not stopped in good order.
    pub nodes: Vec<NodeVersions>,
}

/// The state of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeWord {
    /// The data has the newest format that the nodes read.
    Finalized,
    /// Some nodes still run the previous version. A downgrade works.
    Rolling,
    /// All nodes read a newer format, which waits for `finalize`. A downgrade works.
    Ready,
}

/// Makes a node read the allowed format at once.
#[derive(Serialize, Deserialize)]
pub(super) struct RefreshFormat;

impl PeerRequest for RefreshFormat {
    const NAME: &'static str = "refresh-format";
    type Answer = ();

    async fn answer(&self, admin: &Admin) -> Result<()> {
        admin.require(Right::Administer)?;
        admin.host.refresh_format().await
    }
}

impl Admin {
    pub fn upgrade(&self) -> Result<Upgrade> {
        self.require(Right::Monitor)?;
        let format = self.host.catalog().format().get().0;
        let nodes = self.host.node_versions();
        let format_max = nodes.iter().map(|node| node.format_max).fold(format, u16::max);
        let state = match format_max {
            _ if format_max == format => UpgradeWord::Finalized,
            _ if nodes.iter().all(|node| node.format_max == format_max) => UpgradeWord::Ready,
            _ => UpgradeWord::Rolling,
        };
        Ok(Upgrade { state, format, format_max, nodes })
    }

    /// Allows the newest format. A node that misses the news reads the format from the bucket within 10 s.
    pub async fn finalize_upgrade(&self) -> Result<Upgrade> {
        self.require(Right::Administer)?;
        self.host.finalize_upgrade().await?;
        self.ask_all(&RefreshFormat).await?;
        let upgrade = self.upgrade()?;
        self.trusted("").requester().changed(format_args!("format {}", upgrade.format), "allowed");
        Ok(upgrade)
    }
}
