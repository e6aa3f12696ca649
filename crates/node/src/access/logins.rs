// SPDX-License-Identifier: Apache-2.0
//! Verifies passwords for every protocol that receives them.
//!
//! Owns: the verification threads, the cache of successful logins, the upgrade of weak credentials.
//! Must not know: credential formats (`passwords.rs`), permissions.
//!
//! Verification is slow by design, so it runs on blocking threads, in the order that `login_queue.rs` sets. A
//! successful login is cached as a keyed hash of user, credentials and password; the key never leaves this process.
//! Clients that reconnect therefore skip the slow hash. The cache is bounded and is cleared when full.

use crate::access::login_queue::{LoginQueue, Overloaded};
use crate::access::passwords;
use crate::net::outbox::Delivery;
use crate::node::Node;
use crate::process::random;
use crate::shards::asker::ShardClient;
use hmac::{Hmac, KeyInit, Mac};
use kernel::auth::access::ADMINISTRATOR;
use kernel::auth::facts::{Account, Fact, FactKey, Grant, NameGrant, Namespace};
use kernel::auth::registry::{self, ACCESS, Change, Changed, DEFAULT_NAMESPACE};
use kernel::{Command, Reply};
use model::{NamespaceId, ShardId};
use ops::admin::AdminError;
use parking_lot::Mutex;
use sha2::Sha256;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

const CACHED_USERS_MAX: usize = 10_000;
/// Name and password of the initial user.
pub const GUEST: &str = "guest";
/// Timeout for a change to users or permissions.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The cache of successful logins and the queue of slow verifications.
pub struct Logins {
    key: [u8; 32],
    right: Mutex<HashMap<Arc<str>, [u8; 32]>>,
    queue: LoginQueue,
}

impl Default for Logins {
    fn default() -> Logins {
        Logins { key: random::bytes(), right: Mutex::default(), queue: LoginQueue::default() }
    }
}

impl Logins {
    /// Whether the cache holds a successful login with this password and the account's current credentials.
    pub fn is_known(&self, name: &str, account: &Account, password: &[u8]) -> bool {
        let seal = self.seal(name, account, password);
        self.right.lock().get(name).is_some_and(|right| passwords::is_same(right, &seal))
    }

    /// A stable, unguessable salt for a user without a SCRAM credential, so that a challenge does not reveal the gap.
    pub fn decoy_salt(&self, name: &str, mechanism: &str) -> Vec<u8> {
        self.seal(name, &Account::default(), mechanism.as_bytes())[..passwords::SALT_BYTES].to_vec()
    }

    fn seal(&self, name: &str, account: &Account, password: &[u8]) -> [u8; 32] {
        let Ok(mut mac) = <Hmac<Sha256> as KeyInit>::new_from_slice(&self.key) else { return random::bytes() };
        let texts = account.credentials.iter().map(|credential| credential.as_bytes());
        for piece in [name.as_bytes()].into_iter().chain(texts).chain([password]) {
            mac.update(&(piece.len() as u64).to_le_bytes());
            mac.update(piece);
        }
        mac.finalize().into_bytes().into()
    }

    fn remember(&self, name: &str, seal: [u8; 32]) {
        let mut right = self.right.lock();
        if right.len() >= CACHED_USERS_MAX {
            right.clear();
        }
        right.insert(Arc::from(name), seal);
    }
}

/// Verifies a user's password. An unknown user takes as long as a wrong password, so timing reveals no names.
///
/// # Errors
/// Too many checks are waiting, from `peer` or in total.
pub async fn check(node: &Arc<Node>, peer: IpAddr, name: &str, password: &[u8]) -> Result<bool, Overloaded> {
    let logins = &node.logins;
    // An equal login ahead of this login fills the cache.
    let _member = logins.queue.behind_equals(logins.seal(name, &Account::default(), password)).await?;
    let account = node.catalog.load().access.user(name).cloned();
    if account.as_ref().is_some_and(|account| logins.is_known(name, account, password)) {
        return Ok(true);
    }
    let turn = logins.queue.thread(peer).await?;
    let (checked, secret) = (account.clone(), password.to_vec());
    let checking = node.runtime.spawn_blocking(move || {
        let _turn = turn;
        match &checked {
            Some(account) => {
                let is_right = passwords::check(&account.credentials, &secret);
                let better =
                    (is_right && passwords::is_old(&account.credentials)).then(|| passwords::credentials(&secret));
                (is_right, better)
            }
            None => (passwords::check(&[], &secret), None),
        }
    });
    let (Ok((true, better)), Some(account)) = (checking.await, account) else { return Ok(false) };
    logins.remember(name, logins.seal(name, &account, password));
    if let Some(credentials) = better {
        let seen = Account::clone(&account);
        let account = Account { credentials, ..seen.clone() };
        logins.remember(name, logins.seal(name, &account, password));
        upgrade(node.clone(), name.into(), seen, account);
    }
    Ok(true)
}

/// Stores stronger credentials in the background. After a failure, a later uncached login retries.
fn upgrade(node: Arc<Node>, name: Arc<str>, seen: Account, account: Account) {
    let for_task = node.clone();
    node.runtime.spawn(async move {
        let [seen, change] = [seen, account].map(|account| (FactKey::User(name.clone()), Some(Fact::User(account))));
        let outcome = change_access(&for_task, &[seen], &[change]).await;
        // A concurrent login may have upgraded the credentials first.
        let is_old = |account: &Arc<Account>| passwords::is_old(&account.credentials);
        if let Err(why) = outcome
            && for_task.catalog.load().access.user(&name).is_some_and(is_old)
        {
            tracing::warn!(user = %name, %why, "cannot upgrade a password hash");
        }
    });
}

/// Seeds a new data directory as RabbitMQ does: one namespace, and the administrator `guest` with password `guest`.
/// By default, `guest` can log in only from a loopback address.
pub async fn set_up(node: &Arc<Node>) {
    // A salvaged directory can hold other namespaces although its users are lost.
    let needs_seed = || {
        let catalog = node.catalog.load();
        catalog.access.namespace(DEFAULT_NAMESPACE).is_none() && catalog.access.users().next().is_none()
    };
    if !needs_seed() {
        return;
    }
    let account = Account {
        credentials: vec![passwords::quick(GUEST.as_bytes())],
        tags: vec![ADMINISTRATOR.into()],
        ..Account::default()
    };
    let everything: Arc<str> = ".*".into();
    let names = NameGrant {
        change: everything.clone(),
        write: everything.clone(),
        read: everything,
        nameless_topic: head_amqp::DEFAULT_EXCHANGE.into(),
    };
    let changes = [
        (FactKey::Namespace(DEFAULT_NAMESPACE.into()), Some(Fact::Namespace(Namespace::default()))),
        (FactKey::User(GUEST.into()), Some(Fact::User(account))),
        (
            FactKey::Grant(NamespaceId::DEFAULT, GUEST.into()),
            Some(Fact::Grant(Grant { names: Some(names), keys: Vec::new() })),
        ),
    ];
    let nothing = changes.each_ref().map(|(key, _)| (key.clone(), None));
    if let Err(why) = change_access(node, &nothing, &changes).await
        && needs_seed()
    {
        tracing::warn!(%why, "cannot create the initial user; logins will fail until the next start");
    }
}

/// Changes users and permissions as the system, provided that the facts in `seen` still hold. On success the changes
/// are durable and visible to heads.
///
/// # Errors
/// The registry or the log rejected the changes, or no reply came in time.
pub async fn change_access(node: &Arc<Node>, seen: &[Change], changes: &[Change]) -> Result<Vec<Changed>, AdminError> {
    let mut asker = ShardClient::join_as_system(node, TIMEOUT);
    let ask = Command::Coordinator { which: ACCESS, input: registry::ask(seen, changes) };
    let Reply::Coordinated(answer) = asker.ask(ShardId::META, ask).await? else {
        return Err(AdminError::wrong_reply());
    };
    let changed = registry::read_answer(&answer?).map_err(AdminError::invalid)?;
    node.holders.each(|outbox| outbox.tell(Delivery::Access));
    Ok(changed)
}
