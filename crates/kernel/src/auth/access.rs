// SPDX-License-Identifier: Apache-2.0
//! Namespaces, users and permissions: the access part of the catalog that heads see.
//!
//! Owns: namespaces and users by name, their grants, and the rights compiled from the grants.
//! Must not know: how changes are decided (`registry.rs`) or stored (`facts.rs`).
//!
//! The tables are persistent maps, like the rest of the catalog, so a clone is O(1). A change applies to a connected
//! client from its next command.

use super::cells::Cells;
use super::facts::{Account, Fact, FactKey, Grant, Namespace};
use super::{Action, Actions, KeyRule, Kinds, Pattern, PatternError, Principal, Rights, Rule, User, Verdict};
use model::NamespaceId;
use rpds::RedBlackTreeMapSync;
use std::sync::Arc;

/// A user with this tag may do anything to the node, including managing users.
pub const ADMINISTRATOR: &str = "administrator";

/// A snapshot of all namespaces, users and grants.
#[derive(Clone, Debug, Default)]
pub struct Access {
    namespaces: RedBlackTreeMapSync<Arc<str>, Arc<Namespace>>,
    cells: Cells,
    users: RedBlackTreeMapSync<Arc<str>, Arc<Account>>,
    grants: RedBlackTreeMapSync<(NamespaceId, Arc<str>), Arc<CompiledGrant>>,
    namespace_next: u64,
}

/// A grant and the rights compiled from it.
#[derive(Debug)]
pub struct CompiledGrant {
    pub grant: Grant,
    rights: Arc<Rights>,
}

impl Access {
    /// True if no namespace and no user exists.
    pub fn is_empty(&self) -> bool {
        self.namespaces.is_empty() && self.users.is_empty()
    }

    pub fn namespace(&self, name: &str) -> Option<&Arc<Namespace>> {
        self.namespaces.get(name)
    }

    /// All namespaces, sorted by name.
    pub fn namespaces(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Namespace>)> {
        self.namespaces.iter()
    }

    /// Returns the shard of every namespace, by namespace id.
    pub fn cells(&self) -> &Cells {
        &self.cells
    }

    pub fn user(&self, name: &str) -> Option<&Arc<Account>> {
        self.users.get(name)
    }

    /// All users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Account>)> {
        self.users.iter()
    }

    pub fn grant(&self, namespace: NamespaceId, user: &str) -> Option<&Grant> {
        self.grants.get(&(namespace, Arc::from(user))).map(|granted| &granted.grant)
    }

    /// All grants, sorted by namespace, then by user.
    pub fn grants(&self) -> impl Iterator<Item = (NamespaceId, &Arc<str>, &Grant)> {
        self.grants.iter().map(|((namespace, user), granted)| (*namespace, user, &granted.grant))
    }

    /// The user with its rights in this namespace. `None` if the user does not exist or has no access.
    pub fn principal(&self, namespace: NamespaceId, name: &str) -> Option<Principal> {
        let (name, account) = self.users.get_key_value(name)?;
        let granted = self.grants.get(&(namespace, name.clone()))?;
        granted.grant.names.as_ref()?;
        let rights = match is_administrator(account) {
            false => granted.rights.clone(),
            true => {
                let mut rights = Rights::clone(&granted.rights);
                rights.rules.push(rule(Kinds::Node, Pattern::Any, Actions::ALL));
                Arc::new(rights)
            }
        };
        Some(Principal::User(Arc::new(User { name: name.clone(), rights })))
    }

    /// Stores or removes a fact. Never fails: a fact that does not match its key is ignored.
    pub(super) fn apply(&mut self, key: FactKey, fact: Option<Fact>) {
        match (key, fact) {
            (FactKey::Namespace(name), Some(Fact::Namespace(namespace))) => {
                self.cells.insert(namespace.id, namespace.shard);
                self.namespaces.insert_mut(name, Arc::new(namespace));
            }
            (FactKey::User(name), Some(Fact::User(account))) => {
                self.users.insert_mut(name, Arc::new(account));
            }
            (FactKey::Grant(namespace, user), Some(Fact::Grant(grant))) => {
                // The registry validated the grant. A pattern that only a newer version accepts grants nothing.
                let rights = Arc::new(rights(&user, &grant).unwrap_or_default());
                self.grants.insert_mut((namespace, user), Arc::new(CompiledGrant { grant, rights }));
            }
            (FactKey::NamespaceNext, Some(Fact::NamespaceNext(id))) => self.namespace_next = id,
            (FactKey::Namespace(name), None) => {
                if let Some(namespace) = self.namespaces.get(&name) {
                    self.cells.remove(namespace.id);
                }
                self.namespaces.remove_mut(&name);
            }
            (FactKey::User(name), None) => drop(self.users.remove_mut(&name)),
            (FactKey::Grant(namespace, user), None) => drop(self.grants.remove_mut(&(namespace, user))),
            _ => {}
        }
    }

    /// The lowest namespace id that was never assigned.
    pub fn namespace_next(&self) -> u64 {
        self.namespace_next.max(NamespaceId::DEFAULT.0 + 1)
    }

    pub fn fact(&self, key: &FactKey) -> Option<Fact> {
        match key {
            FactKey::NamespaceNext => (self.namespace_next > 0).then_some(Fact::NamespaceNext(self.namespace_next)),
            FactKey::Namespace(name) => self.namespaces.get(name).map(|found| Fact::Namespace((**found).clone())),
            FactKey::User(name) => self.users.get(name).map(|found| Fact::User((**found).clone())),
            FactKey::Grant(namespace, user) => {
                self.grants.get(&(*namespace, user.clone())).map(|found| Fact::Grant(found.grant.clone()))
            }
        }
    }
}

pub fn is_administrator(account: &Account) -> bool {
    account.tags.iter().any(|tag| **tag == *ADMINISTRATOR)
}

fn rule(kinds: Kinds, which: Pattern, actions: Actions) -> Rule {
    Rule { kinds, which, actions, verdict: Verdict::Allow }
}

/// Compiles a grant into rights.
///
/// # Errors
/// The grant contains an invalid regular expression.
pub(super) fn rights(user: &str, grant: &Grant) -> Result<Rights, PatternError> {
    const CHANGE: Actions = Actions::of(&[Action::Create, Action::Alter, Action::Delete]);
    let mut rights = Rights::default();
    if let Some(names) = &grant.names {
        rights.nameless_topic = names.nameless_topic.clone();
        for (text, actions) in [
            (&names.change, CHANGE),
            (&names.write, Actions::of(&[Action::Write])),
            (&names.read, Actions::of(&[Action::Read])),
        ] {
            match Pattern::expression(text)? {
                Pattern::None => {}
                which => rights.rules.push(rule(Kinds::TopicsAndQueues, which, actions)),
            }
        }
    }
    let expand = |text: &str| Pattern::expression(&text.replace("{username}", &escaped(user)));
    for key in &grant.keys {
        let (write, read) = (expand(&key.write)?, expand(&key.read)?);
        rights.keys.push(KeyRule { topic: key.topic.clone(), write, read });
    }
    Ok(rights)
}

/// Escapes a user name so that it matches literally in a regular expression.
fn escaped(name: &str) -> String {
    regex::escape(name)
}
