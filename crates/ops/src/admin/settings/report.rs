// SPDX-License-Identifier: Apache-2.0
//! A node's report of the settings that the node uses. The host fills these shapes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The settings of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSettings {
    /// The newest revision of the central settings. 0 before the first change.
    pub revision: u64,
    /// The node was started with `--ignore-central-settings`.
    pub ignores_central: bool,
    /// Every setting, in the order of `polylog settings`.
    pub settings: Vec<Setting>,
}

/// One setting on one node. Values are written as in the settings file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Setting {
    /// The name, such as `log.level`.
    pub name: String,
    /// A central value acts at once (`live`), from a node's next start (`restart`), or is refused (`local`).
    pub scope: String,
    /// Why the setting is not live. For a live setting, the things that a change does not reach, or nothing.
    #[serde(default)]
    pub scope_remark: String,
    /// The value that the node uses now.
    pub value: String,
    /// The origin of `value`: `default`, `central`, `file, line N`, `environment` or `flag`.
    pub source: String,
    /// The central value. The node's file, environment and flags override that value.
    pub central: Option<String>,
    /// The value that the node will use after a restart, if that value differs from `value`.
    pub pending: Option<String>,
    /// The value without any source.
    pub default: String,
    /// The allowed values, in words.
    pub allowed: String,
    /// The effect of the setting.
    pub meaning: String,
}
