// SPDX-License-Identifier: Apache-2.0
//! Removes the key-value pairs of a deleted namespace, a slice in each decision.
//!
//! The answer follows the last slice. The namespace exists until then, so the operator can repeat a broken purge.

use super::pairs::{Key, Kind};
use super::{Caller, Registry, allowed, verbs};
use crate::errors::Error;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use kernel::auth::Principal;
use model::{ConnectionId, NamespaceId, RequestId};

const SLICE_PAIRS_MAX: usize = 1024;

#[derive(Clone, Copy, BorshSerialize, BorshDeserialize)]
pub(super) struct Purge {
    namespace: NamespaceId,
    connection: ConnectionId,
    request_id: RequestId,
}

impl Registry {
    pub(super) fn start_purge(&mut self, by: Caller<'_>) -> Result<(), Error> {
        allowed(by.ctx.principal == Principal::System)?;
        self.purges.push(Purge {
            namespace: by.ctx.namespace,
            connection: by.ctx.connection,
            request_id: by.request_id,
        });
        self.meters.forget_namespace(by.ctx.namespace);
        self.continue_purge();
        Ok(())
    }

    pub(super) fn continue_purge(&mut self) {
        let Some(&Purge { namespace, connection, request_id }) = self.purges.last() else { return };
        let pairs = Kind::ALL.into_iter().flat_map(|kind| self.pairs.under(Key::new(kind, namespace)));
        let keys: Vec<Bytes> = pairs.map(|(key, _)| key.clone()).take(SLICE_PAIRS_MAX).collect();
        if keys.len() < SLICE_PAIRS_MAX {
            self.purges.pop();
            self.out.replies.push((connection, request_id, verbs::answer(&(), &[])));
        }
        keys.into_iter().for_each(|key| self.remove(key));
    }
}
