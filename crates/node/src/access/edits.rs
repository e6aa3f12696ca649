// SPDX-License-Identifier: Apache-2.0
//! Carries out the changes to users that heads request. `contract::users` defines the changes.
//!
//! Must not know: the protocol of the request.

use super::changes::change_access_as;
use crate::node::Node;
use contract::users::{self, Edit, EditError, EditUser};
use kernel::auth::access::{ADMINISTRATOR, DISABLED, SUPERUSER};
use kernel::auth::entries::{AuthEntry, AuthEntryKey, UserDefinition};
use kernel::auth::{Action, Resource};
use ops::admin::{AdminError, ErrorKind};
use secrets::keys::Keyring;
use secrets::passwords;
use std::sync::Arc;

/// An edit starts again if another request changed the same user. After this many attempts the edit fails.
const ATTEMPTS_MAX: usize = 8;

pub async fn run(node: &Arc<Node>, EditUser { by, user, edits }: EditUser) -> Result<(), EditError> {
    if !by.may(Resource::Node, Action::Alter) {
        return Err(EditError::NotAllowed);
    }
    let current = || node.catalog.load().access.user(&user).map(|account| UserDefinition::clone(account));
    let change = |account: Option<UserDefinition>| [(AuthEntryKey::User(user.clone()), account.map(AuthEntry::User))];
    for _ in 0..ATTEMPTS_MAX {
        let seen = current();
        let edit = |account, edit| apply(&node.logins.keyring, &user, account, edit);
        let edited = tokio::task::block_in_place(|| edits.iter().try_fold(seen.clone(), edit))?;
        match change_access_as(node, by.principal.clone(), by.namespace, &change(seen.clone()), &change(edited)).await {
            Err(_) if current() != seen => {}
            result => return result.map(drop).map_err(edit_error),
        }
    }
    Err(EditError::Unavailable)
}

fn apply(
    keyring: &Keyring,
    user: &str,
    account: Option<UserDefinition>,
    edit: &Edit,
) -> Result<Option<UserDefinition>, EditError> {
    let creates = matches!(edit, Edit::SetAccessKey { .. } | Edit::SetScram { .. });
    let mut account = account.or_else(|| creates.then(UserDefinition::default)).ok_or(EditError::NotFound)?;
    match edit {
        Edit::SetAccessKey { name, secret } => {
            if !users::put_key(&mut account, keyring.access_key(user, name, &secret.0).map_err(edit_error)?) {
                return Err(EditError::Invalid);
            }
        }
        Edit::SetScram { mechanism, rounds, salt, salted_password } => {
            let verifier = passwords::scram_verifier(*mechanism, *rounds, &salt.0, &salted_password.0);
            passwords::retire(&mut account.credentials, *mechanism);
            account.credentials.push(verifier.ok_or(EditError::Invalid)?);
        }
        Edit::RemoveScram(mechanism) => {
            users::scram_rounds(&account, *mechanism).ok_or(EditError::NotFound)?;
            passwords::retire(&mut account.credentials, *mechanism);
        }
        Edit::SetAdministrator(is_administrator) => {
            // A superuser is an administrator too, so a demotion removes both tags.
            account.tags.retain(|tag| **tag != *ADMINISTRATOR && (*is_administrator || **tag != *SUPERUSER));
            account.tags.extend(is_administrator.then(|| ADMINISTRATOR.into()));
        }
        Edit::SetDisabled(is_disabled) => {
            account.tags.retain(|tag| **tag != *DISABLED);
            account.tags.extend(is_disabled.then(|| DISABLED.into()));
        }
        Edit::Delete => return Ok(None),
    }
    Ok(Some(account))
}

fn edit_error(error: AdminError) -> EditError {
    if error.kind == ErrorKind::Invalid { EditError::Invalid } else { EditError::Unavailable }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demoted_superuser_keeps_no_privilege() {
        let account = UserDefinition { tags: vec![SUPERUSER.into(), "management".into()], ..UserDefinition::default() };
        let demoted = apply(&Keyring::open(None).unwrap(), "ann", Some(account), &Edit::SetAdministrator(false));
        assert_eq!(demoted.unwrap().unwrap().tags, [Arc::from("management")]);
    }
}
