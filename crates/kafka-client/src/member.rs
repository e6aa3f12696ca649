// SPDX-License-Identifier: Apache-2.0
//! A consumer group member for one topic: joins, sends heartbeats, commits and leaves.
//!
//! Owns: member id and generation.
//! Must not know: how records are fetched.
//! Bounds: joining fails after `JOINS_MAX` consecutive rejections.
//!
//! The member uses the `range` assignor, which every client library supports, so it can share a group with other
//! clients. On a rebalance the member commits, releases all partitions and rejoins.
//!
//! Heartbeats go out between fetches. If the caller skips [`Member::beat`] for a whole session timeout (45 s), the
//! coordinator evicts the member.

use crate::assignor::{Subscriber, assign_ranges};
use crate::client::{BACKOFF, Client};
use crate::connection::Wait;
use crate::error::{ClientError, is_ok};
use crate::groups::{Committer, TopicPartition};
use kafka_wire::consumer_protocol::{read_assignment, read_subscription, write_assignment, write_subscription};
use kafka_wire::error_names::is_retriable;
use kafka_wire::messages::heartbeat::HeartbeatRequest;
use kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use kafka_wire::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use kafka_wire::{ApiKey, ErrorCode, Text};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

const PROTOCOL_TYPE: &str = "consumer";
const PROTOCOL: &str = "range";
/// The default of Apache Kafka's consumer.
const SESSION_MS: i32 = 45_000;
const REBALANCE_MS: i32 = 60_000;
const BEAT_MS: u64 = 3_000;
const JOINS_MAX: u32 = 20;

/// A member's status according to the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    Member,
    /// The member must commit and rejoin.
    Rebalancing,
    /// The member was evicted. The new owners reread everything since the last commit.
    Lost,
}

/// Membership in one group.
pub struct Member {
    group: String,
    topic: String,
    committer: Committer,
    next_beat: Instant,
}

impl Member {
    /// Creates a member that has not joined yet.
    pub fn new(group: &str, topic: &str) -> Member {
        Member {
            group: group.to_owned(),
            topic: topic.to_owned(),
            committer: Committer::default(),
            next_beat: Instant::now(),
        }
    }

    /// Joins, waits for the rebalance to finish and returns the assigned partitions.
    ///
    /// # Errors
    /// [`ClientError::Cancelled`] soon after another thread sets `cancel`. The member can still leave.
    pub fn join(&mut self, client: &mut Client, cancel: &AtomicBool) -> Result<Vec<i32>, ClientError> {
        let mut refusals = 0;
        loop {
            let error_code = match self.join_once(client, cancel) {
                Ok(Ok(partitions)) => {
                    self.next_beat = Instant::now() + Duration::from_millis(BEAT_MS);
                    return Ok(partitions);
                }
                Ok(Err(error_code)) => error_code,
                Err(error) if error.is_lost_connection() => {
                    client.reconnect()?;
                    ErrorCode::NotCoordinator.number()
                }
                Err(error) => {
                    client.reconnect()?;
                    return Err(error);
                }
            };
            let code = ErrorCode::from_number(error_code);
            // The first join only obtains a member id, so it does not count as a rejection.
            if code == Some(ErrorCode::MemberIdRequired) {
                continue;
            }
            let again = match code {
                Some(ErrorCode::UnknownMemberId) => {
                    self.committer = Committer::default();
                    true
                }
                Some(ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress) => true,
                _ => is_retriable(error_code),
            };
            refusals += 1;
            if !again || refusals == JOINS_MAX {
                return Err(ClientError::refused(format!("joining group {:?}", self.group), error_code));
            }
            std::thread::sleep(BACKOFF);
        }
    }

    fn join_once(&mut self, client: &mut Client, cancel: &AtomicBool) -> Result<Result<Vec<i32>, i16>, ClientError> {
        let wait = Wait { longer: Duration::from_millis(REBALANCE_MS.unsigned_abs().into()), cancel: Some(cancel) };
        let request = JoinGroupRequest {
            group_id: self.group.as_str().into(),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: REBALANCE_MS,
            member_id: self.committer.member_id.clone(),
            group_instance_id: None,
            protocol_type: PROTOCOL_TYPE.into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: PROTOCOL.into(),
                metadata: write_subscription(std::slice::from_ref(&self.topic)),
            }],
            reason: None,
        };
        let joined = client.ask_and_wait(&self.group, &request, wait)?;
        if joined.error_code == ErrorCode::MemberIdRequired.number() {
            self.committer.member_id = joined.member_id;
            return Ok(Err(joined.error_code));
        }
        if !is_ok(joined.error_code) {
            return Ok(Err(joined.error_code));
        }
        self.committer.member_id = joined.member_id.clone();
        self.committer.generation_id = joined.generation_id;
        let request = SyncGroupRequest {
            group_id: self.group.as_str().into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            group_instance_id: None,
            protocol_type: Some(PROTOCOL_TYPE.into()),
            protocol_name: Some(PROTOCOL.into()),
            assignments: if joined.leader == joined.member_id { assign(client, &joined)? } else { Vec::new() },
        };
        let synced = client.ask_and_wait(&self.group, &request, wait)?;
        if !is_ok(synced.error_code) {
            return Ok(Err(synced.error_code));
        }
        let mut assigned = read_assignment(synced.assignment).map_err(|why| {
            ClientError::malformed(&format!("the leader of group {:?}", self.group), ApiKey::SyncGroup, why)
        })?;
        Ok(Ok(assigned.remove(&self.topic).unwrap_or_default()))
    }

    /// Sends a heartbeat if one is due.
    pub fn beat(&mut self, client: &mut Client) -> Result<Membership, ClientError> {
        if Instant::now() < self.next_beat {
            return Ok(Membership::Member);
        }
        self.next_beat = Instant::now() + Duration::from_millis(BEAT_MS);
        let request = HeartbeatRequest {
            group_id: self.group.as_str().into(),
            generation_id: self.committer.generation_id,
            member_id: self.committer.member_id.clone(),
            group_instance_id: None,
        };
        let answer = client.ask_coordinator(&self.group, &request, |answer| answer.error_code)?;
        self.status(answer.error_code, "a heartbeat")
    }

    /// Commits the next offset to read for each partition.
    pub fn commit(&mut self, client: &mut Client, offsets: &BTreeMap<i32, i64>) -> Result<Membership, ClientError> {
        if offsets.is_empty() {
            return Ok(Membership::Member);
        }
        let offsets: BTreeMap<TopicPartition, i64> =
            offsets.iter().map(|(partition, offset)| ((self.topic.clone(), *partition), *offset)).collect();
        let error_code = client.commit(&self.group, &self.committer, &offsets)?;
        self.status(error_code, "a commit")
    }

    fn status(&mut self, error_code: i16, what: &str) -> Result<Membership, ClientError> {
        match ErrorCode::from_number(error_code) {
            Some(ErrorCode::None) => Ok(Membership::Member),
            Some(ErrorCode::RebalanceInProgress) => Ok(Membership::Rebalancing),
            Some(ErrorCode::IllegalGeneration) => Ok(Membership::Lost),
            Some(ErrorCode::UnknownMemberId) => {
                self.committer = Committer::default();
                Ok(Membership::Lost)
            }
            _ => Err(ClientError::refused(format!("{what} of group {:?}", self.group), error_code)),
        }
    }

    /// Leaves the group, so other members need not wait for the session timeout. Ignores the response's error code.
    pub fn leave(&mut self, client: &mut Client) -> Result<(), ClientError> {
        if self.committer.member_id == Text::EMPTY {
            return Ok(());
        }
        let request = LeaveGroupRequest {
            group_id: self.group.as_str().into(),
            member_id: self.committer.member_id.clone(),
            members: vec![MemberIdentity {
                member_id: self.committer.member_id.clone(),
                group_instance_id: None,
                reason: None,
            }],
        };
        client.ask_coordinator(&self.group, &request, |answer| answer.error_code)?;
        self.committer = Committer::default();
        Ok(())
    }
}

/// Computes all assignments as the group leader.
fn assign(client: &mut Client, joined: &JoinGroupResponse) -> Result<Vec<SyncGroupRequestAssignment>, ClientError> {
    let mut subscribers = Vec::new();
    for member in &joined.members {
        // A member with a malformed subscription gets no partitions.
        let topics = read_subscription(member.metadata.clone()).unwrap_or_default();
        subscribers.push(Subscriber {
            member_id: member.member_id.to_string(),
            instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
            topics,
        });
    }
    let names: Vec<&str> =
        subscribers.iter().flat_map(|subscriber| subscriber.topics.iter().map(String::as_str)).collect();
    let metadata = client.metadata(Some(&names))?;
    let partitions = metadata
        .topics
        .iter()
        .filter_map(|topic| Some((topic.name.as_ref()?.to_string(), topic.partitions.len())))
        .collect();
    let assignments = assign_ranges(&subscribers, &partitions);
    Ok(assignments
        .iter()
        .map(|(member_id, assigned)| SyncGroupRequestAssignment {
            member_id: member_id.as_str().into(),
            assignment: write_assignment(assigned),
        })
        .collect())
}
