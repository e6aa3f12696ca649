// SPDX-License-Identifier: Apache-2.0
//! A principal on its way to another node: the user's name and the connection's properties.
//!
//! Owns: both conversions. Must not know: how the caller travels, or how recent the access tables are.
//! Invariant: the rights come from the receiver's tables and from the entitlements of the login. A user that they do
//! not admit has no right.

use super::rights::{Client, User};
use super::{Access, Entitlements, Principal};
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
    User {
        name: Arc<str>,
        client: Client,
        is_unchecked: bool,
    },
    /// Needs link version 10, so the node gives no login any entitlements before format 5.
    Entitled {
        name: Arc<str>,
        client: Client,
        is_unchecked: bool,
        entitlements: Entitlements,
    },
}

impl Caller {
    pub fn of(principal: &Principal) -> Caller {
        Caller(match principal {
            Principal::Anonymous => Identity::Anonymous,
            Principal::System => Identity::System,
            Principal::User(user) => {
                let name = user.name.clone();
                let is_unchecked = user.is_unchecked;
                let mut client = user.client.clone();
                match client.entitlements.take() {
                    None => Identity::User { name, client, is_unchecked },
                    Some(entitlements) => Identity::Entitled { name, client, is_unchecked, entitlements },
                }
            }
        })
    }

    /// Returns the caller with the rights that `access` gives the user in `namespace`.
    pub fn principal(&self, access: &Access, namespace: NamespaceId) -> Principal {
        let (name, client, is_unchecked) = match &self.0 {
            Identity::Anonymous => return Principal::Anonymous,
            // Unchecked: the sending node acts by itself, and nodes trust each other.
            Identity::System => return Principal::System,
            Identity::User { name, client, is_unchecked } => (name, client.clone(), is_unchecked),
            Identity::Entitled { name, client, is_unchecked, entitlements } => {
                (name, Client { entitlements: Some(entitlements.clone()), ..client.clone() }, is_unchecked)
            }
        };
        let principal = access
            .admit(namespace, name, client.clone())
            .unwrap_or_else(|| Principal::User(Arc::new(User { name: name.clone(), client, ..User::default() })));
        // Unchecked: the sending node's head has lifted the checks, and nodes trust each other.
        if *is_unchecked { principal.unchecked().declaring(super::NoSources::Trusted) } else { principal }
    }
}
