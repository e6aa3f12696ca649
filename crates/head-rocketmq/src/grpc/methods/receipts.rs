// SPDX-License-Identifier: Apache-2.0
//! `AckMessage`, `ChangeInvisibleDuration` and `ForwardMessageToDeadLetterQueue`.
//!
//! Invariant: the broker stops renewing a lease before the client's own change, so no renewal overrides that change.

use super::{Caller, Outcome};
use crate::errors::Error;
use crate::grpc::codec::{ENTRIES_MAX, Response};
use crate::grpc::handle::Handle;
use crate::grpc::messages::{
    AckMessageEntry, AckMessageRequest, AckMessageResponse, AckMessageResultEntry, ChangeInvisibleDurationRequest,
    ChangeInvisibleDurationResponse, ForwardMessageToDeadLetterQueueRequest, Status,
};
use crate::grpc::status::Code;
use crate::lease::INVISIBLE_MS_MAX;
use crate::topics::{DEAD_LETTER_PREFIX, Topic};
use kernel::api::lease::{ReceiptError, Resolution};
use kernel::auth::Action;

impl Caller {
    pub(super) async fn ack(&self, request: AckMessageRequest) -> Outcome {
        let group = &request.group.name;
        let topic = self.consumed_topic(&request.group, &request.topic)?;
        Code::BadRequest.unless((1..=ENTRIES_MAX).contains(&request.entries.len()), "too few or too many entries")?;
        let handles: Vec<_> = request.entries.iter().map(|entry| Handle::read(&entry.receipt_handle, group)).collect();
        let mut statuses = Vec::with_capacity(handles.len());
        for run in
            handles.chunk_by(|left, right| matches!((left, right), (Ok(left), Ok(right)) if left.lite == right.lite))
        {
            match run.iter().cloned().collect::<Outcome<Vec<_>>>() {
                Ok(run) => statuses.extend(self.resolve(group, &topic, &run, Resolution::Ack).await),
                Err(status) => statuses.push(status),
            }
        }
        let status = Status::of_entries(statuses.iter());
        let result = |(AckMessageEntry { message_id, receipt_handle }, status)| AckMessageResultEntry {
            message_id,
            receipt_handle,
            status,
        };
        let entries = request.entries.into_iter().zip(statuses).map(result).collect();
        Ok(Response { code: status.code, ..Response::of(&AckMessageResponse { status, entries }) })
    }

    /// Clients adopt the returned handle even after a failure, so a failure returns the old handle.
    pub(super) async fn change_invisible_duration(&self, request: ChangeInvisibleDurationRequest) -> Outcome {
        let (status, receipt_handle) = match self.change(&request).await {
            Ok(handle) => (Status::ok(), handle),
            Err(status) => (status, request.receipt_handle),
        };
        Ok(Response { code: status.code, ..Response::of(&ChangeInvisibleDurationResponse { status, receipt_handle }) })
    }

    pub(super) async fn forward(&self, request: ForwardMessageToDeadLetterQueueRequest) -> Outcome {
        let group = &request.group.name;
        let topic = self.consumed_topic(&request.group, &request.topic)?;
        let handle = Handle::read(&request.receipt_handle, group)?;
        self.broker.check_attached(&format!("{DEAD_LETTER_PREFIX}{group}"), Action::Write)?;
        self.broker.describe_group(group).await?;
        let reject = Resolution::Reject(Some(self.broker.dead_letters(group, &topic).await?));
        Ok(Response::status(Status::of_entries(self.resolve(group, &topic, &[handle], reject).await.iter())))
    }

    /// The topic that holds a lease: `topic` itself, or one of its lite topics.
    pub(super) fn source(&self, topic: &Topic, lite: Option<&str>) -> Result<Topic, Error> {
        lite.map_or_else(|| Ok(topic.clone()), |name| self.broker.lite_topic(topic, name))
    }

    async fn change(&self, request: &ChangeInvisibleDurationRequest) -> Outcome<String> {
        let group = &request.group.name;
        let topic = self.consumed_topic(&request.group, &request.topic)?;
        let ms = request.invisible_duration.ms().filter(|ms| *ms <= INVISIBLE_MS_MAX);
        let ms = ms.ok_or_else(|| Code::IllegalInvisibleTime.because("the invisible time must be from 0 to 12 h"))?;
        let handle = Handle::read(&request.receipt_handle, group)?;
        // A lite simple consumer sets `suspend` with every change, and still needs its receipt afterwards.
        let suspends = request.suspend && (self.stop_renewing(&handle) || handle.lite.is_none());
        let how = if suspends {
            Resolution::Release { delay_ms: ms, counts: false }
        } else {
            Resolution::Extend { lease_ms: ms }
        };
        let until_ms = self.broker.now().wall_ms + ms;
        let status = Status::of_entries(self.resolve(group, &topic, &[handle], how).await.iter());
        if status.is(Code::Ok) { Ok(Handle { until_ms, ..handle }.write(group)) } else { Err(status) }
    }

    /// Returns one status for each handle. All handles name the same lite topic, or none.
    async fn resolve(&self, group: &str, topic: &Topic, handles: &[Handle<'_>], how: Resolution) -> Vec<Status> {
        let Ok(source) = self.source(topic, handles[0].lite) else {
            return vec![ReceiptError::Stale.into(); handles.len()];
        };
        let settles = matches!(how, Resolution::Ack | Resolution::Reject(_));
        let now_ms = self.broker.now().wall_ms;
        let mut receipts = Vec::with_capacity(handles.len());
        for handle in handles {
            self.stop_renewing(handle);
            receipts.push(handle.receipt);
        }
        let results = match self.broker.resolve(group, &source, &receipts, how).await {
            Ok(results) => results,
            Err(error) => return vec![error.into(); handles.len()],
        };
        let status = |(result, handle): (Result<(), ReceiptError>, &Handle<'_>)| match result {
            Ok(()) => Status::ok(),
            Err(ReceiptError::Settled) if settles && now_ms < handle.until_ms => Status::ok(),
            Err(error) => error.into(),
        };
        results.into_iter().zip(handles).map(status).collect()
    }

    /// Returns true if the broker was renewing the lease.
    fn stop_renewing(&self, handle: &Handle<'_>) -> bool {
        let mut members = self.members.lock();
        let member = members.own(&self.broker, &self.metadata.client_id);
        member.is_some_and(|member| member.leases.remove(&handle.receipt).is_some())
    }
}
