// SPDX-License-Identifier: Apache-2.0
//! `QueryRoute` and `QueryAssignment`.
//!
//! A route repeats the endpoints that the client dialled, so port mappings and load balancers need no setting.

use super::{Caller, Outcome};
use crate::grpc::codec::Response;
use crate::grpc::map::MessageType;
use crate::grpc::messages::{
    Assignment, BrokerInfo, Endpoints, MessageQueue, QueryAssignmentRequest, QueryAssignmentResponse,
    QueryRouteRequest, QueryRouteResponse, Resource, Status,
};
use crate::grpc::status::Code;
use crate::topics::{PERM_READ, PERM_WRITE, Queues, Shape, Topic};
use kernel::auth::Action;
use prost::Message;

/// Every queue repeats the endpoints and the topic. A larger route is refused.
const ROUTE_BYTES_MAX: usize = 1024 * 1024;
/// The memory of one queue of a route, while the answer is built.
const QUEUE_BYTES: usize = 512;
const ALL_QUEUES: i32 = -1;

enum Permission {
    None = 1,
    Read,
    Write,
    ReadWrite,
}

impl Caller {
    pub(super) fn query_route(&self, request: QueryRouteRequest) -> Outcome {
        let topic = self.topic(&request.topic, Action::Describe)?;
        self.repeat_refusal()?;
        let count = self.broker.queue_ids(&topic, Queues::Visible, QUEUE_BYTES)?.end as i32;
        let message_queues = self.queues(&topic, request.topic, request.endpoints, 0..count)?;
        Ok(Response::of(&QueryRouteResponse { status: Status::ok(), message_queues }))
    }

    /// Leases need no rebalancing, so every member gets the same answer.
    pub(super) async fn query_assignment(&self, request: QueryAssignmentRequest) -> Outcome {
        let topic = self.consumed_topic(&request.group, &request.topic)?;
        let is_fifo = self.broker.group(&request.group.name).await?.consume_message_orderly;
        // A FIFO consumer processes the messages of one answer in turn, so an assignment for each queue adds threads.
        let is_split = is_fifo && topic.message_type() != "LITE";
        let ids = match is_split {
            true => 0..self.broker.queue_ids(&topic, Queues::Readable, QUEUE_BYTES)?.end as i32,
            false => ALL_QUEUES..0,
        };
        let queues = self.queues(&topic, request.topic, request.endpoints, ids)?;
        let assignments = queues.into_iter().map(|message_queue| Assignment { message_queue }).collect();
        Ok(Response::of(&QueryAssignmentResponse { status: Status::ok(), assignments }))
    }

    fn queues(
        &self,
        topic: &Topic,
        name: Resource,
        endpoints: Endpoints,
        ids: std::ops::Range<i32>,
    ) -> Outcome<Vec<MessageQueue>> {
        Code::IllegalAccessPoint.unless(!endpoints.addresses.is_empty(), "the request names no endpoint")?;
        let bytes = (endpoints.encoded_len() + name.encoded_len()) * ids.len();
        Code::IllegalAccessPoint.unless(bytes <= ROUTE_BYTES_MAX, "the endpoints are too long for so many queues")?;
        let broker = BrokerInfo { name: self.broker.settings.broker_name.to_owned(), endpoints };
        let types = MessageType::accepted_by(topic.message_type());
        let shape = self.broker.routed(topic.shape);
        let queue = |id| MessageQueue {
            topic: name.clone(),
            id,
            permission: permission(shape, id) as i32,
            broker: broker.clone(),
            accept_message_types: types.iter().map(|kind| *kind as i32).collect(),
        };
        Ok(ids.map(queue).collect())
    }
}

fn permission(shape: Shape, id: i32) -> Permission {
    let allows = |bit: u32, count: u32| shape.perm & bit != 0 && id < count as i32;
    match (allows(PERM_READ, shape.unreserved_read_count()), allows(PERM_WRITE, shape.unreserved_write_count())) {
        (false, false) => Permission::None,
        (true, false) => Permission::Read,
        (false, true) => Permission::Write,
        (true, true) => Permission::ReadWrite,
    }
}
