// SPDX-License-Identifier: Apache-2.0
//! Generates the input of a broken or malicious peer.
//!
//! Owns: the bytes.
//! Must not know: connections, outcomes.
//!
//! The broker may respond in any way, but must not crash or disturb other clients. Only read-only requests are
//! corrupted, and never their API key, so no state changes by accident. A corrupted Metadata request may enable
//! auto-creation, so it names an otherwise unused topic.

use super::plan::Garbage;
use crate::actors::kafka::{RequestPipeline, version_of};
use crate::rng::Rng;
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, FetchRequest, ListOffsetsRequest, MetadataRequest, TopicName};
use kafka_protocol::protocol::StrBytes;

/// Size of a request's length, API key and version.
const HEAD_BYTES: usize = 8;
/// Largest announced length, equal to the broker's request limit.
const ANNOUNCED_BYTES_MAX: u64 = 100 * 1024 * 1024;

/// Generates garbage of one kind.
pub fn garbage(how: Garbage, salt: u64) -> Bytes {
    let mut rng = Rng::new(salt);
    let mut request = BytesMut::from(&request(&mut rng)[..]);
    match how {
        Garbage::Lie => {
            let announced = request.len() as u64 + rng.below(ANNOUNCED_BYTES_MAX);
            request[..4].copy_from_slice(&(announced as u32).to_be_bytes());
            let end = request.len().min(HEAD_BYTES + rng.below(100) as usize);
            request.truncate(end);
        }
        Garbage::Flips => {
            for _ in 0..=rng.below(8) {
                let at = HEAD_BYTES + rng.below((request.len() - HEAD_BYTES) as u64) as usize;
                request[at] ^= 1 << rng.below(8);
            }
        }
        Garbage::Truncated => {
            let end = HEAD_BYTES + rng.below((request.len() - HEAD_BYTES) as u64) as usize;
            request.truncate(end);
            request[..4].copy_from_slice(&(end as u32 - 4).to_be_bytes());
        }
        Garbage::Noise => request.iter_mut().for_each(|byte| *byte = rng.bits() as u8),
    }
    request.freeze()
}

fn request(rng: &mut Rng) -> Bytes {
    let name = |name| TopicName(StrBytes::from_static_str(name));
    let mut line = RequestPipeline::<()>::default();
    match rng.below(3) {
        0 => {
            let topics = vec![MetadataRequestTopic::default().with_name(Some(name("elsewhere")))];
            let request = MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
            line.ask(0, version_of::<MetadataRequest>(rng, 10), &request, ())
        }
        1 => {
            let partitions = vec![ListOffsetsPartition::default().with_partition_index(0).with_timestamp(-2)];
            let topics = vec![ListOffsetsTopic::default().with_name(name("topic-0")).with_partitions(partitions)];
            let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics);
            line.ask(0, version_of::<ListOffsetsRequest>(rng, 1), &request, ())
        }
        _ => {
            let partitions = vec![FetchPartition::default().with_partition_max_bytes(1000)];
            let topics = vec![FetchTopic::default().with_topic(name("topic-0")).with_partitions(partitions)];
            let request =
                FetchRequest::default().with_max_bytes(1000).with_replica_id(BrokerId(-1)).with_topics(topics);
            line.ask(0, 4 + rng.below(9) as i16, &request, ())
        }
    }
}
