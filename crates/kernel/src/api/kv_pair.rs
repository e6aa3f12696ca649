// SPDX-License-Identifier: Apache-2.0
//! The unit in which a coordinator stores its state (`coordinator.rs`).

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;

/// A durable key-value pair of a coordinator. The latest value wins, and `None` deletes the key.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct KvPair {
    pub key: Bytes,
    pub value: Option<Bytes>,
}
