// SPDX-License-Identifier: Apache-2.0
//! The client side of a Kafka connection: encodes requests and decodes responses.
//!
//! Owns: framing, correlation ids, response order, versions (random, so every version gets traffic).
//! Must not know: a client's goals.
//!
//! The codec is an independent implementation, not the head's own.

use crate::rng::Rng;
use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, Request, StrBytes};
use std::collections::VecDeque;

/// Declares the supported response types.
macro_rules! answers {
    ($( $variant:ident($request:ident, $response:ident), )*) => {
        /// A decoded response.
        #[derive(Clone, Debug)]
        pub enum Answer {
            $( $variant($response), )*
        }

        impl Answer {
            fn read<T>(body: &mut Bytes, open: &PendingRequest<T>) -> Result<Answer, String> {
                match open.key {
                    $( $request::KEY => decode::<$response, T>(body, open).map(Answer::$variant), )*
                    other => Err(format!("no request used api {other}")),
                }
            }
        }
    };
}

answers! {
    Versions(ApiVersionsRequest, ApiVersionsResponse),
    Metadata(MetadataRequest, MetadataResponse),
    Producer(InitProducerIdRequest, InitProducerIdResponse),
    PartitionsAdded(AddPartitionsToTxnRequest, AddPartitionsToTxnResponse),
    GroupAdded(AddOffsetsToTxnRequest, AddOffsetsToTxnResponse),
    Staged(TxnOffsetCommitRequest, TxnOffsetCommitResponse),
    Ended(EndTxnRequest, EndTxnResponse),
    Produced(ProduceRequest, ProduceResponse),
    Fetched(FetchRequest, FetchResponse),
    Offsets(ListOffsetsRequest, ListOffsetsResponse),
    Created(CreateTopicsRequest, CreateTopicsResponse),
    Deleted(DeleteTopicsRequest, DeleteTopicsResponse),
    Partitioned(CreatePartitionsRequest, CreatePartitionsResponse),
    Trimmed(DeleteRecordsRequest, DeleteRecordsResponse),
    Altered(IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse),
    Coordinator(FindCoordinatorRequest, FindCoordinatorResponse),
    Joined(JoinGroupRequest, JoinGroupResponse),
    Synced(SyncGroupRequest, SyncGroupResponse),
    Beaten(HeartbeatRequest, HeartbeatResponse),
    Reconciled(ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse),
    Left(LeaveGroupRequest, LeaveGroupResponse),
    Committed(OffsetCommitRequest, OffsetCommitResponse),
    Recalled(OffsetFetchRequest, OffsetFetchResponse),
    Forgotten(OffsetDeleteRequest, OffsetDeleteResponse),
    Described(DescribeGroupsRequest, DescribeGroupsResponse),
    Listed(ListGroupsRequest, ListGroupsResponse),
    Removed(DeleteGroupsRequest, DeleteGroupsResponse),
    ShareBeaten(ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse),
    ShareFetched(ShareFetchRequest, ShareFetchResponse),
    ShareAcknowledged(ShareAcknowledgeRequest, ShareAcknowledgeResponse),
}

/// A request in flight. `T` is the caller's context.
#[derive(Clone, Debug)]
struct PendingRequest<T> {
    correlation: i32,
    key: i16,
    version: i16,
    asked_us: u64,
    context: T,
}

/// The requests in flight and the input buffer of one connection.
#[derive(Clone, Debug)]
pub struct RequestPipeline<T> {
    open: VecDeque<PendingRequest<T>>,
    input: BytesMut,
    next_correlation: i32,
}

impl<T> Default for RequestPipeline<T> {
    fn default() -> RequestPipeline<T> {
        RequestPipeline { open: VecDeque::new(), input: BytesMut::new(), next_correlation: 1 }
    }
}

/// Picks a random request version, at least `lowest`.
pub fn version_of<R: Message>(rng: &mut Rng, lowest: i16) -> i16 {
    let min = R::VERSIONS.min.max(lowest);
    let max = R::VERSIONS.max;
    min + rng.below((max - min + 1) as u64) as i16
}

/// The start offset and the high watermark of a fetched partition, as far as the broker vouches for them.
///
/// A head answers a caught-up fetch from memory until a wake arrives. In a cluster, that wake can be late.
pub fn current_marks(answer: &fetch_response::PartitionData, is_cluster: bool) -> (Option<u64>, Option<u64>) {
    let may_be_stale = is_cluster && answer.error_code == 0 && answer.records.as_ref().is_none_or(Bytes::is_empty);
    let mark = |mark: i64| u64::try_from(mark).ok().filter(|_| !may_be_stale);
    (mark(answer.log_start_offset), mark(answer.high_watermark))
}

impl<T> RequestPipeline<T> {
    /// Encodes a request. Its response comes back with `context`.
    ///
    /// # Panics
    /// The version cannot express the request.
    pub fn ask<R: Request>(&mut self, now_us: u64, version: i16, request: &R, context: T) -> Bytes {
        let correlation = self.next_correlation;
        self.next_correlation = self.next_correlation.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(correlation)
            .with_client_id(Some(StrBytes::from_static_str("sim")));
        let mut out = BytesMut::new();
        out.extend_from_slice(&[0; 4]);
        header.encode(&mut out, R::header_version(version)).expect("a header");
        request.encode(&mut out, version).expect("the version supports all fields of the request");
        let length = (out.len() - 4) as u32;
        out[..4].copy_from_slice(&length.to_be_bytes());
        self.open.push_back(PendingRequest { correlation, key: R::KEY, version, asked_us: now_us, context });
        out.freeze()
    }

    /// Stops tracking the last request, which gets no response (Produce with `acks=0`).
    pub fn forget_last(&mut self) -> Option<T> {
        self.open.pop_back().map(|open| open.context)
    }

    /// Number of requests in flight.
    pub fn open(&self) -> usize {
        self.open.len()
    }

    /// The note of the oldest unanswered request.
    pub fn first_pair(&self) -> Option<&T> {
        self.open.front().map(|open| &open.context)
    }

    /// When the oldest unanswered request was sent.
    pub fn waiting_since_us(&self) -> Option<u64> {
        self.open.front().map(|open| open.asked_us)
    }

    /// Buffers received bytes.
    pub fn take(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Decodes the next complete response.
    ///
    /// # Errors
    /// The response is malformed or out of order.
    pub fn next_answer(&mut self) -> Result<Option<(T, Answer)>, String> {
        let Some(length) = self.input.first_chunk::<4>().map(|bytes| u32::from_be_bytes(*bytes) as usize) else {
            return Ok(None);
        };
        if self.input.len() < 4 + length {
            return Ok(None);
        }
        self.input.advance(4);
        let mut body = self.input.split_to(length).freeze();
        let Some(open) = self.open.pop_front() else { return Err("a response without a request".into()) };
        let answer = Answer::read(&mut body, &open)?;
        Ok(Some((open.context, answer)))
    }
}

fn decode<R: Decodable + HeaderVersion, T>(body: &mut Bytes, open: &PendingRequest<T>) -> Result<R, String> {
    let what = || format!("the answer to api {} version {}", open.key, open.version);
    let header = ResponseHeader::decode(body, R::header_version(open.version))
        .map_err(|error| format!("{} has no header: {error}", what()))?;
    if header.correlation_id != open.correlation {
        return Err(format!("{} has correlation id {} instead of {}", what(), header.correlation_id, open.correlation));
    }
    let answer = R::decode(body, open.version).map_err(|error| format!("{} does not decode: {error}", what()))?;
    if !body.is_empty() {
        return Err(format!("{} has {} bytes too many", what(), body.len()));
    }
    Ok(answer)
}
