// SPDX-License-Identifier: Apache-2.0
//! Read-modify-write of users, namespaces and grants.
//!
//! The registry stores each of these objects as one record with several fields. Two requests that change different
//! fields of one record must both take effect.
//!
//! Owns: the only path from administration to the registry.
//! Must not know: the meaning of a field.

use super::host::{Host, Lock};
use super::{Admin, AdminError, Result, Right};
use kernel::auth::Principal;
use kernel::auth::entries::{AuthEntry, AuthEntryKey, Grant, Namespace, Settings, UserDefinition};
use kernel::auth::registry::{Change, Changed};
use model::NamespaceId;

/// The lock excludes this node's other operators. Other nodes, and logins that upgrade a hash, can still interfere.
const ATTEMPTS_MAX: usize = 3;

/// One kind of record in the registry.
pub(super) trait Record: Sized {
    fn from_entry(entry: AuthEntry) -> Option<Self>;
    fn into_entry(self) -> AuthEntry;
}

macro_rules! records {
    ($($record:ident in $variant:ident),+) => { $(
        impl Record for $record {
            fn from_entry(entry: AuthEntry) -> Option<$record> {
                if let AuthEntry::$variant(record) = entry { Some(record) } else { None }
            }

            fn into_entry(self) -> AuthEntry {
                AuthEntry::$variant(self)
            }
        }
    )+ };
}

records!(UserDefinition in User, Namespace in Namespace, Grant in Grant);

/// Applies `changes` only if the caller is still an administrator when the registry decides.
///
/// This node's tables can be old, and a request can wait. A deleted caller must not leave a new user behind.
pub(super) async fn change_as(admin: &Admin, seen: Vec<Change>, changes: Vec<Change>) -> Result<Vec<Changed>> {
    change_with_right(admin, Right::Administer, seen, changes).await
}

/// Like [`change_as`], for entries that a weaker right may change.
pub(super) async fn change_with_right(
    admin: &Admin,
    right: Right,
    seen: Vec<Change>,
    changes: Vec<Change>,
) -> Result<Vec<Changed>> {
    let key = AuthEntryKey::User(admin.user.clone());
    let current = || (!admin.is_operator()).then(|| (key.clone(), admin.host.catalog().access.entry(&key)));
    for _ in 0..ATTEMPTS_MAX {
        let caller = current();
        admin.require(right)?;
        let seen = [seen.as_slice(), caller.as_slice()].concat();
        match admin.host.change_registry(admin.trusted(""), seen, changes.clone()).await {
            Err(_) if current() != caller => {}
            result => return result,
        }
    }
    Err(AdminError::conflict("other requests keep changing the caller's account"))
}

/// Lets `edit` change the newest version of a record and stores the result. `None` stands for an absent record.
pub(super) async fn update<R: Record, T>(
    admin: &Admin,
    key: AuthEntryKey,
    edit: impl Fn(&mut Option<R>) -> Result<T>,
) -> Result<T> {
    update_with(&*admin.host, |seen, changes| change_as(admin, seen, changes), key, edit).await
}

/// Like [`update`]. The `further` changes of the newest tables commit together with the record.
pub(super) async fn update_along<R: Record, T>(
    admin: &Admin,
    key: AuthEntryKey,
    edit: impl Fn(&mut Option<R>) -> Result<T>,
    further: impl Fn(&kernel::auth::Access) -> Result<Vec<Change>>,
) -> Result<T> {
    let further = &further;
    let store = |mut seen: Vec<Change>, mut changes: Vec<Change>| async move {
        let access = admin.host.catalog().access.clone();
        for (key, entry) in further(&access)? {
            seen.push((key.clone(), access.entry(&key)));
            changes.push((key, entry));
        }
        change_as(admin, seen, changes).await
    };
    update_with(&*admin.host, store, key, edit).await
}

/// Edits the caller's own account, whatever the caller's tags. The edit must not add a right.
pub(super) async fn update_own_account(admin: &Admin, edit: impl Fn(&mut UserDefinition) -> Result<()>) -> Result<()> {
    let store = |seen, changes| admin.host.change_registry(admin.trusted(""), seen, changes);
    let edit = move |account: &mut Option<UserDefinition>| {
        if kernel::auth::entitlements::is_external(&admin.user) {
            account.get_or_insert_default();
        }
        edit(account.as_mut().ok_or_else(|| AdminError::not_found("user", &admin.user))?)
    };
    update_with(&*admin.host, store, AuthEntryKey::User(admin.user.clone()), edit).await
}

async fn update_with<R: Record, T, F: Future<Output = Result<Vec<Changed>>>>(
    host: &dyn Host,
    store: impl Fn(Vec<Change>, Vec<Change>) -> F,
    key: AuthEntryKey,
    edit: impl Fn(&mut Option<R>) -> Result<T>,
) -> Result<T> {
    let _guard = host.lock(Lock::Registry).await;
    let current = || host.catalog().access.entry(&key);
    for _ in 0..ATTEMPTS_MAX {
        let seen = current();
        let mut record = seen.clone().and_then(R::from_entry);
        let outcome = edit(&mut record)?;
        let change = (key.clone(), record.map(R::into_entry));
        match store(vec![(key.clone(), seen.clone())], vec![change]).await {
            Err(_) if current() != seen => {}
            result => return result.map(|_| outcome),
        }
    }
    Err(AdminError::conflict("other requests keep changing the same object"))
}

/// Edits the settings of a namespace that exists.
pub(super) async fn update_namespace<T>(
    host: &dyn Host,
    by: &Principal,
    name: &str,
    edit: impl Fn(&mut Settings) -> Result<T>,
) -> Result<T> {
    let edit = move |namespace: &mut Option<Namespace>| match namespace {
        Some(namespace) => edit(&mut namespace.settings),
        None => Err(AdminError::not_found("namespace", name)),
    };
    update_with(
        host,
        |seen, changes| host.change_registry(by.clone(), seen, changes),
        AuthEntryKey::Namespace(name.into()),
        edit,
    )
    .await
}

/// Removes every grant and rule in a namespace, so that no client can enter the namespace.
pub(super) async fn remove_grants(admin: &Admin, namespace: NamespaceId) -> Result<()> {
    let _guard = admin.host.lock(Lock::Registry).await;
    let access = admin.host.catalog().access.clone();
    let mut removals: Vec<_> = access.rules(namespace).map(|rule| rule.remove(namespace)).collect();
    removals.extend(access.grants_in(namespace).map(|(user, _)| (AuthEntryKey::Grant(namespace, user.clone()), None)));
    change_as(admin, Vec::new(), removals).await.map(drop)
}
