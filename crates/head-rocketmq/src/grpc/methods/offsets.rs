// SPDX-License-Identifier: Apache-2.0
//! `PullMessage`, `UpdateOffset`, `GetOffset` and `QueryOffset`, which Apache's proxy declares but does not serve.
//!
//! These are the offsets of Remoting's consumers. For a group with leases, the offset is the first unsettled message.

use super::{Caller, Outcome, batch_size};
use crate::grpc::codec::Response;
use crate::grpc::map::{self, MessageLocation};
use crate::grpc::messages::{
    GroupOffsetRequest, OffsetResponse, PullMessageRequest, PullMessageResponse, QueryOffsetRequest, Status, Time,
};
use crate::grpc::status::Code;
use crate::message::View;
use crate::read::Pull;
use crate::{groups, ids};
use kernel::api::command::LocateBy;
use kernel::api::lease::{LedgerAction, Start};
use kernel::auth::Action;
use model::Offset;

const PULL_COUNT_MAX: u32 = 1024;
const PULL_BYTES_MAX: u32 = 1024 * 1024;

const BEGINNING: i32 = 0;
const END: i32 = 1;
const TIMESTAMP: i32 = 2;

impl Caller {
    /// Answers with a status, the messages, and the offset for the next pull.
    pub(super) async fn pull(&self, request: PullMessageRequest) -> Outcome {
        let name = &request.message_queue.topic;
        let queue = request.message_queue.index()?;
        let topic = self.consumed_topic(&request.group, name)?;
        let pull = Pull {
            topic: &topic,
            queue,
            offset: offset(request.offset)?,
            count_max: batch_size(request.batch_size)?.min(PULL_COUNT_MAX),
            bytes_max: self.broker.answer_bytes_max(PULL_BYTES_MAX),
            filter: &request.filter_expression.parse()?,
            until_us: self.broker.now().mono_us_after_ms(self.wait_ms(request.long_polling_timeout.as_ref())?),
        };
        self.broker.consuming_group(&request.group.name, &topic).await?;
        let partition = topic.queue(queue)?.partition;
        let store_host = self.broker.settings.store_host;
        let mut response = Response::ok();
        let deliver = |offset, view: &View<'_>| {
            let physical_offset = ids::physical_offset(partition, offset);
            let place =
                MessageLocation { topic: name, queue, offset, physical_offset, store_ms: view.store_ms, store_host };
            let message = Some(map::outgoing(view, view.body.to_vec().into(), &place));
            response.push(&PullMessageResponse { message, ..PullMessageResponse::default() });
        };
        let pulled = self.broker.pull(pull, deliver).await?;
        if pulled.is_out_of_range {
            response = Response::status(
                Code::IllegalOffset.because(format!("the queue spans {} to {}", pulled.min, pulled.max)),
            );
        }
        response.push(&PullMessageResponse { next_offset: Some(pulled.next as i64), ..PullMessageResponse::default() });
        Ok(response)
    }

    pub(super) async fn update_offset(&self, request: GroupOffsetRequest) -> Outcome {
        let group = &request.group.name;
        let topic = self.consumed_topic(&request.group, &request.message_queue.topic)?;
        let queue = request.message_queue.index()?;
        let offset = offset(request.offset)?;
        let end = self.broker.locate(&topic, queue, LocateBy::End).await?;
        Code::IllegalOffset.unless(offset <= end, "the offset lies beyond the end of the queue")?;
        self.broker.consuming_group(group, &topic).await?;
        self.broker.commit(group, &topic, queue, offset).await?;
        let at = [topic.queue(queue)?];
        if !self.broker.manage(group, &topic, &at, LedgerAction::Describe { leases_max: 0 }).await?.is_empty() {
            self.broker.manage(group, &topic, &at, LedgerAction::Reset(Start::At(Offset(offset)))).await?;
        }
        Ok(Response::ok())
    }

    pub(super) async fn get_offset(&self, request: GroupOffsetRequest) -> Outcome {
        let group = &request.group.name;
        let queue = request.message_queue.index()?;
        let topic = self.topic(&request.message_queue.topic, Action::Describe)?;
        groups::check_name(group)?;
        let offset = self.broker.resume_offset(group, &topic, queue).await?;
        offset.map(found).ok_or_else(|| Code::OffsetNotFound.because("the group has no offset in this queue"))
    }

    pub(super) async fn query_offset(&self, request: QueryOffsetRequest) -> Outcome {
        let topic = self.topic(&request.message_queue.topic, Action::Describe)?;
        let by = match (request.query_offset_policy, request.timestamp.as_ref().and_then(Time::ms)) {
            (BEGINNING, _) => LocateBy::Start,
            (END, _) => LocateBy::End,
            (TIMESTAMP, Some(ms)) => LocateBy::Timestamp(ms as i64),
            _ => return Err(Code::BadRequest.because("the policy is unknown, or lacks its timestamp")),
        };
        Ok(found(self.broker.locate(&topic, request.message_queue.index()?, by).await?))
    }
}

pub fn offset(sent: i64) -> Outcome<u64> {
    sent.try_into().map_err(|_| Code::IllegalOffset.because("the offset is negative"))
}

fn found(offset: u64) -> Response {
    Response::of(&OffsetResponse { status: Status::ok(), offset: offset as i64 })
}
