// SPDX-License-Identifier: Apache-2.0
//! The types that all other crates share.
//!
//! Owns: identifiers, offsets, time as an argument, the record batch, the storage traits, limits and error kinds.
//! Must not know: protocol requests, files, sockets, clocks or threads.

#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
compile_error!(
    "Polylog runs only on Linux on x86_64 and aarch64. On other systems, a sync call may return before the data \
     is on disk, so acknowledged records could be lost."
);

pub mod backoff;
pub mod base64;
pub mod batch;
pub mod cloud_event;
pub mod compression;
pub mod content_encoding;
pub mod crc;
pub mod error;
pub mod fanout;
pub mod format;
pub mod glob;
pub mod ids;
pub mod layout;
pub mod limits;
pub mod nodes;
pub mod partitioner;
pub mod percent;
pub mod planted;
pub mod random;
pub mod shares;
pub mod storage;
pub mod time;
pub mod varint;

pub use error::{Corrupt, ErrorKind};
pub use ids::{
    ConnectionId, LeaderEpoch, Lsn, NamespaceId, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, RequestId,
    ShardEpoch, ShardId, TopicId,
};
pub use time::Now;
