// SPDX-License-Identifier: Apache-2.0
//! The ways into consoles: a login address that works once, and the links to other clusters.
//!
//! Owns: who may get such an address, and the form of `console.clusters`. Must not know: how a code is signed.

use super::{Admin, AdminError, Result, Right};
use crate::alerts::HealthWord;
use kernel::auth::access::{is_administrator, is_disabled};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub const CLUSTERS_SETTING: &str = "console.clusters";
const CODE_LIFETIME_MS: u64 = 60_000;
/// A longer list or name is refused, because every page shows the list.
const CLUSTERS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 64;

/// The consoles of the setting `console.clusters`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterLinks {
    /// In the order of the setting.
    pub clusters: Vec<ClusterLink>,
}

/// The console of another cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterLink {
    /// The name that the switcher shows.
    pub name: String,
    /// An http or https URL without credentials.
    pub url: String,
    /// That cluster's latest verdict on itself. The node asks as often as it evaluates the alert rules.
    pub health: HealthWord,
    /// The reason why the latest request brought no verdict; null without the tag `monitoring`.
    pub error: Option<String>,
}

/// Asks for a login address.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewConsoleLogin {
    /// The default is the caller. Only the operator's token may name a user; its default is the only administrator.
    pub user: Option<String>,
}

/// An address that logs a browser in once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConsoleLogin {
    /// The user who will be logged in.
    pub user: String,
    /// The path with its secret code, for any node of the cluster.
    pub path: String,
    /// The end of the code, in milliseconds since 1970.
    pub expires_at_ms: u64,
}

/// Parses `NAME=URL, NAME=URL`. A URL can hold neither a user nor a query, so the setting holds no credential.
///
/// # Errors
/// The text is invalid. The message completes a sentence that starts with the setting's name, and repeats no URL.
pub fn read_clusters(text: &str) -> std::result::Result<Vec<ClusterLink>, String> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    // No shares: only administrators add clusters.
    if entries.clone().count() > CLUSTERS_MAX {
        return Err(format!("lists more than {CLUSTERS_MAX} clusters"));
    }
    let read = |entry: &str| {
        let (name, url) = entry.split_once('=').map(|(name, url)| (name.trim(), url.trim()))?;
        let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"))?;
        let is_plain = rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]/~".contains(&byte));
        let is_valid = is_plain && !rest.is_empty() && !rest.starts_with('/');
        (is_valid && (1..=NAME_BYTES_MAX).contains(&name.len())).then(|| ClusterLink {
            name: name.to_owned(),
            url: url.to_owned(),
            ..ClusterLink::default()
        })
    };
    let wrong = "must be like \"eu=https://mq.example.com, us=…\": a short name, and a URL without a user or a query";
    entries.map(read).collect::<Option<_>>().ok_or_else(|| wrong.to_owned())
}

impl Admin {
    pub fn cluster_links(&self) -> Result<ClusterLinks> {
        self.require(Right::Manage)?;
        let node = self.host.settings();
        let text = node.settings.iter().find(|setting| setting.name == CLUSTERS_SETTING).map_or("", |it| &it.value);
        let mut clusters = read_clusters(text).map_err(AdminError::unavailable)?;
        let asked = self.host.outlet().board().lock().clusters.clone();
        for link in &mut clusters {
            if let Some(known) = asked.get(&link.url) {
                link.health = known.clone().unwrap_or(HealthWord::Unknown);
                // An error can name addresses of the inner network.
                link.error = known.clone().err().filter(|_| self.has(Right::Monitor));
            }
        }
        Ok(ClusterLinks { clusters })
    }

    /// Makes an address that logs a browser in once, within a minute.
    ///
    /// # Errors
    /// `Forbidden` for another user than the caller. `Invalid` if the operator names no fitting user.
    pub fn console_login(&self, new: &NewConsoleLogin) -> Result<ConsoleLogin> {
        let caller = self.require(Right::Manage)?;
        let user: Arc<str> = match (new.user.as_deref(), self.is_operator()) {
            (None, true) => self.only_administrator()?,
            (Some(user), true) => user.into(),
            (Some(user), false) if *user != **caller => {
                return Err(AdminError::forbidden("only the token in the data directory may name another user"));
            }
            (_, false) => caller.clone(),
        };
        if kernel::auth::entitlements::is_external(&user) {
            return Err(AdminError::invalid(format!("{user} is an external user, who logs in at the console itself")));
        }
        let account = self.account(&user)?;
        if !Admin::new(self.host.clone(), user.clone(), self.address).has(Right::Manage) {
            return Err(AdminError::invalid(format!("user {user:?} needs the tag management")));
        }
        let expires_at_ms = self.host.now().wall_ms + CODE_LIFETIME_MS;
        let path = self.host.login_path(&user, &account, expires_at_ms);
        self.trusted("").requester().changed(format_args!("user {user}"), "issued a login address for the console");
        Ok(ConsoleLogin { user: user.to_string(), path, expires_at_ms })
    }

    fn only_administrator(&self) -> Result<Arc<str>> {
        let catalog = self.host.catalog();
        let mut users = catalog.access.users().filter(|(_, it)| is_administrator(it) && !is_disabled(it));
        match (users.next(), users.next()) {
            (Some((name, _)), None) => Ok(name.clone()),
            _ => Err(AdminError::invalid("the broker has several administrators or none; name the user to log in")),
        }
    }
}
