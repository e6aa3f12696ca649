// SPDX-License-Identifier: Apache-2.0
//! Creates the users that a node needs before any administrator has logged in.
//!
//! A new data directory gets one namespace and one administrator: `admin.user`, or else `guest` as in RabbitMQ.
//! A container does not admit `guest`, so a single node there generates a password for `admin`.
//! Invariant: a start never changes a user that exists.

use super::changes::change_access;
use crate::node::Node;
use crate::settings::{ADMIN_PASSWORD, Settings, StorageMode};
use contract::users::{ANONYMOUS, DEFAULT_EXCHANGE, GUEST};
use kernel::auth::access::ADMINISTRATOR;
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Grant, NameGrant, Namespace, UserDefinition};
use kernel::auth::registry::{Change, DEFAULT_NAMESPACE};
use model::NamespaceId;
use secrets::{passwords, private_file, random};
use std::path::PathBuf;
use std::sync::Arc;

/// The first administrator of a container without `admin.user`.
pub const GENERATED_USER: &str = "admin";
const PASSWORD_FILE: &str = "initial-admin-password";

/// # Errors
/// The settings give only half of the first administrator, or a generated password cannot be stored.
pub async fn create(node: &Arc<Node>, settings: &Settings) -> Result<(), String> {
    if are_missing(node) {
        let (name, credentials) = administrator(settings)?;
        let namespace =
            (AuthEntryKey::Namespace(DEFAULT_NAMESPACE.into()), Some(AuthEntry::Namespace(Namespace::default())));
        add(
            node,
            name,
            UserDefinition { credentials, tags: vec![ADMINISTRATOR.into()], ..UserDefinition::default() },
            vec![namespace],
        )
        .await;
    }
    if settings.insecure_allow_anonymous && node.catalog.load().access.user(ANONYMOUS).is_none() {
        add(node, ANONYMOUS, UserDefinition::default(), Vec::new()).await;
    }
    Ok(())
}

/// Whether the storage is new. A salvaged directory can hold other namespaces although its users are lost.
pub fn are_missing(node: &Node) -> bool {
    let access = &node.catalog.load().access;
    access.namespace(DEFAULT_NAMESPACE).is_none() && access.users().next().is_none()
}

/// The file with the generated password, unless the password has changed since. Takes one slow hash.
pub fn valid_password_file(node: &Node, settings: &Settings) -> Option<PathBuf> {
    let file = settings.data_dir.join(PASSWORD_FILE);
    let password = std::fs::read_to_string(&file).ok()?;
    let access = &node.catalog.load().access;
    passwords::check(&access.user(GENERATED_USER)?.credentials, password.trim_end().as_bytes()).then_some(file)
}

/// The file is durable before the user exists. After a crash in between, the next start replaces the file.
fn generate_password(settings: &Settings) -> Result<String, String> {
    if !settings.storage.uses_directory() {
        return Err("storage = memory has no file for a generated password: set admin.user, or use --ephemeral".into());
    }
    let file = settings.data_dir.join(PASSWORD_FILE);
    let password = random::secret();
    private_file::write(&file, format!("{password}\n"), true)
        .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
    Ok(password)
}

fn administrator(settings: &Settings) -> Result<(&str, Vec<Arc<str>>), String> {
    let password = match settings.admin_password_file.as_str() {
        "" => std::env::var(ADMIN_PASSWORD).unwrap_or_default(),
        path => std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?,
    };
    // The new nodes of a cluster race to create the user, and a node's directory may be only scratch space.
    let is_cluster = matches!(settings.storage, StorageMode::Bucket | StorageMode::Replicated);
    match (settings.admin_user.as_str(), password.trim_end_matches(['\r', '\n'])) {
        ("", "") if settings.container && !settings.insecure_allow_remote_guest && !is_cluster => {
            Ok((GENERATED_USER, passwords::credentials(generate_password(settings)?.as_bytes())))
        }
        ("", "") => Ok((GUEST, passwords::well_known(GUEST.as_bytes()))),
        ("", _) | (_, "") => {
            Err(format!("set both admin.user and a password ({ADMIN_PASSWORD} or admin.password_file)"))
        }
        (name, password) => Ok((name, passwords::credentials(password.as_bytes()))),
    }
}

/// Applies `changes`, and adds a user with every permission in the default namespace.
async fn add(node: &Arc<Node>, name: &str, account: UserDefinition, mut changes: Vec<Change>) {
    let [change, write, read] = [".*"; 3].map(Arc::from);
    let names = NameGrant { change, write, read, nameless_topic: DEFAULT_EXCHANGE.into() };
    let grant = Grant { names: Some(names), ..Grant::default() };
    changes.push((AuthEntryKey::User(name.into()), Some(AuthEntry::User(account))));
    changes.push((AuthEntryKey::Grant(NamespaceId::DEFAULT, name.into()), Some(AuthEntry::Grant(grant))));
    let nothing: Vec<Change> = changes.iter().map(|(key, _)| (key.clone(), None)).collect();
    if let Err(why) = change_access(node, &nothing, &changes).await
        && node.catalog.load().access.user(name).is_none()
    {
        tracing::warn!(user = name, %why, "cannot create an initial user");
    }
}
