// SPDX-License-Identifier: Apache-2.0
//! Limits of users and namespaces.
//!
//! Owns: which limits exist, and their keys among the settings of a user or a namespace.
//! Must not know: how the node enforces a limit.

use super::{Admin, AdminError, Result, Right, registry};
use crate::api::shape::{objects, requests};
use kernel::auth::facts::{Account, FactKey, Settings};

const CONNECTIONS_MAX: &str = "max-connections";

objects! {
    /// The limits of a user or a namespace. Null means no limit.
    Limits {
        /// The largest number of open connections. Lowering the limit closes no connection.
        connections_max: Option<u64>,
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Limited<'a> {
    User(&'a str),
    Namespace(&'a str),
}

impl Limits {
    /// Reads the limits from the settings of a user or a namespace.
    pub fn of(settings: &Settings) -> Limits {
        Limits { connections_max: settings.get(CONNECTIONS_MAX).and_then(|value| value.parse().ok()) }
    }
}

requests! {
    /// Replaces all limits of a user or a namespace. An absent field means no limit.
    NewLimits {
        /// The largest number of open connections.
        connections_max: Option<u64>,
    }
}

impl Admin {
    pub async fn set_limits(&self, limited: Limited<'_>, limits: &NewLimits) -> Result<()> {
        self.require(Right::Administer)?;
        let store = |settings: &mut Settings| {
            match limits.connections_max {
                Some(max) => settings.insert(CONNECTIONS_MAX.into(), max.to_string().into()),
                None => settings.remove(CONNECTIONS_MAX),
            };
            Ok(())
        };
        match limited {
            Limited::Namespace(name) => registry::update_namespace(&*self.host, name, store).await,
            Limited::User(name) => {
                let edit = |account: &mut Option<Account>| match account {
                    Some(account) => store(&mut account.settings),
                    None => Err(AdminError::not_found("user", name)),
                };
                registry::update(&*self.host, FactKey::User(name.into()), edit).await
            }
        }
    }
}
