// SPDX-License-Identifier: Apache-2.0
//! The tagged fields with which Produce and Fetch name a new leader, so that the client skips a Metadata request.
//!
//! Source: KIP-951.

use crate::Text;

crate::field::messages! {
    LeaderIdAndEpoch {
        leader_id: i32,
        leader_epoch: i32,
    }

    NodeEndpoint {
        node_id: i32,
        host: Text,
        port: i32,
        rack: Option<Text>,
    }
}
