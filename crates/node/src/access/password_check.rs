// SPDX-License-Identifier: Apache-2.0
//! Verifies a password for every protocol that receives one, and upgrades a weak credential.
//!
//! Must not know: credential formats (`secrets`), permissions.
//!
//! Verification is slow by design, so it runs on blocking threads, in the order that `login_queue.rs` sets.

use crate::access::changes::change_access;
use crate::access::login_queue::Overloaded;
use crate::node::Node;
use contract::{memory, users};
use kernel::auth::entries::{AuthEntry, AuthEntryKey, UserDefinition};
use secrets::passwords;
use std::net::IpAddr;
use std::sync::Arc;

/// Verifies a user's password. An unknown user takes as long as a wrong password, so timing reveals no names.
///
/// # Errors
/// Too many checks are waiting, from `peer` or in total.
pub async fn check(node: &Arc<Node>, peer: IpAddr, name: &str, password: &[u8]) -> Result<bool, Overloaded> {
    let logins = &node.logins;
    // An equal login ahead of this login fills the cache.
    let _member = logins.queue.behind_equals(logins.seal(name, &UserDefinition::default(), password)).await?;
    let account = node.catalog.load().access.user(name).cloned();
    if account.as_ref().is_some_and(|account| logins.is_known(name, account, password)) {
        return Ok(true);
    }
    let turn = logins.queue.turn(memory::network(peer)).await?;
    let checked = account.clone();
    let secret = password.to_vec();
    let must_upgrade = account.as_ref().is_some_and(|account| logins.must_upgrade(account));
    let checking = node.runtime.spawn_blocking(move || {
        let _turn = turn;
        match &checked {
            Some(account) => {
                let is_right = passwords::check(&account.credentials, &secret);
                let better = (is_right && must_upgrade).then(|| passwords::credentials(&secret));
                (is_right, better)
            }
            None => (passwords::check(&[], &secret), None),
        }
    });
    let (Ok((true, better)), Some(account)) = (checking.await, account) else { return Ok(false) };
    logins.remember(&node.catalog.load().access, name, logins.seal(name, &account, password));
    if let Some(credentials) = better {
        let seen = UserDefinition::clone(&account);
        let mut account = seen.clone();
        users::put_password(&mut account, &credentials);
        logins.remember(&node.catalog.load().access, name, logins.seal(name, &account, password));
        upgrade(node.clone(), name.into(), seen, account);
    }
    Ok(true)
}

/// Stores stronger credentials in the background. After a failure, a later uncached login retries.
fn upgrade(node: Arc<Node>, name: Arc<str>, seen: UserDefinition, account: UserDefinition) {
    let for_task = node.clone();
    node.runtime.spawn(async move {
        let [seen, change] =
            [seen, account].map(|account| (AuthEntryKey::User(name.clone()), Some(AuthEntry::User(account))));
        let outcome = change_access(&for_task, &[seen], &[change]).await;
        // A concurrent login may have upgraded the credentials first.
        let is_old = |account: &Arc<UserDefinition>| passwords::is_old(&account.credentials);
        if let Err(why) = outcome
            && for_task.catalog.load().access.user(&name).is_some_and(is_old)
        {
            tracing::warn!(user = %name, %why, "cannot upgrade a password hash");
        }
    });
}
