// SPDX-License-Identifier: Apache-2.0
//! Changes to users that clients request through a protocol of their own, and the public part of a credential.
//!
//! Must not know: how the node hashes or encrypts a secret.

use crate::login::{Mechanism, Secret};
use kernel::Ctx;
use kernel::auth::entries::UserDefinition;
use std::sync::Arc;

/// Name and password of the initial user.
pub const GUEST: &str = "guest";
/// The user of remote clients without credentials, if the operator admits such clients. The name is Apache Kafka's.
pub const ANONYMOUS: &str = "ANONYMOUS";
/// Permission patterns match the exchange without a name under this name, as in RabbitMQ.
pub const DEFAULT_EXCHANGE: &str = "amq.default";
/// The setting of a user that names the namespace for protocols that cannot name one.
pub const NAMESPACE_SETTING: &str = kernel::auth::mirrored::NAMESPACE_SETTING;
/// A user has at most this many access keys and tokens, because a login tries each one. A further key is refused.
pub const KEYS_MAX: usize = 32;
/// The first field of a stored access key: `key$NAME$…`.
pub const ACCESS_KEY: &str = "key";
/// The first field of a stored bearer token: `token$NAME$…`.
pub const TOKEN: &str = "token";

/// Applies all `edits` to one user in order, or none of the edits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EditUser {
    /// The granted context of the caller, who needs the right to alter the node.
    pub by: Arc<Ctx>,
    pub user: Arc<str>,
    pub edits: Vec<Edit>,
}

/// An edit that sets a credential creates a missing user, without any grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Stores an access key, and replaces a key of the same name.
    SetAccessKey {
        name: Arc<str>,
        secret: Secret,
    },
    /// Stores a SCRAM verifier. `salted_password` is `Hi(password, salt, rounds)` of RFC 5802.
    ///
    /// Both SCRAM edits remove the password hash, so that no retired password survives there.
    SetScram {
        mechanism: Mechanism,
        rounds: u32,
        salt: Secret,
        salted_password: Secret,
    },
    RemoveScram(Mechanism),
    /// Adds or removes the tag `administrator`.
    SetAdministrator(bool),
    /// Adds or removes the tag `disabled`.
    SetDisabled(bool),
    /// Deletes the user together with the user's grants.
    Delete,
}

/// The reason why nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EditError {
    NotAllowed,
    /// The user or the credential does not exist.
    NotFound,
    /// A name or a secret is empty, malformed or too long, or a limit is reached.
    Invalid,
    /// The registry did not answer. The edit may still take effect.
    Unavailable,
}

/// The iteration count of the user's verifier for a SCRAM mechanism. A verifier starts with `MECHANISM$rounds:`.
pub fn scram_rounds(account: &UserDefinition, mechanism: Mechanism) -> Option<u32> {
    let text = account.credentials.iter().find_map(|text| text.strip_prefix(mechanism.name())?.strip_prefix('$'))?;
    text.split_once(':')?.0.parse().ok()
}

/// Returns the name of an access key or a token, and `None` for a credential that derives from the password.
pub fn key_name(credential: &str) -> Option<&str> {
    let mut fields = credential.split('$');
    fields.next().filter(|kind| [ACCESS_KEY, TOKEN].contains(kind)).and(fields.next())
}

/// Stores an access key or a token in place of its namesake. Returns false if the user has too many keys.
#[must_use]
pub fn put_key(account: &mut UserDefinition, key: Arc<str>) -> bool {
    account.credentials.retain(|other| key_name(other) != key_name(&key));
    account.credentials.push(key);
    account.credentials.iter().filter_map(|credential| key_name(credential)).count() <= KEYS_MAX
}

/// Replaces the credentials that derive from the password. Access keys and tokens stay.
pub fn put_password(account: &mut UserDefinition, credentials: &[Arc<str>]) {
    account.credentials.retain(|credential| key_name(credential).is_some());
    account.credentials.extend(credentials.iter().filter(|credential| key_name(credential).is_none()).cloned());
}
