// SPDX-License-Identifier: Apache-2.0
//! A command that waits inside a shard. `shard/pending.rs` says where commands wait, and for what.

use crate::api::command::{Command, Ctx};
use crate::api::live_state::{read_ctx, write_ctx};
use borsh::{BorshDeserialize, BorshSerialize};
use model::RequestId;

/// A command that has had no effect yet, with all that the shard needs to resume or to refuse it.
///
/// A planned move carries these commands to the shard's next owner, so the encoding is part of the live state.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub struct Pending {
    #[borsh(serialize_with = "write_ctx", deserialize_with = "read_ctx")]
    pub ctx: Ctx,
    pub request_id: RequestId,
    pub command: Command,
}

impl Pending {
    pub(crate) fn new(ctx: &Ctx, request_id: RequestId, command: Command) -> Pending {
        Pending { ctx: ctx.clone(), request_id, command }
    }
}
