// SPDX-License-Identifier: Apache-2.0
//! The owner that a coordinator's state or a group's ledger counts against.

use crate::api::command::Ctx;
use crate::limits::footprint::{Footprint, Tally};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use model::NamespaceId;
use std::sync::Arc;

/// The namespace and the user that some state counts against.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Account {
    pub namespace: NamespaceId,
    pub user: Option<Arc<str>>,
}

impl Account {
    pub fn of(ctx: &Ctx) -> Account {
        Account { namespace: ctx.namespace, user: ctx.user().cloned() }
    }

    /// Moves this account's sum from `before_bytes` to `after_bytes`.
    pub(crate) fn resize(&self, tally: &mut Tally, before_bytes: u64, after_bytes: u64) {
        let change = Footprint { bytes: before_bytes.abs_diff(after_bytes), queue_count: 0 };
        if after_bytes > before_bytes {
            tally.add(self.namespace, self.user.as_ref(), change);
        } else if after_bytes < before_bytes {
            tally.remove(self.namespace, self.user.as_ref(), change);
        }
    }

    /// The stored form (`tables/account_usage.rs`).
    pub(crate) fn encode(&self) -> Bytes {
        [&self.namespace.0.to_le_bytes()[..], self.user.as_deref().unwrap_or_default().as_bytes()].concat().into()
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Account> {
        let (namespace, user) = value.split_first_chunk()?;
        let user = Some(str::from_utf8(user).ok()?).filter(|user| !user.is_empty());
        Some(Account { namespace: NamespaceId(u64::from_le_bytes(*namespace)), user: user.map(Arc::from) })
    }
}
