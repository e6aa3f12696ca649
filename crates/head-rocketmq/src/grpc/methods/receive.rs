// SPDX-License-Identifier: Apache-2.0
//! `ReceiveMessage`, for simple, push and lite consumers.
//!
//! The answer is a status, the messages, and the time of delivery. Node's client needs that time even after a failure.

use super::{Caller, Outcome, batch_size};
use crate::errors::Error;
use crate::grpc::codec::Response;
use crate::grpc::handle::Handle;
use crate::grpc::map::{self, MessageLocation};
use crate::grpc::members::{self, Lease, Leases, RENEWED_LEASE_MS};
use crate::grpc::messages::{ReceiveMessageRequest, ReceiveMessageResponse, Resource, Time, WireMessage};
use crate::grpc::status::Code;
use crate::ids;
use crate::lease::{COUNT_MAX, INVISIBLE_MS_MAX, Receive};
use crate::message::View;
use crate::topics::Topic;
use bytes::Bytes;
use contract::tasks::Watch;
use kernel::api::lease::Leased;
use model::Now;
use model::batch::Record;
use std::sync::Arc;

/// A push consumer with this many unacknowledged messages gets no more. Clients keep 1,024 to 4,096 by default.
const RENEWED_MAX: usize = 65_536;

impl Caller {
    pub(super) async fn receive(&self, request: ReceiveMessageRequest) -> Outcome {
        let topic = self.consumed_topic(&request.group, &request.message_queue.topic)?;
        let (interrupt, lite) = self.enter_as_receiver(&topic)?;
        let receive = Receive {
            group: &request.group.name,
            topic: topic.name(),
            // A simple consumer names the queues in turn, but expects messages from all queues.
            queue: request.message_queue.index().ok().filter(|_| request.auto_renew),
            filter: request.filter_expression.parse()?,
            count_max: batch_size(request.batch_size)?,
            invisible_ms: if request.auto_renew { RENEWED_LEASE_MS } else { self.invisible_ms(&request)? },
            wait_ms: self.wait_ms(request.long_polling_timeout.as_ref())?,
            is_ordered: false,
            starts_first: false,
            attempt: request.attempt_id.clone().filter(|id| !id.is_empty()).map(Bytes::from),
            lite: lite.as_deref(),
        };
        let records = self.broker.receive_unless(&receive, interrupt).await?.records;
        self.deliver(&request, &receive, &topic, &records).map(|response| stamped(response, self.broker.now()))
    }

    fn deliver(
        &self,
        request: &ReceiveMessageRequest,
        receive: &Receive<'_>,
        topic: &Topic,
        records: &[Leased],
    ) -> Outcome {
        if records.is_empty() {
            // The metrics do not count an empty poll as a failure.
            return Ok(Response {
                code: Code::Ok as i32,
                ..Response::status(Code::MessageNotFound.because("no new message"))
            });
        }
        let mut response = Response::ok();
        let mut leases = Leases::new();
        for leased in records {
            let message = self.leased_message(&request.message_queue.topic, receive, leased)?;
            if request.auto_renew {
                let lite = receive.lite.and(message.system_properties.lite_topic.as_deref());
                leases.extend(self.lease(receive.group, topic, lite, leased).map(|lease| (leased.receipt, lease)));
            }
            response.push(&ReceiveMessageResponse { message: Some(message), ..ReceiveMessageResponse::default() });
        }
        match self.members.lock().own(&self.broker, &self.metadata.client_id) {
            Some(member) => member.leases.extend(leases),
            None => members::give_back(&self.broker, &self.broker.ctx, &leases),
        }
        Ok(response)
    }

    /// Returns the signal that the client has left or changed its lite topics, and those lite topics.
    fn enter_as_receiver(&self, topic: &Topic) -> Outcome<(Watch, Option<Vec<Arc<str>>>)> {
        let mut members = self.members.lock();
        let member = members.enter(&self.broker, &self.metadata.client_id)?;
        Code::TooManyRequests.unless(member.leases.len() < RENEWED_MAX, "too many messages await acknowledgement")?;
        member.reserve(COUNT_MAX as usize)?;
        // After a reconnect, a lite consumer may poll before its settings arrive, and must not get the whole parent.
        let is_lite = topic.message_type() == "LITE" && (member.lite.is_some() || member.registration.is_none());
        Ok((self.broker.watch(member.watch), is_lite.then(|| member.lite.iter().flatten().cloned().collect())))
    }

    fn invisible_ms(&self, request: &ReceiveMessageRequest) -> Outcome<u64> {
        let ms_min = self.broker.settings.declared.invisible_ms_min;
        let ms = request.invisible_duration.as_ref().and_then(Time::ms);
        let illegal =
            || Code::IllegalInvisibleTime.because(format!("the invisible time must be from {ms_min} ms to 12 h"));
        ms.filter(|ms| (ms_min..=INVISIBLE_MS_MAX).contains(ms)).ok_or_else(illegal)
    }

    fn leased_message(&self, topic: &Resource, receive: &Receive<'_>, leased: &Leased) -> Outcome<WireMessage> {
        let record = Record::of(&leased.record, leased.timestamp_ms).ok_or_else(Error::unexpected)?;
        let receipt = leased.receipt;
        let offset = leased.receipt.offset.0;
        let place = MessageLocation {
            topic,
            queue: leased.index,
            offset,
            physical_offset: ids::physical_offset(receipt.partition, offset),
            store_ms: leased.timestamp_ms,
            store_host: self.broker.settings.store_host,
        };
        let view = View::of(record, leased.origin);
        let mut message = map::outgoing(&view, leased.record.slice_ref(view.body), &place);
        let system = &mut message.system_properties;
        let handle =
            Handle { receipt, until_ms: leased.until_ms, lite: receive.lite.and(system.lite_topic.as_deref()) };
        system.receipt_handle = Some(handle.write(receive.group));
        system.delivery_attempt = Some(leased.deliveries.try_into().unwrap_or(i32::MAX));
        system.invisible_duration = Some(Time::from_ms(receive.invisible_ms));
        Ok(message)
    }

    /// `None` if the lite topic has just been deleted.
    fn lease(&self, group: &str, topic: &Topic, lite: Option<&str>, leased: &Leased) -> Option<Lease> {
        let shard = self.broker.shard_of(group, &self.source(topic, lite).ok()?, &leased.receipt)?;
        Some(Lease { group: group.into(), shard, since_us: self.broker.now().mono_us })
    }
}

pub fn stamped(mut response: Response, now: Now) -> Response {
    let delivery_timestamp = Some(Time::from_ms(now.wall_ms));
    response.push(&ReceiveMessageResponse { delivery_timestamp, ..ReceiveMessageResponse::default() });
    response
}
