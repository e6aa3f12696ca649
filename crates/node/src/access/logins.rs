// SPDX-License-Identifier: Apache-2.0
//! The node's rules of authentication, and the checks that need no waiting.
//!
//! Owns: the cache of right passwords, and the rules that keep `guest` and clients without credentials
//! on loopback. Must not know: credential formats (`secrets`), permissions.
//!
//! A successful login is cached as a keyed hash of user, credentials and password; the key never leaves this process.
//! Clients that reconnect therefore skip the slow hash of `password_check.rs`. The cache has one entry for each user.

use crate::access::backend::Backend;
use crate::access::login_queue::LoginQueue;
use crate::access::oidc::Provider;
use crate::access::replays::SeenSignatures;
use crate::settings::{ListenerLogin, Settings};
use contract::users::{ANONYMOUS, GUEST};
use hmac::{Hmac, KeyInit, Mac};
use kernel::auth::Access;
use kernel::auth::entries::UserDefinition;
use parking_lot::Mutex;
use secrets::keys::{Keyring, MASTER_KEY_FILE};
use secrets::{passwords, random};
use sha2::Sha256;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The node's means and rules of authentication.
pub struct Logins {
    pub keyring: Keyring,
    pub provider: Option<Arc<Provider>>,
    pub backend: Option<Backend>,
    /// The treatment of the client certificates of HTTPS. Without mapping rules, such a certificate is no login.
    pub https: ListenerLogin,
    pub(super) leases: PendingLeases,
    pub operator_token: String,
    /// The bearer token of the node's own SQL worker.
    pub worker_token: String,
    requires_login: bool,
    /// False in a container, where a port forwarder can make any client come from loopback.
    trusts_loopback: bool,
    admits_remote_guest: bool,
    admits_remote_anonymous: bool,
    upgrades_mosquitto_hashes: bool,
    failure_delay: Mutex<Duration>,
    key: [u8; 32],
    right: Mutex<HashMap<Arc<str>, [u8; 32]>>,
    pub(super) queue: LoginQueue,
    pub(super) signatures: Mutex<SeenSignatures>,
}

/// The expiry of each of a user's leases in Unix milliseconds, by the text of its entitlements.
pub(super) type UserLeases = BTreeMap<String, u64>;

/// The leases that wait for a write.
#[derive(Default)]
pub(super) struct PendingLeases {
    pub(super) pending: Mutex<BTreeMap<Arc<str>, UserLeases>>,
    pub(super) is_urgent: Notify,
    pub(super) written: watch::Sender<()>,
    /// The last write has failed, as on a full disk. Logins then wait for no write.
    pub(super) is_failing: AtomicBool,
}

impl Logins {
    /// # Errors
    /// The master key or the identity provider's keys are unusable.
    pub fn open(settings: &Settings) -> Result<Logins, String> {
        let key_file = match settings.auth_key_file.as_str() {
            "" => settings.storage.uses_directory().then(|| settings.data_dir.join(MASTER_KEY_FILE)),
            path => Some(path.into()),
        };
        let keyring = match key_file {
            Some(file) if settings.storage.uses_directory() => Keyring::open_for(&settings.data_dir, file)?,
            file => Keyring::open(file)?,
        };
        Logins::with_keyring(settings, keyring)
    }

    /// # Errors
    /// The identity provider's keys are unusable.
    pub fn with_keyring(settings: &Settings, keyring: Keyring) -> Result<Logins, String> {
        let mapping_rules = settings.http_principal_mapping_rules.parse();
        let mapping_rules = mapping_rules.map_err(|why| format!("http.principal_mapping_rules {why}"))?;
        Ok(Logins {
            keyring,
            provider: Provider::open(settings)?.map(Arc::new),
            backend: Backend::open(settings)?,
            https: ListenerLogin { mapping_rules, ..ListenerLogin::default() },
            leases: PendingLeases::default(),
            operator_token: random::secret(),
            worker_token: random::secret(),
            requires_login: settings.auth_require_login,
            trusts_loopback: !settings.container,
            admits_remote_guest: settings.insecure_allow_remote_guest,
            admits_remote_anonymous: settings.insecure_allow_anonymous,
            upgrades_mosquitto_hashes: settings.auth_upgrade_mosquitto_hashes,
            failure_delay: Duration::from_millis(settings.auth_failure_delay_ms).into(),
            key: random::bytes(),
            right: Mutex::default(),
            queue: LoginQueue::default(),
            signatures: Mutex::default(),
        })
    }

    /// Says which outside source of logins has failed its latest request, and why.
    pub fn problem(&self) -> Option<String> {
        let provider =
            self.provider.as_ref().and_then(|it| it.problem()).map(|why| format!("the identity provider: {why}"));
        let backend = self.backend.as_ref().and_then(Backend::problem).map(|why| format!("the HTTP back end: {why}"));
        provider.into_iter().chain(backend).reduce(|first, second| format!("{first}; {second}"))
    }

    /// Whether `user` may log in from `peer`, given a right proof.
    pub fn admits(&self, user: &str, peer: IpAddr) -> bool {
        user != GUEST || self.admits_remote_guest || (self.trusts_loopback && peer.to_canonical().is_loopback())
    }

    /// The user of a client without credentials. `None` means that the client needs credentials.
    pub fn implicit_user(&self, access: &Access, peer: IpAddr, listener: &ListenerLogin) -> Option<&'static str> {
        if self.requires_login || listener.is_required {
            return None;
        }
        let is_guest = self.admits(GUEST, peer) && (peer.to_canonical().is_loopback() || self.admits_remote_anonymous);
        let candidates = [(GUEST, is_guest), (ANONYMOUS, self.admits_remote_anonymous)];
        candidates.into_iter().find(|(user, applies)| *applies && access.user(user).is_some()).map(|(user, _)| user)
    }

    /// The time at which a login that starts now gets its refusal, whatever the cause.
    pub fn refusal_time(&self) -> Instant {
        Instant::now() + *self.failure_delay.lock()
    }

    pub fn set_failure_delay(&self, delay: Duration) {
        *self.failure_delay.lock() = delay;
    }

    /// The quick check: whether `password` was right before under the current credentials.
    pub(super) fn is_known(&self, name: &str, account: &UserDefinition, password: &[u8]) -> bool {
        let seal = self.seal(name, account, password);
        self.right.lock().get(name).is_some_and(|right| passwords::is_same(right, &seal))
    }

    /// Like [`Logins::is_known`], but also tries a cheap imported hash. A whole fleet can then return at once after a
    /// restart, where the queue of slow checks would refuse most devices.
    pub(super) fn is_right_at_once(&self, access: &Access, name: &str, password: &[u8]) -> bool {
        let Some(account) = access.user(name) else { return false };
        if self.is_known(name, account, password) {
            return true;
        }
        let is_right =
            !self.must_upgrade(account) && passwords::matches_cheap_mosquitto_hash(&account.credentials, password);
        if is_right {
            self.remember(access, name, self.seal(name, account, password));
        }
        is_right
    }

    /// Whether the user's next login replaces a weak hash.
    pub fn must_upgrade(&self, account: &UserDefinition) -> bool {
        passwords::is_old(&account.credentials)
            && (self.upgrades_mosquitto_hashes || !passwords::is_from_mosquitto(&account.credentials))
    }

    /// A stable, unguessable salt for a user without a SCRAM credential, so that a challenge does not reveal the gap.
    pub fn decoy_salt(&self, name: &str, mechanism: &str) -> Vec<u8> {
        self.seal(name, &UserDefinition::default(), mechanism.as_bytes())[..passwords::SALT_BYTES].to_vec()
    }

    pub(super) fn seal(&self, name: &str, account: &UserDefinition, password: &[u8]) -> [u8; 32] {
        let Ok(mut mac) = <Hmac<Sha256> as KeyInit>::new_from_slice(&self.key) else { return random::bytes() };
        let texts = account.credentials.iter().map(|credential| credential.as_bytes());
        for chunk in [name.as_bytes()].into_iter().chain(texts).chain([password]) {
            mac.update(&(chunk.len() as u64).to_le_bytes());
            mac.update(chunk);
        }
        mac.finalize().into_bytes().into()
    }

    pub(super) fn remember(&self, access: &Access, name: &str, seal: [u8; 32]) {
        let mut right = self.right.lock();
        // Deleted users leave before the map grows.
        if right.len() == right.capacity() {
            right.retain(|user, _| access.user(user).is_some());
        }
        right.insert(Arc::from(name), seal);
    }
}
