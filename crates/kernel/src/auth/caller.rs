// SPDX-License-Identifier: Apache-2.0
//! A principal on its way to another node: the user's name and the connection's properties, but no rights.
//!
//! Owns: both conversions. Must not know: how the caller travels, or how recent the access tables are.
//! Invariant: the rights come from the receiver's tables alone. A user that the tables do not admit has no right.

use super::rights::{Client, User};
use super::{Access, Principal};
use borsh::{BorshDeserialize, BorshSerialize};
use model::NamespaceId;
use std::sync::Arc;

/// The identity that one node vouches for to another node.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Caller(Identity);

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
enum Identity {
    Anonymous,
    System,
    User { name: Arc<str>, client: Client, is_unchecked: bool },
}

impl Caller {
    pub fn of(principal: &Principal) -> Caller {
        Caller(match principal {
            Principal::Anonymous => Identity::Anonymous,
            Principal::System => Identity::System,
            Principal::User(user) => {
                Identity::User { name: user.name.clone(), client: user.client.clone(), is_unchecked: user.is_unchecked }
            }
        })
    }

    /// Returns the caller with the rights that `access` gives the user in `namespace`.
    pub fn principal(&self, access: &Access, namespace: NamespaceId) -> Principal {
        match &self.0 {
            Identity::Anonymous => Principal::Anonymous,
            Identity::System => Principal::System,
            Identity::User { name, client, is_unchecked } => {
                let principal = access.admit(namespace, name, client.clone()).unwrap_or_else(|| {
                    Principal::User(Arc::new(User { name: name.clone(), client: client.clone(), ..User::default() }))
                });
                // Unchecked: the sending node's head has lifted the checks, and nodes trust each other.
                if *is_unchecked { principal.unchecked().declaring(super::NoSources::Trusted) } else { principal }
            }
        }
    }
}
